//! The engine: the handle through which programs read and write.
//!
//! An [`Engine`] runs on its own threads. Its futures only wait for results of those threads, and need no
//! runtime.
//!
//! | file | subject |
//! | --- | --- |
//! | this one | constructors, handles, and the checks of keys and values |
//! | `reads` | gets, scans, snapshots and watches |
//! | `writes`, `update_chains` | puts, batches and read-modify-write; concurrent updates of one key |
//! | `load` | bulk loads |
//! | `transaction` | transactions |
//! | `cluster` | nodes, shards and their placement |
//! | `damage` | giving up data that cannot be read |
//! | `lifecycle`, `subscribers`, `collector` | status, metrics and shutdown |
//! | `status_report` | the status for the admin servers of other nodes |
//! | `local_nodes`, `client_thread` | what an engine runs: nodes in this process, or connections to a cluster |
//!
//! Invariants:
//!
//! * The sizes of keys and values are checked here, before anything is sent.
//! * Retries happen in the router: a call returns what the router reports. Only updates and
//!   [`Engine::transaction`] make further attempts, when other writes interfere.
//!
//! What is absent: routing, and the parts of a node.

pub(crate) mod client_thread;
mod cluster;
mod collector;
mod damage;
mod lifecycle;
mod load;
mod local_nodes;
mod reads;
mod status_report;
mod subscribers;
mod transaction;
mod update_chains;
mod writes;

use self::client_thread::RunningClient;
use crate::batch::{Step, WriteBatch};
use crate::config::builder::Builder;
use crate::config::procedure_code::ProcedureCode;
use crate::connect::ClientBuilder;
pub(crate) use crate::entry::outcome_of;
use crate::error::Error;
use crate::identity::takeover::ShutdownNotice;
use crate::keyspace::Keyspace;
use crate::metrics::locks::LockMetrics;
use crate::metrics::machines::MachineMetrics;
use crate::node::Node;
use crate::options::{Limits, deadline_after};
use crate::session::{Session, SessionName};
use bytes::Bytes;
pub use cluster::{ClusterShard, PlacementPlan, PlacementStep};
pub use collector::EngineCollector;
pub use damage::{DataLoss, ReplayLoss};
use flotilla_router::Router;
use flotilla_shard::{
    Expect, KeyRange, NodeId, Operation, Requirement, Write, WriteOutcome, pages,
};
pub use load::{LoadError, Loaded};
pub(crate) use local_nodes::LocalNode;
use local_nodes::LocalNodes;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

pub(crate) const RESERVED: &str = "keys with \\xff\\xffredis\\xff at their beginning are reserved for collections, as are those that \
    end with \\xff\\xffredis\\xffflotilla:key:7c41e9d20b5: choose another one. Those of earlier releases begin with \
    \\xff\\xffredit\\x00 now";
pub use transaction::{OpenTransaction, Transaction};
pub(crate) use writes::{put_of, version_of_put};

/// A durable, ordered, replicated map from keys to values.
///
/// Clones are handles to the same engine. All methods can be called from any thread, and from any async
/// runtime or none (see [`Engine::blocking`]).
///
/// # Guarantees
///
/// * A write that returned `Ok` is on the disks of a majority of the replicas and is not lost.
/// * Reads are linearizable: they see every write that returned before they began. Weaker reads are
///   available through [`ReadOptions::consistency`](crate::ReadOptions::consistency).
/// * A call takes effect at most once. The engine retries it until its deadline, for example after
///   a lost connection, a leader change or a restart of another node.
/// * Calls that are in flight at the same time may take effect in any order.
/// * An error says whether the call may have had an effect: see [`Error::maybe_committed`].
///
/// # Limits
///
/// A key has 1 byte to 4 KiB, a value up to 8 MiB, unless the [`Builder`](crate::Builder) sets other limits. Violations
/// return [`Error::InvalidKey`] or [`Error::TooLarge`]. Keys are ordered bytewise.
///
/// # Dropping a future
///
/// Dropping the future of a call does not cancel it. A write that was sent may still take effect,
/// at most once: its outcome is unknown. It is no longer retried, unless it shares a request with other calls and the reply
/// to that was lost. A write whose future was never
/// polled was not sent. The same holds for a timeout around the future. Prefer the `timeout` of the
/// options, whose error says whether the write may have taken effect. Dropping a read is harmless.
///
/// # Examples
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let directory = tempfile::tempdir().unwrap();
/// let db = flotilla::Engine::open(directory.path()).await?;
/// db.put("fruit/apple", "red").await?;
/// assert_eq!(db.get("fruit/apple").await?.as_deref(), Some(&b"red"[..]));
/// db.shutdown().await?;
/// # Ok::<(), flotilla::Error>(())
/// # }).unwrap();
/// ```
#[derive(Clone)]
pub struct Engine {
    pub(crate) shared: Arc<EngineShared>,
    request_timeout: Duration,
    /// Reads may wait for the disk on the caller's thread.
    may_block: bool,
}

