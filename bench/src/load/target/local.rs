//! Embedded stores that have one writer at a time.
//!
//! Such a store syncs once per transaction, so a server built on it would use group commit. The
//! benchmark does the same: one thread takes all waiting writes, commits them in one synced
//! transaction and completes all of them. Reads run on the clients' threads and call the store
//! directly.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::thread;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use tempfile::TempDir;

use super::{BoxFuture, Completion, Description, Operation, Outcome, Reason, Session, Target};
use crate::load::scratch::scratch_directory;

/// Maximum number of writes in one transaction.
const WRITES_MAX: usize = 4_096;

/// A store with one writer at a time.
pub trait Store: Send + Sync + Sized + 'static {
    /// Opens or creates the database in `directory`.
    ///
    /// # Errors
    ///
    /// If the database does not open.
    fn open(directory: &Path) -> anyhow::Result<Self>;

    /// Name, version and guarantees.
    fn describe() -> Description;

    /// The value of `key`.
    ///
    /// # Errors
    ///
    /// If the store cannot read.
    fn get(&self, key: &[u8]) -> anyhow::Result<Option<Bytes>>;

    /// Reads up to `limit` rows from `start` on and returns their number.
    ///
    /// # Errors
    ///
    /// If the store cannot read.
    fn scan(&self, start: &[u8], limit: u32) -> anyhow::Result<u32>;

    /// Applies `writes` in order, in one transaction that is synced on return. Returns one outcome per
    /// write; an [`Operation::CompareAndSwap`] sees the writes before it in the same transaction.
    ///
    /// # Errors
    ///
    /// If the transaction fails; then the outcome of all `writes` is unknown.
    fn commit(&self, writes: &[Operation]) -> anyhow::Result<Vec<Outcome>>;
}

/// A write in the writer's queue.
struct QueuedWrite {
    tag: u64,
    operation: Operation,
    /// The value that a read-modify-write has read.
    read: Option<Bytes>,
    completions: Arc<Completions>,
}

/// Completed writes of one session.
#[derive(Default)]
struct Completions {
    done: Mutex<Vec<Completion>>,
    waker: AtomicWaker,
}

/// An embedded store with its writer thread. The thread ends when the target and all sessions are
/// dropped.
pub struct LocalTarget<S> {
    store: Arc<S>,
    writes: Sender<QueuedWrite>,
    /// A temporary directory that is removed with the target.
    _directory: Option<TempDir>,
}

impl<S: Store> LocalTarget<S> {
    /// Opens or creates the database in `directory`.
    ///
    /// # Errors
    ///
    /// If the database does not open.
    pub fn open(directory: &Path) -> anyhow::Result<LocalTarget<S>> {
        LocalTarget::start(S::open(directory)?, None)
    }

    /// Creates a database in a temporary directory below `parent`, or below the system's.
    ///
    /// # Errors
    ///
    /// If the database does not open.
    pub fn fresh(parent: Option<&Path>) -> anyhow::Result<LocalTarget<S>> {
        let directory = scratch_directory("flotilla-bench-", parent)?;
        LocalTarget::start(S::open(directory.path())?, Some(directory))
    }

    fn start(store: S, directory: Option<TempDir>) -> anyhow::Result<LocalTarget<S>> {
        let store = Arc::new(store);
        let (writes, queue) = channel();
        let writer = Arc::clone(&store);
        thread::Builder::new()
            .name("local-writer".to_owned())
            .spawn(move || write_all(&*writer, &queue))
            .context("cannot start the writer's thread")?;
        Ok(LocalTarget { store, writes, _directory: directory })
    }
}

impl<S: Store> Target for LocalTarget<S> {
    fn describe(&self) -> Description {
        S::describe()
    }

    fn processes(&self) -> Vec<u32> {
        vec![std::process::id()]
    }

    fn takes_batches(&self) -> bool {
        true
    }

    fn connect<'a>(&'a self, _client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>> {
        let session = LocalSession {
            store: Arc::clone(&self.store),
            writes: self.writes.clone(),
            queued: VecDeque::new(),
            completions: Arc::default(),
        };
        Box::pin(async { Ok(Box::new(session) as Box<dyn Session>) })
    }
}

/// The writer thread: commits queued writes until all senders are gone.
fn write_all<S: Store>(store: &S, queue: &Receiver<QueuedWrite>) {
    let (mut operations, mut requests) = (Vec::new(), Vec::new());
    while let Ok(first) = queue.recv() {
        let waiting = std::iter::once(first).chain(queue.try_iter().take(WRITES_MAX - 1));
        for QueuedWrite { tag, operation, read, completions } in waiting {
            operations.push(operation);
            requests.push((tag, read, completions));
        }
        let outcomes = store.commit(&operations).unwrap_or_else(|error| {
            let reason = Reason::from(format!("{error:#}"));
            operations.iter().map(|_| Outcome::Unknown(reason.clone())).collect()
        });
        assert_eq!(outcomes.len(), operations.len(), "the store returns one outcome per write");
        operations.clear();
        for ((tag, read, completions), outcome) in requests.drain(..).zip(outcomes) {
            let outcome = match (outcome, read) {
                (Outcome::Done { .. }, Some(read)) => Outcome::read(Some(read)),
                (outcome, _) => outcome,
            };
            completions.done.lock().expect("no holder panics").push(Completion { tag, outcome });
            completions.waker.wake();
        }
    }
}

