//! An embeddable, replicated, sharded key-value store.
//!
//! [`Engine::open`] opens a durable ordered map in a directory. [`Engine::builder`] starts the same engine
//! as a replicated cluster: several replicas in one process, or one node of a cluster of many. The keys are
//! divided into shards, each a Raft group, so that writes survive the loss of a minority of the nodes.
//! Programs without async use [`BlockingEngine`].
//!
//! ```
//! use flotilla::{Engine, Error};
//!
//! async fn count_visit(db: &Engine, page: &str) -> Result<i64, Error> {
//!     db.keyspace("visits").add(page, 1).await
//! }
//!
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! # let directory = tempfile::tempdir().unwrap();
//! let db = Engine::open(directory.path()).await?;
//! assert_eq!(count_visit(&db, "home").await?, 1);
//! assert_eq!(count_visit(&db, "home").await?, 2);
//! db.shutdown().await
//! # }).unwrap();
//! ```
//!
//! A call that fails returns an [`Error`], which says whether a write may have taken effect, and
//! whether the call can be retried.
//!
//! An engine runs on its own threads, and a process can have several engines. Each has its own
//! [`Registry`] of metrics, [`Engine::registry`]; to add the metrics to the program's registry, use
//! [`Engine::collector`]. The feature `server` adds the servers and settings of the `flotilla`
//! binary. It is on by default in the package `flotilla`, and off in `flotilla-db`, the same
//! library under the name that it takes in a registry.
#![forbid(unsafe_code)]

#[doc(inline)]
pub use flotilla_engine::{
    Abort, Applied, BlockingEngine, BlockingKeyspace, BlockingLock, BlockingOpenTransaction,
    BlockingReplicated, BlockingScan, BlockingSession, BlockingSnapshot, BlockingSnapshotScan,
    BlockingTransaction, BlockingTyped, BlockingTypedScan, BlockingTypedView, BlockingView,
    BlockingWatch, Builder, Bytes, Cas, Change, ClockDrift, ClusterNode, ClusterNodes,
    ClusterShard, Consistency, Damage, DataLoss, Engine, EngineCollector, Entry, Epoch, Error,
    Expect, FORMATS, FollowersBehind, GroupId, Health, KEY_BYTES_MAX, KeyRange, KeyValue, Keys,
    Keyspace, Lag, LeaderPreference, Limits, Link, LoadError, Loaded, Lock, MemberState, NodeId,
    NodeOrder, NodeState, OpenTransaction, PlacementPlan, PlacementStep, Procedure, PutCondition,
    PutExpiry, PutOptions, REQUEST_TIMEOUT, ReadMode, ReadOptions, Registry, ReplayLoss,
    Replicated, Role, Rows, Scan, Session, SessionName, ShardStatus, Snapshot, SnapshotScan,
    StateMachine, Status, StepResult, Transaction, UpgradeOrder, UpgradeStatus, VALUE_BYTES_MAX,
    Version, View, Watch, WatchPosition, WriteBatch, WriteName, backup, splits, typed,
};
#[doc(inline)]
pub use flotilla_engine::{
    ClientBuilder, ConnectFailure, Difference, Repair, Uncompared, VerifyProgress, VerifyReport,
};
#[cfg(feature = "server")]
#[doc(inline)]
pub use flotilla_server::settings;

/// Metrics of a node as a whole.
pub mod metrics {
    pub use flotilla_engine::metrics::register_insecure;
}

/// Servers for other processes.
#[cfg(feature = "server")]
pub mod server {
    #[doc(inline)]
    pub use flotilla_server::{admin, local, login, process};

    /// Names of the files in a folder with certificates.
    pub mod certs {
        pub use flotilla_router::transport::tls::{AUTHORITIES, CERTIFICATE, KEY};
    }

    /// Name resolution: listening on all addresses of a name, connecting to the first that accepts.
    pub mod addresses {
        pub use flotilla_router::transport::sockets::{connect, listen, resolve};
    }

    /// The server for Redis clients: clients in any language can use the cluster through any node.
    /// `docs/redis/commands.md` lists the differences from Redis.
    pub mod resp {
        #[doc(inline)]
        pub use flotilla_redis::{
            Backend, CallCursors, ClusterMode, DATABASES, RespMetrics, RespOptions, RespServer,
            ServerFacts, ServerInfo, StartError, Subscriptions, Wiring, split_stored_key,
            stored_key,
        };
    }
}

/// The commit from which this release was built, or `unknown`, as in debug builds.
pub const COMMIT: &str = env!("FLOTILLA_COMMIT");

/// The example of the README, compiled and run as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// The examples of the embedder's guide, compiled and run as tests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust/guide.md")]
struct EmbeddingGuide;

/// The examples of the embedder's reference, compiled and run as tests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust/reference.md")]
struct EmbeddingReference;

/// The example of the page about clients without data, compiled as a test.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust/client.md")]
struct ClientGuide;

/// The example of the page about serving Redis clients, compiled and run as a test.
#[cfg(all(doctest, feature = "server"))]
#[doc = include_str!("../../docs/rust/redis-server.md")]
struct RedisServerGuide;

/// The examples of the pages about a program's own logic, compiled and run as tests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust/procedures.md")]
#[doc = include_str!("../../docs/rust/locks.md")]
#[doc = include_str!("../../docs/rust/state-machines.md")]
struct OwnLogicGuides;
