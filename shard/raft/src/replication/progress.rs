//! Progress of one follower, as known by the leader, and flow control.
//!
//! Invariants:
//!
//! * `matched < next`; `matched` only grows.
//! * Entries up to `matched` agree with the leader's log and are durable on the follower.
//! * Only appends that were sent while replicating count as in flight, oldest first, all above
//!   `matched`.
//! * Entries are sent again only after a rejection or a broken connection, never because time has
//!   passed: no timeout can tell a slow link from a loss.

use std::{collections::VecDeque, time::Duration};

use flotilla_mutation::all::{Mutation, planted};

use crate::{
    core::Core,
    types::{Index, ReplicaId, Round, Time},
};

/// The wait before a check for lost appends doubles with each check, up to this power of two.
const CHECKS_MAX: u32 = 4;

pub(crate) struct Progress {
    pub(crate) id: ReplicaId,
    matched: Index,
    next: Index,
    state: ProgressState,
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// Index of the entry that added the follower to the group. It gets no messages until that
    /// entry is committed, so that no replica is created for an addition that is later truncated.
    pub(crate) member_since: Index,
    /// When the follower's last response arrived.
    pub(crate) contact_at: Time,
    /// Highest heartbeat round that the follower has answered.
    pub(crate) round: Round,
    /// The follower votes for no other candidate before this time, on the leader's clock.
    pub(crate) promised_until: Time,
    pub(crate) probes_sent: u64,
    /// For how long after a heartbeat the follower votes for no other candidate, according to its
    /// last response.
    pub(crate) promise: Duration,
    /// Lane heartbeats cover this follower: the caller reports its contact times.
    pub(crate) is_covered: bool,
    /// The follower does not respond, and the caller watches for its return.
    pub(crate) is_absent: bool,
    /// The follower's commit index, as far as its heartbeat responses prove it.
    pub(crate) commit_known: Index,
    /// Highest commit index that was sent to the follower when it had all committed entries, or
    /// together with the missing ones.
    pub(crate) commit_sent: Index,
    /// The follower reported that it would accept leadership.
    pub(crate) may_lead: bool,
    /// The follower reported that its rows are lost.
    pub(crate) needs_snapshot: bool,
    snapshot_request: SnapshotRequest,
    /// When a heartbeat response first showed that sent entries are missing, and the index received
    /// by then.
    stalled: Option<(Time, Index)>,
    /// Number of recent checks for lost appends, for exponential backoff. A follower without room
    /// drops appends, and each check makes the leader send them again.
    checks: u32,
    /// The current probe follows a rejection. Later appends may still be on their way to be
    /// rejected too, and only the probe's own response comes after theirs.
    is_rejected: bool,
    /// The highest index that the follower has reported as received, durable or not.
    received: Index,
    /// Since when the follower has answered heartbeats without receiving any of the entries sent to
    /// it.
    pub(crate) undelivered: Option<Time>,
}

/// How a leader replicates to a follower.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// Searches for the last common entry; `sent_at` is set while a probe is unanswered.
    Probe { sent_at: Option<Time> },
    /// The last common entry is known: appends are pipelined.
    Replicate,
    /// The next entry is below the leader's compacted base.
    Snapshot,
}

/// Whether the caller was asked to send a snapshot to this follower.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SnapshotRequest {
    None,
    /// A snapshot was requested, and the caller has not reported the outcome yet.
    Pending,
    /// Sending the snapshot failed. It is not retried before this time.
    Failed(Time),
}

impl Progress {
    pub(crate) fn new(id: ReplicaId, next: Index, member_since: Index, now: Time) -> Self {
        Self {
            id,
            member_since,
            matched: Index(0),
            next,
            state: ProgressState::Probe { sent_at: None },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            contact_at: now,
            round: Round(0),
            promised_until: Time(0),
            promise: Duration::ZERO,
            is_covered: false,
            is_absent: false,
            commit_known: Index(0),
            commit_sent: Index(0),
            probes_sent: 0,
            may_lead: true,
            needs_snapshot: false,
            snapshot_request: SnapshotRequest::None,
            stalled: None,
            checks: 0,
            is_rejected: false,
            received: Index(0),
            undelivered: None,
        }
    }

