//! The simulated world: nodes, network, clients and faults, and the loop that handles one event
//! after another.
//!
//! The consequences of each event are scheduled: messages, timers, the next steps of journals and
//! checkpoints. A node whose disk failed, or that has to stop, is down until it is started again.
//!
//! What is absent: phases and the end (`phases`), the clients' requests (`requests`), the programs
//! that embed a node (`programs`), and scripted runs (`stage`).

mod catch_up;
pub mod damage;
mod faults;
pub mod forgery;
mod garbage;
mod leases;
pub mod lent_space;
mod network;
mod operator;
pub mod phases;
mod planner;
mod programs;
pub mod report;
mod requests;
mod restarts;
pub mod stage;
mod upgrades;

pub use operator::forgotten_merges;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_shard::effects::Now;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_19, GroupId, KeyRange, META_GROUP, NodeId, ReplicaDescriptor,
    ReplicaId,
};
use flotilla_storage::store::BlockProber;
use flotilla_storage::store::NextTurn;
use tokio::runtime::Handle;

use self::network::Network;
use self::operator::{
    AUDITOR, Audit, BACKUP, BackupTask, DiskFiller, FILLER, HANDOVERS, HandoverTask, LASTING, LOOK,
    PermanentKeys, QuorumLoss, RECOVERIES, RESTORES, Restores, WATCHER, Watcher,
};
use self::planner::{PLAN_INTERVAL, Planner};
use self::programs::{PROGRAMS, Programs, SLOTS};
use super::clients::{Client, HistoryClock, Keys, WakeQueue};
use super::clock::{Nanos, nanos};
use super::judges::{Group, Replica};
use super::node::effects::CHECKPOINT_MAX;
use super::node::journal::NextStep;
use super::node::mailbox::DEATH;
use super::node::replica_lifecycle::STEP_MAX;
use super::node::router_tasks::TASKS;
use super::node::{Incarnation, Node};
use super::observers::messages;
use super::observers::replica as observe;
use super::options::Options;
use super::state::{Phase, SimEvent, SimState, name};
use super::trace::Trace;
use crate::judge::history::Line;
use crate::judge::ledger;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// Written data stays in the page cache.
    Kill,
    /// Unsynced data may be lost, torn, or out of order.
    PowerLoss,
}

/// A simulated cluster and its environment.
pub struct World {
    pub(super) sim: SimState,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    pub(super) clients: Vec<Client>,
    pub(super) programs: Programs,
    pub(super) keys: Keys,
    pub(super) woken: WakeQueue,
    pub(super) history: Vec<(usize, Line)>,
    pub(super) ledger: Vec<ledger::Transaction>,
    pub(super) history_clock: HistoryClock,
    pub(super) requests: u64,
    /// When the parcels leave that clients are joining.
    pub(super) parcels_leave: Nanos,
    pub(super) backup: Option<BackupTask>,
    pub(super) restores: Restores,
    pub(super) watching: Watcher,
    pub(super) filling: DiskFiller,
    pub(super) lasting: PermanentKeys,
    pub(super) audit: Audit,
    pub(super) handovers: [Option<HandoverTask>; 2],
    /// The last entry of each group that clients may know of. Set when most nodes are about to be
    /// lost.
    pub(super) eve: Option<BTreeMap<GroupId, u64>>,
    pub(super) quorum_loss: Option<QuorumLoss>,
    /// The groups of the bootstrap.
    pub(super) descriptors: Vec<Descriptor>,
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) phase: Phase,
    pub(super) planner: Planner,
    /// The node whose disk may be damaged.
    pub(super) rotten: usize,
    /// The faults include times in which no table file can be read.
    has_read_errors: bool,
    /// An invariant that the product itself found broken.
    pub(super) broken: Option<String>,
    /// When the faults ended.
    pub(super) healed_at: Nanos,
    /// The time from the end of the faults to full recovery.
    pub(super) well_after: Duration,
    /// Keys that are still to be read at the end.
    pub(super) unread: Vec<Bytes>,
    pub(super) origin: Instant,
    pub(super) handle: Handle,
}

