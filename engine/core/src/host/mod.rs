//! The internal API of a node for its Redis and admin servers, beyond the public API.
//!
//! Embedding programs do not see this module: it changes together with the servers.

mod forced_recovery;
#[cfg(feature = "redis")]
mod redis_backend;

pub use self::forced_recovery::ForcedRecovery;
pub use crate::backup::file::source::BackupPointSource;
pub use crate::backup::restore_steps::RestoreSteps;
#[doc(hidden)]
pub use crate::compat::{CutSource, Ending, Recovering};
#[doc(hidden)]
pub use crate::config::bounds;
pub use crate::config::check::FoundersFault;
pub use crate::config::memory_sizes::Sizes;
pub use crate::config::node_options::{
    LOAD_PERIODS, NodeOptions, ZONE_BYTES_MAX, segment_bytes_min,
};
pub use crate::data::directory::JOURNAL;
pub use crate::data::lists::former_users;
pub use crate::data::owner::{Owner, has_cluster};
pub use crate::error::quoted_os_error;
pub use crate::identity::takeover::{ShutdownNotice, bind, take_port};
pub use crate::metrics::{register_insecure, register_process};
#[doc(hidden)]
pub use crate::mounts::Mount;
pub use crate::node::{check_not_removed, has_asked_to_join};
pub use crate::open_files::check_spare_files;
pub use crate::options::VALUE_BYTES_LIMIT;

/// Certificates and passwords from files.
pub mod protection {
    pub use crate::config::credentials::{
        authorities, certificates, explain, exposure_warning, of_client, password, password_lines,
        secret,
    };
}

use crate::backup::file::BackupError;
use crate::cluster_nodes::ClusterNodes;
use crate::config::builder::Builder;
use crate::engine::Engine;
use crate::node::Node;
use crate::node::scripts::Scripts;
use flotilla_router::Router;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::{Lanes, NodeId};
use std::path::Path;

/// Makes an engine use the same TLS certificates as its servers. `has_password` says that the
/// servers require a password, which the peer port must then not let clients bypass. The engine
/// leaves the reports of its status to the admin server.
pub fn protect(mut builder: Builder, tls: Tls, has_password: bool) -> Builder {
    builder.options.tls = tls;
    builder.options.has_password = has_password;
    builder.has_servers = true;
    builder
}

/// The size at which the shards of `engine` split now; 0 if they never do, or it is no running node.
#[doc(hidden)]
pub fn split_bytes(engine: &Engine) -> u64 {
    let state = engine.first_node().and_then(|node| node.placement_state().ok());
    state.map_or(0, |it| it.situation().policy.split_bytes)
}

/// The node of an engine, as its servers use it.
pub trait Host {
    /// The router, for operations on any shard.
    fn router(&self) -> &Router;

    /// The data directory of the first node in this process; empty for a client.
    fn directory(&self) -> &Path;

    /// Runtimes of the node's threads, on which servers run their connections.
    fn handles(&self) -> &[tokio::runtime::Handle];

    /// Runs scripts for the shards that the first node leads; `None` for a client.
    fn scripts(&self) -> Option<&Scripts>;

    /// Keys that the first node's leaders have removed because they had expired.
    fn expired_keys(&self) -> u64;

    /// The lanes of the first node, which also have its diagnosis; `None` for a client.
    fn lanes(&self) -> Option<&Lanes>;

    /// Replicas that still have to move because nodes join, are drained or were given up, as far as this node knows.
    fn replicas_to_move(&self) -> usize;

    /// The members that have stayed unreachable and have no replicas left, as far as this node
    /// knows.
    fn vacated_nodes(&self) -> Vec<NodeId>;

    /// True if the node has halted: its requests would wait until their deadlines.
    fn is_halted(&self) -> bool;

    /// Announces the engine's shutdown, so that a successor in the same directory or on the same
    /// port waits for it. Hold the notices until the last listener is closed.
    fn announce_end(&self) -> Vec<ShutdownNotice>;

    /// Declares that the process exits after the engine's shutdown, which then need not wait for
    /// the store. Call it before the clients are disconnected.
    fn ends_with_process(&self);

    /// Takes a backup point: pins the rows of all shards as of one moment.
    fn take_cut(&self) -> impl Future<Output = Result<BackupPointSource, BackupError>> + Send;

    /// As [`Host::take_cut`], without the shards that have no majority.
    fn take_partial_cut(
        &self,
    ) -> impl Future<Output = Result<BackupPointSource, BackupError>> + Send;
}

impl Host for Engine {
    fn router(&self) -> &Router {
        Engine::router(self)
    }

    fn directory(&self) -> &Path {
        self.first_node().map_or(Path::new(""), Node::directory)
    }

    fn handles(&self) -> &[tokio::runtime::Handle] {
        self.runtimes()
    }

    fn scripts(&self) -> Option<&Scripts> {
        self.first_node().map(Node::scripts)
    }

    fn expired_keys(&self) -> u64 {
        self.first_node().map_or(0, Node::expired_keys)
    }

    fn lanes(&self) -> Option<&Lanes> {
        self.first_node().map(Node::lanes)
    }

    fn replicas_to_move(&self) -> usize {
        let changes = self.first_node().and_then(|node| node.node_changes().ok());
        changes.map_or(0, |changes| ClusterNodes::left_to_move(&changes))
    }

    fn vacated_nodes(&self) -> Vec<NodeId> {
        let changes = self.first_node().and_then(|node| node.node_changes().ok());
        changes.map_or_else(Vec::new, |changes| ClusterNodes::vacated(&changes))
    }

    fn is_halted(&self) -> bool {
        self.first_node().is_some_and(Node::is_halted)
    }

    fn announce_end(&self) -> Vec<ShutdownNotice> {
        Engine::announce_end(self)
    }

    fn ends_with_process(&self) {
        Engine::ends_with_process(self);
    }

    fn take_cut(&self) -> impl Future<Output = Result<BackupPointSource, BackupError>> + Send {
        Engine::take_cut(self)
    }

    fn take_partial_cut(
        &self,
    ) -> impl Future<Output = Result<BackupPointSource, BackupError>> + Send {
        Engine::take_partial_cut(self)
    }
}
