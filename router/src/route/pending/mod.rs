//! One request from start to result: sends it, evaluates each reply, and retries until the deadline.
//!
//! `replies` has the rules for retries and for writes in doubt, and `pauses` their timing.
//!
//! A request that does not fit into the node's memory budget waits in the admission queue. It fails
//! with `Busy` if its turn does not come in time, or immediately if the queue is too long. A step
//! of a backup never waits, and is not retried after `Busy`.
//!
//! Invariants:
//!
//! * The call that starts the request makes the first attempt, if the request is admitted
//!   immediately. Polling makes the later attempts.
//! * A request holds its bytes of the memory budget from its first attempt to its end, pauses
//!   included. Only a small request that is deferred pauses without them.
//! * A failed request releases everything at once, before its caller polls.
//! * A request ends once. Then its sequence counts as finished, and no attempt follows.
//! * A write gets a new request id (session and sequence number) only if it certainly had no effect
//!   under the current one.
//!
//! What is absent: the choice of the replica (see [`crate::route::target`]).

mod pauses;
mod replies;

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::metrics::{Cause, Outcome};
use crate::route::attempt::{self, Attempt, Destination, ReplyReceiver, RequestParams};
use crate::route::deferral::Deferral;
use crate::route::parcel;
use crate::route::session::Ticket;
use crate::route::target::{self, RetryState, Target};
use crate::route::timing::{FinishedRequest, first_key};
use crate::route::transaction::history::is_likely_crossing;
use crate::route::transaction::writes::{self, WriteId};
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::calls::procedure;
use flotilla_shard::request::OperationKind;
use flotilla_shard::{
    Admission, Answer, Consistency, Descriptor, FORMAT_19, FORMAT_20, GroupId, NodeId, Operation,
    Origin, Permit, Waiting, Write,
};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often a request checks whether the node has room for its large reply.
const ROOM_INTERVAL: Duration = Duration::from_millis(20);

/// The future of an operation's result. Dropping it does not cancel what was sent.
#[must_use = "later attempts are made, and the answer is given, only when it is awaited"]
pub struct Pending {
    core: Arc<RouterCore>,
    operation: Operation,
    terms: RequestParams,
    /// Reserved memory between attempts. An attempt takes the permit along and releases it at its end.
    permit: Option<Permit>,
    /// Keeps the write's sequence number unfinished. `None` for reads, and for writes whose request
    /// id the caller chose.
    ticket: Option<Ticket>,
    tries: RetryState,
    /// The total time that the request has waited for admission.
    waited: Duration,
    /// True once the outcome of any attempt is unknown. See the table in `replies`.
    in_doubt: bool,
    /// True if any attempt ran as a transaction.
    was_coordinated: bool,
    /// True if the request is part of a transaction that was already admitted.
    is_admitted: bool,
    /// True if a call must run as a transaction, because it repeatedly ran into locks in its shard,
    /// or because the shard's leader cannot run the call.
    needs_locks: bool,
    /// The first leader that was lost while this request's script was in flight to it, and the time
    /// of the loss.
    lost_leader: Option<Box<(NodeId, Instant)>>,
    /// See [`Pending::patient`].
    is_patient: bool,
    /// True if the rows that the guards of the write expect are known not to expire.
    pub(crate) has_lasting_guards: bool,
    /// The number of requests that have left a parcel as this one; 0 if it never was in a parcel.
    parcel_items: u32,
    turn: ReplyTurn,
    deferral: Option<Box<Deferral>>,
    state: State,
}

enum State {
    /// The next attempt is due.
    Due,
    /// The next attempt waits for admission.
    Waiting(Waiting),
    /// An attempt was sent to `node`. `forward` is its id if that is another node.
    Sent { node: NodeId, group: GroupId, forward: Option<u64>, reply: ReplyReceiver },
    /// A transaction is executing the write.
    Coordinated(oneshot::Receiver<Result<Answer, RouteError>>),
    /// A pause before the next attempt.
    Pausing(oneshot::Receiver<()>),
    /// No further attempt follows; the error was not returned yet.
    Failed(RouteError),
    /// The result was returned.
    Ended,
}

impl Pending {
    pub(crate) fn new(
        core: Arc<RouterCore>,
        operation: Operation,
        deadline: Instant,
        now: Instant,
    ) -> Pending {
        let mut pending = Pending::due(core, operation, None, deadline, now);
        if pending.core.refuses_new() {
            pending.state = State::Failed(pending.core.refusal());
        }
        pending
    }