impl World {
    /// A world at its beginning. `handle` is never used to run anything.
    pub fn new(options: Options, trace: Trace, handle: Handle) -> World {
        let mut sim = SimState::new(options, trace);
        let descriptors = descriptors(&sim.options, sim.random.number());
        observe::members(&mut sim.judges, &descriptors);
        let count = sim.options.nodes as usize;
        let nodes: Vec<Node> = (0..count).map(|at| Node::new(at, &mut sim)).collect();
        let woken = WakeQueue::default();
        let homes = if sim.options.embedding.surroundings.has_parcels { 1 } else { count };
        let clients = (0..sim.options.clients as usize)
            .map(|number| Client::new(number, number % homes, sim.random.fork(), &woken))
            .collect();
        let rotten = sim.random.below(count as u64) as usize;
        let planner = Planner::new(&sim.options, &descriptors);
        let mut world = World {
            keys: Keys::new(&sim.options),
            nodes,
            network: Network::new(count),
            clients,
            woken,
            programs: Programs::default(),
            history: Vec::new(),
            ledger: Vec::new(),
            history_clock: HistoryClock::default(),
            requests: 0,
            parcels_leave: 0,
            backup: None,
            restores: Restores::default(),
            watching: Watcher::default(),
            filling: DiskFiller::default(),
            lasting: PermanentKeys::default(),
            audit: Audit::default(),
            handovers: [None, None],
            eve: None,
            quorum_loss: None,
            descriptors,
            faults: BTreeMap::new(),
            phase: Phase::Faults,
            planner,
            rotten,
            has_read_errors: false,
            broken: None,
            healed_at: 0,
            well_after: Duration::ZERO,
            unread: Vec::new(),
            origin: Instant::now(),
            handle,
            sim,
        };
        for at in 0..count {
            world.open(at);
        }
        world.schedule_beginning();
        world
    }

    fn schedule_beginning(&mut self) {
        let sim = &mut self.sim;
        for client in 0..self.clients.len() {
            let delay = sim.delay(Duration::from_secs(2));
            sim.after(delay, SimEvent::Client(client));
        }
        // Transfers begin once a comparison has found all nodes up and upgraded, which early faults can prevent for long.
        let calm_seconds = if sim.options.embedding.surroundings.has_hot_key { 4 } else { 1 };
        sim.after(Duration::from_secs(calm_seconds), SimEvent::Chance);
        sim.after(Duration::from_secs(2), SimEvent::Compare);
        sim.after(Duration::from_secs(1), SimEvent::BackUp);
        sim.after(Duration::from_secs(1), SimEvent::Watch);
        sim.after(Duration::from_secs(1), SimEvent::SumSlices);
        sim.after(sim.options.life, SimEvent::Review);
        sim.after(PLAN_INTERVAL, SimEvent::Plan);
        if sim.options.changes.interval_max > Duration::ZERO {
            sim.after(Duration::from_secs(1), SimEvent::Change);
        }
        if sim.options.has_handovers() {
            sim.after(Duration::from_secs(1), SimEvent::HandOver);
        }
        if let Some(combined) = sim.options.combined {
            sim.after(Duration::from_secs(1), SimEvent::CombinedClients);
            sim.after(combined.upgrade_at, SimEvent::Rollout);
        }
        if sim.options.embedding.has_programs() {
            sim.after(Duration::from_secs(2), SimEvent::Programs);
        }
        self.schedule_absences();
    }

    /// Handles an event.
    pub(super) fn happen(&mut self, event: SimEvent) {
        if let Some(event) = self.put_off(event) {
            self.act(event);
        }
        loop {
            let woken = self.woken.take();
            if woken.is_empty() {
                return;
            }
            for client in woken {
                match client {
                    BACKUP => self.poll_backup(),
                    WATCHER => self.poll_watcher(),
                    LOOK => self.poll_restore_reader(),
                    FILLER => self.poll_disk_filler(),
                    LASTING => self.poll_permanent_key_write(),
                    AUDITOR => self.poll_audit(),
                    program if (PROGRAMS..PROGRAMS + SLOTS).contains(&program) => {
                        self.poll_program(program - PROGRAMS);
                    }
                    tasks if (TASKS..TASKS + self.nodes.len()).contains(&tasks) => {
                        self.run_tasks(tasks - TASKS, true);
                        self.settle(tasks - TASKS);
                    }
                    client => {
                        let at = |numbers: [usize; 2]| numbers.iter().position(|it| *it == client);
                        match (at(RESTORES), at(RECOVERIES), at(HANDOVERS)) {
                            (Some(at), ..) => self.poll_restore(at),
                            (_, Some(at), _) => self.poll_recovery(at),
                            (.., Some(at)) => self.poll_handover(at),
                            (None, None, None) => self.wake(client),
                        }
                    }
                }
            }
        }
    }

