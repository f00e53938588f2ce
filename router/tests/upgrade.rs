//! The agreement on data formats among members that crash, restart, lose messages, upgrade and roll
//! back their release, and get contradictory orders. No member may switch to a new format before
//! all have marked their directories.

use flotilla_router::cluster::upgrade::{Marks, Report, Upgrade, Waiting};
use flotilla_shard::{FORMAT_OLDEST, Format, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const OLD: Format = FORMAT_OLDEST;
const NEW: Format = 2;
const AFTER: Duration = Duration::from_secs(20);

/// A member: a permanent directory, a release that may change, and a process.
struct Node {
    marks: Marks,
    boots: u64,
    release: Format,
    process: Option<Upgrade>,
    /// Marks that were decided but are not on disk yet.
    unwritten: Option<Marks>,
    /// After a failed write: the marks that must be written again, because the content of the disk is
    /// unknown.
    unknown: Option<Marks>,
    inbox: Vec<(NodeId, Report)>,
}

struct Cluster {
    rng: StdRng,
    nodes: BTreeMap<NodeId, Node>,
    /// Reports in flight by sender and receiver. Dropped when either process ends.
    links: BTreeMap<(NodeId, NodeId), VecDeque<Report>>,
    now: Duration,
    /// True if writes to disk may fail.
    has_faults: bool,
}

impl Cluster {
    fn new(seed: u64, size: u64) -> Cluster {
        let node = || Node {
            marks: Marks::default(),
            boots: 5,
            release: OLD,
            process: None,
            unwritten: None,
            unknown: None,
            inbox: Vec::new(),
        };
        let nodes = (1..=size).map(|id| (NodeId(id), node())).collect();
        let rng = StdRng::seed_from_u64(seed);
        Cluster { rng, nodes, links: BTreeMap::new(), now: Duration::ZERO, has_faults: true }
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    fn stop(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        (node.process, node.unwritten, node.unknown) = (None, None, None);
        node.inbox.clear();
        self.links.retain(|(from, to), _| *from != id && *to != id);
    }

    /// Starts this release; false if it refuses the directory.
    fn start(&mut self, id: NodeId, release: Format) -> bool {
        let others: Vec<NodeId> = self.ids().into_iter().filter(|other| *other != id).collect();
        let node = self.nodes.get_mut(&id).unwrap();
        if node.marks.marked > release {
            return false;
        }
        node.boots += 1;
        node.release = release;
        // An old release has no marks, and loses a hold.
        let process = Upgrade::new(release, AFTER, node.marks, node.boots, false, others);
        node.process = Some(process);
        true
    }

    /// Opens or breaks a connection.
    fn connect(&mut self, a: NodeId, b: NodeId, is_up: bool) {
        let reports =
            |id: &NodeId| self.nodes[id].process.is_some() && self.nodes[id].release > OLD;
        let can_report = reports(&a) && reports(&b);
        for link in [(a, b), (b, a)] {
            self.links.remove(&link);
            if is_up && can_report {
                self.links.insert(link, VecDeque::new());
            }
        }
        for (here, there) in [(a, b), (b, a)] {
            let other = &self.nodes[&there];
            let (release, is_up) = (other.release, is_up && other.process.is_some());
            if let Some(process) = &mut self.nodes.get_mut(&here).unwrap().process {
                process.observe(there, is_up.then_some(release), is_up);
            }
        }
    }

    /// One tick of a node, which may crash in the middle.
    fn tick(&mut self, id: NodeId) {
        let (fails, arrived) =
            (self.has_faults && self.rng.random_bool(0.2), self.rng.random_bool(0.5));
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(process) = &mut node.process else { return };
        if node.release == OLD {
            return;
        }
        if let Some(marks) = node.unknown {
            if fails {
                return;
            }
            (node.marks, node.unknown) = (marks, None);
        }
        match node.unwritten.take() {
            Some(marks) if fails => {
                let before = std::mem::replace(&mut node.marks, marks);
                process.not_written(before);
                node.unknown = Some(before);
                if !arrived {
                    node.marks = before;
                }
                return;
            }
            // Reports are sent only after the disk write.
            Some(marks) => node.marks = marks,
            None => {
                node.inbox.drain(..).for_each(|(from, report)| process.receive(from, report));
                node.unwritten = process.next(self.now);
                if node.unwritten.is_some() {
                    return;
                }
            }
        }
        for ((from, to), link) in &mut self.links {
            if *from == id {
                link.push_back(process.report_for(*to));
            }
        }
    }

    fn order(&mut self, id: NodeId) {
        let order = self.rng.random_range(0..6);
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(process) = node.process.as_mut().filter(|_| node.release > OLD) else { return };
        if node.unwritten.is_some() || node.unknown.is_some() {
            return;
        }
        node.unwritten = Some(match order {
            0 | 1 => process.finish(),
            2 => process.hold().unwrap_or(node.marks),
            _ => process.back().unwrap_or(node.marks),
        });
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.rng.random_range(0..900));
        let ids = self.ids();
        let id = ids[self.rng.random_range(0..ids.len())];
        let other = ids[self.rng.random_range(0..ids.len())];
        match self.rng.random_range(0..100) {
            0..45 => self.tick(id),
            45..75 => {
                let report = self.links.get_mut(&(other, id)).and_then(VecDeque::pop_front);
                let node = self.nodes.get_mut(&id).unwrap();
                node.inbox.extend(report.map(|report| (other, report)));
            }
            75..90 if id != other => {
                let is_up = self.rng.random_bool(0.8);
                self.connect(id, other, is_up);
            }
            90..93 => self.order(id),
            93..96 => self.stop(id),
            _ if self.nodes[&id].process.is_none() => {
                let release = if self.rng.random_bool(0.7) { NEW } else { OLD };
                self.start(id, release);
            }
            _ => {}
        }
    }

    /// Checks that all directories are marked if any member has switched to the new format, or is
    /// about to write that.
    fn check(&self, seed: u64) {
        let risen = self.nodes.values().map(|node| node.marks.risen).max().unwrap();
        for (id, node) in &self.nodes {
            assert!(
                node.marks.marked >= risen,
                "seed {seed}: a member has risen to {risen}, but {id} is marked {:?}",
                node.marks
            );
        }
    }

    /// Starts the new release everywhere, connects all members, and orders `finish`.
    fn heal(&mut self) {
        let ids = self.ids();
        self.has_faults = false;
        for id in &ids {
            self.stop(*id);
            assert!(self.start(*id, NEW), "the newest release opens everything");
        }
        for a in &ids {
            ids.iter().filter(|b| *b > a).for_each(|b| self.connect(*a, *b, true));
        }
        for id in &ids {
            let node = self.nodes.get_mut(id).unwrap();
            node.marks = node.process.as_mut().unwrap().finish();
        }
        for _ in 0..12 {
            self.now += Duration::from_secs(1);
            for id in &ids {
                self.tick(*id);
            }
            let links = std::mem::take(&mut self.links);
            for ((from, to), link) in links {
                let inbox = &mut self.nodes.get_mut(&to).unwrap().inbox;
                inbox.extend(link.into_iter().map(|report| (from, report)));
                self.links.insert((from, to), VecDeque::new());
            }
        }
    }
}

#[test]
fn no_member_rises_before_all_have_marked_and_in_the_end_all_rise() {
    let (mut rose, mut went_back) = (0, 0);
    for seed in 0..1_500 {
        let mut cluster = Cluster::new(seed, 1 + seed % 4);
        let mut was_marked = false;
        for _ in 0..400 {
            cluster.step();
            cluster.check(seed);
            let is_marked = cluster.nodes.values().any(|node| node.marks.marked > OLD);
            went_back += u32::from(was_marked && !is_marked);
            was_marked = is_marked;
        }
        rose += u32::from(cluster.nodes.values().any(|node| node.marks.risen > OLD));
        cluster.heal();
        cluster.check(seed);
        for (id, node) in &cluster.nodes {
            assert_eq!(
                node.marks.risen, NEW,
                "seed {seed}: {id} has not risen: {:?}",
                node.process
            );
            let waiting = node.process.as_ref().unwrap().waiting(cluster.now);
            assert_eq!(waiting, Waiting::Nothing);
        }
    }
    assert!(
        rose > 200 && went_back > 20,
        "{rose} rose, {went_back} went back: too few to prove anything"
    );
}

fn two(after: Duration) -> Upgrade {
    Upgrade::new(NEW, after, Marks::default(), 7, false, [NodeId(2)])
}

/// The report of a member that has taken all possible steps.
fn marked() -> Report {
    Report {
        serial: 1,
        acknowledged: 0,
        speaks: NEW,
        marked: NEW,
        risen: OLD,
        wanted: 0,
        is_held: false,
    }
}

#[test]
fn time_begins_when_the_last_member_reads_the_format() {
    let mut node = two(Duration::from_secs(60));
    assert_eq!(node.waiting(Duration::ZERO), Waiting::Unknown(vec![NodeId(2)]));
    node.observe(NodeId(2), Some(OLD), true);
    assert_eq!(node.next(Duration::from_secs(100)), None);
    assert_eq!(node.waiting(Duration::ZERO), Waiting::Older(vec![(NodeId(2), OLD)]));
    node.observe(NodeId(2), Some(NEW), true);
    assert_eq!(node.next(Duration::from_secs(100)), None);
    let left = Waiting::Time(Duration::from_secs(1));
    assert_eq!(node.waiting(Duration::from_secs(159)), left);
    let marks = node.next(Duration::from_secs(160)).expect("a minute has passed");
    assert_eq!((marks.marked, marks.risen), (NEW, OLD));
    assert_eq!(node.next(Duration::from_secs(500)), None, "the other has not marked its directory");
    assert_eq!(node.waiting(Duration::ZERO), Waiting::Unmarked(vec![NodeId(2)]));
    node.receive(NodeId(2), marked());
    assert_eq!(node.next(Duration::from_secs(500)).map(|marks| marks.risen), Some(NEW));
    assert!(node.back().unwrap_err().to_string().contains("too late"));
}

#[test]
fn a_new_cluster_rises_at_once_unless_one_of_it_is_older() {
    let others = [NodeId(2)];
    let day = Duration::from_secs(86_400);
    let mut node = Upgrade::new(NEW, day, Marks::default(), 1, true, others);
    assert_eq!(node.next(Duration::ZERO), None, "the other member is unknown");
    node.observe(NodeId(2), Some(NEW), true);
    assert!(node.next(Duration::ZERO).is_some());
    let mut node = Upgrade::new(NEW, day, Marks::default(), 1, true, others);
    node.observe(NodeId(2), Some(OLD), true);
    assert_eq!(node.next(Duration::ZERO), None);
    node.observe(NodeId(2), Some(NEW), true);
    assert_eq!(
        node.next(Duration::ZERO),
        None,
        "it was upgraded from an older release, so that it can go back"
    );
}

#[test]
fn an_order_to_finish_reaches_all_members_and_survives_a_restart() {
    let day = Duration::from_secs(86_400);
    let start = |other| {
        let mut node = Upgrade::new(NEW, day, Marks::default(), 7, false, [NodeId(other)]);
        node.observe(NodeId(other), Some(NEW), true);
        node
    };
    let (mut one, mut two) = (start(2), start(1));
    one.finish();
    two.receive(NodeId(1), one.report_for(NodeId(2)));
    // A restart loses the order to finish, but the node that issued it learns it back from its
    // peer.
    let mut one = start(2);
    assert_eq!(one.next(Duration::ZERO), None);
    one.receive(NodeId(2), two.report_for(NodeId(1)));
    assert!(one.next(Duration::ZERO).is_some() && two.next(Duration::ZERO).is_some());

    let mut two = start(1);
    two.hold().unwrap();
    let mut one = start(2);
    one.receive(NodeId(2), two.report_for(NodeId(1)));
    assert_eq!(one.waiting(Duration::ZERO), Waiting::HeldBy(vec![NodeId(2)]));
}

#[test]
fn a_mark_is_removed_once_all_have_acknowledged_that() {
    let mut node = two(Duration::ZERO);
    node.observe(NodeId(2), Some(NEW), true);
    assert!(node.next(Duration::ZERO).is_some());
    let mut report = marked();
    report.marked = OLD;
    report.acknowledged = node.report_for(NodeId(2)).serial;
    node.receive(NodeId(2), report);
    assert!(node.back().unwrap().is_held);
    assert_eq!(node.next(Duration::ZERO), None, "it knows the mark, but not its withdrawal");
    assert_eq!(node.waiting(Duration::ZERO), Waiting::Back(vec![NodeId(2)]));
    assert_eq!(node.report_for(NodeId(2)).marked, OLD);
    (report.serial, report.acknowledged) = (2, node.report_for(NodeId(2)).serial);
    node.receive(NodeId(2), report);
    let marks = node.next(Duration::ZERO).expect("the withdrawal was acknowledged");
    assert_eq!((marks.marked, marks.is_held), (OLD, true), "and does not mark itself again");
    assert_eq!(node.waiting(Duration::ZERO), Waiting::Held);
}

#[test]
fn a_withdrawal_that_could_not_be_written_counts_for_nothing() {
    let mut node = two(Duration::ZERO);
    node.observe(NodeId(2), Some(NEW), true);
    let marked_here = node.next(Duration::ZERO).unwrap();
    let mut report = Report { marked: OLD, ..marked() };
    node.receive(NodeId(2), report);
    node.back().unwrap();
    node.not_written(marked_here);
    assert_eq!(node.next(Duration::ZERO), None);
    assert_eq!(node.report_for(NodeId(2)).marked, NEW, "the report still contains the mark");
    (report.serial, report.acknowledged) = (2, node.report_for(NodeId(2)).serial);
    node.receive(NodeId(2), report);
    node.back().unwrap();
    assert_eq!(node.next(Duration::ZERO), None, "the other member knows only the mark");
    (report.serial, report.acknowledged) = (3, node.report_for(NodeId(2)).serial);
    node.receive(NodeId(2), report);
    let removed = node.next(Duration::ZERO).expect("the withdrawal was acknowledged");
    node.not_written(Marks { marked: NEW, ..removed });
    assert_eq!(node.next(Duration::ZERO), Some(removed), "a failed removal is repeated");
}

/// A node starts with the format recorded in its data directory, although the cluster may have been
/// upgraded long ago.
#[test]
fn a_node_is_informed_once_a_member_has_told_its_state() {
    let marks = Marks { marked: NEW, risen: NEW, is_held: false };
    let joined = |newest| Upgrade::new(newest, AFTER, marks, 1, false, [NodeId(1), NodeId(2)]);
    assert!(joined(NEW).is_informed(), "there is nothing newer");
    let mut node = joined(3);
    assert!(!node.is_informed());
    node.observe(NodeId(1), Some(3), true);
    assert!(
        !node.is_informed(),
        "what the release there reads does not tell what the cluster uses"
    );
    node.receive(
        NodeId(1),
        Report { serial: 1, speaks: 3, marked: 3, risen: 3, ..Report::default() },
    );
    assert!(node.is_informed());
    assert_eq!(node.next(Duration::ZERO).map(|marks| marks.risen), Some(3));
    // A member of an older release sends no such reports, and keeps the cluster at its format.
    let mut node = joined(3);
    node.observe(NodeId(2), Some(NEW), true);
    assert!(node.is_informed());
}

#[test]
fn a_node_whose_only_peer_left_without_a_report_rises_with_its_replicas() {
    let mut alone = Upgrade::new(NEW, AFTER, Marks::default(), 1, false, []);
    alone.hosts(OLD);
    assert_eq!(alone.next(Duration::ZERO), None);
    alone.hosts(NEW);
    assert_eq!(alone.next(Duration::ZERO), Some(Marks { marked: NEW, risen: NEW, is_held: false }));
}

/// Each release has created clusters in its own newest format.
#[test]
fn a_node_goes_back_to_the_format_of_its_cluster_whichever_that_is() {
    for risen in [FORMAT_OLDEST, 10, 19] {
        let before = Marks { marked: risen, risen, is_held: false };
        let mut node = Upgrade::new(20, Duration::ZERO, before, 7, false, [NodeId(2)]);
        let other = Report { speaks: 20, marked: risen, risen, ..marked() };
        node.observe(NodeId(2), Some(20), true);
        node.receive(NodeId(2), other);
        assert_eq!(node.next(Duration::ZERO), Some(Marks { marked: 20, ..before }));
        assert!(node.back().is_ok(), "from {risen}");
        assert_eq!(node.next(Duration::ZERO), None, "the other member may rely on the mark");
        let acknowledged = node.report_for(NodeId(2)).serial;
        node.receive(NodeId(2), Report { serial: 2, acknowledged, ..other });
        assert_eq!(node.next(Duration::ZERO), Some(Marks { is_held: true, ..before }));
    }
}
