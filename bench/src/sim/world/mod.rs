//! A world: nodes, network, clients and faults, and the loop that handles one event after the
//! other.
//!
//! The consequences of each event are scheduled: messages, timers, the next steps of journals and
//! checkpoints. A node whose disk failed, or that has to stop, is down until it is started again.
//!
//! What is absent: phases and the end (`phases`), the clients' requests (`asking`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_shard::effects::Now;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_WITH_COLLECTIONS, GroupId, KeyRange, META_GROUP, NodeId,
    ReplicaDescriptor, ReplicaId,
};
use flotilla_storage::store::NextTurn;
use tokio::runtime::Handle;

use super::client::{Client, HistoryClock, Keys, Woken};
use super::clock::{Nanos, nanos};
use super::errand::{
    AUDITOR, Audit, BACKUP, BackingUp, FILLER, Filling, HANDOVERS, HandingOver, LASTING, LOOK,
    LastingKeys, RECOVERIES, RESTORES, Restores, WATCHER, Watching, WorstDay,
};
use super::journaling::GoOn;
use super::judges::{Group, Replica};
use super::lifecycle_steps::STEP_MAX;
use super::mailbox::DEATH;
use super::network::Network;
use super::node::{Life, Node};
use super::options::Options;
use super::overheard;
use super::perform::CHECKPOINT_MAX;
use super::plans::{PLAN_INTERVAL, Planner};
use super::scene::{Happening, Phase, Scene, name};
use super::tasks::TASKS;
use super::trace::Trace;
use super::watch;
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
    pub(super) scene: Scene,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    pub(super) clients: Vec<Client>,
    pub(super) keys: Keys,
    pub(super) woken: Woken,
    pub(super) history: Vec<(usize, Line)>,
    pub(super) ledger: Vec<ledger::Transaction>,
    pub(super) history_clock: HistoryClock,
    pub(super) requests: u64,
    pub(super) backup: Option<BackingUp>,
    pub(super) restores: Restores,
    pub(super) watching: Watching,
    pub(super) filling: Filling,
    pub(super) lasting: LastingKeys,
    pub(super) audit: Audit,
    pub(super) handovers: [Option<HandingOver>; 2],
    /// By group the last entry that clients may know of, when most nodes are about to be lost.
    pub(super) eve: Option<BTreeMap<GroupId, u64>>,
    pub(super) worst_day: Option<WorstDay>,
    /// The groups of the bootstrap.
    pub(super) descriptors: Vec<Descriptor>,
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) phase: Phase,
    pub(super) planner: Planner,
    /// The node whose disk may be damaged.
    pub(super) rotten: usize,
    /// An invariant that the product itself found broken.
    pub(super) broken: Option<String>,
    /// When the faults ended.
    pub(super) healed_at: Nanos,
    /// Time from then to full recovery.
    pub(super) well_after: Duration,
    /// Keys that are still to be read at the end.
    pub(super) unread: Vec<Bytes>,
    pub(super) origin: Instant,
    pub(super) handle: Handle,
}

impl World {
    /// A world at its beginning. `handle` is never used to run anything.
    pub fn new(options: Options, trace: Trace, handle: Handle) -> World {
        let mut scene = Scene::new(options, trace);
        let descriptors = descriptors(&scene.options, scene.random.number());
        watch::members(&mut scene.judges, &descriptors);
        let count = scene.options.nodes as usize;
        let nodes: Vec<Node> = (0..count).map(|at| Node::new(at, &mut scene)).collect();
        let woken = Woken::default();
        let clients = (0..scene.options.clients as usize)
            .map(|number| Client::new(number, number % count, scene.random.fork(), &woken))
            .collect();
        let rotten = scene.random.below(count as u64) as usize;
        let planner = Planner::new(&scene.options, &descriptors);
        let mut world = World {
            keys: Keys::new(&scene.options),
            nodes,
            network: Network::new(count),
            clients,
            woken,
            history: Vec::new(),
            ledger: Vec::new(),
            history_clock: HistoryClock::default(),
            requests: 0,
            backup: None,
            restores: Restores::default(),
            watching: Watching::default(),
            filling: Filling::default(),
            lasting: LastingKeys::default(),
            audit: Audit::default(),
            handovers: [None, None],
            eve: None,
            worst_day: None,
            descriptors,
            faults: BTreeMap::new(),
            phase: Phase::Faults,
            planner,
            rotten,
            broken: None,
            healed_at: 0,
            well_after: Duration::ZERO,
            unread: Vec::new(),
            origin: Instant::now(),
            handle,
            scene,
        };
        for at in 0..count {
            world.open(at);
        }
        world.schedule_beginning();
        world
    }