    /// A step of a transaction, with the request id `name` or a new one. It continues while the
    /// node is stopping, and never waits for admission.
    pub(crate) fn step(
        core: Arc<RouterCore>,
        operation: Operation,
        name: Option<Origin>,
        deadline: Instant,
    ) -> Pending {
        let now = core.environment.now();
        let mut pending = Pending::due(core, operation, name, deadline, now);
        pending.is_admitted = true;
        pending
    }

    /// An idempotent request addressed to `shard`, whichever keys that has. Otherwise like
    /// [`Pending::step`].
    pub(crate) fn to_shard(
        core: Arc<RouterCore>,
        shard: &Descriptor,
        operation: Operation,
        deadline: Instant,
    ) -> Pending {
        let mut pending = Pending::step(core, operation, Some(Origin::default()), deadline);
        pending.tries.addressee = Some(Box::new(shard.clone()));
        pending
    }

    /// The operation that carries `items` requests of a parcel, all of this `kind`. They were started at `entered`, so they
    /// continue while the node is stopping.
    pub(crate) fn of_parcel(
        core: Arc<RouterCore>,
        operation: Operation,
        kind: OperationKind,
        items: usize,
        deadline: Instant,
        entered: Instant,
    ) -> Pending {
        let mut pending = Pending::due(core, operation, None, deadline, entered);
        (pending.terms.kind, pending.parcel_items) = (kind, items as u32);
        if pending.may_dissolve() && pending.operation.is_write() {
            pending.terms.consistency = Consistency::PARCEL;
        }
        pending
    }

    /// True for a parcel of several requests that has certainly had no effect so far.
    fn may_dissolve(&self) -> bool {
        self.parcel_items > 1 && (!self.in_doubt || planted(Mutation::DissolveParcelInDoubt))
    }

    /// Takes the operation of a request that makes no further attempt. Its first key stays, for the log of slow requests.
    pub(crate) fn take_operation(&mut self) -> Operation {
        let key = first_key(&self.operation);
        std::mem::replace(&mut self.operation, Operation::Get { key })
    }

    fn due(
        core: Arc<RouterCore>,
        operation: Operation,
        name: Option<Origin>,
        deadline: Instant,
        now: Instant,
    ) -> Pending {
        let names = name.is_none() && operation.is_write() && core.options.names_writes();
        let ticket = names.then(|| core.sessions.begin(core.environment.thread_slot()));
        let origin = ticket.as_ref().map(Ticket::origin).or(name).unwrap_or_default();
        let kind = operation.kind();
        let consistency = Consistency::Linearizable;
        let terms = RequestParams {
            kind,
            origin,
            consistency,
            entered: now,
            sent: now,
            deadline,
            is_meta: false,
        };
        attempt::note_start(&core, &terms);
        Pending {
            core,
            operation,
            terms,
            permit: None,
            ticket,
            tries: RetryState::default(),
            waited: Duration::ZERO,
            in_doubt: false,
            was_coordinated: false,
            is_admitted: false,
            needs_locks: false,
            lost_leader: None,
            is_patient: false,
            has_lasting_guards: false,
            parcel_items: 0,
            turn: ReplyTurn::default(),
            deferral: None,
            state: State::Due,
        }
    }

    /// Uses a request id that the caller chose, instead of a generated one.
    pub(crate) fn named(mut self, origin: Origin) -> Pending {
        self.ticket = None;
        self.terms.origin = origin;
        self
    }

    /// Restarts the timeout whenever the leader reports that the request is a long call or waits for one, for up to
    /// two minutes.
    pub fn patient(mut self) -> Pending {
        self.is_patient = true;
        self
    }

    /// Sets the place of the reply among those of the caller's connection.
    pub(crate) fn in_turn(mut self, turn: ReplyTurn) -> Pending {
        self.turn = turn;
        self
    }

    /// Sets the consistency of a read.
    pub(crate) fn with_consistency(mut self, consistency: Consistency) -> Pending {
        self.terms.consistency = consistency;
        self
    }

    /// Addresses the request to the meta group, whatever its keys are.
    pub(crate) fn for_meta(mut self) -> Pending {
        self.terms.is_meta = true;
        self
    }

    /// Prepares and sends the request's next attempt.
    pub(crate) fn advance(&mut self) {
        match self.prepare() {
            Some(Attempt::Local(request)) => self.core.lanes.submit(request),
            Some(Attempt::InProcess { node, request }) => {
                self.core.submit_in_process(node, request);
            }
            Some(Attempt::Remote { node, id, message }) => {
                let report = self.core.transport.send(node, vec![message]);
                if !report.refused_requests.is_empty() {
                    self.refused(node, id);
                }
            }
            None => {}
        }
    }

