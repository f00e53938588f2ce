//! The size of the store's file stays in proportion to its content.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::platform::allocated_bytes;
use flotilla_storage::store::*;
use flotilla_storage::{GroupId, KeyRange};

use crate::store::support::metric;

const SHARDS: u64 = 32;
const ROWS: u32 = 400;
const VALUE_BYTES: usize = 1000;

struct Done(crossbeam_channel::Sender<usize>);

impl CheckpointCompletion for Done {
    fn checkpointed(&self, done: &[Checkpointed]) {
        // The receiver may be gone.
        let _ = self.0.send(done.len());
    }
    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

fn put(row: u32, round: u64) -> RowChange {
    let mut value = vec![b'v'; VALUE_BYTES];
    value[..8].copy_from_slice(&round.to_be_bytes());
    RowChange::Put {
        key: Bytes::copy_from_slice(&row.to_be_bytes()),
        value: value.into(),
        flags: 0,
        expires_at_ms: None,
    }
}

/// Every row is overwritten repeatedly: redb writes each to a new place before the old one is free,
/// but the file must not grow to several times the size of the rows.
#[test]
fn overwriting_everything_takes_less_than_twice_the_rows() {
    let options = StoreOptions {
        cache_bytes: 64 << 20,
        slice_bytes_min: 1 << 20,
        compact_file_bytes_min: u64::MAX,
        ..StoreOptions::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
    let (sender, done) = crossbeam_channel::unbounded();
    let checkpointer = Checkpointer::start(store.clone(), vec![Arc::new(Done(sender))]).unwrap();
    let mut shards: Vec<Shard> = (1..=SHARDS)
        .map(|group| store.create_shard(GroupId(group), KeyRange::whole(), Bytes::new()))
        .collect();
    for round in 1..=8 {
        let freeze = |shard: &mut Shard| {
            shard.apply((0..ROWS).map(|row| put(row, round)).collect());
            shard.freeze((round, 1), Bytes::new(), 0)
        };
        checkpointer.handle().submit(0, shards.iter_mut().map(freeze).collect());
        let mut merged = 0;
        while merged < SHARDS as usize {
            merged += done.recv().unwrap();
        }
    }
    checkpointer.shutdown().unwrap();
    let row_bytes = store.live_bytes() / (SHARDS * u64::from(ROWS));
    assert!((VALUE_BYTES as u64 + 4..VALUE_BYTES as u64 + 64).contains(&row_bytes), "{row_bytes}");
    // The file grows by doubling and is sparse, so allocated blocks are compared.
    let file = allocated_bytes(&std::fs::metadata(dir.path().join("store.redb")).unwrap());
    let live = store.live_bytes();
    assert!(file < live * 2, "{file} bytes on the disk for {live}");
    assert_eq!(store.metrics().checkpoints_total(), 8);
}

/// redb writes twice whatever part of a transaction does not fit into its cache.
#[test]
fn a_shard_larger_than_the_cache_is_written_once() {
    const ROWS: u32 = 8_000;
    let options = StoreOptions {
        cache_bytes: 1 << 20,
        piece_bytes: 256 << 10,
        compact_file_bytes_min: u64::MAX,
        ..StoreOptions::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
    let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
    for round in 1..=4 {
        let before = metric(&store, "flotilla_store_checkpoint_bytes_total");
        shard.apply((0..ROWS).map(|row| put(row, round)).collect());
        let report = store.checkpoint(&[shard.freeze((round, 1), Bytes::new(), 0)]).unwrap();
        assert!(!report.leaves_tables);
        let written = metric(&store, "flotilla_store_checkpoint_bytes_total") - before;
        let live = store.live_bytes() as f64;
        // redb fills pages of 4 KiB with three of these rows.
        assert!(written < live * 1.6, "{written} bytes written for {live}");
    }
    let options = PageOptions { rows_max: usize::MAX, bytes_max: usize::MAX, ..Default::default() };
    let rows = shard.view().page(&KeyRange::whole(), options).unwrap().rows;
    assert_eq!(rows.len(), ROWS as usize);
    assert!(rows.iter().all(|(_, row)| row.value[..8] == 4u64.to_be_bytes()));
    let file = allocated_bytes(&std::fs::metadata(dir.path().join("store.redb")).unwrap());
    let live = store.live_bytes();
    // The file holds old and new rows, and pages that redb had not freed yet when it needed more.
    assert!(file < live * 7 / 2, "{file} bytes on the disk for {live}");
}
