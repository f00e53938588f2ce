//! One simulated run of a group: messages in flight, disks, and faults.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use flotilla_shard::effects::Event;
use flotilla_shard::*;

use super::clients::Clients;
use super::transactions::Transactions;
use crate::common::{Group, arrived};

const MS: Duration = Duration::from_millis(1);
/// The time at which all faults have ended.
const CALM_FROM_MS: u64 = 9_000;
/// The time by which there must be a leader.
const LEADER_AT_MS: u64 = CALM_FROM_MS + 1_500;
const END_MS: u64 = 13_000;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

enum Mail {
    Raft(GroupMessage),
    LaneHeartbeat(LaneHeartbeat),
}

/// Counts of the events in a simulated run.
#[derive(Debug, Default)]
pub struct Counts {
    writes: u64,
    reads: u64,
    leased: u64,
    leaders: u64,
    restarts: u64,
    snapshots: u64,
    /// Number of successful transactions on absent keys.
    transactions: u64,
    /// Transactions that failed because the key was written meanwhile.
    overtaken: u64,
}

impl Counts {
    pub fn add(&mut self, more: &Counts) {
        self.writes += more.writes;
        self.reads += more.reads;
        self.leased += more.leased;
        self.leaders += more.leaders;
        self.restarts += more.restarts;
        self.snapshots += more.snapshots;
        self.transactions += more.transactions;
        self.overtaken += more.overtaken;
    }

    pub fn assert_meaningful(&self) {
        let Counts { writes, reads, leased, leaders, restarts, snapshots, transactions, overtaken } =
            self;
        let all = [writes, reads, leased, leaders, restarts, snapshots, transactions, overtaken];
        assert!(all.into_iter().all(|count| *count > 0), "something never happens: {self:?}");
    }
}

pub struct Schedule {
    random: Random,
    group: Group,
    size: u64,
    ms: u64,
    latency_ms: u64,
    /// One in this many opportunities to write is used.
    quiet: u64,
    /// Messages in flight, by arrival time: from, to.
    mail: BTreeMap<(u64, u64), (u64, u64, Mail)>,
    mailed: u64,
    /// Links on which every message is lost: from, to.
    blocked: HashSet<(u64, u64)>,
    blocked_until: u64,
    /// When the disk of each node syncs next.
    sync_at: Vec<u64>,
    clients: Clients,
    transactions: Transactions,
    last_leader: Option<u64>,
    counts: Counts,
}

impl Schedule {
    pub fn new(seed: u64) -> Schedule {
        let mut random = Random(seed);
        let size = if random.one_in(4) { 5 } else { 3 };
        let mut group = Group::new(size);
        group.attach_liveness();
        // With many replicas on their nodes, idle groups become quiescent.
        group.lanes.iter().for_each(|lane| lane.set_replicas(seed as usize % 2 * 10_000));
        group.network_held = true;
        for n in 1..=size {
            group.member(n).journal.stalled = true;
        }
        if random.one_in(2) {
            group.conditions.log_keep_bytes = 200 + random.below(3000);
        }
        if seed.is_multiple_of(3) {
            group.records_max = seed % 31;
        }
        Schedule {
            group,
            size,
            ms: 0,
            latency_ms: 1 + random.below(6),
            quiet: if random.one_in(2) { 40 } else { 1 },
            random,
            mail: BTreeMap::new(),
            mailed: 0,
            blocked: HashSet::new(),
            blocked_until: 0,
            sync_at: vec![0; size as usize],
            clients: Clients::default(),
            transactions: Transactions::default(),
            last_leader: None,
            counts: Counts::default(),
        }
    }

