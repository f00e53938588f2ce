//! A few threads for reads that may wait for the disk, so that lanes never do.
//!
//! Jobs run in the order in which they were spawned, each on the next free thread. Long jobs have
//! lower priority than short jobs, and one thread never takes them. The queues are unbounded:
//! callers hold a share of the node's byte budget for each job.
//!
//! What is absent: results. A job returns its result itself, for example through a channel.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, never, select};

use crate::store::error::StoreError;
use crate::store::metrics::StoreMetrics;
use crate::store::panics::panic_message;

/// Once in this many jobs, a thread prefers a long job even if short jobs wait, so that long jobs
/// do not starve.
const SHORT_RUN: usize = 64;

type Job = Box<dyn FnOnce() + Send>;

/// The read threads. Dropping the pool lets them finish all spawned jobs; [`ReadPool::shutdown`]
/// waits for that.
pub struct ReadPool {
    sender: Sender<Job>,
    long: Sender<Job>,
    threads: Vec<JoinHandle<()>>,
}

impl ReadPool {
    /// Starts `threads` threads (two are a good start: redb reads scale with the cores).
    ///
    /// # Errors
    ///
    /// [`StoreError::Thread`] if the operating system refuses a thread.
    ///
    /// # Panics
    ///
    /// If `threads` is 0: no job would ever run.
    pub fn start(threads: usize, metrics: StoreMetrics) -> Result<ReadPool, StoreError> {
        assert!(threads > 0, "a read pool without threads");
        let (sender, receiver) = crossbeam_channel::unbounded::<Job>();
        let (long, long_receiver) = crossbeam_channel::unbounded::<Job>();
        let start = |number: usize| {
            let name = format!("read-{number}");
            let (receiver, metrics) = (receiver.clone(), metrics.clone());
            let takes_long = number > 0 || threads == 1;
            let long = if takes_long { long_receiver.clone() } else { never() };
            thread::Builder::new()
                .name(name.clone())
                .spawn(move || run(&receiver, &long, &metrics))
                .map_err(|source| StoreError::Thread { name, source: Arc::new(source) })
        };
        let threads = (0..threads).map(start).collect::<Result<_, _>>()?;
        Ok(ReadPool { sender, long, threads })
    }

    /// Runs `job` on one of the threads; returns at once.
    ///
    /// A job that panics is counted and logged, and the thread continues. Unwinding drops the
    /// values that the job held, so that a caller waiting on a channel sees it closed.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.sender.send(Box::new(job)).expect("the threads live as long as the pool");
    }

    /// Like [`ReadPool::spawn`], for jobs that may take long and should not delay short jobs.
    pub fn spawn_long(&self, job: impl FnOnce() + Send + 'static) {
        self.long.send(Box::new(job)).expect("the threads live as long as the pool");
    }

    /// Number of jobs that wait for a thread.
    pub fn queued(&self) -> usize {
        self.sender.len() + self.long.len()
    }

    /// Waits until all spawned jobs have run.
    pub fn shutdown(self) {
        drop((self.sender, self.long));
        for thread in self.threads {
            // Panics of jobs were caught; nothing else in the thread can panic.
            let _ = thread.join();
        }
    }
}

/// The next job for a thread that has run `done` jobs; `None` once both queues are closed and
/// empty.
fn next(jobs: &Receiver<Job>, long: &Receiver<Job>, done: usize) -> Option<Job> {
    let first = if done % SHORT_RUN == SHORT_RUN - 1 { long } else { jobs };
    if let Ok(job) = first.try_recv() {
        return Some(job);
    }
    if let Ok(job) = jobs.try_recv() {
        return Some(job);
    }
    // Both queues are closed together. When one reports that, the other may still contain jobs.
    select! {
        recv(jobs) -> job => job.or_else(|_| long.try_recv()).ok(),
        recv(long) -> job => job.or_else(|_| jobs.recv()).ok(),
    }
}

fn run(jobs: &Receiver<Job>, long: &Receiver<Job>, metrics: &StoreMetrics) {
    let mut done = 0;
    while let Some(job) = next(jobs, long, done) {
        done += 1;
        if let Err(panic) = std::panic::catch_unwind(AssertUnwindSafe(job)) {
            metrics.read_pool_panics_total.inc();
            tracing::error!(panic = panic_message(&*panic), "a job of the read pool panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_run_and_a_panic_harms_only_its_own() {
        let metrics = StoreMetrics::new();
        let pool = ReadPool::start(2, metrics.clone()).unwrap();
        let (sender, receiver) = crossbeam_channel::unbounded();
        for number in 0..100 {
            let sender = sender.clone();
            pool.spawn(move || {
                assert_ne!(number % 10, 7, "planted");
                sender.send(number).unwrap();
            });
        }
        drop(sender);
        assert_eq!(receiver.iter().count(), 90);
        pool.shutdown();
        assert_eq!(metrics.read_pool_panics_total.get(), 10);
    }

    #[test]
    fn shutdown_runs_all_spawned_jobs() {
        for threads in [1, 3] {
            let pool = ReadPool::start(threads, StoreMetrics::new()).unwrap();
            let (sender, receiver) = crossbeam_channel::unbounded();
            for number in 0..10 {
                let (short, long) = (sender.clone(), sender.clone());
                pool.spawn_long(move || long.send(number + 10).unwrap());
                pool.spawn(move || short.send(number).unwrap());
            }
            pool.shutdown();
            let mut ran: Vec<_> = receiver.try_iter().collect();
            ran.sort_unstable();
            assert_eq!(ran, (0..20).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_long_job_runs_although_short_ones_wait() {
        let pool = ReadPool::start(1, StoreMetrics::new()).unwrap();
        let (begin, begun) = crossbeam_channel::bounded::<()>(0);
        pool.spawn(move || begun.recv().unwrap());
        let (sender, receiver) = crossbeam_channel::unbounded();
        let long = sender.clone();
        pool.spawn_long(move || long.send("long").unwrap());
        for _ in 0..2 * SHORT_RUN {
            let short = sender.clone();
            pool.spawn(move || short.send("short").unwrap());
        }
        begin.send(()).unwrap();
        pool.shutdown();
        let ran: Vec<_> = receiver.try_iter().collect();
        let at = ran.iter().position(|job| *job == "long");
        assert!(at.is_some_and(|at| (1..SHORT_RUN).contains(&at)), "{at:?}");
    }

    #[test]
    fn short_jobs_do_not_wait_for_long_ones() {
        let pool = ReadPool::start(2, StoreMetrics::new()).unwrap();
        let (end, ended) = crossbeam_channel::bounded::<()>(0);
        for _ in 0..10 {
            let ended = ended.clone();
            pool.spawn_long(move || ended.recv().unwrap());
        }
        let (sender, receiver) = crossbeam_channel::unbounded();
        for number in 0..10 {
            let sender = sender.clone();
            pool.spawn(move || sender.send(number).unwrap());
            assert_eq!(receiver.recv(), Ok(number));
        }
        (0..10).for_each(|_| end.send(()).unwrap());
        pool.shutdown();
    }
}
