//! The first line of every status: whether the cluster can serve, and how many nodes it can lose.
//!
//! The verdict sums up the problems detected in the reports of one or more nodes. One node knows
//! its own replicas, their leaders, which of its followers are behind, and its connections with
//! other nodes. More reports make the verdict more certain; a node that sends none counts as lost
//! unless the others are connected to it.
//!
//! Invariants:
//!
//! * *Healthy* means that any one node may be stopped, and clients wait no longer than an election.
//! * Zones never affect *Healthy* or an exit code: a cluster in two zones always depends on one of
//!   them, and scripts must still be able to wait until it is healthy.

use std::fmt;

use serde::Serialize;

use super::cluster_state::ClusterState;
use super::wording::{self, listed};
use super::zones::{self, ZoneVerdict};
use super::{Assessment, Problem, of_members, reported};
use crate::admin::health::{LockView, NodeReport};

/// The state of a cluster as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verdict {
    /// How many more nodes may fail before some shard stops; `None` if some shard already has.
    pub survives_losses: Option<usize>,
    /// Groups without a known leader, or without a majority of working replicas.
    pub unavailable: Vec<u64>,
    /// The unavailable groups whose quorum was on nodes that are given up. They do not recover by
    /// themselves.
    pub lost: Vec<u64>,
    /// Key ranges for which no node knows a shard, as text.
    pub unowned: Vec<String>,
    /// Groups with fewer working replicas than they should have, or with replicas that lack rows or
    /// have lagged behind the other replicas' logs for a while.
    pub degraded: Vec<u64>,
    /// Groups whose replicas are all on full disks, or have no quorum without nodes that have lost files.
    pub read_only: Vec<u64>,
    /// Nodes that do not respond, are not connected, or have not opened their data yet.
    pub missing_nodes: Vec<u64>,
    /// Nodes that are shutting down, but still respond.
    pub stopping_nodes: Vec<u64>,
    /// Nodes that respond, but are not connected with others in both directions.
    pub unlinked_nodes: Vec<u64>,
    /// Nodes that lack rows of some shard until a snapshot is installed.
    pub fetching_nodes: Vec<u64>,
    /// Nodes that have not applied entries that were committed a while ago.
    pub behind_nodes: Vec<u64>,
    /// Nodes whose disks are full.
    pub full_nodes: Vec<u64>,
    /// Running nodes whose files were deleted or replaced.
    pub lost_file_nodes: Vec<u64>,
    /// Nodes with a bad block that no other replica can replace.
    pub bad_block_nodes: Vec<u64>,
    /// Nodes with other damage that no replica can repair.
    pub damaged_nodes: Vec<u64>,
    /// Nodes whose disks are so slow that writes which need them wait.
    pub slow_nodes: Vec<u64>,
    /// Nodes that were started and are still opening their data.
    pub opening_nodes: Vec<u64>,
    /// Nodes that have joined, and get their share of the replicas.
    pub joining_nodes: Vec<u64>,
    /// Nodes whose replicas move to others.
    pub draining_nodes: Vec<u64>,
    /// Nodes that respond and hold no replicas.
    pub empty_nodes: Vec<u64>,
    /// Nodes that were lost or removed, and whose replicas are not all replaced yet.
    pub replaced_nodes: Vec<u64>,
    /// Members that have stayed unreachable and have no replicas left. They are not a problem: they
    /// may return, or be removed.
    pub vacated_nodes: Vec<u64>,
    /// The zones of the nodes, by name.
    pub zones: Vec<ZoneVerdict>,
    /// Advice on how to make the cluster survive the loss of any zone. `None` if it already does,
    /// or if absent nodes must return first.
    pub zone_advice: Option<String>,
    /// A finding, with what to do, for each zone that is down and for each other unreachable node.
    pub absences: Vec<String>,
    /// Groups that have fewer replicas than placement will give them on the current nodes.
    pub growing: Vec<u64>,
    /// Nodes that run alone although another cluster lists them as its members. Their data
    /// directories were probably lost.
    pub claimed_nodes: Vec<u64>,
    /// The oldest lock of a transaction, if it is a second old or more.
    pub oldest_lock: Option<LockView>,
    /// True if a node is waiting for a member to admit it to the cluster.
    pub is_asking: bool,
    /// Number of known shards.
    pub shards: usize,
}

impl Verdict {
    /// Derives the verdict from these reports. A node counts as working if it responded and is not
    /// cut off, or if all nodes that responded are connected to it.
    pub fn of(reports: &[NodeReport]) -> Verdict {
        Assessment::of(reports).verdict
    }

    /// The groups that would not serve all requests while `node` is stopped, or whose writes would begin to
    /// wait for a slow disk, ascending. `None` if no report knows the node.
    pub fn waits_for(reports: &[NodeReport], node: u64) -> Option<Vec<u64>> {
        let own: Vec<Vec<Problem>> = reports.iter().map(reported::detect).collect();
        ClusterState::of(&of_members(reports, &own)).stopped_by(node)
    }

