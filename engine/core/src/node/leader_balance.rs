//! Spreads leaderships evenly over the nodes that should lead.
//!
//! A node transfers a shard that it leads to a voter that leads at least two shards fewer. If an operator
//! prefers some nodes, only these take part, and the others hand their shards to them. Among them, nodes
//! that [can run a shard's calls](super::calls) are preferred for that shard in the same way.
//!
//! Before format 20 other nodes may run a release that would undo this. So until then all follow its rule:
//! a shard goes to its [default leader](flotilla_shard::Descriptor::preferred) if that node leads fewer
//! shards than it is the default of.
//!
//! Invariants:
//!
//! * Transfers terminate: each one brings a shard to a preferred node, or lowers the sum of the
//!   squares of the nodes' leaderships. Afterwards the nodes of a cell differ by one at most.
//! * A node transfers one shard at a time.
//! * Busy shards are left to the placement planner, which weighs their load: two authorities would
//!   pass them back and forth. They are only handed to preferred nodes, which the planner never undoes.
//! * A node that has just connected or lost leaderships gets none for a while, with exponential
//!   backoff if this repeats.
//! * Shards are tried round-robin. One that the other node cannot lead, such as one with a damaged
//!   replica there, does not delay the others.
//!
//! What is absent: whether the other replica can take over at once (see
//! [`TransferIfReady`](flotilla_shard::effects::Event::TransferIfReady)).

