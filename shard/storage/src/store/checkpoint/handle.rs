//! Starting, using and stopping the checkpoint thread.
//!
//! What is absent: the thread's work (`worker`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender};
use prometheus::IntGauge;

use super::completion::CheckpointCompletion;
use super::inline::CheckpointWork;
use super::message::WorkerMessage;
use super::progress::CheckpointProgress;
use super::worker::Worker;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::awaited::Awaited;
use crate::store::error::StoreError;
use crate::store::gift::{Adoption, AdoptionTask};
use crate::store::panics::panic_message;
use crate::store::record::gift_number;
use crate::store::shard::Frozen;
use crate::store::transfer::import::{Import, ImportDone};
use crate::store::{Shard, Store};

/// Submits frozen memtables to the checkpoint thread, and begins imports.
#[derive(Clone)]
pub struct CheckpointHandle {
    sender: Sender<WorkerMessage>,
    next_import: Arc<AtomicU64>,
    merged_bytes: IntGauge,
    progress: CheckpointProgress,
    /// True while submitted memtables are not merged into redb yet.
    is_merging: Arc<AtomicBool>,
    awaited: Awaited,
}

impl CheckpointHandle {
    /// Submits frozen memtables of `lane` and returns at once. Memtables of one shard must come in
    /// the order in which they were frozen. The queue is bounded by the two memtables that a shard
    /// may have frozen.
    ///
    /// After a shutdown the memtables are dropped: the journal still has their commands.
    pub fn submit(&self, lane: usize, frozen: Vec<Frozen>) {
        self.is_merging.store(true, Ordering::Relaxed);
        if self.send(WorkerMessage::Submit { lane, frozen }).is_some() {
            tracing::debug!("memtables were frozen after the checkpointer stopped");
        }
    }

    /// Makes the [gift](Store::gift) for `taker` the record of `taker`, removes the gift in the
    /// same durable commit, and passes a shard of a new generation to `done`. Returns at once; the
    /// thread does this before other work. Memtables of the taker's old shard that are still
    /// pending are neither merged nor reported.
    ///
    /// While the disk fails or is full, the adoption stays pending. `done` gets
    /// [`StoreError::Import`] if there is no sound gift or the taker is removed, and
    /// [`StoreError::Closed`] after a shutdown, when only the file shows the outcome.
    pub fn adopt(&self, taker: GroupId, adoption: Adoption, done: ImportDone<Shard>) {
        let task = AdoptionTask::new(taker, adoption, done);
        if let Some(WorkerMessage::Adopt(task)) = self.send(WorkerMessage::Adopt(task)) {
            (task.done)(Err(StoreError::Closed { why: "the store was shut down".to_owned() }));
        }
    }

    /// Removes the gift for `taker`, also one whose memtable is still pending, and returns at once;
    /// [`CheckpointCompletion::gift_removed`] reports to `lane` when that is durable, even if there
    /// was no gift. A pending adoption comes first. Removing the taker does not remove its gift.
    pub fn remove_gift(&self, lane: usize, taker: GroupId) {
        self.remove(lane, gift_number(taker));
    }

    /// As [`CheckpointHandle::remove_gift`], unless `taker` is open here and has version 0: a shard
    /// that has never had a row may still adopt the gift. Nothing is reported then.
    pub fn release_gift(&self, lane: usize, taker: GroupId) {
        // After a shutdown the next start finds the gift.
        let _ = self.send(WorkerMessage::ReleaseGift { lane, taker });
    }

    /// Sends `message` to the thread; returns it if the thread has stopped.
    fn send(&self, message: WorkerMessage) -> Option<WorkerMessage> {
        if message.is_awaited() {
            self.awaited.add();
        }
        let unsent = self.sender.send(message).err()?.0;
        if unsent.is_awaited() {
            self.awaited.remove();
        }
        Some(unsent)
    }

    /// Removes the shard of `group` with all its rows and returns at once;
    /// [`CheckpointCompletion::removed`] reports to `lane` when the removal is durable. Until then
    /// no new shard of the group may be created. The report is also sent for a group that the store
    /// does not have.
    ///
    /// Memtables submitted before may be dropped without a report, and imports of the group end
    /// with an error. Views that are still open keep reading the old rows, or return an error. Drop
    /// these views and the shard's handles soon: they keep the shard's space in use.
    ///
    /// While the disk fails, the removal stays pending. After a shutdown the call has no effect.
    pub fn remove(&self, lane: usize, group: GroupId) {
        let next_import = self.next_import.load(Ordering::Relaxed);
        if self.sender.send(WorkerMessage::Remove { lane, group, next_import }).is_err() {
            tracing::debug!(group = group.0, "a shard was removed after the checkpointer stopped");
        }
    }

