//! Threads for reads that may wait for the disk, so that lanes never do.
//!
//! While rows come from caches the pool is *narrow*: few jobs run at once, since more threads would
//! only cost wake-ups. When jobs wait for the disk it becomes *wide*, and each short job gets a
//! thread, up to a maximum. Threads start on demand and end when idle. The queues are unbounded:
//! callers hold a share of the node's byte budget for each job.
//!
//! | file | subject |
//! | --- | --- |
//! | `queue` | which job may start |
//! | `prefetch` | reading ahead for a job with many keys |
//!
//! What is absent: results. A job returns its result itself, for example through a channel.

mod prefetch;
mod queue;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::fs::DiskWait;
use crate::store::error::StoreError;
use crate::store::metrics::{ReadPoolMetrics, StoreMetrics};
use crate::store::panics::panic_message;
pub use prefetch::Prefetch;
use queue::{Job, Kind, Queue};

/// So many threads never end, so that reads go on if the operating system refuses new ones.
const THREADS_MIN: usize = 2;

/// Any other thread ends after this time without a job.
const IDLE_MAX: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 10_000 });

/// The read threads. Dropping the pool lets them finish all spawned jobs; [`ReadPool::shutdown`]
/// waits for that.
pub struct ReadPool {
    handle: ReadHandle,
}

/// Spawns jobs without keeping the pool open. Once all its threads have ended, jobs are dropped.
#[derive(Clone)]
pub struct ReadHandle(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    metrics: ReadPoolMetrics,
}

struct State {
    queue: Queue,
    /// The threads that run a job, are idle, or are about to look for a job.
    threads: usize,
    /// Parked threads. The last one is woken first, so that the surplus stays idle and ends.
    idle: Vec<Thread>,
    handles: Vec<JoinHandle<()>>,
    is_closed: bool,
}

impl ReadPool {
    /// Starts a pool of up to `threads` threads.
    ///
    /// # Errors
    ///
    /// [`StoreError::Thread`] if the operating system refuses a thread.
    ///
    /// # Panics
    ///
    /// If `threads` is 0: no job would ever run.
    pub fn start(threads: usize, metrics: StoreMetrics) -> Result<ReadPool, StoreError> {
        ReadPool::elastic(threads, threads, metrics)
    }

    /// As [`ReadPool::start`], but only `narrow` jobs of a kind run at once while none waits for the disk.
    #[doc(hidden)]
    pub fn elastic(
        narrow: usize,
        threads_max: usize,
        metrics: StoreMetrics,
    ) -> Result<ReadPool, StoreError> {
        assert!(narrow > 0 && threads_max > 0, "a read pool without threads");
        let (queue, idle, handles) = (Queue::new(narrow, threads_max), Vec::new(), Vec::new());
        let state = Mutex::new(State { queue, threads: 0, idle, handles, is_closed: false });
        let shared = Arc::new(Shared { state, metrics: metrics.read_pool });
        let pool = ReadPool { handle: ReadHandle(shared.clone()) };
        for _ in 0..threads_max.min(THREADS_MIN) {
            shared.add_thread(&mut shared.state.lock())?;
        }
        Ok(pool)
    }

    /// A handle, which jobs may keep.
    #[doc(hidden)]
    pub fn handle(&self) -> &ReadHandle {
        &self.handle
    }

    /// Runs `job` on one of the threads; returns at once.
    ///
    /// A job that panics is counted and logged, and the thread continues. Unwinding drops the
    /// values that the job held, so that a caller waiting on a channel sees it closed.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.handle.spawn(job);
    }

    /// Like [`ReadPool::spawn`], for jobs that may take long and should not delay short jobs. They
    /// get a quarter of the threads at most.
    pub fn spawn_long(&self, job: impl FnOnce() + Send + 'static) {
        self.handle.0.push(Kind::Long, Box::new(job));
    }

    /// Like [`ReadPool::spawn`], for jobs that may hold many rows. Few of them run at once.
    #[doc(hidden)]
    pub fn spawn_large(&self, job: impl FnOnce() + Send + 'static) {
        self.handle.0.push(Kind::Large, Box::new(job));
    }

    /// Number of jobs that wait for a thread.
    pub fn queued(&self) -> usize {
        self.handle.0.state.lock().queue.waiting()
    }

    /// Waits until all spawned jobs have run.
    pub fn shutdown(self) {
        for thread in self.close() {
            // Panics of jobs were caught; nothing else in the thread can panic.
            let _ = thread.join();
        }
    }

    /// Lets the threads end when no job is left for them. No thread starts afterwards.
    fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.handle.0.state.lock();
        state.is_closed = true;
        state.idle.drain(..).for_each(|thread| thread.unpark());
        std::mem::take(&mut state.handles)
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        self.close();
    }
}

impl ReadHandle {
    /// As [`ReadPool::spawn`].
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.0.push(Kind::Short, Box::new(job));
    }

    /// Widens the pool if the calling thread has waited. The end of a job does that by itself.
    pub fn note_wait(&self, wait: DiskWait) {
        if wait.has_waited() {
            let mut state = self.0.state.lock();
            state.queue.note_wait(wait.elapsed());
            self.0.wake_one(state);
        }
    }

    /// True if reads have lately waited for the disk.
    pub fn is_wide(&self) -> bool {
        self.0.state.lock().queue.is_wide()
    }

    fn has_spare_thread(&self) -> bool {
        self.0.state.lock().queue.has_spare_thread()
    }
}

