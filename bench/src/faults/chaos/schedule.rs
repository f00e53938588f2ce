//! The schedule of faults: a pure function of seed, length, nodes and kinds.
//!
//! Kinds are drawn without replacement from a bag that is refilled when empty, so that all kinds
//! occur; then victims, severity and duration are drawn. Most faults are sequential with a pause in
//! between; if a second one overlaps, the victims of both together are still a minority. A few
//! faults remove the majority; they never overlap with others.
//!
//! A membership fault ends with as many nodes as it began with, so that the size of a minority
//! stays the same. A lost node is replaced before the next fault.
//!
//! Invariants:
//!
//! * The same arguments give the same schedule, on every machine.
//! * Except during faults that remove the majority ([`Kind::takes_majority`]), a majority of the
//!   nodes is always unaffected and connected, possibly by slow or lossy links.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::fault::{Fault, Kind, Severity, Victims};

/// Time before the first fault.
const INITIAL_PAUSE: Duration = Duration::from_secs(2);

/// How many times each kind is in the full bag from which faults are drawn.
const BAG: [(Kind, usize); 19] = [
    (Kind::Kill, 3),
    (Kind::Stop, 2),
    (Kind::Restart, 1),
    (Kind::Wipe, 1),
    (Kind::Partition, 2),
    (Kind::OneWay, 2),
    (Kind::Loss, 1),
    (Kind::Delay, 1),
    (Kind::Narrow, 1),
    (Kind::Cut, 1),
    (Kind::SyncError, 1),
    (Kind::SyncDelay, 1),
    (Kind::FullDisk, 1),
    (Kind::Exchange, 1),
    (Kind::Undrain, 1),
    (Kind::Replace, 1),
    (Kind::KillMajority, 1),
    (Kind::StopMajority, 1),
    (Kind::Scatter, 1),
];

/// The inputs of a schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The duration.
    pub length: Duration,
    /// Number of initial nodes. Their ids begin with 1; nodes that join get the next ids.
    pub nodes: u64,
    /// The kinds of faults.
    pub kinds: BTreeSet<Kind>,
}

/// A fault with its start time and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// The start of the fault, relative to the start of the load.
    pub at: Duration,
    /// The duration.
    pub length: Duration,
    /// The fault.
    pub fault: Fault,
}

impl PlannedFault {
    /// The end of the fault, relative to the start of the load.
    pub fn end(&self) -> Duration {
        self.at + self.length
    }
}

/// Faults in order of their start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The faults.
    pub faults: Vec<PlannedFault>,
}

impl Schedule {
    /// Draws the schedule of `plan`.
    pub fn draw(plan: &Plan) -> Schedule {
        let mut builder = ScheduleBuilder {
            random: SmallRng::seed_from_u64(plan.seed),
            plan,
            bag: Vec::new(),
            minority: (plan.nodes as usize - 1) / 2,
            present: (1..=plan.nodes).collect(),
            newest: plan.nodes,
        };
        let mut faults = Vec::new();
        let mut at = INITIAL_PAUSE;
        while let Some(kind) = builder.kind() {
            let first = builder.fault(at, kind, &BTreeSet::new());
            let end = first.end();
            if end > plan.length {
                break;
            }
            builder.join(kind);
            let second = builder.companion(&first);
            builder.leave(&first.fault);
            let last = second.as_ref().map_or(end, |second| second.end().max(end));
            faults.push(first);
            faults.extend(second.filter(|second| second.end() <= plan.length));
            at = last + builder.milliseconds(500, 3_500);
        }
        Schedule { faults }
    }

    /// Number of faults of this kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.faults.iter().filter(|planned| planned.fault.kind == kind).count()
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for planned in &self.faults {
            writeln!(
                f,
                "  {:>8.3} s to {:>8.3} s  {}",
                planned.at.as_secs_f64(),
                planned.end().as_secs_f64(),
                planned.fault
            )?;
        }
        Ok(())
    }
}

struct ScheduleBuilder<'a> {
    random: SmallRng,
    plan: &'a Plan,
    bag: Vec<Kind>,
    /// Maximum number of affected nodes at a time.
    minority: usize,
    /// The nodes of the cluster.
    present: BTreeSet<u64>,
    /// The id of the node that joined last.
    newest: u64,
}

