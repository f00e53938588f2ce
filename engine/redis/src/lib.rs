//! A Redis server for a Flotilla cluster: clients in any language can use the cluster through any node.
//!
//! It offers strings, hashes, sets, sorted sets, lists and streams, transactions (also over several shards), Lua scripts,
//! pub/sub, keyspace notifications, client-side caching, users and TLS. `docs/redis/commands.md` lists the differences from Redis.
//!
//! A request takes one of two paths. Commands on strings and keys become operations that every replica applies. Collection
//! commands and scripts become *calls*: the shard's leader executes them, and the replicas apply the rows that it has written.
//!
//! ```text
//! socket ──> connection ──> commands::plan ──> backend ──> shard
//!                                                            └──> call_runner ──> commands::dispatch, lua
//! ```
//!
//! A module uses only those in lower rows:
//!
//! | modules | subject |
//! | --- | --- |
//! | `server` | accepts clients and spreads them over the lanes |
//! | `connection`, `call_runner` | one task for each client; running calls for the shards that this node leads |
//! | `commands` | the command table, and the handler of each command |
//! | `context` | what all connections of a server share |
//! | `clients`, `flow_control`, `key_count` | the state of clients, limits on them, and key statistics for `INFO` |
//! | `backend` | the interface to the router |
//! | `lua` | the sandbox for scripts |
//! | `call` | the bytes of a call, and what its commands can do at the leader |
//! | the others | `codec` (RESP), `rdb` (dumps), `acl` (users), `database`, `pubsub`, `notifications`, `tracking`, errors, limits and metrics |
//!
//! Not implemented: functions (`FCALL`), modules, and Redis's own replication and persistence commands.

#![forbid(unsafe_code)]

#[cfg(not(unix))]
compile_error!(
    "the servers need Linux or macOS: depend on `flotilla` with `default-features = false`"
);

mod acl;
mod backend;
mod call;
mod call_runner;
mod clients;
mod codec;
mod commands;
mod compat;
mod connection;
mod context;
mod cursor;
mod database;
mod error;
#[doc(hidden)]
pub mod error_text;
mod flow_control;
mod glob;
mod info;
mod key_count;
mod limit;
mod lua;
mod metrics;
mod node_questions;
mod notifications;
mod options;
mod pubsub;
#[doc(hidden)]
pub mod rdb;
mod server;
mod tracking;

pub use acl::{AccessControl, Login, User};
pub use backend::Backend;
pub use call_runner::CallRunner;
pub use clients::ClientCount;
#[doc(hidden)]
pub use commands::numbers::parse_double;
#[doc(hidden)]
pub use compat::*;
pub use cursor::CallCursors;
pub use database::{DATABASES, split_stored_key, stored_key};
pub use info::{ServerFacts, ServerInfo, UserScoping};
pub use metrics::RespMetrics;
pub use node_questions::ClusterMode;
pub use options::RespOptions;
pub use pubsub::Subscriptions;
pub use server::{LoadingServer, NodeAccess, RespServer, ServedNode, StartError, Wiring, informed};

#[cfg(test)]
mod tests;
