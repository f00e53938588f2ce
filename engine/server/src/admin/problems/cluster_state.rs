//! Combines the reports of all nodes, and detects the problems that no single one shows: quorums, outages, zones.

use std::collections::{BTreeMap, BTreeSet};

use super::verdict::Summary;
use super::zones::{Layout, Voters, ZoneVerdict};
use super::{MemberReport, Outage, Problem};
use crate::admin::health::{HealthView, MetaGroupView};
use crate::admin::view::{NodeView, PeerView};

#[derive(Default)]
struct ShardState {
    /// The newest epoch that was reported.
    epoch: (u64, u64),
    /// The nodes of the shard's voters at the newest epoch.
    nodes: BTreeSet<u64>,
    suspects: BTreeSet<u64>,
    /// Nodes whose rows are missing until a snapshot is installed: such a replica votes, but cannot
    /// serve.
    without_rows: BTreeSet<u64>,
    /// Nodes that lack entries: writes wait for such a replica if it is needed for a majority.
    behind: BTreeSet<u64>,
    /// Nodes that know no leader of this shard.
    without_leader: BTreeSet<u64>,
    led: bool,
    /// True if the shard's leader reports which followers are behind. Leaders of earlier releases
    /// do not.
    is_watched: bool,
    /// Number of reporting replicas that would know the leader. A suspect replica takes part in
    /// nothing, so it proves nothing if it knows no leader.
    witnesses: usize,
}

/// All reports combined.
#[derive(Default)]
pub(super) struct ClusterState {
    shards: BTreeMap<u64, ShardState>,
    /// The voters of each shard for which some node has no replica and reaches no quorum.
    unreached: BTreeMap<u64, BTreeSet<u64>>,
    /// Key ranges without a known shard, according to the serving node that reports the fewest such
    /// ranges.
    unowned: Vec<String>,
    /// The nodes that have sent a report.
    answered: BTreeSet<u64>,
    missing: BTreeSet<u64>,
    full: BTreeSet<u64>,
    /// Nodes whose files were deleted or replaced. They vote, but acknowledge no writes.
    without_files: BTreeSet<u64>,
    slow: BTreeSet<u64>,
    stopping: BTreeSet<u64>,
    joining: BTreeSet<u64>,
    draining: BTreeSet<u64>,
    /// Nodes that were lost or removed.
    left: BTreeSet<u64>,
    /// All nodes.
    known: BTreeSet<u64>,
    /// The number of replicas that each shard gets as soon as there are enough nodes; 0: unknown.
    copies: usize,
    /// Nodes that cannot lead any shard, even if other nodes fail.
    leads_nothing: BTreeSet<u64>,
    /// Pairs of nodes that are not connected in both directions.
    broken: BTreeSet<(u64, u64)>,
    /// Why others cannot connect to each node.
    reasons: BTreeMap<u64, BTreeSet<String>>,
    /// Members that have stayed unreachable and have no replicas, according to some node.
    vacated: BTreeSet<u64>,
    zones: BTreeMap<u64, String>,
    /// The newest members of the meta group that were reported.
    meta: Option<MetaGroupView>,
}

/// The result of [`ClusterState::detect`].
pub(super) struct Detected {
    pub(super) problems: Vec<Problem>,
    pub(super) summary: Summary,
}

/// Counts of a shard's voters, by how usable they are.
struct ReplicaCounts {
    /// Replicas that take part in the Raft group.
    working: usize,
    /// Working replicas that have all rows.
    whole: usize,
    /// Working replicas that can stand in for a stopped replica without delay.
    ready: usize,
    /// Ready replicas whose disk is not slow.
    quick: usize,
    /// Ready replicas that have all rows and may lead.
    leaders: usize,
    /// Possible leaders whose disk is not full.
    with_space: usize,
}

