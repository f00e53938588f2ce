//! Calls: procedures, scripts and commands on collections, which the leader executes before it proposes their effects.
//!
//! ```text
//! waiting ──> running ──> proposed ──> answered
//!    ^           │            │
//!    └───────────┴────────────┘  a key that was read has changed meanwhile
//! ```
//!
//! This is optimistic concurrency control. Calls that wait together run as a batch, one after the other on an overlay
//! over one version of the rows, and are proposed as one entry. The next batch starts when that entry is applied, so
//! calls on a hot key do not conflict with each other. Other writes go on meanwhile; if one changes a key that the batch
//! has read, the entry has no effect and the calls run again. After repeated conflicts other writes are held back briefly.
//!
//! A client whose connection broke retries its call, and the first attempt may still be running, or even arrive later.
//! The reply of a call that has written is in the log, so any replica recognizes the retry. A call that has written
//! nothing is answered without the log, and only its leader remembers the reply ([`UnloggedReplies`]).
//!
//! Invariants:
//!
//! * A call takes effect at most once. It runs only after the calls proposed before it are applied, and a retry gets the
//!   first reply, or replaces an attempt that was not answered yet. Once an attempt is answered, no other takes effect.
//! * The result of a batch counts only for the replica that started it, and only in the same term.
//! * Calls that wrote nothing are answered at once only if this replica had a lease when they started.
//! * A long call runs by itself, and delays only the writers of its keys. If it lists keys and keeps conflicting, it
//!   delays all writers, for half a second at most.
//!
//! | file | subject |
//! | --- | --- |
//! | `results` | answering or proposing the result of a run, and conflicts |
//! | `long` | calls that run by themselves |
//! | `holds` | the keys of long calls, and the writers that wait for them |
//! | `unlogged` | replies that are not in the log |
//!
//! What is absent: the interpreter ([`RunCalls`](crate::calls::RunCalls)), and the session table (`machine::sessions`).

mod holds;
mod long;
mod results;
mod unlogged;

use super::Replica;
use crate::calls::CallBatch;
use crate::calls::allowance::Allowance;
use crate::command::{Call, Origin, Write, WriteOutcome};
use crate::format::FORMAT_10;
use crate::machine::OverlayClock;
use crate::machine::sessions::SessionLookup;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::request::{Answer, Operation, Refusal, Request};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Term, Time};
use holds::Holds;
use long::LongCall;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use unlogged::UnloggedReplies;

/// The most calls of one batch.
const BATCH_CALLS_MAX: usize = 1024;

/// Do not start a call whose deadline is nearer than this.
const BEGIN_MARGIN: Duration = Duration::from_millis(50);

/// Timeout for a batch of several calls. After it the batch is abandoned, and each call is run by
/// itself.
const BATCH_MAX: Duration = Duration::from_secs(1);

/// While the shard's format does not support calls, a waiting call is refused once less than this
/// time is left until its deadline.
const UPGRADE_WAIT_MARGIN: Duration = Duration::from_secs(2);

/// Width of the counter in a batch's serial; the bits above hold the replica's id. A script may
/// outlast its replica, and its result then reaches the group's next replica on the node.
const SERIAL_BITS: u32 = 40;

fn call_of(request: &Request) -> &Call {
    match &request.operation {
        Operation::Write(Write::Call(call)) => call,
        other => unreachable!("{other:?} is no call"),
    }
}

/// The calls of this leader.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) waiting: VecDeque<Request>,
    long: VecDeque<LongCall>,
    pub(super) holds: Holds,
    /// The batch of short calls that is being run.
    running: Option<(BatchStart, Vec<Request>)>,
    /// Proposed batches, by the position of their entries. After a change of leader, later batches
    /// may have lower indexes.
    proposed: BTreeMap<(Index, Term), ProposedBatch>,
    /// The number of batches so far.
    pub(super) batches: u64,
    unlogged: UnloggedReplies,
    /// Conflicts since the last success, of short calls and of long ones that list keys.
    conflicts: [u32; 2],
    /// Other writes are held back until this time. The flag is true if that is for a long call.
    held_until: Option<(Time, bool)>,
}

