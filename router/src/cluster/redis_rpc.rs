//! Resolves scan cursors that another node issued.
//!
//! A `SCAN` cursor is a number, and only the node that issued it knows the key behind it. A load balancer
//! may send the next call to any node, which then queries the issuer: some bits of the number identify it
//! ([`issuer_bits`]). The node that serves a call issues the next cursor itself, so that a call costs one
//! query at most.
//!
//! Invariants:
//!
//! * The key behind a cursor never changes, so that a query can be repeated.
//! * A query ends with its reply, or within [`TIMEOUT`] and the caller's deadline.
//!
//! What is absent: the table of positions, which the server for Redis clients keeps.

use crate::core::RouterCore;
pub use crate::cluster::rpc::Positions;
use crate::cluster::rpc::Topic;
use crate::transport::PeerMessage;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::NodeId;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Number of cursor bits that identify the issuer.
pub const ISSUER_BITS: u32 = 10;

/// Longest wait for the issuer, which may be reconnecting. If it is gone, the call takes this long.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before the issuer is queried again after a lost connection.
const PAUSE: Duration = Duration::from_millis(20);

/// The [`ISSUER_BITS`] of the cursors that `node` issues. Unique among nodes with ids below 1024; others
/// may share them.
pub fn issuer_bits(node: NodeId) -> u64 {
    node.0 % (1 << ISSUER_BITS)
}

impl Router {
    /// Answers queries of other nodes from `positions` from now on.
    pub fn share_positions(&self, positions: Arc<dyn Positions>) {
        self.core.positions.store(Some(Arc::new(positions)));
    }

    /// The key behind a cursor that another node issued. `None`: the issuer does not know the cursor,
    /// cannot be reached, or runs a release without such queries.
    pub fn position(
        &self,
        cursor: u64,
        issuer_bits: u64,
        deadline: Instant,
    ) -> impl Future<Output = Option<Bytes>> + Send + 'static {
        let core = self.core.clone();
        async move {
            for node in core.issuers(issuer_bits) {
                let position = core.lookup_at(node, cursor, deadline).await;
                if position.is_some() {
                    return position;
                }
            }
            None
        }
    }
}

impl RouterCore {
    /// The other nodes whose cursors have these bits; usually one.
    fn issuers(&self, bits: u64) -> BTreeSet<NodeId> {
        let map = self.map.load();
        let replicas = map.pieces().iter().flat_map(|piece| &piece.descriptor.replicas);
        let nodes = replicas.map(|replica| replica.node);
        nodes.filter(|node| *node != self.options.node && issuer_bits(*node) == bits).collect()
    }

    async fn lookup_at(&self, node: NodeId, cursor: u64, deadline: Instant) -> Option<Bytes> {
        let deadline = deadline.min(self.environment.now() + TIMEOUT);
        loop {
            let left = deadline.saturating_duration_since(self.environment.now());
            let is_able = self.answers_questions(node);
            if left.is_zero() || is_able == Some(false) || self.closed.load(Ordering::Acquire) {
                return None;
            }
            let message = PeerMessage::CursorLookup { cursor };
            if is_able == Some(true)
                && let Some(answer) = self.ask(node, Topic::Cursor(cursor), message, deadline)
                && let Ok(position) = answer.await
            {
                return position;
            }
            // Fails when the runtime of the timers has stopped.
            self.environment.after(PAUSE.min(left)).await.ok()?;
        }
    }

    /// Answers another node's query for a cursor that this node issued.
    pub(crate) fn answer_lookup(&self, cursor: u64) -> PeerMessage {
        let positions = self.positions.load();
        let next = positions.as_ref().and_then(|positions| positions.position(cursor));
        PeerMessage::CursorPosition { cursor, next }
    }
}
