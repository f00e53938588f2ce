//! The leader's part in transactions: requests wait here for locks, and transactions that take too long are reported.
//!
//! Reads are checked against the locks that are applied. Writes are checked against the locks as of the end of the log,
//! where they will be applied. So a key passes from one transaction to the next without a disk write in between.
//!
//! Keys may change shards while they are locked. A merge may bring a transaction's anchor key, without its lock, into a
//! shard where the transaction has other locks: it is aborted, and must not commit on the strength of those. A forced
//! recovery may take locked keys or an anchor out of the range. From format 20 on the state machine has rules for both.
//! Logs of earlier formats must be applied by the released rules, so there the leader reaches the same results by what it
//! proposes. That also cleans up what an earlier release has left behind.
//!
//! Invariants:
//!
//! * A waiting request goes before all later locks that would be in its way. So shared locks starve no writer.
//! * A lock request waits only for transactions that hold locks in this shard. These wait only in
//!   shards with greater keys, so there is no deadlock.
//! * A step that releases locks bypasses everything that holds other writes back: those writes may
//!   be waiting for it.
//! * Safety only needs reads to wait: the state machine itself refuses writes to locked keys.
//!
//! What is absent: the effects of the steps (`machine::transactions`), and resolving overdue transactions (the router).

use super::Replica;
use crate::calls::{COMMAND_TIME_MAX, DEFERRED, HELD};
use crate::command::{
    Claim, Lock, Origin, Transaction, TransactionId, TransactionOutcome, TransactionStep, Write,
    WriteOutcome,
};
use crate::format::FORMAT_20;
use crate::machine::Locks;
use crate::replica::calls::answer_call;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::replica::read_clock::ReadClock;
use crate::replica::reads::ReadRequest;
use crate::replica::reads::queue::LockPolicy;
use crate::request::meaning::PASSED_BACK;
use crate::request::{Answer, DISSOLVED, Operation, Refusal, Request};
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{Index, ProposeError, Time};
use flotilla_storage::KeyRange;
use std::cell::LazyCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// How often a leader checks the age of unfinished transactions.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often a leader reports an overdue transaction again.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Renewals keep a transaction's locks for at most this long in total, because backups and handovers
/// wait for them. Only a long command asks for a lifetime above this, and gets its own time limit on top.
const RENEWED_MAX: Duration = Duration::from_secs(8);

/// The requests that wait for a transaction which keeps renewing its locks are deferred at most this often.
const DEFERRAL_INTERVAL: Duration = Duration::from_secs(1);

/// The most requests that may wait for an overdue transaction. Its anchor may be unavailable for
/// long, and the waiting requests would use up the admission budget of other keys.
const STUCK_WAITERS_MAX: usize = 64;

/// The longest time that a call waits for locks. A call that waits longer needs undeclared keys
/// that are never free together.
const CALL_WAITS_MAX: Duration = Duration::from_millis(250);

/// A pseudo transaction, which lock requests wait for while calls have priority. No session has
/// this id.
const CALLS: TransactionId = TransactionId { session: 0, sequence: 0 };

/// The locks in a leader's log that are not applied yet, and the requests that wait for locks. Reset when the
/// leadership changes.
#[derive(Default)]
pub(super) struct LeaderLocks {
    /// Steps that release locks, queued until the end of the turn.
    pub(super) ends: VecDeque<Request>,
    /// The steps in the log that are not applied yet.
    steps: VecDeque<(Index, TransactionId)>,
    /// The transactions with steps in the log that are not applied yet.
    in_log: BTreeMap<TransactionId, UnappliedSteps>,
    /// The locks that the unapplied steps take.
    pub(super) proposed: Locks,
    /// Blocked requests, by the transaction that they wait for, in order of arrival.
    waiting: BTreeMap<TransactionId, Vec<BlockedRequest>>,
    /// For each unfinished transaction: when it was first seen, and when it is reported next.
    overdue_at: BTreeMap<TransactionId, OverdueTimer>,
    /// The transactions that have asked for further locks since the last check, each with the
    /// lifetime that starts anew by that.
    renewed: BTreeMap<TransactionId, Duration>,
    /// The [shift](ReadClock::shift_ms) in the first reply to each transaction with locks. Its router compares the times
    /// of several replies, so the later ones keep it, whatever the wall clocks do. It is `None` until that reply, and
    /// a transaction whose first locks an earlier leader has granted has no entry.
    shifts_ms: BTreeMap<TransactionId, Option<i64>>,
    checked_at: Time,
    /// The transaction with the oldest locks at the last check, and when it was first seen.
    oldest: Option<(Time, TransactionId)>,
    /// Set when calls have waited for a lock that is being released. No new lock is granted until a
    /// batch with a higher number than this has run.
    calls_first: Option<u64>,
}

