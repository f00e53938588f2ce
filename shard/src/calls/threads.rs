//! The thread pool that runs calls. It grows to one thread for each shard that has calls at the same time.

use crossbeam_channel::{Receiver, Sender, unbounded};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Maximum number of threads in the pool. Further work is queued.
const THREADS_MAX: usize = 64;

/// Stack size of each thread. Lua's pattern matching and the encoding of nested tables recurse
/// deeply.
const STACK_BYTES: usize = 32 << 20;

/// A thread without work ends after this time.
const IDLE_MAX: Duration = Duration::from_secs(30);

type Work = Box<dyn FnOnce() + Send>;

/// A thread pool that starts its threads on demand.
#[derive(Debug)]
pub struct Threads {
    work: Sender<Work>,
    waiting: Receiver<Work>,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    threads: AtomicUsize,
    /// The number of jobs that are queued or running.
    work: AtomicUsize,
}

impl Default for Threads {
    fn default() -> Threads {
        let (work, waiting) = unbounded();
        Threads { work, waiting, counts: Arc::default() }
    }
}

impl Threads {
    /// Does `work` on some thread.
    pub fn spawn(&self, work: Work) {
        let busy = self.counts.work.fetch_add(1, SeqCst);
        // Send before reading the thread count: an exiting thread checks the queue after it has
        // decremented the count, so the job is not lost. Sending never fails, since `self` holds
        // the receiver.
        let _ = self.work.send(work);
        let threads = self.counts.threads.load(SeqCst);
        if busy < threads || threads >= THREADS_MAX {
            return;
        }
        self.counts.threads.fetch_add(1, SeqCst);
        let (waiting, counts) = (self.waiting.clone(), self.counts.clone());
        let thread = std::thread::Builder::new().name("script".to_owned()).stack_size(STACK_BYTES);
        let started = thread.spawn(move || {
            while let Ok(work) = waiting.recv_timeout(IDLE_MAX) {
                counts.run(work);
            }
            counts.threads.fetch_sub(1, SeqCst);
            while let Ok(work) = waiting.try_recv() {
                counts.run(work);
            }
        });
        if let Err(error) = started {
            self.counts.threads.fetch_sub(1, SeqCst);
            tracing::warn!(%error, "no thread for a script: it waits for another one");
        }
    }
}

impl Counts {
    fn run(&self, work: Work) {
        // The replica abandons a batch of calls that returns no result.
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            tracing::error!("a thread for scripts has panicked");
        }
        self.work.fetch_sub(1, SeqCst);
    }
}