    /// Memory of the memtables that are already merged into redb and kept as a read cache, in
    /// bytes.
    pub fn merged_bytes(&self) -> u64 {
        u64::try_from(self.merged_bytes.get()).unwrap_or(0)
    }

    /// Progress counters of the checkpoint thread.
    pub fn progress(&self) -> &CheckpointProgress {
        &self.progress
    }

    /// True while submitted memtables wait for their checkpoint. The value is only a hint.
    pub fn is_merging(&self) -> bool {
        self.is_merging.load(Ordering::Relaxed)
    }

    /// Begins an import that replaces the rows of `group`. `range`: the keys that the shard owns.
    /// One import per group at a time.
    pub fn import(&self, group: GroupId, range: KeyRange) -> Import {
        let id = self.next_import.fetch_add(1, Ordering::Relaxed);
        Import { id, group, range, sender: self.sender.clone() }
    }
}

/// Creates the worker, a handle that sends it requests, and the receiver of those requests.
fn connect(
    store: Store,
    completions: Vec<Arc<dyn CheckpointCompletion>>,
) -> (CheckpointHandle, Worker, Receiver<WorkerMessage>) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    let asking = sender.clone();
    store.redb().health().set_reopen_request(Some(Box::new(move |opening| {
        // Sending fails only if the store is being shut down.
        let _ = asking.send(WorkerMessage::Reopen(opening));
    })));
    let merged_bytes = store.metrics().memtables.merged_bytes.clone();
    let progress = store.metrics().progress.clone();
    let is_merging: Arc<AtomicBool> = Arc::default();
    store.redb().set_stopping(false);
    let awaited = store.redb().awaited.clone();
    awaited.clear();
    let worker = Worker::new(store, completions, is_merging.clone());
    let next_import = Arc::default();
    let handle =
        CheckpointHandle { sender, next_import, merged_bytes, progress, is_merging, awaited };
    (handle, worker, receiver)
}

/// The checkpoint thread.
pub struct Checkpointer {
    handle: CheckpointHandle,
    store: Store,
    thread: JoinHandle<()>,
}

impl Checkpointer {
    /// Starts the thread. `completions` has one entry for each lane, by its number.
    ///
    /// # Errors
    ///
    /// [`StoreError::Thread`] if the operating system refuses a thread.
    pub fn start(
        store: Store,
        completions: Vec<Arc<dyn CheckpointCompletion>>,
    ) -> Result<Checkpointer, StoreError> {
        let (handle, worker, receiver) = connect(store.clone(), completions);
        let name = "checkpoint".to_owned();
        let thread = thread::Builder::new()
            .name(name.clone())
            .spawn(move || worker.run(&receiver))
            .map_err(|source| StoreError::Thread { name, source: Arc::new(source) })?;
        Ok(Checkpointer { handle, store, thread })
    }

    /// Like `start`, but without a thread: the caller runs the returned work step by step.
    pub fn without_thread(
        store: Store,
        completions: Vec<Arc<dyn CheckpointCompletion>>,
    ) -> (CheckpointHandle, CheckpointWork) {
        let (handle, worker, receiver) = connect(store, completions);
        (handle, CheckpointWork::new(worker, receiver))
    }

    /// A handle through which a lane submits memtables.
    pub fn handle(&self) -> CheckpointHandle {
        self.handle.clone()
    }

    /// The store that the thread writes to.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Announces the shutdown: a running merge of LSM levels stops at its next key, a compaction of
    /// the file is abandoned, and neither starts again. Checkpoints continue.
    pub fn begin_shutdown(&self) {
        self.store.redb().set_stopping(true);
    }

    /// Finishes the checkpoints and removals submitted before, unless the disk fails, and joins the thread.
    /// Pending adoptions and steps of imports are refused. Includes [`Checkpointer::begin_shutdown`].
    ///
    /// # Errors
    ///
    /// [`StoreError::Panicked`] if the thread panicked, which would be a bug.
    pub fn shutdown(self) -> Result<(), StoreError> {
        self.begin_shutdown();
        let _ = self.handle.sender.send(WorkerMessage::Shutdown);
        self.thread.join().map_err(|panic| StoreError::Panicked {
            doing: "run the checkpoint thread",
            message: panic_message(&*panic),
        })
    }
}