/// A handle that does not keep the engine running.
#[derive(Clone, Debug)]
pub(crate) struct WeakEngine {
    shared: Weak<EngineShared>,
    request_timeout: Duration,
    may_block: bool,
}

impl WeakEngine {
    /// `None` once the last handle was dropped.
    pub(crate) fn upgrade(&self) -> Option<Engine> {
        let WeakEngine { request_timeout, may_block, .. } = *self;
        Some(Engine { shared: self.shared.upgrade()?, request_timeout, may_block })
    }
}

/// State that the handles share.
pub(crate) struct EngineShared {
    nodes: Arc<LocalNodes>,
    router: Router,
    limits: Limits,
    /// The cluster's limit for values. That in `limits` may be lower, for lack of memory.
    stored_bytes_max: u64,
    chains: update_chains::UpdateChains,
}

impl Engine {
    /// Opens the engine in `directory`: durable, with one replica, one shard, and no sockets.
    ///
    /// The directory is created if missing. A relative path is resolved now, so that the program may change
    /// its current directory later. If a previous engine in this directory is still shutting down, this
    /// waits for it.
    ///
    /// # Errors
    ///
    /// * [`Error::Options`] if the path is empty.
    /// * [`Error::DirectoryInUse`] if another engine uses the directory.
    /// * [`Error::Directory`] if it belongs to another node or cluster.
    /// * [`Error::DataLost`], [`Error::Storage`] and [`Error::Corrupt`] if it cannot be read.
    pub async fn open(directory: impl AsRef<Path>) -> Result<Engine, Error> {
        Engine::builder(directory).start().await
    }

    /// Configures an engine in `directory` with other options than those of [`Engine::open`].
    pub fn builder(directory: impl AsRef<Path>) -> Builder {
        Builder::new(directory.as_ref())
    }

    /// Starts an empty engine for a test, in a new directory below [`std::env::temp_dir`]. It takes about 5 MiB of
    /// disk at first, and has the usual limits for keys and values.
    ///
    /// [`Engine::shutdown`] removes the directory. So does dropping the last handle, which blocks
    /// for up to three seconds until the directory is gone.
    ///
    /// # Errors
    ///
    /// [`Error::Directory`] or [`Error::Storage`] if the directory cannot be created or written.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// let db = flotilla::Engine::temporary().await?;
    /// db.put("key", "value").await?;
    /// # Ok::<(), flotilla::Error>(())
    /// # }).unwrap();
    /// ```
    pub async fn temporary() -> Result<Engine, Error> {
        Builder::temporary().start().await
    }

