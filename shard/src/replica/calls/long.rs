//! Long calls: each runs by itself, beside the batches of short ones, and may outlast the deadline of a request.
//!
//! The leader refuses the request each second with [`DEFERRED`], and keeps the run. The router sends the request again
//! with a new deadline, and it joins the run. A result with a large reply is announced likewise, with
//! [`DEFERRED_FOR_REPLY`], and the router comes back when its node has room.
//!
//! Invariants:
//!
//! * A result takes effect only while a request waits for it. So a refusal means "no effect" here too.
//! * A call without a request ends soon, and its run is cancelled.
//! * A call holds no keys while it waits for memory.
//!
//! What is absent: what becomes of a result (`results`).

use super::{BatchStart, call_of};
use crate::admission::Part;
use crate::calls::allowance::Allowance;
use crate::calls::{
    COMMAND_TIME_MAX, CallBatchResult, DEFERRED, DEFERRED_FOR_REPLY, REPLY_KEPT, deferral_time,
    procedure,
};
use crate::command::{Call, Origin};
use crate::machine::sessions::SessionLookup;
use crate::replica::Replica;
use crate::replica::effects::{Effects, Now, refuse};
use crate::request::{Refusal, Reply, Request};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Time};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of long calls of a shard that run at the same time.
const RUNNING_MAX: usize = 8;

/// How long a call is kept without a request.
const UNCLAIMED_MAX: Duration = Duration::from_secs(2);

/// A run that exceeds its time by this much is stuck in something that cannot be interrupted, and is abandoned.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// A call that does not fit into a batch.
pub(super) struct LongCall {
    origin: Origin,
    call: Call,
    /// `None` while the request is back at its router.
    pub(super) request: Option<Request>,
    /// When the call ends if it has no request.
    kept_until: Time,
    /// The keys that the call holds in all stages but [`Stage::Queued`].
    keys: BTreeSet<Bytes>,
    allowance: Arc<Allowance>,
    stage: Stage,
}

enum Stage {
    /// It waits for memory, for its keys, or until fewer calls run.
    Queued,
    /// It waits until the entries through this index, which may write its keys, are applied.
    Starting(Index),
    Running(BatchStart),
    /// The result waits for a request, or until it may be proposed.
    Finished {
        start: BatchStart,
        ran: Box<CallBatchResult>,
        must_announce: bool,
    },
}

/// True if a request that waits for a long call must go back to its router, so that its deadline can be renewed.
pub(super) fn is_return_due(now: &Now, request: &Request) -> bool {
    now.instant >= deferral_time(request.sent, request.deadline)
}

impl LongCall {
    /// A call that will hold `keys` while it runs.
    pub(super) fn new(request: Request, keys: BTreeSet<Bytes>) -> LongCall {
        LongCall {
            origin: request.origin,
            call: call_of(&request).clone(),
            allowance: Allowance::new(request.permit.budget()),
            request: Some(request),
            kept_until: Time::default(),
            keys,
            stage: Stage::Queued,
        }
    }

    fn has_name(&self, origin: &Origin) -> bool {
        let name = |it: &Origin| (it.session, it.session_born_ms, it.sequence);
        origin.session != 0 && name(origin) == name(&self.origin)
    }

    /// True if the request may go back and join again. A procedure has the fixed deadline of its caller.
    fn may_return(&self) -> bool {
        self.origin.session != 0 && procedure::parse(&self.call).is_none()
    }

    /// Refuses the request, and keeps the call until `kept_until`.
    fn refuse(&mut self, refusal: Refusal, kept_until: Time, effects: &mut Effects) {
        self.kept_until = kept_until;
        if let Some(request) = self.request.take() {
            refuse(request.reply, request.permit, refusal, effects);
        }
    }

    fn is_stuck(&self, now: &Now) -> bool {
        let time_max = if self.may_return() { COMMAND_TIME_MAX } else { Duration::ZERO };
        matches!(&self.stage, Stage::Running(it) if now.time >= it.begun + time_max + STUCK_AFTER)
    }
}

