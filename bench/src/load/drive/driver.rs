//! Runs clients on threads and merges their results.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::sync::oneshot;

use super::arrivals::{self, DueQueue, Schedule};
use super::client::DriveState;
use super::tally::Seconds;
use super::thread::{self, ThreadHandle, ThreadPlan, ThreadResult};
use super::timeline::Steps;
use super::{DriveOptions, DriveResult, End, Progress};
use crate::load::target::Target;
use crate::load::workload::{Generators, Workload};

/// Time between the last connection and the first operation, so that all threads start together.
const COUNTDOWN: Duration = Duration::from_millis(20);

/// A load run in progress.
pub struct Driver {
    threads: Vec<oneshot::Receiver<ThreadResult>>,
    measure_from: Instant,
    progress: Arc<Progress>,
    /// The seconds in `progress` that earlier runs with the same options have left.
    earlier_seconds: usize,
}

/// Runs `workload` against `target` until the configured end.
///
/// # Errors
///
/// As [`Driver::start`] and [`Driver::finish`].
pub async fn drive(
    target: &Arc<dyn Target>,
    workload: &Workload,
    options: &DriveOptions,
) -> anyhow::Result<DriveResult> {
    Driver::start(target, workload, options).await?.finish().await
}

impl Driver {
    /// Connects all clients and starts them.
    ///
    /// # Errors
    ///
    /// If the options are invalid, the target does not support an operation of the workload, or a
    /// client cannot connect.
    pub async fn start(
        target: &Arc<dyn Target>,
        workload: &Workload,
        options: &DriveOptions,
    ) -> anyhow::Result<Driver> {
        check(target, workload, options)?;
        let threads = options.threads.min(options.clients);
        let generators =
            Generators::new(workload, options.clients, options.batch, options.seed, options.phase);
        let progress = Arc::clone(&options.progress);
        let earlier_seconds = progress.seconds().len();
        let seconds = Arc::new(Seconds::new(threads, Arc::clone(&progress)));
        let steps = options.timeline.clone().map(|it| Arc::new(Steps::new(threads, it)));
        let mut started = Vec::with_capacity(threads);
        let mut dues = Vec::new();
        for number in 0..threads {
            let due = options.rate.map(|_| Arc::new(DueQueue::default()));
            dues.extend(due.clone());
            let clients = (number..options.clients).step_by(threads);
            let work = ThreadPlan {
                target: Arc::clone(target),
                clients: clients.map(|client| (client, generators.client(client as u32))).collect(),
                pipeline: options.pipeline,
                reply_timeout: options.reply_timeout,
                seconds: Arc::clone(&seconds),
                steps: steps.clone(),
                due,
                slowdown: options.slowdown,
            };
            started.push(thread::start(number, work)?);
        }
        for thread in &mut started {
            (&mut thread.connected).await.context("a thread of clients failed")??;
        }
        let begin = Instant::now() + COUNTDOWN;
        let measure_from = begin + options.warmup;
        let until = options.end.duration().map(|duration| measure_from + duration);
        if let (Some(rate), Some(until)) = (options.rate, until) {
            let schedule = Schedule::new(rate, options.spacing, options.seed);
            arrivals::start(schedule, begin, until, dues).context("no thread for arrivals")?;
        }
        let shared = Arc::new(DriveState {
            begin,
            measure_from,
            until,
            end: options.end,
            keys: workload.keys,
            batch: options.batch as u64,
            taken: AtomicU64::new(0),
            inserted: Arc::clone(generators.inserted()),
            recorder: options.recorder.clone(),
        });
        let mut threads = Vec::with_capacity(started.len());
        for ThreadHandle { begin, ended, .. } in started {
            // `finish` reports a thread that is gone.
            let _ = begin.send(Arc::clone(&shared));
            threads.push(ended);
        }
        Ok(Driver { threads, measure_from, progress, earlier_seconds })
    }

    /// When the measurement begins: after the warm-up.
    pub fn measure_from(&self) -> Instant {
        self.measure_from
    }

    /// Waits until the measurement begins.
    pub async fn warmed_up(&self) {
        tokio::time::sleep_until(self.measure_from.into()).await;
    }

    /// Waits for the end and returns the result.
    ///
    /// # Errors
    ///
    /// If a thread failed.
    pub async fn finish(self) -> anyhow::Result<DriveResult> {
        let mut driven = DriveResult::default();
        let mut last_reply = None;
        for thread in self.threads {
            let ended = thread.await.context("a thread of clients failed")?;
            driven.merge(&ended.result);
            last_reply = last_reply.max(ended.last_reply);
        }
        let last_reply = last_reply.unwrap_or(self.measure_from);
        driven.elapsed = last_reply.saturating_duration_since(self.measure_from);
        driven.series = self.progress.seconds().split_off(self.earlier_seconds);
        Ok(driven)
    }
}

fn check(
    target: &Arc<dyn Target>,
    workload: &Workload,
    options: &DriveOptions,
) -> anyhow::Result<()> {
    ensure!(options.clients > 0, "--clients must be 1 or more");
    ensure!(options.pipeline > 0, "--pipeline must be 1 or more");
    ensure!(options.batch > 0, "--batch must be 1 or more");
    ensure!(options.threads > 0, "--threads must be 1 or more");
    ensure!((0.0..1.0).contains(&options.slowdown), "a slowdown is at least 0 and below 1");
    ensure!(
        options.rate.is_none() || matches!(options.end, End::After(_)),
        "an open loop ends by time, not after a number of operations"
    );
    workload.check()?;
    let name = target.describe().name;
    for (kind, _) in &workload.mix {
        if let Some(why) = target.refuses(*kind) {
            anyhow::bail!("workload {} cannot be measured with {name}: {why}", workload.name);
        }
    }
    if options.batch > 1 && !target.takes_batches() {
        anyhow::bail!("{name} has no puts of several keys: leave --batch at 1");
    }
    Ok(())
}
