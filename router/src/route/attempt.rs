//! Builds one attempt of a request: a local request, or a message to another node.
//!
//! What is absent: the choice of the node (see [`crate::route::target`]).

use crate::core::RouterCore;
use crate::metrics::Outcome;
use crate::route::forwarding::ForwardInfo;
use crate::transport::{ForwardedRequest, PeerMessage};
use flotilla_shard::request::OperationKind;
use flotilla_shard::{
    Admission, Answer, Consistency, Epoch, GroupId, NodeId, Operation, Origin, Permit, Refusal,
    Reply, Request,
};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The channel of an attempt's reply.
pub(crate) type ReplyReceiver = oneshot::Receiver<Result<Answer, Refusal>>;

/// Memory charged for a request in addition to its keys and values: its entries in queues, tables and the
/// log's index.
const REQUEST_OVERHEAD_BYTES: u64 = 256;

/// A request's remaining time divided by this is reserved for serving it, and it waits for
/// admission only until then. A write proposed at the last moment would end with an unknown
/// outcome.
const SERVICE_TIME_DIVISOR: u32 = 5;

/// An attempt that is ready to be sent.
pub(crate) enum Attempt {
    Local(Request),
    /// A request for another node in this process.
    InProcess {
        node: NodeId,
        request: Request,
    },
    Remote {
        node: NodeId,
        id: u64,
        message: PeerMessage,
    },
}

/// The replica that gets an attempt.
#[derive(Clone, Copy)]
pub(crate) struct Destination {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    /// The epoch of the shard according to this node's map.
    pub(crate) epoch: Epoch,
}

/// Properties of a request that all its attempts share.
#[derive(Clone, Copy)]
pub(crate) struct RequestParams {
    pub(crate) kind: OperationKind,
    pub(crate) origin: Origin,
    pub(crate) consistency: Consistency,
    pub(crate) entered: Instant,
    /// When the current attempt, or the current wait for admission, began.
    pub(crate) sent: Instant,
    pub(crate) deadline: Instant,
    /// True if the request is for the meta group.
    pub(crate) is_meta: bool,
}

impl RequestParams {
    /// True for a watch or a blocking command. Such a request waits by design, so it counts neither
    /// as work in flight nor in latency metrics.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.kind, OperationKind::Changes | OperationKind::Wait)
    }
}

/// Counts a request as in flight, unless it waits by design.
pub(crate) fn note_start(core: &RouterCore, terms: &RequestParams) {
    if !terms.is_waiting() {
        core.in_flight.enter();
    }
}

/// Records the end of a request that stands for `count` in the metrics. Returns its duration, unless it waits by design.
pub(crate) fn note_end(
    core: &RouterCore,
    terms: &RequestParams,
    outcome: Outcome,
    count: u32,
) -> Option<Duration> {
    let took = (!terms.is_waiting()).then(|| terms.entered.elapsed());
    if took.is_some() {
        core.in_flight.leave();
    }
    (0..count).for_each(|_| core.metrics.ended(terms.kind, outcome, took));
    took
}

/// Admits `operation`: reserves its memory until the permit is dropped, or queues it until memory
/// is free. One shard cannot use up the whole budget.
pub(crate) fn admit(
    core: &RouterCore,
    operation: &Operation,
    parcel_items: u32,
    group: Option<GroupId>,
    deadline: Instant,
) -> Admission {
    let until = || {
        let left = deadline.saturating_duration_since(core.environment.now());
        deadline - left / SERVICE_TIME_DIVISOR
    };
    let others_bytes = u64::from(parcel_items.saturating_sub(1)) * REQUEST_OVERHEAD_BYTES;
    let admission = core.budget.admit(group, cost_bytes(operation) + others_bytes, until);
    if matches!(admission, Admission::Waits(_)) {
        core.alarm.ring();
    }
    admission
}

/// Reserves memory for an `operation` that must not wait, even beyond the budget.
pub(crate) fn readmit(core: &RouterCore, operation: &Operation, group: Option<GroupId>) -> Permit {
    core.budget.carry_on(group, cost_bytes(operation))
}

/// Builds the attempt for the chosen replica, and the receiver of its reply.
pub(crate) fn prepare(
    core: &RouterCore,
    operation: Operation,
    terms: &RequestParams,
    Destination { node, group, epoch }: Destination,
    permit: Permit,
) -> (Attempt, ReplyReceiver) {
    let RequestParams { origin, consistency, entered, sent, deadline, .. } = *terms;
    let is_own = node == core.options.node;
    // Do not wake the periodic sweep for local requests to the meta group: the planning node sends
    // one every second, even while all clients are idle.
    if !(is_own && terms.is_meta) {
        core.alarm.ring();
    }
    if is_own || core.is_in_process(node) {
        let (reply, receiver) = oneshot::channel();
        let reply = Reply::Oneshot(reply);
        let request = Request {
            group,
            epoch,
            operation,
            consistency,
            origin,
            deadline,
            entered,
            sent,
            permit,
            reply,
        };
        if is_own {
            return (Attempt::Local(request), receiver);
        }
        core.metrics.forwarded.inc();
        return (Attempt::InProcess { node, request }, receiver);
    }
    let (is_write, leader) = (operation.is_write(), core.known_leader(group));
    let at = core.environment.now();
    let is_call = matches!(operation, Operation::Write(flotilla_shard::Write::Call(_)));
    let sent = ForwardInfo { node, group, leader, is_write, is_call, at, deadline };
    let permit = (!terms.is_waiting()).then_some(permit);
    let (id, receiver) = core.forwards.enter(sent, permit);
    let timeout = deadline.saturating_duration_since(at);
    let body = ForwardedRequest { group, epoch, operation, consistency, origin, timeout };
    core.metrics.forwarded.inc();
    (Attempt::Remote { node, id, message: PeerMessage::Request { id, body } }, receiver)
}

fn cost_bytes(operation: &Operation) -> u64 {
    operation.payload_bytes() + REQUEST_OVERHEAD_BYTES
}