impl Drop for LongCall {
    fn drop(&mut self) {
        self.allowance.cancel();
    }
}

impl Replica {
    /// Gives `request` to its long call, if that waits for it. Otherwise returns the request.
    pub(super) fn rejoin_long_call(&mut self, request: Request) -> Option<Request> {
        match self.calls.long.iter_mut().find(|it| it.has_name(&request.origin)) {
            Some(long) if long.request.is_none() && long.call == *call_of(&request) => {
                long.request.replace(request)
            }
            _ => Some(request),
        }
    }

    /// Refuses an earlier attempt of `request` that is a long call. The request takes over its run, or is returned.
    pub(super) fn replace_long_attempt(
        &mut self,
        now: &Now,
        request: Request,
        effects: &mut Effects,
    ) -> Option<Request> {
        let Some(at) = self.calls.long.iter().position(|it| it.has_name(&request.origin)) else {
            return Some(request);
        };
        self.calls.long[at].refuse(Refusal::Timeout { maybe_committed: true }, now.time, effects);
        self.needs_turn = true;
        let request = self.rejoin_long_call(request)?;
        if let Some(mut other) = self.calls.long.remove(at) {
            self.requeue_long_call(now, &mut other);
        }
        Some(request)
    }

    /// Moves each long call on as far as it can go.
    pub(super) fn advance_long_calls(&mut self, now: &Now, effects: &mut Effects) {
        if self.calls.long.is_empty() {
            return;
        }
        self.retain_long_calls(|this, long| !this.finish_long_call(now, long, effects));
        let is_running =
            |it: &&LongCall| matches!(it.stage, Stage::Starting(_) | Stage::Running(_));
        let mut running = self.calls.long.iter().filter(is_running).count();
        // The keys that earlier calls wait for. Later calls must not overtake these forever.
        let mut wanted = BTreeSet::new();
        self.retain_long_calls(|this, long| {
            if matches!(long.stage, Stage::Queued) {
                if running < RUNNING_MAX && long.request.is_some() {
                    running += usize::from(this.admit_long_call(now, long, &mut wanted));
                } else {
                    long.allowance.release();
                }
            }
            this.start_long_call(now, long, effects)
        });
    }

    /// Visits the long calls in order, and ends those for which `keep` returns false.
    fn retain_long_calls(&mut self, mut keep: impl FnMut(&mut Replica, &mut LongCall) -> bool) {
        let mut all = std::mem::take(&mut self.calls.long);
        all.retain_mut(|long| keep(self, long));
        all.append(&mut self.calls.long);
        self.calls.long = all;
    }

    /// Takes the memory and the keys of a queued call. True if it has got both.
    fn admit_long_call(
        &mut self,
        now: &Now,
        long: &mut LongCall,
        wanted: &mut BTreeSet<Bytes>,
    ) -> bool {
        if !long.allowance.reserve() {
            return false;
        }
        if long.keys.is_empty() {
            long.stage = Stage::Starting(Index(0));
            return true;
        }
        let are_free =
            long.keys.is_disjoint(wanted) && long.keys.is_disjoint(&self.calls.holds.keys);
        if !are_free || !self.may_begin_hold(now) {
            wanted.extend(long.keys.iter().cloned());
            return false;
        }
        self.calls.holds.insert(&long.keys);
        long.stage = Stage::Starting(self.raft.last().index);
        true
    }

    /// Runs the call if it is ready. False if it has ended without a run.
    fn start_long_call(&mut self, now: &Now, long: &mut LongCall, effects: &mut Effects) -> bool {
        let applied = self.apply_queue.applied().index;
        let is_ready = matches!(long.stage, Stage::Starting(after) if after <= applied);
        let Some(request) = long.request.take_if(|_| is_ready) else { return true };
        long.request = self.new_call(now, request, effects);
        if long.request.is_none() {
            self.requeue_long_call(now, long);
            return false;
        }
        let (calls, allowance) = (vec![long.call.clone()], Some(long.allowance.clone()));
        long.stage = Stage::Running(self.run_calls(now, calls, allowance, effects));
        true
    }