impl ScheduleBuilder<'_> {
    /// The next kind; `None` if no kind is selected.
    fn kind(&mut self) -> Option<Kind> {
        if self.bag.is_empty() {
            let kinds = BAG.iter().filter(|(kind, _)| self.plan.kinds.contains(kind));
            self.bag = kinds.flat_map(|(kind, count)| [*kind].repeat(*count)).collect();
            self.bag.shuffle(&mut self.random);
        }
        match self.bag.pop() {
            Some(Kind::Wipe) if self.founders().len() < 2 => self.kind(),
            kind => kind,
        }
    }

    /// The initial nodes that are still members. Only they refuse to start with an empty directory,
    /// and only if they reach another initial node; a node that joined would just join again.
    fn founders(&self) -> Vec<u64> {
        self.present.iter().copied().filter(|node| *node <= self.plan.nodes).collect()
    }

    /// Adds a node to the membership if a fault of this kind begins with a join.
    fn join(&mut self, kind: Kind) {
        if matches!(kind, Kind::Exchange | Kind::Undrain) {
            self.newest += 1;
            self.present.insert(self.newest);
        }
    }

    /// Applies the membership change that happens at the end of `fault`.
    fn leave(&mut self, fault: &Fault) {
        let Victims::Nodes(victims) = &fault.victims else { return };
        match fault.kind {
            Kind::Exchange => self.present.retain(|node| !victims.contains(node)),
            Kind::Undrain => drop(self.present.remove(&self.newest)),
            Kind::Replace => {
                self.newest += 1;
                self.present.retain(|node| !victims.contains(node));
                self.present.insert(self.newest);
            }
            _ => {}
        }
    }

    fn milliseconds(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.random.random_range(from..=to))
    }

    /// A fault at `at` that does not affect the nodes in `spared`.
    fn fault(&mut self, at: Duration, kind: Kind, spared: &BTreeSet<u64>) -> PlannedFault {
        let severity = self.severity(kind);
        let victims = self.victims(kind, spared);
        let (shortest, longest) = match kind {
            Kind::Restart => (300, 1_500),
            Kind::Wipe => (3_000, 6_000),
            Kind::Exchange => (3_000, 10_000),
            // Sometimes so short that the drain is cancelled before the first replica has moved.
            Kind::Undrain => (300, 6_000),
            Kind::Replace => (500, 5_000),
            Kind::KillMajority | Kind::StopMajority | Kind::Scatter => (2_500, 5_000),
            Kind::FullDisk => (4_000, 7_000),
            // Sometimes keep the killed node down so long that the other nodes must truncate their
            // logs.
            Kind::Kill if self.random.random_bool(0.2) => (10_000, 20_000),
            // Idle connections time out after five seconds, so draw durations below and above that.
            Kind::Partition | Kind::OneWay | Kind::Stop => (700, 8_000),
            _ => (1_000, 6_000),
        };
        let length = self.milliseconds(shortest, longest);
        PlannedFault { at, length, fault: Fault { kind, victims, severity } }
    }

    /// Sometimes a second fault that overlaps `first`.
    fn companion(&mut self, first: &PlannedFault) -> Option<PlannedFault> {
        let share = if first.fault.kind.changes_members() { 0.7 } else { 0.35 };
        if first.fault.kind.takes_majority() || !self.random.random_bool(share) {
            return None;
        }
        let Victims::Nodes(victims) = &first.fault.victims else { return None };
        let hit = &if first.fault.kind.hurts() { victims.clone() } else { BTreeSet::new() };
        let at = first.at + first.length.mul_f64(self.random.random_range(0.1..0.9));
        // Hit another node if a majority remains; otherwise delay all messages.
        let others = [Kind::Kill, Kind::Stop, Kind::Partition, Kind::OneWay, Kind::Restart];
        let kinds: &[Kind] = if hit.len() < self.minority { &others } else { &[Kind::Delay] };
        let kinds: Vec<Kind> =
            kinds.iter().copied().filter(|kind| self.plan.kinds.contains(kind)).collect();
        let kind = *kinds.choose(&mut self.random)?;
        if kind == first.fault.kind {
            return None;
        }
        let mut second = self.fault(at, kind, hit);
        if let Victims::Nodes(nodes) = &mut second.fault.victims {
            while hit.len() + nodes.len() > self.minority {
                nodes.pop_first();
            }
        }
        if first.fault.kind.changes_members() {
            // The first fault ends by waiting until all replicas have moved, which needs running
            // nodes. So the second must end earlier.
            let left = first.end().saturating_sub(at + Duration::from_millis(1));
            second.length = second.length.min(left);
        }
        Some(second)
    }

    fn severity(&mut self, kind: Kind) -> Severity {
        match kind {
            Kind::OneWay if self.random.random_bool(0.5) => Severity::Mute,
            Kind::OneWay => Severity::Deaf,
            Kind::Loss => Severity::PerMille(self.random.random_range(20..=300)),
            Kind::Delay => Severity::Milliseconds(self.random.random_range(5..=60)),
            Kind::Narrow => Severity::BytesPerSecond(self.random.random_range(16..=256) << 10),
            Kind::SyncDelay => Severity::Milliseconds(self.random.random_range(100..=2_000)),
            _ => Severity::None,
        }
    }

    fn victims(&mut self, kind: Kind, spared: &BTreeSet<u64>) -> Victims {
        let small_disk = self.plan.kinds.contains(&Kind::FullDisk).then_some(self.plan.nodes);
        let mut nodes: Vec<u64> = match kind {
            Kind::Wipe => self.founders(),
            _ => self.present.iter().copied().collect(),
        };
        nodes.retain(|node| !spared.contains(node));
        if kind.changes_members() {
            nodes.retain(|node| Some(*node) != small_disk);
        }
        nodes.shuffle(&mut self.random);
        let several = self.random.random_range(1..=self.minority.max(1));
        let is_busiest = self.random.random_bool(0.5);
        let count = match kind {
            Kind::Delay | Kind::Scatter => return Victims::All,
            // The node with the small disk.
            Kind::FullDisk => return Victims::Nodes(BTreeSet::from([self.plan.nodes])),
            Kind::Kill | Kind::Stop | Kind::Partition | Kind::OneWay | Kind::SyncDelay
                if spared.is_empty() && is_busiest =>
            {
                return Victims::Busiest;
            }
            Kind::KillMajority | Kind::StopMajority => {
                let all = self.present.len();
                self.random.random_range(all - self.minority..=all)
            }
            Kind::Kill | Kind::Stop | Kind::Partition => several,
            _ => 1,
        };
        Victims::Nodes(nodes.into_iter().take(count).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64, nodes: u64) -> Plan {
        let kinds = Kind::ALL.into_iter().collect();
        Plan { seed, length: Duration::from_secs(300), nodes, kinds }
    }

    #[test]
    fn schedules_are_determined_by_their_seed() {
        assert_eq!(Schedule::draw(&plan(7, 3)), Schedule::draw(&plan(7, 3)));
        assert_ne!(Schedule::draw(&plan(7, 3)), Schedule::draw(&plan(8, 3)));
    }

    #[test]
    fn every_kind_occurs_and_the_time_is_used() {
        for nodes in [3, 5] {
            let schedule = Schedule::draw(&plan(1, nodes));
            let rare: Vec<Kind> =
                Kind::ALL.into_iter().filter(|kind| schedule.count(*kind) == 0).collect();
            assert!(rare.is_empty(), "{nodes} nodes: never {rare:?} in\n{schedule}");
            assert!(schedule.faults.len() > 30, "{schedule}");
            let last = schedule.faults.iter().map(PlannedFault::end).max().unwrap();
            assert!(last <= Duration::from_secs(300) && last > Duration::from_secs(280));
        }
    }

    #[test]
    fn a_majority_is_unaffected_except_by_faults_that_take_it_away() {
        for seed in 0..200 {
            for nodes in [3, 5] {
                let schedule = Schedule::draw(&plan(seed, nodes));
                for planned in &schedule.faults {
                    let at_once = schedule
                        .faults
                        .iter()
                        .filter(|other| other.at <= planned.at && planned.at < other.end());
                    let mut hit = BTreeSet::new();
                    let mut others = 0;
                    for other in at_once {
                        others += 1;
                        match &other.fault.victims {
                            _ if !other.fault.kind.hurts() => {}
                            Victims::Nodes(nodes) => hit.extend(nodes.iter().copied()),
                            Victims::Busiest => hit.extend([99]),
                            Victims::All => {}
                        }
                    }
                    if planned.fault.kind.takes_majority() {
                        assert_eq!(
                            others, 1,
                            "seed {seed}: these faults do not overlap:\n{schedule}"
                        );
                    } else {
                        assert!(
                            hit.len() <= (nodes as usize - 1) / 2,
                            "seed {seed}: {hit:?} of {nodes} hit at {:?}:\n{schedule}",
                            planned.at
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn only_present_nodes_are_hit_and_their_number_stays() {
        let mut left = 0;
        for seed in 0..100 {
            let (mut present, mut newest) = (BTreeSet::from([1, 2, 3]), 3);
            // The pending membership change: when the fault ends, which node leaves, and which node
            // joins.
            let mut change: Option<(Duration, u64, Option<u64>)> = None;
            for planned in Schedule::draw(&plan(seed, 3)).faults {
                if let Some((_, gone, new)) = change.take_if(|change| planned.at >= change.0) {
                    present.remove(&gone);
                    present.extend(new);
                    assert_eq!(present.len(), 3, "seed {seed}");
                }
                let Victims::Nodes(victims) = &planned.fault.victims else { continue };
                assert!(victims.is_subset(&present), "seed {seed}: {planned:?}, {present:?}");
                if !planned.fault.kind.changes_members() {
                    continue;
                }
                let victim = *victims.first().expect("one node");
                assert_ne!(victim, 3, "seed {seed}: it has the small disk");
                newest += 1;
                left += 1;
                change = Some(match planned.fault.kind {
                    Kind::Exchange => (planned.end(), victim, None),
                    Kind::Undrain => (planned.end(), newest, None),
                    _ => (planned.end(), victim, Some(newest)),
                });
                match planned.fault.kind {
                    Kind::Replace => present.remove(&victim),
                    _ => present.insert(newest),
                };
            }
        }
        assert!(left > 300, "{left} nodes left in 100 schedules");
    }

    #[test]
    fn only_selected_kinds_occur() {
        let kinds = BTreeSet::from([Kind::Kill, Kind::Scatter]);
        let schedule = Schedule::draw(&Plan { kinds: kinds.clone(), ..plan(3, 3) });
        assert!(schedule.faults.iter().all(|planned| kinds.contains(&planned.fault.kind)));
        let none = Schedule::draw(&Plan { kinds: BTreeSet::new(), ..plan(3, 3) });
        assert_eq!(none.faults, []);
    }
}
