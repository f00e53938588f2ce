//! The bytes of a peer connection: a handshake that opens it, then frames of messages.
//!
//! * [`handshake`] has the handshake between members, and the envelope of all other handshakes: that of a [`client`], the
//!   [`bootstrap_view`] of a node that is founding a cluster, and an [`inquiry`] about a duplicate node.
//! * [`frame`] has the frames, [`message`] the messages within them, and [`field`] their fields.
//!
//! The format is specified in `docs/internals/formats/peer-protocol.md`.

pub(crate) mod bootstrap_view;
pub(crate) mod client;
mod field;
pub mod frame;
pub(crate) mod handshake;
pub(crate) mod inquiry;
pub(crate) mod message;

use std::ops::RangeInclusive;

/// The first byte of a `Question` message for an admin server.
pub(crate) const ADMIN_TAG: u8 = 96;

/// The first byte of a `Question` message of a comparison of replicas.
pub(crate) const VERIFY_TAG: u8 = 97;

/// The first byte of a `Question` message about the calls that a node can run.
pub(crate) const CALLS_TAG: u8 = 98;

/// The first byte of a `Question` message about the nodes that have lost files.
pub(crate) const FILES_TAG: u8 = 99;

/// The first bytes of the `Question` messages of a forced recovery. All other bytes are for the Redis server.
pub(crate) const RECOVERY_TAGS: RangeInclusive<u8> = 64..=71;
