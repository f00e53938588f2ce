//! A numerical model of a cluster, whose leaders execute the planner's steps.
//!
//! A move takes two plans, as in the product: the first adds a learner, and the second has to find the move again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use flotilla_router::cluster::membership::{ListedNode, MemberState, NodeList};
use flotilla_router::cluster::planner::Meter;
use flotilla_router::cluster::planner::OrderKind;
use flotilla_router::cluster::planner::PlanView;
use flotilla_router::cluster::planner::Policy;
use flotilla_router::cluster::planner::{Action, Layout, PlannerInput, Step};
use flotilla_router::cluster::planner::{LoadStats, NodeStats};
use flotilla_shard::lanes::ShardCounters;
use flotilla_shard::{
    Descriptor, Epoch, GroupId, KeyRange, Members, NodeId, Placement, ReplicaDescriptor, ReplicaId,
    ShardReport,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::PlacementArgs;

const COPIES: usize = 3;
const LANES: u32 = 8;

/// A step that has been completed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CompletedStep {
    /// A shard moved from the first voters to the second.
    Move(GroupId, Vec<NodeId>, Vec<NodeId>),
    /// Leadership was transferred from the first node to the second.
    Transfer(GroupId, NodeId, NodeId),
    /// A learner was removed without having become a voter.
    GivenUp,
    /// A shard was split at this key.
    Split(Bytes),
    /// A merge removed the shard boundary at this key.
    Merge(Bytes),
}

/// The modelled size and load of a shard.
#[derive(Clone, Copy)]
struct Rows {
    counters: ShardCounters,
    /// Keys accessed per second; a quarter of the accesses are writes.
    load: u64,
    /// All requests go to one key.
    has_hot_key: bool,
}

pub(super) struct Model {
    policy: Policy,
    noise: u64,
    random: StdRng,
    now: Instant,
    list: NodeList,
    reachable: BTreeSet<NodeId>,
    shards: BTreeMap<GroupId, ShardReport>,
    leaders: BTreeMap<GroupId, NodeId>,
    rows: BTreeMap<GroupId, Rows>,
    next_group: u64,
    meter: Meter,
    figures: LoadStats,
    layout: Layout,
}

impl CompletedStep {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            CompletedStep::Move(..) => "moves",
            CompletedStep::Transfer(..) => "transfers",
            CompletedStep::GivenUp => "moves given up",
            CompletedStep::Split(_) => "splits",
            CompletedStep::Merge(_) => "merges",
        }
    }

    /// The step that `self` undoes.
    pub(super) fn opposite(&self) -> Option<CompletedStep> {
        match self.clone() {
            CompletedStep::Move(group, from, to) => Some(CompletedStep::Move(group, to, from)),
            CompletedStep::Transfer(group, from, to) => {
                Some(CompletedStep::Transfer(group, to, from))
            }
            CompletedStep::GivenUp => None,
            CompletedStep::Split(key) => Some(CompletedStep::Merge(key)),
            CompletedStep::Merge(key) => Some(CompletedStep::Split(key)),
        }
    }
}

impl Model {
    /// Creates shards of up to 1.1 times the split size, on random nodes. A fifth of the shards
    /// have load, and a few are overloaded.
    pub(super) fn new(args: &PlacementArgs, policy: Policy) -> Model {
        let reachable: BTreeSet<NodeId> = (1..=args.nodes).map(NodeId).collect();
        let (state, address) = (MemberState::Member, String::new());
        let listed = ListedNode { incarnation: 1, address, state, is_founder: false };
        let nodes = reachable.iter().map(|node| (*node, listed.clone())).collect();
        let described = |node: &NodeId| NodeStats {
            zone: node.0.checked_rem(args.zones).map_or_else(String::new, |zone| zone.to_string()),
            lanes: LANES,
            takes_replicas: true,
            takes_leaderships: true,
            ..NodeStats::default()
        };
        let described = reachable.iter().map(|node| (*node, described(node))).collect();
        let mut model = Model {
            policy,
            noise: args.noise,
            random: StdRng::seed_from_u64(args.seed),
            now: Instant::now(),
            list: NodeList { version: 1, nodes, copies: Some(COPIES as u8) },
            reachable,
            shards: BTreeMap::new(),
            leaders: BTreeMap::new(),
            rows: BTreeMap::new(),
            next_group: 1,
            layout: Layout::default(),
            meter: Meter::new(policy),
            figures: LoadStats { nodes: described, shards: BTreeMap::new() },
        };
        let (width, filled) = (u64::MAX / args.shards, (args.nodes * 9 / 10) as usize);
        for number in 0..args.shards {
            let range = KeyRange::new(key(number * width), Some(key((number + 1) * width)));
            let nodes = rand::seq::index::sample(&mut model.random, filled, COPIES);
            let nodes: Vec<NodeId> = nodes.iter().map(|node| NodeId(node as u64 + 1)).collect();
            let bytes = model.random.random_range(0..policy.split_bytes * 11 / 10);
            let load = match model.random.random_range(0..100) {
                0 => model.random.random_range(0..policy.split_load * 4),
                1..20 => model.random.random_range(0..policy.split_load / 2),
                _ => 0,
            };
            let has_hot_key = model.random.random_ratio(1, 10);
            model.found(range, &nodes, bytes, load, has_hot_key);
        }
        model
    }