    fn schedule_beginning(&mut self) {
        let scene = &mut self.scene;
        for client in 0..self.clients.len() {
            let delay = scene.delay(Duration::from_secs(2));
            scene.after(delay, Happening::Client(client));
        }
        scene.after(Duration::from_secs(1), Happening::Chance);
        scene.after(Duration::from_secs(2), Happening::Compare);
        scene.after(Duration::from_secs(1), Happening::BackUp);
        scene.after(Duration::from_secs(1), Happening::Watch);
        scene.after(scene.options.life, Happening::Review);
        scene.after(PLAN_INTERVAL, Happening::Plan);
        if scene.options.changes.interval_max > Duration::ZERO {
            scene.after(Duration::from_secs(1), Happening::Change);
        }
        if scene.options.has_handovers() {
            scene.after(Duration::from_secs(1), Happening::HandOver);
        }
        if let Some(combined) = scene.options.combined {
            scene.after(Duration::from_secs(1), Happening::CombinedClients);
            scene.after(combined.upgrade_at, Happening::Rollout);
        }
        self.schedule_absences();
    }

    /// Handles an event.
    pub(super) fn happen(&mut self, happening: Happening) {
        if let Some(happening) = self.put_off(happening) {
            self.act(happening);
        }
        loop {
            let woken = self.woken.take();
            if woken.is_empty() {
                return;
            }
            for client in woken {
                match client {
                    BACKUP => self.go_on_with_backup(),
                    WATCHER => self.go_on_watching(),
                    LOOK => self.go_on_looking(),
                    FILLER => self.go_on_filling(),
                    LASTING => self.go_on_with_lasting_key(),
                    AUDITOR => self.go_on_auditing(),
                    tasks if (TASKS..TASKS + self.nodes.len()).contains(&tasks) => {
                        self.run_tasks(tasks - TASKS, true);
                        self.settle(tasks - TASKS);
                    }
                    client => {
                        let at = |numbers: [usize; 2]| numbers.iter().position(|it| *it == client);
                        match (at(RESTORES), at(RECOVERIES), at(HANDOVERS)) {
                            (Some(at), ..) => self.go_on_with_restore(at),
                            (_, Some(at), _) => self.go_on_recovering(at),
                            (.., Some(at)) => self.go_on_handing_over(at),
                            (None, None, None) => self.wake(client),
                        }
                    }
                }
            }
        }
    }

    /// Delays events of a paused node until it continues.
    fn put_off(&mut self, happening: Happening) -> Option<Happening> {
        let at = match &happening {
            Happening::Message { to, .. } => *to,
            Happening::Lane(at, _)
            | Happening::Tick(at, _)
            | Happening::Journal(at, _)
            | Happening::Checkpoint(at, _)
            | Happening::Snapshots(at, _)
            | Happening::Job(at, ..)
            | Happening::Sweep(at, _)
            | Happening::Upgrade(at, _)
            | Happening::Lifecycle(at, _)
            | Happening::Timer(at, ..)
            | Happening::Reopen(at) => *at,
            _ => return Some(happening),
        };
        let until = self.nodes[at].paused_until;
        if until <= self.scene.now {
            return Some(happening);
        }
        self.scene.put_off(until, happening);
        None
    }