use super::calls::{Interpreter, Reports};
use super::control_plane::placement_state::PlacementState;
use crate::config::node_options::NodeOptions;
use flotilla_router::cluster::planner::LeaderPreference;
use flotilla_router::transport::Transport;
use flotilla_shard::process::long_wait::LongWait;
use flotilla_shard::{GroupId, Leadership, META_GROUP, NodeId, supervise};
use prometheus::{IntCounter, Registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval between checks without a transfer, and the longest pause between two transfers.
const INTERVAL: Duration = Duration::from_secs(1);

/// A check visits all shards, so with many shards the idle interval grows by this much per shard.
const INTERVAL_PER_SHARD: Duration = Duration::from_micros(500);

/// The shortest pause between two transfers.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The pause is this time divided by the number of shards to transfer: a thousand take about a minute.
const PACE: Duration = Duration::from_secs(10);

/// Number of election timeouts for which a node must be connected and keep its leaderships before it gets
/// more.
const PATIENCE_TIMEOUTS: u32 = 32;

/// Upper limit of the base time for which a node must be steady before it gets leaderships.
const PATIENCE_MAX: LongWait = LongWait::from_secs(30);

/// The largest factor by which repeated losses of leaderships extend that waiting time.
const PATIENCE_FACTOR_MAX: u32 = 16;

/// A node's backoff is reset after this time without another loss.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// How often a node that has nothing to transfer reads the operator's preference.
const PREFERENCE_INTERVAL: Duration = Duration::from_secs(5);

/// The running task. Stops when dropped.
pub(super) struct LeaderBalance {
    task: Option<JoinHandle<()>>,
}

impl LeaderBalance {
    /// Starts the task on the lanes' runtime.
    ///
    /// # Errors
    ///
    /// If `registry` already has a metric of this name.
    pub(super) fn start(
        options: &NodeOptions,
        state: PlacementState,
        calls: Arc<Interpreter>,
        registry: &Registry,
    ) -> Result<LeaderBalance, prometheus::Error> {
        let transferred = IntCounter::new(
            "flotilla_leaders_balanced_total",
            "Leaderships that this node transferred to even them out, or to preferred nodes.",
        )?;
        registry.register(Box::new(transferred.clone()))?;
        let (handle, halting) = (state.lanes.handles()[0].clone(), state.lanes.clone());
        let balancer = Balancer::new(options.node_id, options.election_timeout);
        let task = options.balance_leaders.then(|| {
            let halt = move || halting.halt("the balancing of leaders panicked");
            handle.spawn(supervise(balance(balancer, state, calls, transferred), halt))
        });
        Ok(LeaderBalance { task })
    }
}

async fn balance(
    mut balancer: Balancer,
    state: PlacementState,
    calls: Arc<Interpreter>,
    transferred: IntCounter,
) {
    let (begun, changes) = (Instant::now(), &state.changes);
    let (mut preference, mut read_at) = (LeaderPreference::None, begun);
    let (mut reports, mut asked_at) = (Reports::default(), begun);
    loop {
        let peers = changes.others.get();
        balancer.set_others(begun.elapsed(), &peers);
        if peers.is_empty() {
            tokio::time::sleep(INTERVAL).await;
            continue;
        }
        let mut shards = look(&state, &preference, &reports);
        let gives = |shards: &[Shard]| {
            shards.iter().any(|it| it.leader == Some(changes.me) && !it.heirs.is_empty())
        };
        let has_needs = reports.has_needs() || !calls.missed().is_empty();
        let is_due = match gives(&shards) {
            true => asked_at.elapsed() >= INTERVAL,
            false => has_needs && asked_at.elapsed() >= PREFERENCE_INTERVAL,
        };
        if state.has_layout() && is_due {
            reports.ask(&changes.router).await;
            asked_at = Instant::now();
            shards = look(&state, &preference, &reports);
        }
        // A node with an outdated preference would hand back the shards that others give it. So
        // nothing is transferred while the meta group has no quorum.
        if state.has_layout() && (gives(&shards) || read_at.elapsed() >= PREFERENCE_INTERVAL) {
            read_at = Instant::now();
            let Ok(read) = state.preference(read_at + INTERVAL).await else {
                tokio::time::sleep(INTERVAL).await;
                continue;
            };
            if read != preference {
                preference = read;
                shards = look(&state, &preference, &reports);
            }
        }
        let is_connected = |node| changes.transport.is_connected(node);
        let step = balancer.next(begun.elapsed(), is_connected, &shards);
        transferred.inc_by(u64::from(step.has_transferred));
        if let Some((group, to)) = step.transfer {
            tracing::debug!(group = group.0, %to, "transferring a shard to balance the leaders");
            state.lanes.transfer_if_ready(group, to);
        }
        tokio::time::sleep(step.pause).await;
    }
}

/// A shard with a replica on this node.
#[derive(Debug)]
struct Shard {
    group: GroupId,
    leader: Option<NodeId>,
    /// The nodes that should rather lead it, the best first.
    heirs: Vec<NodeId>,
}

/// The shards on this node, and who should lead them.
fn look(state: &PlacementState, preference: &LeaderPreference, reports: &Reports) -> Vec<Shard> {
    let (changes, shards) = (&state.changes, state.lanes.leaderships());
    let mut available = BTreeSet::from([changes.me]);
    available.extend(changes.others.get().iter().filter(|it| changes.transport.is_connected(**it)));
    let mut planned = changes.others.led_by_plan(|node| available.contains(&node));
    if !state.has_layout() {
        return by_default_leader(&shards, &planned);
    }
    // An even count is not worth a snapshot.
    planned.extend(state.lanes.with_needed_logs());
    // A draining node is about to lose its replicas.
    available = changes.known().usable().filter(|node| available.contains(node)).collect();
    // Peers may also lead shards that have no replica here. A report of a leader that does not
    // respond does no harm, since that node is no candidate.
    let mut elsewhere = changes.router.cluster().leaders();
    let voters: BTreeMap<_, _> =
        state.lanes.descriptors().into_iter().map(|it| (it.group, it.replicas)).collect();
    elsewhere.retain(|group, _| *group != META_GROUP && !voters.contains_key(group));
    let led = tally(elsewhere.into_values().chain(shards.iter().filter_map(|it| it.leader)));
    let stats = changes.survey().nodes();
    let disputes = changes.router.verify_status().disputes();
    let shard = |shard: &Leadership| {
        let may_lead =
            |node: &NodeId| disputes.get(&shard.group).is_none_or(|it| !it.distrusts(*node));
        let voters = voters.get(&shard.group).into_iter().flatten().map(|voter| voter.node);
        let voters = voters.filter(|node| available.contains(node) && may_lead(node)).collect();
        let candidates = reports.narrow(shard.group, preference.candidates(voters, &stats));
        by_count(shard, candidates, &led, planned.contains(&shard.group))
    };
    shards.iter().map(shard).collect()
}

/// Chooses the heirs of `shard` among the `candidates`, by how many shards each has `led`.
fn by_count(
    shard: &Leadership,
    mut candidates: Vec<NodeId>,
    led: &BTreeMap<NodeId, usize>,
    should_stay: bool,
) -> Shard {
    let led = |node: &NodeId| led.get(node).copied().unwrap_or(0);
    if let Some(leader) = shard.leader.filter(|leader| candidates.contains(leader)) {
        candidates.retain(|node| !should_stay && led(node) + 2 <= led(&leader));
    }
    candidates.sort_by_key(led);
    Shard { group: shard.group, leader: shard.leader, heirs: candidates }
}

/// The rule before format 20. It leaves the `planned` shards out.
fn by_default_leader(shards: &[Leadership], planned: &BTreeSet<GroupId>) -> Vec<Shard> {
    let quiet = || shards.iter().filter(|shard| !planned.contains(&shard.group));
    let led = tally(quiet().filter_map(|shard| shard.leader));
    let shares = tally(quiet().map(|shard| shard.preferred));
    let shard = |&Leadership { group, leader, preferred }: &Leadership| {
        let lacks = leader != Some(preferred) && led.get(&preferred) < shares.get(&preferred);
        Shard { group, leader, heirs: Vec::from_iter(lacks.then_some(preferred)) }
    };
    quiet().map(shard).collect()
}

fn tally(nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    nodes.for_each(|node| *counts.entry(node).or_default() += 1);
    counts
}

impl Drop for LeaderBalance {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

/// Decides about leadership transfers from the current leaders. Uses no clock and no IO; times
/// count from its creation.
#[derive(Debug)]
struct Balancer {
    me: NodeId,
    election_timeout: Duration,
    peers: BTreeMap<NodeId, Peer>,
    /// The last transfer, until its outcome is known.
    ordered: Option<PendingTransfer>,
    /// The shard of the last transfer.
    last: GroupId,
}

/// Result of one check of the leader balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    /// The shard to transfer now, and to which node.
    transfer: Option<(GroupId, NodeId)>,
    /// True if the previous transfer succeeded.
    has_transferred: bool,
    /// Time until the next check.
    pause: Duration,
}

#[derive(Clone, Copy, Debug)]
struct PendingTransfer {
    group: GroupId,
    to: NodeId,
    until: Duration,
}

/// The state of another node.
#[derive(Clone, Copy, Debug)]
struct Peer {
    /// Number of shards that the node led at the last check, and was not due to hand over.
    kept: usize,
    /// The time since which the node has been connected without losing a leadership.
    steady_since: Duration,
    /// How long the node must stay steady before it gets more leaderships.
    patience: Duration,
}

impl Peer {
    fn is_steady(&self, now: Duration) -> bool {
        now.saturating_sub(self.steady_since) >= self.patience
    }

    /// Handles the loss of a leadership or connection, or a failed transfer. Further losses before the node
    /// is steady again belong to the same incident.
    fn disturbed(&mut self, now: Duration, patience: Duration) {
        if self.is_steady(now) {
            let is_forgotten = now.saturating_sub(self.steady_since) >= FORGOTTEN_AFTER;
            let longer = (self.patience * 2).min(patience * PATIENCE_FACTOR_MAX);
            self.patience = if is_forgotten { patience } else { longer };
        }
        self.steady_since = now;
    }
}

impl Balancer {
    /// Creates a balancer that may transfer shards to no node yet.
    fn new(me: NodeId, election_timeout: Duration) -> Balancer {
        let peers = BTreeMap::new();
        Balancer { me, election_timeout, peers, ordered: None, last: GroupId(0) }
    }

    /// Sets the nodes to which the balancer may transfer shards.
    fn set_others(&mut self, now: Duration, others: &[NodeId]) {
        self.peers.retain(|node, _| others.contains(node));
        let patience = patience(self.election_timeout);
        for node in others {
            self.peers.entry(*node).or_insert(Peer { kept: 0, steady_since: now, patience });
        }
    }

    fn next(
        &mut self,
        now: Duration,
        is_connected: impl Fn(NodeId) -> bool,
        shards: &[Shard],
    ) -> Step {
        self.observe(now, is_connected, shards);
        let pause = INTERVAL.max(INTERVAL_PER_SHARD * shards.len() as u32);
        let mut step = Step { transfer: None, has_transferred: false, pause };
        if let Some(ordered) = self.ordered {
            let shard = shards.iter().find(|shard| shard.group == ordered.group);
            let leader = shard.and_then(|shard| shard.leader);
            if leader == Some(self.me) || leader.is_none() {
                if now < ordered.until {
                    return Step { pause: INTERVAL_MIN, ..step };
                }
                self.disturbed(now, ordered.to);
            }
            step.has_transferred = leader == Some(ordered.to);
            self.ordered = None;
        }
        let is_steady = |node: &&NodeId| self.peers.get(node).is_some_and(|it| it.is_steady(now));
        let own = shards.iter().filter(|shard| shard.leader == Some(self.me));
        let waiting: Vec<(GroupId, NodeId)> =
            own.filter_map(|it| Some((it.group, *it.heirs.iter().find(is_steady)?))).collect();
        let next = waiting.iter().find(|(group, _)| *group > self.last).or(waiting.first());
        if let Some(&(group, to)) = next {
            let count = waiting.len() as u32;
            self.last = group;
            step.transfer = Some((group, to));
            step.pause = (PACE / count).clamp(INTERVAL_MIN, INTERVAL);
            // The leader gives up a transfer after an election timeout.
            self.ordered =
                Some(PendingTransfer { group, to, until: now + 2 * self.election_timeout });
        }
        step
    }

    fn observe(&mut self, now: Duration, is_connected: impl Fn(NodeId) -> bool, shards: &[Shard]) {
        let patience = patience(self.election_timeout);
        let led = tally(shards.iter().filter_map(|shard| shard.leader));
        let kept = tally(shards.iter().filter(|it| it.heirs.is_empty()).filter_map(|it| it.leader));
        // A shard has no leader for a moment during each transfer, which says nothing about any node.
        let with_leader = shards.iter().filter(|shard| shard.leader.is_some());
        let lacking: BTreeSet<&NodeId> = with_leader.flat_map(|shard| &shard.heirs).collect();
        for (node, peer) in &mut self.peers {
            let led = led.get(node).copied().unwrap_or(0);
            // A node that has handed over its surplus has lost nothing.
            if (led < peer.kept && lacking.contains(node)) || !is_connected(*node) {
                peer.disturbed(now, patience);
            }
            peer.kept = kept.get(node).copied().unwrap_or(0);
        }
    }

    fn disturbed(&mut self, now: Duration, node: NodeId) {
        let patience = patience(self.election_timeout);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.disturbed(now, patience);
        }
    }
}

