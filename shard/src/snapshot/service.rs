//! The thread of the snapshot service: performs the actions that the protocol in `exchange`
//! requests.
//!
//! Pinned exports are read here; received rows are written on the checkpoint thread, which reports
//! to the same inbox as lanes and transport. The thread sleeps while no transfer is in progress.
//!
//! What is absent: decisions, which `exchange` makes.

use super::SnapshotOptions;
use super::event::{SnapshotEvent, SnapshotSink};
use super::exchange::Exchange;
use super::exchange::message::{AbortReason, Summary, TransferId};
use super::exchange::outgoing::{ExportChunk, ExportError, PinnedExport};
use super::exchange::{Action, IncomingId};
use super::handle::{Command, Input, SnapshotHandle};
use super::metrics::SnapshotMetrics;
use crate::machine::ShardMeta;
use crate::outbox::{OutboundMessage, Outbox};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use flotilla_raft::{Index, Position, Term};
use flotilla_storage::store::{
    CheckpointHandle, Export, Import, ImportEnd, Shard, Store, StoreError,
};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often timeouts are checked while a transfer is in progress.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

/// The snapshot service with its thread.
pub struct Snapshots {
    handle: SnapshotHandle,
    thread: JoinHandle<()>,
}

impl Snapshots {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// If the operating system cannot start a thread.
    pub fn start(
        options: SnapshotOptions,
        store: Store,
        checkpoints: CheckpointHandle,
        outbox: Arc<dyn Outbox>,
        sink: Arc<dyn SnapshotSink>,
        metrics: SnapshotMetrics,
    ) -> io::Result<(SnapshotHandle, Snapshots)> {
        let started = Instant::now();
        let clock: Clock = Box::new(move || started.elapsed());
        let exchange = Exchange::new(&options, metrics);
        let (handle, mut worker, receiver) =
            Worker::new(exchange, store, checkpoints, outbox, sink.clone(), clock);
        let thread = std::thread::Builder::new().name("snapshots".into()).spawn(move || {
            // A failed assertion must halt the node, not just end this thread.
            let work = AssertUnwindSafe(|| worker.run(&receiver));
            if let Err(panic) = std::panic::catch_unwind(work) {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                sink.snapshots_panicked(text.unwrap_or("no message"));
            }
        })?;
        Ok((handle.clone(), Snapshots { handle, thread }))
    }

    /// The service without a thread: the caller runs it step by step, with the time of `clock`.
    pub fn without_thread(
        options: SnapshotOptions,
        store: Store,
        checkpoints: CheckpointHandle,
        outbox: Arc<dyn Outbox>,
        sink: Arc<dyn SnapshotSink>,
        metrics: SnapshotMetrics,
        clock: Clock,
    ) -> (SnapshotHandle, SnapshotWork) {
        let exchange = Exchange::new(&options, metrics);
        let (handle, worker, inbox) =
            Worker::new(exchange, store, checkpoints, outbox, sink, clock);
        (handle, SnapshotWork { worker, inbox })
    }

    /// Ends all transfers and joins the thread. Removes all received rows, except those that are
    /// being installed at this moment.
    pub fn shutdown(self) {
        self.handle.shutdown();
        if self.thread.join().is_err() {
            tracing::error!("the snapshot service panicked");
        }
    }
}

/// The work of [`Snapshots`] for a caller that runs it itself: for simulations, which have one
/// thread.
pub struct SnapshotWork {
    worker: Worker,
    inbox: Receiver<Input>,
}