    /// Runs the simulation to its end and returns the counts.
    pub fn live(mut self) -> Counts {
        while self.ms < CALM_FROM_MS {
            self.faults();
            self.turn(true);
        }
        self.blocked.clear();
        self.sync_at.fill(self.ms);
        for n in 1..=self.size {
            self.group.events(n, vec![Event::MayLead(true), Event::Reluctant(false)]);
        }
        while self.ms < LEADER_AT_MS {
            self.turn(false);
        }
        let leaders: Vec<u64> = (1..=self.size).filter(|n| self.leads(*n)).collect();
        assert_eq!(leaders.len(), 1, "these lead 1.5 s after all faults: {leaders:?}");
        let written = self.clients.writes_done;
        let write = self.clients.write(&mut self.group);
        self.group.event(leaders[0], write);
        while self.ms < END_MS {
            self.turn(false);
        }
        assert!(self.clients.writes_done > written, "no write was acknowledged after all faults");
        let applied: Vec<u64> = (1..=self.size).map(|n| self.applied(n)).collect();
        let (least, most) = (applied.iter().min(), applied.iter().max());
        // The writes of the last milliseconds are not on all replicas yet.
        assert!(most.unwrap() - least.unwrap() <= 60, "applied in the end: {applied:?}");
        self.counts.snapshots = self.group.snapshots_sent;
        self.counts.writes = self.clients.writes_done;
        self.counts.reads = self.clients.reads_done;
        self.counts.leased = self.clients.leased;
        self.counts.transactions = self.transactions.succeeded;
        self.counts.overtaken = self.transactions.failed;
        self.counts
    }

    fn leads(&mut self, n: u64) -> bool {
        self.group.member(n).replica.status().role() == Role::Leader
    }

    fn applied(&mut self, n: u64) -> u64 {
        let replica = &self.group.member(n).replica;
        replica.status().snapshot(replica.descriptor()).applied_index
    }

    fn any_node(&mut self) -> u64 {
        1 + self.random.below(self.size)
    }

    fn send(&mut self, late_ms: u64, from: u64, to: u64, mail: Mail) {
        if !self.blocked.contains(&(from, to)) {
            self.mailed += 1;
            let at = self.ms + self.latency_ms + late_ms;
            self.mail.insert((at, self.mailed), (from, to, mail));
        }
    }

    /// Starts and ends faults of links, disks and nodes.
    fn faults(&mut self) {
        if self.ms >= self.blocked_until {
            self.blocked.clear();
            if self.random.one_in(250) {
                self.blocked_until = self.ms + 20 + self.random.below(900);
                self.block();
            }
        }
        if self.random.one_in(300) {
            let n = self.any_node();
            self.sync_at[n as usize - 1] = self.ms + self.random.below(400);
        }
        if self.random.one_in(1500) {
            let n = self.any_node();
            self.group.restart(n);
            self.group.member(n).journal.stalled = true;
            self.mail.retain(|_, (_, to, _)| *to != n);
            self.counts.restarts += 1;
        }
    }

    fn block(&mut self) {
        let (kind, one) = (self.random.below(4), self.any_node());
        for other in 1..=self.size {
            match kind {
                0 => self.blocked.extend([(one, other), (other, one)]),
                1 => self.blocked.extend([(one, other)]),
                2 => self.blocked.extend([(other, one)]),
                _ => {
                    let link = (self.any_node(), self.any_node());
                    self.blocked.insert(link);
                }
            }
        }
    }

    /// Advances by a millisecond.
    fn turn(&mut self, has_faults: bool) {
        self.ms += 1;
        self.group.let_pass(MS);
        if self.random.one_in(500) {
            let n = self.any_node();
            self.group.checkpoint(n);
        }
        if self.random.one_in(200) {
            let n = self.any_node();
            self.group.trim(n);
        }
        let mut arrived = self.arrivals();
        for n in 1..=self.size {
            let mut events = arrived.remove(&n).unwrap_or_default();
            self.beat(n, &mut events);
            self.sync(n, &mut events);
            if has_faults {
                self.orders(&mut events);
            }
            self.requests(n, has_faults, &mut events);
            if self.random.one_in(2) {
                // Move messages and completed writes to the front, keeping their order.
                let keeps_order = |event: &Event| {
                    matches!(event, Event::Message(..) | Event::Raft(raft::Event::Persisted(_)))
                };
                events.sort_by_key(|event| !keeps_order(event));
            }
            if !events.is_empty() {
                self.group.events(n, events);
            }
        }
        self.group.settle();
        for (to, message) in std::mem::take(&mut self.group.network) {
            if !self.random.one_in(200) {
                let late_ms = if self.random.one_in(50) { self.random.below(40) } else { 0 };
                self.send(late_ms, message.from.0, to.0, Mail::Raft(message));
            }
        }
        self.clients.judge(self.ms);
        let writes = self.random.one_in(2);
        self.transactions.judge(self.ms, writes);
    }