    /// Prepares the next attempt, which the caller must send. `None`: there is nothing to send.
    pub(crate) fn prepare(&mut self) -> Option<Attempt> {
        if !matches!(self.state, State::Due) {
            return None;
        }
        let first = self.tries.cause.is_none();
        let now = if first { self.terms.entered } else { self.core.environment.now() };
        self.terms.sent = self.terms.sent.max(now);
        if let Some(deferral) = self.deferral.as_mut().filter(|_| self.is_patient)
            && let Some(deadline) = deferral.renewed_deadline(now)
        {
            self.terms.deadline = deadline;
        }
        if now >= self.terms.deadline {
            self.fail(self.out_of_time());
            return None;
        }
        if self.deferral.as_mut().is_some_and(|it| it.lacks_room(now)) {
            self.pause_deferred(ROOM_INTERVAL);
            return None;
        }
        if let Some(format) = format_to_await(&self.operation)
            && let Err(missing) = self.core.cluster.require_format(format)
        {
            let error = match self.operation {
                Operation::Write(Write::Restore { .. }) => {
                    let why =
                        flotilla_shard::until_upgraded!("the collections of this backup wait");
                    RouteError::Unfit(why.to_owned())
                }
                _ => RouteError::older_format(),
            };
            self.await_format(missing, error);
            return None;
        }
        if let Err(missing) = self.core.cluster.require_format(FORMAT_20)
            && writes_alias(&self.operation)
        {
            self.await_format(
                missing,
                RouteError::Unfit(flotilla_shard::ALIAS_TOO_EARLY.to_owned()),
            );
            return None;
        }
        let has_ranges =
            matches!(&self.operation, Operation::Write(it) if it.step_ranges().next().is_some());
        // A leader of an earlier release could not even pass a procedure back.
        let is_too_new = is_procedure(&self.operation) && !self.core.cluster.has_format(FORMAT_20);
        let may_cross = first && is_likely_crossing(&self.core, &self.operation);
        if self.needs_locks || has_ranges || is_too_new || may_cross {
            self.coordinate();
            return None;
        }
        match target::choose_target(&self.core, &self.operation, &self.terms, &mut self.tries) {
            Target::Replica(to @ Destination { node, group, .. }) => {
                if first && self.parcel_items == 0 && self.operation.is_write() {
                    parcel::send_before(&self.core, group, &self.operation);
                }
                if self.permit.is_none() && !self.admit(Some(group)) {
                    // Remember the node: after the wait, choosing again might pick another one.
                    self.tries.next = Some(node).filter(|_| !first);
                    return None;
                }
                let permit = self.permit.take()?;
                let (prepared, reply) =
                    attempt::prepare(&self.core, self.operation.clone(), &self.terms, to, permit);
                let forward = match &prepared {
                    Attempt::Local(_) | Attempt::InProcess { .. } => None,
                    Attempt::Remote { id, .. } => Some(*id),
                };
                self.state = State::Sent { node, group, forward, reply };
                Some(prepared)
            }
            Target::NoneNow(cause) => {
                self.pause(cause);
                None
            }
            Target::Never(RouteError::CrossShard)
                if self.may_span_shards() && !self.may_dissolve() =>
            {
                match self.core.cluster.require_format(FORMAT_19) {
                    Err(missing) => self.await_format(missing, RouteError::CrossShard),
                    Ok(()) => self.coordinate(),
                }
                None
            }
            Target::Never(error) => {
                self.fail(error);
                None
            }
        }
    }

    /// True for writes that are atomic over several shards. Callers divide a deletion by shard
    /// themselves, unless they chose its request id, or it may have taken effect before its shard
    /// was split.
    fn may_span_shards(&self) -> bool {
        match &self.operation {
            Operation::Write(Write::Delete { .. }) => self.is_named_by_caller() || self.in_doubt,
            Operation::Write(write) => matches!(
                write,
                Write::Batch { .. }
                    | Write::Conditional { .. }
                    | Write::Steps { .. }
                    | Write::Rename { .. }
                    | Write::Copy { .. }
                    | Write::Atomic { .. }
                    | Write::Call(_)
            ),
            _ => false,
        }
    }