    /// Adds a shard with replicas on `nodes`; the first node is its leader.
    fn found(
        &mut self,
        range: KeyRange,
        nodes: &[NodeId],
        bytes: u64,
        load: u64,
        has_hot_key: bool,
    ) {
        let (group, epoch) = (GroupId(self.next_group), Epoch::FIRST);
        self.next_group += 1;
        let members = Members::of_voters(nodes.iter().map(replica).collect());
        let descriptor = Descriptor { group, range, epoch, replicas: members.voters.clone() };
        self.shards.insert(group, ShardReport { descriptor, members });
        self.leaders.insert(group, nodes[0]);
        let counters = ShardCounters {
            group,
            version: epoch.version,
            bytes,
            read: 0,
            written: 0,
            is_handing_over: false,
        };
        self.rows.insert(group, Rows { counters, load, has_hot_key });
    }

    /// Advances virtual time by one period and updates the load statistics.
    pub(super) fn measure(&mut self) {
        self.now += self.policy.period;
        for rows in self.rows.values_mut().filter(|rows| rows.load > 0) {
            let percent = self.random.random_range(100 - self.noise..=100 + self.noise);
            let keys = rows.load * self.policy.period.as_secs() * percent / 100;
            rows.counters.written += keys / 4;
            rows.counters.read += keys - keys / 4;
        }
        let readings: Vec<ShardCounters> = self.rows.values().map(|rows| rows.counters).collect();
        let changed = self.meter.measure(self.now, &readings, |_| None);
        self.figures.shards.extend(changed.into_iter().map(|figures| (figures.group, figures)));
    }

    pub(super) fn plan(&mut self) -> Vec<Step> {
        let (nodes, shards, reachable) = (&self.list, &self.shards, &self.reachable);
        let outlook = PlannerInput {
            view: PlanView { nodes, shards, reachable, catching_up: 0 },
            leaders: &self.leaders,
            figures: &self.figures,
            dead: &BTreeSet::new(),
            borders: &[],
            policy: &self.policy,
            is_paused: false,
        };
        self.layout.cells = outlook.cells(&self.layout.cells);
        outlook.steps_towards(&self.layout)
    }

    /// The number of shards with all their voters that are outside all cells.
    pub(super) fn strays(&self) -> usize {
        let cells = BTreeSet::from_iter(&self.layout.cells);
        let strays = |report: &&ShardReport| {
            let voters: Vec<NodeId> = report.members.voters.iter().map(|it| it.node).collect();
            voters.len() == COPIES && !cells.is_empty() && !cells.contains(&voters)
        };
        self.shards.values().filter(strays).count()
    }

    /// Executes a planner step. `None` if the step is not complete yet, or was declined.
    pub(super) fn execute(&mut self, step: &Step) -> Option<CompletedStep> {
        let group = step.group;
        let (leader, duty) = match &step.action {
            Action::Place(placement) => return self.place(placement),
            Action::Order(leader, order) => (*leader, order.duty),
        };
        match duty {
            OrderKind::Transfer(to) => {
                self.leaders.insert(group, to);
                Some(CompletedStep::Transfer(group, leader, to))
            }
            OrderKind::SplitByLoad if self.rows[&group].has_hot_key => {
                self.meter.decline(self.now, group, |declined| declined.split_by_load = true);
                None
            }
            OrderKind::SplitByLoad | OrderKind::SplitBySize => Some(self.split(group)),
            OrderKind::Merge(taker) => Some(self.merge(group, taker)),
        }
    }