impl SnapshotWork {
    /// True if there is input since the last turn.
    pub fn is_asked(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// True while a turn is needed every [`SnapshotWork::TICK_INTERVAL`].
    pub fn is_active(&self) -> bool {
        self.worker.exchange.is_active()
    }

    /// The interval between turns while a transfer is in progress.
    pub const TICK_INTERVAL: Duration = TICK_INTERVAL;

    /// Handles the next input, if there is any, and checks the timeouts.
    pub fn turn(&mut self) {
        let input = self.inbox.try_recv().ok();
        self.worker.turn(input);
    }
}

/// Time since the start of the service. Monotonic.
pub type Clock = Box<dyn Fn() -> Duration + Send>;

struct Worker {
    exchange: Exchange,
    clock: Clock,
    store: Store,
    checkpoints: CheckpointHandle,
    outbox: Arc<dyn Outbox>,
    sink: Arc<dyn SnapshotSink>,
    /// The channel on which the checkpoint thread sends its reports.
    inbox: Sender<Input>,
    exports: BTreeMap<TransferId, (GroupId, Export)>,
    imports: BTreeMap<IncomingId, Import>,
    /// The shard of the swap that is being reported.
    swapped: Option<Shard>,
}

impl Worker {
    fn new(
        exchange: Exchange,
        store: Store,
        checkpoints: CheckpointHandle,
        outbox: Arc<dyn Outbox>,
        sink: Arc<dyn SnapshotSink>,
        clock: Clock,
    ) -> (SnapshotHandle, Worker, Receiver<Input>) {
        let (inbox, receiver) = crossbeam_channel::unbounded();
        let handle = SnapshotHandle::new(inbox.clone());
        let (exports, imports) = (BTreeMap::new(), BTreeMap::new());
        let worker = Worker {
            exchange,
            clock,
            store,
            checkpoints,
            outbox,
            sink,
            inbox,
            exports,
            imports,
            swapped: None,
        };
        (handle, worker, receiver)
    }

    fn run(&mut self, inbox: &Receiver<Input>) {
        loop {
            let input = if self.exchange.is_active() {
                match inbox.recv_timeout(TICK_INTERVAL) {
                    Ok(input) => Some(input),
                    Err(RecvTimeoutError::Timeout) => None,
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            } else {
                match inbox.recv() {
                    Ok(input) => Some(input),
                    Err(_) => return,
                }
            };
            let stops = matches!(input, Some(Input::Command(Command::Shutdown)));
            self.turn(input);
            if stops {
                return;
            }
        }
    }

    fn now(&self) -> Duration {
        (self.clock)()
    }

    fn turn(&mut self, input: Option<Input>) {
        let now = self.now();
        let mut actions = Vec::new();
        match input {
            Some(Input::Command(command)) => self.exchange.command(now, command, &mut actions),
            Some(Input::Written { key, number, result }) => {
                let problem = problem(key, "write a chunk of", result);
                self.exchange.written(now, key, number, problem, &mut actions);
            }
            Some(Input::Verified { key, result }) => {
                let problem = problem(key, "verify", result);
                self.exchange.verified(now, key, problem, &mut actions);
            }
            Some(Input::Swapped { key, result }) => {
                let result = result.map(|shard| self.swapped = Some(*shard));
                let problem = problem(key, "install", result);
                self.exchange.swapped(now, key, problem.is_none(), &mut actions);
            }
            None => {}
        }
        self.exchange.tick(now, &mut actions);
        self.perform(actions);
        self.sink.snapshots_sent(self.exchange.sent());
    }

    /// Performs `actions` and their follow-up actions, in order.
    fn perform(&mut self, actions: Vec<Action>) {
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            let mut more = Vec::new();
            self.act(action, &mut more);
            queue.extend(more);
        }
    }