    /// Waits for a format upgrade that is imminent, as in the first moments of a new cluster.
    /// Otherwise fails with `error`, since a rolling upgrade may take days.
    fn await_format(&mut self, missing: FormatMissing, error: RouteError) {
        match missing {
            FormatMissing::Imminent => self.pause(Cause::Rising),
            FormatMissing::UntilUpgrade => self.fail(error),
        }
    }

    /// Makes the next attempt as a transaction.
    fn coordinate(&mut self) {
        self.release_room();
        // Admit without a shard: a transaction spends its time waiting for locks, which says
        // nothing about one shard.
        if self.permit.is_none() && !self.admit(None) {
            return;
        }
        let (Some(permit), Operation::Write(write)) = (self.permit.take(), &self.operation) else {
            unreachable!("only admitted writes are coordinated")
        };
        let may_repeat = self.in_doubt || self.is_named_by_caller();
        let id = WriteId { origin: self.terms.origin, may_repeat };
        let (turn, deadline) = (self.turn.clone(), self.terms.deadline);
        let result = writes::transact(
            &self.core,
            write.clone(),
            id,
            self.has_lasting_guards,
            turn,
            deadline,
            permit,
        );
        (self.state, self.was_coordinated) = (State::Coordinated(result), true);
    }

    /// Reserves memory for the request. Returns false if it is queued for admission or has failed.
    /// A write in doubt was admitted before and is always admitted again, because a refusal would
    /// leave its outcome unknown although a retry can settle it. A step of a backup is always
    /// admitted too, because the writes that hold the memory may be waiting for it.
    fn admit(&mut self, group: Option<GroupId>) -> bool {
        // A long call must be back before its leader gives it up.
        let is_awaited =
            self.deferral.as_mut().is_some_and(|it| std::mem::take(&mut it.is_awaited));
        if self.in_doubt || self.is_admitted || self.is_step() || is_awaited {
            self.permit = Some(attempt::readmit(&self.core, &self.operation, group));
            return true;
        }
        match attempt::admit(
            &self.core,
            &self.operation,
            self.parcel_items,
            group,
            self.terms.deadline,
        ) {
            Admission::Admitted(permit) => self.permit = Some(permit),
            // The queue is fair between single requests.
            _ if self.may_dissolve() => self.fail(RouteError::Dissolved),
            Admission::Waits(waiting) => {
                self.terms.sent = self.core.environment.now();
                self.state = State::Waiting(waiting);
            }
            Admission::Refused => self.fail(self.core.busy()),
        }
        self.permit.is_some()
    }

    /// Handles the end of a wait for admission. `permit` is `None` if the request lost its place in
    /// the queue.
    fn waited(&mut self, permit: Option<Permit>, until: Instant) {
        let now = self.core.environment.now();
        self.waited += now.saturating_duration_since(std::mem::replace(&mut self.terms.sent, now));
        let is_late = permit.is_none() && now >= until;
        self.permit = permit;
        match self.tries.cause {
            None | Some(Cause::Busy) if is_late => self.fail(self.core.busy()),
            Some(_) if is_late => self.fail(self.out_of_time()),
            _ => self.state = State::Due,
        }
    }

    /// Ends the request with `error`, or with "maybe committed" if it is in doubt.
    pub(crate) fn fail(&mut self, error: RouteError) {
        let error = match self.in_doubt {
            _ if self.may_dissolve() && error.may_spare_parts() => RouteError::Dissolved,
            true => RouteError::Timeout { maybe_committed: true },
            false => error,
        };
        // Release resources now; the caller may poll late. Others may be waiting for them.
        if error != RouteError::Dissolved {
            self.take_operation();
        }
        if let Some(mut permit) = self.permit.take() {
            permit.note_unserved();
        }
        self.ticket = None;
        self.deferral = None;
        self.state = State::Failed(error);
    }

    /// Returns the room for a large reply at the end of an attempt. The caller counts a reply that has arrived.
    fn release_room(&mut self) {
        if let Some(deferral) = &mut self.deferral {
            deferral.release_room();
        }
    }

    /// True for a step of a backup.
    fn is_step(&self) -> bool {
        self.terms.kind == OperationKind::Cut
    }

    fn is_named_by_caller(&self) -> bool {
        self.ticket.is_none() && self.terms.origin.session != 0
    }

    /// True if the present attempt is the forwarded request `id`.
    pub(crate) fn is_forward(&self, id: u64) -> bool {
        matches!(self.state, State::Sent { forward: Some(forward), .. } if forward == id)
    }