    /// Delays events of a paused node until it continues.
    fn put_off(&mut self, event: SimEvent) -> Option<SimEvent> {
        let at = match &event {
            SimEvent::Message { to, .. } => *to,
            SimEvent::Lane(at, _)
            | SimEvent::Tick(at, _)
            | SimEvent::Journal(at, _)
            | SimEvent::Checkpoint(at, _)
            | SimEvent::Snapshots(at, _)
            | SimEvent::Job(at, ..)
            | SimEvent::Sweep(at, _)
            | SimEvent::Upgrade(at, _)
            | SimEvent::Lifecycle(at, _)
            | SimEvent::Timer(at, ..)
            | SimEvent::Reopen(at) => *at,
            _ => return Some(event),
        };
        let until = self.nodes[at].paused_until;
        if until <= self.sim.now {
            return Some(event);
        }
        self.sim.put_off(until, event);
        None
    }

    fn act(&mut self, event: SimEvent) {
        match event {
            SimEvent::Message { from, to, life, message } => {
                if self.network.arrives(from, to) {
                    let is_there = self.with_incarnation(to, Some(life), |life, _, _| {
                        life.sink.receive(name(from), vec![*message]);
                        true
                    });
                    if is_there {
                        self.sim.count("messages delivered");
                    }
                } else {
                    self.sim.count("messages lost");
                }
            }
            SimEvent::Lane(at, life) => {
                self.with_incarnation(at, Some(life), |life, sim, now| {
                    life.due.lane = false;
                    life.take_mail(sim, now)
                });
            }
            SimEvent::Tick(at, life) => self.tick(at, life),
            SimEvent::Journal(at, life) => self.journal(at, life),
            SimEvent::Checkpoint(at, life) => self.checkpoint(at, life),
            SimEvent::Snapshots(at, life) => {
                self.with_incarnation(at, Some(life), |life, _, _| {
                    life.due.snapshots = false;
                    life.snapshots.turn();
                    true
                });
            }
            SimEvent::Job(at, life, job) => {
                self.with_incarnation(at, Some(life), |life, sim, _| {
                    job.end(at, &life.reader, &life.mailbox, sim);
                    true
                });
            }
            SimEvent::Sweep(at, life) => {
                let is_there = self.with_incarnation(at, Some(life), |life, sim, _| {
                    life.router.sweep();
                    if sim.now % nanos(BlockProber::TICK) < nanos(SWEEP_INTERVAL) {
                        life.prober.tick();
                    }
                    true
                });
                if is_there {
                    self.sim.after(SWEEP_INTERVAL, SimEvent::Sweep(at, life));
                }
            }
            SimEvent::Upgrade(at, life) => self.upgrade(at, life),
            SimEvent::Timer(at, life, wake) => {
                self.with_incarnation(at, Some(life), |_, _, _| {
                    let _ = wake.send(());
                    true
                });
            }
            SimEvent::Lifecycle(at, life) => self.step_replica_lifecycle(at, life),
            SimEvent::Client(client) => self.go_on(client),
            SimEvent::Programs => self.start_programs(),
            SimEvent::Chance => self.chance_if_any(),
            SimEvent::Change => self.change(),
            SimEvent::Watch => self.watch_counters(),
            SimEvent::SumSlices => self.propose_slices(),
            SimEvent::HandOver => self.hand_over(),
            SimEvent::CombinedClients => self.run_combined_clients(),
            SimEvent::Absence => self.begin_absence(),
            SimEvent::Rollout => self.roll_out(),
            SimEvent::Plan => self.plan(),
            SimEvent::FaultEnd(cure) => self.cure(cure),
            SimEvent::Reopen(at) => self.open(at),
            SimEvent::Connection(a, b) => self.connection(a, b),
            SimEvent::BackUp => self.back_up(),
            SimEvent::Compare => self.compare(),
            SimEvent::Review => self.review(),
        }
    }

