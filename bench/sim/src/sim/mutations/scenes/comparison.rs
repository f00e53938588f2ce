//! Two healthy replicas, of which only one has dropped its expired rows in a checkpoint.

use bytes::Bytes;
use flotilla_shard::command::Slice;
use flotilla_shard::comparison::{RowsSum, SliceScan};
use flotilla_shard::{ReplicaId, pages};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{RowChange, Store, StoreMetrics, StoreOptions};
use flotilla_storage::{GroupId, KeyRange};

use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const EXPIRY_MS: u64 = 10;
const STAMP_MS: u64 = 20;

/// The sum behind `after` of a replica with an expired collection `k`, and a key `z` that lives.
fn sum(has_checkpoint: bool, after: Option<Bytes>) -> RowsSum {
    let file = Box::new(disk::SimStoreFile::new(&SimFs::new(1)));
    let options = StoreOptions { merged_bytes_max: 0, ..StoreOptions::default() };
    let opened = Store::open_file(file, options, StoreMetrics::new());
    let (store, _) = opened.expect("the simulated disk takes it");
    let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
    let value: Bytes = [&[pages::HAS_PAGES][..], &7_u128.to_be_bytes()].concat().into();
    let put = |key, flags, expires_at_ms| RowChange::Put {
        key,
        value: value.clone(),
        flags,
        expires_at_ms,
    };
    let page = |number| put(pages::name(b"k", 7, number), 0, None);
    shard.apply(vec![
        put("k".into(), 1, Some(EXPIRY_MS)),
        page(0),
        page(1),
        put("z".into(), 0, None),
    ]);
    if has_checkpoint {
        let frozen = shard.freeze((1, 1), Bytes::new(), STAMP_MS);
        store.checkpoint(&[frozen]).expect("the simulated disk takes it");
    }
    let slice = Slice { id: 1, after, bytes_max: 1 << 20 };
    let scan = SliceScan::new(ReplicaId(1), &shard, KeyRange::whole(), STAMP_MS, slice);
    scan.sum().expect("the store is healthy")
}

/// The replicas are compared from their first row, and from inside the expired collection.
///
/// # Errors
///
/// If their sums differ.
pub fn one_replica_has_dropped_expired_rows() -> Result<(), Violation> {
    for after in [None, Some(pages::name(b"k", 7, 0))] {
        let (one, other) = (sum(true, after.clone()), sum(false, after));
        if one != other {
            let text = format!("healthy replicas have different sums: {one:?} and {other:?}");
            return Err(Violation::new(Rule::SameContents, text));
        }
    }
    Ok(())
}
