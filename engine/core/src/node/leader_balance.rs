//! Returns leaderships to the nodes that should have them, after restarts and failures.
//!
//! Each shard has a preferred node, which all nodes compute alike
//! ([`Descriptor::preferred`](flotilla_shard::Descriptor::preferred)), so that leaders are spread
//! evenly. A node transfers a shard that it leads to the shard's preferred node if that node leads
//! fewer shards than its share: the number of shards that prefer it.
//!
//! Invariants:
//!
//! * Transfers terminate: each one raises the number of shards that are led by their preferred
//!   node, and none lowers it. While some node leads fewer shards than its share, another node
//!   leads one that prefers it, and transfers that shard.
//! * A node transfers one shard at a time.
//! * Busy shards are left to the placement planner, which weighs their load: two authorities would
//!   pass them back and forth.
//! * A node that has just connected or lost leaderships gets none for a while, with exponential
//!   backoff if this repeats.
//! * Shards are tried round-robin. One that the other node cannot lead, such as one with a damaged
//!   replica there, does not delay the others.
//!
//! What is absent: whether the other replica can take over at once (see
//! [`TransferIfReady`](flotilla_shard::effects::Event::TransferIfReady)).

use super::other_nodes::OtherNodes;
use flotilla_router::transport::Transport;
use flotilla_shard::{GroupId, Lanes, Leadership, NodeId, supervise};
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
const PATIENCE_MAX: Duration = Duration::from_secs(30);

/// The largest factor by which repeated losses of leaderships extend that waiting time.
const PATIENCE_FACTOR_MAX: u32 = 16;

/// A node's backoff is reset after this time without another loss.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// The running task. Stops when dropped.
pub(super) struct LeaderBalance {
    task: JoinHandle<()>,
}

impl LeaderBalance {
    /// Starts the task on the lanes' runtime.
    ///
    /// # Errors
    ///
    /// If `registry` already has a metric of this name.
    pub(super) fn start(
        mut balancer: Balancer,
        others: Option<OtherNodes>,
        transport: Arc<dyn Transport>,
        lanes: Lanes,
        registry: &Registry,
    ) -> Result<LeaderBalance, prometheus::Error> {
        let transferred = IntCounter::new(
            "flotilla_leaders_balanced_total",
            "Leaderships that this node transferred back to returned nodes.",
        )?;
        registry.register(Box::new(transferred.clone()))?;
        let handle = lanes.handles()[0].clone();
        let halting = lanes.clone();
        let balance = async move {
            let begun = Instant::now();
            loop {
                let peers = others.as_ref().map_or_else(Vec::new, OtherNodes::get);
                balancer.set_others(begun.elapsed(), &peers);
                let Some(others) = others.as_ref().filter(|_| !peers.is_empty()) else {
                    tokio::time::sleep(INTERVAL).await;
                    continue;
                };
                let is_connected = |node| transport.is_connected(node);
                let mut shards = lanes.leaderships();
                exempt_planned(&mut shards, &others.led_by_plan(is_connected));
                let step = balancer.next(begun.elapsed(), is_connected, &shards);
                transferred.inc_by(u64::from(step.has_transferred));
                if let Some((group, to)) = step.transfer {
                    tracing::debug!(group = group.0, %to, "transferring a shard to its preferred node");
                    lanes.transfer_if_ready(group, to);
                }
                tokio::time::sleep(step.pause).await;
            }
        };
        let task = handle
            .spawn(supervise(balance, move || halting.halt("the balancing of leaders panicked")));
        Ok(LeaderBalance { task })
    }
}

/// Treats the `planned` shards as led by their preferred nodes, so that the balancer leaves them to
/// the placement planner.
fn exempt_planned(shards: &mut [Leadership], planned: &BTreeSet<GroupId>) {
    for shard in shards.iter_mut().filter(|shard| planned.contains(&shard.group)) {
        shard.leader = Some(shard.preferred);
    }
}

impl Drop for LeaderBalance {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Decides about leadership transfers from the current leaders. Uses no clock and no IO; times
/// count from its creation.
#[derive(Debug)]
pub(super) struct Balancer {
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
    /// Number of shards that prefer this node and that it led at the last check.
    led: usize,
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
    pub(super) fn new(me: NodeId, election_timeout: Duration) -> Balancer {
        let peers = BTreeMap::new();
        Balancer { me, election_timeout, peers, ordered: None, last: GroupId(0) }
    }