    fn chance_if_any(&mut self) {
        if self.phase == Phase::Faults {
            self.chance();
        }
    }

    /// Runs a step of a node in this incarnation, if it is up, and schedules the consequences.
    /// `work` returns false if the process died. Returns false if the node is down afterwards.
    pub(super) fn with_incarnation(
        &mut self,
        at: usize,
        number: Option<u64>,
        work: impl FnOnce(&mut Incarnation, &mut SimState, &Now) -> bool,
    ) -> bool {
        let node = &mut self.nodes[at];
        let Some(life) = &mut node.life else { return false };
        if number.is_some_and(|number| number != life.number) {
            return false;
        }
        let conditions = life.conditions(node.is_full, &self.sim.options);
        let now = life.now(&node.clock, self.sim.now, conditions);
        if !work(life, &mut self.sim, &now) {
            self.sim.count("deaths between two effects");
            let how = if self.sim.random.permille(500) { Death::PowerLoss } else { Death::Kill };
            self.die(at, how);
            return false;
        }
        self.settle(at);
        true
    }

    fn tick(&mut self, at: usize, number: u64) {
        if self.phase == Phase::Faults
            && let Err(violation) = self.check_leases(at)
        {
            self.sim.judges.found(violation);
        }
        let stall = nanos(self.sim.options.disk_stall_max);
        let is_slow = self.nodes[at].stalled_until > self.sim.now + stall;
        let now = self.sim.now;
        let present = self.nodes.iter().filter(|node| !node.is_lost);
        let walls_ms: Vec<(usize, u64)> =
            present.map(|node| (node.at, node.clock.wall_ms(now))).collect();
        let node = &mut self.nodes[at];
        if let Some(life) = &mut node.life {
            life.compare_clocks(&node.clock, now, &walls_ms);
            life.room.measure();
        }
        let is_there = self.with_incarnation(at, Some(number), |life, sim, now| {
            let is_reluctant = is_slow || now.conditions.is_disk_full;
            life.mailbox
                .set_lacks_space(now.conditions.is_disk_full || now.conditions.is_disk_scarce);
            life.set_reluctant(sim, now, is_reluctant) && life.tick(sim, now)
        });
        if is_there {
            let interval = nanos(self.sim.options.tick_interval());
            let next = self.sim.now + self.nodes[at].clock.stretch(interval);
            self.sim.at(next, SimEvent::Tick(at, number));
        }
    }

    fn journal(&mut self, at: usize, number: u64) {
        let stalled_until = self.nodes[at].stalled_until;
        let mut dies = false;
        self.with_incarnation(at, Some(number), |life, sim, _| {
            life.journal.is_due = false;
            let (mut durable, mut suspected) = (Vec::new(), Vec::new());
            let stepped = life.journal.step(&mut sim.random, &mut durable, &mut suspected);
            // Data that was synced before the power failed is durable, although its completion was
            // never reported.
            for write in &durable {
                let (group, replica) = (Group(write.group.0), Replica(write.replica.0));
                if write.ticket != 0 && write.ticket != DEATH {
                    sim.judges.synced(group, replica, write.ticket);
                }
                if let Some(state) = write.state {
                    let vote = state.vote.map(|vote| vote.0);
                    sim.judges.hard_state(group, replica, state.term.0, vote);
                }
            }
            if !durable.is_empty() {
                sim.count("rounds synced");
            }
            life.mailbox.durable(durable.iter().map(|write| (write.group, write.ticket)).collect());
            for group in suspected {
                sim.count("groups found damaged while running");
                life.mailbox.put(group, flotilla_shard::effects::Event::Suspected);
            }
            let delay = match stepped {
                Err(error) => {
                    life.mailbox.halt(&error.to_string());
                    return true;
                }
                Ok(NextStep::Submitted) => return true,
                Ok(NextStep::Now) => Duration::ZERO,
                Ok(NextStep::After(pause)) => pause,
                Ok(NextStep::Synced) => {
                    dies = life.dies_unsynced;
                    sim.delay(sim.options.sync_max)
                }
            };
            life.journal.is_due = true;
            let next = sim.now + nanos(delay);
            if matches!(stepped, Ok(NextStep::Synced)) && next < stalled_until {
                sim.put_off(stalled_until, SimEvent::Journal(at, number));
            } else {
                sim.at(next, SimEvent::Journal(at, number));
            }
            true
        });
        if dies && self.die(at, Death::PowerLoss) {
            self.sim.count("power losses between write and sync");
        }
    }