/// The steps of one transaction that are not applied yet.
#[derive(Clone, Copy, Default)]
struct UnappliedSteps {
    last: Index,
    /// One of the steps releases the transaction's locks.
    pub(super) ends: bool,
}

/// When an unfinished transaction is reported to the router next.
struct OverdueTimer {
    at: Time,
    /// When this leader first saw the transaction.
    seen_at: Time,
    /// When the waiting requests were last deferred.
    deferred_at: Option<Time>,
    was_reported: bool,
}

/// A request that is blocked by a lock.
pub(super) enum BlockedRequest {
    Write(Request),
    Read(ReadRequest),
}

impl BlockedRequest {
    fn is_call(&self) -> bool {
        matches!(self.operation(), Operation::Write(Write::Call(_)))
    }

    fn operation(&self) -> &Operation {
        match self {
            BlockedRequest::Write(request) => &request.operation,
            BlockedRequest::Read(read) => &read.operation,
        }
    }

    fn entered(&self) -> Instant {
        match self {
            BlockedRequest::Write(request) => request.entered,
            BlockedRequest::Read(read) => read.entered,
        }
    }

    fn deadline(&self) -> Instant {
        match self {
            BlockedRequest::Write(request) => request.deadline,
            BlockedRequest::Read(read) => read.deadline,
        }
    }
}

impl LeaderLocks {
    /// True if any request is still waiting for its reply.
    pub(super) fn has_waiting(&self) -> bool {
        !self.ends.is_empty() || self.has_blocked()
    }

    /// True if requests wait for a lock.
    pub(super) fn has_blocked(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn is_overdue(&self, id: TransactionId) -> bool {
        self.overdue_at.get(&id).is_some_and(|due| due.was_reported)
    }

    /// True for a transaction that takes long, but whose coordinator is at work.
    fn is_long(&self, id: TransactionId) -> bool {
        self.overdue_at.get(&id).is_some_and(|due| due.deferred_at.is_some() && !due.was_reported)
    }

    /// Returns the writes and single reads that wait for `id` to their routers, which may renew their deadlines.
    fn defer_waiters(&mut self, id: TransactionId, effects: &mut Effects) {
        let Some(waiters) = self.waiting.get_mut(&id) else { return };
        let may_defer = |waiter: &mut BlockedRequest| match waiter.operation() {
            Operation::Write(write) => write.as_lock().is_none(),
            other => matches!(other, Operation::Get { .. }),
        };
        waiters.extract_if(.., may_defer).for_each(|it| refuse_waiter(it, DEFERRED, effects));
    }

    /// The transaction that blocks an earlier request which also needs keys of `lock`; `lock` must
    /// queue behind that request. Single-key requests need no such protection from starvation: they
    /// go first when their key is released. That is not enough against shared locks, which overlap.
    fn earlier_waiter(&self, request: &Request, lock: &Lock) -> Option<TransactionId> {
        let wanted = LazyCell::new(|| {
            let mut wanted = Locks::default();
            wanted.insert(lock);
            wanted
        });
        let (shares_reads, all) = (lock.shares_reads(), |_| true);
        let is_in_the_way = |operation: &Operation| match (operation, claims_several(operation)) {
            (Operation::Write(write), true) => wanted.blocker(write, all).is_some(),
            (Operation::Write(write), false) => {
                shares_reads && wanted.shared_blocker(write, all).is_some()
            }
            (read, true) => read.find_claim(|claim| wanted.exclusive_holder(claim, all)).is_some(),
            (_, false) => false,
        };
        let overlaps = |waiter: &BlockedRequest| {
            waiter.entered() < request.entered && is_in_the_way(waiter.operation())
        };
        let mut waiting =
            self.waiting.iter().filter(|(id, _)| **id != CALLS && !self.is_overdue(**id));
        waiting.find(|(_, waiters)| waiters.iter().any(overlaps)).map(|(id, _)| *id)
    }

    pub(super) fn wait_for_lock(
        &mut self,
        blocker: TransactionId,
        waiter: BlockedRequest,
        effects: &mut Effects,
    ) {
        let is_stuck = self.is_overdue(blocker);
        let waiters = self.waiting.entry(blocker).or_default();
        match is_stuck && waiters.len() >= STUCK_WAITERS_MAX {
            true => refuse_waiter(waiter, Refusal::Locked, effects),
            false => waiters.push(waiter),
        }
    }

    /// Refuses all waiting requests, and resets the state of this leadership.
    pub(super) fn reset(&mut self, refusal: &Refusal, effects: &mut Effects) {
        let LeaderLocks { ends, waiting, .. } = std::mem::take(self);
        for waiter in
            ends.into_iter().map(BlockedRequest::Write).chain(waiting.into_values().flatten())
        {
            refuse_waiter(waiter, refusal.clone(), effects);
        }
    }
}

/// A transaction that has exceeded its lifetime in a shard: its coordinator may be gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverdueTransaction {
    /// The keys of the shard.
    pub shard: KeyRange,
    /// The transaction.
    pub transaction: Transaction,
}

