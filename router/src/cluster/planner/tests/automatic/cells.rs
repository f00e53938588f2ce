//! Shards stay on cells while nodes come and go.

use super::*;
use crate::cluster::planner::voter_sets::voters;
use crate::cluster::planner::{Cell, LeaderPreference};
use crate::metadata::cells::founding_cells;
use proptest::prelude::*;

impl Measured {
    /// A cluster that is founded on cells, with one node for each of the `zones`.
    fn founded(zones: &[&str], shards: u64) -> Measured {
        let mut measured = Measured::new(zones.len() as u64, shards);
        (1..).zip(zones).for_each(|(node, zone)| measured.node(node).zone = (*zone).to_owned());
        let cells = founding_cells(
            &(1..).map(NodeId).zip(zones.iter().copied()).collect(),
            3,
            shards as usize,
        );
        for (group, cell) in (1..=shards).zip(cells.iter().cycle()) {
            measured.cluster.set(group, &Vec::from_iter(cell.iter().map(|node| node.0)), &[]);
        }
        Measured { layout: Some(Layout { cells, ..Layout::default() }), ..measured }
    }

    fn join(&mut self, zone: &str) {
        let id = self.cluster.list.nodes.len() as u64 + 1;
        self.cluster.list = self.cluster.list.admit(id, &format!("host{id}:7")).unwrap().0;
        let stats = NodeStats { zone: zone.to_owned(), ..self.node(1).clone() };
        self.figures.nodes.insert(NodeId(id), stats);
    }

    /// The voters of all shards but the meta group.
    fn places(&self) -> Vec<Cell> {
        let sorted = |report| BTreeSet::from_iter(voters(report)).into_iter().collect();
        self.cluster.shards.values().skip(1).map(sorted).collect()
    }

    /// Takes one step of each move, as if the planner died after each plan. No move may cost a copy.
    fn advance(&mut self) -> bool {
        let (list, steps) = (self.cluster.list.clone(), self.steps());
        for step in &steps {
            let Action::Place(placement) = &step.action else { panic!("{step:?}") };
            let is_up = |node: &NodeId| !self.cluster.down.contains(node);
            let before = voters(&self.cluster.shards[&step.group]).filter(is_up).count();
            assert!(placement.voters.iter().copied().filter(is_up).count() >= before.min(3));
            self.cluster.step(placement);
        }
        !steps.is_empty() || list != self.cluster.list
    }

    /// Executes all moves, and checks that they end with every shard on a cell.
    fn settle(&mut self) {
        assert!((0..1000).any(|_| !self.advance()), "moves do not end: {:?}", self.steps());
        self.cluster.check_finished();
        let cells = &self.layout.as_ref().unwrap().cells;
        for place in self.places() {
            assert!(cells.is_empty() || cells.contains(&place), "{place:?} is none of {cells:?}");
        }
    }
}

#[test]
fn no_shard_of_a_new_cluster_moves() {
    for (nodes, shards) in (4..=13).flat_map(|it| [1, 8, 8 * it as u64].map(|shards| (it, shards)))
    {
        for zones in [vec![""; nodes], ["a", "b", "c"].repeat(5)[..nodes].to_vec()] {
            let mut measured = Measured::founded(&zones, shards);
            let founded = measured.places();
            measured.settle();
            assert_eq!(measured.places(), founded, "{shards} shards in {zones:?}");
        }
    }
}

#[test]
fn nodes_that_join_one_by_one_get_their_share_on_cells() {
    let mut measured = Measured::founded(&[""; 3], 72);
    for nodes in 4..=12 {
        measured.join("");
        measured.settle();
        let (replicas, mean) = (measured.replicas(), 3 * 72 / nodes);
        assert!(replicas.iter().all(|it| it.abs_diff(mean) <= mean / 10 + 1), "{replicas:?}");
    }
    assert_eq!(BTreeSet::from_iter(measured.places()).len(), 4);
}