    fn act(&mut self, happening: Happening) {
        match happening {
            Happening::Message { from, to, life, message } => {
                if self.network.arrives(from, to) {
                    let is_there = self.with_life(to, Some(life), |life, _, _| {
                        life.sink.receive(name(from), vec![*message]);
                        true
                    });
                    if is_there {
                        self.scene.count("messages delivered");
                    }
                } else {
                    self.scene.count("messages lost");
                }
            }
            Happening::Lane(at, life) => {
                self.with_life(at, Some(life), |life, scene, now| {
                    life.due.lane = false;
                    life.take_mail(scene, now)
                });
            }
            Happening::Tick(at, life) => self.tick(at, life),
            Happening::Journal(at, life) => self.journal(at, life),
            Happening::Checkpoint(at, life) => self.checkpoint(at, life),
            Happening::Snapshots(at, life) => {
                self.with_life(at, Some(life), |life, _, _| {
                    life.due.snapshots = false;
                    life.snapshots.turn();
                    true
                });
            }
            Happening::Job(at, life, job) => {
                self.with_life(at, Some(life), |life, _, _| {
                    job.end(&life.reader, &life.mailbox);
                    true
                });
            }
            Happening::Sweep(at, life) => {
                let is_there = self.with_life(at, Some(life), |life, _, _| {
                    life.router.sweep();
                    true
                });
                if is_there {
                    self.scene.after(SWEEP_INTERVAL, Happening::Sweep(at, life));
                }
            }
            Happening::Upgrade(at, life) => self.upgrade(at, life),
            Happening::Timer(at, life, wake) => {
                self.with_life(at, Some(life), |_, _, _| {
                    let _ = wake.send(());
                    true
                });
            }
            Happening::Lifecycle(at, life) => self.tend_residents(at, life),
            Happening::Client(client) => self.go_on(client),
            Happening::Chance => self.chance_if_any(),
            Happening::Change => self.change(),
            Happening::Watch => self.watch_counters(),
            Happening::HandOver => self.hand_over(),
            Happening::CombinedClients => self.run_combined_clients(),
            Happening::Absence => self.begin_absence(),
            Happening::Rollout => self.roll_out(),
            Happening::Plan => self.plan(),
            Happening::Cure(cure) => self.cure(cure),
            Happening::Reopen(at) => self.open(at),
            Happening::Connection(a, b) => self.connection(a, b),
            Happening::BackUp => self.back_up(),
            Happening::Compare => self.compare(),
            Happening::Review => self.review(),
        }
    }

    fn chance_if_any(&mut self) {
        if self.phase == Phase::Faults {
            self.chance();
        }
    }

    /// Runs a step of a node in this incarnation, if it is up, and schedules the consequences.
    /// `work` returns false if the process died. Returns false if the node is down afterwards.
    pub(super) fn with_life(
        &mut self,
        at: usize,
        number: Option<u64>,
        work: impl FnOnce(&mut Life, &mut Scene, &Now) -> bool,
    ) -> bool {
        let node = &mut self.nodes[at];
        let Some(life) = &mut node.life else { return false };
        if number.is_some_and(|number| number != life.number) {
            return false;
        }
        let conditions = life.conditions(node.is_full, &self.scene.options);
        let now = life.now(&node.clock, self.scene.now, conditions);
        if !work(life, &mut self.scene, &now) {
            self.scene.count("deaths between two effects");
            let how = if self.scene.random.permille(500) { Death::PowerLoss } else { Death::Kill };
            self.die(at, how);
            return false;
        }
        self.settle(at);
        true
    }

    fn tick(&mut self, at: usize, number: u64) {
        let stall = nanos(self.scene.options.disk_stall_max);
        let is_slow = self.nodes[at].stalled_until > self.scene.now + stall;
        let now = self.scene.now;
        let present = self.nodes.iter().filter(|node| !node.is_lost);
        let walls_ms: Vec<(usize, u64)> =
            present.map(|node| (node.at, node.clock.wall_ms(now))).collect();
        let node = &mut self.nodes[at];
        if let Some(life) = &mut node.life {
            life.compare_clocks(&node.clock, now, &walls_ms);
            life.room.measure();
        }
        let is_there = self.with_life(at, Some(number), |life, scene, now| {
            let is_reluctant = is_slow || now.conditions.is_disk_full;
            life.mailbox
                .set_lacks_space(now.conditions.is_disk_full || now.conditions.is_disk_scarce);
            life.set_reluctant(scene, now, is_reluctant) && life.tick(scene, now)
        });
        if is_there {
            let interval = nanos(self.scene.options.tick_interval());
            let next = self.scene.now + self.nodes[at].clock.stretch(interval);
            self.scene.at(next, Happening::Tick(at, number));
        }
    }