    pub(crate) fn matched(&self) -> Index {
        self.matched
    }

    pub(crate) fn next(&self) -> Index {
        self.next
    }

    pub(crate) fn state(&self) -> ProgressState {
        self.state
    }

    pub(crate) fn inflight_messages(&self) -> usize {
        self.inflight.len()
    }

    pub(crate) fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    /// How many bytes may be sent now; `None` if the window is full. An idle pipeline always
    /// accepts one message.
    pub(crate) fn window(&self, messages_max: usize, bytes_max: usize) -> Option<usize> {
        if self.inflight.is_empty() {
            return Some(bytes_max);
        }
        let open = self.inflight.len() < messages_max && self.inflight_bytes < bytes_max;
        open.then(|| bytes_max - self.inflight_bytes)
    }

    /// Records an append with entries up to `last` in the pipeline.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize) {
        assert!(
            self.state == ProgressState::Replicate,
            "pipelining before the last common entry is known"
        );
        assert!(last >= self.next, "an append without new entries");
        self.next = last.next();
        self.inflight.push_back((last, bytes));
        self.inflight_bytes += bytes;
    }

    /// Records that a response has arrived.
    pub(crate) fn answered(&mut self, now: Time) {
        self.contact_at = self.contact_at.max(now);
        self.is_absent = false;
    }

    /// Records a probe.
    pub(crate) fn probed(&mut self, now: Time) {
        assert!(
            matches!(self.state, ProgressState::Probe { sent_at: None }),
            "two probes at a time"
        );
        self.state = ProgressState::Probe { sent_at: Some(now) };
        self.probes_sent += 1;
    }

    /// Raises the match index: the logs agree up to `matched`, durably. True if it was lower
    /// before.
    pub(crate) fn acknowledge(&mut self, matched: Index, base: Index) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.checks = self.checks.saturating_sub(u32::from(news));
        let found = match self.state {
            ProgressState::Replicate => true,
            ProgressState::Probe { .. } => !self.is_rejected && matched.next() >= self.next,
            ProgressState::Snapshot => self.matched >= base,
        };
        if found && self.state != ProgressState::Replicate {
            self.state = ProgressState::Replicate;
            self.next = self.matched.next();
        }
        self.next = self.next.max(self.matched.next());
        while self.inflight.front().is_some_and(|(last, _)| *last <= self.matched) {
            let (_, bytes) = self.inflight.pop_front().expect("just seen");
            self.inflight_bytes -= bytes;
        }
        news
    }

    /// True if the rejection of an append after `prev` belongs to the latest probe or to the
    /// pipeline. Rejections of acknowledged entries always count as outdated: if the follower has
    /// really lost them, no other probe could help, and this one is repeated at most at the rate of
    /// heartbeats.
    pub(crate) fn is_refusal_current(&self, prev: Index) -> bool {
        prev > self.matched
            && match self.state {
                ProgressState::Replicate => true,
                ProgressState::Probe { .. } => prev == self.next.previous(),
                ProgressState::Snapshot => false,
            }
    }

    /// Searches for the last common entry again, starting right after `prev`. With `sent_at` the
    /// probe waits until the follower answers a heartbeat.
    pub(crate) fn probe_after(&mut self, prev: Index, sent_at: Option<Time>) {
        self.next = prev.max(self.matched).next();
        self.state = ProgressState::Probe { sent_at };
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.stalled = None;
        self.is_rejected = false;
    }

    /// Handles a current rejection: searches for the last common entry, starting right after `prev`.
    pub(crate) fn rejected(&mut self, prev: Index) {
        self.probe_after(prev, None);
        self.is_rejected = true;
    }

    /// Records that the follower has accepted an append.
    pub(crate) fn accepted(&mut self) {
        self.is_rejected = false;
    }

    /// Resets the backoff of checks after the connection to the follower was closed.
    pub(crate) fn disconnected(&mut self) {
        self.checks = 0;
    }

    /// Switches to the snapshot state: the follower needs entries that were compacted up to `base`.
    pub(crate) fn require_snapshot(&mut self, base: Index) {
        self.probe_after(base, None);
        self.state = ProgressState::Snapshot;
    }

    /// Handles a heartbeat response of a follower that has received everything up to `received`.
    /// True if appends or a probe have been in flight for `patience` or longer, so that the leader
    /// must check whether they are lost.
    pub(crate) fn suspects_loss(
        &mut self,
        received: Index,
        base: Index,
        now: Time,
        patience: Duration,
    ) -> bool {
        match self.state {
            ProgressState::Probe { sent_at: Some(at) } if now.since(at) >= patience => {
                self.state = ProgressState::Probe { sent_at: None };
                self.probed(now);
                return true;
            }
            ProgressState::Replicate if received.next() < self.next => match self.stalled {
                Some((since, at)) if at == received => {
                    if now.since(since) >= patience * (1 << self.checks) {
                        self.stalled = Some((now, received));
                        self.checks = (self.checks + 1).min(CHECKS_MAX);
                        if planted(Mutation::ResendWhenSlow) {
                            self.probe_after(received, None);
                        }
                        return true;
                    }
                }
                _ => self.stalled = Some((now, received)),
            },
            ProgressState::Snapshot if received >= base => self.probe_after(received, None),
            _ => self.stalled = None,
        }
        false
    }

    /// Records whether entries arrive, from a heartbeat response: the follower has received
    /// everything up to `received`, of a log that ends at `last`. Having received everything that
    /// was sent is enough, since a slow disk keeps the window closed.
    pub(crate) fn note_delivery(&mut self, received: Index, last: Index, now: Time) {
        let has_all_sent = match self.state {
            ProgressState::Probe { .. } => received >= self.next,
            ProgressState::Replicate => !self.inflight.is_empty() && received.next() >= self.next,
            ProgressState::Snapshot => true,
        };
        let is_delivered = has_all_sent || received == last || received > self.received;
        self.received = self.received.max(received);
        self.undelivered = if is_delivered { None } else { self.undelivered.or(Some(now)) };
    }

    /// True if the follower has responded within an election timeout.
    pub(crate) fn is_active(&self, core: &Core, now: Time) -> bool {
        now.since(self.contact_at) < core.options.election_timeout
    }

    /// True if the follower has responded within half an election timeout, or two heartbeat
    /// intervals if that is longer. Stricter than `is_active`, for decisions that make the group
    /// depend on this follower.
    pub(crate) fn answers(&self, core: &Core, now: Time) -> bool {
        let options = &core.options;
        let patience = (options.election_timeout / 2).max(options.heartbeat_interval * 2);
        now.since(self.contact_at) < patience
    }

    /// True if the follower's last heartbeat response showed that sent entries are missing. Later
    /// responses decide whether they were lost.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// True if a snapshot must be requested from the caller now; marks it as requested.
    pub(crate) fn take_snapshot_request(&mut self, now: Time) -> bool {
        if self.state != ProgressState::Snapshot && !self.needs_snapshot {
            return false;
        }
        let due = match self.snapshot_request {
            SnapshotRequest::None => true,
            SnapshotRequest::Pending => false,
            SnapshotRequest::Failed(again_at) => again_at <= now,
        };
        if due {
            self.snapshot_request = SnapshotRequest::Pending;
        }
        due
    }

    /// True if the follower needs a snapshot or is receiving one.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.needs_snapshot
            || self.state == ProgressState::Snapshot
            || self.snapshot_request == SnapshotRequest::Pending
    }

    pub(crate) fn snapshot_sent(&mut self, index: Index) {
        self.snapshot_request = SnapshotRequest::None;
        self.needs_snapshot = false;
        if self.state == ProgressState::Snapshot {
            self.probe_after(index, None);
        }
    }

    pub(crate) fn snapshot_failed(&mut self, again_at: Time) {
        self.snapshot_request = SnapshotRequest::Failed(again_at);
    }
}
