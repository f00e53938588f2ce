//! How much of its checkpointed log a replica keeps for others.
//!
//! A leader keeps the entries that its followers lack, and a follower keeps the newest ones in case it leads next. If the
//! node's [budget](super::log_budget) demands it, a leader gives up its furthest follower, which then gets a snapshot.

use super::Replica;
use super::effects::{Effects, Now};
use super::log_budget::{LogBudget, Offer};
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{FollowerState, Index, ReplicaId};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A follower keeps 1/`FOLLOWER_SHARE` of its share of the log budget, in case it becomes leader.
const FOLLOWER_SHARE: u64 = 4;

/// Compacting this many bytes is worth a journal record, however few entries they are.
pub(super) const COMPACTED_BYTES_MIN: u64 = 4 << 20;

/// An offer frees at least 1/`OFFERED_SHARE` of what it could. So followers that left together are given up together.
const OFFERED_SHARE: u64 = 8;

impl Replica {
    /// Makes the replica obey its node's limits on all logs together.
    #[doc(hidden)]
    pub fn attach_log_budget(&mut self, budget: Arc<LogBudget>) {
        self.log_budget = budget;
    }

    /// Tells a new replica in how many records the journal holds its log.
    pub(crate) fn set_recovered_records(&mut self, records: u64) {
        self.log.set_records(records);
    }

    /// True if the log has more bytes or more records than the node can afford.
    pub(super) fn has_too_much_log(&self, now: &Now) -> bool {
        let is_above_share = self.log.bytes() > now.conditions.log_share_bytes
            || self.log.records() > self.log_budget.share_records();
        self.log.bytes() > now.conditions.log_keep_bytes
            || self.log_budget.is_tight() && is_above_share
    }

    /// Compacts entries that neither this replica needs nor, within the node's limits, its followers.
    pub(super) fn compact(&mut self, now: &Now, effects: &mut Effects) {
        let (base, is_tight) = (self.log.base(), self.log_budget.is_tight());
        let demanded =
            is_tight.then(|| self.log_budget.withdraw(self.group)).flatten().unwrap_or(0);
        let (most, mut followers) = (self.compactable(now), self.followers_of_log());
        let share = [now.conditions.log_share_bytes, self.log_budget.share_records()]
            .map(|it| it / FOLLOWER_SHARE);
        let of_follower = self.log.through_to_keep(share[0], share[1]);
        let unneeded =
            if self.leads() { followers.first().map_or(most, |it| it.0.0) } else { of_follower };
        let beyond_limit = self.log.through_to_keep(now.conditions.log_keep_bytes, u64::MAX);
        let through = unneeded.max(demanded).max(beyond_limit).min(most);
        let is_much = through >= base + self.options.compact_entries_min
            || self.log.bytes_through(through) >= COMPACTED_BYTES_MIN;
        if through > base && (is_much || is_tight || self.has_too_much_log(now)) {
            self.compact_through(now, Index(through), effects);
            let lost = followers.extract_if(.., |(matched, _)| matched.0 < demanded.min(through));
            self.snapshots.given_up.extend(lost.map(|(matched, id)| (id, matched)));
        }
        let is_needed = followers
            .first()
            .is_some_and(|it| it.0.0.max(self.log.base()) < of_follower.min(self.checkpointed.0));
        self.status.has_needed_log.store(is_needed, Relaxed);
        if is_tight {
            self.log_budget.offer(self.group, self.offer(&followers, most));
        }
    }

    /// The index through which the checkpoint and the snapshots allow compacting.
    fn compactable(&mut self, now: &Now) -> u64 {
        if self.is_replacing_rows() {
            return 0;
        }
        let pins = [self.snapshots.pinned(), self.kept_for_catch_ups(now)];
        pins.into_iter().flatten().fold(self.checkpointed, Index::min).0
    }

    /// The index after which followers that have installed a snapshot need the log.
    pub(super) fn kept_for_catch_ups(&mut self, now: &Now) -> Option<Index> {
        self.snapshots.catch_ups.review(now, &self.raft, &self.log, &self.log_budget)
    }

    /// The followers that are fed from this log, with what they have acknowledged, the furthest first.
    fn followers_of_log(&mut self) -> Vec<(Index, ReplicaId)> {
        let (raft, given_up) = (&self.raft, &mut self.snapshots.given_up);
        given_up.retain(|id, matched| raft.acknowledged_by(*id) == Some(*matched));
        let fed = raft.status().followers.into_iter().filter(|it| {
            !matches!(it.state, FollowerState::Snapshot) && !given_up.contains_key(&it.id)
        });
        let mut followers = Vec::from_iter(fed.map(|it| (it.matched, it.id)));
        followers.sort_unstable();
        followers
    }

    fn offer(&self, followers: &[(Index, ReplicaId)], most: u64) -> Offer {
        let size = [self.log.bytes(), self.log.records()];
        let freed = |index| {
            [size[0] - self.log.bytes_after(index), size[1] - self.log.records_after(index)]
        };
        let is_worthwhile = |index: &u64| {
            freed(*index)[0] > freed(most)[0] / OFFERED_SHARE
                && !planted(Mutation::GiveUpAllFollowers)
        };
        let through =
            followers.iter().map(|it| it.0.0.min(most)).find(is_worthwhile).unwrap_or(most);
        let recent = [
            self.log.bytes_after(self.checkpointed.0),
            self.log.records_after(self.checkpointed.0),
        ];
        Offer { size, recent, through, freed: freed(through), is_taken: false }
    }
}