    /// True if every group keeps a majority without any one zone; `None` with fewer than two zones.
    pub fn survives_zone_loss(&self) -> Option<bool> {
        self.zones.iter().filter_map(|zone| zone.survives_loss).min()
    }

    /// True if every shard can serve.
    pub fn is_available(&self) -> bool {
        self.shards > 0 && self.unavailable.is_empty() && self.unowned.is_empty()
    }

    /// True if there is no problem: any one node may be stopped.
    pub fn is_healthy(&self) -> bool {
        let troubled = [
            &self.missing_nodes,
            &self.stopping_nodes,
            &self.unlinked_nodes,
            &self.behind_nodes,
            &self.full_nodes,
            &self.lost_file_nodes,
            &self.bad_block_nodes,
            &self.damaged_nodes,
            &self.slow_nodes,
            &self.claimed_nodes,
        ];
        self.is_available()
            && self.degraded.is_empty()
            && self.oldest_lock.is_none_or(|lock| !lock.stuck)
            && troubled.iter().all(|nodes| nodes.is_empty())
    }
}

/// The parts of a verdict that are not derived from problems.
pub(super) struct Summary {
    pub(super) shards: usize,
    pub(super) survives_losses: Option<usize>,
    pub(super) zones: Vec<ZoneVerdict>,
}

impl Verdict {
    /// Sorts the problems into the fields of a verdict.
    pub(super) fn sum_up<'p>(
        problems: impl Iterator<Item = &'p Problem>,
        summary: Summary,
    ) -> Verdict {
        let Summary { shards, survives_losses, zones } = summary;
        let mut verdict = Verdict {
            shards,
            survives_losses,
            zones,
            unavailable: Vec::new(),
            lost: Vec::new(),
            unowned: Vec::new(),
            degraded: Vec::new(),
            read_only: Vec::new(),
            missing_nodes: Vec::new(),
            stopping_nodes: Vec::new(),
            unlinked_nodes: Vec::new(),
            fetching_nodes: Vec::new(),
            behind_nodes: Vec::new(),
            full_nodes: Vec::new(),
            lost_file_nodes: Vec::new(),
            bad_block_nodes: Vec::new(),
            damaged_nodes: Vec::new(),
            slow_nodes: Vec::new(),
            opening_nodes: Vec::new(),
            joining_nodes: Vec::new(),
            draining_nodes: Vec::new(),
            empty_nodes: Vec::new(),
            replaced_nodes: Vec::new(),
            vacated_nodes: Vec::new(),
            zone_advice: None,
            absences: Vec::new(),
            growing: Vec::new(),
            claimed_nodes: Vec::new(),
            oldest_lock: None,
            is_asking: false,
        };
        problems.for_each(|problem| verdict.record(problem));
        debug_assert_eq!(
            verdict.survives_losses.is_some(),
            verdict.is_available(),
            "only a cluster that serves can survive losses"
        );
        verdict
    }

    fn record(&mut self, problem: &Problem) {
        match problem {
            Problem::Unavailable { shard } => insert(&mut self.unavailable, *shard),
            Problem::Lost { shard } => insert(&mut self.lost, *shard),
            Problem::Degraded { shard } => insert(&mut self.degraded, *shard),
            Problem::ReadOnly { shard } => insert(&mut self.read_only, *shard),
            Problem::Growing { shard } => insert(&mut self.growing, *shard),
            Problem::Unowned { ranges } => self.unowned.clone_from(ranges),
            Problem::Missing { node } => insert(&mut self.missing_nodes, *node),
            Problem::Stopping { node } => insert(&mut self.stopping_nodes, *node),
            Problem::Unlinked { node } => insert(&mut self.unlinked_nodes, *node),
            Problem::Damaged { node, .. } | Problem::Installing { node, .. } => {
                insert(&mut self.fetching_nodes, *node);
            }
            Problem::Behind { node } => insert(&mut self.behind_nodes, *node),
            Problem::DiskFull { node, .. } => insert(&mut self.full_nodes, *node),
            Problem::FileLost { node, .. } => insert(&mut self.lost_file_nodes, *node),
            Problem::BadBlock { node, .. } => insert(&mut self.bad_block_nodes, *node),
            Problem::Unrepairable { node, damage } => {
                insert(&mut self.damaged_nodes, *node);
                // The meta group has no keys.
                if damage.waiting && damage.group != 0 {
                    insert(&mut self.unavailable, damage.group);
                    self.survives_losses = None;
                } else if damage.read_only {
                    insert(&mut self.read_only, damage.group);
                }
            }
            Problem::DiskSlow { node } => insert(&mut self.slow_nodes, *node),
            Problem::Opening { node } => insert(&mut self.opening_nodes, *node),
            Problem::Joining { node } => insert(&mut self.joining_nodes, *node),
            Problem::Draining { node } => insert(&mut self.draining_nodes, *node),
            Problem::NoReplicas { node } => insert(&mut self.empty_nodes, *node),
            Problem::Claimed { node } => insert(&mut self.claimed_nodes, *node),
            Problem::AwaitsAdmission => self.is_asking = true,
            Problem::OldLock(lock) => {
                let locks = self.oldest_lock.into_iter().chain([*lock]);
                self.oldest_lock = locks.max_by_key(|lock| lock.age_ms);
            }
            Problem::Outage(_) => self.absences.extend(wording::finding(problem)),
            Problem::Unreplaced { nodes } => {
                self.replaced_nodes.clone_from(nodes);
                self.absences.extend(wording::finding(problem));
            }
            Problem::Vacated { node, was_drained } => {
                self.vacated_nodes.extend((!was_drained).then_some(*node));
                self.absences.extend(wording::finding(problem));
            }
            Problem::ZoneNeeded(_) => self.zone_advice = wording::finding(problem),
            // Causes and details, which other views show.
            _ => {}
        }
    }
}

