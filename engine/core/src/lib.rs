//! Nodes of Flotilla, and the API for programs that embed them.
//!
//! The crate `flotilla` offers all of this except [`host`]; start reading there. The files beside
//! this one are the types of the public API. Each folder uses only those below it:
//!
//! | folder | subject |
//! | --- | --- |
//! | [`backup`], `blocking`, [`typed`], [`host`] | layers over the engine: backups, blocking and typed calls, access for servers |
//! | `replicated`, `procedure` | the state machines and procedures of programs |
//! | `engine` | [`Engine`] and its calls |
//! | `node` | starts, connects and stops the parts of a node; its control plane |
//! | `data` | the data directory and its disk |
//! | `identity` | detects copied, stale and lost data directories |
//! | `config`, [`metrics`] | options; metrics of the node as a whole |
//!
//! What is absent: servers for other processes, configuration files, and the command line.
#![forbid(unsafe_code)]

mod background;
pub mod backup;
mod batch;
mod blocking;
mod checksummed_file;
mod cluster_nodes;
mod compat;
mod config;
mod connect;
mod data;
mod engine;
mod entry;
mod error;
mod health;
pub mod host;
mod identity;
mod keys;
mod keyspace;
mod lock;
pub mod metrics;
mod mounts;
mod node;
mod open_files;
mod options;
mod poller;
mod procedure;
mod replicated;
mod scan;
mod session;
mod snapshot;
pub mod splits;
mod start;
mod status;
pub mod typed;
mod upgrade;
mod view;
mod watch;

pub use batch::{Applied, StepResult, WriteBatch};
pub use blocking::{
    BlockingEngine, BlockingKeyspace, BlockingLock, BlockingOpenTransaction, BlockingReplicated,
    BlockingScan, BlockingSession, BlockingSnapshot, BlockingSnapshotScan, BlockingTransaction,
    BlockingTyped, BlockingTypedScan, BlockingTypedView, BlockingView, BlockingWatch,
};
pub use bytes::Bytes;
pub use cluster_nodes::{ClusterNode, ClusterNodes, NodeOrder};
pub use config::builder::Builder;
pub use config::read_mode::{ClockDrift, ReadMode};
pub use connect::ClientBuilder;
pub use engine::{
    ClusterShard, DataLoss, Engine, EngineCollector, LoadError, Loaded, OpenTransaction,
    PlacementPlan, PlacementStep, ReplayLoss, Transaction,
};
pub use entry::{Cas, Entry, Expect, KeyValue, Version};
pub use error::Error;
pub use flotilla_router::client::ConnectFailure;
pub use flotilla_router::cluster::membership::MemberState;
pub use flotilla_router::cluster::planner::LeaderPreference;
pub use flotilla_router::cluster::verify::{
    Difference, Repair, Uncompared, VerifyProgress, VerifyReport,
};
pub use flotilla_shard::{Consistency, Epoch, GroupId, KeyRange, NodeId, Role, ShardStatus};
pub use health::{Damage, FollowersBehind, Health, Lag, Link};
pub use keys::Keys;
pub use keyspace::Keyspace;
pub use lock::Lock;
pub use options::{
    KEY_BYTES_MAX, Limits, PutCondition, PutExpiry, PutOptions, REQUEST_TIMEOUT, ReadOptions,
    VALUE_BYTES_MAX,
};
pub use procedure::{Abort, Procedure, Rows};
pub use prometheus::Registry;
pub use replicated::{Replicated, StateMachine};
pub use scan::Scan;
pub use session::{Session, SessionName, WriteName};
pub use snapshot::{Snapshot, SnapshotScan};
pub use status::{NodeState, Status};
pub use upgrade::{FORMATS, UpgradeOrder, UpgradeStatus};
pub use view::View;
pub use watch::{Change, Watch, WatchPosition};
