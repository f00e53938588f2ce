//! The server for Redis clients: clients in any language can use the cluster through any node.
//!
//! The path of a request: `codec` decodes it from the received bytes, `commands` checks and plans
//! it, the connection's `pipeline` keeps its place among the requests of the same connection,
//! `backend` executes it, and `commands` writes the reply. `connection` drives all of it, one task
//! per client; `server` accepts clients and spreads them over the lanes, and `pubsub`
//! carries messages from clients to clients. `acl` knows who may do what. `docs/redis/commands.md`
//! lists the differences from Redis for users.
//!
//! What is absent: types other than strings, transactions over several shards, and encryption.

#![forbid(unsafe_code)]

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
mod server;
mod tracking;

pub use acl::{AccessControl, Login, User};
pub use backend::Backend;
pub use call_runner::CallRunner;
pub use clients::ClientCount;
#[doc(hidden)]
pub use compat::*;
pub use database::{DATABASES, split_stored_key, stored_key};
pub use info::{ServerFacts, ServerInfo, UserScoping};
pub use metrics::RespMetrics;
pub use node_questions::ClusterMode;
pub use options::RespOptions;
pub use pubsub::Subscriptions;
pub use server::{LoadingServer, NodeAccess, RespServer, ServedNode, StartError, Wiring, informed};

#[cfg(test)]
mod tests;