/// Inserts `id` into an ascending list, unless the list already contains it.
fn insert(ids: &mut Vec<u64>, id: u64) {
    if let Err(at) = ids.binary_search(&id) {
        ids.insert(at, id);
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shards == 0 && !self.opening_nodes.is_empty() {
            let nodes = listed(&self.opening_nodes);
            return write!(f, "Starting: node {nodes} is opening its data");
        }
        if self.shards == 0 && !self.empty_nodes.is_empty() {
            let nodes = listed(&self.empty_nodes);
            return write!(f, "No replicas on node {nodes}: the other nodes know the state");
        }
        if self.shards == 0 && self.is_asking {
            return f.write_str("Joining: the node waits until a member of its cluster admits it");
        }
        if self.shards == 0 {
            return f
                .write_str("Not bootstrapped yet: the node waits for its peers, no shard exists");
        }
        if !self.unavailable.is_empty() {
            write!(
                f,
                "UNAVAILABLE: {} of {} shards cannot serve: {}",
                self.unavailable.len(),
                self.shards,
                listed(&self.unavailable)
            )?;
            if !self.lost.is_empty() {
                write!(f, "; lost with nodes that are given up: shard {}", listed(&self.lost))?;
            }
        } else if let Some(keys) = self.unowned.first() {
            write!(f, "UNAVAILABLE: no shard is known for the keys from {keys}")?;
        } else if !self.read_only.is_empty() {
            let (count, all) = (self.read_only.len(), self.shards);
            write!(f, "READ-ONLY: {count} of {all} shards take no new data")?;
        } else {
            let word = if self.is_healthy() { "Healthy" } else { "Degraded" };
            match self.survives_losses.unwrap_or(0) {
                0 => write!(f, "{word}: serves, but does not survive the loss of any node")?,
                1 => write!(f, "{word}: survives the loss of 1 node")?,
                more => write!(f, "{word}: survives the loss of {more} nodes")?,
            }
            self.write_zone_losses(f)?;
        }
        self.write_details(f)
    }
}

impl Verdict {
    /// Writes the clause about zones that follows "survives the loss of 1 node".
    fn write_zone_losses(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.survives_zone_loss().filter(|_| self.survives_losses > Some(0)) {
            None => Ok(()),
            Some(true) => f.write_str(", or of any one zone"),
            Some(false) => {
                write!(f, ", but not of zone {}", zones::needed(&self.zones).join(" or "))
            }
        }
    }

    fn write_details(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for zone in self.zones.iter().filter(|zone| zone.is_down) {
            write!(f, "; zone {} is down", zone.name)?;
        }
        for (nodes, words) in [
            (&self.lost_file_nodes, "files deleted or replaced"),
            (&self.bad_block_nodes, "bad block"),
            (&self.damaged_nodes, "damage that needs an operator"),
            (&self.missing_nodes, "not reached"),
            (&self.stopping_nodes, "stopping"),
            (&self.unlinked_nodes, "connected in one direction only"),
            (&self.fetching_nodes, "still without some rows"),
            (&self.behind_nodes, "still behind"),
            (&self.full_nodes, "disk full"),
            (&self.slow_nodes, "disk slow"),
            (&self.joining_nodes, "joining"),
            (&self.draining_nodes, "draining"),
            (&self.replaced_nodes, "lost, and not replaced everywhere yet"),
            (&self.vacated_nodes, "away, and without replicas"),
            (&self.claimed_nodes, "a member of another cluster that has lost its data directory?"),
        ] {
            if !nodes.is_empty() {
                write!(f, "; {words}: node {}", listed(nodes))?;
            }
        }
        if let Some(LockView { group, age_ms, .. }) = self.oldest_lock {
            write!(f, "; the oldest lock, in shard {group}, is {} s old", age_ms / 1000)?;
        }
        if !self.growing.is_empty() {
            write!(f, "; {} of {} shards still get replicas", self.growing.len(), self.shards)?;
        }
        Ok(())
    }
}
