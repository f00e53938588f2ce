//! A shard goes on writing while a gift shares its tables: the gift's rows must not change.

use bytes::Bytes;
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{
    Adoption, CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointed, Checkpointer,
    NextTurn, RowChange, Shard, Store, StoreError, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use std::sync::{Arc, mpsc};

use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const TAKER: GroupId = GroupId(2);

/// Ignores the reports of the checkpoints.
struct Unheard;

impl CheckpointCompletion for Unheard {
    fn checkpointed(&self, _: &[Checkpointed]) {}

    fn failed(&self, _: &StoreError) {}
}

/// A store with one shard, whose first `rows` rows lie in one table.
struct Giver {
    shard: Shard,
    rows: u32,
    applied: u64,
    handle: CheckpointHandle,
    work: CheckpointWork,
}

fn key(row: u32) -> Bytes {
    format!("{row:05}").into()
}

fn value(tag: &str) -> Bytes {
    tag.repeat(20).into()
}

impl Giver {
    fn with_rows(rows: u32) -> Giver {
        let options = StoreOptions {
            merged_bytes_max: 0,
            piece_bytes: 4 << 10,
            levels_max: 1,
            ..StoreOptions::default()
        };
        let file = Box::new(disk::SimStoreFile::new(&SimFs::new(1)));
        let opened = Store::open_file(file, options, StoreMetrics::new());
        let (store, _) = opened.expect("the simulated disk takes it");
        let shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        let (handle, work) = Checkpointer::without_thread(store, vec![Arc::new(Unheard)]);
        let mut giver = Giver { shard, rows, applied: 0, handle, work };
        giver.write(rows, "given", false);
        giver.settle();
        giver
    }

    /// Overwrites the first `rows` rows, and submits the memtable.
    fn write(&mut self, rows: u32, tag: &str, gives: bool) {
        let put = |row| RowChange::Put {
            key: key(row),
            value: value(tag),
            flags: 0,
            expires_at_ms: None,
        };
        self.shard.apply((0..rows).map(put).collect());
        self.applied += 1;
        let mut frozen = self.shard.freeze((self.applied, 1), Bytes::new(), 0);
        if gives {
            frozen.give_to(TAKER);
        }
        self.handle.submit(0, vec![frozen]);
    }

    fn settle(&mut self) {
        while self.work.turn() == NextTurn::Now {}
    }

    /// Adopts the gift, which must have the rows that the shard began with.
    fn check_gift(mut self) -> Result<(), Violation> {
        self.settle();
        let (range, meta) = (KeyRange::whole(), Bytes::new());
        let adoption = Adoption { range, applied: (1, 1), version: 1, meta, pages_since: Some(0) };
        let (sender, adopted) = mpsc::channel();
        self.handle.adopt(TAKER, adoption, Box::new(move |result| drop(sender.send(result))));
        self.settle();
        let broken = |text: String| Err(Violation::new(Rule::SameContents, text));
        let Ok(Ok(taker)) = adopted.try_recv() else {
            return broken("the gift is lost".to_owned());
        };
        for row in 0..self.rows {
            match taker.view().get(&key(row)) {
                Ok(Some(found)) if found.value == value("given") => {}
                found => return broken(format!("row {row} of a gift has become {found:?}")),
            }
        }
        Ok(())
    }
}

/// The rows of a shard that is too small for levels are overwritten after a gift.
///
/// # Errors
///
/// If the gift has changed.
pub fn a_gift_keeps_updated_rows() -> Result<(), Violation> {
    let mut giver = Giver::with_rows(8);
    giver.write(0, "", true);
    giver.settle();
    giver.write(1, "newer", false);
    giver.check_gift()
}

/// Levels are merged into a long table that a gift shares.
///
/// # Errors
///
/// If the gift has changed.
pub fn a_gift_keeps_merged_rows() -> Result<(), Violation> {
    let mut giver = Giver::with_rows(1000);
    giver.write(0, "", true);
    for _ in 0..4 {
        giver.settle();
        giver.write(1000, "newer", false);
    }
    giver.check_gift()
}

/// A newer memtable is submitted before the checkpoint that writes the gift.
///
/// # Errors
///
/// If the gift has its rows.
pub fn a_gift_has_no_newer_rows() -> Result<(), Violation> {
    let mut giver = Giver::with_rows(100);
    giver.write(0, "", true);
    giver.write(100, "newer", false);
    giver.check_gift()
}
