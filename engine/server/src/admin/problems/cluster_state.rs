//! All reports of a cluster combined, and what they say about each shard.

use super::absences::Absences;
use super::verdict::Verdict;
use super::zones::{Layout, Voters};
use crate::admin::health::{HealthView, MetaGroupView, NodeReport};
use crate::admin::view::{NodeView, PeerView};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Shard {
    /// The newest epoch that was reported.
    epoch: (u64, u64),
    /// The nodes of its voters at that epoch.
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
    /// Its leader reports which followers are behind. Leaders of earlier releases do not.
    is_watched: bool,
    /// Number of reporting replicas that would know the leader. A suspect replica takes part in
    /// nothing, so it proves nothing if it knows no leader.
    witnesses: usize,
}

/// All reports combined.
#[derive(Default)]
pub(super) struct ClusterReport {
    shards: BTreeMap<u64, Shard>,
    /// The voters of shards that some node has no replica of, and does not reach.
    unreached: BTreeMap<u64, BTreeSet<u64>>,
    missing: BTreeSet<u64>,
    fetching: BTreeSet<u64>,
    behind: BTreeSet<u64>,
    full: BTreeSet<u64>,
    slow: BTreeSet<u64>,
    stopping: BTreeSet<u64>,
    opening: BTreeSet<u64>,
    joining: BTreeSet<u64>,
    /// A node waits for its admission.
    is_asking: bool,
    empty: BTreeSet<u64>,
    draining: BTreeSet<u64>,
    /// Nodes that were lost or removed.
    left: BTreeSet<u64>,
    /// All nodes.
    known: BTreeSet<u64>,
    claimed: BTreeSet<u64>,
    /// The number of replicas that each shard gets as soon as there are enough nodes; 0: unknown.
    copies: usize,
    /// Nodes that lead no shard, whatever happens to the others.
    leads_nothing: BTreeSet<u64>,
    /// Pairs of nodes that are not connected in both directions.
    broken: BTreeSet<(u64, u64)>,
    /// Why others cannot connect to each node.
    reasons: BTreeMap<u64, BTreeSet<String>>,
    /// Members that stay away and have no replicas, according to some node.
    vacated: BTreeSet<u64>,
    zones: BTreeMap<u64, String>,
    /// The newest members of the meta group that were reported.
    meta: Option<MetaGroupView>,
}

/// Numbers of a shard's replicas.
struct ReplicaCounts {
    /// Take part in the group.
    working: usize,
    /// And have all rows.
    whole: usize,
    /// Can replace a stopped node without delay.
    ready: usize,
    /// And have no slow disk.
    quick: usize,
    /// And may lead.
    leaders: usize,
    /// And accept new data.
    with_space: usize,
}

impl Shard {
    fn quorum(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}

impl ClusterReport {
    pub(super) fn of(reports: &[&NodeReport], answered: &BTreeSet<u64>) -> ClusterReport {
        let mut cluster = ClusterReport::default();
        for report in reports {
            cluster.add_view(&report.view, answered);
            if let Some(health) = &report.health {
                cluster.add_health(&report.view, health);
            }
        }
        // A node responds before it has opened its data.
        let closed = reports.iter().map(|report| &report.view).filter(|view| {
            let is_its = |shard: &Shard| shard.nodes.contains(&view.node_id);
            view.shards.is_empty() && cluster.shards.values().any(is_its)
        });
        cluster.missing.extend(closed.map(|view| view.node_id));
        if cluster.shards.values().any(|shard| shard.led) {
            let cut_off = reports.iter().map(|report| &report.view).filter(|view| is_cut_off(view));
            cluster.missing.extend(cut_off.map(|view| view.node_id));
        }
        for shard in cluster.shards.values_mut().filter(|shard| !shard.is_watched) {
            // Only its leader knows which entries these nodes lack.
            shard.behind.extend(&shard.without_leader);
        }
        cluster.missing.retain(|node| !cluster.left.contains(node));
        cluster
    }

