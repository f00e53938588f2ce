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
//! * A long call runs in a batch of its own. Other writes wait for it only after repeated conflicts, and for half a
//!   second at most.
//!
//! What is absent: the interpreter ([`RunCalls`](crate::calls::RunCalls)), and the session table (`machine::sessions`).

use super::Replica;
use crate::calls::{CallBatch, CallBatchResult, CallEnd, NO_INTERPRETER};
use crate::command::{Call, CalledRow, CommandFailure, Origin, Write, WriteOutcome};
use crate::format::{FORMAT_10, FORMAT_19};
use crate::machine::OverlayClock;
use crate::machine::sessions::{SessionLookup, SessionTable};
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::request::{Answer, Operation, Refusal, Request};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Position, Term, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The most calls of one batch.
const BATCH_CALLS_MAX: usize = 1024;

/// Maximum number of long calls that run at the same time.
const LONG_MAX: usize = 8;

/// After this many conflicts in a row, other writes are held back so that the calls can succeed.
const CONFLICTS_MAX: u32 = 2;

/// The longest time that other writes are held back: for short calls, and for long ones.
const HOLD_MAX: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// Do not start a call whose deadline is nearer than this.
const BEGIN_MARGIN: Duration = Duration::from_millis(50);

/// Timeout for a batch of several calls. After it the batch is abandoned, and each call is run by
/// itself.
const BATCH_MAX: Duration = Duration::from_secs(1);

/// Timeout for a long call. One that exceeds it is stuck in something that cannot be interrupted,
/// and is abandoned.
const RUN_MAX: Duration = Duration::from_secs(10);

/// While the shard's format does not support calls, a waiting call is refused once less than this
/// time is left until its deadline.
const UPGRADE_WAIT_MARGIN: Duration = Duration::from_secs(2);

/// Width of the counter in a batch's serial; the bits above hold the replica's id. A script may
/// outlast its replica, and its result then reaches the group's next replica on the node.
const SERIAL_BITS: u32 = 40;

/// Maximum size of an unlogged reply that is kept for retries. Scripts that lock or claim something
/// have short replies.
const REPLY_BYTES_MAX: u64 = 1 << 10;

fn call_of(request: &Request) -> &Call {
    match &request.operation {
        Operation::Write(Write::Call(call)) => call,
        other => unreachable!("{other:?} is no call"),
    }
}

/// The replies that a leader has given without an entry in the log, in its present term.
#[derive(Default)]
struct UnloggedReplies {
    term: Term,
    replies: SessionTable,
}

impl UnloggedReplies {
    /// Records that the call of `origin` was answered with `outcome`, unless the reply is too
    /// large.
    fn record(&mut self, now: Time, term: Term, origin: &Origin, outcome: &WriteOutcome) {
        if self.term != term {
            *self = UnloggedReplies { term, replies: SessionTable::default() };
        }
        let is_short = outcome.payload_bytes() <= REPLY_BYTES_MAX;
        if is_short && self.replies.look_up(origin) == SessionLookup::Never {
            self.replies.record(origin, now.0 / 1_000_000, outcome);
        }
    }

    /// The reply to an earlier attempt.
    pub(super) fn find(&self, term: Term, origin: &Origin) -> Option<&WriteOutcome> {
        match self.replies.look_up(origin) {
            SessionLookup::Answered(outcome) if self.term == term => Some(outcome),
            _ => None,
        }
    }
}

/// The calls of this leader.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) waiting: VecDeque<Request>,
    /// Long calls that wait until fewer long calls are running.
    long: VecDeque<Request>,
    running: BTreeMap<u64, RunningBatch>,
    /// Proposed batches, by the position of their entries. After a change of leader, later batches
    /// may have lower indexes.
    proposed: BTreeMap<(Index, Term), ProposedBatch>,
    /// The number of batches so far.
    pub(super) batches: u64,
    unlogged: UnloggedReplies,
    /// Conflicts since the last success, of short and of long calls.
    conflicts: [u32; 2],
    /// Other writes are held back until this time. The flag is true if that is for a long call.
    held_until: Option<(Time, bool)>,
}

