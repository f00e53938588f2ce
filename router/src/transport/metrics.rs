//! Metrics of the transport. One set per node; none per group.

use super::wire::message::Class;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use prometheus::{
    Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Metrics of one node's peer connections. Clones share the values.
#[derive(Clone)]
pub struct PeerMetrics {
    pub(crate) sent_bytes: IntCounter,
    pub(crate) received_bytes: IntCounter,
    pub(crate) sent_frames: IntCounter,
    pub(crate) received_frames: IntCounter,
    pub(crate) messages_per_frame: Histogram,
    dropped_messages: IntCounterVec,
    pub(crate) dropped: [IntCounter; Class::COUNT],
    pub(crate) refused_requests: IntCounter,
    connections: IntGaugeVec,
    pub(crate) connections_inbound: IntGauge,
    pub(crate) connections_outbound: IntGauge,
    pub(crate) clients: IntGauge,
    pub(crate) reconnects: IntCounter,
    pub(crate) rejected_handshakes: IntCounter,
    pub(crate) foreign_connections: IntCounter,
    pub(crate) malformed_frames: IntCounter,
    pub(crate) outbox_bytes: IntGauge,
    clock_offset: Gauge,
    clock_offsets_us: Arc<Mutex<BTreeMap<NodeId, i64>>>,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        PeerMetrics::new()
    }
}

impl PeerMetrics {
    /// Creates the metrics without registering them.
    pub fn new() -> PeerMetrics {
        let counter = |name: &str, help: &str| {
            IntCounter::new(format!("flotilla_peer_{name}"), help).expect("a valid name")
        };
        let gauge = |name: &str, help: &str| {
            IntGauge::new(format!("flotilla_peer_{name}"), help).expect("a valid name")
        };
        let dropped_messages = IntCounterVec::new(
            Opts::new(
                "flotilla_peer_dropped_messages_total",
                "Messages that were dropped because the other node was away or slow.",
            ),
            &["class"],
        )
        .expect("a valid name");
        let connections = IntGaugeVec::new(
            Opts::new("flotilla_peer_connections", "Established connections with other nodes."),
            &["direction"],
        )
        .expect("a valid name");
        let messages_per_frame =
            HistogramOpts::new("flotilla_peer_messages_per_frame", "Messages per sent frame.")
                .buckets(prometheus::exponential_buckets(1.0, 2.0, 15).expect("valid buckets"));
        PeerMetrics {
            sent_bytes: counter("sent_bytes_total", "Bytes sent to other nodes."),
            received_bytes: counter("received_bytes_total", "Bytes received from other nodes."),
            sent_frames: counter("sent_frames_total", "Frames with messages sent to other nodes."),
            received_frames: counter(
                "received_frames_total",
                "Frames with messages received from other nodes.",
            ),
            messages_per_frame: Histogram::with_opts(messages_per_frame).expect("valid options"),
            dropped: Class::ALL.map(|class| dropped_messages.with_label_values(&[class.name()])),
            dropped_messages,
            refused_requests: counter(
                "refused_requests_total",
                "Forwarded requests that were certainly not sent.",
            ),
            connections_inbound: connections.with_label_values(&["inbound"]),
            connections_outbound: connections.with_label_values(&["outbound"]),
            connections,
            clients: gauge("clients", "Connected clients without data."),
            reconnects: counter(
                "reconnects_total",
                "Connections to other nodes that were restored after a loss.",
            ),
            rejected_handshakes: counter(
                "rejected_handshakes_total",
                "Nodes, or programs that claim to be one, that were refused in their handshake.",
            ),
            foreign_connections: counter(
                "foreign_connections_total",
                "Incoming connections that spoke another protocol, such as HTTP.",
            ),
            malformed_frames: counter(
                "malformed_frames_total",
                "Incoming connections that were closed because of invalid frames.",
            ),
            outbox_bytes: gauge("outbox_bytes", "Bytes of messages that wait for a socket."),
            clock_offset: Gauge::new(
                "flotilla_peer_clock_offset_seconds",
                "Wall clock of the node that differs most, minus that of this node; 0 without peers.",
            )
            .expect("a valid name"),
            clock_offsets_us: Arc::default(),
        }
    }

    /// Adds all metrics to `registry`.
    ///
    /// # Errors
    ///
    /// If `registry` already has a metric of the same name.
    pub fn register(&self, registry: &Registry) -> Result<(), prometheus::Error> {
        registry.register(Box::new(self.sent_bytes.clone()))?;
        registry.register(Box::new(self.received_bytes.clone()))?;
        registry.register(Box::new(self.sent_frames.clone()))?;
        registry.register(Box::new(self.received_frames.clone()))?;
        registry.register(Box::new(self.messages_per_frame.clone()))?;
        registry.register(Box::new(self.dropped_messages.clone()))?;
        registry.register(Box::new(self.refused_requests.clone()))?;
        registry.register(Box::new(self.connections.clone()))?;
        registry.register(Box::new(self.clients.clone()))?;
        registry.register(Box::new(self.reconnects.clone()))?;
        registry.register(Box::new(self.rejected_handshakes.clone()))?;
        registry.register(Box::new(self.foreign_connections.clone()))?;
        registry.register(Box::new(self.malformed_frames.clone()))?;
        registry.register(Box::new(self.outbox_bytes.clone()))?;
        registry.register(Box::new(self.clock_offset.clone()))
    }

    /// Records the clock offset of a peer; `None`: unknown.
    pub(crate) fn show_clock_offset(&self, peer: NodeId, offset_us: Option<i64>) {
        let mut offsets_us = self.clock_offsets_us.lock();
        match offset_us {
            Some(us) => offsets_us.insert(peer, us),
            None => offsets_us.remove(&peer),
        };
        let most_us = offsets_us.values().max_by_key(|us| us.unsigned_abs());
        self.clock_offset.set(most_us.map_or(0.0, |us| *us as f64 / 1e6));
    }
}

/// Increments a gauge, and decrements it again when dropped.
pub(crate) struct GaugeGuard<'g>(&'g IntGauge);

impl<'g> GaugeGuard<'g> {
    pub(crate) fn new(gauge: &'g IntGauge) -> GaugeGuard<'g> {
        gauge.inc();
        GaugeGuard(gauge)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
