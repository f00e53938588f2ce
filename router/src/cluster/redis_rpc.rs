//! The two [RPC](super::rpc) topics of the Redis server, with the types that its `Backend` trait uses.
//!
//! [`Topic::Redis`] broadcasts requests about the clients of other nodes. [`Topic::Cursor`] resolves the cursor of a
//! `SCAN`. A cursor is a number, and only the node that issued it knows the key behind it. A load balancer may send the
//! next `SCAN` to any node, which finds the issuer by some bits of the number ([`issuer_bits`]) and asks it. That node
//! then issues the next cursor itself, so a command needs at most one RPC.
//!
//! Invariant: the key behind a cursor never changes, so a lookup can be retried.
//!
//! What is absent: the table of cursors and the content of the requests, which are the Redis server's.

use super::rpc::{self, Responder, RpcError, RpcHandler, Topic};
use crate::core::RouterCore;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// Number of cursor bits that identify the issuer.
pub const ISSUER_BITS: u32 = 10;

/// The [`ISSUER_BITS`] of the cursors that `node` issues. Unique among nodes with ids below 1024;
/// nodes with higher ids may collide.
pub fn issuer_bits(node: NodeId) -> u64 {
    node.0 % (1 << ISSUER_BITS)
}

/// Serves the requests of other nodes' Redis servers.
pub trait RedisRpcHandler: Send + Sync {
    /// The response to `request`. Called on transport threads, so it must not block.
    fn answer(&self, request: Bytes) -> Bytes;
}

impl RpcHandler for Arc<dyn RedisRpcHandler> {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        responder.send(Some(self.answer(request)));
    }
}

/// Looks up the key at which a scan continues, for the cursors that this node has issued.
pub trait CursorPositions: Send + Sync {
    /// The key at which the scan continues; `None` if the cursor is unknown or was dropped.
    fn position(&self, cursor: u64) -> Option<Bytes>;
}

impl RpcHandler for Arc<dyn CursorPositions> {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        responder.send(rpc::cursor_of(&request).and_then(|cursor| self.position(cursor)));
    }
}

impl Router {
    /// Registers `handler` for [`Topic::Redis`].
    pub fn answer_questions(&self, handler: Arc<dyn RedisRpcHandler>) {
        self.serve_rpc(Topic::Redis, Arc::new(handler));
    }

    /// Sends `request` to the Redis servers of all other connected nodes before it returns. The
    /// future yields the responses that arrive in time. A node without a Redis server gives an
    /// empty response.
    pub fn ask_others(
        &self,
        request: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Vec<Bytes>> + Send + 'static {
        let results = self.broadcast_rpc(Topic::Redis, request, deadline);
        let response = |(_, result): (NodeId, Result<Bytes, RpcError>)| match result {
            Err(RpcError::Unserved) => Some(Bytes::new()),
            result => result.ok(),
        };
        async move { results.await.into_iter().filter_map(response).collect() }
    }

    /// Registers `positions` as the handler for [`Topic::Cursor`].
    pub fn share_positions(&self, positions: Arc<dyn CursorPositions>) {
        self.serve_rpc(Topic::Cursor, Arc::new(positions));
    }

    /// The key behind a cursor that another node issued. `None`: the issuer does not know the cursor,
    /// cannot be reached, or runs a release without such lookups.
    pub fn position(
        &self,
        cursor: u64,
        issuer_bits: u64,
        deadline: Instant,
    ) -> impl Future<Output = Option<Bytes>> + Send + 'static {
        let (core, request) = (self.core.clone(), rpc::cursor_request(cursor));
        async move {
            for node in issuers(&core, issuer_bits) {
                let result = rpc::call(&core, Topic::Cursor, node, request.clone(), deadline).await;
                if let Ok(position) = result {
                    return Some(position);
                }
            }
            None
        }
    }
}

/// The other nodes whose cursors carry the issuer bits `bits`. Usually there is one.
fn issuers(core: &RouterCore, bits: u64) -> BTreeSet<NodeId> {
    let map = core.map.load();
    let replicas = map.pieces().iter().flat_map(|piece| &piece.descriptor.replicas);
    // A node without any replica serves clients too.
    let nodes = replicas.map(|replica| replica.node).chain(core.other_nodes());
    nodes.filter(|node| *node != core.options.node && issuer_bits(*node) == bits).collect()
}
