//! The log that a leader keeps for followers that have installed a snapshot, beyond its node's limit.
//!
//! Such a follower lacks all that was written during the transfer. If those entries were compacted, it would need
//! another snapshot, during which as much would be written again.
//!
//! What is absent: the compaction itself, and the log during the transfer (`compaction`).

use super::LogBudget;
use super::log_size::LogSize;
use crate::replica::effects::Now;
use flotilla_raft::{Index, Raft, ReplicaId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// A follower is given up when it lacks this many times what it lacked after its snapshot: it is slower than the writers.
const GROWTH_MAX: u64 = 2;

/// A follower is given up when it acknowledges nothing for this long. A large entry on a slow link takes less.
const STANDSTILL_MAX: Duration = Duration::from_secs(120);

struct CatchUp {
    /// The last entry that the follower is known to have.
    reached: Index,
    reached_at: Time,
    lacking_bytes_max: u64,
    lacking_records_max: u64,
}

/// The followers of a leader that are catching up after a snapshot.
#[derive(Default)]
pub(super) struct CatchUps(BTreeMap<ReplicaId, CatchUp>);

impl CatchUps {
    /// Records that `follower` has installed a snapshot that ends at `index`.
    pub(super) fn begin(&mut self, now: Time, follower: ReplicaId, index: Index, log: &LogSize) {
        let lacking_bytes_max = log.bytes_after(index.0).saturating_mul(GROWTH_MAX);
        let lacking_records_max = log.records_after(index.0).saturating_mul(GROWTH_MAX);
        self.0.insert(
            follower,
            CatchUp { reached: index, reached_at: now, lacking_bytes_max, lacking_records_max },
        );
    }

    /// Forgets the followers that have caught up or are given up. Returns the index after which the others need the log.
    pub(super) fn review(
        &mut self,
        now: &Now,
        raft: &Raft,
        log: &LogSize,
        budget: &LogBudget,
    ) -> Option<Index> {
        let conditions = &now.conditions;
        // Well within the node's limits, the usual retention takes over.
        let covered_bytes = conditions.log_share_bytes.min(conditions.log_keep_bytes) / 2;
        let covered_records = budget.share_records() / 2;
        self.0.retain(|follower, it| {
            let Some(matched) = raft.acknowledged_by(*follower) else { return false };
            if matched > it.reached {
                (it.reached, it.reached_at) = (matched, now.time);
            }
            let lacking_records = log.records_after(it.reached.0);
            let lacking_bytes = log.bytes_after(it.reached.0);
            (lacking_bytes > covered_bytes || lacking_records > covered_records)
                && lacking_bytes <= it.lacking_bytes_max
                // Writes may merely have become smaller, which matters only beyond the node's limit.
                && (lacking_records <= it.lacking_records_max.max(budget.share_records()) || !budget.lacks_records())
                && it.reached.0 >= log.base()
                && now.time.since(it.reached_at) < STANDSTILL_MAX
                && !conditions.is_disk_full
        });
        self.0.values().map(|it| it.reached).min()
    }
}