/// Calls that are being run.
struct RunningBatch {
    requests: Vec<Request>,
    begun: Time,
    is_long: bool,
    /// The term, and the last log index, when the batch was started.
    term: Term,
    last: Index,
    /// The whole log was applied when the batch was started.
    was_all_applied: bool,
    /// The leader held a lease when the batch was started.
    had_lease: bool,
    /// Some calls of the batch were refused while it ran, so the rest must run again.
    must_rerun: bool,
    /// The generation of the rows on which the batch runs.
    generation: u64,
    /// The range's version and the last restore's number when the batch was started. Rows that
    /// return by a handover or a restore keep their versions, but collections get new page ids,
    /// which no guard detects.
    range_and_restore: (u64, u64),
}

/// Calls whose entry is in the log.
struct ProposedBatch {
    begun: Time,
    is_long: bool,
    answers: Vec<(Request, Bytes)>,
}

impl Calls {
    /// True if any call request is still waiting for its reply.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
            || !self.long.is_empty()
            || !self.running.is_empty()
            || !self.proposed.is_empty()
    }

    /// True if the next batch of calls has to wait for the previous batch, or until it is certain
    /// which calls took effect.
    fn is_busy(&self, term: Term) -> bool {
        self.running.values().any(|batch| !batch.is_long)
            || self.proposed.keys().any(|(_, of)| *of == term)
    }

    fn take_all(&mut self) -> Vec<Request> {
        let running = std::mem::take(&mut self.running).into_values();
        let running = running.flat_map(|batch| batch.requests);
        let all = self.waiting.drain(..).chain(self.long.drain(..)).chain(running).collect();
        self.held_until = None;
        all
    }

    /// Refuses the earlier attempts of a call that starts now.
    fn replace_earlier(&mut self, request: &Request, effects: &mut Effects) {
        for earlier in take_earlier(&request.origin, &mut self.long, &mut self.running) {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(earlier.reply, earlier.permit, refusal, effects);
        }
    }

    fn long_calls(&self) -> usize {
        self.running.values().filter(|batch| batch.is_long).count()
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
        self.calls.waiting.push_back(request);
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
        while self.calls.long_calls() < LONG_MAX
            && let Some(request) = self.calls.long.pop_front()
        {
            if let Some(request) = self.new_call(now, request, effects) {
                self.run_calls(now, vec![request], true, effects);
            }
        }
        let is_for_long = held.is_some_and(|(_, is_long)| is_long) && self.calls.long_calls() > 0;
        if self.calls.is_busy(self.raft.term()) || is_for_long {
            return;
        }
        // With a full disk, run calls singly: those that store data are refused, and must not take
        // along calls that only read or delete.
        let count_max = if now.conditions.is_disk_full { 1 } else { BATCH_CALLS_MAX };
        let (mut names, mut requests, mut repeated) = (BTreeSet::new(), Vec::new(), Vec::new());
        while requests.len() < count_max
            && let Some(request) = self.calls.waiting.pop_front()
        {
            let Origin { session, session_born_ms, sequence, .. } = request.origin;
            if session != 0 && !names.insert((session, session_born_ms, sequence)) {
                repeated.push(request);
                continue;
            }
            if let Some(request) = self.new_call(now, request, effects) {
                self.calls.replace_earlier(&request, effects);
                requests.push(request);
            }
        }
        // Retries of a call in this batch go back to the queue, and later get the first attempt's
        // reply.
        self.needs_turn |= !repeated.is_empty() && requests.is_empty();
        repeated.into_iter().rev().for_each(|request| self.calls.waiting.push_front(request));
        if !requests.is_empty() {
            self.run_calls(now, requests, false, effects);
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

    fn run_calls(
        &mut self,
        now: &Now,
        requests: Vec<Request>,
        is_long: bool,
        effects: &mut Effects,
    ) {
        debug_assert!(self.leads_settled(), "only a settled leader runs calls");
        match is_long {
            true => debug_assert_eq!(requests.len(), 1, "a long call runs by itself"),
            false => {
                debug_assert!(!self.calls.is_busy(self.raft.term()), "earlier calls are applied")
            }
        }
        let mut calls: Vec<_> = requests.iter().map(|request| call_of(request).clone()).collect();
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
        });
        let (term, last) = (self.raft.term(), self.raft.last().index);
        let was_all_applied = self.apply_queue.applied().index == last;
        let had_lease = self
            .raft
            .lease_read(now.time)
            .is_some_and(|index| index <= self.apply_queue.applied().index);
        let (begun, must_rerun, generation) = (now.time, false, self.machine.shard().generation());
        let batch = RunningBatch {
            requests,
            begun,
            is_long,
            term,
            last,
            was_all_applied,
            had_lease,
            must_rerun,
            generation,
            range_and_restore: self.range_and_restore(),
        };
        self.calls.running.insert(serial, batch);
    }

    fn range_and_restore(&self) -> (u64, u64) {
        (self.descriptor().epoch.version, self.machine.restores().latest)
    }

    /// Handles the result of a batch; `None`: this node runs no calls.
    pub(super) fn calls_ran(
        &mut self,
        now: &Now,
        serial: u64,
        ran: Option<CallBatchResult>,
        effects: &mut Effects,
    ) {
        // If the batch is missing, its requests were refused when the leadership ended, or after
        // `RUN_MAX`.
        let Some(mut batch) = self.calls.running.remove(&serial) else { return };
        let mut ran = ran.unwrap_or_else(|| CallBatchResult {
            ends: vec![CallEnd::passed_back(); batch.requests.len()],
            ..CallBatchResult::default()
        });
        if batch.must_rerun
            || batch.term != self.raft.term()
            || batch.range_and_restore != self.range_and_restore()
        {
            // The result is stale: calls were withdrawn, the term has changed, or rows have moved
            // in. Run the calls again.
            self.needs_turn = true;
            batch.requests.into_iter().rev().for_each(|it| self.calls.waiting.push_front(it));
            return;
        }
        if let Some(error) = ran.damage.as_ref().filter(|_| self.has_other_voters()) {
            // Other replicas can run the calls. If the rows were replaced meanwhile, this replica
            // runs them again.
            batch.requests.into_iter().rev().for_each(|it| self.calls.waiting.push_front(it));
            self.rows_damaged(now, batch.generation, error, effects);
            return;
        }
        self.has_damage |= ran.damage.is_some();
        let ends = std::mem::take(&mut ran.ends);
        let answers = self.ended_calls(now, &mut batch, ends, ran.damage.is_some(), effects);
        if !answers.is_empty() {
            self.conclude_calls(now, &batch, ran, answers, effects);
        }
        self.resume_locks_after_calls(serial & ((1 << SERIAL_BITS) - 1));
        self.needs_turn = true;
    }

    /// Answers the calls that have no effect, and requeues those that were not run. Returns the
    /// rest with their replies.
    fn ended_calls(
        &mut self,
        now: &Now,
        batch: &mut RunningBatch,
        ends: Vec<CallEnd>,
        is_damaged: bool,
        effects: &mut Effects,
    ) -> Vec<(Request, Bytes)> {
        for request in batch.requests.drain(ends.len()..).rev() {
            self.calls.waiting.push_front(request);
        }
        let mut answers = Vec::with_capacity(ends.len());
        for (request, end) in batch.requests.drain(..).zip(ends) {
            let outcome = match end {
                CallEnd::Done(reply) => {
                    answers.push((request, reply));
                    continue;
                }
                CallEnd::Read(reply) => {
                    answers.push((Request { origin: Origin::default(), ..request }, reply));
                    continue;
                }
                CallEnd::TooLong if batch.is_long => {
                    let refusal = Refusal::Busy { retry_after: self.options.retry_after };
                    refuse(request.reply, request.permit, refusal, effects);
                    continue;
                }
                CallEnd::TooLong => {
                    self.calls.long.push_back(request);
                    continue;
                }
                // Routers of all releases with transactions then run the call as one, under the same request id.
                CallEnd::Unread(why)
                    if why == NO_INTERPRETER && self.machine.format() >= FORMAT_19 =>
                {
                    answer_call(request, WriteOutcome::Failed(CommandFailure::Locked), effects);
                    continue;
                }
                CallEnd::Unread(error) => {
                    let refusal =
                        if is_damaged { Refusal::Corrupt(error) } else { Refusal::Storage(error) };
                    refuse(request.reply, request.permit, refusal, effects);
                    continue;
                }
                CallEnd::Restoring => {
                    refuse(request.reply, request.permit, Refusal::Restoring, effects);
                    continue;
                }
                CallEnd::Locked(holder) => {
                    self.call_met_lock(now, holder, request, effects);
                    continue;
                }
                CallEnd::Failed(reply) => WriteOutcome::Called { reply },
                CallEnd::Elsewhere(key) => WriteOutcome::Elsewhere { key },
            };
            self.answer_unlogged(now, request, outcome, effects);
        }
        answers
    }

    /// Answers a call that has written nothing.
    fn answer_unlogged(
        &mut self,
        now: &Now,
        request: Request,
        outcome: WriteOutcome,
        effects: &mut Effects,
    ) {
        self.calls.unlogged.record(now.time, self.raft.term(), &request.origin, &outcome);
        answer_call(request, outcome, effects);
    }

    /// Answers the calls of a batch that wrote nothing, or else proposes the batch's writes.
    fn conclude_calls(
        &mut self,
        now: &Now,
        batch: &RunningBatch,
        ran: CallBatchResult,
        answers: Vec<(Request, Bytes)>,
        effects: &mut Effects,
    ) {
        let CallBatchResult { mut called, stores, meets_unlogged, reads_ranges, rewritten, .. } =
            ran;
        let was_alone = batch.was_all_applied && self.raft.last().index == batch.last;
        let stores = stores && called.rows.iter().any(|(_, row)| *row != CalledRow::Deleted);
        // If a call's keys have moved, its retries go to another shard, which could not deduplicate
        // them against an execution in this shard.
        let has_moved = |(it, _): &(Request, Bytes)| self.out_of_range(&it.operation).is_some();
        if called.rows.is_empty() && batch.had_lease && !meets_unlogged {
            for (request, reply) in answers {
                self.answer_unlogged(now, request, WriteOutcome::Called { reply }, effects);
            }
        } else if self.holds_calls(now) || answers.iter().any(has_moved) {
            answers.into_iter().rev().for_each(|(it, _)| self.calls.waiting.push_front(it));
        } else if (reads_ranges && !called.rows.is_empty() && !was_alone)
            || rewritten.iter().any(|key| self.may_be_watched(key))
        {
            self.retry_calls(now, batch.is_long, batch.begun, answers);
        } else if stores && now.conditions.is_disk_full {
            for (request, _) in answers {
                refuse(request.reply, request.permit, Refusal::DiskFull, effects);
            }
        } else {
            let named = answers.iter().filter(|(request, _)| request.origin.session != 0);
            let replies = named.map(|(request, reply)| (request.origin, reply.clone()));
            called.replies = replies.collect();
            if planted(Mutation::ForgetCallGuards) {
                called.guards.clear();
            }
            let write = Write::Called(Box::new(called));
            self.propose_call_effects(now, batch.is_long, batch.begun, write, answers, effects);
        }
    }

    fn propose_call_effects(
        &mut self,
        now: &Now,
        is_long: bool,
        begun: Time,
        write: Write,
        answers: Vec<(Request, Bytes)>,
        effects: &mut Effects,
    ) {
        // The times are already in the shard's clock.
        match self.propose_unshifted(now, &write) {
            Ok(Position { index, term }) => {
                self.share.take(answers.len(), write.payload_bytes());
                self.calls
                    .proposed
                    .insert((index, term), ProposedBatch { begun, is_long, answers });
            }
            Err(error) => {
                let refusal = self.write_refusal(error);
                for (request, _) in answers {
                    refuse(request.reply, request.permit, refusal.clone(), effects);
                }
            }
        }
    }

    /// Requeues calls after a conflict: a key that they read has changed.
    fn retry_calls(
        &mut self,
        now: &Now,
        is_long: bool,
        begun: Time,
        answers: Vec<(Request, Bytes)>,
    ) {
        self.needs_turn = true;
        let (hold_max, conflicts) =
            (HOLD_MAX[usize::from(is_long)], &mut self.calls.conflicts[usize::from(is_long)]);
        *conflicts += 1;
        // Do not hold other writes back for a call that would outlast the hold anyway.
        if *conflicts >= CONFLICTS_MAX && (!is_long || now.time <= begun + hold_max / 2) {
            self.calls.held_until = Some((now.time + hold_max, is_long));
        }
        let queue = if is_long { &mut self.calls.long } else { &mut self.calls.waiting };
        answers.into_iter().rev().for_each(|(request, _)| queue.push_front(request));
    }

    /// Completes or retries the proposed calls up to `position`, whose entry was just applied.
    pub(super) fn calls_applied(
        &mut self,
        now: &Now,
        position: Position,
        outcome: Option<&WriteOutcome>,
        effects: &mut Effects,
    ) {
        while let Some(own) = self.calls.proposed.keys().next().copied()
            && own.0 <= position.index
            && let Some(ProposedBatch { begun, is_long, answers }) =
                self.calls.proposed.remove(&own)
        {
            self.needs_turn = true;
            match outcome {
                _ if own != (position.index, position.term) => {
                    // Another leader's entry has replaced the batch, which never takes effect.
                    let refusal = Refusal::NotLeader { leader: self.status.leader_node() };
                    for (request, _) in answers {
                        refuse(request.reply, request.permit, refusal.clone(), effects);
                    }
                }
                Some(WriteOutcome::Batch { written: true, .. }) => {
                    self.calls.conflicts[usize::from(is_long)] = 0;
                    self.calls.held_until.take_if(|(_, of_long)| *of_long == is_long);
                    for (request, reply) in answers {
                        answer_call(request, WriteOutcome::Called { reply }, effects);
                    }
                }
                Some(
                    WriteOutcome::Batch { written: false, .. }
                    | WriteOutcome::Failed(CommandFailure::Locked),
                ) => {
                    self.retry_calls(now, is_long, begun, answers);
                }
                _ => {
                    let failure = match outcome {
                        Some(WriteOutcome::Failed(failure)) => *failure,
                        _ => CommandFailure::RowDamaged,
                    };
                    for (request, _) in answers {
                        answer_call(request, WriteOutcome::Failed(failure), effects);
                    }
                }
            }
        }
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
        for queue in [&mut self.calls.waiting, &mut self.calls.long] {
            if queue.iter().any(is_late) {
                let (expired, waiting) =
                    std::mem::take(queue).into_iter().partition::<Vec<_>, _>(is_late);
                *queue = waiting.into();
                late.extend(expired.into_iter().map(|request| (request, false)));
            }
        }
        for proposed in self.calls.proposed.values_mut() {
            let expired = proposed.answers.extract_if(.., |(request, _)| is_late(request));
            late.extend(expired.map(|(request, _)| (request, true)));
        }
        let term = self.raft.term();
        self.calls.proposed.retain(|(_, of), it| *of == term || !it.answers.is_empty());
        for batch in self.calls.running.values_mut().filter(|batch| batch.is_long) {
            let expired = batch.requests.extract_if(.., |request| is_late(request));
            let count = late.len();
            late.extend(expired.map(|request| (request, false)));
            batch.must_rerun |= late.len() > count;
        }
        let is_stuck = |batch: &RunningBatch| {
            now.time >= batch.begun + if batch.is_long { RUN_MAX } else { BATCH_MAX }
        };
        let running = self.calls.running.iter();
        let stuck: Vec<u64> =
            running.filter(|(_, batch)| is_stuck(batch)).map(|(serial, _)| *serial).collect();
        for batch in stuck.iter().filter_map(|serial| self.calls.running.remove(serial)) {
            self.needs_turn = true;
            if !batch.is_long {
                self.calls.long.extend(batch.requests);
                continue;
            }
            tracing::warn!(group = %self.group, "a script does not end: it is given up, but keeps a thread busy");
            late.extend(batch.requests.into_iter().map(|request| (request, false)));
        }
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

/// Removes earlier attempts of the call `origin` from `long` and from `running`; their batches then
/// have no effect. A short attempt is never in flight when another one starts.
fn take_earlier(
    origin: &Origin,
    long: &mut VecDeque<Request>,
    running: &mut BTreeMap<u64, RunningBatch>,
) -> Vec<Request> {
    let Origin { session, session_born_ms, sequence, .. } = *origin;
    let is_same = |request: &Request| {
        let other = &request.origin;
        (other.session, other.session_born_ms, other.sequence)
            == (session, session_born_ms, sequence)
    };
    let mut earlier = Vec::new();
    if session == 0 {
        return earlier;
    }
    while let Some(at) = long.iter().position(is_same) {
        earlier.extend(long.remove(at));
    }
    for batch in running.values_mut().filter(|batch| batch.is_long) {
        let count = earlier.len();
        earlier.extend(batch.requests.extract_if(.., |request| is_same(request)));
        batch.must_rerun |= earlier.len() > count;
    }
    earlier
}