    fn checkpoint(&mut self, at: usize, number: u64) {
        self.with_incarnation(at, Some(number), |life, sim, _| {
            life.due.checkpoint = false;
            sim.count("checkpoint steps");
            let next = life.checkpoints.turn();
            life.due.store_retry = matches!(next, NextTurn::After(_));
            let pause = match next {
                NextTurn::Now => sim.delay(CHECKPOINT_MAX),
                NextTurn::After(pause) => {
                    sim.count("store outages waited for");
                    pause
                }
                NextTurn::WhenAsked | NextTurn::Never => return true,
            };
            life.due.checkpoint = true;
            sim.after(pause, SimEvent::Checkpoint(at, number));
            true
        });
    }

    /// Runs the next step of a node's replica lifecycle, which starts and removes replicas.
    fn step_replica_lifecycle(&mut self, at: usize, number: u64) {
        self.with_incarnation(at, Some(number), |life, sim, _| {
            life.lifecycle.is_due = false;
            if let Some(pause) = life.lifecycle.step(sim, &life.mailbox) {
                life.lifecycle.is_due = true;
                let pause = pause + sim.delay(STEP_MAX);
                sim.after(pause, SimEvent::Lifecycle(at, number));
            }
            true
        });
    }

    fn run_tasks(&mut self, at: usize, is_woken: bool) {
        let node = &mut self.nodes[at];
        if let Some(life) = &mut node.life {
            life.reading.set(&node.clock, self.sim.now);
            life.tasks.run(&self.woken, at, is_woken);
        }
    }

    /// Schedules the consequences of a node's step.
    pub(super) fn settle(&mut self, at: usize) {
        self.run_tasks(at, false);
        if self.nodes[at].life.is_some() && self.nodes[at].is_down_in_io() {
            let how = if self.sim.random.permille(700) { Death::PowerLoss } else { Death::Kill };
            self.sim.count("deaths in the middle of a write to disk");
            self.die(at, how);
            return;
        }
        let node = &mut self.nodes[at];
        let Some(life) = &mut node.life else { return };
        if let Some(broken) = life.mailbox.broken() {
            self.broken.get_or_insert(broken);
        }
        if life.mailbox.halted().is_some() {
            self.sim.count("nodes that halted");
            let how = if self.sim.random.permille(500) { Death::PowerLoss } else { Death::Kill };
            self.die(at, how);
            return;
        }
        let (sim, number) = (&mut self.sim, life.number);
        for (to, message) in life.mailbox.take_outgoing() {
            messages::left(&mut sim.judges, &message);
            self.network.send(sim, at, to.0 as usize - 1, message);
        }
        for (pause, wake) in life.mailbox.take_timers() {
            // Timers fire late, never early. Otherwise a request with a nanosecond left would
            // forever check a clock that stands still.
            let pause = node.clock.stretch(nanos(pause)) + TIMER_LATE;
            sim.at(sim.now + pause, SimEvent::Timer(at, number, wake));
        }
        if life.journal.wants_step() {
            life.journal.is_due = true;
            sim.after(Duration::ZERO, SimEvent::Journal(at, number));
        }
        if life.checkpoints.is_asked() && !life.due.checkpoint {
            life.due.checkpoint = true;
            let delay = sim.delay(CHECKPOINT_MAX);
            sim.after(delay, SimEvent::Checkpoint(at, number));
        }
        if !life.due.snapshots && (life.snapshots.is_asked() || life.snapshots.is_active()) {
            life.due.snapshots = true;
            let most = match life.snapshots.is_asked() {
                true => Duration::from_micros(200),
                false => flotilla_shard::snapshot::SnapshotWork::TICK_INTERVAL,
            };
            let delay = sim.delay(most);
            sim.after(delay, SimEvent::Snapshots(at, number));
        }
        if !life.lifecycle.is_due && life.mailbox.has_notices() {
            life.lifecycle.is_due = true;
            sim.after(Duration::from_micros(100), SimEvent::Lifecycle(at, number));
        }
        if !life.due.lane && life.mailbox.has_events() {
            life.due.lane = true;
            let delay = sim.delay(sim.options.lane_delay_max);
            sim.after(delay, SimEvent::Lane(at, number));
        }
    }
}

