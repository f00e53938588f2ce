//! Reads: confirming that they are current, serving them, and granting direct reads to other threads.
//!
//! | file | subject |
//! | --- | --- |
//! | `queue` | linearizable reads that wait for a ReadIndex round, or for an index to be applied |
//! | `serve` | looking up rows |
//! | `handover_pieces` | reading the rows that move in a split or merge |
//! | `middle` | the key at which a shard splits |
//! | `responses` | memory accounting for large responses |
//!
//! Invariants:
//!
//! * A linearizable read is served only after Raft has confirmed the leadership since the read arrived, and everything
//!   committed by then is applied.
//! * A lease is checked against a clock that was read after the read had arrived, and the rows are read after that. It
//!   does not matter if the process is suspended in between: entries that another leader commits after the clock was
//!   read need not be visible, because this read had begun before.
//! * A follower serves a read with a staleness bound only if it has applied everything that the leader had committed,
//!   according to the leader's messages, within that bound.
//! * Only the log decides whether a key has expired, except for local reads: see `expiry`.
//! * Only local reads ignore the lock of another transaction: see `locks`.
//! * Damaged rows are not served, unless there is no other replica.
//!
//! Invariants of a [`ReadGrant`], under which other threads read the rows directly:
//!
//! * A grant ends no later than the lease. If the lease is given up, the grant is revoked in the
//!   same turn, before any message about that leaves the lane.
//! * A grant is revoked before an entry is applied that locks keys, moves them, or closes them for
//!   a restore, because the reply to that entry leaves at once.
//! * While a grant is valid, no message reports a committed entry that the rows lack.

pub(super) mod handover_pieces;
mod middle;
pub(super) mod queue;
pub(crate) mod responses;
pub(super) mod serve;

pub use queue::{LockPolicy, ReadRequest, Reads};
pub use serve::{ColdRead, ColdReadOutcome};

#[doc(hidden)]
pub use crate::compat::in_reads::*;

use super::Replica;
use crate::command::Write;
use crate::replica::effects::{Effects, Now, Observed, answer, refuse};
use crate::replica::read_clock::ReadClock;
use crate::request::{Consistency, Marks, Operation, Purpose, Refusal, Reply};
use crate::status::direct_reads::ReadGrant;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{self as raft, Index, Time};
use serve::ServeOutcome;
use std::collections::VecDeque;
use std::time::Duration;

/// The longest duration of a direct-read grant. After it a read goes through the lane again, which
/// keeps the group awake.
const GRANT_MAX: Duration = Duration::from_millis(500);

/// The shard's clock advances by less than this many milliseconds during a direct-read grant, even
/// if the clock is corrected.
const ADVANCE_MAX_MS: u64 = 1_000;

/// The most commit indexes that are remembered while they are not applied.
const COMMITS_MAX: usize = 64;

/// A read that needs no confirmation from other replicas.
pub(super) struct UnconfirmedRead {
    pub(super) read: ReadRequest,
    /// The greatest staleness allowed; `None`: any.
    lag_max: Option<Duration>,
}

/// How current the rows of a follower are.
#[derive(Default)]
pub(super) struct Freshness {
    /// The leader's commit indexes, with their times, that this replica has not applied yet.
    commits: VecDeque<(Time, Index)>,
    /// Everything that the leader had committed at this time is applied.
    as_of: Option<Time>,
}

impl Freshness {
    /// Records that the leader had committed everything through `commit` at `at`.
    fn leader_committed(&mut self, at: Time, commit: Index) {
        if self.commits.len() < COMMITS_MAX
            && self.commits.back().is_none_or(|(last, _)| *last < at)
        {
            self.commits.push_back((at, commit));
        }
    }

    /// Records that everything through `applied` is applied.
    pub(super) fn applied(&mut self, applied: Index) {
        while let Some((at, commit)) = self.commits.front() {
            if *commit > applied {
                break;
            }
            self.as_of = Some(*at);
            self.commits.pop_front();
        }
    }

    /// Resets the freshness after the rows were replaced, possibly by older ones.
    pub(super) fn forget(&mut self) {
        *self = Freshness::default();
    }

    pub(super) fn is_within(&self, now: Time, lag_max: Duration) -> bool {
        self.as_of.is_some_and(|as_of| as_of + lag_max >= now)
    }
}

