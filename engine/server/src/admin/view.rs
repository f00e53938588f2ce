//! The JSON of `/status` and `/readyz`: plain data, written and read.
//!
//! The names and shapes of `node_id`, `cluster` and `shards` are stable for scripts. Fields may be
//! added; readers skip unknown ones.

use std::collections::BTreeSet;

use flotilla_shard::ShardStatus;
use serde::{Deserialize, Serialize};

use flotilla_engine::splits::escape_range;
use flotilla_engine::{MemberState, Status};

/// A node with more unapplied committed entries than this on some shard is not ready. Under load a
/// healthy replica is always a few entries behind; a restarted one replays far more.
pub const READY_LAG_ENTRIES_MAX: u64 = 1000;

/// One node: the body of `/status` without `health`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// The node that responds.
    pub node_id: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The shards with a replica on this node, by group.
    pub shards: Vec<ShardView>,
    /// The version of the binary.
    #[serde(default)]
    pub version: String,
    /// All nodes of the cluster as this one sees them, by id. Nodes that have left are listed only
    /// while shards still count on their replicas.
    #[serde(default)]
    pub nodes: Vec<PeerView>,
    /// Nodes that were lost or removed, and never return.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<u64>,
    /// The nodes of each shard's replicas, by group.
    #[serde(default)]
    pub placement: Vec<PlacementView>,
    /// Shards without a replica on this node, for which it cannot reach a quorum of the voters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached: Vec<PlacementView>,
    /// Key ranges for which the node knows no shard, as text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unowned: Vec<String>,
    /// Groups whose local replica lost journal content: it neither votes nor acknowledges.
    #[serde(default)]
    pub suspect: Vec<u64>,
    /// Groups whose local rows are lost or unreadable. The replica votes and acknowledges, and
    /// waits for a snapshot from its leader.
    #[serde(default)]
    pub damaged: Vec<u64>,
    /// Groups whose local rows are being replaced by a snapshot at this moment.
    #[serde(default)]
    pub installing: Vec<u64>,
    /// Groups that this node leads with a lease: reads need no other replica.
    #[serde(default)]
    pub leased: Vec<u64>,
    /// Recommendations to the operator, a sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<String>,
}

/// One shard as its local replica sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardView {
    /// The shard's Raft group.
    pub group: u64,
    /// The shard's first key, in hex.
    pub start: String,
    /// The exclusive end of the key range, in hex; empty for the last shard.
    pub end: String,
    /// Version of the shard's descriptor.
    pub epoch: EpochView,
    /// `leader`, `follower` or `candidate`.
    pub role: String,
    /// The node that leads; `null` when unknown.
    pub leader: Option<u64>,
    /// The term.
    pub term: u64,
    /// The last entry of the local log.
    pub last_index: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this replica has applied.
    pub applied_index: u64,
    /// Estimated number of keys in the shard.
    pub keys_estimate: u64,
}

/// A shard's epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochView {
    /// Grows when the range changes.
    pub version: u64,
    /// Grows when the members change.
    pub conf_version: u64,
}

/// One node of the cluster, as seen by the reporting node. It may be the reporting node itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    /// The node.
    pub node_id: u64,
    /// True if this entry is the reporting node itself, or a node to which the reporting node is
    /// connected.
    pub connected: bool,
    /// `joining`, `draining`, `lost` or `removed`; `None` for a member that is to stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
}

/// Where a shard's replicas are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementView {
    /// The group.
    pub group: u64,
    /// The nodes of the shard's replicas, ascending.
    pub nodes: Vec<u64>,
}

impl NodeView {
    /// The view of a node whose engine does not run yet.
    pub fn unborn(node_id: u64, cluster: &str) -> NodeView {
        NodeView::new(node_id, cluster, &[], &BTreeSet::new())
    }

    /// The view of a running engine.
    pub fn of(status: &Status) -> NodeView {
        let connected = status.connected.iter().map(|node| node.0).collect();
        let mut view =
            NodeView::new(status.node_id.0, &status.cluster_name, &status.shards, &connected);
        for (node, state) in &status.nodes {
            let (node_id, has_left) = (node.0, state.has_left());
            if has_left {
                view.left.push(node_id);
            }
            let state = (*state != MemberState::Member).then(|| state.as_str().to_owned());
            match view.nodes.binary_search_by_key(&node_id, |peer| peer.node_id) {
                Ok(at) => view.nodes[at].state = state,
                Err(at) if !has_left => {
                    let connected = connected.contains(&node_id);
                    view.nodes.insert(at, PeerView { node_id, connected, state });
                }
                Err(_) => {}
            }
        }
        view.unowned = status.unowned.iter().map(escape_range).collect();
        for (group, voters) in &status.unreached {
            let mut nodes: Vec<u64> = voters.iter().map(|node| node.0).collect();
            nodes.sort_unstable();
            view.unreached.push(PlacementView { group: group.0, nodes });
        }
        NodeView { hints: status.hints(), ..view }
    }

