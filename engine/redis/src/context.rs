//! The state shared by all connections of a Redis server.

use crate::acl::AccessControl;
use crate::clients::Clients;
use crate::clients::slowlog::SlowCommands;
use crate::clients::transaction::QueueMemory;
use crate::cursor::Cursors;
use crate::flow_control::large_requests::LargeRequests;
use crate::flow_control::throttle::RefusedConnections;
use crate::info::{ServerInfo, ServerStart};
use crate::key_count::KeyCounter;
use crate::lua::cache::ScriptCache;
use crate::metrics::RespMetrics;
use crate::node_questions::OwnEndpoint;
use crate::notifications::hub::Hub;
use crate::options::RespOptions;
use crate::pubsub::Subscriptions;
use flotilla_router::log_limit::LogLimit;
use flotilla_router::transport::access::Protection;
use flotilla_shard::Budget;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The state of a Redis server, and the backend that holds its data.
pub struct ServerContext<B> {
    /// Executes operations on the data.
    pub backend: B,
    pub server: ServerState,
}

/// The state of a server besides its data: all that planning a command needs.
pub struct ServerState {
    pub options: RespOptions,
    /// True if all requests of a connection take effect in their order, whatever their keys are.
    pub has_full_order: bool,
    /// The password and TLS settings that clients must satisfy.
    pub protection: Protection,
    /// The ACL users and their permissions.
    pub access: AccessControl,
    /// Rate limit for log lines about refused logins.
    pub refused_logins: LogLimit,
    /// Rate limit for log lines about connections that were closed because they sent HTTP.
    pub http_requests: LogLimit,
    pub metrics: RespMetrics,
    pub clients: Arc<Clients>,
    /// If set, the node is not ready: commands on data are refused with this text.
    pub loading: Option<String>,
    /// The positions of the `SCAN` cursors that this node has issued. Other nodes query them too.
    pub cursors: Arc<Cursors>,
    pub info: Arc<dyn ServerInfo>,
    pub start: ServerStart,
    pub key_counter: Arc<KeyCounter>,
    pub local_address: SocketAddr,
    /// The node's memory budget, which includes unread replies.
    pub budget: Budget,
    /// A single permit, held by a request that needs much time and memory, such as `LCS`.
    pub slow_requests: Arc<Semaphore>,
    /// The latest commands that were slow.
    pub slow_commands: SlowCommands,
    /// The Pub/Sub subscriptions of this node's clients.
    pub subscriptions: Arc<Subscriptions>,
    /// Which events are published, and which keys the clients of this node have cached.
    pub notifications: Arc<Hub>,
    /// The address at which Redis Cluster clients reach this node.
    pub endpoint: Arc<OwnEndpoint>,
    /// The cache of Lua scripts that this node has seen.
    pub scripts: ScriptCache,
    /// Shared state of connections whose requests are refused.
    pub refused: Arc<RefusedConnections>,
    /// Limits the memory of open transactions.
    pub queue_memory: QueueMemory,
    /// Limits the memory of large requests that are being received.
    pub large_requests: Arc<LargeRequests>,
}
