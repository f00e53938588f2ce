//! Carries messages between nodes over a few connections for many groups, with limits on all queues.
//!
//! A node opens three connections to each peer, one per [`Class`]: *liveness* (heartbeats, votes and their
//! responses), *data* (appends, forwarded requests, replies) and *bulk* (snapshots). So a heartbeat never
//! waits behind a large value, and neither waits behind a snapshot. On the data connection, long messages
//! are sent in pieces, with other messages in between. Each write sends all queued messages as one frame:
//! batches grow with load, and an idle connection adds no delay. The format is specified in
//! `docs/internals/formats/peer-protocol.md`.
//!
//! * [`Transport`] and [`Inbound`] (`transport`) are the two directions between the router and a transport.
//! * [`TcpTransport`] (`tcp/`) connects processes, [`LocalNetwork`] (`local`) the nodes of one process. A
//!   [`TransportSlot`] (`slot`) stands in until a transport exists.
//! * [`join()`] lets a new node ask a member for admission (`admission`).
//! * [`settings_of`] (`settings`) lets nodes compare settings.
//! * A [`ClientService`] (`clients`) admits clients without data, each over one connection for both directions (`duplex/`).
//! * [`frame`] encodes and decodes frames; `wire/` has all bytes of a connection.
//! * [`Starts`] (`starts`) detects nodes that run on copies of data directories.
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

mod admission;
mod clients;
mod duplex;
#[cfg(test)]
pub(crate) mod golden;
mod join;
mod local;
mod metrics;
mod settings;
mod slot;
mod starts;
mod tcp;
mod transport;
mod wire;

pub use admission::{Admission, AdmissionFuture, DecisionFuture, JoinAnswer, JoinRequest};
pub use clients::{ClientService, Layout};
pub(crate) use duplex::{Allowance, Ended, Queue, Side, exchange};
pub(crate) use join::is_oneself;
pub use join::{JoinError, join, join_in_place};
pub use local::{LocalNetwork, LocalTransport};
pub use metrics::PeerMetrics;
pub(crate) use settings::decode as decode_settings;
pub use settings::{SharedSettings, settings_of};
pub use slot::TransportSlot;
pub use starts::{Lineage, OldCopy, SaveStarts, Start, Starts};
pub(crate) use tcp::refusal_for;
pub use tcp::{
    PeerAddress, PeerError, PeerStatus, TcpTransport, TransportOptions, TransportTiming,
};
pub use transport::{Inbound, SendReport, Transport};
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
