//! Carries messages between nodes over a few connections for many groups, with limits on all queues.
//!
//! A node opens three connections to each peer, one per [`Class`]: *liveness* (heartbeats, votes and their
//! responses), *data* (appends, forwarded requests, replies) and *bulk* (snapshots). So a heartbeat never
//! waits behind a large value, and neither waits behind a snapshot. On the data connection, long messages
//! are sent in pieces, with other messages in between. Each write sends all queued messages as one frame:
//! batches grow with load, and an idle connection adds no delay. The format is specified in
//! `docs/internals/formats/peer-protocol.md`.
//!
//! * [`Transport`] and [`Inbound`] are the two directions between the router and a transport.
//! * [`TcpTransport`] (`tcp/`) connects processes, [`LocalNetwork`] (`local`) the nodes of one process. A
//!   [`TransportSlot`] (`slot`) stands in until a transport exists.
//! * [`join()`] lets a new node ask a member for admission (`admission`).
//! * [`settings_of`] (`settings`) lets nodes compare settings.
//! * A [`ClientService`] (`client_service`) admits clients without data, each over one connection for both directions (`duplex/`).
//! * [`frame`] encodes and decodes frames; `wire/` has all bytes of a connection.
//! * [`Starts`] (`start_history`) detects nodes that run on old copies of data directories.
//!
//! Four modules also serve the ports for Redis clients and for operators: [`sockets`] opens and accepts connections,
//! [`tls`] encrypts them, [`lobby`] limits the unauthenticated ones, and [`access`] checks passwords.
//!
//! Invariants:
//!
//! * Bytes that may have been delivered are never sent again, since a request could take effect twice.
//! * A request that [`Transport::send`] refuses or [`Inbound::unsent`] reports certainly never reached the
//!   peer. After [`Inbound::disconnected`], the outcome of all others in flight is unknown.
//! * The queue for each peer and class is bounded in bytes. A slow or absent peer does not delay the
//!   others.
//! * No message is accepted before the handshake has shown that the peer belongs to this cluster and has
//!   the incarnation that the node list has for it. Clients can only send requests.
//!
//! What is absent: routing, retries, and the meaning of messages. Messages may be lost, and reordered
//! between classes, but they are never duplicated. Within a class of one connection, the messages of a
//! group stay in order.

pub mod access;
mod admission;
mod client_service;
mod duplex;
#[cfg(test)]
pub(crate) mod golden;
mod join;
pub mod lobby;
mod local;
mod metrics;
mod settings;
mod slot;
pub mod sockets;
mod start_history;
mod tcp;
pub mod tls;
pub(crate) mod wire;

pub use admission::{Admission, AdmissionFuture, DecisionFuture, JoinAnswer, JoinRequest};
pub use client_service::{ClientService, Layout};
pub(crate) use duplex::{Allowance, CloseReason, Queue, Side, exchange};
pub(crate) use join::is_oneself;
pub use join::{JoinError, join, join_in_place};
pub use local::{LocalNetwork, LocalTransport};
pub use metrics::PeerMetrics;
pub(crate) use settings::decode as decode_settings;
pub use settings::{SharedSettings, settings_of};
pub use slot::TransportSlot;
pub use start_history::{OldCopy, OwnStartHistory, SaveStarts, Start, Starts};
pub(crate) use tcp::refusal_for;
pub use tcp::{
    PeerAddress, PeerError, PeerStatus, TcpTransport, TransportOptions, TransportTiming,
};
pub(crate) use wire::client::{CLIENT_HELLO, ClientWelcome};
pub use wire::frame;
pub use wire::handshake::removal_notice;
pub use wire::handshake::{
    HandshakeError, HandshakeRefusal, Identity, PROTOCOL_VERSION, RefusalReason,
};
pub(crate) use wire::handshake::{
    Kind, read_greeting, refuse, without_tls, write_greeting, wrong_certificate,
};
pub(crate) use wire::message::node_name;
pub use wire::message::{Class, ForwardedRequest, PeerMessage};
pub(crate) use wire::{ADMIN_TAG, CALLS_TAG, FILES_TAG, RECOVERY_TAGS, VERIFY_TAG};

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

    /// True after the process was paused, until the peers have confirmed that they still accept
    /// this node, or are unreachable. Meanwhile the node's callers get no results.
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

    /// A peer of an earlier release has reported that this node runs on a stale copy of its data
    /// directory. The node must stop participating in the cluster.
    fn is_old_copy(&self, _reason: &str) {}

    /// Another process with this node's id is alive, and no peer has admitted this process. It must
    /// exit without changing anything.
    fn is_outranked(&self, _reason: &str) {}

    /// A member has reported that this node was removed from the cluster or declared lost. It can
    /// never rejoin.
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
