//! The link between one scan and the [gaps](crate::store::read::gaps) of its shard: it follows the deleted keys
//! that the scan passes, tells it where to jump, and records long runs of them.

use std::sync::Arc;

use bytes::Bytes;

use super::gaps::Moment;
use crate::store::stack::ShardShared;

/// A scan looks for a gap after this many deleted keys in a row, so most scans never take the lock.
const LOOKUP_EVERY: u64 = 8;

/// A shorter run of deleted keys costs about as much as a jump, and is not recorded.
const RUN_MIN: u64 = 64;

/// For both limits, this many bytes of hidden rows count as one more deleted key.
const BYTES_PER_KEY: u64 = 1 << 10;

/// Deleted keys without a row between them, in the order of the scan.
#[derive(Clone)]
struct Run {
    first: Bytes,
    last: Bytes,
    deletions: u64,
    /// The deletions, and their hidden bytes as further ones.
    weight: u64,
}

/// Finds and uses gaps for a scan of one contiguous range.
#[derive(Clone)]
pub(crate) struct GapFinder {
    shard: Arc<ShardShared>,
    at: Moment,
    run: Option<Run>,
}

impl GapFinder {
    /// A finder for a scan that has pinned the rows `at` this moment.
    pub(crate) fn new(shard: Arc<ShardShared>, at: Moment) -> GapFinder {
        GapFinder { shard, at, run: None }
    }

    /// Notes a deleted key. Returns the bound up to which the scan may jump, if there is one.
    pub(crate) fn pass(&mut self, key: Bytes, bytes: u64, reverse: bool) -> Option<Bytes> {
        let begin = || Run { first: key.clone(), last: Bytes::new(), deletions: 0, weight: 0 };
        let run = self.run.get_or_insert_with(begin);
        run.last = key;
        run.deletions += 1;
        let lookups = run.weight / LOOKUP_EVERY;
        run.weight += 1 + bytes / BYTES_PER_KEY;
        if run.weight / LOOKUP_EVERY == lookups {
            return None;
        }
        self.shard.gaps.lock().far_bound(&run.last, self.at, reverse)
    }

    /// Notes that the scan has reached a row, or its end.
    pub(crate) fn end_run(&mut self) {
        let Some(Run { first, last, deletions, weight }) = self.run.take() else { return };
        let store = &self.shard.store;
        store.metrics().scanned_deletions_total.inc_by(deletions);
        // A damaged page of the file may have hidden rows from the scan.
        if weight >= RUN_MIN && store.redb().health().damaged_pages() == 0 {
            let (low, high) = if first <= last { (first, last) } else { (last, first) };
            let seen = Moment { freezes: self.shard.freezes(), ..self.at };
            self.shard.gaps.lock().record((&low[..], &high[..]), weight, seen);
        }
    }
}
