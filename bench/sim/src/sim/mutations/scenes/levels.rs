//! LSM levels of a large shard are merged: a key that was deleted must stay deleted.

use bytes::Bytes;
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{
    Checkpointer, NextTurn, RowChange, Store, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};

use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const KEY: &[u8] = b"key 0500";

/// A row of the oldest level is deleted, and the levels above it are merged.
///
/// # Errors
///
/// If the deleted row reappears.
pub fn a_deleted_key_stays_deleted() -> Result<(), Violation> {
    let fs = SimFs::new(1);
    let options = StoreOptions {
        merged_bytes_max: 0,
        piece_bytes: 4 << 10,
        levels_max: 1,
        ..StoreOptions::default()
    };
    let opened =
        Store::open_file(Box::new(disk::SimStoreFile::new(&fs)), options, StoreMetrics::new());
    let (store, _) = opened.expect("the simulated disk takes it");
    let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
    shard.use_levels();
    let key = |row: u32| Bytes::from(format!("key {row:04}"));
    let put = |row| RowChange::Put {
        key: key(row),
        value: Bytes::from_static(b"value"),
        flags: 0,
        expires_at_ms: None,
    };
    let commands = [
        (0..1000).map(put).collect(),
        vec![RowChange::Delete { key: Bytes::from_static(KEY) }],
        vec![put(1)],
    ];
    for (index, changes) in (1..).zip(commands) {
        shard.apply(changes);
        let frozen = shard.freeze((index, 1), Bytes::new(), 0);
        store.checkpoint(&[frozen]).expect("the simulated disk works");
    }
    let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
    while work.turn() == NextTurn::Now {}
    match shard.view().get(KEY) {
        Ok(None) => Ok(()),
        found => {
            let text = format!("after levels were joined, a deleted key gives {found:?}");
            Err(Violation::new(Rule::Linearizability, text))
        }
    }
}