impl Replica {
    pub(super) fn read(
        &mut self,
        now: &Now,
        consistency: Consistency,
        read: ReadRequest,
        effects: &mut Effects,
    ) {
        let lag_max = match consistency {
            Consistency::Local => None,
            // A leader has to confirm its leadership: its own commit index proves nothing.
            Consistency::Stale { max_lag } if self.raft.role() != raft::Role::Leader => {
                Some(max_lag)
            }
            Consistency::Linearizable | Consistency::Stale { .. } => {
                match self.raft.lease_read(now.time) {
                    Some(index) => self.read_by_lease(now, index, read, effects),
                    None => {
                        self.needs_turn = true;
                        self.reads.arrive(read);
                    }
                }
                return;
            }
        };
        self.needs_turn = true;
        self.unconfirmed.push(UnconfirmedRead { read, lag_max });
    }

    /// Serves a read under a lease: this replica certainly leads, and nothing beyond `index` was
    /// committed when the read arrived.
    fn read_by_lease(&mut self, now: &Now, index: Index, read: ReadRequest, effects: &mut Effects) {
        effects.reads_by_lease += read.operation.reads() as u64;
        let is_applied = index <= self.apply_queue.applied().index;
        if is_applied || planted(Mutation::ReadBeforeApplied) {
            let clock = self.read_clock(now, read.is_timed);
            self.grant_if_wanted(now, clock);
            self.serve(now, read, clock, effects);
        } else {
            self.needs_turn = true;
            self.reads.wait_for(index, read);
        }
    }

    /// Starts one round for all reads that have arrived.
    pub(super) fn start_read_round(&mut self, now: &Now, effects: &mut Effects) {
        if !self.reads.has_arrived() {
            return;
        }
        match self.raft.read(now.time) {
            Ok(id) => self.reads.start_round(id),
            Err(error) => {
                for read in self.reads.take_arrived() {
                    let refusal = self.read_refusal(&error);
                    refuse(read.reply, read.permit, refusal, effects);
                }
            }
        }
    }

    pub(super) fn serve_reads(&mut self, now: &Now, effects: &mut Effects) {
        if self.is_replacing_rows() {
            // Reads without confirmation must not wait for a snapshot, which may take long.
            for UnconfirmedRead { read, .. } in std::mem::take(&mut self.unconfirmed) {
                refuse(read.reply, read.permit, Refusal::Damaged, effects);
            }
            return;
        }
        let applied = self.apply_queue.applied().index;
        if self.raft.role() != raft::Role::Leader {
            if let Some((at, commit)) = self.raft.leader_commit() {
                self.freshness.leader_committed(at, commit);
            }
            self.freshness.applied(applied);
        }
        if self.unconfirmed.is_empty() && !self.reads.is_ready(applied) {
            return;
        }
        while let Some(reads) = self.reads.ready(applied) {
            for read in reads {
                let clock = self.read_clock(now, read.is_timed);
                self.serve(now, read, clock, effects);
            }
        }
        for UnconfirmedRead { read, lag_max } in std::mem::take(&mut self.unconfirmed) {
            let knows = lag_max.is_none_or(|lag_max| self.freshness.is_within(now.time, lag_max));
            if lag_max.is_some() {
                self.note_bounded_read(now.time, knows);
            }
            if knows {
                let is_local = lag_max.is_none();
                let clock =
                    if is_local { self.local_read_clock(now) } else { self.read_clock(now, false) };
                self.serve(now, read, clock, effects);
            } else {
                let refusal = self.not_leader(self.raft.leader());
                refuse(read.reply, read.permit, refusal, effects);
            }
        }
    }

    pub(super) fn serve(
        &mut self,
        now: &Now,
        mut read: ReadRequest,
        clock: ReadClock,
        effects: &mut Effects,
    ) {
        debug_assert!(!self.is_replacing_rows(), "damaged rows are not served");
        if let Some(watched_at) = &mut read.watched_at {
            *watched_at = Index(self.apply_queue.applied().index.0 | self.log_mark());
        }
        // The keys may have moved to another shard while the read waited.
        if let Some(refusal) = self.out_of_range(&read.operation) {
            return refuse(read.reply, read.permit, refusal, effects);
        }
        if matches!(read.operation, Operation::Handover(_)) {
            return self.serve_handover(now, read, effects);
        }
        if matches!(read.operation, Operation::Changes { .. }) {
            return self.serve_changes(now, read, effects);
        }
        match read.operation.purpose() {
            Purpose::ReadPoint { .. } => return self.serve_read_point(now, read, effects),
            Purpose::Backup { .. } => return self.serve_backup_step(now, read, effects),
            _ => {}
        }
        let Some(mut read) = self.read_past_locks(read, effects) else { return };
        if let Operation::GetMarked { keys, .. } = &read.operation {
            let (version, written_at) = (self.version(), self.machine.written_at(keys));
            read.marks = Some(Marks { group: self.group, version, written_at });
        }
        let clock = self.locked_page_clock(&read, clock);
        match serve::serve(&self.machine, self.group, read, clock) {
            ServeOutcome::Now { reply, entered, result } => {
                let total = now.instant - entered.min(now.instant);
                effects.observed.push(Observed::Read { total });
                answer(reply, result, effects);
            }
            ServeOutcome::Cold(cold) => effects.cold_reads.push(cold),
            ServeOutcome::Unresolved(read) => self.read_unresolved(now, read, effects),
        }
    }