    /// Sets the nodes to which the balancer may transfer shards.
    fn set_others(&mut self, now: Duration, others: &[NodeId]) {
        self.peers.retain(|node, _| others.contains(node));
        let patience = patience(self.election_timeout);
        for node in others {
            self.peers.entry(*node).or_insert(Peer { led: 0, steady_since: now, patience });
        }
    }

    fn next(
        &mut self,
        now: Duration,
        is_connected: impl Fn(NodeId) -> bool,
        shards: &[Leadership],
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
        let lacking = self.lacking(now, shards);
        let waits = |shard: &&Leadership| {
            shard.leader == Some(self.me) && lacking.contains(&shard.preferred)
        };
        let waiting: Vec<&Leadership> = shards.iter().filter(waits).collect();
        let next = waiting.iter().find(|shard| shard.group > self.last).or(waiting.first());
        if let Some(shard) = next {
            let (group, to) = (shard.group, shard.preferred);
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

    fn observe(
        &mut self,
        now: Duration,
        is_connected: impl Fn(NodeId) -> bool,
        shards: &[Leadership],
    ) {
        let patience = patience(self.election_timeout);
        for (node, peer) in &mut self.peers {
            let is_its =
                |shard: &&Leadership| shard.preferred == *node && shard.leader == Some(*node);
            let led = shards.iter().filter(is_its).count();
            if led < peer.led || !is_connected(*node) {
                peer.disturbed(now, patience);
            }
            peer.led = led;
        }
    }

    fn disturbed(&mut self, now: Duration, node: NodeId) {
        let patience = patience(self.election_timeout);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.disturbed(now, patience);
        }
    }

    /// The steady nodes that lead fewer shards than their share: the number of shards that prefer
    /// them.
    fn lacking(&self, now: Duration, shards: &[Leadership]) -> Vec<NodeId> {
        let lacks = |node: NodeId| {
            let led = shards.iter().filter(|shard| shard.leader == Some(node)).count();
            led < shards.iter().filter(|shard| shard.preferred == node).count()
        };
        let steady = self.peers.iter().filter(|(_, peer)| peer.is_steady(now));
        steady.map(|(node, _)| *node).filter(|node| lacks(*node)).collect()
    }
}

fn patience(election_timeout: Duration) -> Duration {
    (election_timeout * PATIENCE_TIMEOUTS).min(PATIENCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

    /// Nodes 1 to `nodes` and the leaders of all shards. Shards prefer the nodes in turn.
    struct Cluster {
        balancers: Vec<Balancer>,
        shards: Vec<Leadership>,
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
            Cluster { balancers, shards, now, away, unfit, damaged, transfers: vec![] }
        }

        /// Simulates `seconds` seconds. Each node's balancer checks once a second on the same
        /// cluster state, and sees other nodes' transfers only at its next check.
        fn run(&mut self, seconds: u64) {
            for _ in 0..seconds {
                let seen = self.shards.clone();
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
        for nodes in [2, 3, 4] {
            for start in 0..u64::pow(nodes, 5) {
                let leaders: Vec<u64> =
                    (0..5).map(|shard| start / nodes.pow(shard) % nodes + 1).collect();
                let mut cluster = Cluster::new(nodes, &leaders);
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
        assert_eq!(cluster.led(), [6, 0, 3]);
        let tries = cluster.transfers.iter().filter(|(_, _, to)| *to == NodeId(2)).count();
        assert!((3..=10).contains(&tries), "{tries}");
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
        assert_eq!(cluster.led(), [8, 4]);
    }

    #[test]
    fn many_shards_are_transferred_in_a_minute_one_by_one() {
        let mut cluster = Cluster::new(2, &[1; 1000]);
        let balancer = &mut cluster.balancers[0];
        let mut now = Duration::from_secs(60);
        while cluster.shards.iter().any(|shard| shard.leader != Some(shard.preferred)) {
            let step = balancer.next(now, |_| true, &cluster.shards);
            let (group, to) = step.transfer.expect("one is left");
            cluster.shards[group.0 as usize - 1].leader = Some(to);
            now += step.pause;
        }
        assert!(now < Duration::from_secs(60 + 60), "{now:?}");
    }
}