    fn add_view(&mut self, view: &NodeView, answered: &BTreeSet<u64>) {
        let lost = view.nodes.iter().filter(|node| !node.connected).map(|node| node.node_id);
        self.missing.extend(lost.filter(|node| !answered.contains(node)));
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
                // A replica that does not vote is not among them.
                let own = [view.node_id];
                known.nodes.extend(placement.get(&shard.group).copied().unwrap_or(&own));
            }
            known.led |= shard.leader.is_some();
            known.witnesses += usize::from(!view.suspect.contains(&shard.group));
        }
        for shard in &view.unreached {
            self.unreached.entry(shard.group).or_default().extend(&shard.nodes);
        }
        for group in &view.suspect {
            self.shards.entry(*group).or_default().suspects.insert(view.node_id);
        }
        for group in view.damaged.iter().chain(&view.installing) {
            self.shards.entry(*group).or_default().without_rows.insert(view.node_id);
            self.fetching.insert(view.node_id);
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
        for lag in &health.behind {
            self.shards.entry(lag.group).or_default().behind.insert(node);
        }
        for lag in &health.followers_behind {
            self.shards.entry(lag.group).or_default().behind.extend(&lag.nodes);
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
        if health.claimed.is_some() {
            self.claimed.insert(node);
        }
        if health.disk_full {
            self.full.insert(node);
        }
        if health.disk_slow {
            self.slow.insert(node);
        }
        if health.stopping {
            self.stopping.insert(node);
        }
        if health.opening {
            self.opening.insert(node);
        }
        self.is_asking |= health.joining;
        if health.open && view.shards.is_empty() {
            self.empty.insert(node);
        }
        if !health.leads_nothing.is_empty() {
            self.leads_nothing.insert(node);
        }
    }

    /// Approximately the fewest nodes without which all others are connected. Of a pair it is the
    /// one that did not respond.
    fn unlinked(&self, answered: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut broken = self.broken.clone();
        let is_there = |node: &u64| !self.missing.contains(node) && !self.left.contains(node);
        broken.retain(|(a, b)| is_there(a) && is_there(b));
        let mut unlinked = BTreeSet::new();
        while !broken.is_empty() {
            let count = |node: u64| broken.iter().filter(|(a, b)| *a == node || *b == node).count();
            let nodes = broken.iter().flat_map(|(a, b)| [*a, *b]);
            let worst = nodes.max_by_key(|node| (count(*node), !answered.contains(node), *node));
            let worst = worst.expect("there are pairs");
            broken.retain(|(a, b)| *a != worst && *b != worst);
            unlinked.insert(worst);
        }
        unlinked
    }

    /// True if the replica of `shard` on `node` takes part in its group.
    fn works(&self, shard: &Shard, node: u64) -> bool {
        !self.missing.contains(&node)
            && !self.left.contains(&node)
            && !shard.suspects.contains(&node)
    }

    /// True if that replica can also stand in for a stopped one without delay.
    fn steps_in(&self, shard: &Shard, node: u64, unlinked: &BTreeSet<u64>) -> bool {
        self.works(shard, node)
            && !unlinked.contains(&node)
            && !self.stopping.contains(&node)
            && !shard.behind.contains(&node)
    }

    /// True if `node` has a voter of a shard or of the meta group.
    fn hosts(&self, node: u64) -> bool {
        self.shards.values().any(|shard| shard.nodes.contains(&node))
            || self.meta.as_ref().is_some_and(|meta| meta.nodes.contains(&node))
    }

    /// True if `node` may be away without harm: it has no voter, and is drained or stays away.
    fn is_unneeded(&self, node: u64) -> bool {
        let stays_away = self.vacated.contains(&node) && self.missing.contains(&node);
        (self.draining.contains(&node) || stays_away) && !self.hosts(node)
    }

    fn count(&self, shard: &Shard, unlinked: &BTreeSet<u64>) -> ReplicaCounts {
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

    /// The shards whose writes wait for no slow disk.
    fn quick_shards(&self, answered: &BTreeSet<u64>) -> BTreeSet<u64> {
        let unlinked = self.unlinked(answered);
        let is_quick = |shard: &Shard| self.count(shard, &unlinked).quick >= shard.quorum();
        self.shards.iter().filter(|(_, shard)| is_quick(shard)).map(|(group, _)| *group).collect()
    }

    /// The number of voters that each shard gets with the present nodes: always odd.
    fn voters_wanted(&self) -> usize {
        let stays = |node: &&u64| !self.left.contains(node) && !self.draining.contains(node);
        let voters = self.copies.min(self.known.iter().filter(stays).count());
        voters.saturating_sub(usize::from(voters.is_multiple_of(2)))
    }

    /// The shards with fewer voters than that.
    fn growing(&self) -> Vec<u64> {
        let wanted = self.voters_wanted();
        let shards = self.shards.iter().filter(|(_, shard)| shard.nodes.len() < wanted);
        shards.map(|(group, _)| *group).collect()
    }

    /// The groups that would not serve all requests while `node` is stopped, or whose writes would begin to wait for a
    /// slow disk, ascending.
    pub(super) fn stopped_by(mut self, node: u64, answered: &BTreeSet<u64>) -> Vec<u64> {
        let has_space = |shard: &Shard| !shard.nodes.is_subset(&self.full);
        let writable: BTreeSet<u64> =
            self.shards.iter().filter(|(_, shard)| has_space(shard)).map(|it| *it.0).collect();
        let quick = self.quick_shards(answered);
        self.missing.insert(node);
        let unlinked = self.unlinked(answered);
        let stops = |(group, shard): (&u64, &Shard)| {
            let replicas = self.count(shard, &unlinked);
            let takes_data = replicas.with_space > 0 || !writable.contains(group);
            let stays_quick = replicas.quick >= shard.quorum() || !quick.contains(group);
            let is_led = replicas.ready >= shard.quorum() && replicas.leaders > 0;
            let goes_on = is_led && takes_data && stays_quick;
            (!goes_on).then_some(*group)
        };
        self.shards.iter().filter_map(stops).collect()
    }

    /// Adds the shards without a majority of which no report has a replica.
    fn add_unreached(&mut self) {
        for (group, nodes) in std::mem::take(&mut self.unreached) {
            let shard = Shard { nodes, ..Shard::default() };
            if self.count(&shard, &BTreeSet::new()).working < shard.quorum() {
                self.shards.entry(group).or_insert(shard);
            }
        }
    }

    /// The shards whose voters are no majority without the nodes that never return.
    fn lost(&self) -> Vec<u64> {
        let is_lost = |shard: &Shard| shard.nodes.difference(&self.left).count() < shard.quorum();
        let shards =
            self.shards.iter().filter(|(_, shard)| !self.left.is_empty() && is_lost(shard));
        shards.map(|(group, _)| *group).collect()
    }

    /// True if no replica that works has both rows and room for more.
    fn is_read_only(&self, shard: &Shard) -> bool {
        let mut working = shard.nodes.iter().filter(|node| self.works(shard, **node));
        working.all(|node| self.full.contains(node) || shard.without_rows.contains(node))
    }

    /// What the reports say about the cluster.
    pub(super) fn judge(mut self, answered: &BTreeSet<u64>) -> Verdict {
        self.add_unreached();
        let unlinked = self.unlinked(answered);
        let (mut unavailable, mut degraded, mut read_only) = (Vec::new(), Vec::new(), Vec::new());
        let mut survives: Option<usize> = None;
        let mut behind = std::mem::take(&mut self.behind);
        let wanted = self.voters_wanted();
        for (group, shard) in &self.shards {
            let ReplicaCounts { working, whole, ready, leaders, .. } = self.count(shard, &unlinked);
            let quorum = shard.quorum();
            let spare = ready.saturating_sub(quorum).min(leaders.saturating_sub(1));
            // All replicas may work, and yet only one of them may lead.
            let needs_all = spare == 0 && shard.nodes.len() > quorum;
            if whole.min(ready) < shard.nodes.len() || needs_all || shard.nodes.len() < wanted {
                degraded.push(*group);
            }
            let is_leaderless = !shard.led && shard.witnesses > 0;
            if is_leaderless || working < quorum || whole == 0 {
                unavailable.push(*group);
                continue;
            }
            if self.is_read_only(shard) {
                read_only.push(*group);
            }
            behind.extend(shard.behind.iter().filter(|node| self.works(shard, **node)));
            survives = Some(survives.map_or(spare, |least| least.min(spare)));
        }
        let needed = |nodes: &BTreeSet<u64>| self.needed(nodes);
        let verdict = Verdict {
            growing: self.growing(),
            lost: self.lost(),
            unowned: Vec::new(),
            oldest_lock: None,
            replaced_nodes: self.left.iter().copied().filter(|node| self.hosts(*node)).collect(),
            survives_losses: survives.filter(|_| unavailable.is_empty()),
            unavailable,
            degraded,
            read_only,
            missing_nodes: needed(&self.missing),
            stopping_nodes: needed(&self.stopping),
            unlinked_nodes: needed(&unlinked),
            fetching_nodes: self.fetching.iter().copied().collect(),
            behind_nodes: behind.into_iter().collect(),
            full_nodes: self.full.iter().copied().collect(),
            slow_nodes: needed(&self.slow),
            opening_nodes: self.opening.iter().copied().collect(),
            joining_nodes: self.joining.iter().copied().collect(),
            empty_nodes: self.empty.iter().copied().collect(),
            draining_nodes: self.draining.iter().copied().collect(),
            is_asking: self.is_asking,
            claimed_nodes: self.claimed.iter().copied().collect(),
            shards: self.shards.len(),
            vacated_nodes: Vec::new(),
            zones: Vec::new(),
            zone_advice: None,
            absences: Vec::new(),
        };
        self.explain(verdict, &unlinked, answered)
    }

    fn needed(&self, nodes: &BTreeSet<u64>) -> Vec<u64> {
        nodes.iter().copied().filter(|node| !self.is_unneeded(*node)).collect()
    }

    /// Adds what the verdict says about zones, and about the nodes that are away.
    fn explain(
        &self,
        verdict: Verdict,
        unlinked: &BTreeSet<u64>,
        answered: &BTreeSet<u64>,
    ) -> Verdict {
        let away: BTreeSet<u64> = self.missing.difference(answered).copied().collect();
        let layout = self.layout(&away, unlinked);
        let zones = layout.judge();
        let (unneeded, missed): (Vec<u64>, Vec<u64>) =
            away.iter().partition(|node| self.is_unneeded(**node));
        let vacated_nodes =
            unneeded.iter().copied().filter(|node| !self.draining.contains(node)).collect();
        let is_available = verdict.unavailable.is_empty();
        let (given_up, reasons) = (&verdict.replaced_nodes[..], &self.reasons);
        let shards_on = |nodes: &[u64]| {
            self.shards
                .values()
                .filter(|shard| nodes.iter().any(|node| shard.nodes.contains(node)))
                .count()
        };
        let absences = Absences { missed, unneeded, given_up, reasons, is_available }
            .findings(&zones, shards_on);
        let is_whole = is_available && verdict.shards > 0 && verdict.missing_nodes.is_empty();
        let zone_advice = layout.advice(&zones).filter(|_| is_whole);
        Verdict { vacated_nodes, zones, zone_advice, absences, ..verdict }
    }

    fn layout<'c>(&'c self, away: &'c BTreeSet<u64>, unlinked: &BTreeSet<u64>) -> Layout<'c> {
        let voters = |shard: &Shard| {
            let all: Vec<u64> = shard.nodes.iter().copied().collect();
            let ready =
                all.iter().copied().filter(|node| self.steps_in(shard, *node, unlinked)).collect();
            Voters { all, ready }
        };
        let meta = self
            .meta
            .as_ref()
            .map(|meta| Shard { nodes: meta.nodes.iter().copied().collect(), ..Shard::default() });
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

/// The reports without those of nodes that have left the cluster, according to others.
pub(super) fn present(reports: &[NodeReport]) -> Vec<&NodeReport> {
    let left: BTreeSet<u64> =
        reports.iter().flat_map(|report| &report.view.left).copied().collect();
    reports.iter().filter(|report| !left.contains(&report.view.node_id)).collect()
}

/// True if the node is connected to no other and knows no leader: the others may have refused it.
fn is_cut_off(view: &NodeView) -> bool {
    let is_other =
        |node: &&PeerView| node.node_id != view.node_id && !view.left.contains(&node.node_id);
    let mut others = view.nodes.iter().filter(is_other).peekable();
    others.peek().is_some()
        && others.all(|node| !node.connected)
        && view.shards.iter().all(|shard| shard.leader.is_none())
}