    fn journal(&mut self, at: usize, number: u64) {
        let stalled_until = self.nodes[at].stalled_until;
        let mut dies = false;
        self.with_life(at, Some(number), |life, scene, _| {
            life.journal.is_due = false;
            let (mut durable, mut suspected) = (Vec::new(), Vec::new());
            let stepped = life.journal.step(&mut scene.random, &mut durable, &mut suspected);
            // Data synced before the power failed is durable, although the completion was never
            // reported.
            for write in &durable {
                let (group, replica) = (Group(write.group.0), Replica(write.replica.0));
                if write.ticket != 0 && write.ticket != DEATH {
                    scene.judges.synced(group, replica, write.ticket);
                }
                if let Some(state) = write.state {
                    let vote = state.vote.map(|vote| vote.0);
                    scene.judges.hard_state(group, replica, state.term.0, vote);
                }
            }
            if !durable.is_empty() {
                scene.count("rounds synced");
            }
            life.mailbox.durable(durable.iter().map(|write| (write.group, write.ticket)).collect());
            for group in suspected {
                scene.count("groups found damaged while running");
                life.mailbox.put(group, flotilla_shard::effects::Event::Suspected);
            }
            let delay = match stepped {
                Err(error) => {
                    life.mailbox.halt(&error.to_string());
                    return true;
                }
                Ok(GoOn::Submitted) => return true,
                Ok(GoOn::Now) => Duration::ZERO,
                Ok(GoOn::After(pause)) => pause,
                Ok(GoOn::Synced) => {
                    dies = life.dies_unsynced;
                    scene.delay(scene.options.sync_max)
                }
            };
            life.journal.is_due = true;
            let next = scene.now + nanos(delay);
            if matches!(stepped, Ok(GoOn::Synced)) && next < stalled_until {
                scene.put_off(stalled_until, Happening::Journal(at, number));
            } else {
                scene.at(next, Happening::Journal(at, number));
            }
            true
        });
        if dies && self.die(at, Death::PowerLoss) {
            self.scene.count("power losses between write and sync");
        }
    }

    fn checkpoint(&mut self, at: usize, number: u64) {
        self.with_life(at, Some(number), |life, scene, _| {
            life.due.checkpoint = false;
            scene.count("checkpoint steps");
            let next = life.checkpoints.turn();
            life.due.store_retry = matches!(next, NextTurn::After(_));
            let pause = match next {
                NextTurn::Now => scene.delay(CHECKPOINT_MAX),
                NextTurn::After(pause) => {
                    scene.count("store outages waited for");
                    pause
                }
                NextTurn::WhenAsked | NextTurn::Never => return true,
            };
            life.due.checkpoint = true;
            scene.after(pause, Happening::Checkpoint(at, number));
            true
        });
    }

    /// The next step of the thread that starts and ends replicas.
    fn tend_residents(&mut self, at: usize, number: u64) {
        self.with_life(at, Some(number), |life, scene, _| {
            life.lifecycle.is_due = false;
            if let Some(pause) = life.lifecycle.step(scene, &life.mailbox) {
                life.lifecycle.is_due = true;
                let pause = pause + scene.delay(STEP_MAX);
                scene.after(pause, Happening::Lifecycle(at, number));
            }
            true
        });
    }

    fn run_tasks(&mut self, at: usize, is_woken: bool) {
        let node = &mut self.nodes[at];
        if let Some(life) = &mut node.life {
            life.reading.set(&node.clock, self.scene.now);
            life.tasks.run(&self.woken, at, is_woken);
        }
    }

