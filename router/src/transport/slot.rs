//! A placeholder for a transport that is created later.
//!
//! Lanes send through a transport, the transport delivers to the router, and the router sends through
//! lanes. The slot breaks this cycle. Until it is filled, which never happens on a single node, it refuses
//! all messages. A filled slot is part of a cycle of references, until it is emptied.

use crate::transport::{PeerMessage, SendReport, Transport};
use arc_swap::ArcSwapOption;
use flotilla_shard::{Format, NodeId, OutboundMessage, Outbox};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// A transport that may be set later. Clones share it.
#[derive(Clone, Default)]
pub struct TransportSlot {
    transport: Arc<OnceLock<ArcSwapOption<Arc<dyn Transport>>>>,
}

impl TransportSlot {
    /// Creates an empty slot.
    pub fn new() -> TransportSlot {
        TransportSlot::default()
    }

    /// Sets the transport.
    ///
    /// # Panics
    ///
    /// If the slot was filled before.
    pub fn fill(&self, transport: Arc<dyn Transport>) {
        let transport = ArcSwapOption::from_pointee(transport);
        assert!(self.transport.set(transport).is_ok(), "a transport slot was filled twice");
    }

    /// Drops the transport for good.
    #[doc(hidden)]
    pub fn empty(&self) {
        if let Some(transport) = self.transport.get() {
            transport.store(None);
        }
    }

    fn with<T>(&self, call: impl FnOnce(&dyn Transport) -> T) -> Option<T> {
        self.transport.get()?.load().as_deref().map(|transport| call(&**transport))
    }
}

impl Transport for TransportSlot {
    fn send(&self, to: NodeId, messages: Vec<PeerMessage>) -> SendReport {
        let loaded = self.transport.get().map(ArcSwapOption::load);
        match loaded.as_ref().and_then(|it| it.as_deref()) {
            Some(transport) => transport.send(to, messages),
            None => {
                let mut report = SendReport::default();
                messages.iter().for_each(|message| report.refuse(message));
                report
            }
        }
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.with(|transport| transport.is_connected(node)).unwrap_or(false)
    }

    fn may_be_given_up(&self) -> bool {
        self.with(|transport| transport.may_be_given_up()).unwrap_or(false)
    }

    fn reads(&self, node: NodeId) -> Option<Format> {
        self.with(|transport| transport.reads(node))?
    }

    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        self.with(|transport| transport.clock_offsets()).unwrap_or_default()
    }
}

impl Outbox for TransportSlot {
    fn send(&self, node: NodeId, outbound: Vec<OutboundMessage>) {
        let messages = outbound.into_iter().map(PeerMessage::from).collect();
        // Raft repeats lost messages, and a lost reply leaves its request in doubt at the sender. The
        // transport counts both.
        let _ = Transport::send(self, node, messages);
    }
}

impl std::fmt::Debug for TransportSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransportSlot").field("filled", &self.transport.get().is_some()).finish()
    }
}