/// The state of the replica when it started a batch.
#[derive(Clone, Copy)]
struct BatchStart {
    serial: u64,
    begun: Time,
    /// The term, and the last log index, when the batch was started.
    term: Term,
    last: Index,
    /// The whole log was applied when the batch was started.
    was_all_applied: bool,
    /// The leader held a lease when the batch was started.
    had_lease: bool,
    /// The generation of the rows on which the batch runs.
    generation: u64,
    /// The range's version and the last restore's number when the batch was started. Rows that
    /// return by a handover or a restore keep their versions, but collections get new page ids,
    /// which no guard detects.
    range_and_restore: (u64, u64),
}

/// Calls whose entry is in the log.
struct ProposedBatch {
    /// For a long call, the keys that it holds in its next run if this one conflicts.
    contended: Option<BTreeSet<Bytes>>,
    /// True if a conflict passes the calls back to their routers.
    is_last_run: bool,
    answers: Vec<(Request, CallReply)>,
}

/// The reply of a call that has succeeded, unless its batch conflicts.
struct CallReply {
    bytes: Bytes,
    /// The call is read-only, so its retries need no record of the reply.
    is_read: bool,
}

impl Calls {
    /// True if any call request is still waiting for its reply.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
            || !self.long.is_empty()
            || !self.holds.waiting.is_empty()
            || self.running.is_some()
            || !self.proposed.is_empty()
    }

    /// True if the next batch of calls has to wait for the previous batch, or until it is certain
    /// which calls took effect.
    fn is_busy(&self, term: Term) -> bool {
        self.running.is_some() || self.proposed.keys().any(|(_, of)| *of == term)
    }

    pub(super) fn take_all(&mut self) -> Vec<Request> {
        self.held_until = None;
        let running = self.running.take().into_iter().flat_map(|(_, requests)| requests);
        let long = self.long.drain(..).filter_map(|mut long| long.request.take());
        let held = std::mem::take(&mut self.holds).waiting;
        self.waiting.drain(..).chain(long).chain(running).chain(held).collect()
    }

    /// Fails the calls proposed through `index`, which a snapshot has replaced: whether it contains
    /// their effects is unknown.
    pub(super) fn abandon_through(&mut self, index: Index, effects: &mut Effects) {
        while self.proposed.keys().next().is_some_and(|(first, _)| *first <= index) {
            let answers = self.proposed.pop_first().map(|(_, first)| first.answers);
            for (request, _) in answers.into_iter().flatten() {
                let refusal = Refusal::Timeout { maybe_committed: true };
                refuse(request.reply, request.permit, refusal, effects);
            }
        }
    }

    /// Completes all calls: see [`Replica::close`].
    pub(super) fn refuse_all(&mut self, refusal: &Refusal, effects: &mut Effects) {
        for request in self.take_all() {
            refuse(request.reply, request.permit, refusal.clone(), effects);
        }
        let proposed = std::mem::take(&mut self.proposed).into_values();
        for (request, _) in proposed.flat_map(|proposed| proposed.answers) {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(request.reply, request.permit, refusal, effects);
        }
    }
}

impl Replica {
    /// True while other writes are held back for calls that keep conflicting.
    pub(super) fn holds_for_calls(&self, now: &Now) -> bool {
        self.calls.held_until.is_some_and(|(until, _)| now.time < until && self.leads())
    }

    /// Queues a call that has just arrived.
    pub(super) fn call(&mut self, request: Request) {
        let new = self.rejoin_long_call(request);
        self.calls.waiting.extend(new);
        self.needs_turn = true;
    }

