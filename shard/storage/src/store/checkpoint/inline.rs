//! The work of the checkpoint thread without a thread: for simulations, which have a single thread
//! and control when each step runs.
//!
//! What is absent: the work itself (`worker`), and time: pauses are returned to the caller, and a
//! compaction is attempted as soon as there is no other work.

use std::time::Duration;

use crossbeam_channel::Receiver;

use super::message::WorkerMessage;
use super::worker::Worker;

/// When to call [`CheckpointWork::turn`] again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextTurn {
    /// At once: there is more work.
    Now,
    /// The disk is failing: retry after this pause, or when there is a new request.
    After(Duration),
    /// Run the next turn when a new request arrives.
    WhenAsked,
    /// Never: an internal invariant was violated, which has been reported.
    Never,
}

/// The work of a [`Checkpointer`](crate::store::Checkpointer) without its thread: the owner runs it
/// step by step.
pub struct CheckpointWork {
    worker: Worker,
    receiver: Receiver<WorkerMessage>,
    has_failed: bool,
}

impl CheckpointWork {
    pub(super) fn new(worker: Worker, receiver: Receiver<WorkerMessage>) -> CheckpointWork {
        CheckpointWork { worker, receiver, has_failed: false }
    }

    /// True if new requests have arrived since the last turn.
    pub fn is_asked(&self) -> bool {
        !self.receiver.is_empty() && !self.has_failed
    }

    /// Runs one checkpoint of all submitted memtables, one step of an import, or, while the disk
    /// fails, a retry. Blocks on disk IO.
    pub fn turn(&mut self) -> NextTurn {
        if self.has_failed {
            return NextTurn::Never;
        }
        self.worker.accept(self.receiver.try_iter());
        let is_quiet = self.worker.pause().is_none() && self.worker.is_idle();
        if is_quiet {
            if self.worker.compaction_pause().is_none() {
                return NextTurn::WhenAsked;
            }
            self.worker.end_compaction_pause();
        }
        self.has_failed = !self.worker.run_once();
        match self.worker.pause() {
            _ if self.has_failed => NextTurn::Never,
            Some(pause) => NextTurn::After(pause),
            None if !self.worker.is_idle() => NextTurn::Now,
            None => match self.worker.compaction_pause() {
                Some(pause) if pause.is_zero() || !is_quiet => NextTurn::Now,
                _ => NextTurn::WhenAsked,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::error::StoreError;
    use crate::store::merge::plan::{MergeConditions, MergePlan};
    use crate::store::table::TableId;
    use crate::store::table::row_tables;
    use crate::store::{Checkpointer, PageOptions, RowChange, Store, StoreMetrics, StoreOptions};
    use crate::{GroupId, KeyRange};

    /// Under load there are always levels to merge, so dropping orphaned tables cannot wait for the
    /// merges to end.
    #[test]
    fn orphaned_tables_do_not_wait_until_all_levels_are_merged() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { piece_bytes: 1 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
        store.redb().use_levels();
        let write = |group, value: &'static str| {
            let mut shard = store.create_shard(GroupId(group), KeyRange::whole(), Bytes::new());
            let put = |row: u32| RowChange::Put {
                key: format!("{row:04}").into(),
                value: value.into(),
                flags: 0,
                expires_at_ms: None,
            };
            for index in 1..3 {
                shard.apply((0..4000).map(put).collect());
                store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
            }
        };
        write(1, "merged");
        write(2, "orphaned");
        let tables = store.state(GroupId(2)).unwrap().extents.into_iter().map(|one| one.table);
        let orphan = tables.min().unwrap();
        store.abandon(GroupId(2)).unwrap();
        let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
        while store.redb().snapshot().row_tables().unwrap().contains(&orphan) {
            assert_eq!(work.turn(), NextTurn::Now);
        }
        let merges = || store.metrics().levels.merges_total.get();
        let before = merges();
        while work.turn() == NextTurn::Now {}
        assert!(merges() > before, "levels were still being merged");
    }

    /// An update in place, a clear and the merge of a long table would each remove rows.
    #[test]
    fn tables_that_a_damaged_record_may_share_keep_their_rows() {
        let key = |row: u64| Bytes::from(format!("{row:04}"));
        let put = |row: u64| RowChange::Put {
            key: key(row),
            value: vec![b'v'; 100].into(),
            flags: 0,
            expires_at_ms: None,
        };
        let scenes: [(u64, Vec<RowChange>); 3] = [
            (20, vec![RowChange::Delete { key: key(3) }]),
            (20, vec![RowChange::DeleteRange(KeyRange::whole())]),
            (1000, (0..1000).map(put).collect()),
        ];
        for (rows, changes) in scenes {
            let dir = tempfile::tempdir().unwrap();
            let options = StoreOptions { piece_bytes: 16 << 10, ..StoreOptions::default() };
            let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
            let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
            shard.apply((0..rows).map(put).collect());
            store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
            let table = store.state(GroupId(1)).unwrap().extents[0].table;
            let (redb, table_next) = (store.redb(), store.redb().snapshot().table_next);
            redb.use_levels();
            redb.health().mark_record_damaged(GroupId(2), 0, &StoreError::Reopened, table_next);
            shard.apply(changes);
            store.checkpoint(&[shard.freeze((2, 1), Bytes::new(), 0)]).unwrap();
            let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
            while work.turn() == NextTurn::Now {}
            let snapshot = redb.snapshot();
            assert_eq!(row_tables::count(&snapshot.transaction, table).unwrap(), rows);
            assert!(!snapshot.is_preserved(TableId(table_next)), "newer tables are freed");
        }
    }

    #[test]
    fn a_shutdown_waits_for_no_more_of_a_merge_than_one_key() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            StoreOptions { piece_bytes: 16 << 10, levels_max: 1, ..StoreOptions::default() };
        let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
        store.redb().use_levels();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        for index in 1..9 {
            let put = |row: u32| RowChange::Put {
                key: format!("{row:04}").into(),
                value: vec![index as u8].into(),
                flags: 0,
                expires_at_ms: None,
            };
            shard.apply((0..4000).map(put).collect());
            store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
        }
        store.release_merged_memtables();
        let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
        store.redb().set_stopping(true);
        assert_eq!(work.turn(), NextTurn::Now);
        assert_eq!(store.metrics().levels.merges_total.get(), 0, "not even an urgent one begins");

        let snapshot = store.redb().snapshot();
        let conditions = MergeConditions {
            generation: &|_| 0,
            is_damaged: &|_| false,
            bad_keys: &|_| Vec::new(),
            is_shared: &|_, _| false,
            scarce: None,
            hidden: &|_| None,
            piece_bytes: 1,
        };
        let (merge, _) = MergePlan::new(1).next(snapshot.states(), &conditions).unwrap();
        let table = store.merge_levels(&[merge], None).remove(0).unwrap().table.unwrap();
        let extents = store.state(GroupId(1)).unwrap().extents;
        let written = extents.iter().find(|extent| extent.table == table).unwrap();
        assert_eq!(written.totals.unwrap().rows, 1);

        store.redb().set_stopping(false);
        while work.turn() == NextTurn::Now {}
        let all = PageOptions { rows_max: 5000, ..PageOptions::default() };
        let rows = shard.view().page(&KeyRange::whole(), all).unwrap().rows;
        assert!(rows.len() == 4000 && rows.iter().all(|(_, row)| row.value == [8][..]));
    }
}