impl Shared {
    fn push(self: &Arc<Shared>, kind: Kind, job: Job) {
        let mut state = self.state.lock();
        if state.threads > 0 {
            state.queue.push(kind, job);
            self.wake_one(state);
        }
    }

    /// Wakes or starts a thread if a job lacks one. That thread does the same when it takes its job.
    fn wake_one(self: &Arc<Shared>, mut state: MutexGuard<'_, State>) {
        let looking = state.threads - state.idle.len() - state.queue.running();
        if state.queue.startable() <= looking || state.is_closed {
            return;
        }
        if let Some(thread) = state.idle.pop() {
            drop(state);
            thread.unpark();
        } else if state.threads < state.queue.threads_max
            && let Err(error) = self.add_thread(&mut state)
        {
            tracing::debug!(%error, "a read waits for one of the existing threads");
        }
    }

    fn add_thread(self: &Arc<Shared>, state: &mut State) -> Result<(), StoreError> {
        let (name, shared) = (format!("read-{}", state.threads), self.clone());
        let handle = thread::Builder::new()
            .name(name.clone())
            .spawn(move || shared.work())
            .map_err(|source| StoreError::Thread { name, source: Arc::new(source) })?;
        state.handles.retain(|handle| !handle.is_finished());
        state.handles.push(handle);
        state.threads += 1;
        self.metrics.threads.inc();
        Ok(())
    }

    fn work(self: &Arc<Shared>) {
        let mut state = self.state.lock();
        loop {
            if let Some((kind, job)) = state.queue.start() {
                self.wake_one(state);
                let wait = DiskWait::start();
                self.run(job);
                state = self.state.lock();
                state.queue.finish(kind, wait.elapsed());
            } else if state.is_closed || !park(&mut state) {
                break;
            }
        }
        state.threads -= 1;
        self.metrics.threads.dec();
    }

    fn run(&self, job: Job) {
        self.metrics.in_flight.inc();
        if let Err(panic) = std::panic::catch_unwind(AssertUnwindSafe(job)) {
            self.metrics.panics_total.inc();
            tracing::error!(panic = panic_message(&*panic), "a job of the read pool panicked");
        }
        self.metrics.in_flight.dec();
    }
}

/// Waits until another thread takes this one from the idle list. False if it must end instead.
fn park(state: &mut MutexGuard<'_, State>) -> bool {
    let thread = thread::current();
    let id = thread.id();
    state.idle.push(thread);
    // No thread is added while one is idle, so one that is needed now stays needed.
    let mut until = (state.threads > THREADS_MIN).then(|| Instant::now() + IDLE_MAX);
    loop {
        MutexGuard::unlocked(state, || match until {
            Some(_) => thread::park_timeout(IDLE_MAX),
            None => thread::park(),
        });
        let Some(at) = state.idle.iter().position(|idle| idle.id() == id) else { return true };
        let is_over = until.take_if(|until| *until <= Instant::now()).is_some();
        if is_over && state.threads > THREADS_MIN {
            state.idle.remove(at);
            return false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_testkit::{DEADLINE, eventually};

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
        assert_eq!(metrics.read_pool.panics_total.get(), 10);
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
    fn threads_grow_to_their_maximum_for_a_slow_disk_and_end_when_idle() {
        let metrics = StoreMetrics::new();
        let pool = ReadPool::elastic(2, 8, metrics.clone()).unwrap();
        let ReadPoolMetrics { threads, in_flight, .. } = metrics.read_pool;
        for _ in 0..2 {
            let (end, ended) = crossbeam_channel::bounded::<()>(0);
            pool.spawn(|| DiskWait::record(DEADLINE));
            for _ in 0..20 {
                let ended = ended.clone();
                pool.spawn(move || _ = ended.recv());
            }
            eventually("all threads read", || in_flight.get() == 8 && pool.queued() == 12);
            assert_eq!(threads.get(), 8);
            drop(end);
            eventually("idle threads end", || (threads.get(), in_flight.get()) == (2, 0));
        }
        pool.shutdown();
        assert_eq!(threads.get(), 0);
    }

    #[test]
    fn only_cold_keys_are_prefetched_and_only_while_they_are_wanted() {
        let pool = ReadPool::elastic(2, 8, StoreMetrics::new()).unwrap();
        let (handle, probes) = (pool.handle().clone(), std::cell::Cell::new(0));
        assert!(!handle.should_prefetch(0..100, |_| probes.set(probes.get() + 1)));
        assert_eq!(probes.get(), 3);
        assert!(handle.should_prefetch(0..100, |_| DiskWait::record(DEADLINE)));
        let (end, ended) = crossbeam_channel::bounded::<()>(0);
        let (sender, begun) = crossbeam_channel::unbounded();
        let prefetch = handle.prefetch((0..100).collect(), move |key: &u32| {
            sender.send(*key).unwrap();
            ended.recv()
        });
        eventually("all threads read", || begun.len() == 8);
        drop((prefetch, end));
        pool.shutdown();
        assert_eq!(begun.iter().max(), Some(7));
        handle.spawn(|| unreachable!("the pool has ended"));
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