    /// Starts waiting calls, unless the previous batch is not applied yet.
    pub(super) fn start_calls(&mut self, now: &Now, effects: &mut Effects) {
        if !self.calls.has_waiting() {
            return;
        }
        if !self.leads() {
            let refusal = self.not_leader(self.raft.leader());
            for request in self.calls.take_all() {
                refuse(request.reply, request.permit, refusal.clone(), effects);
            }
            return;
        }
        let may_run = self.is_settled()
            && self.machine.format() >= FORMAT_10
            && !self.is_replacing_rows()
            && !self.holds_calls(now);
        if !may_run {
            return;
        }
        let was_all_applied = self.apply_queue.applied().index == self.raft.last().index;
        let held = self.calls.held_until.filter(|_| self.holds_for_calls(now));
        if held.is_some() && !was_all_applied {
            // Wait until in-flight writes are applied. New ones are held back, so the wait ends.
            return;
        }
        self.advance_long_calls(now, effects);
        let is_for_long = held.is_some_and(|(_, is_long)| is_long) && !self.calls.long.is_empty();
        if self.calls.is_busy(self.raft.term()) || is_for_long {
            return;
        }
        // With a full disk, run calls singly: those that store data are refused, and must not take
        // along calls that only read or delete.
        let may_refuse = now.conditions.is_disk_full || self.refusal_of_changes().is_some();
        let count_max = if may_refuse { 1 } else { BATCH_CALLS_MAX };
        let (mut names, mut requests, mut repeated) = (BTreeSet::new(), Vec::new(), Vec::new());
        while requests.len() < count_max
            && let Some(request) = self.calls.waiting.pop_front()
        {
            let Origin { session, session_born_ms, sequence, .. } = request.origin;
            if session != 0 && !names.insert((session, session_born_ms, sequence)) {
                repeated.push(request);
                continue;
            }
            if let Some(request) = self.replace_long_attempt(now, request, effects)
                && let Some(request) = self.new_call(now, request, effects)
            {
                requests.push(request);
            }
        }
        // Retries of a call in this batch go back to the queue, and later get the first attempt's
        // reply.
        self.needs_turn |= !repeated.is_empty() && requests.is_empty();
        repeated.into_iter().rev().for_each(|request| self.calls.waiting.push_front(request));
        if !requests.is_empty() {
            let calls = requests.iter().map(|request| call_of(request).clone()).collect();
            self.calls.holds.has_ended = false;
            self.calls.running = Some((self.run_calls(now, calls, None, effects), requests));
        }
    }

    /// True while no calls may be proposed: during a backup's hold, until memtables are merged, or
    /// while a handover step that gives keys away is not applied.
    fn holds_calls(&self, now: &Now) -> bool {
        self.holds_writes_for_backup(now)
            || self.is_giving_keys()
            || self.holds_calls_for_store(now)
    }

    /// Returns the request if the call has to run. Otherwise refuses it, or answers it as a
    /// duplicate.
    fn new_call(&self, now: &Now, request: Request, effects: &mut Effects) -> Option<Request> {
        let refusal = if request.deadline <= now.instant + BEGIN_MARGIN {
            Refusal::Timeout { maybe_committed: false }
        } else if let Operation::Write(write) = &request.operation
            && self.machine.is_closed_for(write)
        {
            Refusal::Restoring
        } else if let Some(refusal) = self.out_of_range(&request.operation) {
            refusal
        } else {
            let outcome = match self.machine.look_up(&request.origin) {
                SessionLookup::Never => {
                    match self.calls.unlogged.find(self.raft.term(), &request.origin) {
                        None => return Some(request),
                        Some(outcome) => outcome.clone(),
                    }
                }
                SessionLookup::Answered(outcome) => outcome.clone(),
                SessionLookup::Refused(failure) => WriteOutcome::Failed(failure),
            };
            answer_call(request, outcome, effects);
            return None;
        };
        refuse(request.reply, request.permit, refusal, effects);
        None
    }

