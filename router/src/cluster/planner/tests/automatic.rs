//! Tests of automatic placement by size, load, zones and dead nodes.

mod cells;

use super::cluster::Cluster;
use crate::cluster::planner::policy::Policy;
use crate::cluster::planner::{Action, Hold, Layout, PlannerInput, Step};
use crate::metadata::load_stats::{DeclinedOrders, LoadStats, NodeStats, ShardStats};
use crate::metadata::node_list::MemberState;
use crate::metadata::order::OrderKind;
use bytes::Bytes;
use flotilla_shard::{GroupId, KeyRange, NodeId};
use std::collections::{BTreeMap, BTreeSet};

const MIB: u64 = 1 << 20;

/// A simulated cluster with its load statistics.
struct Measured {
    cluster: Cluster,
    figures: LoadStats,
    leaders: BTreeMap<GroupId, NodeId>,
    dead: BTreeSet<NodeId>,
    borders: Vec<Bytes>,
    is_paused: bool,
    /// `None` in a cluster that is not upgraded to format 20.
    layout: Option<Layout>,
}

impl Measured {
    /// A cluster of member nodes with one lane each, over which empty shards are spread evenly.
    fn new(nodes: u64, shards: u64) -> Measured {
        let mut cluster = Cluster::new(3, nodes - 3, shards);
        (1..=nodes).for_each(|node| cluster.state(node, MemberState::Member));
        let (mut figures, mut leaders) = (LoadStats::default(), BTreeMap::new());
        for shard in 1..=shards {
            let (group, voters) =
                (GroupId(shard), [0, 1, 2].map(|at| (shard - 1 + at) % nodes + 1));
            cluster.set(shard, &voters, &[]);
            leaders.insert(group, NodeId(voters[0]));
            figures.shards.insert(group, ShardStats { group, version: 1, ..Default::default() });
        }
        let (takes_replicas, takes_leaderships) = (true, true);
        let node = NodeStats { lanes: 1, takes_replicas, takes_leaderships, ..Default::default() };
        figures.nodes = (1..=nodes).map(|id| (NodeId(id), node.clone())).collect();
        cluster.finish(16);
        let (dead, borders) = (BTreeSet::new(), Vec::new());
        Measured { cluster, figures, leaders, dead, borders, is_paused: false, layout: None }
    }

    fn shard(&mut self, group: u64) -> &mut ShardStats {
        self.figures.shards.get_mut(&GroupId(group)).unwrap()
    }

    fn node(&mut self, node: u64) -> &mut NodeStats {
        self.figures.nodes.get_mut(&NodeId(node)).unwrap()
    }

    fn policy(&self) -> Policy {
        Policy::default().grown(&self.cluster.list, &self.cluster.shards, &self.figures)
    }

