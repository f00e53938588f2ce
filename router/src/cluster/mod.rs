//! The control plane: everything that changes which nodes, shards, users and data format a cluster has.
//!
//! Two mechanisms serve all of it:
//!
//! * [`rpc`] sends a request to a service on another node. [`redis_rpc`] is the part of it that the Redis server uses.
//! * [`meta_row`] reads and atomically updates a row of the meta group, the Raft group that holds the cluster's metadata.
//!
//! | module | subject |
//! | --- | --- |
//! | [`bootstrap`] | the first nodes agree on the cluster's id, members and shards |
//! | [`membership`] | the node list, and the changes that operators and joining nodes may make to it |
//! | [`planner`] | where replicas and leaders belong, and which shards should split or merge |
//! | [`handover`] | splits and merges |
//! | [`users`] | the list of users |
//! | [`upgrade`] | the nodes agree on a newer data format |
//! | [`verify`] | replicas are compared, and rebuilt if a majority contradicts them |
//! | [`forced_recovery`] | shards continue after they have lost their quorum for good |
//!
//! What is absent: the threads that run the planner and the upgrade, and the files of a node. Both are the engine's.

pub mod bootstrap;
pub mod forced_recovery;
pub mod handover;
pub mod membership;
pub mod meta_row;
pub mod planner;
pub mod redis_rpc;
pub mod rpc;
pub mod upgrade;
pub mod users;
pub mod verify;

pub use crate::metadata::cluster_view::{ClusterView, FormatMissing};