impl Replica {
    /// True while transactions hold locks in this shard, or the shard still has to deliver
    /// committed rows to other shards.
    pub fn has_transactions(&self) -> bool {
        !self.machine.transactions().is_empty()
    }

    /// The transaction that `write` has to wait for, if any; [`HELD`] for a long call.
    pub(super) fn blocker(&self, write: &Write) -> Option<TransactionId> {
        if self.calls.holds.blocks(write) {
            return Some(HELD);
        }
        let (applied, LeaderLocks { proposed, in_log, .. }) =
            (self.machine.transactions().locks(), &self.locks);
        if applied.is_empty() && proposed.is_empty() {
            return None;
        }
        let own = write.as_lock().map(|lock| lock.transaction.id());
        let counts = |id| Some(id) != own && !in_log.get(&id).is_some_and(|steps| steps.ends);
        applied.blocker(write, counts).or_else(|| proposed.blocker(write, counts))
    }

    /// True if `lock` would make its transaction a further holder of a shared key.
    fn joins_readers(&self, lock: &Lock) -> bool {
        let (applied, own) = (self.machine.transactions().locks(), lock.transaction.id());
        let is_held_by_others = |claim| {
            applied.holder(claim, |id| id == own).is_none()
                && applied
                    .holder(claim, |_| true)
                    .or(self.locks.proposed.holder(claim, |id| id != own))
                    .is_some()
        };
        lock.shares_reads() && lock.read_keys().map(Claim::Key).any(is_held_by_others)
    }

