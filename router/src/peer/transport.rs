//! What a transport between nodes does for the router, and the router for it.

use super::wire::message::PeerMessage;
use flotilla_shard::{Format, NodeId, Refusal};
use std::collections::BTreeMap;

/// The messages that [`Transport::send`] refused. All others were queued, which does not mean that they
/// arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendReport {
    /// Ids of the requests that were certainly not sent and never will be.
    pub refused_requests: Vec<u64>,
    /// Number of dropped messages that are not requests.
    pub dropped: usize,
}

impl SendReport {
    /// Adds `message` to the report as refused.
    pub(crate) fn refuse(&mut self, message: &PeerMessage) {
        match message {
            PeerMessage::Request { id, .. } => self.refused_requests.push(*id),
            _ => self.dropped += 1,
        }
    }
}

/// Sends messages to other nodes.
pub trait Transport: Send + Sync {
    /// Queues `messages` for `to`. Those of one group and class stay in order. Never blocks.
    ///
    /// The id of a request must be unique among this node's requests in flight to `to`. The peer returns it
    /// in its reply.
    fn send(&self, to: NodeId, messages: Vec<PeerMessage>) -> SendReport;

    /// True if requests would be accepted now, as far as is known.
    fn is_connected(&self, node: NodeId) -> bool;

    /// True after a standstill of the process, until the peers have said whether they still accept this node, or are
    /// away. Meanwhile its callers get no results.
    fn may_be_given_up(&self) -> bool {
        false
    }

    /// The highest format that the release of `node` reads, from the last handshake; `None` before the
    /// first.
    fn reads(&self, node: NodeId) -> Option<Format>;

    /// The wall clock of each connected peer minus this node's, in milliseconds, measured by round trips. A
    /// peer is missing until its clock was compared.
    fn clock_offsets(&self) -> BTreeMap<NodeId, i64>;
}

/// Receives messages of other nodes. Called on transport threads: implementations must not block.
pub trait Inbound: Send + Sync + 'static {
    /// Receives messages of `from`. Within a class, those of one group are in the order of sending.
    fn receive(&self, from: NodeId, messages: Vec<PeerMessage>);

    /// Requests to `node` are accepted from now on.
    fn connected(&self, node: NodeId);

    /// A connection with `node` was lost. The outcome of all requests in flight to it is unknown, except
    /// for those that [`Inbound::unsent`] has just reported.
    fn disconnected(&self, node: NodeId);

    /// A permanent task of the transport has panicked.
    fn panicked(&self, _what: &str) {}

    /// A peer of an earlier release has reported that this node runs on an old copy of its data directory. It
    /// must not take part in anything.
    fn is_old_copy(&self, _reason: &str) {}

    /// Another start of this node is alive, and no peer has admitted this one: it must end, and change nothing.
    fn is_outranked(&self, _reason: &str) {}

    /// A member has reported that this node was removed from the cluster, or given up: it never returns.
    fn has_left(&self, _reason: &str) {}

    /// Snapshot messages can reach `node` from now on; earlier ones may be lost.
    fn bulk_connected(&self, _node: NodeId) {}

    /// These requests to `node` were accepted but certainly did not reach it. By default they are answered
    /// like a refusal by a follower, so that the router tries another replica.
    fn unsent(&self, node: NodeId, requests: Vec<u64>) {
        let refused =
            |id| PeerMessage::Reply { id, result: Err(Refusal::NotLeader { leader: None }) };
        self.receive(node, requests.into_iter().map(refused).collect());
    }
}
