//! The work of the checkpoint thread, the only writer of the store.
//!
//! The thread works in *turns*. It takes all waiting requests, and then does a bounded step of each chore that `schedule`
//! picks. The other files have one chore each, and `outage` the retries while the disk fails.
//!
//! A lane may compact the journal only after it was notified of the checkpoint. So a shutdown need not wait for a failing
//! disk: the journal has everything that the store lacks.

mod filters;
mod flushes;
mod gifts;
mod imports;
mod merges;
mod outage;
mod removals;
mod schedule;
mod sweep;

use std::collections::{BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use self::flushes::Flushes;
use self::imports::Imports;
use self::merges::Merges;
use self::outage::Outage;
use self::schedule::{Chore, Needs};
use self::sweep::Sweep;
use super::compaction::Compactions;
use super::completion::CheckpointCompletion;
use super::message::WorkerMessage;
use crate::GroupId;
use crate::store::Store;
use crate::store::catalog::compact::Compacted;
use crate::store::error::StoreError;
use crate::store::gift::AdoptionTask;
use crate::store::panics::panic_message;
use crate::store::record::gift_number;

/// Interval at which an idle worker checks the free disk space, and whether readers have released files.
const ROOM_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    store: Store,
    completions: Vec<Arc<dyn CheckpointCompletion>>,
    /// Shared with the handles: set when memtables are submitted, cleared once none are pending.
    is_merging: Arc<AtomicBool>,
    /// Shards and gifts to be removed, with the lanes that requested it.
    removals: BTreeSet<(GroupId, usize)>,
    adoptions: VecDeque<AdoptionTask>,
    flushes: Flushes,
    imports: Imports,
    merges: Merges,
    sweep: Sweep,
    compactions: Compactions,
    outage: Outage,
    /// There may be more table files to remove.
    removes_files: bool,
    stop: bool,
}

impl Worker {
    pub(super) fn new(
        store: Store,
        completions: Vec<Arc<dyn CheckpointCompletion>>,
        is_merging: Arc<AtomicBool>,
    ) -> Worker {
        // The previous run may have left orphaned tables.
        let mut sweep = Sweep::default();
        sweep.begin();
        Worker {
            merges: Merges::new(store.redb().options().levels_max),
            store,
            completions,
            is_merging,
            removals: BTreeSet::new(),
            adoptions: VecDeque::new(),
            flushes: Flushes::default(),
            imports: Imports::default(),
            sweep,
            compactions: Compactions::new(),
            outage: Outage::default(),
            removes_files: false,
            stop: false,
        }
    }

    pub(super) fn run(mut self, receiver: &Receiver<WorkerMessage>) {
        // Report damage that was found when the store was opened, before lanes could be notified.
        self.report_new_damage();
        self.store.redb().health().set_reopener(true);
        while self.receive(receiver) && self.run_once() {}
        self.store.redb().health().set_reopener(false);
        self.store.redb().health().set_reopen_request(None);
        let closed = || StoreError::Closed { why: "the store was shut down".to_owned() };
        self.imports.steps.into_iter().for_each(|(.., step)| step.refuse(closed()));
        self.adoptions.into_iter().for_each(|task| (task.done)(Err(closed())));
        for message in receiver.try_iter() {
            match message {
                WorkerMessage::Import { step, .. } => step.refuse(closed()),
                WorkerMessage::Adopt(task) => (task.done)(Err(closed())),
                _ => {}
            }
        }
    }

    /// Runs one turn. Returns false if the thread should end.
    pub(super) fn run_once(&mut self) -> bool {
        if self.outage.is_on() && !self.try_reopen() && !self.stop {
            return true;
        }
        // A violated assertion must be reported to the lanes, not just end this thread.
        let work = std::panic::catch_unwind(AssertUnwindSafe(|| self.turn()));
        self.is_merging.store(self.flushes.is_due(), Ordering::Relaxed);
        if let Err(panic) = work {
            let message = panic_message(&*panic);
            let error = StoreError::Panicked { doing: "write a checkpoint", message };
            self.completions.iter().for_each(|lane| lane.failed(&error));
            return false;
        }
        // After a failed commit, reopen the file at once, so that readers do not wait for the next
        // retry.
        self.outage.is_reopened = self.store.redb().has_failed() && self.store.reopen().is_ok();
        self.removes_files = self.store.redb().remove_unused_files();
        !self.stop
    }