    /// Connects to a cluster as a client: an engine without data, directory or listening port.
    /// `addresses` are the peer ports of some nodes, each `host:port`. One reachable node is
    /// enough; the client discovers the others through it.
    ///
    /// The client sends each request to the leader of its shard, and follows leaders, shards and nodes as they change. Reads
    /// and writes have the same guarantees as on a node. Calls that change nodes, shards or formats, and backups, need a node:
    /// see [`Error::NeedsNode`].
    ///
    /// A client acts without a user, like an embedded engine. So a cluster with a password or users admits it only with a
    /// [certificate for nodes](ClientBuilder::certs).
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// let node = flotilla::Engine::open(directory.path()).await?;
    /// let address = node.listen("127.0.0.1:0".parse().expect("an address"))?;
    ///
    /// let db = flotilla::Engine::connect([address.to_string()]).await?;
    /// db.put("fruit/apple", "red").await?;
    /// assert_eq!(node.get("fruit/apple").await?.as_deref(), Some(&b"red"[..]));
    /// db.shutdown().await?;
    /// # node.shutdown().await
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// * [`Error::Connect`] if no node admits the client, or the addresses lead to different clusters.
    /// * [`Error::Options`] if there is no address, or one without a port.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Engine, Error> {
        Engine::client(addresses).connect().await
    }

    /// Configures a client with other options than those of [`Engine::connect`].
    pub fn client<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ClientBuilder {
        ClientBuilder::new(addresses.into_iter().map(Into::into).collect())
    }

    pub(crate) fn new(
        nodes: Vec<LocalNode>,
        limits: Limits,
        stored_bytes_max: u64,
        request_timeout: Duration,
    ) -> Engine {
        let router = nodes[0].node.router().clone();
        router.share_process_with(nodes[1..].iter().map(|other| other.node.router()));
        Engine {
            shared: Arc::new(EngineShared {
                nodes: LocalNodes::new(nodes, None),
                router,
                limits,
                stored_bytes_max,
                chains: update_chains::UpdateChains::default(),
            }),
            request_timeout,
            may_block: false,
        }
    }

    /// An engine without nodes.
    pub(crate) fn of_client(client: RunningClient, request_timeout: Duration) -> Engine {
        let (router, limits) = (client.client.router.clone(), client.limits());
        let stored_bytes_max = client_thread::cluster_limits(&client.client).value_bytes_max;
        let nodes = LocalNodes::new(Vec::new(), Some(client));
        let shared = EngineShared {
            nodes,
            router,
            limits,
            stored_bytes_max,
            chains: update_chains::UpdateChains::default(),
        };
        Engine { shared: Arc::new(shared), request_timeout, may_block: false }
    }

    /// The limits for the size of keys and values.
    pub fn limits(&self) -> Limits {
        self.shared.limits
    }

    /// The timeout of calls that have none of their own.
    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// A handle to the same engine with another [request timeout](Engine::request_timeout).
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// db.with_timeout(std::time::Duration::from_secs(30)).add("visits", 1).await?;
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn with_timeout(&self, timeout: Duration) -> Engine {
        Engine { request_timeout: timeout, ..self.clone() }
    }

    /// A handle to the same engine whose gets and scans also read the store on the caller's thread,
    /// like those of a [`BlockingEngine`](crate::BlockingEngine). That saves two thread switches
    /// for each row that is not in a memtable. But the task blocks during disk reads, regardless of
    /// any timeout, so use it where the data fits in memory. Reads with their own timeout never
    /// block.
    pub fn with_blocking_reads(&self) -> Engine {
        Engine { may_block: true, ..self.clone() }
    }

    /// Returns the keyspace of the keys that begin with `name` and a slash. Keyspaces with
    /// different names share no key: a `/` or `%` in a name is escaped as `%2F` or `%25`.
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> Keyspace {
        Keyspace::new(self.clone(), name.as_ref())
    }

    /// Returns a session with a name that the program chose; see [`Session`].
    pub fn session(&self, name: SessionName) -> Session {
        Session::new(self.clone(), name)
    }

    pub(crate) fn downgrade(&self) -> WeakEngine {
        let Engine { request_timeout, may_block, .. } = *self;
        WeakEngine { shared: Arc::downgrade(&self.shared), request_timeout, may_block }
    }

    /// The first node in this process; `None` for a client without data.
    pub(crate) fn first_node(&self) -> Option<&Node> {
        self.shared.nodes.members().first().map(|member| &member.node)
    }

    /// The cluster's id. A cluster restored from a backup has a different id than the original.
    pub(crate) fn cluster_id(&self) -> u64 {
        match self.shared.nodes.client() {
            Some(client) => client.client.cluster_id as u64,
            None => self.shared.nodes.members()[0].node.cluster_id(),
        }
    }

    /// The first node. On a client without data, fails with `Error::NeedsNode`, which suggests this
    /// `flotilla` `command`.
    pub(crate) fn node(&self, command: &'static str) -> Result<&Node, Error> {
        self.first_node().ok_or(Error::NeedsNode { command: Some(command) })
    }

    /// Runtimes of the engine's own threads.
    pub(crate) fn runtimes(&self) -> &[tokio::runtime::Handle] {
        match self.shared.nodes.client() {
            Some(client) => std::slice::from_ref(&client.runtime),
            None => self.shared.nodes.members()[0].node.handles(),
        }
    }

    /// Announces that the directories and ports of all nodes in this process will be free soon.
    pub(crate) fn announce_end(&self) -> Vec<ShutdownNotice> {
        self.shared.nodes.announce_end()
    }

    /// Declares that the process exits after the shutdown: see
    /// [`Host`](crate::host::Host::ends_with_process).
    pub(crate) fn ends_with_process(&self) {
        self.shared.nodes.members().iter().for_each(|member| member.node.ends_with_process());
    }

    /// Makes a procedure known to the nodes of this engine, or to its client. Fails if its name is invalid or taken.
    pub(crate) fn register(&self, code: ProcedureCode) -> Result<(), String> {
        let nodes = self.shared.nodes.members().iter().map(|member| &member.node.scripts().0);
        let client = self.shared.nodes.client().map(|client| &client.interpreter);
        nodes.chain(client).try_for_each(|interpreter| interpreter.procedures.register(code))
    }

    pub(crate) fn router(&self) -> &Router {
        &self.shared.router
    }

    pub(crate) fn lock_metrics(&self) -> &LockMetrics {
        &self.shared.nodes.lock_metrics
    }

    pub(crate) fn machine_metrics(&self) -> &MachineMetrics {
        &self.shared.nodes.machine_metrics
    }

    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        deadline_after(timeout.unwrap_or(self.request_timeout))
    }

    async fn change(&self, write: Write, deadline: Instant) -> Result<WriteOutcome, Error> {
        outcome_of(self.shared.router.start_shared(Operation::Write(write), deadline).await?)
    }

    /// Validates a key, and copies it into the form used in requests: aliased if it could be
    /// mistaken for a collection page.
    pub(crate) fn copy_key(&self, key: &[u8]) -> Result<Bytes, Error> {
        self.check_key(key)?;
        Ok(pages::alias(Bytes::copy_from_slice(key)))
    }

    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        let (bytes, bytes_max) = (key.len() as u64, self.shared.limits.key_bytes_max);
        if bytes == 0 || bytes > bytes_max {
            return Err(Error::InvalidKey { bytes, bytes_max });
        }
        if pages::is_reserved(key) && (pages::is_alias(key) || self.may_have_pages()) {
            return Err(Error::InvalidArgument(RESERVED.to_owned()));
        }
        Ok(())
    }

    /// False while the cluster stays at a format without collections.
    fn may_have_pages(&self) -> bool {
        self.shared.router.cluster().may_have_format(flotilla_shard::FORMAT_19)
    }

    /// Validates a batch, and converts it to a `Write`.
    pub(crate) fn write_of(&self, batch: WriteBatch, with_results: bool) -> Result<Write, Error> {
        if batch.is_empty() {
            return Err(Error::EmptyBatch);
        }
        self.check_batch(&batch)?;
        Ok(batch.into_write(with_results))
    }

    fn check_batch(&self, batch: &WriteBatch) -> Result<(), Error> {
        for step in &batch.steps {
            step.key().into_iter().try_for_each(|key| self.check_key(key))?;
            match step {
                Step::Row(row) => row.value.iter().try_for_each(|value| self.check_value(value))?,
                Step::DeleteRange(range) => self.check_range(range)?,
                Step::Add(..) | Step::Expire(..) => {}
            }
        }
        for Requirement { key, expect } in &batch.requirements {
            self.check_key(key)?;
            if let Some(Expect::Value(value)) = expect {
                self.check_stored_value(value)?;
            }
        }
        Ok(())
    }

    /// Validates the bounds of a range that is sent to shards. They may be one byte longer than a
    /// key.
    pub(crate) fn check_range(&self, range: &KeyRange) -> Result<(), Error> {
        let bytes = range.start.len().max(range.end.as_ref().map_or(0, Bytes::len)) as u64;
        let bytes_max = self.shared.limits.key_bytes_max;
        if bytes > bytes_max + 1 { Err(Error::InvalidKey { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Validates a value that may be stored already: one in a condition, or in a backup.
    pub(crate) fn check_stored_value(&self, value: &[u8]) -> Result<(), Error> {
        let (bytes, bytes_max) = (value.len() as u64, self.shared.stored_bytes_max);
        if bytes > bytes_max { Err(Error::TooLarge { bytes, bytes_max }) } else { Ok(()) }
    }

    pub(crate) fn check_value(&self, value: &[u8]) -> Result<(), Error> {
        let (bytes, bytes_max) = (value.len() as u64, self.shared.limits.value_bytes_max);
        if bytes > bytes_max {
            return Err(Error::TooLarge { bytes, bytes_max });
        }
        Ok(())
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let members = self.shared.nodes.members();
        let nodes: Vec<NodeId> = members.iter().map(|member| member.node.id()).collect();
        let name = match self.shared.nodes.client() {
            Some(client) => &client.client.cluster_name,
            None => members[0].node.cluster_name(),
        };
        f.debug_struct("Engine")
            .field("cluster_name", &name)
            .field("nodes", &nodes)
            .finish_non_exhaustive()
    }
}