    /// Schedules the consequences of a node's step.
    pub(super) fn settle(&mut self, at: usize) {
        self.run_tasks(at, false);
        if self.nodes[at].life.is_some() && self.nodes[at].is_down_in_io() {
            let how = if self.scene.random.permille(700) { Death::PowerLoss } else { Death::Kill };
            self.scene.count("deaths in the middle of a write to disk");
            self.die(at, how);
            return;
        }
        let node = &mut self.nodes[at];
        let Some(life) = &mut node.life else { return };
        if let Some(broken) = life.mailbox.broken() {
            self.broken.get_or_insert(broken);
        }
        if life.mailbox.halted().is_some() {
            self.scene.count("nodes that halted");
            let how = if self.scene.random.permille(500) { Death::PowerLoss } else { Death::Kill };
            self.die(at, how);
            return;
        }
        let (scene, number) = (&mut self.scene, life.number);
        for (to, message) in life.mailbox.take_outgoing() {
            overheard::left(&mut scene.judges, &message);
            self.network.send(scene, at, to.0 as usize - 1, message);
        }
        for (pause, wake) in life.mailbox.take_timers() {
            // Timers fire late, never early: otherwise a request with a nanosecond left would check
            // a clock that stands still for ever.
            let pause = node.clock.stretch(nanos(pause)) + TIMER_LATE;
            scene.at(scene.now + pause, Happening::Timer(at, number, wake));
        }
        if life.journal.wants_step() {
            life.journal.is_due = true;
            scene.after(Duration::ZERO, Happening::Journal(at, number));
        }
        if life.checkpoints.is_asked() && !life.due.checkpoint {
            life.due.checkpoint = true;
            let delay = scene.delay(CHECKPOINT_MAX);
            scene.after(delay, Happening::Checkpoint(at, number));
        }
        if !life.due.snapshots && (life.snapshots.is_asked() || life.snapshots.is_active()) {
            life.due.snapshots = true;
            let most = match life.snapshots.is_asked() {
                true => Duration::from_micros(200),
                false => flotilla_shard::snapshot::SnapshotWork::TICK_INTERVAL,
            };
            let delay = scene.delay(most);
            scene.after(delay, Happening::Snapshots(at, number));
        }
        if !life.lifecycle.is_due && life.mailbox.has_notices() {
            life.lifecycle.is_due = true;
            scene.after(Duration::from_micros(100), Happening::Lifecycle(at, number));
        }
        if !life.due.lane && life.mailbox.has_events() {
            life.due.lane = true;
            let delay = scene.delay(scene.options.lane_delay_max);
            scene.after(delay, Happening::Lane(at, number));
        }
    }
}

/// Delay of timers.
const TIMER_LATE: Nanos = 1_000;

/// Interval at which routers end overdue forwards.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(20);

impl World {
    /// A leader on this node is asked to transfer its leadership.
    pub(super) fn transfer(&mut self, at: usize, random: u64) -> bool {
        let groups = self.groups();
        let group = groups[random as usize % groups.len()];
        let to = (random >> 8 & 1 == 1).then(|| NodeId(random % self.nodes.len() as u64 + 1));
        self.with_life(at, None, |life, _, _| {
            life.mailbox.put(group, flotilla_shard::effects::Event::Transfer(to));
            true
        })
    }

    /// Reports the contents of all replicas to the judges.
    pub(super) fn compare(&mut self) {
        let present = self.nodes.iter().filter(|node| !node.is_lost);
        let mut lives = present.map(|node| node.life.as_ref());
        let has_risen = |life: Option<&Life>| {
            let replicas = life.map(|life| life.replicas.values());
            replicas
                .is_some_and(|mut all| all.all(|it| it.replica.format() >= FORMAT_WITH_COLLECTIONS))
        };
        self.keys.keep_time |= lives.all(has_risen);
        for node in &self.nodes {
            let Some(life) = &node.life else { continue };
            for (group, hosted) in &life.replicas {
                let status = hosted.status.snapshot(hosted.replica.descriptor());
                // A replica without rows begins with another format than it gets.
                let has_rows = status.applied_index > 0 && !status.needs_snapshot;
                if status.suspect || status.installing || !has_rows {
                    continue;
                }
                if let Some(sum) = watch::checksum(&hosted.replica) {
                    let (group, replica) = (Group(group.0), Replica(hosted.id.0));
                    self.scene.judges.contents(group, replica, status.applied_index, sum);
                    *self.scene.counts.entry("replicas compared").or_default() += 1;
                }
            }
        }
        self.scene.after(Duration::from_secs(2), Happening::Compare);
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
