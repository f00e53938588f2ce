//! A simulated cluster for scenes: three nodes and two shards, without clients, operators or random
//! faults. The scene starts embedding programs, and decides which messages wait.
//!
//! At first the node with index 0 leads the first shard, node 1 the second, and node 2 neither.
//! The judges watch every event, as in any run.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flotilla_router::transport::PeerMessage;
use flotilla_shard::effects::Event;
use flotilla_shard::file_losses::FileLosses;
use flotilla_shard::{FORMAT_NEWEST, Format, GroupId};
use tokio::runtime::Runtime;

use super::operator::OperatorTask;
use super::programs::SLOTS;
use super::{Death, World};
use crate::sim::clients::embedded::table::SCANNED;
use crate::sim::clients::embedded::{Program, Reads};
use crate::sim::clock::nanos;
use crate::sim::judges::{Rule, Violation};
use crate::sim::options::embedding::Embedding;
use crate::sim::options::{Changes, FaultRates, Options};
use crate::sim::state::{SimEvent, name};
use crate::sim::trace::Trace;

/// The groups of the two shards.
pub const SHARDS: [GroupId; 2] = [GroupId(1), GroupId(2)];

/// A row of the first shard.
pub const A: usize = 0;

/// A row of the second shard.
pub const B: usize = 3;

/// How long anything that a scene waits for may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Decides by sender, receiver and content whether a message waits.
type Filter = Box<dyn FnMut(usize, usize, &PeerMessage) -> bool>;

/// A program that was started. It holds the result once the program has ended.
pub struct Started<T>(Rc<RefCell<Option<Option<T>>>>);

impl<T> Started<T> {
    /// True once the program has ended.
    pub fn has_ended(&self) -> bool {
        self.0.borrow().is_some()
    }
}

/// The cluster of a scene. Its methods fail if a judge objects, or what they wait for does not happen.
pub struct Stage {
    pub(super) world: World,
    filter: Option<Filter>,
    pub(super) held: Vec<SimEvent>,
    /// The nodes whose copies of a forged row are shown to the judges after each event.
    pub(super) watched: Vec<usize>,
    _runtime: Runtime,
}

impl Stage {
    /// A cluster that reads by leases, and whose nodes all have the procedure.
    pub fn new() -> Result<Stage, Violation> {
        Stage::with(|_| {})
    }

    /// A cluster with adjusted options.
    pub fn with(adjust: impl FnOnce(&mut Options)) -> Result<Stage, Violation> {
        let mut stage = Stage::unprepared(adjust);
        stage.prepare(FORMAT_NEWEST)?;
        Ok(stage)
    }

    /// A cluster with adjusted options, before its first event.
    pub(super) fn unprepared(adjust: impl FnOnce(&mut Options)) -> Stage {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let (runtime, mut options) = (runtime.expect("a runtime that runs nothing"), calm());
        adjust(&mut options);
        let world = World::new(options, Trace::new(None), runtime.handle().clone());
        Stage { world, filter: None, held: Vec::new(), watched: Vec::new(), _runtime: runtime }
    }

    /// Waits until all shards have `format`.
    pub(super) fn await_format(&mut self, format: Format) -> Result<(), Violation> {
        self.until("the upgrade of all shards", |stage| {
            let mut all = stage.world.groups().into_iter().flat_map(|it| stage.world.hosted(it));
            all.all(|(_, hosted)| hosted.replica.format() == format)
        })
    }

    /// Waits until all shards have `format` and their first leaders.
    pub(super) fn prepare(&mut self, format: Format) -> Result<(), Violation> {
        self.await_format(format)?;
        self.lead(SHARDS[0], 0)?;
        self.lead(SHARDS[1], 1)
    }

    /// Starts a program on the node `at`.
    pub fn start<T: 'static, F: Future<Output = Option<T>> + 'static>(
        &mut self,
        at: usize,
        steps: impl FnOnce(Program) -> F,
    ) -> Started<T> {
        let (steps, result) = (steps(self.program(at)), Rc::new(RefCell::new(None)));
        let started = Started(Rc::clone(&result));
        let steps = Box::pin(async move {
            result.replace(Some(steps.await));
            None
        });
        let world = &mut self.world;
        let slot = (0..SLOTS).find(|slot| !world.runs_program(*slot)).expect("a slot is free");
        world.programs.tasks[slot] = Some(OperatorTask { at, life: world.nodes[at].lives, steps });
        world.poll_program(slot);
        started
    }