    /// Handles the transport's refusal to send the forwarded request `id` to `node`.
    pub(crate) fn refused(&mut self, node: NodeId, id: u64) {
        self.core.forwards.retract(id);
        if let Some(group) = self.tries.group {
            self.core.hints.forget(group, node);
        }
        self.tries.avoid = Some(node);
        self.pause(Cause::Refused);
    }

    fn end(&mut self, result: Result<Answer, RouteError>) -> Poll<Result<Answer, RouteError>> {
        debug_assert!(!matches!(self.state, State::Ended), "a request ended twice");
        self.state = State::Ended;
        if self.in_doubt && result.is_ok() {
            self.core.metrics.doubts_resolved.inc();
        }
        self.ticket = None;
        self.permit = None;
        self.deferral = None;
        match result {
            // Its requests are counted when they end.
            Err(RouteError::Dissolved) => self.core.in_flight.leave(),
            _ => self.note_end(Outcome::of(&result)),
        }
        Poll::Ready(result)
    }

    fn note_end(&self, outcome: Outcome) {
        let took = attempt::note_end(&self.core, &self.terms, outcome, self.parcel_items.max(1));
        let is_clients = !self.is_admitted && !self.terms.is_meta && !self.is_step();
        if let (Some(took), Some(diagnosis), true) = (took, &self.core.diagnosis, is_clients) {
            let Pending { operation, terms, tries, waited, .. } = self;
            let (waited, was_coordinated) = (*waited, self.was_coordinated);
            FinishedRequest { operation, terms, tries, waited, took, outcome, was_coordinated }
                .record(diagnosis);
        }
    }
}

impl Future for Pending {
    type Output = Result<Answer, RouteError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        loop {
            match &mut this.state {
                State::Due => this.advance(),
                State::Waiting(waiting) => {
                    let until = waiting.until();
                    match Pin::new(waiting).poll(context) {
                        Poll::Pending => return Poll::Pending,
                        Poll::Ready(permit) => this.waited(permit, until),
                    }
                }
                State::Sent { node, group, reply, .. } => {
                    let (node, group) = (*node, *group);
                    let reply = std::task::ready!(Pin::new(reply).poll(context));
                    this.release_room();
                    match reply {
                        Ok(Ok(_)) if this.core.transport.may_be_given_up() => {
                            this.lost(node, group);
                        }
                        Ok(result) => {
                            if let Some(answer) = this.judge(node, group, result) {
                                return this.end(Ok(answer));
                            }
                        }
                        Err(_) => this.unanswered(node, group),
                    }
                }
                State::Coordinated(result) => {
                    let result = std::task::ready!(Pin::new(result).poll(context));
                    if let Some(answer) = this.judge_coordinated(result.ok()) {
                        return this.end(Ok(answer));
                    }
                }
                State::Pausing(woken) => match Pin::new(woken).poll(context) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) => this.state = State::Due,
                    // The runtime of the timers has stopped.
                    Poll::Ready(Err(_)) => this.fail(RouteError::Shutdown),
                },
                State::Failed(error) => {
                    let error = error.clone();
                    return this.end(Err(error));
                }
                State::Ended => panic!("a request was polled after it had returned its result"),
            }
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !matches!(self.state, State::Ended) {
            if let Some(permit) = &mut self.permit {
                permit.note_unserved();
            }
            self.note_end(Outcome::Abandoned);
        }
    }
}

impl std::fmt::Debug for Pending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").field("tries", &self.tries).finish_non_exhaustive()
    }
}

fn is_procedure(operation: &Operation) -> bool {
    matches!(operation, Operation::Write(Write::Call(call)) if procedure::parse(call).is_some())
}

/// True for a write with the [alias](flotilla_shard::pages::alias) of a key.
fn writes_alias(operation: &Operation) -> bool {
    let Operation::Write(write) = operation else { return false };
    let mut has_alias = false;
    write.for_each_key(|key| has_alias |= flotilla_shard::pages::is_alias(key));
    has_alias
}

/// The format to which the cluster must be upgraded before `operation` is sent. `None` if the
/// router need not check.
fn format_to_await(operation: &Operation) -> Option<flotilla_shard::Format> {
    match operation {
        Operation::Write(
            write @ (Write::Conditional { .. } | Write::Steps { .. } | Write::Watch { .. }),
        ) => Some(write.format()),
        Operation::Write(write) if write.is_commit() || matches!(write, Write::Restore { .. }) => {
            Some(write.format()).filter(|format| *format >= FORMAT_19)
        }
        Operation::Wait(_) => Some(FORMAT_19),
        _ if is_procedure(operation) => Some(FORMAT_19),
        _ => None,
    }
}