    fn act(&mut self, action: Action, more: &mut Vec<Action>) {
        match action {
            Action::Send(node, message) => {
                self.outbox.send(node, vec![OutboundMessage::Snapshot(message)]);
            }
            Action::Notify(event) => self.sink.snapshot_event(event),
            Action::Pin { transfer, group } => {
                let pinned = self.pin(transfer, group);
                self.exchange.pinned(self.now(), transfer, pinned, more);
            }
            Action::Read { transfer, bytes_max } => {
                let rows = self.read(transfer, bytes_max);
                self.exchange.read(self.now(), transfer, rows, more);
            }
            Action::Unpin { transfer } => drop(self.exports.remove(&transfer)),
            Action::Begin { key, group, range } => {
                self.imports.insert(key, self.checkpoints.import(group, range));
            }
            Action::Write { key, number, rows } => {
                let inbox = self.inbox.clone();
                let done = Box::new(move |result| {
                    // If the service has ended, the report is not needed.
                    let _ = inbox.send(Input::Written { key, number, result });
                });
                self.import(key).write(rows, done);
            }
            Action::Verify { key, position, summary } => self.verify(key, position, summary),
            Action::Swap { key } => {
                let inbox = self.inbox.clone();
                let done = Box::new(move |result: Result<Shard, StoreError>| {
                    let result = result.map(Box::new);
                    let _ = inbox.send(Input::Swapped { key, result });
                });
                self.import(key).swap(done);
            }
            Action::Drop { key } => drop(self.imports.remove(&key)),
            Action::NotifyInstalled { key, group, position, meta } => {
                self.imports.remove(&key);
                let shard = self.swapped.take().expect("reported right after the swap");
                let event = SnapshotEvent::Installed { group, position, meta, shard };
                self.sink.snapshot_event(event);
            }
        }
    }

    fn import(&self, key: IncomingId) -> &Import {
        self.imports.get(&key).expect("an import lives as long as its transfer")
    }

    fn verify(&self, key: IncomingId, position: Position, summary: Summary) {
        let Summary { rows, digest, version, meta, .. } = summary;
        let applied = (position.index.0, position.term.0);
        let inbox = self.inbox.clone();
        let done = Box::new(move |result| {
            let _ = inbox.send(Input::Verified { key, result });
        });
        self.import(key).verify(ImportEnd { applied, version, meta, rows, digest }, done);
    }

    fn pin(&mut self, transfer: TransferId, group: GroupId) -> Result<PinnedExport, ExportError> {
        // Read before the export: if the rows are replaced in between, damage belongs to the old
        // ones.
        let generation = self.store.generation(group);
        let export = match self.store.export(group) {
            Ok(Some(export)) => export,
            Ok(None) => return Err(ExportError::Unavailable),
            Err(error) => return Err(unreadable(group, generation, &error)),
        };
        let meta = export.meta().clone();
        if let Err(error) = ShardMeta::decode(meta.clone()) {
            tracing::error!(group = group.0, %error, "the record of a shard is invalid");
            return Err(ExportError::Damaged { generation });
        }
        let (index, term) = export.applied();
        let pinned = PinnedExport {
            position: Position { index: Index(index), term: Term(term) },
            // Offer the whole key space: the export includes rows of keys that were given away, and
            // other keys may move in later.
            range: KeyRange::whole(),
            rows: export.rows_estimate(),
            version: export.version(),
            meta,
        };
        self.exports.insert(transfer, (group, export));
        Ok(pinned)
    }

    fn read(&mut self, transfer: TransferId, bytes_max: usize) -> Result<ExportChunk, ExportError> {
        let (group, export) =
            self.exports.get_mut(&transfer).expect("read only while it is pinned");
        match export.next(bytes_max) {
            Ok(Some(rows)) => Ok(ExportChunk::Some(rows)),
            Ok(None) => Ok(ExportChunk::End { rows: export.rows(), digest: export.digest() }),
            Err(error) => Err(unreadable(*group, export.generation(), &error)),
        }
    }
}

fn unreadable(group: GroupId, generation: u64, error: &StoreError) -> ExportError {
    tracing::error!(group = group.0, %error, "cannot read the rows of a snapshot to be sent");
    match error {
        StoreError::Corrupt { .. } => ExportError::Damaged { generation },
        _ => ExportError::Unavailable,
    }
}

/// Logs a failed step of an import, and returns the reason to abort with; `None` if the step
/// succeeded.
fn problem(key: IncomingId, doing: &str, result: Result<(), StoreError>) -> Option<AbortReason> {
    let error = result.err()?;
    let (from, transfer) = key;
    tracing::warn!(%from, %transfer, %error, "cannot {doing} a snapshot");
    Some(match error {
        StoreError::Import { .. } => AbortReason::Corrupt,
        _ => AbortReason::Unwritable,
    })
}