    /// Returns the write if no lock blocks it. Otherwise it is queued behind the lock, or answered
    /// with a conflict.
    pub(super) fn pass_locks(
        &mut self,
        now: &Now,
        request: Request,
        effects: &mut Effects,
    ) -> Option<Request> {
        // A follower knows the locks too, but resumes nobody. It refuses the write when it tries to propose it.
        let (Operation::Write(write), true) = (&request.operation, self.leads()) else {
            return Some(request);
        };
        let mut blocker = self.blocker(write);
        if let Some(lock) = write.as_lock() {
            let is_first = !self.machine.transactions().locks().has(lock.transaction.id());
            // A transaction that has locks here must not wait behind a request that may wait for it.
            let yields = is_first || !lock.waits && self.joins_readers(lock);
            // From the queue of another blocker, a shared lock could be resumed ahead of the writer.
            if yields && (blocker.is_none() || lock.shares_reads()) {
                blocker = self.locks.earlier_waiter(&request, lock).or(blocker);
            }
            // No lock request waits for an overdue transaction: it would hold its other keys for
            // too long.
            let gives_up = blocker.is_some_and(|id| !lock.waits || self.locks.is_overdue(id));
            // A renewal must not bring back a lock that a forced recovery has lost.
            let is_renewal = lock.all_keys().next().is_none() && lock.ranges.is_empty();
            // The times in a further reply could not be compared with those that an earlier leader has converted.
            let is_inherited =
                !is_first && !self.locks.shifts_ms.contains_key(&lock.transaction.id());
            if gives_up
                || is_inherited && !is_renewal && !planted(Mutation::ExtendInheritedLocks)
                || is_first && is_renewal
                || is_first && self.backup_points.is_draining(now)
                || self.handover.locks_leaving_keys(now, lock)
                || self.locks_anchor_again(lock)
            {
                let conflict = WriteOutcome::Transaction(TransactionOutcome::Conflict);
                answer(request.reply, Ok(Answer::Written(conflict)), effects);
                return None;
            }
            blocker = blocker.or(self.locks.calls_first.map(|_| CALLS));
        }
        match blocker {
            None => return Some(request),
            Some(_) if request.is_parcel_of_writes() && !planted(Mutation::QueueParcelAtLock) => {
                refuse(request.reply, request.permit, DISSOLVED, effects);
            }
            Some(HELD) => self.calls.holds.wait(request),
            Some(holder) => {
                self.locks.wait_for_lock(holder, BlockedRequest::Write(request), effects)
            }
        }
        None
    }

    /// Handles a call that is blocked by a lock of `holder`. It waits here like other writes, so
    /// that calls on a busy key stay batched.
    pub(super) fn call_met_lock(
        &mut self,
        now: &Now,
        holder: TransactionId,
        request: Request,
        effects: &mut Effects,
    ) {
        if now.instant >= request.entered + CALL_WAITS_MAX && !self.locks.is_long(holder) {
            answer_call(request, PASSED_BACK, effects);
        } else if self.leads() && self.machine.transactions().locks().has(holder) {
            self.locks.wait_for_lock(holder, BlockedRequest::Write(request), effects);
        } else {
            self.resume(vec![BlockedRequest::Write(request)]);
        }
    }

    /// Resumes the lock requests that waited for calls, once the batch with this number has run and
    /// its writes are proposed.
    pub(super) fn resume_locks_after_calls(&mut self, batch: u64) {
        if self.locks.calls_first.take_if(|before| *before < batch).is_some() {
            let locks = self.locks.waiting.remove(&CALLS).unwrap_or_default();
            self.resume(locks);
        }
    }

    /// Returns the read if no lock blocks it. Otherwise it waits for the lock, or is redirected to
    /// the leader.
    pub(super) fn read_past_locks(
        &mut self,
        mut read: ReadRequest,
        effects: &mut Effects,
    ) -> Option<ReadRequest> {
        let locks = self.machine.transactions().locks();
        if read.at_locks == LockPolicy::Pass || planted(Mutation::ReadPastLock) {
            return Some(read);
        }
        let has_looked =
            std::mem::replace(&mut read.at_locks, LockPolicy::Wait) != LockPolicy::Wait;
        if locks.is_empty() {
            return Some(read);
        }
        let Some(blocker) =
            read.operation.find_claim(|claim| locks.exclusive_holder(claim, |_| true))
        else {
            return Some(read);
        };
        if let (Operation::Page { range, .. }, false) = (&read.operation, has_looked)
            && !read.operation.is_count_slice()
        {
            read.at_locks =
                locks.span(range).map_or(LockPolicy::Wait, |it| LockPolicy::EndBefore(it.into()));
            return Some(read);
        }
        // From now on wait for the whole range: trying a part again would let later locks overtake
        // the read.
        read.at_locks = LockPolicy::WaitForAll;
        match self.leads() {
            true if read.operation.is_parcel_of_gets() => {
                refuse(read.reply, read.permit, DISSOLVED, effects)
            }
            true => self.locks.wait_for_lock(blocker, BlockedRequest::Read(read), effects),
            false => refuse(read.reply, read.permit, self.not_leader(self.raft.leader()), effects),
        }
        None
    }