    /// A program on the node `at`, which must be up.
    pub fn program(&self, at: usize) -> Program {
        let router = self.world.nodes[at].life.as_ref().expect("the node is up").router.clone();
        let deadline = router.environment().now() + PATIENCE;
        Program { router, history: self.world.programs.history.clone(), deadline }
    }

    /// Waits until a program has succeeded.
    #[track_caller]
    pub fn finish<T>(&mut self, started: &Started<T>) -> Result<T, Violation> {
        let what = format!("the success of the program at {}", std::panic::Location::caller());
        self.until(&what, |_| started.has_ended())?;
        started.0.take().flatten().ok_or_else(|| in_vain(&what))
    }

    /// Starts a program on the node `at`, and waits until it has succeeded.
    #[track_caller]
    pub fn run<T: 'static, F: Future<Output = Option<T>> + 'static>(
        &mut self,
        at: usize,
        steps: impl FnOnce(Program) -> F,
    ) -> Result<T, Violation> {
        let started = self.start(at, steps);
        self.finish(&started)
    }

    /// Writes `row` through the node `at`.
    #[track_caller]
    pub fn put(&mut self, at: usize, row: usize) -> Result<(), Violation> {
        self.run(at, |program| program.begin().put(row).commit()).map(drop)
    }

    /// From now on, the messages that `filter` selects wait.
    pub fn hold(&mut self, filter: impl FnMut(usize, usize, &PeerMessage) -> bool + 'static) {
        self.filter = Some(Box::new(filter));
    }

    /// Waits until a message is held, and a few milliseconds for those that were sent with it.
    pub fn await_held(&mut self) -> Result<(), Violation> {
        self.until("a message to hold", |stage| !stage.held.is_empty())?;
        self.wait(3)
    }

    /// Delivers the messages that wait, and holds no more.
    pub fn release(&mut self) {
        self.filter = None;
        self.held.drain(..).for_each(|event| self.world.sim.after(Duration::ZERO, event));
    }

    /// Loses the messages that wait, and holds no more.
    pub fn lose_held(&mut self) {
        self.held.clear();
        self.release();
    }

    /// Kills the node `at`, which stays down.
    pub fn kill(&mut self, at: usize) {
        self.world.die(at, Death::Kill);
        self.world.nodes[at].is_away = true;
    }

    /// Lets the clock of the node `at` nearly stand still, or run normally again. Without leases,
    /// safety must not depend on clocks.
    pub fn slow_clock(&mut self, at: usize, is_slow: bool) {
        assert!(!self.world.sim.options.lease_reads, "leases need a bound on drift");
        self.world.nodes[at]
            .clock
            .set_drift(self.world.sim.now, if is_slow { -990_000 } else { 0 });
    }

    /// The nodes `informed` have reported to each other that the nodes `lost` have lost their files. Only
    /// `group` is affected, as if the other shards had their replicas elsewhere.
    pub fn lose_files(&mut self, group: GroupId, lost: &[usize], informed: &[usize]) {
        let losses = Arc::new(FileLosses::default());
        let report = |at: &usize| (name(*at), lost.iter().copied().map(name).collect());
        losses.update(|reports| reports.extend(informed.iter().map(report)));
        for at in informed {
            let life = self.world.nodes[*at].life.as_mut().expect("the node is up");
            let hosted = life.replicas.get_mut(&group).expect("every node has every shard");
            hosted.replica.attach_disk(losses.clone(), Arc::default());
        }
    }

    /// From now on, all nodes refuse new data.
    pub fn fill_disks(&mut self) {
        self.world.nodes.iter_mut().for_each(|node| node.is_full = true);
    }

    /// From now on, all syncs take between an eighth of `most` and `most`.
    pub fn set_sync_max(&mut self, most: Duration) {
        self.world.sim.options.sync_max = most;
    }

    /// Steps the wall clocks of all nodes to `offset_ms` ahead of virtual time.
    pub fn set_wall_clocks(&mut self, offset_ms: i64) {
        self.world.nodes.iter_mut().for_each(|node| node.clock.set_wall(offset_ms));
    }

