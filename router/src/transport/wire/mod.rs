//! The bytes of a peer connection: the greeting that opens it, then frames of messages.
//!
//! [`handshake`] is the greeting, [`client`] that of a client, [`inquiry`] a question before it is accepted, [`frame`] the frames,
//! [`message`] the messages within them, [`field`] their fields. The format is specified in `docs/internals/formats/peer-protocol.md`.

pub(crate) mod client;
mod field;
pub mod frame;
pub(crate) mod handshake;
pub(crate) mod inquiry;
pub(crate) mod message;
