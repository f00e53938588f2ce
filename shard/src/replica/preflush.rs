//! Shrinks the memtables of a shard that is about to split, while it still serves all its keys.
//!
//! The given keys are unavailable until every replica has flushed its memtables into a gift. So the
//! leader first has them flushed in *rounds*, each with the writes that arrived during the previous
//! one, until little is left. Writers may be as fast as the store, so each round halves their rate.
//!
//! Invariants:
//!
//! * The first round slows no write.
//! * The limit ends with the gift or the leadership, and soon after the router stops asking.
//!
//! What is absent: the gift (`adoption`), and how long a split waits for this (the router's `handover`).

use super::Replica;
use crate::descriptor::{NodeId, ReplicaDescriptor};
use crate::format::FORMAT_21;
use crate::members::ReplicaNews;
use crate::replica::effects::{Effects, Now};
use flotilla_raft::{Index, ReplicaId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// A memtable of this size is flushed in some hundredths of a second.
const LEFT_BYTES_MAX: u64 = 4 << 20;

/// The lowest limit for writes, in bytes per second. A round at this rate is the last one.
const RATE_MIN: u64 = 8 << 20;

/// The rounds end if the router has not asked for this long.
const UNASKED_MAX: Duration = Duration::from_secs(1);

/// A leader's current round.
pub(super) struct Preflush {
    /// The round ends when the checkpoints of all voters include this entry.
    through: Index,
    begun_at: Time,
    asked_at: Time,
    /// The shard's count of written bytes when the round began.
    written_before: u64,
    /// The limit for writes, in bytes per second.
    rate: Option<u64>,
    /// The checkpoints that followers have reported.
    reports: BTreeMap<ReplicaId, Index>,
}

impl Replica {
    /// Continues the rounds, or starts them if `begins`. True while a gift would have much to flush.
    pub(super) fn preflush(&mut self, now: &Now, begins: bool, effects: &mut Effects) -> bool {
        let Some(mut round) = self.preflush.take() else {
            if begins {
                self.begin_preflush(now, None, effects);
            }
            return begins || self.is_merging();
        };
        round.asked_at = now.time;
        let is_flushing = self.flush_voters(&round, effects);
        let written = self.share.written_bytes() - round.written_before;
        if is_flushing || written <= LEFT_BYTES_MAX || round.rate == Some(RATE_MIN) {
            self.preflush = Some(round);
            return is_flushing;
        }
        let rate = (written as f64 / now.time.since(round.begun_at).as_secs_f64()) as u64;
        let rate = rate.min(round.rate.unwrap_or(u64::MAX)) / 2;
        self.begin_preflush(now, Some(rate.max(RATE_MIN)), effects);
        true
    }

    fn begin_preflush(&mut self, now: &Now, rate: Option<u64>, effects: &mut Effects) {
        self.freeze_unless_merging();
        if self.format() < FORMAT_21 {
            self.tell_members(&ReplicaNews::Checkpoint, effects);
        }
        self.preflush = Some(Preflush {
            through: self.apply_queue.applied().index,
            begun_at: now.time,
            asked_at: now.time,
            written_before: self.share.written_bytes(),
            rate,
            reports: BTreeMap::new(),
        });
    }

    /// Asks the voters that have not completed `round` for a checkpoint. False if there are none.
    /// Followers report theirs only from format 21 on.
    fn flush_voters(&mut self, round: &Preflush, effects: &mut Effects) -> bool {
        let mut is_flushing =
            self.checkpointed < round.through && !self.machine.shard().is_damaged();
        if is_flushing {
            self.freeze_through(round.through);
        }
        let is_late = |voter: &&ReplicaDescriptor| {
            voter.replica != self.id
                && self.format() >= FORMAT_21
                && round.reports.get(&voter.replica).is_none_or(|index| *index < round.through)
        };
        for voter in self.members().voters.iter().filter(is_late) {
            let news = ReplicaNews::checkpoint_through(round.through, false);
            self.send_note(voter.node, voter.replica, news, effects);
            is_flushing = true;
        }
        is_flushing
    }

    /// Tells `leader` that the checkpoint includes `index`, or begins one that does.
    pub(super) fn checkpoint_for(&mut self, leader: NodeId, index: Index, effects: &mut Effects) {
        if self.checkpointed >= index {
            self.send_note(leader, self.id, ReplicaNews::checkpoint_through(index, true), effects);
        } else {
            self.freeze_through(index);
        }
    }

    pub(super) fn voter_checkpointed(&mut self, voter: ReplicaId, index: Index) {
        if let Some(round) = &mut self.preflush {
            round.reports.insert(voter, index);
        }
    }

    /// Freezes the memtable if it has the entry at `index`. So a round adds only one level.
    fn freeze_through(&mut self, index: Index) {
        if self.frozen_through < index && index <= self.apply_queue.applied().index {
            self.freeze_unless_merging();
        }
    }

    /// Sets how much the shard may have written by now.
    pub(super) fn limit_preflush_writes(&mut self, now: &Now) {
        self.preflush.take_if(|round| now.time >= round.asked_at + UNASKED_MAX);
        self.share.limit_written(self.preflush.as_ref().and_then(|round| {
            let bytes = round.rate? as f64 * now.time.since(round.begun_at).as_secs_f64();
            Some(round.written_before.saturating_add(bytes as u64))
        }));
    }
}