#[test]
fn a_zone_that_is_lost_during_moves_costs_no_copy_and_is_filled_when_it_returns() {
    let mut measured = Measured::founded(&["a", "b", "c"], 36);
    for zone in ["a", "b", "c", "a"] {
        measured.settle();
        measured.join(zone);
    }
    assert!(measured.advance());
    measured.cluster.down = [3, 6].map(NodeId).into();
    measured.advance();
    measured.dead = measured.cluster.down.clone();
    measured.settle();
    let in_zone = |measured: &Measured| measured.replicas()[2] + measured.replicas()[5];
    assert_eq!(in_zone(&measured), 0);
    (measured.cluster.down, measured.dead) = Default::default();
    measured.settle();
    assert_eq!(in_zone(&measured), 36);
}

#[test]
fn a_replacement_takes_the_place_of_the_lost_node_and_nothing_else_moves() {
    let mut measured = Measured::founded(&[""; 9], 72);
    let mut expected = measured.places();
    measured.cluster.state(2, MemberState::Lost);
    measured.join("");
    measured.settle();
    for place in expected.iter_mut().filter(|place| place.contains(&NodeId(2))) {
        *place = [1, 3, 10].map(NodeId).into();
    }
    assert_eq!(measured.places(), expected);
}

#[test]
fn a_planner_that_does_not_know_the_zone_of_an_absent_node_keeps_the_cells() {
    let mut measured = Measured::founded(&["a", "a", "a", "b", "c"], 12);
    measured.settle();
    let layout = measured.layout.clone();
    measured.cluster.down.insert(NodeId(1));
    measured.figures.nodes.remove(&NodeId(1));
    assert_eq!((measured.steps(), measured.layout), (Vec::new(), layout));
}

#[test]
fn the_new_shard_of_a_split_stays_on_its_cell_unless_a_disk_there_is_full() {
    let mut measured = Measured::founded(&[""; 9], 9);
    for has_room in [true, false] {
        measured.node(6).takes_replicas = has_room;
        measured.cluster.set(1, &[5], &[]);
        let Action::Place(placement) = measured.steps().remove(0).action else { panic!() };
        assert_eq!(placement.voters == [4, 5, 6].map(NodeId), has_room);
    }
}

#[test]
fn busy_shards_are_spread_over_the_preferred_nodes_only() {
    let mut measured = Measured::founded(&["a", "a", "b"], 8);
    measured.layout.as_mut().unwrap().preference = LeaderPreference::Zone("a".to_owned());
    for shard in 1..=8 {
        (measured.shard(shard).load, measured.shard(shard).is_busy) = (5000, true);
        measured.leaders.insert(GroupId(shard), NodeId(1));
    }
    measured.finish();
    let led = [1, 2, 3].map(|node| measured.leaders.values().filter(|it| it.0 == node).count());
    assert_eq!(led, [4, 4, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn clusters_that_change_during_moves_end_on_cells(
        founders in 3..10usize,
        zones in 0..5usize,
        shards in 1..30u64,
        events in prop::collection::vec((0..6u8, 0..100usize, 0..8u8), 1..10),
    ) {
        let zone = |at: usize| at.checked_rem(zones).map_or("", |at| ["a", "b", "c", "d"][at]);
        let mut measured = Measured::founded(&Vec::from_iter((0..founders).map(zone)), shards);
        for (kind, choice, plans) in events {
            let usable: Vec<NodeId> = measured.cluster.list.usable().collect();
            let node = usable[choice % usable.len()];
            match kind {
                0 if usable.len() > 3 => measured.cluster.state(node.0, MemberState::Draining),
                1 => measured.cluster.down = [node].into(),
                2 => measured.is_paused ^= true,
                3 => measured.shard(choice as u64 % shards + 1).bytes = 200 * MIB,
                _ => measured.join(zone(choice)),
            }
            (0..plans).for_each(|_| _ = measured.advance());
        }
        (measured.cluster.down, measured.is_paused) = Default::default();
        measured.settle();
    }
}