    /// Kills all nodes at once, and waits until they run again and the shards have leaders.
    pub fn restart_all(&mut self) -> Result<(), Violation> {
        for at in 0..self.world.nodes.len() {
            self.world.die(at, Death::Kill);
            self.world.sim.after(Duration::ZERO, SimEvent::Reopen(at));
        }
        self.lead(SHARDS[0], 0)?;
        self.lead(SHARDS[1], 1)
    }

    /// How often something that lives count has happened.
    #[cfg(test)]
    pub fn count(&self, what: &str) -> u64 {
        self.world.sim.counts.get(what).copied().unwrap_or(0)
    }

    /// The number of shards that have keys and a leader.
    pub fn shards(&self) -> usize {
        self.world.led_shards().len()
    }

    /// Transfers the leadership of `group` to the node `at`.
    pub fn lead(&mut self, group: GroupId, at: usize) -> Result<(), Violation> {
        let leader = |stage: &Stage| stage.world.led(group).map(|(node, _)| node);
        for _ in 0..100 {
            match leader(self) {
                Some(node) if node == name(at) => return Ok(()),
                Some(node) => {
                    self.world.with_incarnation(node.0 as usize - 1, None, |life, _, _| {
                        life.mailbox.put(group, Event::Transfer(Some(name(at))));
                        true
                    });
                }
                None => {}
            }
            self.wait(50)?;
        }
        Err(in_vain("a transfer of leadership"))
    }

    /// Lets `ms` milliseconds pass.
    pub fn wait(&mut self, ms: u64) -> Result<(), Violation> {
        let end = self.world.sim.now + nanos(Duration::from_millis(ms));
        // The event is ignored, but the time stops at it.
        self.world.sim.at(end, SimEvent::Review);
        self.until("the time", |stage| stage.world.sim.now >= end)
    }

    /// Waits until no lock is left, reads the rows through node 1, and judges the history so far.
    pub fn judge(&mut self) -> Result<(), Violation> {
        self.until("the end of all transactions", |stage| {
            let mut all = stage.world.groups().into_iter().flat_map(|it| stage.world.hosted(it));
            !all.any(|(_, hosted)| hosted.is_leader() && hosted.replica.has_transactions())
        })?;
        self.run(1, |program| program.snapshot(Reads { span: SCANNED, ..Reads::default() }))?;
        self.world.judge_programs()
    }

    /// Waits until `is_done` holds.
    pub fn until(&mut self, what: &str, is_done: impl Fn(&Stage) -> bool) -> Result<(), Violation> {
        let end = self.world.sim.now + nanos(PATIENCE);
        while !is_done(self) {
            if self.world.sim.now > end {
                return Err(in_vain(what));
            }
            let event = self.world.sim.take_next().expect("nodes tick");
            match &event {
                SimEvent::BackUp
                | SimEvent::HandOver
                | SimEvent::Watch
                | SimEvent::SumSlices
                | SimEvent::Review => {}
                SimEvent::Message { from, to, message, .. }
                    if self.filter.as_mut().is_some_and(|waits| waits(*from, *to, message)) =>
                {
                    self.held.push(event);
                }
                _ => self.world.happen_and_judge(event)?,
            }
            self.judge_forgery()?;
        }
        Ok(())
    }
}

fn in_vain(what: &str) -> Violation {
    Violation::new(Rule::Liveness, format!("the scene waits in vain for {what}"))
}

/// The options of a fast cluster without faults.
fn calm() -> Options {
    let (ms, fast) = (Duration::from_millis, Duration::from_micros(200));
    Options {
        nodes: 3,
        replicas: 3,
        groups: 2,
        clients: 0,
        faults: FaultRates::default(),
        election_timeout: ms(500),
        heartbeat_interval: ms(50),
        lease_reads: true,
        drift_max_ppm: 500,
        lane_delay_max: fast / 10,
        sync_max: fast,
        read_max: fast,
        latency: (fast, fast * 2),
        lost: 0,
        doubled: 0,
        reordered: 0,
        notice_max: ms(10),
        memtable_bytes: 256 << 10,
        checkpoint_age: ms(60_000),
        changes: Changes { starts_newest: true, ..Changes::default() },
        // With any interval, the cluster has the meta group that splits need.
        handover_interval_max: ms(1),
        piece_bytes: 100_000,
        embedding: Embedding::default(),
        ..Options::plain(1, None)
    }
}
