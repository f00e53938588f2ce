//! Starts engines: a single node, several nodes in one process, or one node of a cluster.
//!
//! Options that contradict each other are refused here, before anything is written. Contradictions to the
//! directory or to other nodes are refused when the node starts.

use crate::background::{Drivers, on_own_thread};
use crate::backup::file::discarded_rows::DiscardedRowsFolder;
use crate::config::bounds::budget_bytes_min;
use crate::config::builder::Builder;
use crate::config::check::refuse;
use crate::config::credentials;
use crate::config::memory_sizes::Sizes;
use crate::config::node_options::{Network, NodeOptions, default_lanes};
use crate::config::temporary::TemporaryDirectory;
use crate::data::directory::JOURNAL;
use crate::data::owner::{Owner, has_cluster};
use crate::engine::{Engine, LocalNode};
use crate::error::Error;
use crate::identity::takeover;
use crate::node::Node;
use crate::open_files;
use crate::options::Limits;
use crate::splits::{check_splits, even_splits};
use flotilla_router::transport::LocalNetwork;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::NodeId;
use prometheus::Registry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// File descriptors for a node's lock, store, port, folders and new segments.
const FILES_PER_NODE: usize = 10;

/// File descriptors that the runtime of a lane opens.
const FILES_PER_LANE: usize = 4;

impl Builder {
    /// Starts the engine. A new cluster is created once all its nodes have been started; a node of an
    /// existing one serves requests as soon as its shards have leaders.
    ///
    /// Dropping the future does not cancel the start.
    ///
    /// # Errors
    ///
    /// * [`Error::Options`] if options are invalid or contradict each other.
    /// * [`Error::DirectoryInUse`] if another engine uses the directory.
    /// * [`Error::Directory`] if the directory belongs to another node or cluster.
    /// * [`Error::Cluster`] if the other nodes refuse this one.
    /// * [`Error::DataLost`] if data cannot be read and no other replica has it.
    /// * [`Error::Storage`] and [`Error::Corrupt`] if the disk fails or its data is damaged.
    /// * [`Error::TooManyOpenFiles`] if the process has too few file descriptors left.
    pub async fn start(self) -> Result<Engine, Error> {
        open_files::check_spare_files()?;
        self.start_engine().await.map_err(open_files::classify)
    }

    async fn start_engine(mut self) -> Result<Engine, Error> {
        self.options.directory = absolute(&self.options.directory)?;
        let limits = self.complete()?;
        self.check(limits)?;
        let stored_bytes_max = self.options.value_bytes_max;
        let (request_timeout, has_servers) = (self.request_timeout, self.has_servers);
        self = self.procedure::<crate::replicated::Append>();
        let procedures = std::mem::take(&mut self.procedures);
        for code in &procedures {
            let unfit = |why| Error::Options(format!("the procedure `{}`: {why}", code.name));
            code.check(&procedures).map_err(unfit)?;
        }
        // Runs on its own thread: it may block while a previous engine releases the port.
        let start = move || async move { start_nodes(self.nodes()?, limits).await };
        let members = on_own_thread("flotilla-start", Drivers::TimersAndSockets, start).await??;
        let engine = Engine::new(members, limits, stored_bytes_max, request_timeout);
        procedures
            .into_iter()
            .try_for_each(|code| engine.register(code))
            .map_err(Error::Options)?;
        if !has_servers {
            engine.report_status();
        }
        Ok(engine)
    }

    /// Fills in the options that depend on other options or on the machine. Returns the limits for clients.
    pub(crate) fn complete(&mut self) -> Result<Limits, Error> {
        match (self.shards, &self.options.split_keys) {
            (Some(_), Some(_)) => return refuse("give either shards or split_at, not both"),
            (Some(shards), None) => self.options.split_keys = Some(even_splits(shards)?),
            (None, Some(keys)) => check_splits(keys)?,
            (None, None) => {}
        }
        if let Some(folder) = &self.certs {
            let cluster = &self.options.cluster_name;
            let loaded = credentials::certificates(folder, cluster, self.permits_plain);
            self.options.tls = loaded.map_err(Error::Options)?;
        }
        let replicas = usize::try_from(self.replicas.unwrap_or(1)).unwrap_or(usize::MAX);
        self.options.lanes = self.lanes.unwrap_or_else(|| default_lanes(replicas));
        self.set_sizes(Sizes::here(replicas));
        let limits = self.limits(replicas);
        self.options.bound_memory(replicas, limits)?;
        Ok(limits)
    }

    /// Sets the memory sizes of a node's parts: the configured values, or else those of `sizes`.
    fn set_sizes(&mut self, sizes: Sizes) {
        let options = &mut self.options;
        // Even on a small machine the budget must fit the largest values.
        let budget_bytes = sizes.budget_bytes.max(budget_bytes_min(options.value_bytes_max));
        options.budget_bytes = self.budget_bytes.unwrap_or(budget_bytes);
        options.memtable_bytes =
            self.memtable_bytes.filter(|bytes| *bytes > 0).unwrap_or(sizes.memtable_bytes);
        options.merged_memtable_bytes =
            self.merged_memtable_bytes.unwrap_or(sizes.merged_memtable_bytes);
        let cache_bytes = usize::try_from(sizes.cache_bytes).unwrap_or(usize::MAX);
        options.cache_bytes = self.cache_bytes.unwrap_or(cache_bytes);
    }

