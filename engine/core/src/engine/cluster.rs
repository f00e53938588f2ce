//! The cluster's nodes: listed, changed, and given a peer port.

use super::Engine;
use crate::backup_file::create;
use crate::backup_file::source::CutSource;
use crate::backup_file::{BackupError, BackupFile, BackupOptions, BackupStream};
use crate::cluster_nodes::{ClusterNodes, NodeOrder};
use crate::error::Error;
use crate::node::Node;
use flotilla_shard::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a backup looks for a moment at which all shards hold still. The admin port closes connections
/// after half a minute without data: the reason of a failure must arrive before.
/// A shard that takes longer for a read has no majority.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

const MOMENT_TIMEOUT: Duration = Duration::from_secs(20);

impl Engine {
    /// Lists the nodes of the cluster, with their replicas and what is left to move. With several nodes in
    /// one process: as the first one sees them.
    ///
    /// # Errors
    ///
    /// [`Error::Shutdown`] if the engine has ended.
    pub async fn nodes(&self) -> Result<ClusterNodes, Error> {
        if let Some(client) = self.shared.nodes.client() {
            return match self.shared.nodes.have_stopped() {
                true => Err(Error::Shutdown),
                false => ClusterNodes::of_client(&client.client),
            };
        }
        let node = self.node("node")?;
        Ok(ClusterNodes::look(&node.node_changes()?, &node.leaders()).await)
    }