    /// Orders a run of short calls, or of one long call with its `allowance`.
    fn run_calls(
        &mut self,
        now: &Now,
        mut calls: Vec<Call>,
        allowance: Option<Arc<Allowance>>,
        effects: &mut Effects,
    ) -> BatchStart {
        let is_long = allowance.is_some();
        debug_assert!(self.leads_settled(), "only a settled leader runs calls");
        debug_assert!(
            is_long || !self.calls.is_busy(self.raft.term()),
            "earlier calls are applied"
        );
        calls.iter_mut().for_each(|call| self.decide_absences(&mut call.guards));
        let now_ms = self.stamp_ms(now);
        let clock = OverlayClock {
            now_ms,
            begun_nanos: self.expiry.clock.begun_nanos(),
            revealed_ms: self.machine.revealed_ms(now_ms),
            shift_ms: self.shift_ms(now),
        };
        self.calls.batches += 1;
        let serial = (self.id.0 << SERIAL_BITS).wrapping_add(self.calls.batches);
        let shard = self.machine.shard();
        effects.calls.push(CallBatch {
            group: self.group,
            serial,
            rows: Arc::new(shard.view().pin_rows()),
            locks: match planted(Mutation::CallPastLock) {
                true => Arc::default(),
                false => self.machine.transactions().locks().clone(),
            },
            range: self.machine.descriptor().range.clone(),
            closed: self.machine.restoring().map(|it| it.range.clone()),
            watched: self.machine.history().ranges(),
            version: shard.version(),
            format: self.machine.format(),
            clock,
            value_bytes_max: self.options.value_bytes_max,
            entry_bytes_max: self.entry_bytes_max(),
            calls,
            is_long,
            allowance,
            held: if is_long { Arc::default() } else { self.calls.holds.keys.clone() },
        });
        let (term, last) = (self.raft.term(), self.raft.last().index);
        let was_all_applied = self.apply_queue.applied().index == last;
        let had_lease = self
            .raft
            .lease_read(now.time)
            .is_some_and(|index| index <= self.apply_queue.applied().index);
        BatchStart {
            serial,
            begun: now.time,
            term,
            last,
            was_all_applied,
            had_lease,
            generation: self.machine.shard().generation(),
            range_and_restore: self.range_and_restore(),
        }
    }

    fn range_and_restore(&self) -> (u64, u64) {
        (self.descriptor().epoch.version, self.machine.restores().latest)
    }

    /// Refuses calls near their deadline while the shard's format does not support them. A new
    /// cluster upgrades its shards within seconds, which calls wait for; a rolling upgrade may take
    /// days.
    fn refuse_until_upgraded(&mut self, now: &Now, effects: &mut Effects) {
        let is_over = |request: &mut Request| request.deadline <= now.instant + UPGRADE_WAIT_MARGIN;
        let mut waiting = Vec::from(std::mem::take(&mut self.calls.waiting));
        for request in waiting.extract_if(.., is_over) {
            let text = crate::until_upgraded!("scripts wait");
            refuse(request.reply, request.permit, Refusal::Storage(text.to_owned()), effects);
        }
        self.calls.waiting = waiting.into();
    }

    /// Refuses calls whose deadline has passed.
    pub(super) fn expire_calls(&mut self, now: &Now, effects: &mut Effects) {
        if self.machine.format() < FORMAT_10 {
            self.refuse_until_upgraded(now, effects);
        }
        let mut late = Vec::new();
        let is_late = |request: &Request| request.deadline <= now.instant;
        if self.calls.waiting.iter().any(is_late) {
            let (expired, waiting) = self.calls.waiting.drain(..).partition::<Vec<_>, _>(is_late);
            self.calls.waiting = waiting.into();
            late.extend(expired.into_iter().map(|request| (request, false)));
        }
        for proposed in self.calls.proposed.values_mut() {
            let expired = proposed.answers.extract_if(.., |(request, _)| is_late(request));
            late.extend(expired.map(|(request, _)| (request, true)));
        }
        let term = self.raft.term();
        self.calls.proposed.retain(|(_, of), it| *of == term || !it.answers.is_empty());
        let stuck = self.calls.running.take_if(|(start, _)| now.time >= start.begun + BATCH_MAX);
        for request in stuck.into_iter().flat_map(|(_, requests)| requests) {
            self.calls.long.push_back(LongCall::new(request, BTreeSet::new()));
        }
        self.expire_long_calls(now, effects);
        self.calls.holds.return_writers(now, effects);
        for (request, maybe_committed) in late {
            let refusal = Refusal::Timeout { maybe_committed };
            refuse(request.reply, request.permit, refusal, effects);
        }
    }
}

pub(super) fn answer_call(request: Request, outcome: WriteOutcome, effects: &mut Effects) {
    let Request { reply, permit, .. } = request;
    drop(permit);
    answer(reply, Ok(Answer::Written(outcome)), effects);
}
