//! Routes requests to the leader of a key's shard, and carries Raft messages between nodes.
//!
//! * [`Router`] is the entry point: it finds the shard and its leader, sends the request, and retries until
//!   the deadline. Scans, counts and deletions may span several shards.
//! * [`RangeMap`] and [`LeaderHints`] are its caches. Both may be stale: the shards check each request.
//! * [`transaction`] makes writes over several shards atomic.
//! * [`handover`] splits and merges shards.
//! * [`cursors`] resolves scan cursors that another node issued.
//! * [`peer`] connects the nodes; a [`client`] uses them without being one.
//! * [`questions`] are those of one node's servers to the other nodes'.
//! * [`nodes`] lists the nodes of the cluster, [`users`] its users, which [`change_users`] changes.
//! * [`bootstrap`] lets the nodes of a new cluster agree on its identity, members and shards.
//! * [`sockets`] opens and accepts connections, also those of clients; [`tls`] encrypts them, and [`access`] has
//!   their password. [`lobby`] bounds those that have not shown who they are.
//! * [`rarely`] keeps frequent events out of the log, and [`printable`] control characters.
//! * [`cut`] and [`restore`] are for backups; [`recovering`] is for the loss of most nodes.
//! * [`upgrade`] lets them agree on the data format.
//!
//! Invariants:
//!
//! * A write that may have been proposed is sent again only under the same name, by which its shard
//!   recognizes the repetition.
//! * Every admitted request holds bytes of the node's memory budget until it is answered.
//!
//! What is absent: configuration files, disks, and the execution of a request in its shard.
#![forbid(unsafe_code)]

pub mod access;
pub mod admin_questions;
pub mod bootstrap;
pub mod change_users;
pub mod client;
mod core;
pub mod cursors;
pub mod cut;
mod direct;
mod environment;
mod error;
mod forward;
mod groups;
pub mod handover;
pub mod lobby;
mod metrics;
pub mod nodes;
mod options;
pub mod peer;
pub mod printable;
pub mod questions;
pub mod rarely;
pub mod recovering;
pub mod restore;
mod route;
mod router;
mod scan;
mod shards;
pub mod sockets;
pub mod tls;
pub mod transaction;
pub mod upgrade;
pub mod users;
pub mod watch;

pub use self::core::Removal;
pub use environment::Environment;
pub use error::RouteError;
pub use metrics::RouterMetrics;
pub use options::RouterOptions;
pub use peer::TransportSlot;
pub use route::leaders::LeaderHints;
pub use route::map::{Piece, RangeMap};
pub use route::pending::Pending;
pub use router::Router;
pub use scan::{Page, PageOptions};
pub use shards::LocalShards;
pub use upgrade::Upgrade;