impl ShardState {
    fn quorum(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}

impl ClusterState {
    pub(super) fn of(members: &[MemberReport<'_>]) -> ClusterState {
        let views = || members.iter().map(|member| &member.report.view);
        let serving = views().filter(|view| !view.shards.is_empty());
        let unowned = serving.map(|view| &view.unowned).min_by_key(|unowned| unowned.len());
        let mut cluster = ClusterState {
            answered: views().map(|view| view.node_id).collect(),
            unowned: unowned.cloned().unwrap_or_default(),
            ..ClusterState::default()
        };
        for MemberReport { report, problems } in members {
            cluster.add_view(&report.view);
            problems.iter().for_each(|problem| cluster.add_problem(problem));
            if let Some(health) = &report.health {
                cluster.add_health(&report.view, health);
            }
        }
        // A node responds before it has opened its data. Count it as missing if it should have
        // replicas but reports none.
        let closed = views().filter(|view| {
            let is_its = |shard: &ShardState| shard.nodes.contains(&view.node_id);
            view.shards.is_empty() && cluster.shards.values().any(is_its)
        });
        cluster.missing.extend(closed.map(|view| view.node_id));
        if cluster.shards.values().any(|shard| shard.led) {
            let cut_off = views().filter(|view| is_cut_off(view));
            cluster.missing.extend(cut_off.map(|view| view.node_id));
        }
        for shard in cluster.shards.values_mut().filter(|shard| !shard.is_watched) {
            // Only the leader knows which entries the nodes in `without_leader` lack, and it does
            // not report that, so assume they are behind.
            shard.behind.extend(&shard.without_leader);
        }
        cluster.missing.retain(|node| !cluster.left.contains(node));
        cluster
    }

    fn add_view(&mut self, view: &NodeView) {
        let lost = view.nodes.iter().filter(|node| !node.connected).map(|node| node.node_id);
        self.missing.extend(lost.filter(|node| !self.answered.contains(node)));
        self.left.extend(&view.left);
        self.known.extend(view.nodes.iter().map(|node| node.node_id));
        for node in &view.nodes {
            match node.state.as_deref() {
                Some("joining") => self.joining.insert(node.node_id),
                Some("draining") => self.draining.insert(node.node_id),
                _ => false,
            };
        }
        let placement: BTreeMap<u64, &[u64]> =
            view.placement.iter().map(|shard| (shard.group, &shard.nodes[..])).collect();
        for shard in &view.shards {
            let known = self.shards.entry(shard.group).or_default();
            let epoch = (shard.epoch.version, shard.epoch.conf_version);
            if epoch > known.epoch {
                known.epoch = epoch;
                known.nodes.clear();
            }
            if epoch == known.epoch {
                // Use the reported voters, which exclude learners. Without them, assume that the
                // reporting node votes.
                let own = [view.node_id];
                known.nodes.extend(placement.get(&shard.group).copied().unwrap_or(&own));
            }
            known.led |= shard.leader.is_some();
            known.witnesses += usize::from(!view.suspect.contains(&shard.group));
        }
        for shard in &view.unreached {
            self.unreached.entry(shard.group).or_default().extend(&shard.nodes);
        }
    }

    /// Notes how a reported problem limits the use of replicas.
    fn add_problem(&mut self, problem: &Problem) {
        match problem {
            Problem::DiskFull { node, .. } => _ = self.full.insert(*node),
            Problem::FileLost { node, .. } => _ = self.without_files.insert(*node),
            Problem::DiskSlow { node } => _ = self.slow.insert(*node),
            Problem::Stopping { node } => _ = self.stopping.insert(*node),
            Problem::LeadsNothing { node, .. } => _ = self.leads_nothing.insert(*node),
            Problem::ReplicaBehind { shard, node } => {
                self.shards.entry(*shard).or_default().behind.insert(*node);
            }
            Problem::Suspect { node, shards } => {
                for shard in shards {
                    self.shards.entry(*shard).or_default().suspects.insert(*node);
                }
            }
            Problem::Damaged { node, shards } | Problem::Installing { node, shards } => {
                for shard in shards {
                    self.shards.entry(*shard).or_default().without_rows.insert(*node);
                }
            }
            _ => {}
        }
    }

    fn add_health(&mut self, view: &NodeView, health: &HealthView) {
        let node = view.node_id;
        for shard in view.shards.iter().filter(|shard| shard.leader == Some(node)) {
            self.shards.entry(shard.group).or_default().is_watched = true;
        }
        for shard in &health.leaderless {
            self.shards.entry(shard.group).or_default().without_leader.insert(node);
        }
        for link in &health.links {
            self.broken.insert((node.min(link.node_id), node.max(link.node_id)));
            self.reasons.entry(link.node_id).or_default().extend(link.reason.clone());
        }
        self.vacated.extend(&health.vacated);
        self.zones.extend(health.zones.iter().map(|listed| (listed.node_id, listed.zone.clone())));
        let version = |meta: &Option<MetaGroupView>| meta.as_ref().map(|meta| meta.conf_version);
        if version(&health.meta_group) > version(&self.meta) {
            self.meta.clone_from(&health.meta_group);
        }
        self.copies = self.copies.max(health.copies);
    }

    /// The nodes blamed for broken connections: approximately the smallest set without which all
    /// others are connected. On a tie, a node that did not respond is blamed.
    fn unlinked(&self) -> BTreeSet<u64> {
        let mut broken = self.broken.clone();
        let is_there = |node: &u64| !self.missing.contains(node) && !self.left.contains(node);
        broken.retain(|(a, b)| is_there(a) && is_there(b));
        let mut unlinked = BTreeSet::new();
        while !broken.is_empty() {
            let count = |node: u64| broken.iter().filter(|(a, b)| *a == node || *b == node).count();
            let nodes = broken.iter().flat_map(|(a, b)| [*a, *b]);
            let worst =
                nodes.max_by_key(|node| (count(*node), !self.answered.contains(node), *node));
            let worst = worst.expect("there are pairs");
            broken.retain(|(a, b)| *a != worst && *b != worst);
            unlinked.insert(worst);
        }
        unlinked
    }

    /// True if the replica of `shard` on `node` takes part in its group.
    fn works(&self, shard: &ShardState, node: u64) -> bool {
        !self.missing.contains(&node)
            && !self.left.contains(&node)
            && !shard.suspects.contains(&node)
    }

    /// True if the replica of `shard` on `node` works, and can stand in for a stopped replica
    /// without delay.
    fn steps_in(&self, shard: &ShardState, node: u64, unlinked: &BTreeSet<u64>) -> bool {
        self.works(shard, node)
            && !unlinked.contains(&node)
            && !self.stopping.contains(&node)
            && !self.without_files.contains(&node)
            && !shard.behind.contains(&node)
    }

    /// True if `node` has a voter of a shard or of the meta group.
    fn hosts(&self, node: u64) -> bool {
        self.shards.values().any(|shard| shard.nodes.contains(&node))
            || self.meta.as_ref().is_some_and(|meta| meta.nodes.contains(&node))
    }

    /// True if `node` may be down without harm: it has no voter, and is draining or vacated.
    fn is_unneeded(&self, node: u64) -> bool {
        let stays_away = self.vacated.contains(&node) && self.missing.contains(&node);
        (self.draining.contains(&node) || stays_away) && !self.hosts(node)
    }

    fn count(&self, shard: &ShardState, unlinked: &BTreeSet<u64>) -> ReplicaCounts {
        let works = |node: &&u64| self.works(shard, **node);
        let has_rows = |node: &&u64| works(node) && !shard.without_rows.contains(node);
        let steps_in = |node: &&u64| self.steps_in(shard, **node, unlinked);
        let leads =
            |node: &&u64| steps_in(node) && has_rows(node) && !self.leads_nothing.contains(node);
        let count = |holds: &dyn Fn(&&u64) -> bool| shard.nodes.iter().filter(holds).count();
        ReplicaCounts {
            working: count(&works),
            whole: count(&has_rows),
            ready: count(&steps_in),
            quick: count(&|node| steps_in(node) && !self.slow.contains(node)),
            leaders: count(&leads),
            with_space: count(&|node| leads(node) && !self.full.contains(node)),
        }
    }

    /// The shards that have a quorum of ready replicas without slow disks.
    fn quick_shards(&self) -> BTreeSet<u64> {
        let unlinked = self.unlinked();
        let is_quick = |shard: &ShardState| self.count(shard, &unlinked).quick >= shard.quorum();
        self.shards.iter().filter(|(_, shard)| is_quick(shard)).map(|(group, _)| *group).collect()
    }

    /// The number of voters that each shard gets with the present nodes: always odd.
    fn voters_wanted(&self) -> usize {
        let stays = |node: &&u64| !self.left.contains(node) && !self.draining.contains(node);
        let voters = self.copies.min(self.known.iter().filter(stays).count());
        voters.saturating_sub(usize::from(voters.is_multiple_of(2)))
    }

    /// The groups that would not serve all requests while `node` is stopped, or whose writes would begin to wait for a
    /// slow disk, ascending. `None` if no report knows the node.
    pub(super) fn stopped_by(mut self, node: u64) -> Option<Vec<u64>> {
        if !self.answered.contains(&node) && !self.known.contains(&node) {
            return None;
        }
        let has_space = |shard: &ShardState| !shard.nodes.is_subset(&self.full);
        let writable: BTreeSet<u64> =
            self.shards.iter().filter(|(_, shard)| has_space(shard)).map(|it| *it.0).collect();
        let quick = self.quick_shards();
        self.missing.insert(node);
        let unlinked = self.unlinked();
        let stops = |(group, shard): (&u64, &ShardState)| {
            let replicas = self.count(shard, &unlinked);
            let takes_data = replicas.with_space > 0 || !writable.contains(group);
            let stays_quick = replicas.quick >= shard.quorum() || !quick.contains(group);
            let is_led = replicas.ready >= shard.quorum() && replicas.leaders > 0;
            let goes_on = is_led && takes_data && stays_quick;
            (!goes_on).then_some(*group)
        };
        Some(self.shards.iter().filter_map(stops).collect())
    }

    /// Adds the shards that have no quorum and no replica on any reporting node.
    fn add_unreached(&mut self) {
        for (group, nodes) in std::mem::take(&mut self.unreached) {
            let shard = ShardState { nodes, ..ShardState::default() };
            if self.count(&shard, &BTreeSet::new()).working < shard.quorum() {
                self.shards.entry(group).or_insert(shard);
            }
        }
    }

    /// True if no working replica has both its rows and free disk space, or those with files are no quorum.
    fn is_read_only(&self, shard: &ShardState) -> bool {
        let mut working = shard.nodes.iter().filter(|node| self.works(shard, **node));
        working.all(|node| self.full.contains(node) || shard.without_rows.contains(node))
            || shard.nodes.difference(&self.without_files).count() < shard.quorum()
    }

    /// The problems that follow from all reports together.
    pub(super) fn detect(&mut self) -> Detected {
        self.add_unreached();
        let unlinked = self.unlinked();
        let mut problems = Vec::new();
        let survives_losses = self.detect_in_shards(&unlinked, &mut problems);
        let is_available = !problems.iter().any(|it| matches!(it, Problem::Unavailable { .. }));
        problems.extend(self.missing.iter().map(|&node| Problem::Missing { node }));
        problems.extend(unlinked.iter().map(|&node| Problem::Unlinked { node }));
        problems.extend(self.joining.iter().map(|&node| Problem::Joining { node }));
        problems.extend(self.draining.iter().map(|&node| Problem::Draining { node }));
        if !self.unowned.is_empty() {
            problems.push(Problem::Unowned { ranges: self.unowned.clone() });
        }
        let away: BTreeSet<u64> = self.missing.difference(&self.answered).copied().collect();
        let layout = self.layout(&away, &unlinked);
        let zones = layout.judge();
        self.detect_absences(&away, &zones, is_available, &mut problems);
        // Advice about zones would distract while nodes must return first.
        let is_whole = self.missing.iter().all(|node| self.is_unneeded(*node));
        if is_available && is_whole && !self.shards.is_empty() {
            problems.extend(layout.dependency(&zones).map(Problem::ZoneNeeded));
        }
        let survives_losses = survives_losses.filter(|_| is_available && self.unowned.is_empty());
        Detected {
            problems,
            summary: Summary { shards: self.shards.len(), survives_losses, zones },
        }
    }

    /// False for a problem of a node on which nothing depends: the cluster is healthy all the same.
    pub(super) fn matters(&self, problem: &Problem) -> bool {
        match problem {
            Problem::Missing { node }
            | Problem::Stopping { node }
            | Problem::Unlinked { node }
            | Problem::DiskSlow { node } => !self.is_unneeded(*node),
            _ => true,
        }
    }

    /// Adds the problems of each shard. Returns how many more nodes may fail before a shard that serves now stops.
    fn detect_in_shards(
        &self,
        unlinked: &BTreeSet<u64>,
        problems: &mut Vec<Problem>,
    ) -> Option<usize> {
        let mut survives: Option<usize> = None;
        let mut behind: BTreeSet<u64> = BTreeSet::new();
        let wanted = self.voters_wanted();
        for (&shard, state) in &self.shards {
            let ReplicaCounts { working, whole, ready, leaders, .. } = self.count(state, unlinked);
            let (voters, quorum) = (state.nodes.len(), state.quorum());
            debug_assert!(leaders <= whole.min(ready) && whole.max(ready) <= working);
            let spare = ready.saturating_sub(quorum).min(leaders.saturating_sub(1));
            // All replicas of a shard may work, and yet only one of them may be able to lead.
            let needs_all = spare == 0 && voters > quorum;
            if whole.min(ready) < voters || needs_all || voters < wanted {
                problems.push(Problem::Degraded { shard });
            }
            if voters < wanted {
                problems.push(Problem::Growing { shard });
            }
            if !self.left.is_empty() && state.nodes.difference(&self.left).count() < quorum {
                problems.push(Problem::Lost { shard });
            }
            let is_leaderless = !state.led && state.witnesses > 0;
            if is_leaderless || working < quorum || whole == 0 {
                problems.push(Problem::Unavailable { shard });
                continue;
            }
            if self.is_read_only(state) {
                problems.push(Problem::ReadOnly { shard });
            }
            behind.extend(state.behind.iter().filter(|node| self.works(state, **node)));
            survives = Some(survives.map_or(spare, |least| least.min(spare)));
        }
        problems.extend(behind.into_iter().map(|node| Problem::Behind { node }));
        survives
    }

    /// Adds one problem for each cause of absence: a zone that is down, a single node, nodes that
    /// were given up, and nodes that are no longer needed.
    fn detect_absences(
        &self,
        away: &BTreeSet<u64>,
        zones: &[ZoneVerdict],
        is_replaceable: bool,
        problems: &mut Vec<Problem>,
    ) {
        let outage = |zone: Option<String>, nodes: Vec<u64>| {
            let reason = nodes.iter().filter_map(|node| self.reasons.get(node)).flatten().next();
            let has_voter = |shard: &&ShardState| nodes.iter().any(|it| shard.nodes.contains(it));
            let shards = self.shards.values().filter(has_voter).count();
            Problem::Outage(Outage { zone, reason: reason.cloned(), nodes, shards, is_replaceable })
        };
        let (unneeded, mut missed): (Vec<u64>, Vec<u64>) =
            away.iter().partition(|node| self.is_unneeded(**node));
        for zone in zones.iter().filter(|zone| zone.is_down) {
            let nodes: Vec<u64> = missed.extract_if(.., |node| zone.nodes.contains(node)).collect();
            if !nodes.is_empty() {
                problems.push(outage(Some(zone.name.clone()), nodes));
            }
        }
        problems.extend(missed.into_iter().map(|node| outage(None, vec![node])));
        let nodes: Vec<u64> = self.left.iter().copied().filter(|node| self.hosts(*node)).collect();
        if !nodes.is_empty() {
            problems.push(Problem::Unreplaced { nodes });
        }
        for node in unneeded {
            problems.push(Problem::Vacated { node, was_drained: self.draining.contains(&node) });
        }
    }

    fn layout<'c>(&'c self, away: &'c BTreeSet<u64>, unlinked: &BTreeSet<u64>) -> Layout<'c> {
        let voters = |shard: &ShardState| {
            let all: Vec<u64> = shard.nodes.iter().copied().collect();
            let ready =
                all.iter().copied().filter(|node| self.steps_in(shard, *node, unlinked)).collect();
            Voters { all, ready }
        };
        let meta = self.meta.as_ref().map(|meta| ShardState {
            nodes: meta.nodes.iter().copied().collect(),
            ..ShardState::default()
        });
        let is_member = |node: &u64| self.known.contains(node) && !self.left.contains(node);
        let zones = self.zones.iter().filter(|(node, _)| is_member(node));
        let takes =
            |node: &u64| is_member(node) && !away.contains(node) && !self.draining.contains(node);
        Layout {
            zones: zones.map(|(node, zone)| (*node, zone.as_str())).collect(),
            shards: self.shards.values().map(voters).collect(),
            meta: meta.as_ref().map(voters),
            away,
            hosts: self.known.iter().copied().filter(takes).collect(),
        }
    }
}

/// True if the node is connected to no other node and knows no leader: the other nodes may have
/// refused it.
fn is_cut_off(view: &NodeView) -> bool {
    let is_other =
        |node: &&PeerView| node.node_id != view.node_id && !view.left.contains(&node.node_id);
    let mut others = view.nodes.iter().filter(is_other).peekable();
    others.peek().is_some()
        && others.all(|node| !node.connected)
        && view.shards.iter().all(|shard| shard.leader.is_none())
}
