//! Progress of the checkpoint thread, as input for throttling writes.
//!
//! Memtables are freed a whole commit at a time, which may take seconds. For a smooth rate, their
//! bytes count as written row by row, and the remainder once the commit is durable.
//!
//! What is absent: the allowed write rate, which the layer above derives from this progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Fraction of a commit's bytes that counts as written while its rows are merged. The rest counts
/// when the commit is durable.
const ROWS_PART: f64 = 0.8;

/// Number of merged rows between two updates of the published progress.
const ROWS_PER_STEP: u64 = 64;

/// Progress of the checkpoint thread, which alone changes it. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct CheckpointProgress {
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    written_bytes: AtomicU64,
    /// This field and the three below describe the running commit; they are reset when it ends.
    commit_bytes: AtomicU64,
    commit_written_bytes: AtomicU64,
    commit_rows: AtomicU64,
    rows_done: AtomicU64,
}

impl CheckpointProgress {
    /// Bytes of memtables that checkpoints have written so far. The value never decreases: the
    /// bytes of a failed commit count again when it is retried later.
    pub fn written_bytes(&self) -> u64 {
        self.counters.written_bytes.load(Relaxed)
    }

    /// Memtable bytes of the running commit, as (written, not yet written). The commit frees the
    /// memory of both parts when it ends.
    pub fn commit_bytes(&self) -> (u64, u64) {
        let Counters { commit_bytes, commit_written_bytes, .. } = &*self.counters;
        let written = commit_written_bytes.load(Relaxed);
        (written, commit_bytes.load(Relaxed).saturating_sub(written))
    }

    /// Starts tracking a commit that merges memtables with `bytes` bytes and `rows` keys.
    pub(super) fn begin_commit(&self, bytes: u64, rows: u64) {
        let counters = &self.counters;
        counters.commit_written_bytes.store(0, Relaxed);
        counters.commit_bytes.store(bytes, Relaxed);
        counters.commit_rows.store(rows.max(1), Relaxed);
        counters.rows_done.store(0, Relaxed);
    }

    /// Counts one more merged row. Rows of a retry count too, until the commit's total is reached.
    pub(super) fn merged_row(&self) {
        let Counters { commit_bytes, commit_rows, rows_done, .. } = &*self.counters;
        let (done, rows) = (rows_done.fetch_add(1, Relaxed) + 1, commit_rows.load(Relaxed));
        if done <= rows && done.is_multiple_of(ROWS_PER_STEP) {
            let part = done as f64 / rows as f64 * ROWS_PART;
            self.count((commit_bytes.load(Relaxed) as f64 * part) as u64);
        }
    }

    /// Stops tracking the commit. If it `succeeded`, its memory is free and all its bytes count as
    /// written.
    pub(super) fn end_commit(&self, succeeded: bool) {
        if succeeded {
            self.count(self.counters.commit_bytes.load(Relaxed));
        }
        self.begin_commit(0, 0);
    }

    /// Records that the running commit has written `bytes` in total.
    fn count(&self, bytes: u64) {
        let before = self.counters.commit_written_bytes.swap(bytes, Relaxed);
        self.counters.written_bytes.fetch_add(bytes.saturating_sub(before), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::range::KeyRange;
    use crate::store::{RowChange, Store, StoreMetrics, StoreOptions};
    use bytes::Bytes;

    fn merge(progress: &CheckpointProgress, rows: u64) {
        (0..rows).for_each(|_| progress.merged_row());
    }

    #[test]
    fn rows_count_while_they_are_merged_and_the_rest_once_the_commit_is_durable() {
        let progress = CheckpointProgress::default();
        let counted = || (progress.written_bytes(), progress.commit_bytes());
        progress.begin_commit(1000, 640);
        assert_eq!(counted(), (0, (0, 1000)));
        merge(&progress, 320);
        assert_eq!(counted(), (400, (400, 600)));
        // A retry starts again at the first row.
        merge(&progress, 640);
        assert_eq!(counted(), (800, (800, 200)));
        progress.end_commit(true);
        assert_eq!(counted(), (1000, (0, 0)));
    }

    #[test]
    fn a_commit_that_fails_is_not_counted_to_its_end() {
        let progress = CheckpointProgress::default();
        progress.begin_commit(1000, 64);
        merge(&progress, 64);
        progress.end_commit(false);
        assert_eq!((progress.written_bytes(), progress.commit_bytes()), (800, (0, 0)));
    }

    #[test]
    fn a_checkpoint_counts_the_memory_that_it_frees() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) =
            Store::open(dir.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        let put = |row: u32| {
            let (key, value) = (Bytes::from(row.to_be_bytes().to_vec()), Bytes::from("value"));
            RowChange::Put { key, value, flags: 0, expires_at_ms: None }
        };
        shard.apply((0..1000).map(put).collect());
        let bytes = shard.memory_bytes();
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
        let progress = &store.metrics().progress;
        assert_eq!((progress.written_bytes(), progress.commit_bytes()), (bytes, (0, 0)));
        assert!(shard.memory_bytes() < bytes);
    }
}