struct LocalSession<S> {
    store: Arc<S>,
    writes: Sender<QueuedWrite>,
    queued: VecDeque<(u64, Operation)>,
    completions: Arc<Completions>,
}

impl<S: Store> LocalSession<S> {
    /// Executes reads and returns their outcome; queues writes for the writer.
    fn begin(&self, tag: u64, operation: Operation) -> Option<Outcome> {
        let failed = |error: anyhow::Error| Outcome::NoEffect(format!("{error:#}").into());
        let mut read = None;
        match &operation {
            Operation::Get { key } => {
                return Some(self.store.get(key).map_or_else(failed, Outcome::read));
            }
            Operation::Scan { start, limit } => {
                return Some(self.store.scan(start, *limit).map_or_else(failed, Outcome::scanned));
            }
            Operation::ReadModifyWrite { key, .. } => match self.store.get(key) {
                Ok(value) => read = value,
                Err(error) => return Some(failed(error)),
            },
            _ => {}
        }
        let queued =
            QueuedWrite { tag, operation, read, completions: Arc::clone(&self.completions) };
        let sent = self.writes.send(queued);
        sent.err().map(|_| Outcome::NoEffect("the writer has failed".into()))
    }
}

impl<S: Store> Session for LocalSession<S> {
    fn submit(&mut self, tag: u64, operation: Operation) {
        self.queued.push_back((tag, operation));
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        let before = done.len();
        self.completions.waker.register(context.waker());
        while let Some((tag, operation)) = self.queued.pop_front() {
            if let Some(outcome) = self.begin(tag, operation) {
                done.push(Completion { tag, outcome });
            }
        }
        done.append(&mut self.completions.done.lock().expect("no holder panics"));
        match done.len() > before {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}

/// Conformance checks that the tests of every [`Store`] run.
#[cfg(test)]
pub(super) mod conformance {
    use super::*;
    use std::future::poll_fn;

    /// Runs operations one by one, then many at once.
    pub(in crate::load::target) async fn check(session: &mut dyn Session) {
        let bytes = Bytes::from_static;
        let (a, b) = (bytes(b"a"), bytes(b"b"));
        let get = |key: &Bytes| Operation::Get { key: key.clone() };
        let put = |key: &Bytes, value| Operation::Put { key: key.clone(), value: bytes(value) };
        let swap = |old: Option<&'static [u8]>, new| Operation::CompareAndSwap {
            key: a.clone(),
            old: old.map(bytes),
            new: bytes(new),
        };
        let read = |value: Option<&'static [u8]>| Outcome::read(value.map(bytes));
        let steps = [
            (get(&a), read(None)),
            (put(&a, b"1"), Outcome::WRITTEN),
            (get(&a), read(Some(b"1"))),
            (swap(Some(b"2"), b"3"), read(None)),
            (swap(Some(b"1"), b"3"), read(Some(b""))),
            (get(&a), read(Some(b"3"))),
            (put(&b, b"4"), Outcome::WRITTEN),
            (Operation::Scan { start: bytes(b""), limit: 10 }, Outcome::scanned(2)),
            (Operation::Scan { start: b.clone(), limit: 10 }, Outcome::scanned(1)),
            (Operation::Scan { start: bytes(b""), limit: 1 }, Outcome::scanned(1)),
            (Operation::ReadModifyWrite { key: b.clone(), value: bytes(b"5") }, read(Some(b"4"))),
            (Operation::Delete { key: a.clone() }, Outcome::WRITTEN),
            (get(&a), read(None)),
            (swap(None, b"6"), read(Some(b""))),
            (
                Operation::PutMany { pairs: vec![(a.clone(), bytes(b"7")), (b, bytes(b"8"))] },
                Outcome::WRITTEN,
            ),
            (get(&a), read(Some(b"7"))),
        ];
        for (tag, (operation, want)) in steps.into_iter().enumerate() {
            let step = format!("{operation:?}");
            let done = run(session, vec![(tag as u64, operation)]).await;
            assert_eq!(done, [Completion { tag: tag as u64, outcome: want }], "{step}");
        }
        // Many swaps in one transaction: only one swap from the same value may succeed.
        let swaps = (0..100).map(|tag| (tag, swap(Some(b"7"), b"9"))).collect();
        let done = run(session, swaps).await;
        let swapped = done.iter().filter(|done| done.outcome == read(Some(b""))).count();
        assert_eq!((done.len(), swapped), (100, 1));
        let puts = vec![(1, put(&a, b"x")), (2, put(&a, b"y")), (3, put(&a, b"z"))];
        run(session, puts).await;
        let last = run(session, vec![(1, get(&a))]).await;
        assert_eq!(last[0].outcome, read(Some(b"z")), "writes keep their order");
    }

    async fn run(session: &mut dyn Session, operations: Vec<(u64, Operation)>) -> Vec<Completion> {
        let count = operations.len();
        operations.into_iter().for_each(|(tag, operation)| session.submit(tag, operation));
        let mut done = Vec::new();
        while done.len() < count {
            poll_fn(|context| session.poll(context, &mut done)).await;
        }
        done
    }
}