    /// Builds the view of a node; `connected` are the peers it is connected to.
    pub fn new(
        node_id: u64,
        cluster: &str,
        statuses: &[ShardStatus],
        connected: &BTreeSet<u64>,
    ) -> NodeView {
        let mut statuses: Vec<&ShardStatus> = statuses.iter().collect();
        statuses.sort_unstable_by_key(|status| status.group.0);

        let placement: Vec<PlacementView> = statuses
            .iter()
            .map(|status| {
                let mut nodes: Vec<u64> = status.nodes.iter().map(|node| node.0).collect();
                nodes.sort_unstable();
                PlacementView { group: status.group.0, nodes }
            })
            .collect();
        let mut nodes: BTreeSet<u64> =
            placement.iter().flat_map(|shard| shard.nodes.iter().copied()).collect();
        nodes.insert(node_id);
        let peer = |id: u64| PeerView {
            node_id: id,
            connected: id == node_id || connected.contains(&id),
            state: None,
        };
        NodeView {
            node_id,
            cluster: cluster.to_owned(),
            shards: statuses.iter().map(|status| ShardView::new(status)).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            nodes: nodes.into_iter().map(peer).collect(),
            left: Vec::new(),
            placement,
            unreached: Vec::new(),
            unowned: Vec::new(),
            suspect: groups(&statuses, |status| status.suspect),
            damaged: groups(&statuses, |status| status.needs_snapshot),
            installing: groups(&statuses, |status| status.installing),
            leased: groups(&statuses, |status| status.leased),
            hints: Vec::new(),
        }
    }

    /// True if this node's replica of `group` votes, as far as known. One that does not is a
    /// learner.
    pub(super) fn votes(&self, group: u64) -> bool {
        let placed = self.placement.iter().find(|placed| placed.group == group);
        placed.is_none_or(|placed| placed.nodes.contains(&self.node_id))
    }
}

/// The groups whose status satisfies `holds`.
fn groups(statuses: &[&ShardStatus], holds: impl Fn(&ShardStatus) -> bool) -> Vec<u64> {
    statuses.iter().filter(|status| holds(status)).map(|status| status.group.0).collect()
}

impl ShardView {
    fn new(status: &ShardStatus) -> ShardView {
        ShardView {
            group: status.group.0,
            start: hex(&status.range.start),
            end: status.range.end.as_ref().map(|end| hex(end)).unwrap_or_default(),
            epoch: EpochView {
                version: status.epoch.version,
                conf_version: status.epoch.conf_version,
            },
            role: status.role.as_str().to_owned(),
            leader: status.leader.map(|node| node.0),
            term: status.term,
            last_index: status.last_index,
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            keys_estimate: status.keys_estimate,
        }
    }

    /// Why this shard is not ready to serve through this node; `None` if it is.
    fn waits_for(&self) -> Option<&'static str> {
        let lag = self.commit_index.saturating_sub(self.applied_index);
        match self.leader {
            None => Some("no leader is known"),
            // The first committed entry of the first leader proves a quorum.
            Some(_) if self.commit_index == 0 => Some("nothing is committed yet"),
            Some(_) if lag > READY_LAG_ENTRIES_MAX => {
                Some("it has not applied all committed entries yet")
            }
            Some(_) => None,
        }
    }
}

/// The reason that `/readyz` gives for a suspect replica.
pub(super) const LOST_CONTENT: &str = "this replica lost journal content and must be replaced";

/// The reason that `/readyz` gives for a node without shards.
pub(super) const NOT_BOOTSTRAPPED: &str =
    "the cluster is not bootstrapped yet: every listed node must be up once";

/// The body of `/readyz`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// True if there is no `failure`, no `reason` and no `waiting` shard.
    pub ready: bool,
    /// Why the node stopped itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Reasons that concern the node as a whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The shards that are not ready, by group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingShard>,
}

/// A shard that is not ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingShard {
    /// The group.
    pub group: u64,
    /// Why the shard is not ready, as text.
    pub reason: String,
    /// Number of committed entries that the local replica has not applied.
    pub lag_entries: u64,
}

impl Readiness {
    /// Judges a node by its replicas alone; [`Readiness::judge`] considers its health too. A node
    /// without shards is not ready: the cluster is not bootstrapped yet.
    pub fn of(view: &NodeView, failure: Option<String>) -> Readiness {
        let waiting: Vec<WaitingShard> = view
            .shards
            .iter()
            .filter_map(|shard| {
                let lost = view.suspect.contains(&shard.group);
                let reason = if lost { LOST_CONTENT } else { shard.waits_for()? }.to_owned();
                let lag_entries = shard.commit_index.saturating_sub(shard.applied_index);
                Some(WaitingShard { group: shard.group, reason, lag_entries })
            })
            .collect();
        let ready = failure.is_none() && waiting.is_empty() && !view.shards.is_empty();
        let reason = view.shards.is_empty().then(|| NOT_BOOTSTRAPPED.to_owned());
        Readiness { ready, failure, reason, waiting }
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;

    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}
