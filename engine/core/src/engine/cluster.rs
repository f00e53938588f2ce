//! Administration of the cluster: its nodes, manual splits and merges, automatic placement, and comparing replicas.
//!
//! What is absent: the placement plan itself, which the router computes.

use super::Engine;
use crate::cluster_nodes::{ClusterNodes, NodeOrder};
use crate::error::Error;
use crate::node::{Node, PlacementState};
use crate::open_files;
use bytes::Bytes;
use flotilla_router::cluster::handover::{HandoverError, SplitAt};
use flotilla_router::cluster::planner::Hold;
use flotilla_router::cluster::planner::{Layout, LeaderPreference, PlannerInput, Step};
use flotilla_router::cluster::verify::{VerifyError, VerifyProgress, VerifyReport};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::{
    GroupId, HandoverRole, HandoverState, KeyRange, META_GROUP, NodeId, ShardReport,
};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

/// Timeout for collecting the states of all shards.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of concurrent shard state requests.
const SHARD_QUERIES_MAX: usize = 1024;

/// Longest wait for a split or a merge: a large shard under load takes minutes.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// A shard of the cluster. See [`Engine::shards`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterShard {
    /// The shard's id, which is never reused.
    pub id: GroupId,
    /// The shard's key range; empty until a new shard has received its first keys.
    pub range: KeyRange,
    /// The nodes of the replicas that vote.
    pub voters: Vec<NodeId>,
    /// The node that leads the shard, as far as known.
    pub leader: Option<NodeId>,
    /// Estimated number of keys; `None` if the shard has not answered, or before the upgrade to
    /// format 16.
    pub keys_estimate: Option<u64>,
    /// The shard to which this shard is handing over keys.
    pub gives_to: Option<GroupId>,
    /// The shard that is handing over keys to this shard.
    pub takes_from: Option<GroupId>,
}

/// The next steps that the placement planner has planned for the cluster's shards. See
/// [`Engine::placement_plan`](crate::Engine::placement_plan).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementPlan {
    /// True if automatic splits, merges and moves are paused. Node orders are still executed, and
    /// missing replicas are still created.
    pub is_paused: bool,
    /// The next steps, the most urgent first; while paused, those that would follow a resume. Each node takes only a
    /// few at a time, so more may follow.
    pub steps: Vec<PlacementStep>,
    /// The nodes that have been unreachable for longer than
    /// [`Builder::replace_after`](crate::Builder::replace_after).
    pub dead: Vec<NodeId>,
    /// Why only repairs can be planned now; `None` if nothing is missing.
    pub waits_for: Option<String>,
    /// Splits that are due but blocked. Each step's `reason` says what blocks it.
    pub held: Vec<PlacementStep>,
    /// The size above which shards split now; 0 if they do not split by size. It grows with the
    /// data, unless [`Builder::split_bytes`](crate::Builder::split_bytes) is set.
    pub split_bytes: u64,
    /// The nodes that should lead: see [`Engine::prefer_leaders`].
    pub preference: LeaderPreference,
    /// The shards whose leaders are not on a preferred node. Each step's `reason` says why.
    pub led_elsewhere: Vec<PlacementStep>,
    /// The sets of nodes that hold shards together. Empty if shards may be on any nodes, as in small clusters.
    pub cells: Vec<Vec<NodeId>>,
    /// How long neighbours must be small and quiet before they merge: see [`Builder::merge_after`](crate::Builder::merge_after).
    pub merge_after: std::time::Duration,
}

/// One step of a [`PlacementPlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementStep {
    /// The shard; 0 stands for the meta group, which stores the cluster's metadata.
    pub shard: GroupId,
    /// What is done to the shard, as text for operators.
    pub action: String,
    /// The reason for the step, as text for operators.
    pub reason: String,
}

impl Engine {
    /// Lists the nodes of the cluster, with their replicas and the moves still pending. With
    /// several nodes in one process, this is the first node's view.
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
    /// Drains and removes a node before it is shut down for good:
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

    /// Makes sure that the router knows all shards, including those that no node reports. A client
    /// without data knows only the reported shards.
    pub(crate) fn learn_shards(&self) -> Result<(), Error> {
        match self.first_node() {
            Some(node) => node.learn_shards(),
            None if self.shared.nodes.have_stopped() => Err(Error::Shutdown),
            None => Ok(()),
        }
    }

    /// Nodes that joined while this node was absent, and are not in its node list yet.
    pub(crate) fn unknown_callers(&self) -> Vec<NodeId> {
        self.first_node().map_or_else(Vec::new, Node::unknown_callers)
    }

    /// True if the node list shows all of `nodes` as having left the cluster.
    pub(crate) fn has_given_up(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let listed = self.first_node().map_or_else(Vec::new, Node::listed);
        let has_left =
            |id: &NodeId| listed.iter().any(|(node, state)| node == id && state.has_left());
        nodes.iter().all(has_left)
    }