    /// Proposes the steps that release locks. True if there were any.
    pub(super) fn propose_ends(&mut self, now: &Now, effects: &mut Effects) -> bool {
        let mut proposed = false;
        while self.is_settled()
            && let Some(mut request) = self.locks.ends.pop_front()
        {
            if let Operation::Write(write) = &mut request.operation
                && let Err(error) = self.prepare_end(now, write)
            {
                refuse(request.reply, request.permit, self.write_refusal(error), effects);
                continue;
            }
            proposed |= self.propose(now, request, effects);
        }
        proposed
    }

    /// Notes a step that is in the log at `index` now.
    pub(super) fn step_proposed(&mut self, step: &TransactionStep, index: Index) {
        let Some(id) = step.id() else { return };
        debug_assert!(
            self.locks.steps.back().is_none_or(|(last, _)| *last < index),
            "steps are kept in the order of the log"
        );
        self.locks.steps.push_back((index, id));
        let UnappliedSteps { last, ends } = self.locks.in_log.entry(id).or_default();
        *last = index;
        if let TransactionStep::Lock(lock) = step {
            if !*ends {
                self.locks.proposed.insert(lock);
            }
            if self.machine.transactions().locks().has(id) {
                let lifetime = Duration::from_millis(lock.transaction.lifetime_ms.into());
                self.locks.renewed.insert(id, lifetime);
            } else {
                self.locks.shifts_ms.entry(id).or_default();
            }
            return;
        }
        *ends = true;
        if let Some(waiters) = self.locks.waiting.get_mut(&id) {
            // Resume plain writes only. Calls run on applied rows, so they wait until the release
            // is applied.
            let is_proposed =
                |it: &mut BlockedRequest| matches!(it, BlockedRequest::Write(_)) && !it.is_call();
            let writes = waiters.extract_if(.., is_proposed).collect();
            if waiters.iter().any(BlockedRequest::is_call) {
                self.locks.calls_first = Some(u64::MAX);
            }
            self.resume(writes);
        }
    }

    /// The clock for the reply to the entry at `index`, which was just applied.
    pub(super) fn outcome_clock(&mut self, now: &Now, index: Index) -> ReadClock {
        let mut clock = self.read_clock(now, true);
        if let Some((_, id)) = self.locks.steps.front().filter(|(at, _)| *at == index)
            && let Some(shift_ms) = self.locks.shifts_ms.get_mut(id)
        {
            clock.shift_ms = *shift_ms.get_or_insert(clock.shift_ms);
        }
        clock
    }

    /// `clock`, with the shift of the transaction whose locked range `read` lists, if it does.
    pub(super) fn locked_page_clock(&self, read: &ReadRequest, clock: ReadClock) -> ReadClock {
        let (Operation::Page { range, .. }, LockPolicy::Pass) = (&read.operation, &read.at_locks)
        else {
            return clock;
        };
        let holder = self.machine.transactions().locks().holder(Claim::Range(range), |_| true);
        let shift_ms = holder.and_then(|id| *self.locks.shifts_ms.get(&id)?);
        ReadClock { shift_ms: shift_ms.unwrap_or(clock.shift_ms), ..clock }
    }

    /// Resumes the requests that waited for the entry at `index`, which was just applied. Their
    /// reads are served before the next entry can lock the keys.
    pub(super) fn step_applied(&mut self, now: &Now, index: Index, effects: &mut Effects) {
        while let Some(&(at, id)) = self.locks.steps.front().filter(|(at, _)| *at <= index) {
            self.locks.steps.pop_front();
            if self.locks.in_log.get(&id).is_some_and(|steps| steps.last == at) {
                self.locks.in_log.remove(&id);
                self.locks.proposed.remove(id);
            }
            if self.machine.transactions().locks().has(id) {
                continue;
            }
            self.locks.shifts_ms.remove(&id);
            if let Some(waiters) = self.locks.waiting.remove(&id) {
                for read in self.resume(waiters) {
                    let clock = self.read_clock(now, read.is_timed);
                    self.serve(now, read, clock, effects);
                }
            }
        }
    }