    /// The messages that arrive now, by receiver. Lanes reply to each other at once.
    fn arrivals(&mut self) -> BTreeMap<u64, Vec<Event>> {
        let mut events: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
        while let Some(first) = self.mail.first_entry()
            && first.key().0 <= self.ms
        {
            match first.remove() {
                (_, to, Mail::Raft(message)) => {
                    events.entry(to).or_default().push(arrived(message));
                }
                (from, to, Mail::LaneHeartbeat(heartbeat)) => {
                    let lane = self.group.lanes[to as usize - 1].clone();
                    if let Some(answer) =
                        lane.receive(self.group.now().time, NodeId(from), heartbeat)
                    {
                        self.send(0, to, from, Mail::LaneHeartbeat(answer));
                    }
                }
            }
        }
        events
    }

    /// The lane of `n` checks its timers every 10 ms.
    fn beat(&mut self, n: u64, events: &mut Vec<Event>) {
        if !(self.ms + n * 3).is_multiple_of(10) {
            return;
        }
        let now = self.group.now();
        let lane = self.group.lanes[n as usize - 1].clone();
        for (to, heartbeat) in lane.heartbeats_due(now.time) {
            self.send(0, n, to.0, Mail::LaneHeartbeat(heartbeat));
        }
        let is_woken = !lane.take_woken(now.time, false).is_empty();
        let replica = &self.group.member(n).replica;
        if is_woken || replica.is_due(&now) {
            events.push(Event::Tick);
        }
    }

    fn sync(&mut self, n: u64, events: &mut Vec<Event>) {
        if self.ms < self.sync_at[n as usize - 1] {
            return;
        }
        self.sync_at[n as usize - 1] = self.ms + 1 + self.random.below(4);
        let journal = &mut self.group.member(n).journal;
        journal.stalled = false;
        let ticket = journal.sync();
        journal.stalled = true;
        events
            .extend(ticket.map(|ticket| Event::Raft(raft::Event::Persisted(raft::Ticket(ticket)))));
    }

    /// Occasionally adds the events that operators and monitoring cause.
    fn orders(&mut self, events: &mut Vec<Event>) {
        if self.random.one_in(4000) {
            events.push(Event::Transfer(None));
        }
        if self.random.one_in(6000) {
            events.push(Event::Raft(raft::Event::Campaign));
        }
        if self.random.one_in(3000) {
            events.push(Event::MayLead(!self.random.one_in(3)));
        }
        if self.random.one_in(3000) {
            events.push(Event::Reluctant(self.random.one_in(3)));
        }
    }

    fn requests(&mut self, n: u64, has_faults: bool, events: &mut Vec<Event>) {
        let leads = self.leads(n);
        if leads && self.last_leader != Some(n) {
            self.last_leader = Some(n);
            self.counts.leaders += 1;
        }
        if self.random.one_in(self.quiet * if leads { 15 } else { 400 }) {
            events.push(self.clients.write(&mut self.group));
        }
        if self.random.one_in(if leads { 2 + self.quiet } else { 300 }) {
            events.push(self.clients.read(&mut self.group, n, self.ms));
        }
        if leads && self.random.one_in(4) {
            events.extend(self.transactions.next(&mut self.group));
        }
        if has_faults && !leads && self.random.one_in(2500) {
            events.push(self.clients.read_stale(&mut self.group));
        }
    }
}