    /// Takes the call back to [`Stage::Queued`], which ends its hold. Returns the stage that it had.
    fn requeue_long_call(&mut self, now: &Now, long: &mut LongCall) -> Stage {
        if !matches!(long.stage, Stage::Queued) {
            self.release_keys(now, &long.keys);
        }
        std::mem::replace(&mut long.stage, Stage::Queued)
    }

    /// Keeps the result of the run `serial`, unless its call has ended meanwhile.
    pub(super) fn long_call_ran(&mut self, now: &Now, serial: u64, ran: CallBatchResult) {
        let mut ran = Some(Box::new(ran));
        self.retain_long_calls(|this, long| {
            if let Stage::Running(start) = long.stage
                && let Some(ran) = ran.take_if(|_| start.serial == serial)
            {
                let must_announce = long.may_return() && ran.ends.iter().any(|it| it.is_large());
                long.stage = Stage::Finished { start, ran, must_announce };
                if long.allowance.take_lack() {
                    this.requeue_long_call(now, long);
                    long.allowance.release();
                }
            }
            true
        });
    }

    /// Uses the result of a call, if it has one and a request waits for it. True if the call has ended.
    fn finish_long_call(&mut self, now: &Now, long: &mut LongCall, effects: &mut Effects) -> bool {
        let (Stage::Finished { must_announce, .. }, Some(request)) =
            (&mut long.stage, &long.request)
        else {
            return false;
        };
        if *must_announce {
            // The client's node cannot count the replies that are still on their way to it.
            let budget = request.permit.budget();
            if budget.part_bytes(Part::Outboxes) < budget.bytes_max() / 2
                || !matches!(request.reply, Reply::Peer { .. })
            {
                *must_announce = false;
                long.refuse(DEFERRED_FOR_REPLY, now.time + REPLY_KEPT, effects);
            }
            return false;
        }
        // The hold may end before the entry is applied: later writes follow it in the log, and later calls wait for it.
        if let Stage::Finished { start, ran, .. } = self.requeue_long_call(now, long)
            && let Some(request) = long.request.take()
        {
            self.needs_turn = true;
            if matches!(self.machine.look_up(&request.origin), SessionLookup::Answered(_)) {
                // Another attempt has run as a transaction, and its reply counts.
                self.calls.waiting.push_front(request);
            } else {
                let held = Some(std::mem::take(&mut long.keys));
                self.use_result(now, start, vec![request], held, *ran, effects);
            }
        }
        true
    }

    /// Returns requests to their routers, and ends the calls that are late, stuck or unclaimed.
    pub(super) fn expire_long_calls(&mut self, now: &Now, effects: &mut Effects) {
        self.retain_long_calls(|this, long| {
            let is_stuck = long.is_stuck(now);
            if is_stuck {
                tracing::warn!(group = %this.group, "a script does not end: it is given up, but keeps a thread busy");
            }
            let request = long.request.as_ref();
            if is_stuck || request.is_some_and(|it| it.deadline <= now.instant) {
                long.refuse(Refusal::Timeout { maybe_committed: false }, now.time, effects);
            } else if long.may_return() && request.is_some_and(|it| is_return_due(now, it)) {
                // Do not run a call again whose reply its node could not take.
                let asks = matches!(long.stage, Stage::Queued) && long.allowance.has_large_reply();
                let refusal = if asks { DEFERRED_FOR_REPLY } else { DEFERRED };
                long.refuse(refusal, now.time + UNCLAIMED_MAX, effects);
            }
            let is_kept = long.request.is_some() || now.time < long.kept_until;
            if !is_kept && !planted(Mutation::KeepAbandonedHold) {
                this.requeue_long_call(now, long);
            }
            is_kept
        });
        // Other shards return memory without an event for this one.
        self.needs_turn |= !self.calls.long.is_empty();
    }
}