    /// Marks the `lost` nodes as given up for good. Returns the version of the node list with that
    /// change.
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
    /// * [`Error::TooManyOpenFiles`] if the process has too few file descriptors left.
    pub fn listen(&self, address: SocketAddr) -> Result<SocketAddr, Error> {
        let node = self.first_node().ok_or(Error::NeedsNode { command: None })?;
        if self.shared.nodes.members().len() > 1 {
            return Err(Error::Cluster(
                "all nodes of this cluster run in one process, and no other can join them"
                    .to_owned(),
            ));
        }
        let cannot = |error: std::io::Error| {
            let problem = format!("cannot listen for other nodes on {address}: {error}");
            open_files::classify(Error::Options(problem))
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

    /// Lists all shards of the cluster in key order, followed by those without keys. Each shard is
    /// queried separately, so keys that are being handed over may appear twice, or not at all.
    ///
    /// # Errors
    ///
    /// [`Error::Shutdown`] if the engine has ended.
    pub async fn shards(&self) -> Result<Vec<ClusterShard>, Error> {
        self.learn_shards()?;
        let (router, deadline) = (self.router(), Instant::now() + QUERY_TIMEOUT);
        let asked = futures_util::stream::iter(router.known_shards()).map(|known| async move {
            let state = router.shard_state(known.descriptor.group, deadline).await;
            (known, state.ok())
        });
        let answers: Vec<_> = asked.buffer_unordered(SHARD_QUERIES_MAX).collect().await;
        let leaders = match self.shared.nodes.client() {
            Some(client) => client.client.leaders(),
            None => self.node("shard")?.leaders(),
        };
        let shards = answers.into_iter().map(|(known, state)| {
            let leader = leaders.get(&known.descriptor.group).copied();
            ClusterShard::of(known, state, leader)
        });
        let mut shards: Vec<_> = shards.filter(|it| !router.cluster().has_ended(it.id)).collect();
        shards.sort_by_key(|shard| (shard.range.is_empty(), shard.range.start.clone(), shard.id));
        Ok(shards)
    }

    /// Splits a shard so that `key` is the first key of a shard, and returns that shard's id.
    /// Clients are served meanwhile. Does nothing if a shard already begins there.
    ///
    /// A shard of 32 MiB or more splits without copying; of a smaller one the rows from `key` on are
    /// copied. Once the new shard has keys, the split runs to completion even if this future is
    /// dropped, or the node stops.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # use flotilla::{Engine, Error};
    /// async fn split_and_merge(db: &Engine) -> Result<(), Error> {
    ///     let upper = db.split("user:m").await?;
    ///     let lower = db.shards().await?[0].id;
    ///     db.merge(lower, upper).await.map(drop)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if the shard cannot split now, with what to do instead; also if it has not ended after ten
    ///   minutes.
    /// * As [`Engine::get`] for the key, and if the shard has no leader.
    pub async fn split(&self, key: impl AsRef<[u8]>) -> Result<GroupId, Error> {
        self.node("shard split")?;
        self.check_key(key.as_ref())?;
        if flotilla_shard::pages::has_marker(key.as_ref()) {
            let words = "a border must not look like the name of a page: split at a shorter key";
            return Err(Error::InvalidArgument(words.to_owned()));
        }
        let (router, key) = (self.router(), Bytes::copy_from_slice(key.as_ref()));
        let shard = router.shard_of(&key, self.deadline(None)).await?;
        if shard.range.start == key {
            return Ok(shard.group);
        }
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        router.split(shard.group, SplitAt::Key(key), deadline).await.map_err(refused)
    }

    /// Splits `shard` into two halves by bytes, and returns the id of the upper half. Otherwise as
    /// [`Engine::split`].
    ///
    /// # Errors
    ///
    /// As [`Engine::split`].
    pub async fn split_in_halves(&self, shard: GroupId) -> Result<GroupId, Error> {
        self.node("shard split")?;
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        self.router().split(shard, SplitAt::Middle, deadline).await.map_err(refused)
    }

    /// Merges two neighbouring shards, and returns the id of the remaining shard: the one that had
    /// more keys, where a large collection counts as many. Otherwise as [`Engine::split`].
    ///
    /// # Errors
    ///
    /// As [`Engine::split`].
    pub async fn merge(&self, one: GroupId, other: GroupId) -> Result<GroupId, Error> {
        self.node("shard merge")?;
        let (router, soon) = (self.router(), self.deadline(None));
        let rows_of_one = router.rows_to_merge(one, soon).await.map_err(refused)?;
        let rows_of_other = router.rows_to_merge(other, soon).await.map_err(refused)?;
        let (taker, giver) = if rows_of_one >= rows_of_other { (one, other) } else { (other, one) };
        router.merge(giver, taker, Instant::now() + HANDOVER_TIMEOUT).await.map_err(refused)?;
        Ok(taker)
    }

    /// Compares the replicas of all shards while clients are served. A replica that a majority contradicts is rebuilt,
    /// after its rows were saved in the folder `set-aside` of its data directory. Differences also appear in
    /// [`Health::differences`](crate::Health::differences), until a later comparison finds the shard equal.
    ///
    /// The duration depends on [`Builder::verify_bytes_per_second`](crate::Builder::verify_bytes_per_second). Dropping the
    /// future ends the comparison, but not a rebuild that has begun.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if the cluster is not yet upgraded to the data format of this release.
    /// * [`Error::NeedsNode`] on a client without data.
    /// * [`Error::Shutdown`] if the engine has ended.
    ///
    /// Differences and unreachable replicas are not errors: check [`VerifyReport::is_clean`].
    pub async fn verify(&self) -> Result<VerifyReport, Error> {
        self.verify_with(|_| {}).await
    }

    /// As [`Engine::verify`], and calls `on_progress` after every few megabytes.
    ///
    /// # Errors
    ///
    /// As [`Engine::verify`].
    pub async fn verify_with(
        &self,
        mut on_progress: impl FnMut(VerifyProgress) + Send,
    ) -> Result<VerifyReport, Error> {
        let node = self.node("verify")?;
        let rate = node.verify_bytes_per_second;
        self.learn_shards()?;
        let verified = self.router().verify(rate, self.deadline(None), &mut on_progress).await;
        let mut report = verified.map_err(|error| match error {
            VerifyError::Route(error) => error.into(),
            VerifyError::OlderFormat => {
                Error::Cluster(match node.upgrade_status().and_then(|it| it.next_step()) {
                    Some(step) => {
                        format!("replicas are not compared until the upgrade is complete: {step}")
                    }
                    None => error.to_string(),
                })
            }
        })?;
        report.unowned = self.status().unowned;
        if !report.uncompared.is_empty() || !report.unowned.is_empty() {
            let text = format!(
                "could not compare all replicas (shards left out: {}, key ranges without a shard: {})",
                report.uncompared.len(),
                report.unowned.len()
            );
            node.lanes().diagnosis().events.announce(EventKind::Node, None, text);
        }
        Ok(report)
    }

    /// Declares the replica of `shard` on `node` right, where [`Engine::verify`] has found a difference that it cannot decide.
    /// The next comparison sets the rows of all replicas that differ from it aside, and rebuilds them, even if they are the
    /// majority. The decision ends with the finding.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if the shard has no open finding or no voter on `node`, if the meta group cannot be reached, or
    ///   if the cluster is not yet upgraded to the data format of this release.
    /// * [`Error::NeedsNode`] on a client without data.
    pub async fn trust_replica(&self, shard: GroupId, node: NodeId) -> Result<(), Error> {
        self.node("verify")?;
        let trusted = self.router().trust_replica(shard, node).await;
        trusted.map_err(|error| Error::Cluster(error.to_string()))
    }

    /// Says which shards split, merge or move next, and why. Any node can be asked.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if too few nodes respond.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub async fn placement_plan(&self) -> Result<PlacementPlan, Error> {
        let placement_state = self.node("placement")?.placement_state()?;
        PlacementPlan::look(&placement_state, self.deadline(None)).await
    }

    /// Stops automatic splits, merges and moves, and the replacement of nodes that are away: in the whole cluster, and
    /// until [`Engine::resume_placement`], also across restarts. Splits and merges that have begun are completed.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if too few nodes respond, or the cluster is not yet upgraded to the
    ///   data format of this release.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub async fn pause_placement(&self) -> Result<(), Error> {
        self.node("placement")?.placement_state()?.set_paused(true, self.deadline(None)).await
    }

