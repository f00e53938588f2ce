//! Requests to a shard, its replies, and the reasons for a refusal.
//!
//! The same types serve callers in the process and on other nodes: operations, answers and refusals
//! have a binary encoding.
//!
//! Invariants:
//!
//! * Every request that a lane takes gets exactly one reply, at the latest a tick after its
//!   deadline.
//! * A [`Refusal`] other than `Timeout { maybe_committed: true }` guarantees that the request had
//!   and will have no effect.
//!
//! What is absent: retries (the router's), and choosing the node.

mod answer;
mod backup;
mod handover;
pub(crate) mod meaning;
mod operation;
mod read_point;
mod wait;

pub use answer::{Answer, Marks, Refusal, decode_result, encode_result};
pub use backup::{CutAnswer, CutStep, PinnedShard};
pub use handover::{ChangedPages, HandoverAnswer, HandoverQuery, HandoverState, HandoverSummary};
pub use meaning::{BackupStep, DISSOLVED, Directive, Purpose};
pub use operation::{Operation, OperationKind, Target};
pub use read_point::{ForeignLocks, OwedRow, ReadPointStep, ShardMoment};
pub use wait::{Standing, Turn, Wait, WaitStep};

use crate::admission::Permit;
use crate::codec;
use crate::command::Origin;
use crate::descriptor::{Epoch, NodeId};
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A page ends after passing this many stored bytes, whatever it returns, so that it is answered in time.
pub(crate) const PAGE_PASSED_BYTES_MAX: u64 = 8 << 20;

/// The destination of a reply.
#[derive(Debug)]
pub enum Reply {
    /// To a task in this process. If the sender is dropped without a reply, the node has stopped:
    /// the outcome of a write is unknown.
    Oneshot(oneshot::Sender<Result<Answer, Refusal>>),
    /// To the router of another node, through the outbox.
    Peer {
        /// The node that sent the request.
        node: NodeId,
        /// The sending node's id for the request.
        id: u64,
    },
    /// To the caller, unless the deadline passed first.
    Shared(SharedReply),
}

/// The result of a request that a replica has made of itself.
pub(crate) struct OwnResult(oneshot::Receiver<Result<Answer, Refusal>>);

impl OwnResult {
    pub(crate) fn new() -> (Reply, OwnResult) {
        let (sender, receiver) = oneshot::channel();
        (Reply::Oneshot(sender), OwnResult(receiver))
    }

    /// The result, once the request has ended.
    pub(crate) fn take(&mut self) -> Option<Result<Answer, Refusal>> {
        match self.0.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            result => Some(result.unwrap_or(Err(Refusal::Timeout { maybe_committed: true }))),
        }
    }
}

/// A reply with two possible senders, of which the first wins: the read pool, or the lane when the
/// deadline passes.
#[derive(Clone, Debug)]
pub struct SharedReply(Arc<Mutex<Option<Reply>>>);

impl SharedReply {
    /// Without a destination yet.
    pub(crate) fn empty() -> SharedReply {
        SharedReply(Arc::default())
    }

    pub(crate) fn put(&self, reply: Reply) {
        *self.0.lock() = Some(reply);
    }

    /// The destination, if no reply was sent yet.
    pub fn take(&self) -> Option<Reply> {
        self.0.lock().take()
    }

    /// True if no reply is needed: one was sent, or the caller no longer waits.
    pub(crate) fn is_over(&self) -> bool {
        self.0.lock().as_ref().is_none_or(Reply::is_abandoned)
    }
}

impl Reply {
    /// True if the request came from a client without data.
    pub(crate) fn is_to_client(&self) -> bool {
        matches!(self, Reply::Peer { node, .. } if *node >= NodeId::FIRST_CLIENT)
    }

    /// True if the caller is known to wait no longer.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Reply::Oneshot(sender) => sender.is_closed(),
            Reply::Peer { .. } => false,
            Reply::Shared(reply) => reply.is_over(),
        }
    }
}

/// How current a read must be. Ignored by writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// As if there were only one replica: a read sees everything that was acknowledged before it
    /// began.
    #[default]
    Linearizable,
    /// From any replica that has applied everything that its leader had committed at most `max_lag`
    /// ago, as far as it knows; other replicas refuse and name the leader. A leader that was cut
    /// off notices within one election timeout: a read may be older by as much.
    Stale {
        /// The greatest age allowed.
        max_lag: Duration,
    },
    /// From any replica, however old its rows are. Expiry is judged by the replica's own estimate
    /// of the shard's clock: a key that was renewed may seem expired until the replica has applied
    /// the renewal.
    Local,
}

codec! {
    #[inline]
    enum Consistency, unknown "a request of an unknown consistency" {
        [0] => Linearizable,
        [1] => Stale { max_lag via milliseconds_down },
        [2] => Local,
    }
}

/// A duration in milliseconds, rounded down so that the receiver never allows more lag than requested.
mod milliseconds_down {
    use crate::codec::{DecodeError, Reader, Writer};
    use std::time::Duration;

    pub(super) fn encode(duration: &Duration, out: &mut Writer<'_>) {
        out.u64(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Duration, DecodeError> {
        input.u64().map(Duration::from_millis)
    }
}

/// One operation and its context on the way to a replica.
#[derive(Debug)]
pub struct Request {
    /// The group that the router found for the keys.
    pub group: GroupId,
    /// The epoch of the descriptor that the router used.
    pub epoch: Epoch,
    /// The operation.
    pub operation: Operation,
    /// How current a read must be.
    pub consistency: Consistency,
    /// The session of the caller; meaningful for writes.
    pub origin: Origin,
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// When the request entered this node, to measure latencies.
    pub entered: Instant,
    /// When this attempt was passed to the lane: later than `entered` after a wait for admission,
    /// or a retry.
    pub sent: Instant,
    /// The request's admission permit, held until the reply.
    pub permit: Permit,
    /// The destination of the reply.
    pub reply: Reply,
}