fn patience(election_timeout: Duration) -> Duration {
    (election_timeout * PATIENCE_TIMEOUTS).min(PATIENCE_MAX.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

    /// Nodes 1 to `nodes` and the leaders of all shards. Shards prefer the nodes in turn.
    struct Cluster {
        balancers: Vec<Balancer>,
        shards: Vec<Leadership>,
        /// The nodes that should lead; `None` selects the rule before format 20.
        candidates: Option<Vec<NodeId>>,
        now: Duration,
        /// Disconnected nodes.
        away: Vec<NodeId>,
        /// Nodes that accept no leadership.
        unfit: Vec<NodeId>,
        /// Shards that no other node can lead.
        damaged: Vec<GroupId>,
        transfers: Vec<(Duration, GroupId, NodeId)>,
    }

    impl Cluster {
        fn new(nodes: u64, leaders: &[u64]) -> Cluster {
            let ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
            let balancer = |me: &NodeId| {
                let others: Vec<NodeId> = ids.iter().copied().filter(|node| node != me).collect();
                let mut balancer = Balancer::new(*me, ELECTION_TIMEOUT);
                balancer.set_others(Duration::ZERO, &others);
                balancer
            };
            let balancers = ids.iter().map(balancer).collect();
            let shard = |(group, leader): (u64, &u64)| Leadership {
                group: GroupId(group),
                preferred: ids[(group % nodes) as usize],
                leader: Some(NodeId(*leader)),
            };
            let shards = (1..).zip(leaders).map(shard).collect();
            let now = Duration::ZERO;
            let (away, unfit, damaged) = (vec![], vec![], vec![]);
            let candidates = Some(ids);
            Cluster { balancers, shards, candidates, now, away, unfit, damaged, transfers: vec![] }
        }

        fn look(&self) -> Vec<Shard> {
            let Some(candidates) = &self.candidates else {
                return by_default_leader(&self.shards, &BTreeSet::new());
            };
            let led = tally(self.shards.iter().filter_map(|shard| shard.leader));
            self.shards.iter().map(|it| by_count(it, candidates.clone(), &led, false)).collect()
        }

        /// Simulates `seconds` seconds. Each node's balancer checks once a second on the same
        /// cluster state, and sees other nodes' transfers only at its next check.
        fn run(&mut self, seconds: u64) {
            for _ in 0..seconds {
                let seen = self.look();
                for balancer in &mut self.balancers {
                    if self.away.contains(&balancer.me) {
                        continue;
                    }
                    let is_connected = |node| !self.away.contains(&node);
                    let step = balancer.next(self.now, is_connected, &seen);
                    let Some((group, to)) = step.transfer else { continue };
                    let shard = self.shards.iter_mut().find(|shard| shard.group == group).unwrap();
                    assert_eq!(shard.leader, Some(balancer.me), "only a leader transfers");
                    self.transfers.push((self.now, group, to));
                    if !self.unfit.contains(&to) && !self.damaged.contains(&group) {
                        shard.leader = Some(to);
                    }
                }
                self.now += Duration::from_secs(1);
            }
        }

        /// Stops `node`. The first of the other nodes takes over its leaderships.
        fn stop(&mut self, node: u64) {
            self.away.push(NodeId(node));
            let heir = NodeId(if node == 1 { 2 } else { 1 });
            let led = self.shards.iter_mut().filter(|shard| shard.leader == Some(NodeId(node)));
            led.for_each(|shard| shard.leader = Some(heir));
        }

        fn start(&mut self, node: u64) {
            self.away.retain(|away| *away != NodeId(node));
            let others = self.balancers.iter().map(|it| it.me).filter(|it| it.0 != node);
            let others: Vec<NodeId> = others.collect();
            let mut balancer = Balancer::new(NodeId(node), ELECTION_TIMEOUT);
            balancer.set_others(self.now, &others);
            self.balancers[node as usize - 1] = balancer;
        }

        /// The number of shards that each node leads.
        fn led(&self) -> Vec<usize> {
            let led = |node: &Balancer| {
                self.shards.iter().filter(|shard| shard.leader == Some(node.me)).count()
            };
            self.balancers.iter().map(led).collect()
        }
    }

    /// For every distribution of few shards, leaders end up evenly spread and then stay.
    #[test]
    fn leaders_are_spread_evenly_from_any_beginning_and_then_stay() {
        for (nodes, is_upgraded) in (2..=4).flat_map(|nodes| [(nodes, false), (nodes, true)]) {
            for start in 0..u64::pow(nodes, 5) {
                let leaders: Vec<u64> =
                    (0..5).map(|shard| start / nodes.pow(shard) % nodes + 1).collect();
                let mut cluster = Cluster::new(nodes, &leaders);
                cluster.candidates.take_if(|_| !is_upgraded);
                cluster.run(20);
                let mut led = cluster.led();
                led.sort_unstable();
                assert!(led[nodes as usize - 1] - led[0] <= 1, "{leaders:?} became {led:?}");
                assert!(cluster.transfers.len() <= 5, "a shard was transferred more than once");
                let before = cluster.transfers.len();
                cluster.run(30);
                assert_eq!(cluster.transfers.len(), before, "{leaders:?}: transfers do not end");
            }
        }
    }

    #[test]
    fn leaders_gather_on_the_preferred_nodes_and_spread_again_without_a_backoff() {
        let mut cluster = Cluster::new(3, &[1, 2, 3].repeat(4));
        cluster.run(10);
        for (nodes, led) in [(&[2, 3][..], [0, 6, 6]), (&[1], [12, 0, 0]), (&[1, 2, 3], [4; 3])] {
            cluster.candidates = Some(nodes.iter().copied().map(NodeId).collect());
            cluster.run(10);
            assert_eq!(cluster.led(), led);
        }
    }

    #[test]
    fn a_busy_shard_is_transferred_only_to_reach_a_preferred_node() {
        let (one, two) = (NodeId(1), NodeId(2));
        let shard = Leadership { group: GroupId(1), preferred: one, leader: Some(one) };
        let heirs = |candidates| by_count(&shard, candidates, &[(one, 9)].into(), true).heirs;
        assert_eq!([heirs(vec![one, two]), heirs(vec![two])], [vec![], vec![two]]);
    }

    #[test]
    fn an_even_spread_does_not_change() {
        let mut cluster = Cluster::new(3, &[1, 1, 2, 2, 3, 3]);
        cluster.run(60);
        assert_eq!(cluster.transfers, []);
    }

    #[test]
    fn after_a_rolling_restart_each_node_has_its_share_within_a_minute() {
        let shards = 24;
        let mut cluster = Cluster::new(3, &vec![1; shards]);
        cluster.run(60);
        for node in [1, 2, 3] {
            cluster.stop(node);
            cluster.run(5);
            cluster.start(node);
            let returned = cluster.now;
            cluster.run(9);
            let to = NodeId(node);
            let early =
                cluster.transfers.iter().filter(|(at, _, heir)| *at >= returned && *heir == to);
            assert_eq!(early.count(), 0, "it was started seconds ago");
        }
        cluster.run(51);
        assert_eq!(cluster.led(), [8, 8, 8]);
    }

    /// A node that accepts leaderships and loses them again, such as one with a disk that is slow under
    /// load.
    #[test]
    fn a_node_that_loses_what_it_gets_is_given_less_and_less_often() {
        let mut cluster = Cluster::new(2, &[1; 8]);
        let mut gifts = Vec::new();
        for _ in 0..1200 {
            cluster.run(1);
            if cluster.led()[1] > 0 {
                gifts.push(cluster.now.as_secs());
                cluster.shards.iter_mut().for_each(|shard| shard.leader = Some(NodeId(1)));
            }
        }
        assert!((5..=15).contains(&gifts.len()), "{gifts:?}");
    }

    #[test]
    fn a_node_that_cannot_take_over_is_tried_rarely_and_gets_its_share_when_it_can() {
        let mut cluster = Cluster::new(3, &[1; 9]);
        cluster.unfit = vec![NodeId(2)];
        cluster.run(600);
        assert_eq!(cluster.led(), [5, 0, 4]);
        let tries = cluster.transfers.iter().filter(|(_, _, to)| *to == NodeId(2)).count();
        assert!((6..=20).contains(&tries), "{tries} by two nodes");
        cluster.unfit.clear();
        cluster.run(200);
        assert_eq!(cluster.led(), [3, 3, 3]);
    }

    /// A replica can be unable to lead permanently, if it is suspect.
    #[test]
    fn a_damaged_replica_holds_up_no_other_shard() {
        let mut cluster = Cluster::new(2, &[1; 12]);
        cluster.damaged = vec![GroupId(1), GroupId(7)];
        cluster.run(300);
        assert_eq!(cluster.led(), [6, 6]);
    }

    #[test]
    fn many_shards_are_transferred_in_a_minute_one_by_one() {
        let mut cluster = Cluster::new(2, &[1; 1000]);
        let mut now = Duration::from_secs(60);
        while cluster.led() != [500, 500] {
            let seen = cluster.look();
            let step = cluster.balancers[0].next(now, |_| true, &seen);
            let (group, to) = step.transfer.expect("one is left");
            cluster.shards[group.0 as usize - 1].leader = Some(to);
            now += step.pause;
        }
        assert!(now < Duration::from_secs(60 + 60), "{now:?}");
    }
}