/// How late timers fire.
const TIMER_LATE: Nanos = 1_000;

/// Interval at which routers time out overdue forwarded requests.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(20);

impl World {
    /// Asks the replica of a random group on node `at` to transfer its leadership.
    pub(super) fn transfer(&mut self, at: usize, random: u64) -> bool {
        let groups = self.groups();
        let group = groups[random as usize % groups.len()];
        let to = (random >> 8 & 1 == 1).then(|| NodeId(random % self.nodes.len() as u64 + 1));
        self.with_incarnation(at, None, |life, _, _| {
            life.mailbox.put(group, flotilla_shard::effects::Event::Transfer(to));
            true
        })
    }

    /// Reports the contents of all replicas to the judges.
    pub(super) fn compare(&mut self) {
        let present = self.nodes.iter().filter(|node| !node.is_lost);
        let mut lives = present.map(|node| node.life.as_ref());
        let has_risen = |life: Option<&Incarnation>| {
            let replicas = life.map(|life| life.replicas.values());
            replicas.is_some_and(|mut all| all.all(|it| it.replica.format() >= FORMAT_19))
        };
        self.keys.keep_time |= lives.all(has_risen);
        for node in &self.nodes {
            let Some(life) = &node.life else { continue };
            for (group, hosted) in &life.replicas {
                let status = hosted.status.snapshot(hosted.replica.descriptor());
                // Skip replicas without rows: they begin with another format than their snapshot
                // will bring.
                let has_rows = status.applied_index > 0 && !status.needs_snapshot;
                if status.suspect || status.installing || !has_rows {
                    continue;
                }
                if let Some(sum) = observe::checksum(&hosted.replica) {
                    let (group, replica) = (Group(group.0), Replica(hosted.id.0));
                    self.sim.judges.contents(group, replica, status.applied_index, sum);
                    *self.sim.counts.entry("replicas compared").or_default() += 1;
                }
            }
        }
        self.sim.after(Duration::from_secs(2), SimEvent::Compare);
    }
}

/// The descriptors of all groups. `turn` is the node of the first group's first replica.
pub(super) fn descriptors(options: &Options, turn: u64) -> Vec<Descriptor> {
    let splits = Keys::splits(options.groups);
    let mut all: Vec<Descriptor> = (0..options.groups)
        .map(|number| {
            let bound = |at: u64| splits.get(at as usize).cloned();
            let start = number.checked_sub(1).and_then(bound).unwrap_or_default();
            let mut nodes: Vec<u64> = (0..options.replicas)
                .map(|replica| (turn + number + replica) % options.nodes + 1)
                .collect();
            nodes.sort_unstable();
            let replica = |node| ReplicaDescriptor { node: NodeId(node), replica: ReplicaId(node) };
            Descriptor {
                group: GroupId(number + 1),
                range: KeyRange::new(start, bound(number)),
                epoch: Epoch::FIRST,
                replicas: nodes.into_iter().map(replica).collect(),
            }
        })
        .collect();
    if options.has_handovers() {
        all.push(Descriptor { group: META_GROUP, range: KeyRange::whole(), ..all[0].clone() });
    }
    all
}