    fn place(&mut self, placement: &Placement) -> Option<CompletedStep> {
        let group = placement.group;
        let members = &mut self.shards.get_mut(&group).expect("it was planned for").members;
        let voters: Vec<NodeId> = members.voters.iter().map(|voter| voter.node).collect();
        let new = placement.voters.iter().filter(|node| !voters.contains(node));
        let new: Vec<ReplicaDescriptor> = new.map(replica).collect();
        if new != members.learners {
            members.learners = new;
            return members.learners.is_empty().then_some(CompletedStep::GivenUp);
        }
        *members = Members::of_voters(placement.voters.iter().map(replica).collect());
        if !placement.voters.contains(&self.leaders[&group]) {
            self.leaders.insert(group, placement.voters[0]);
        }
        (voters.len() == COPIES)
            .then(|| CompletedStep::Move(group, voters, placement.voters.clone()))
    }

    /// Splits the shard in the middle. The new shard begins on the leader's node, and the placement
    /// plan adds its other replicas.
    fn split(&mut self, group: GroupId) -> CompletedStep {
        let range = self.shards[&group].descriptor.range.clone();
        let end = range.end.clone().expect("all ranges end");
        let middle = key(number(&range.start).midpoint(number(&end)));
        let Rows { counters, load, has_hot_key } = self.rows[&group];
        let (bytes, given) = (counters.bytes / 2, if has_hot_key { 0 } else { load / 2 });
        self.reshape(group, KeyRange::new(range.start, Some(middle.clone())), bytes, load - given);
        let leader = self.leaders[&group];
        self.found(KeyRange::new(middle.clone(), Some(end)), &[leader], bytes, given, false);
        CompletedStep::Split(middle)
    }

    fn merge(&mut self, giver: GroupId, taker: GroupId) -> CompletedStep {
        let (given, kept) = (self.rows.remove(&giver).expect("it exists"), self.rows[&taker]);
        let one = self.shards.remove(&giver).expect("it exists").descriptor.range;
        let other = self.shards[&taker].descriptor.range.clone();
        self.leaders.remove(&giver);
        let (left, right) = if one.start < other.start { (one, other) } else { (other, one) };
        assert_eq!(left.end.as_ref(), Some(&right.start), "only neighbours merge");
        let (bytes, load) = (given.counters.bytes + kept.counters.bytes, given.load + kept.load);
        self.reshape(taker, KeyRange::new(left.start, right.end), bytes, load);
        CompletedStep::Merge(right.start)
    }

    fn reshape(&mut self, group: GroupId, range: KeyRange, bytes: u64, load: u64) {
        let descriptor = &mut self.shards.get_mut(&group).expect("it exists").descriptor;
        (descriptor.range, descriptor.epoch.version) = (range, descriptor.epoch.version + 1);
        let rows = self.rows.get_mut(&group).expect("it exists");
        (rows.counters.version, rows.counters.bytes) = (descriptor.epoch.version, bytes);
        rows.load = load;
    }

    /// Describes the balance: the minimum and maximum of each quantity over the nodes, relative to
    /// the mean.
    pub(super) fn spread(&self) -> String {
        let mut totals = vec![[0; 4]; self.reachable.len()];
        let mut crowded = 0;
        for (group, report) in &self.shards {
            let (rows, voters) = (&self.rows[group], &report.members.voters);
            for voter in voters {
                let led = if self.leaders[group] == voter.node { rows.load } else { 0 };
                let total = &mut totals[voter.node.0 as usize - 1];
                let added = [1, rows.counters.bytes, rows.load, led];
                *total = std::array::from_fn(|at| total[at] + added[at]);
            }
            let zones = voters.iter().map(|voter| &self.figures.nodes[&voter.node].zone);
            let zones: Vec<&String> = zones.filter(|zone| !zone.is_empty()).collect();
            crowded += usize::from(BTreeSet::from_iter(&zones).len() < zones.len());
        }
        let range = |(at, name): (usize, &&str)| {
            let all = || totals.iter().map(|total| total[at] as f64);
            let mean = all().sum::<f64>() / totals.len() as f64;
            let (least, most) = (all().fold(f64::MAX, f64::min), all().fold(0.0, f64::max));
            format!("{name} {:.2} to {:.2}", least / mean, most / mean)
        };
        let names = ["replicas", "bytes", "writes", "led load"];
        let ranges: Vec<String> = names.iter().enumerate().map(range).collect();
        let shards = self.shards.len();
        format!("{shards} shards, {crowded} twice in a zone; of the mean: {}", ranges.join(", "))
    }
}

fn replica(node: &NodeId) -> ReplicaDescriptor {
    ReplicaDescriptor { node: *node, replica: ReplicaId(node.0) }
}

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn number(key: &[u8]) -> u64 {
    u64::from_be_bytes(key.try_into().expect("keys have eight bytes"))
}