    /// Requeues blocked writes and calls ahead of all queued ones, and returns the blocked reads.
    fn resume(&mut self, waiters: Vec<BlockedRequest>) -> Vec<ReadRequest> {
        let mut reads = Vec::new();
        for waiter in waiters.into_iter().rev() {
            let is_call = waiter.is_call();
            match waiter {
                BlockedRequest::Write(request) if is_call => {
                    self.locks.calls_first = Some(self.calls.batches);
                    self.calls.waiting.push_front(request);
                }
                BlockedRequest::Write(request) => self.queued_writes.push_front(request),
                BlockedRequest::Read(read) => reads.push(read),
            }
        }
        reads.reverse();
        reads
    }

    /// When [`Replica::check_locks`] is needed next.
    pub(super) fn locks_tick(&self) -> Time {
        let is_idle = !self.has_transactions() && self.locks.waiting.is_empty();
        if is_idle || !self.leads() || self.suspect {
            Time::NEVER
        } else {
            self.locks.checked_at + CHECK_INTERVAL
        }
    }

    /// Reports transactions that have outlived their lifetime, and refuses requests whose deadline has passed.
    pub(super) fn check_locks(&mut self, now: &Now, effects: &mut Effects) {
        let late = Refusal::Timeout { maybe_committed: false };
        while let Some(end) = self.locks.ends.iter().position(|it| it.deadline <= now.instant) {
            let request = self.locks.ends.remove(end).expect("it was just found");
            refuse(request.reply, request.permit, late.clone(), effects);
        }
        for waiters in self.locks.waiting.values_mut() {
            let expired = waiters.extract_if(.., |waiter| waiter.deadline() <= now.instant);
            expired.for_each(|waiter| refuse_waiter(waiter, late.clone(), effects));
        }
        self.locks.waiting.retain(|_, waiters| !waiters.is_empty());
        if now.time >= self.locks_tick() {
            self.locks.checked_at = now.time;
            self.report_overdue(now, effects);
            self.resume_unblocked();
            self.forget_owed_outside_range(now);
        }
    }

    fn report_overdue(&mut self, now: &Now, effects: &mut Effects) {
        let mut known = std::mem::take(&mut self.locks.overdue_at);
        let mut renewed = std::mem::take(&mut self.locks.renewed);
        if self.backup_points.is_draining(now) {
            // A backup waits for all locks to end.
            renewed.clear();
        }
        for transaction in self.machine.transactions().unfinished() {
            let at = now.time + Duration::from_millis(transaction.lifetime_ms.into());
            let first =
                OverdueTimer { at, seen_at: now.time, deferred_at: None, was_reported: false };
            let mut due = known.remove(&transaction.id()).unwrap_or(first);
            if let Some(lifetime) = renewed.get(&transaction.id()).filter(|_| !due.was_reported) {
                let more = if *lifetime > RENEWED_MAX { COMMAND_TIME_MAX } else { Duration::ZERO };
                due.at = due.at.max((now.time + *lifetime).min(due.seen_at + RENEWED_MAX + more));
                if now.time >= due.deferred_at.unwrap_or(due.seen_at) + DEFERRAL_INTERVAL {
                    due.deferred_at = Some(now.time);
                    self.locks.defer_waiters(transaction.id(), effects);
                }
            }
            if due.at <= now.time {
                due = OverdueTimer { at: now.time + REPORT_INTERVAL, was_reported: true, ..due };
                let shard = self.machine.descriptor().range.clone();
                effects
                    .overdue
                    .push(OverdueTransaction { shard, transaction: transaction.clone() });
            }
            self.locks.overdue_at.insert(transaction.id(), due);
        }
        let locks = self.machine.transactions().locks();
        let seen = self.locks.overdue_at.iter().filter(|(id, _)| locks.has(**id));
        self.locks.oldest = seen.map(|(id, due)| (due.seen_at, *id)).min();
    }

    /// When this leader first saw the oldest lock.
    pub(super) fn oldest_lock(&self) -> Option<Time> {
        let (seen_at, id) = self.locks.oldest?;
        self.machine.transactions().locks().has(id).then_some(seen_at)
    }

