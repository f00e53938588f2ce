//! State of the connections between this node and a peer, in both directions.

use super::peers::Peer;
use crate::transport::metrics::PeerMetrics;
use crate::transport::wire::handshake::{
    HandshakeError, HandshakeRefusal, Identity, RefusalReason,
};
use crate::transport::wire::message::Class;
use flotilla_shard::NodeId;

/// State of the connections with one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's id.
    pub node: NodeId,
    /// The address that this node dials; empty if it has none yet.
    pub address: String,
    /// Whether this node's connections to the peer are open, in the order of [`Class::ALL`].
    pub connected: [bool; Class::COUNT],
    /// Whether the peer's connections to this node are open, in the order of `Class::ALL`.
    pub inbound: [bool; Class::COUNT],
    /// The peer's start number at the last handshake. `None` before the first.
    pub boot: Option<u64>,
    /// The peer's wall clock minus this node's, in microseconds, measured by round trips; `None` without a
    /// connection.
    pub clock_offset_us: Option<i64>,
    /// The error of the last failed attempt to connect, or of the last broken connection. `None` once all
    /// connections are open.
    pub last_error: Option<String>,
    /// The last refusal of a connection that claimed to be from this peer.
    pub last_refusal: Option<HandshakeRefusal>,
}

impl PeerStatus {
    /// True if all connections from this node to the peer are open.
    pub fn is_connected(&self) -> bool {
        self.connected == [true; Class::COUNT]
    }

    /// True if all connections from the peer to this node are open.
    pub fn is_inbound_connected(&self) -> bool {
        self.inbound == [true; Class::COUNT]
    }
}

/// State of the connections with a peer, with the number of readers.
#[derive(Default)]
pub(super) struct Status {
    connected: [bool; Class::COUNT],
    /// Number of readers per class. Briefly 2 while a newer connection replaces an older one.
    readers: [usize; Class::COUNT],
    boot: Option<u64>,
    clock_offset_us: Option<i64>,
    last_error: Option<String>,
    last_refusal: Option<HandshakeRefusal>,
}

/// Counts an incoming connection as open until it is dropped.
pub(super) struct OpenInbound<'a> {
    peer: &'a Peer,
    class: Class,
}

impl Drop for OpenInbound<'_> {
    fn drop(&mut self) {
        self.peer.status.lock().readers[self.class as usize] -= 1;
    }
}

impl Peer {
    pub(super) fn status(&self) -> PeerStatus {
        let status = self.status.lock();
        PeerStatus {
            node: self.node,
            address: self.address(),
            connected: status.connected,
            inbound: status.readers.map(|readers| readers > 0),
            boot: status.boot,
            clock_offset_us: status.clock_offset_us,
            last_error: status.last_error.clone(),
            last_refusal: status.last_refusal.clone(),
        }
    }

    /// The peer's wall clock minus this node's, in microseconds; `None`: unknown.
    pub(super) fn clock_offset_us(&self) -> Option<i64> {
        self.status.lock().clock_offset_us
    }

    /// Counts an incoming connection of `class` as open until the returned value is dropped.
    pub(super) fn count_inbound(&self, class: Class) -> OpenInbound<'_> {
        self.status.lock().readers[class as usize] += 1;
        OpenInbound { peer: self, class }
    }

    /// Records the clock offset; `None`: unknown.
    pub(crate) fn show_clock_offset(&self, offset_us: Option<i64>, metrics: &PeerMetrics) {
        self.status.lock().clock_offset_us = offset_us;
        metrics.show_clock_offset(self.node, offset_us);
    }

    /// Records an open connection to the peer.
    pub(crate) fn greeted(&self, class: Class, answered: Identity) {
        tracing::info!(peer = %self.node, address = %self.address(), class = class.name(),
            "connected");
        let mut status = self.status.lock();
        status.connected[class as usize] = true;
        status.boot = Some(answered.start.number.into());
        if status.connected == [true; Class::COUNT] {
            status.last_error = None;
        }
    }

    /// Records a broken connection to the peer.
    pub(crate) fn broke(&self, class: Class, error: &str) {
        tracing::info!(peer = %self.node, address = %self.address(), class = class.name(), error,
            "connection lost");
        let mut status = self.status.lock();
        status.connected[class as usize] = false;
        status.last_error = Some(error.to_owned());
    }

    /// Records a failed attempt to connect. Logged once per cause, since attempts continue.
    pub(crate) fn failed(&self, class: Class, error: &HandshakeError) {
        let text = error.to_string();
        let is_news = {
            let mut status = self.status.lock();
            let is_news = status.last_error.as_ref() != Some(&text);
            status.last_error = Some(text);
            is_news
        };
        if !is_news {
            return;
        }
        let (peer, address, class) = (self.node, self.address(), class.name());
        let is_early = |refusal: &HandshakeRefusal| refusal.reason == RefusalReason::NotReady;
        if matches!(error, HandshakeError::Io(_))
            || matches!(error, HandshakeError::Refused(refusal) if is_early(refusal))
        {
            tracing::info!(%peer, %address, class, %error, "cannot connect yet");
        } else {
            tracing::warn!(%peer, %address, class, %error, "cannot connect");
        }
    }

    /// Records a refused connection that claimed to be from this peer. True if the reason is new.
    pub(crate) fn refused(&self, refusal: &HandshakeRefusal) -> bool {
        let mut status = self.status.lock();
        let is_news = status.last_refusal.as_ref() != Some(refusal);
        status.last_refusal = Some(refusal.clone());
        is_news
    }
}