    /// Enables automatic splits, merges and moves. New clusters start with them enabled; clusters
    /// created by earlier releases start paused.
    ///
    /// # Errors
    ///
    /// As [`Engine::pause_placement`].
    pub async fn resume_placement(&self) -> Result<(), Error> {
        self.node("placement")?.placement_state()?.set_paused(false, self.deadline(None)).await
    }

    /// Gathers the leaders in one zone or on one node, or spreads them again. The choice holds for the whole cluster,
    /// also across restarts and while placement is paused. Leaders move after the call has returned. No replica
    /// moves, so a shard without a responding voter on a preferred node is led by another.
    ///
    /// # Errors
    ///
    /// * [`Error::InvalidArgument`] if the zone or node is unknown, or the node is draining or has left.
    /// * Those of [`Engine::pause_placement`].
    pub async fn prefer_leaders(&self, preference: LeaderPreference) -> Result<(), Error> {
        self.node("placement")?.placement_state()?.prefer(preference, self.deadline(None)).await
    }
}

impl ClusterShard {
    fn of(
        known: ShardReport,
        state: Option<HandoverState>,
        leader: Option<NodeId>,
    ) -> ClusterShard {
        let keys_estimate = state.as_ref().map(|state| state.keys_estimate);
        let (report, role) = state.map_or((known, HandoverRole::Idle), |it| (it.report, it.role));
        let (gives_to, takes_from) = match role {
            HandoverRole::Giving(handover) => (Some(handover.taker), None),
            HandoverRole::Taking(handover) => (None, Some(handover.giver.group)),
            HandoverRole::Idle | HandoverRole::Ended => (None, None),
        };
        let descriptor = report.descriptor;
        ClusterShard {
            id: descriptor.group,
            range: descriptor.range,
            voters: descriptor.replicas.iter().map(|voter| voter.node).collect(),
            leader,
            keys_estimate,
            gives_to,
            takes_from,
        }
    }
}

