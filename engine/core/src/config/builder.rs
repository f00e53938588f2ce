//! The [`Builder`] of an engine. The options of a single node are in `node_options`, the start is in `crate::start`.

use super::node_options::NodeOptions;
use super::procedure_code::ProcedureCode;
use crate::options::REQUEST_TIMEOUT;
use bytes::Bytes;
use flotilla_shard::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Configures an [`Engine`](crate::Engine) and starts it.
///
/// Each method states its default. Nothing happens before [`Builder::start`], which also checks the
/// options.
///
/// # Examples
///
/// Three replicas in one process, each with its own subdirectory and thread, and four shards for text keys:
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let directory = tempfile::tempdir().unwrap();
/// let builder = flotilla::Engine::builder(directory.path()).replicas(3);
/// let db = builder.split_at(["g", "n", "t"]).start().await?;
/// db.put("key", "value").await?;
/// assert_eq!(db.statuses().len(), 3);
/// # db.shutdown().await
/// # }).unwrap();
/// ```
///
/// One node of a cluster of three:
///
/// ```no_run
/// # use flotilla_engine as flotilla;
/// # async fn start() -> Result<(), flotilla::Error> {
/// let db = flotilla::Engine::builder("/var/lib/flotilla")
///     .node_id(1)
///     .listen("10.0.0.1:7400".parse().expect("an address"))
///     .peers([(1, "10.0.0.1:7400"), (2, "10.0.0.2:7400"), (3, "10.0.0.3:7400")])
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "nothing happens before start()"]
pub struct Builder {
    /// The node options that have no field of their own in `Builder`. Their setters are in
    /// [`super::node_options`].
    pub(crate) options: NodeOptions,
    pub(crate) replicas: Option<u64>,
    pub(crate) node_id: Option<u64>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) listener: Option<TcpListener>,
    pub(crate) peers: BTreeMap<u64, String>,
    pub(crate) join: Vec<String>,
    pub(crate) certs: Option<PathBuf>,
    pub(crate) permits_plain: bool,
    /// The id of a node that `peers` was given twice, if any.
    pub(crate) peer_twice: Option<u64>,
    pub(crate) shards: Option<u32>,
    pub(crate) lanes: Option<usize>,
    pub(crate) request_timeout: Duration,
    pub(crate) budget_bytes: Option<u64>,
    pub(crate) memtable_bytes: Option<u64>,
    pub(crate) merged_memtable_bytes: Option<u64>,
    pub(crate) cache_bytes: Option<usize>,
    pub(crate) is_value_bytes_max_set: bool,
    /// The directory is created at the start, and removed when the engine ends.
    pub(crate) is_temporary: bool,
    pub(crate) procedures: Vec<ProcedureCode>,
    /// True if an admin server will report the status, once the whole process serves.
    pub(crate) has_servers: bool,
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("directory", &self.options.directory)
            .finish_non_exhaustive()
    }
}

impl Builder {
    pub(crate) fn new(directory: &Path) -> Builder {
        Builder {
            options: NodeOptions::new(NodeId(1), directory.to_owned()),
            replicas: None,
            node_id: None,
            listen: None,
            listener: None,
            peers: BTreeMap::new(),
            join: Vec::new(),
            certs: None,
            permits_plain: false,
            peer_twice: None,
            shards: None,
            lanes: None,
            request_timeout: REQUEST_TIMEOUT,
            budget_bytes: None,
            memtable_bytes: None,
            merged_memtable_bytes: None,
            cache_bytes: None,
            is_value_bytes_max_set: false,
            is_temporary: false,
            procedures: Vec::new(),
            has_servers: false,
        }
    }

    /// Runs this many nodes in this process, from 1 to 9, each in a subdirectory `node-1`, `node-2`, … They
    /// exchange messages in memory, and each has its own journal. Default: one node, in the directory
    /// itself.
    pub fn replicas(mut self, replicas: u64) -> Builder {
        self.replicas = Some(replicas);
        self
    }

    /// Sets the id of this node in its cluster, from 1. Default: the id stored in the data
    /// directory, and 1 for a new cluster.
    pub fn node_id(mut self, node_id: u64) -> Builder {
        self.node_id = Some(node_id);
        self
    }

    /// Sets the address on which to listen for the other nodes. Default: no sockets.
    pub fn listen(mut self, address: SocketAddr) -> Builder {
        self.listen = Some(address);
        self
    }

    /// Listens for the other nodes on a socket that is already bound, instead of [`Builder::listen`].
    pub fn peer_listener(mut self, listener: TcpListener) -> Builder {
        self.listener = Some(listener);
        self
    }

    /// Joins an existing cluster if the directory is empty. `members` has peer addresses
    /// (`host:port`) of any of its nodes, which are tried in turn. The cluster assigns the node its
    /// id and its share of the replicas. Needs [`Builder::listen`] or [`Builder::peer_listener`].
    /// Has no effect on a directory that already belongs to a cluster, so a program can start the
    /// same way every time. Default: none.
    pub fn join<A: Into<String>>(mut self, members: impl IntoIterator<Item = A>) -> Builder {
        self.join = members.into_iter().map(Into::into).collect();
        self
    }

