//! The episodes of one life, and the requests by which it is judged.

use std::fmt::Debug;
use std::time::Duration;

use flotilla_router::RouteError;
use flotilla_router::cluster::handover::SplitAt;
use flotilla_shard::effects::Event;
use flotilla_shard::{Answer, FORMAT_NEWEST, Operation, WriteOutcome};

use super::Counts;
use super::faults::{Fault, Harm};
use super::model::{KEYS, Model, Step, key};
use crate::sim::clock::nanos;
use crate::sim::judges::{Rule, Violation};
use crate::sim::random::Random;
use crate::sim::world::Death;
use crate::sim::world::stage::Stage;

pub(super) const NODES: usize = 3;
const EPISODES: usize = 5;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a key that must be served may fail: several probes, and an election of last resort.
const PATIENCE: Duration = Duration::from_secs(60);
/// Writes that fail take their whole timeout, so a series ends after this many.
const FAILURES_MAX: usize = 4;

pub(super) struct Life<'a> {
    pub(super) stage: Stage,
    pub(super) random: Random,
    pub(super) model: Model,
    pub(super) harm: Harm,
    /// The keys that half of the writes go to.
    hot: [u64; 4],
    is_verbose: bool,
    counts: &'a mut Counts,
}

impl<'a> Life<'a> {
    pub(super) fn begin(
        seed: u64,
        is_verbose: bool,
        counts: &'a mut Counts,
    ) -> Result<Life<'a>, Violation> {
        let mut random = Random::new(seed);
        let mut stage = Stage::unprepared(|options| {
            (options.seed, options.replicas) = (seed, if seed % 2 == 1 { 1 } else { 3 });
            options.merged_bytes = random.pick(&[0, 0, 1 << 20]);
            options.adopt_bytes_min = random.pick(&[0, 0, u64::MAX]);
        });
        stage.await_format(FORMAT_NEWEST)?;
        let (model, harm) = (Model::new(), Harm::default());
        Ok(Life { stage, random, model, harm, hot: [0; 4], is_verbose, counts })
    }

    pub(super) fn live(mut self) -> Result<(), Violation> {
        self.stage.wait(2000)?;
        for number in (0..2 * KEYS).filter(|number| number % 10 != 0) {
            self.insist("a first write", |life| life.write(Step::Put(number, 1)))?;
        }
        (0..EPISODES).try_for_each(|_| self.episode())
    }

    pub(super) fn note(&mut self, what: &'static str, details: impl Debug) {
        *self.counts.entry(what).or_default() += 1;
        if self.is_verbose {
            println!("{:?} {what}: {details:?}", Duration::from_nanos(self.stage.world.sim.now));
        }
    }

    fn episode(&mut self) -> Result<(), Violation> {
        self.hot = self.hot.map(|_| self.random.below(2 * KEYS));
        self.flush()?;
        self.write_some()?;
        self.flush()?;
        self.sometimes(600, Life::write_some)?;
        let fault = self.random.pick(&[Fault::FlippedBit, Fault::BadSector, Fault::Outage]);
        let strikes_all = self.random.permille(700);
        self.note("episodes", (fault, strikes_all, self.hot));
        for at in 0..NODES {
            if strikes_all || self.random.permille(500) {
                let aim = self.random.pick(&self.hot);
                self.strike(fault, at, aim);
            }
        }
        for _ in 0..2 {
            self.sometimes(500, Life::crash)?;
            self.sometimes(700, Life::write_some)?;
            self.sometimes(300, Life::flush)?;
        }
        let gives_up = self.stage.world.sim.options.replicas == 1
            && fault != Fault::Outage
            && self.random.permille(600);
        self.sometimes(150, Life::split)?;
        self.judge_service("beside the damage")?;
        if gives_up && self.give_up()? {
            self.harm.keys.clear();
            self.judge_service("after the loss was accepted")?;
        }
        self.heal();
        self.judge_service("after the errors have ended")?;
        for number in self.hot {
            self.insist("a write after the errors have ended", |life| {
                life.write(Step::Call(number))
            })?;
        }
        self.sometimes(300, Life::split)?;
        self.sometimes(300, Life::crash)
    }

    pub(super) fn sometimes(
        &mut self,
        permille: u64,
        step: fn(&mut Self) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        if self.random.permille(permille) { step(self) } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Violation> {
        self.note("flushes", ());
        for at in 0..NODES {
            self.stage.world.with_incarnation(at, None, |life, _, _| {
                life.replicas.keys().for_each(|group| life.mailbox.put(*group, Event::Freeze));
                true
            });
        }
        self.stage.wait(200)
    }

    /// Ends all nodes at once and starts them again, which empties their caches.
    pub(super) fn restart(&mut self) {
        self.note("crashes", ());
        for at in 0..NODES {
            let death = if self.random.permille(500) { Death::Kill } else { Death::PowerLoss };
            self.stage.world.die(at, death);
        }
        (0..NODES).for_each(|at| self.stage.world.open(at));
    }

    pub(super) fn crash(&mut self) -> Result<(), Violation> {
        self.restart();
        self.stage.wait(1500)
    }

    fn split(&mut self) -> Result<(), Violation> {
        let at = key(self.random.below(2 * KEYS));
        let shards = self.stage.world.led_shards();
        let Some(shard) = shards.into_iter().find(|it| it.range.contains(&at)) else {
            return Ok(());
        };
        let split = self.stage.start(0, |it| async move {
            let deadline = it.router.environment().now() + 3 * REQUEST_TIMEOUT;
            it.router.split(shard.group, SplitAt::Key(at), deadline).await.ok()
        });
        let result = self.stage.finish(&split).ok();
        self.note(if result.is_some() { "splits" } else { "unfinished splits" }, result);
        self.stage.world.sim.judges.verdict()
    }

    pub(super) fn write_some(&mut self) -> Result<(), Violation> {
        let mut failures = 0;
        for _ in 0..self.random.between(5, 60) {
            let number = match self.random.permille(500) {
                true => self.random.pick(&self.hot),
                false => self.random.below(2 * KEYS),
            };
            let value = self.random.below(1000) as i64 * 1000;
            let next = (number + self.random.between(1, 6)).min(2 * KEYS - 1);
            let step = match self.random.below(20) {
                0 => Step::Put(number, value),
                1..4 => Step::PutIfAbsent(number, value),
                4..7 => Step::Add(number),
                7..10 => Step::Delete(number),
                10 if next != number => Step::Rename(number, next),
                11 if next != number => Step::DeleteRange(number, next),
                _ => Step::Call(number),
            };
            failures += usize::from(self.write(step)?.is_err());
            if failures == FAILURES_MAX {
                break;
            }
        }
        Ok(())
    }

    fn request(&mut self, operation: Operation) -> Result<Result<Answer, RouteError>, Violation> {
        self.stage.run(self.random.below(NODES as u64) as usize, |it| async move {
            let deadline = it.router.environment().now() + REQUEST_TIMEOUT;
            Some(it.router.start(operation, deadline).await)
        })
    }

    fn write(&mut self, step: Step) -> Result<Result<(), RouteError>, Violation> {
        let result = self.request(Operation::Write(step.write()))?;
        let is_done = !matches!(result, Err(_) | Ok(Answer::Written(WriteOutcome::Failed(_))));
        self.note(if is_done { "writes" } else { "failed writes" }, (step, &result));
        self.model.apply(step, is_done);
        Ok(result.map(drop))
    }

    fn read(&mut self, number: u64) -> Result<Result<(), RouteError>, Violation> {
        let entry = match self.request(Operation::Get { key: key(number) })? {
            Ok(Answer::Value(entry)) => entry,
            Ok(other) => unreachable!("{other:?} is no value"),
            Err(error) => {
                self.note("failed reads", (number, &error));
                return Ok(Err(error));
            }
        };
        let value = entry.map(|it| String::from_utf8_lossy(&it.value).parse().expect("a counter"));
        self.model.read(number, value).map(Ok)
    }

    /// Reads some harmed keys, which may fail, and then all others, which must not.
    fn judge_service(&mut self, when: &str) -> Result<(), Violation> {
        let harmed = self.hot.into_iter().filter(|number| self.harm.keys.contains(number));
        for number in Vec::from_iter(harmed.cycle().take(FAILURES_MAX)) {
            let _ = self.read(number)?;
            self.stage.wait(100)?;
        }
        for number in Vec::from_iter((0..2 * KEYS).filter(|it| !self.harm.keys.contains(it))) {
            self.insist(&format!("a read of key {number} {when}"), |life| {
                match !life.harm.keys.is_empty() && life.has_waiting_entry(number) {
                    true => Ok(Ok(())),
                    false => life.read(number),
                }
            })?;
        }
        Ok(())
    }

    /// Repeats a request until it succeeds.
    fn insist(
        &mut self,
        what: &str,
        request: impl Fn(&mut Self) -> Result<Result<(), RouteError>, Violation>,
    ) -> Result<(), Violation> {
        let end = self.stage.world.sim.now + nanos(PATIENCE);
        while let Err(error) = request(self)? {
            if self.stage.world.sim.now > end {
                return Err(Violation::new(Rule::Liveness, format!("{what} still fails: {error}")));
            }
            self.stage.wait(500)?;
        }
        Ok(())
    }
}