    /// The options of each node of this process.
    fn nodes(mut self) -> Result<Vec<NodeOptions>, Error> {
        if self.is_temporary {
            let created = TemporaryDirectory::create(&self.options.directory)?;
            self.options.temporary = Some(Arc::new(created));
        }
        // Only a node that completed its bootstrap has a journal.
        let has_journal = |directory: &Path| directory.join(JOURNAL).exists();
        let folder = |id: u64| self.options.directory.join(format!("node-{id}"));
        let count = self.replicas.unwrap_or(1);
        if count == 1 {
            if has_journal(&folder(1)) {
                return self
                    .misfit("it holds several replicas; start as many as were there before");
            }
            self.options.node_id = self.own_id()?;
            self.options.network = self.network()?;
            return Ok(vec![self.options]);
        }
        if has_journal(&self.options.directory) {
            return self.misfit("it holds a single node; open it without replicas");
        }
        if has_journal(&folder(count + 1)) {
            return self.misfit("it holds more replicas; start as many as were there before");
        }
        let network = LocalNetwork::new();
        let node = |id| NodeOptions {
            node_id: NodeId(id),
            directory: folder(id),
            network: Network::Local(network.clone()),
            cluster_name: self.options.cluster_name.clone(),
            split_keys: self.options.split_keys.clone(),
            zone: self.options.zone.clone(),
            announced: None,
            founders: Vec::new(),
            tls: Tls::default(),
            alone: None,
            temporary: self.options.temporary.clone(),
            ..self.options
        };
        Ok((1..=count).map(node).collect())
    }

    /// The node id that was configured, or else the one stored in the directory.
    fn own_id(&self) -> Result<NodeId, Error> {
        let owner = Owner::of(&self.options.directory)?;
        if !self.options.founders.is_empty() {
            if self.node_id.is_some() && !has_cluster(&self.options.directory)? {
                return refuse("with founders a node finds its id by itself: leave out node_id");
            }
        } else if !self.join.is_empty() {
            match owner {
                Some(owner) if owner.was_always_alone => {
                    return self.misfit(
                        "it belongs to a cluster of its own: a node that joins another one needs an empty \
                         directory",
                    );
                }
                None if self.node_id.is_some() => {
                    return refuse(
                        "a node that joins a cluster gets its id there: leave out node_id",
                    );
                }
                _ => {}
            }
        }
        let id = self.node_id.map(NodeId).or(owner.map(|owner| owner.node));
        Ok(id.unwrap_or(NodeId(1)))
    }

    fn network(&mut self) -> Result<Network, Error> {
        if self.peers.is_empty() && self.listener.is_none() && self.listen.is_none() {
            return Ok(Network::Alone);
        }
        let listener = match (self.listener.take(), self.listen) {
            (Some(listener), _) => listener,
            (None, Some(address)) => {
                takeover::bind(&self.options.directory, address).map_err(|error| {
                    Error::Options(format!("cannot listen for peers on {address}: {error}"))
                })?
            }
            (None, None) => return refuse("a node with peers must listen for them: give listen"),
        };
        if self.peers.is_empty() {
            return Ok(Network::Open { listener, join: std::mem::take(&mut self.join) });
        }
        let peers = std::mem::take(&mut self.peers);
        let peers = peers.into_iter().map(|(id, address)| (NodeId(id), address)).collect();
        Ok(Network::Tcp { listener, peers })
    }

    fn misfit<T>(&self, problem: &str) -> Result<T, Error> {
        let directory = self.options.directory.clone();
        Err(Error::Directory { directory, problem: problem.to_owned() })
    }
}

/// Makes the path absolute, in case the program changes its current directory.
fn absolute(directory: &Path) -> Result<PathBuf, Error> {
    // An empty path usually comes from an unset variable, and would put the data in the current
    // directory.
    if directory.as_os_str().is_empty() {
        return refuse(
            "the path of the data directory is empty: name a directory, \".\" for the current one, or use \
             Engine::temporary() in a test",
        );
    }
    std::path::absolute(directory).map_err(|error| {
        Error::Storage(format!(
            "the data directory {} is relative, and the current directory is gone: {error}",
            directory.display()
        ))
    })
}

/// About how many files a node keeps open after its start, without connections.
fn files_needed(options: &NodeOptions) -> usize {
    let segments = std::fs::read_dir(options.directory.join(JOURNAL)).map_or(0, Iterator::count);
    FILES_PER_NODE + FILES_PER_LANE * options.lanes + segments
}

/// Starts all nodes of this process. Several nodes start together, since they elect each other.
async fn start_nodes(all: Vec<NodeOptions>, limits: Limits) -> Result<Vec<LocalNode>, Error> {
    // Before any journal is opened: that adds a segment, so each failed start would need more than the last.
    open_files::check_room_for(all.iter().map(files_needed).sum())?;
    let registries: Vec<Registry> = all.iter().map(|_| Registry::new()).collect();
    let mut starts: Vec<_> = all.into_iter().zip(registries.iter().cloned()).collect();
    let nodes = if starts.len() == 1 {
        let (options, registry) = starts.remove(0);
        vec![Node::start(options, limits, registry, DiscardedRowsFolder::writer).await?]
    } else {
        Node::start_together(starts, limits, DiscardedRowsFolder::writer).await?
    };
    let members = nodes.into_iter().zip(registries);
    Ok(members.map(|(node, registry)| LocalNode { node, registry }).collect())
}
