//! Routes requests to the leader of a key's shard, connects the nodes, and runs the cluster's control plane.
//!
//! [`Router`] is the entry point. The crate has five layers, and each uses only those above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `metadata` | the values that describe a cluster (node list, users, load statistics), and a node's cache of them |
//! | [`transport`] | connections between nodes: sockets, TLS, handshakes, frames and messages |
//! | [`route`] | the data path: shard and leader lookup, retries, forwarding, scans, watches, transactions |
//! | [`backup`] | consistent backup points over all shards, and restores into a running cluster |
//! | [`cluster`] | the control plane: RPC, bootstrap, membership, planner, splits and merges, upgrades, forced recovery |
//!
//! [`client`] combines a transport and a router without replicas into a client of a cluster.
//!
//! The files beside the folders are common to all layers. `router`, `core`, `inbound` and `sweep` assemble the layers
//! into one node: its handle, its shared state, the dispatch of incoming messages, and its periodic task. [`Environment`]
//! and [`LocalShards`] are what a simulation replaces. [`log_limit`] and [`printable`] keep logs readable.
//! `read_point_fallback` serves the read points of the data path from backup points during an upgrade.
//!
//! Invariants:
//!
//! * A write that may have been proposed is retried only with the same session and sequence number, by which its shard
//!   detects the duplicate.
//! * Every admitted request holds bytes of the node's memory budget until it is answered.
//!
//! What is absent: configuration files, disk access, and the execution of a request in its shard.
#![forbid(unsafe_code)]

pub mod backup;
pub mod client;
pub mod cluster;
mod compat;
mod core;
mod environment;
mod error;
mod inbound;
mod local_shards;
pub mod log_limit;
mod metadata;
mod metrics;
pub mod printable;
mod read_point_fallback;
pub mod route;
mod router;
mod sweep;
pub mod transport;

pub use self::core::Removal;
#[doc(hidden)]
pub use compat::*;
pub use environment::Environment;
pub use error::RouteError;
pub use local_shards::LocalShards;
#[doc(hidden)]
pub use metadata::machine_names;
pub use metrics::RouterMetrics;
pub use route::leaders::LeaderHints;
pub use route::map::{Piece, RangeMap};
#[doc(hidden)]
pub use route::parcel::{Caller, ParcelItem};
pub use route::pending::Pending;
pub use route::scan::{Page, PageOptions};
pub use router::{Router, RouterOptions};
pub use transport::TransportSlot;