    /// Executes an operator's order about the nodes of the cluster, on any of them. Returns once the order is
    /// stored. Replicas move afterwards, in the background, also if this node stops: [`Engine::nodes`] shows
    /// how many are left.
    ///
    /// # Examples
    ///
    /// Makes a node superfluous, before it is shut down for good:
    ///
    /// ```no_run
    /// # use flotilla_engine as flotilla;
    /// # use flotilla::{Engine, Error, NodeId, NodeOrder};
    /// # use std::time::Duration;
    /// async fn retire(db: &Engine, node: NodeId) -> Result<(), Error> {
    ///     let mut nodes = db.order_node(NodeOrder::Drain(node)).await?;
    ///     while nodes.nodes.iter().any(|listed| listed.id == node && listed.left_to_move > 0) {
    ///         tokio::time::sleep(Duration::from_secs(1)).await;
    ///         nodes = db.nodes().await?;
    ///     }
    ///     db.order_node(NodeOrder::Remove(node)).await.map(drop)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if the order is refused, with what to do instead, or if too few nodes respond.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub async fn order_node(&self, order: NodeOrder) -> Result<ClusterNodes, Error> {
        let node = self.node("node")?;
        let deadline = self.deadline(None);
        ClusterNodes::order(&node.node_changes()?, &node.leaders(), order, deadline).await
    }

    /// Has the router know all shards, also those of which no node reports anything. A client has only the reports.
    pub(crate) fn learn_shards(&self) -> Result<(), Error> {
        match self.first_node() {
            Some(node) => node.learn_shards(),
            None if self.shared.nodes.have_stopped() => Err(Error::Shutdown),
            None => Ok(()),
        }
    }

    /// Nodes that have joined without this one, and that it does not know yet.
    pub(crate) fn unknown_callers(&self) -> Vec<NodeId> {
        self.first_node().map_or_else(Vec::new, Node::unknown_callers)
    }

    /// True if the list of nodes has all of these as given up.
    pub(crate) fn has_given_up(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let listed = self.first_node().map_or_else(Vec::new, Node::listed);
        let has_left =
            |id: &NodeId| listed.iter().any(|(node, state)| node == id && state.has_left());
        nodes.iter().all(has_left)
    }

    /// Gives up these nodes for good. Returns the version of the list that says so.
    pub(crate) async fn give_up(
        &self,
        lost: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let changes = self.node("recover")?.node_changes()?;
        let known = changes.known();
        let list =
            changes.change(deadline, |list, facts| list.give_up(lost, facts, &known)).await?;
        Ok(list.version)
    }

    /// Begins a backup of all keys as of one moment, which lies between this call and its return. Writes wait
    /// for some milliseconds. See [`backup`](crate::backup) for reading and restoring it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use flotilla_engine as flotilla;
    /// use std::io::Write;
    ///
    /// async fn back_up(db: &flotilla::Engine) -> Result<(), Box<dyn std::error::Error>> {
    ///     let mut file = std::fs::File::create("keys.backup")?;
    ///     let mut stream = db.backup().await?;
    ///     while let Some(bytes) = stream.next().await? {
    ///         file.write_all(&bytes)?;
    ///     }
    ///     Ok(file.sync_all()?)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`BackupError::Moment`] if shards have no leader, change it again and again, or run on nodes of an older
    /// release.
    pub async fn backup(&self) -> Result<BackupStream, BackupError> {
        Ok(BackupStream::start(self.take_cut().await?)?)
    }

    /// Writes a backup of all keys as of one moment into the file `target`, or into the folder `target`. In a
    /// folder, it has only what changed since the last one, where that is possible; see
    /// [`backup`](crate::backup).
    ///
    /// # Errors
    ///
    /// As [`Engine::backup`], and those of the file.
    pub async fn backup_to(
        &self,
        target: impl AsRef<Path>,
        options: BackupOptions,
    ) -> Result<BackupFile, BackupError> {
        let (mut source, target) = (self.take_cut().await?, target.as_ref().to_owned());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            // The caller may have gone; then the file is complete all the same.
            let _ = sender.send(create(&mut source, &target, options, &mut |_| {}));
        })?;
        let ended = |_| BackupError::Unstored("its thread has ended".to_owned());
        receiver.await.map_err(ended)?
    }

    /// The first node. Backups contain the users of the cluster, which a client does not get.
    pub(crate) fn node_for_backups(&self) -> Result<&Node, BackupError> {
        self.node("backup").map_err(|error| BackupError::Refused(error.to_string()))
    }

    /// Keeps the rows of all shards as of one moment.
    pub(crate) async fn take_cut(&self) -> Result<CutSource, BackupError> {
        self.take_cut_of(None, MOMENT_TIMEOUT).await
    }

    /// As [`Engine::take_cut`], without the shards that have no majority.
    pub(crate) async fn take_partial_cut(&self) -> Result<CutSource, BackupError> {
        let node = self.node_for_backups()?;
        node.learn_shards().map_err(|error| BackupError::Node(error.to_string()))?;
        let answering = node.router().answering_shards(Instant::now() + ANSWER_TIMEOUT).await?;
        if answering.is_empty() {
            let text = "no shard has a majority: start more nodes, or read the data directory of one (--data-dir)";
            return Err(BackupError::Refused(text.to_owned()));
        }
        self.take_cut_of(Some(&answering), MOMENT_TIMEOUT).await
    }

    /// As [`Engine::take_cut`], without the shards that are not among the `remaining` ones.
    pub(crate) async fn take_cut_of(
        &self,
        remaining: Option<&BTreeSet<GroupId>>,
        timeout: Duration,
    ) -> Result<CutSource, BackupError> {
        let node = self.node_for_backups()?;
        let (cluster, deadline) =
            ((node.cluster_id(), node.cluster_name()), Instant::now() + timeout);
        Ok(CutSource::begin(node.router(), cluster, remaining, deadline).await?)
    }

    /// Opens the peer port of a node that was started without one, so that other nodes can join: a program
    /// with a single replica grows to three without a restart. Returns the address, with the port that was
    /// chosen for port 0. Other nodes must be able to reach it. Give it to [`Builder::listen`] from the next
    /// start on.
    ///
    /// [`Builder::listen`]: crate::Builder::listen
    ///
    /// # Errors
    ///
    /// * [`Error::Options`] if the address cannot be used.
    /// * [`Error::Cluster`] if the node has a peer port already, or shares the process with others.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub fn listen(&self, address: SocketAddr) -> Result<SocketAddr, Error> {
        let node = self.first_node().ok_or(Error::NeedsNode { command: None })?;
        if self.shared.nodes.members().len() > 1 {
            return Err(Error::Cluster(
                "all nodes of this cluster run in one process, and no other can join them"
                    .to_owned(),
            ));
        }
        let cannot = |error: std::io::Error| {
            Error::Options(format!("cannot listen for other nodes on {address}: {error}"))
        };
        if address.ip().is_unspecified() {
            return Err(Error::Options(format!(
                "other nodes cannot connect to {address}: name the address at which they reach this one"
            )));
        }
        let listener = TcpListener::bind(address).map_err(cannot)?;
        let bound = listener.local_addr().map_err(cannot)?;
        node.listen(listener)?;
        Ok(bound)
    }
}