    fn look<T>(&self, look: impl FnOnce(&PlannerInput<'_>) -> T) -> T {
        let Measured { figures, leaders, dead, borders, is_paused, .. } = self;
        let (policy, is_paused) = (&self.policy(), *is_paused);
        self.cluster.view(|view| {
            look(&PlannerInput { view: *view, leaders, figures, dead, borders, policy, is_paused })
        })
    }

    /// The next steps as operators read them.
    fn plan(&self) -> Vec<String> {
        let text = |step: Step| {
            let action = step.action.describe(&self.cluster.shards[&step.group]);
            format!("{}: {action}: {}", step.group.0, step.reason)
        };
        self.look(|outlook| outlook.steps()).into_iter().map(text).collect()
    }

    /// Revises the cells and plans, as the leader of the meta group does.
    fn steps(&mut self) -> Vec<Step> {
        let Some(stored) = self.layout.take() else { return self.look(|it| it.steps()) };
        let layout = Layout { cells: self.look(|it| it.cells(&stored.cells)), ..stored };
        let steps = self.look(|it| it.steps_towards(&layout));
        self.layout = Some(layout);
        for node in self.look(|it| it.settled()) {
            self.cluster.state(node.0, MemberState::Member);
        }
        steps
    }

    /// Executes moves and transfers until there are none.
    fn finish(&mut self) {
        for _ in 0..1000 {
            let steps = self.steps();
            if steps.is_empty() {
                return;
            }
            for step in steps {
                match step.action {
                    Action::Place(placement) => assert!(self.cluster.step(&placement)),
                    Action::Order(_, order) => {
                        let OrderKind::Transfer(to) = order.duty else { panic!("{order:?}") };
                        self.leaders.insert(order.group, to);
                    }
                }
            }
        }
        panic!("steps do not end: {:?}", self.steps());
    }

    /// The number of replicas on each node, without those of the meta group.
    fn replicas(&self) -> Vec<usize> {
        let shards = || self.cluster.shards.values().skip(1);
        let on = |node: &NodeId| shards().filter(|it| it.members.on(*node).is_some()).count();
        self.cluster.list.nodes.keys().map(on).collect()
    }
}

#[test]
fn a_dead_node_is_replaced_unless_paused_and_gets_replicas_when_it_returns() {
    let mut measured = Measured::new(20, 200);
    measured.cluster.down.insert(NodeId(20));
    assert_eq!(measured.plan(), [""; 0], "it may only restart");
    (measured.dead, measured.is_paused) = ([NodeId(20)].into(), true);
    assert_eq!(measured.plan(), [""; 0]);
    measured.is_paused = false;
    assert!(measured.plan()[0].ends_with("away for longer than placement.replace_after"));
    measured.finish();
    assert_eq!(measured.replicas()[19], 0);
    measured.cluster.check_finished();

    measured.cluster.down.clear();
    measured.dead.clear();
    assert_eq!(measured.plan().len(), 2, "it takes two at a time");
    measured.finish();
    assert_eq!(measured.replicas()[19], 27, "a tenth below the mean");
}

#[test]
fn a_dead_node_keeps_its_replicas_if_no_other_can_take_them() {
    let mut measured = Measured::new(3, 4);
    (measured.cluster.down, measured.dead) = ([NodeId(3)].into(), [NodeId(3)].into());
    assert_eq!(measured.plan(), [""; 0]);
}

#[test]
fn a_node_in_the_place_of_a_lost_one_is_joining_until_that_is_replaced() {
    let mut measured = Measured::new(5, 8);
    (1..=5).for_each(|node| measured.node(node).zone = format!("zone {}", node % 3));
    measured.cluster.state(2, MemberState::Lost);
    measured.cluster.state(5, MemberState::Joining);
    for (node, listed) in &mut measured.cluster.list.nodes {
        listed.address = format!("host{}:1", if node.0 == 5 { 2 } else { node.0 });
    }
    assert_eq!(measured.look(|outlook| outlook.settled()), []);
    measured.cluster.finish(16);
    measured.cluster.state(5, MemberState::Joining);
    assert_eq!(measured.look(|outlook| outlook.settled()), [NodeId(5)]);
}

#[test]
fn large_shards_that_do_not_split_say_why() {
    let mut measured = Measured::new(4, 4);
    (1..=4).for_each(|shard| measured.shard(shard).bytes = 300 * MIB);
    measured.shard(1).declined = DeclinedOrders::SINGLE_KEY;
    measured.shard(2).declined.handover = true;
    measured.shard(3).declined = DeclinedOrders::ALL;
    let held = |measured: &Measured| measured.look(|outlook| outlook.held());
    let (one, two) = ((GroupId(1), Hold::SingleKey(300 * MIB)), (GroupId(2), Hold::Failed));
    assert_eq!(held(&measured), [one, two]);
    measured.node(1).takes_replicas = false;
    assert_eq!(held(&measured), [one, two, (GroupId(4), Hold::NoRoom(NodeId(1)))]);
}

#[test]
fn a_disputed_shard_only_gets_back_lost_copies() {
    let disputes = [(GroupId(1), Default::default())].into();
    let plan = |measured: &Measured| -> Vec<String> {
        let steps =
            measured.look(|it| it.steps_around(&Layout::default(), &disputes, &BTreeMap::new()));
        let own = steps.iter().filter(|step| step.group == GroupId(1));
        own.map(|step| step.action.describe(&measured.cluster.shards[&step.group])).collect()
    };
    let mut measured = Measured::new(4, 4);
    measured.shard(1).bytes = 100_000 * MIB;
    assert!(measured.plan().iter().any(|it| it.starts_with("1: ")) && plan(&measured).is_empty());
    measured.cluster.state(3, MemberState::Draining);
    assert!(plan(&measured).is_empty());
    measured.cluster.set(1, &[1, 2, 3], &[4]);
    assert_eq!(plan(&measured), ["remove from node 4"]);
    measured.cluster.state(3, MemberState::Lost);
    assert_eq!(plan(&measured), ["move a replica from node 3 to node 4"]);
}

#[test]
fn one_hot_key_moves_no_replica() {
    let mut measured = Measured::new(5, 100);
    (1..=100).for_each(|shard| measured.shard(shard).writes = 700);
    let hot = measured.shard(1);
    (hot.load, hot.writes, hot.is_busy) = (100_000, 100_000, true);
    assert_eq!(measured.plan().len(), 1, "its leader is to look for a key that divides the load");
    measured.shard(1).declined.split_by_load = true;
    assert_eq!(measured.plan(), [""; 0]);
}

#[test]
fn large_shards_leave_the_nodes_that_have_too_many_of_them() {
    let mut measured = Measured::new(6, 60);
    (1..=60).step_by(6).for_each(|shard| measured.shard(shard).bytes = 200 * MIB);
    assert!(measured.plan()[0].ends_with("has more bytes than the others"));
    measured.finish();
    for node in (1..=6).map(NodeId) {
        let large = (1..=60).step_by(6).map(|shard| &measured.cluster.shards[&GroupId(shard)]);
        assert!(large.filter(|report| report.members.on(node).is_some()).count() <= 6);
    }
}

#[test]
fn replicas_spread_over_zones_and_stay_there() {
    let mut measured = Measured::new(6, 30);
    for (node, zone) in (1..).zip(["a", "a", "a", "b", "b", "c"]) {
        measured.node(node).zone = zone.to_owned();
    }
    measured.finish();
    let replicas = measured.replicas();
    assert_eq!((replicas[3] + replicas[4], replicas[5]), (30, 30), "{replicas:?}");
    (measured.cluster.down, measured.dead) = ([NodeId(4)].into(), [NodeId(4)].into());
    measured.finish();
    assert_eq!(measured.replicas()[3..], [0, 30, 30]);
    measured.cluster.state(1, MemberState::Joining);
    assert_eq!(measured.look(|outlook| outlook.settled()), [NodeId(1)], "it has no equal share");
}

#[test]
fn leaders_of_busy_shards_spread_over_the_nodes_that_take_them() {
    let mut measured = Measured::new(3, 8);
    for shard in 1..=8 {
        (measured.shard(shard).load, measured.shard(shard).is_busy) = (5000, true);
        measured.leaders.insert(GroupId(shard), NodeId(1));
    }
    let led = |measured: &mut Measured| {
        measured.finish();
        [1, 2, 3].map(|node| measured.leaders.values().filter(|leader| leader.0 == node).count())
    };
    measured.node(3).takes_leaderships = false;
    assert_eq!(led(&mut measured), [4, 4, 0]);
    measured.node(3).takes_leaderships = true;
    assert_eq!(led(&mut measured), [3, 3, 2]);
}

#[test]
fn each_node_splits_one_shard_at_a_time_by_current_figures() {
    let mut measured = Measured::new(3, 4);
    (measured.shard(1).bytes, measured.shard(4).bytes) = (300 * MIB, 400 * MIB);
    assert_eq!(measured.plan(), ["4: split: it has 400.0 MiB, more than placement.split_bytes"]);
    measured.shard(4).declined.handover = true;
    assert_eq!(measured.plan(), ["1: split: it has 300.0 MiB, more than placement.split_bytes"]);
    measured.node(2).takes_replicas = false;
    assert_eq!(measured.plan(), [""; 0], "a disk has no room for the copy");
    measured.node(2).takes_replicas = true;
    measured.cluster.shards.get_mut(&GroupId(1)).unwrap().descriptor.epoch.version += 1;
    assert_eq!(measured.plan(), [""; 0], "it was measured with another range");
}

#[test]
fn the_shards_of_a_lone_node_split_before_they_are_copied_unless_they_cannot() {
    let mut measured = Measured::new(3, 2);
    (1..=2).for_each(|shard| measured.cluster.set(shard, &[1], &[]));
    let copied = |measured: &mut Measured| -> Vec<u64> {
        let steps = measured.steps().into_iter();
        steps.filter(|it| matches!(it.action, Action::Place(_))).map(|it| it.group.0).collect()
    };
    (measured.shard(1).bytes, measured.shard(2).bytes) = (8000 * MIB, 2000 * MIB);
    assert_eq!(copied(&mut measured), [2]);
    assert_eq!(measured.plan()[1], "1: split: it has 8000.0 MiB, more than placement.split_bytes");
    measured.figures.shards.remove(&GroupId(2));
    measured.shard(1).declined = DeclinedOrders::ALL;
    assert_eq!(copied(&mut measured), [0; 0], "the new half may be large too");
    measured.is_paused = true;
    assert_eq!(copied(&mut measured), [1, 2]);
    (measured.is_paused, measured.node(1).takes_replicas) = (false, false);
    assert_eq!(copied(&mut measured), [1, 2]);
    measured.node(1).takes_replicas = true;
    measured.shard(1).declined = DeclinedOrders::SINGLE_KEY;
    assert_eq!(copied(&mut measured), [1, 2]);
}

#[test]
fn a_lone_node_splits_late_except_for_shards_with_a_limit_of_their_own() {
    let mut measured = Measured::new(3, 3);
    for (shard, gib) in [(1, 33), (2, 31), (3, 3)] {
        measured.shard(shard).bytes = gib << 30;
    }
    let (policy, size_limits) = (&measured.policy().alone(), &[(GroupId(3), 2 << 30)].into());
    let steps = measured.look(|it| {
        PlannerInput { policy, ..*it }.steps_around(
            &Default::default(),
            &Default::default(),
            size_limits,
        )
    });
    assert_eq!(steps.iter().map(|it| it.group.0).collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn the_size_limit_follows_the_bytes_for_each_lane() {
    let mut measured = Measured::new(3, 12);
    let mut limit = |shard_mib: u64| {
        (1..=12).for_each(|shard| measured.shard(shard).bytes = shard_mib * MIB);
        measured.policy().split_bytes / MIB
    };
    assert_eq!([0, 100, 400, 5000].map(&mut limit), [256, 256, 800, 2048]);
    (1..=12).for_each(|shard| measured.shard(shard).bytes = 400 * MIB);
    assert_eq!(measured.plan(), [""; 0], "there are four shards for each lane already");
    measured.shard(5).bytes = 1000 * MIB;
    assert_eq!(measured.plan(), ["5: split: it has 1000.0 MiB, more than placement.split_bytes"]);

    let off = Policy { split_bytes: 0, ..Policy::default() };
    assert_eq!(off.grown(&measured.cluster.list, &measured.cluster.shards, &measured.figures), off);
}

#[test]
fn the_size_limit_stays_when_a_planner_starts_while_half_of_the_nodes_are_away() {
    let mut measured = Measured::new(6, 24);
    (1..=24).for_each(|shard| measured.shard(shard).bytes = 400 * MIB);
    let before = measured.policy();
    assert_eq!(before.split_bytes, 800 * MIB);
    measured.cluster.down = (4..=6).map(NodeId).collect();
    measured.figures.nodes.retain(|node, _| node.0 < 4);
    measured.figures.shards.retain(|group, _| measured.leaders[group].0 < 4);
    assert_eq!(measured.policy(), before);
    measured.shard(1).bytes = 1000 * MIB;
    let split = "1: split: it has 1000.0 MiB, more than placement.split_bytes".to_owned();
    assert!(measured.plan().contains(&split), "{:?}", measured.plan());

    (4..=6).for_each(|node| measured.cluster.state(node, MemberState::Lost));
    assert_eq!(measured.policy().split_bytes, 1800 * MIB, "the lanes of lost nodes do not count");
}

#[test]
fn load_splits_only_shards_that_have_much_of_a_lane() {
    let mut measured = Measured::new(3, 6);
    (1..=6).for_each(|shard| measured.shard(shard).load = 30_000);
    assert_eq!(measured.plan(), [""; 0]);
    measured.shard(2).load = 60_000;
    let split = "2: split: it serves 60000 keys a second, more than placement.split_load";
    (1..=2).for_each(|node| measured.node(node).is_saturated = true);
    assert_eq!(measured.plan(), [split]);
    measured.node(3).is_saturated = true;
    assert_eq!(measured.plan(), [""; 0], "no core is free for another shard");
}

#[test]
fn small_neighbours_merge_except_over_borders_of_the_bootstrap() {
    let mut measured = Measured::new(3, 3);
    let merges = |measured: &Measured| -> Vec<String> {
        let plan = measured.plan();
        plan.iter().map(|step| step.split(": both").next().unwrap().to_owned()).collect()
    };
    for (shard, bytes) in [(1, MIB), (2, 40 * MIB), (3, 30 * MIB)] {
        (measured.shard(shard).bytes, measured.shard(shard).is_small) = (bytes, true);
    }
    assert_eq!(merges(&measured), ["1: merge into shard 2"]);
    measured.borders = vec![measured.cluster.shards[&GroupId(2)].descriptor.range.start.clone()];
    assert_eq!(merges(&measured), [""; 0], "the other two are too large together");
    measured.shard(3).bytes = 20 * MIB;
    assert_eq!(merges(&measured), ["3: merge into shard 2"]);
    measured.shard(2).is_small = false;
    assert_eq!(merges(&measured), [""; 0]);
}

#[test]
fn the_new_shard_of_a_split_gets_its_copies_first_also_while_paused() {
    let mut measured = Measured::new(3, 40);
    measured.is_paused = true;
    (1..=40).for_each(|shard| measured.cluster.set(shard, &[1], &[]));
    let empty = KeyRange::new("m", Some(Bytes::from("m")));
    measured.cluster.shards.get_mut(&GroupId(40)).unwrap().descriptor.range = empty;
    let first = "40: copy to nodes 2, 3: a split waits for the copies of the new shard";
    assert_eq!(measured.plan()[0], first);
}
