//! Connections between nodes, over real sockets and within one process.

mod clock;
mod crowds;
mod frames;
mod handshake;
mod join;
mod large;
mod local;
mod metrics;
mod peers;
mod rivals;
pub(crate) mod support;
mod tcp;