    /// Handles [`Event::ReadUnresolved`](crate::replica::effects::Event::ReadUnresolved).
    pub(super) fn cold_read_returned(
        &mut self,
        now: &Now,
        read: ReadRequest,
        effects: &mut Effects,
    ) {
        match read.operation {
            // The page has reached a locked key, or its view is outdated: serve it again.
            Operation::Page { .. } => self.reads.wait_for(self.apply_queue.applied().index, read),
            _ => self.read_unresolved(now, read, effects),
        }
    }

    /// A row that was read for a client fails its checksum.
    pub(super) fn read_damaged(
        &mut self,
        now: &Now,
        generation: u64,
        reply: Reply,
        error: String,
        effects: &mut Effects,
    ) {
        self.rows_damaged(now, generation, &error, effects);
        let refusal =
            if self.has_better_replica() { Refusal::Damaged } else { Refusal::Corrupt(error) };
        answer(reply, Err(refusal), effects);
    }

    pub(super) fn read_refusal(&self, error: &raft::ReadError) -> Refusal {
        match error {
            raft::ReadError::NotLeader { leader } => self.not_leader(*leader),
            raft::ReadError::Busy => Refusal::Busy { retry_after: self.options.retry_after },
        }
    }

    /// Grants direct reads to other threads if they have requested a grant. Called while a read is
    /// served under the lease; `clock` is that read's clock.
    fn grant_if_wanted(&mut self, now: &Now, clock: ReadClock) {
        debug_assert!(self.leads(), "only a leader has a lease");
        let (true, Some(clock_ms)) = (self.status.grant.is_wanted(), clock.clock_ms) else {
            return;
        };
        let until = self.grantable_until().min(now.time + GRANT_MAX);
        if now.time < until {
            self.granted_until = Some(until);
            self.status.grant.replace(Some(ReadGrant {
                rows: self.machine.shard().reader(),
                range: self.descriptor().range.clone(),
                until,
                revealed_ms: clock.revealed_ms,
                unreached_ms: clock_ms.max(self.machine.clock_floor_ms()) + ADVANCE_MAX_MS,
                shift_ms: clock.shift_ms,
                is_revoked: false.into(),
            }));
        }
    }

    fn grantable_until(&self) -> Time {
        let shows_all = self.raft.commit() <= self.apply_queue.applied().index
            && self.machine.transactions().locks().is_empty()
            && self.machine.restoring().is_none()
            && !self.is_replacing_rows();
        self.raft.lease().filter(|_| shows_all).unwrap_or(Time(0))
    }

    /// Revokes the direct-read grant if the next entry to apply is a step of a transaction, a
    /// handover or a restore.
    pub(super) fn check_grant_before_entry(&mut self) {
        if self.granted_until.is_some()
            && let Some(Write::Transaction { .. } | Write::Handover(_) | Write::Restore { .. }) =
                self.apply_queue.next_write()
            && !planted(Mutation::KeepGrant)
        {
            self.revoke_grant();
        }
    }

    /// Revokes the direct-read grant at the end of a turn if the grant is no longer safe for its
    /// whole duration.
    pub(super) fn check_grant(&mut self) {
        if self.granted_until.is_some_and(|until| self.grantable_until() < until)
            && !planted(Mutation::KeepGrant)
        {
            self.revoke_grant();
        }
    }

    pub(super) fn revoke_grant(&mut self) {
        if self.granted_until.take().is_some() {
            self.status.grant.replace(None);
        }
    }
}

impl Drop for Replica {
    /// The status may outlive the replica, and must not keep its store open.
    fn drop(&mut self) {
        self.revoke_grant();
    }
}
