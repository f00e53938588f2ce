//! State that all parts of a simulation share: time, event queue, randomness, judges, counters.
//!
//! Events are ordered by time, and events of the same time by when they were scheduled, so that the
//! order does not depend on the layout of a heap or a map.
//!
//! What is absent: the handling of events (`world`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use flotilla_router::transport::PeerMessage;
use flotilla_shard::NodeId;
use flotilla_storage::journal::JournalStats;
use tokio::sync::oneshot;

use super::clock::{Nanos, nanos};
use super::judges::Judges;
use super::node::jobs::Job;
use super::observers::applied_state::Inspections;
use super::options::Options;
use super::random::Random;
use super::trace::Trace;

/// The id of the node at an index.
pub fn name(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

/// The phase of a simulated run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Faults happen.
    Faults,
    /// Faults have ended, clients continue.
    Healed,
    /// Clients start nothing new; all requests must end.
    Quiet,
    /// Every key is read once more.
    Reading,
    /// Most nodes are permanently lost, and the surviving nodes go through forced recovery.
    QuorumLoss,
    /// The end.
    Done,
}

/// The end of a fault.
#[derive(Clone, Debug)]
pub enum FaultEnd {
    /// The links in these directions, each a pair of node indexes, deliver messages again.
    Directions(Vec<(usize, usize)>),
    /// The link in this direction, a pair of node indexes, has its normal latency and bandwidth again.
    Speed(usize, usize),
    /// The disk of this node has free space again.
    Space(usize),
    /// The table files of this node can be read again.
    Reads(usize),
}

/// A scheduled event. Nodes are indexes from 0; events for an earlier incarnation of a node are
/// ignored.
pub enum SimEvent {
    /// A message arrives.
    Message {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The receiver's incarnation.
        life: u64,
        /// The message.
        message: Box<PeerMessage>,
    },
    /// The lane delivers its events.
    Lane(usize, u64),
    /// The lane sends ticks.
    Tick(usize, u64),
    /// The journal's next step.
    Journal(usize, u64),
    /// The checkpoints' next step.
    Checkpoint(usize, u64),
    /// The snapshot service's next step.
    Snapshots(usize, u64),
    /// A job of a replica ends.
    Job(usize, u64, Box<Job>),
    /// The router ends overdue forwards.
    Sweep(usize, u64),
    /// The next step of the agreement on a new format.
    Upgrade(usize, u64),
    /// The next step of the thread that starts and ends replicas.
    Lifecycle(usize, u64),
    /// A timer of the router fires.
    Timer(usize, u64, oneshot::Sender<()>),
    /// A client's next step.
    Client(usize),
    /// Programs that embed a node start.
    Programs,
    /// Faults are drawn.
    Chance,
    /// A fault ends.
    FaultEnd(FaultEnd),
    /// Members change, or a node comes or goes.
    Change,
    /// A shard splits, or two merge.
    HandOver,
    /// The next step of the clients that only combined runs have.
    CombinedClients,
    /// A node goes down until the faults end.
    Absence,
    /// An operator upgrades a node that runs an earlier release.
    Rollout,
    /// The next step of the client that watches the counters.
    Watch,
    /// The leaders on some node propose to compare a slice of their rows.
    SumSlices,
    /// The planner checks whether the replicas are on their planned nodes.
    Plan,
    /// A node that is down starts again.
    Reopen(usize),
    /// Two nodes check the state of the connection between them.
    Connection(usize, usize),
    /// A backup begins.
    BackUp,
    /// The judges compare all replicas.
    Compare,
    /// The faults end, or recovery is checked.
    Review,
}

struct Scheduled {
    at: Nanos,
    sequence: u64,
    /// True if a fault delayed the event.
    is_put_off: bool,
    event: SimEvent,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// Reversed, because the heap returns the greatest element first.
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

/// State that all parts of a simulation share.
pub struct SimState {
    /// By group: the last row of the latest slice that a replica has summed.
    pub slice_ends: BTreeMap<flotilla_shard::GroupId, bytes::Bytes>,
    /// The options of this run.
    pub options: Options,
    /// True time.
    pub now: Nanos,
    /// Source of randomness.
    pub random: Random,
    /// The judges.
    pub judges: Judges,
    /// The states of replicas after each entry that are not yet reported to the judges.
    pub inspections: Inspections,
    /// The trace.
    pub trace: Trace,
    /// Number of events of each kind.
    pub counts: BTreeMap<&'static str, u64>,
    queue: BinaryHeap<Scheduled>,
    sequence: u64,
}

impl SimState {
    /// The state at the beginning.
    pub fn new(options: Options, trace: Trace) -> SimState {
        SimState {
            // Use a different random sequence than the options were drawn from, so that a new
            // option does not change the whole run.
            random: Random::new(!options.seed),
            options,
            now: 0,
            slice_ends: BTreeMap::new(),
            judges: Judges::new(),
            inspections: Inspections::default(),
            trace,
            counts: BTreeMap::new(),
            queue: BinaryHeap::new(),
            sequence: 0,
        }
    }

    /// Schedules `event` after `delay`.
    pub fn after(&mut self, delay: Duration, event: SimEvent) {
        self.at(self.now + nanos(delay), event);
    }

    /// Schedules `event` at `at`.
    pub fn at(&mut self, at: Nanos, event: SimEvent) {
        self.put_in(at, false, event);
    }

    /// Schedules `event` at `at`, the end of a fault, or at the end of all faults if that is
    /// earlier.
    pub fn put_off(&mut self, at: Nanos, event: SimEvent) {
        self.put_in(at, true, event);
    }

    fn put_in(&mut self, at: Nanos, is_put_off: bool, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Scheduled { at, sequence: self.sequence, is_put_off, event });
    }

    /// All faults have ended: events that they delayed happen now, in their original order.
    pub fn bring_forward(&mut self) {
        let now = self.now;
        let mut queue = std::mem::take(&mut self.queue).into_vec();
        for scheduled in queue.iter_mut().filter(|scheduled| scheduled.is_put_off) {
            scheduled.at = now;
        }
        self.queue = queue.into();
    }

    /// Advances the time to the next event, and returns it.
    pub fn take_next(&mut self) -> Option<SimEvent> {
        let Scheduled { at, event, .. } = self.queue.pop()?;
        assert!(at >= self.now, "time went back");
        self.now = at;
        Some(event)
    }

    /// Counts one event of the kind `what`.
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Counts `many` events of the kind `what`.
    pub fn add(&mut self, what: &'static str, many: u64) {
        *self.counts.entry(what).or_default() += many;
    }

    /// Adds the counters of a journal whose incarnation ends.
    pub fn note_journal(&mut self, stats: &JournalStats) {
        self.add("journal KiB written", stats.bytes_written >> 10);
        self.add("journal KiB rewritten forward", stats.rewritten_bytes >> 10);
        let segments = stats.bytes_written / self.options.segment_bytes;
        self.add("journal segments filled", segments);
    }

    /// A delay of at most `high`.
    pub fn delay(&mut self, high: Duration) -> Duration {
        self.random.delay(high / 8, high)
    }
}
