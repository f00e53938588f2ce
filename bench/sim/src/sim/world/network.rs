//! The network between the simulated nodes: delays, bandwidth, losses, and the state of connections.
//!
//! A connection silently loses messages only while a direction is dead; Raft messages and snapshots
//! are also lost at the rate that the options give, and only Raft messages and lane heartbeats are
//! duplicated or reordered. The product's transport guarantees the same.
//!
//! What is absent: the times at which links fail and heal (`faults`).

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_router::transport::{Class, PeerMessage};

use crate::sim::clock::{Nanos, nanos};
use crate::sim::state::{SimEvent, SimState};

/// The longest time until a connection is established again.
const RECONNECT_MAX: Duration = Duration::from_millis(200);

/// A narrow link drops Raft messages that would wait longer than this, as a full outbox does.
const BACKLOG_MAX: Duration = Duration::from_secs(10);

/// One direction of the link between two nodes.
#[derive(Clone, Copy, Debug, Default)]
struct Direction {
    /// The number of faults that currently cut this direction.
    cuts: u32,
    /// Additional latency.
    slowness: Duration,
    /// Bytes per second, if limited. The liveness connection does not queue behind the other two.
    bandwidth: Option<u64>,
    /// When the queued messages will have left.
    idle_at: Nanos,
    /// The bytes of all data and bulk messages so far.
    sent_bytes: u64,
}

impl Direction {
    /// Queues a message, and returns when its last byte leaves; `None` if the queue is full.
    fn transmit(&mut self, now: Nanos, message: &PeerMessage) -> Option<Nanos> {
        if message.class() == Class::Liveness {
            return Some(now);
        }
        let bytes = message.wire_bytes() as u64;
        self.sent_bytes += bytes;
        let Some(bandwidth) = self.bandwidth else { return Some(now) };
        if matches!(message, PeerMessage::Raft(_)) && self.idle_at > now + nanos(BACKLOG_MAX) {
            return None;
        }
        self.idle_at = self.idle_at.max(now) + bytes * 1_000_000_000 / bandwidth;
        Some(self.idle_at)
    }
}

/// The links between all nodes.
#[derive(Debug)]
pub struct Network {
    directions: BTreeMap<(usize, usize), Direction>,
    /// Arrival time of the last message of a connection: later messages do not arrive before it.
    last: BTreeMap<(usize, usize, Class), Nanos>,
    /// The incarnations of each pair of connected nodes, with the lower node first.
    connected: BTreeMap<(usize, usize), (u64, u64)>,
}

/// The pair in ascending order.
pub fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

impl Network {
    /// A network without faults between this many nodes.
    pub fn new(nodes: usize) -> Network {
        let directions = BTreeMap::new();
        let mut network = Network { directions, last: BTreeMap::new(), connected: BTreeMap::new() };
        (0..nodes).for_each(|at| network.add(at));
        network
    }

    /// Adds the node with the index `at`, which must be the next unused index.
    pub fn add(&mut self, at: usize) {
        for other in 0..at {
            self.directions.insert((at, other), Direction::default());
            self.directions.insert((other, at), Direction::default());
        }
    }

    fn direction(&mut self, from: usize, to: usize) -> &mut Direction {
        self.directions.get_mut(&(from, to)).expect("two nodes of this network")
    }

    /// Adds a fault that cuts the direction from `from` to `to`.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.direction(from, to).cuts += 1;
    }

    /// Ends one of the faults that cut the direction from `from` to `to`.
    pub fn heal(&mut self, from: usize, to: usize) {
        let cuts = &mut self.direction(from, to).cuts;
        *cuts = cuts.saturating_sub(1);
    }

    /// Sets the additional latency.
    pub fn slow(&mut self, from: usize, to: usize, by: Duration) {
        self.direction(from, to).slowness = by;
    }

    /// Limits the bytes per second, or lifts the limit.
    pub fn narrow(&mut self, from: usize, to: usize, bandwidth: Option<u64>) {
        self.direction(from, to).bandwidth = bandwidth;
    }

    /// The bytes of the data and bulk messages that were sent to the node `to`.
    pub fn bytes_sent_to(&self, to: usize) -> u64 {
        self.directions.iter().filter(|(ends, _)| ends.1 == to).map(|(_, it)| it.sent_bytes).sum()
    }

    /// Ends all faults.
    pub fn heal_all(&mut self) {
        self.directions.values_mut().for_each(|direction| *direction = Direction::default());
    }

    /// True if messages are delivered in both directions.
    pub fn is_whole(&self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].iter().all(|ends| self.directions[ends].cuts == 0)
    }

    /// The incarnations of the connected nodes, the lower node's first.
    pub fn connection(&self, a: usize, b: usize) -> Option<(u64, u64)> {
        self.connected.get(&pair(a, b)).copied()
    }

    /// Records that nodes `a` and `b` are connected in the process runs numbered `lives`, or
    /// disconnected if `lives` is `None`.
    pub fn set_connection(&mut self, a: usize, b: usize, lives: Option<(u64, u64)>) {
        match lives {
            Some(lives) => self.connected.insert(pair(a, b), lives),
            None => self.connected.remove(&pair(a, b)),
        };
    }

    /// Schedules a check of the connection by both ends.
    pub fn review(&self, sim: &mut SimState, a: usize, b: usize) {
        let most = match self.connected.contains_key(&pair(a, b)) {
            true => sim.options.notice_max,
            false => RECONNECT_MAX,
        };
        let delay = sim.delay(most);
        let (a, b) = pair(a, b);
        sim.after(delay, SimEvent::Connection(a, b));
    }

    /// Sends a message: schedules its arrival, or loses it.
    pub fn send(&mut self, sim: &mut SimState, from: usize, to: usize, message: PeerMessage) {
        sim.count("messages sent");
        let Direction { cuts, slowness, .. } = *self.direction(from, to);
        let lives = self.connected.get(&pair(from, to)).copied();
        let (Some((low, high)), 0) = (lives, cuts) else {
            return sim.count("messages lost");
        };
        let life = if to < from { low } else { high };
        let is_raft = matches!(message, PeerMessage::Raft(_) | PeerMessage::LaneHeartbeat(_));
        let may_be_lost = is_raft || matches!(message, PeerMessage::Snapshot(_));
        let lost = if is_raft { sim.options.lost } else { sim.options.lost / 10 };
        if may_be_lost && sim.random.permille(lost) {
            return sim.count("messages lost");
        }
        let Some(left_at) = self.direction(from, to).transmit(sim.now, &message) else {
            return sim.count("messages lost");
        };
        let (low, high) = sim.options.latency;
        let mut copies = 1;
        if is_raft && sim.random.permille(sim.options.doubled) {
            sim.count("messages doubled");
            copies = 2;
        }
        for copy in 0..copies {
            let mut at = left_at + nanos(sim.random.delay(low, high) + slowness);
            let overtaken = is_raft && sim.random.permille(sim.options.reordered);
            if overtaken || copy > 0 {
                sim.count("messages overtaken");
                at += nanos(sim.random.delay(low, high * 4));
            } else {
                let last = self.last.entry((from, to, message.class())).or_default();
                at = at.max(*last);
                *last = at;
            }
            let message = Box::new(message.clone());
            sim.at(at, SimEvent::Message { from, to, life, message });
        }
    }

    /// True if a message in flight is delivered.
    pub fn arrives(&self, from: usize, to: usize) -> bool {
        self.directions[&(from, to)].cuts == 0
    }
}