    /// While the disk fails: the pause before the next attempt.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.outage.pause
    }

    /// Time after which an idle worker should run the next compaction step; `None` if there is
    /// nothing to compact.
    pub(super) fn compaction_pause(&self) -> Option<Duration> {
        self.compactions.pause(self.store.redb(), !self.imports.tasks.is_empty())
    }

    /// Signals that the compaction pause has passed: the next work is a compaction step.
    pub(super) fn end_compaction_pause(&mut self) {
        self.compactions.is_due = true;
    }

    /// The time at which the thread must wake up without a request: for a retry after a disk
    /// failure, or for a compaction step.
    fn deadline(&mut self) -> Option<Instant> {
        if let Some(pause) = self.outage.pause {
            return Some(Instant::now() + pause);
        }
        if !self.is_idle() {
            return None;
        }
        let earlier = self.compactions.due_at;
        let after_pause = self.compaction_pause().map(|pause| Instant::now() + pause);
        let deadline = after_pause.map(|at| earlier.map_or(at, |earlier| earlier.min(at)));
        // Do not keep the deadline of a running compaction's next step: other work may abort the
        // copy, and the deadline must not apply to a new one.
        self.compactions.due_at = deadline.filter(|_| !self.store.redb().is_compacting());
        deadline
    }

    /// When to check next for work that no request announces: the free space changes, and readers release files. `None`
    /// unless the thread is idle and the store has levels or large shards.
    fn next_space_check(&self) -> Option<Instant> {
        let has_levels = self.store.metrics().levels.above_max.get() > 0;
        let has_files = self.store.redb().files.store_id().is_some();
        let waits = (has_levels || has_files || self.has_unconverted())
            && !self.outage.is_on()
            && self.is_idle();
        waits.then(|| Instant::now() + ROOM_INTERVAL)
    }

    /// Receives requests, and blocks while there is no work. Returns false if the channel is
    /// disconnected.
    fn receive(&mut self, receiver: &Receiver<WorkerMessage>) -> bool {
        let deadline = self.deadline();
        let next_space_check =
            self.next_space_check().filter(|at| deadline.is_none_or(|deadline| *at < deadline));
        let first = if let Some(deadline) = next_space_check.or(deadline) {
            match receiver.recv_deadline(deadline) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) if next_space_check.is_some() => {
                    self.check_merges();
                    None
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.compactions.is_due = !self.outage.is_on();
                    None
                }
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        } else if self.is_idle() {
            match receiver.recv() {
                Ok(message) => Some(message),
                Err(_) => return false,
            }
        } else {
            None
        };
        // All memtables that are queued by now go into the same commit.
        self.accept(first.into_iter().chain(receiver.try_iter()));
        true
    }

    pub(super) fn accept(&mut self, messages: impl Iterator<Item = WorkerMessage>) {
        for message in messages {
            self.compactions.is_due = false;
            if message.is_awaited() {
                self.store.redb().awaited.remove();
            }
            match message {
                WorkerMessage::Adopt(task) => self.adoptions.push_back(task),
                WorkerMessage::ReleaseGift { lane, taker } => {
                    let open = self.store.registered(taker);
                    if open.is_none_or(|shard| shard.stack().active.version() > 0) {
                        self.begin_removal(lane, gift_number(taker), 0);
                    }
                }
                WorkerMessage::Submit { lane, frozen } => {
                    assert!(lane < self.completions.len(), "lane {lane} has no completion");
                    self.flushes.pending.extend(frozen.into_iter().map(|frozen| (lane, frozen)));
                }
                WorkerMessage::Import { id, group, range, step } => {
                    self.imports.accept(id, group, range, step);
                }
                WorkerMessage::Remove { lane, group, next_import } => {
                    assert!(lane < self.completions.len(), "lane {lane} has no completion");
                    self.begin_removal(lane, group, next_import);
                }
                WorkerMessage::Reopen(opening) => {
                    if opening == self.store.redb().health().opening() {
                        self.reopen_for_readers();
                    }
                }
                WorkerMessage::Shutdown => self.stop = true,
            }
        }
    }

    fn turn(&mut self) {
        // A busy worker never calls `compaction_pause`, which releases the files of a compaction too.
        if !self.compactions.is_due {
            self.compactions.release(self.store.redb());
        }
        let mut last = None;
        while let Some(chore) = schedule::next(&self.needs(), last)
            && self.step(chore)
        {
            last = Some(chore);
        }
    }

    fn needs(&self) -> Needs {
        Needs {
            compaction: self.compactions.is_due,
            removal: !self.removals.is_empty(),
            gift: self.has_gifts(),
            flush: self.flushes.is_due(),
            import: self.imports.is_due(),
            filters: !self.store.redb().known().has_filters(),
            merge: self.merges.is_due,
            sweep: self.sweep.is_due(),
            is_failing: self.outage.is_on(),
            is_full: self.outage.lacks_space(),
            has_damaged_pages: self.store.redb().health().has_damaged_pages(),
            is_interrupted: self.must_yield(),
            is_stopping: self.stop,
        }
    }

    /// Does one step of a chore; false if the turn must end because the disk fails.
    fn step(&mut self, chore: Chore) -> bool {
        match chore {
            Chore::Removal => return self.remove_shards(),
            Chore::Gift | Chore::GiftAfterOutage => return self.give_and_adopt(),
            Chore::SweepForSpace => return self.sweep_for_space(),
            Chore::MergeForSpace => return self.merge_for_space(),
            Chore::UrgentMerge => return self.merge_levels(true),
            Chore::Flush => return self.checkpoint(),
            Chore::Merge => return self.merge_levels(false),
            Chore::Sweep => return self.sweep(),
            Chore::Compaction => self.compact(),
            Chore::Import => self.import(),
            Chore::Filters => self.rebuild_filters(),
        }
        true
    }

    /// Runs the next step of compacting the file.
    fn compact(&mut self) {
        (self.compactions.due_at, self.compactions.is_due) = (None, false);
        match self.compactions.step(self.store.redb(), !self.imports.tasks.is_empty()) {
            // The new file has no orphaned tables, so the sweep ends.
            Some(Compacted::Done) => (self.sweep.orphans, self.sweep.waits) = (None, false),
            Some(Compacted::Failed(error)) => {
                tracing::warn!(%error, "compacting the store's file failed");
                if let Err(error) = self.store.reopen() {
                    self.begin_outage(&error);
                }
                self.report_new_damage();
            }
            Some(Compacted::Partly | Compacted::Postponed | Compacted::Refused) | None => {}
        }
    }

    /// True if there is no work until the next request.
    pub(super) fn is_idle(&self) -> bool {
        let merges = self.merges.is_due && !self.store.redb().is_stopping();
        let is_complete = !merges && self.store.redb().known().has_filters();
        !self.has_requests() && !self.sweep.is_due() && !self.removes_files && is_complete
    }

    fn has_requests(&self) -> bool {
        !self.removals.is_empty()
            || self.has_gifts()
            || self.flushes.is_due()
            || self.imports.is_due()
    }
}