    /// Lists the peer addresses (`host:port`) of the nodes that create the cluster, so that all nodes, also later ones,
    /// can start with the same options. Instead of [`Builder::peers`] and [`Builder::node_id`]. Default: none.
    ///
    /// With an empty directory, a listed node founds the cluster together with the other founders;
    /// their ids follow from the list order. Any other node joins, as does a founder if the cluster
    /// already exists. An earlier node with the same address is then given up, as soon as its
    /// shards can do without it. A node finds itself in the list by the address of
    /// [`Builder::announce`], or else by its listen address. [`Builder::join`] may name further
    /// members.
    pub fn founders<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Builder {
        self.options.founders = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the address (`host:port`) under which other nodes reach this one, such as a name that stays when its IP
    /// address changes. Not with [`Builder::peers`]. Default: the address on which it listens.
    pub fn announce(mut self, address: impl Into<String>) -> Builder {
        self.options.announced = Some(address.into());
        self
    }

    /// Encrypts the connections to the other nodes with TLS, and accepts only nodes of the same
    /// cluster. `folder` has this node's certificate `tls.crt`, its key `tls.key`, and `ca.crt`
    /// with the trusted certificate authorities; `flotilla cert` creates them. Renewed files are
    /// reloaded while the engine runs. Default: plain text.
    pub fn certs(mut self, folder: impl Into<PathBuf>) -> Builder {
        self.certs = Some(folder.into());
        self
    }

    /// Accepts plain text connections in addition to TLS ([`Builder::certs`]), and falls back to
    /// plain text. To move a running cluster to TLS, do one rolling restart with this option and
    /// another without it. Default: false.
    pub fn permit_plain(mut self, permit: bool) -> Builder {
        self.permits_plain = permit;
        self
    }

    /// Lists all nodes of the cluster, this one included, with their addresses (`host:port`). All nodes
    /// need the same list. Default: none, a single node.
    pub fn peers<A: Into<String>>(mut self, peers: impl IntoIterator<Item = (u64, A)>) -> Builder {
        for (node, address) in peers {
            if self.peers.insert(node, address.into()).is_some() {
                self.peer_twice = Some(node);
            }
        }
        self
    }

    /// Divides a new cluster into this many shards, evenly by the first two bytes of the keys. For an
    /// existing cluster the number must be that of its creation. Default: as created; a new cluster gets
    /// one shard.
    ///
    /// This suits keys that begin with random bytes. Text uses few of the 256 values of a byte: of eight
    /// shards, one would hold all keys that begin with a small letter. Use [`Builder::split_at`] for such
    /// keys, or leave it to the cluster: shards split by themselves when they grow or get busy.
    pub fn shards(mut self, shards: u32) -> Builder {
        self.shards = Some(shards);
        self
    }

    /// Divides a new cluster into shards that begin at these keys, in ascending order. For an existing
    /// cluster the keys must be those of its creation. Default: as created; a new cluster gets one shard.
    pub fn split_at<K: Into<Bytes>>(mut self, keys: impl IntoIterator<Item = K>) -> Builder {
        self.options.split_keys = Some(keys.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the number of threads per node that run shards. Default: half of the processor's cores, divided
    /// among the nodes of this process, and at least one.
    pub fn lanes(mut self, lanes: usize) -> Builder {
        self.lanes = Some(lanes);
        self
    }

    /// Sets the timeout of calls that do not set their own timeout. Default: 5 seconds.
    pub fn request_timeout(mut self, timeout: Duration) -> Builder {
        self.request_timeout = timeout;
        self
    }

    /// Sets the memory for requests in flight. Calls beyond it wait for their turn. Default: 128 MiB, or an eighth
    /// of the memory that each node of this process may use, if that is less.
    pub fn budget_bytes(mut self, bytes: u64) -> Builder {
        self.budget_bytes = Some(bytes);
        self
    }

    /// Sets the size of the memtables at which a checkpoint merges them into the store. 0, the
    /// default, means 1/32 of each node's share of the memory that this process may use, clamped to
    /// between 64 and 256 MiB, but at most an eighth of that share.
    pub fn memtable_bytes(mut self, bytes: u64) -> Builder {
        self.memtable_bytes = Some(bytes);
        self
    }

    /// Keeps merged memtables in memory for reads until the next merge, up to this size. Default: 64 MiB, or a
    /// sixteenth of the memory if that is less.
    pub fn merged_memtable_bytes(mut self, bytes: u64) -> Builder {
        self.merged_memtable_bytes = Some(bytes);
        self
    }

    /// Sets the size of the store's cache. Default: 128 MiB, or an eighth of the memory if that is less.
    pub fn cache_bytes(mut self, bytes: usize) -> Builder {
        self.cache_bytes = Some(bytes);
        self
    }
}