    /// Resumes requests whose lock was released by an earlier leader's entry, and lock requests
    /// that wait behind calls which do not run.
    fn resume_unblocked(&mut self) {
        self.locks.calls_first = None;
        let (locks, in_log) = (self.machine.transactions().locks(), &self.locks.in_log);
        let is_over = |id: &TransactionId| !locks.has(*id) && !in_log.contains_key(id);
        let ended: Vec<TransactionId> =
            self.locks.waiting.keys().copied().filter(is_over).collect();
        for id in ended {
            let waiters = self.locks.waiting.remove(&id).unwrap_or_default();
            for read in self.resume(waiters) {
                self.reads.wait_for(self.apply_queue.applied().index, read);
            }
            self.needs_turn = true;
        }
    }

    /// True if `lock` would give a transaction the lock on its anchor key again, and the state
    /// machine would not refuse that.
    fn locks_anchor_again(&self, lock: &Lock) -> bool {
        self.name_without_anchor(lock.transaction.id()).is_some()
            && lock.has_anchor()
            && !planted(Mutation::LockAnchorAgain)
    }

    /// Prepares a step that releases locks for the log.
    fn prepare_end(&mut self, now: &Now, write: &mut Write) -> Result<(), ProposeError> {
        let Write::Transaction { range, step } = write else { return Ok(()) };
        let (own, locks) = (&self.descriptor().range, self.machine.transactions().locks());
        match &**step {
            // Abort the transaction first. The commit is still proposed, because if it is a retry
            // it must return the first reply.
            TransactionStep::Commit { id, .. } if !planted(Mutation::CommitWithoutAnchor) => {
                if let Some(name) = self.name_without_anchor(*id) {
                    self.propose_step(now, range.clone(), TransactionStep::Resolve { name })?;
                }
            }
            // Widen the range: a release is refused if its range misses a lock, and no router names
            // keys outside the shard.
            TransactionStep::Release { name, .. }
                if range.covers(own) && !locks.lie_in(TransactionId::of(name), own) =>
            {
                *range = KeyRange::whole();
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops the owed rows of transactions whose anchor key is outside the range. Routers ask the
    /// anchor's current shard, so they would never clean up this one.
    fn forget_owed_outside_range(&mut self, now: &Now) {
        let own = &self.descriptor().range;
        let strays = self.machine.transactions().owed_outside(own);
        if !strays.is_empty() {
            // The next check tries again.
            let _ = self.propose_step(now, own.clone(), TransactionStep::Forget(strays));
            self.needs_turn = true;
        }
    }

    /// The request id of a transaction that has or is about to get locks here, but not that of its
    /// anchor key. Always `None` if the state machine checks this itself.
    fn name_without_anchor(&self, id: TransactionId) -> Option<Origin> {
        if self.machine.format() >= FORMAT_20 || !self.machine.has_changed_range() {
            return None;
        }
        let applied = self.machine.transactions().locks();
        let transaction = applied.transaction(id).or(self.locks.proposed.transaction(id))?;
        (!applied.has_anchor(id)).then_some(transaction.name)
    }

    fn propose_step(
        &mut self,
        now: &Now,
        range: KeyRange,
        step: TransactionStep,
    ) -> Result<(), ProposeError> {
        let write = Write::Transaction { range, step: Box::new(step.clone()) };
        let position = self.propose_unshifted(now, &write)?;
        self.step_proposed(&step, position.index);
        Ok(())
    }
}

fn claims_several(operation: &Operation) -> bool {
    let mut count = 0;
    let is_more = |claim: Claim<'_>| {
        count += 1;
        (count > 1 || matches!(claim, Claim::Range(_))).then_some(())
    };
    operation.find_claim(is_more).is_some()
}

fn refuse_waiter(waiter: BlockedRequest, refusal: Refusal, effects: &mut Effects) {
    match waiter {
        BlockedRequest::Write(request) => refuse(request.reply, request.permit, refusal, effects),
        BlockedRequest::Read(read) => refuse(read.reply, read.permit, refusal, effects),
    }
}