fn refused(error: HandoverError) -> Error {
    match error {
        HandoverError::Route(error) => error.into(),
        refusal => Error::Cluster(refusal.to_string()),
    }
}

impl PlacementPlan {
    /// Computes the placement plan from this node's view of the cluster.
    pub(crate) async fn look(
        placement_state: &PlacementState,
        deadline: Instant,
    ) -> Result<PlacementPlan, Error> {
        let changes = &placement_state.changes;
        changes.await_first_upgrade(deadline).await?;
        let is_paused = placement_state.is_paused(deadline).await?;
        let stored = placement_state.layout(deadline).await?;
        let disputes = changes.router.read_disputes().await;
        let (list, situation) = (changes.known(), placement_state.situation());
        let facts = changes.facts(&list);
        let outlook = situation.outlook(&list, &facts.reachable, !placement_state.is_possible());
        let step = |Step { group, action, reason }: Step| PlacementStep {
            shard: group,
            action: action.describe(&situation.shards[&group]),
            reason: reason.to_string(),
        };
        let waits_for = match outlook.silent().first() {
            _ if !placement_state.is_possible() => {
                Some(flotilla_shard::until_upgraded!("automatic placement waits").to_owned())
            }
            Some(node) => Some(format!("node {node} has not reported its shards yet")),
            None => None,
        };
        let layout =
            stored.map(|it| Layout { cells: outlook.cells(&it.cells), ..it }).unwrap_or_default();
        let steps = outlook
            .steps_around(&layout, &disputes, &situation.size_limits)
            .into_iter()
            .map(step)
            .collect();
        let dead = outlook.dead.iter().copied().collect();
        let held = outlook.held_at(&situation.size_limits).into_iter().map(|(shard, hold)| {
            let action =
                if matches!(hold, Hold::Indivisible(_)) { "split by load" } else { "split" };
            PlacementStep { shard, action: action.to_owned(), reason: hold.to_string() }
        });
        let split_bytes = outlook.policy.split_bytes;
        let (held, Layout { cells, preference }) = (held.collect(), layout);
        Ok(PlacementPlan {
            is_paused,
            steps,
            dead,
            waits_for,
            held,
            split_bytes,
            merge_after: outlook.policy.merge_after,
            led_elsewhere: led_elsewhere(&outlook, &preference),
            preference,
            cells,
        })
    }
}

/// The shards that do not meet the `preference`. The planner has no steps for them, because each
/// leader hands its shards over by itself.
fn led_elsewhere(outlook: &PlannerInput<'_>, preference: &LeaderPreference) -> Vec<PlacementStep> {
    if *preference == LeaderPreference::None {
        return Vec::new();
    }
    let view = outlook.view;
    let ready: BTreeSet<NodeId> =
        view.nodes.usable().filter(|it| view.reachable.contains(it)).collect();
    let is_preferred = |node: &NodeId| preference.names(*node, &outlook.figures.nodes);
    let step = |(shard, report): (&GroupId, &ShardReport)| {
        let leader =
            outlook.leaders.get(shard).filter(|it| *shard != META_GROUP && !is_preferred(it))?;
        let preferred: Vec<NodeId> =
            report.members.voters.iter().map(|it| it.node).filter(is_preferred).collect();
        let reason = if preferred.is_empty() {
            "no preferred node has a voter, and replicas do not move for a preference"
        } else if preferred.iter().any(|node| ready.contains(node)) {
            "leaders hand over once a preferred node is steady and up to date, unless raft.balance_leaders is off"
        } else {
            "the preferred nodes with a voter are away or draining"
        };
        let action = format!("move the leadership from node {leader} to a preferred node");
        Some(PlacementStep { shard: *shard, action, reason: reason.to_owned() })
    };
    view.shards.iter().filter_map(step).collect()
}
