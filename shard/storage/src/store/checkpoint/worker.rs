//! The work of the checkpoint thread, the only writer of the redb file.
//!
//! The thread merges all submitted memtables into one commit and notifies each lane once. Between
//! two checkpoints it runs one short step of an import. When idle it merges LSM levels and drops
//! orphaned tables (the *sweep*). A checkpoint waits for a level merge only if there are far too
//! many levels. Without any other work the thread runs the next step of compacting a file that is
//! much larger than its content.
//!
//! Shards are removed before anything is merged: on a full disk that makes space for checkpoints.
//! Gifts and adoptions come next, and interrupt merges, sweeps and a checkpoint of several commits.
//!
//! A failing or full disk does not stop the thread. It reports the outage, keeps all submitted
//! memtables, and retries forever: after a pause it reopens the file, which is the only way to
//! learn the outcome of a failed commit. A shutdown does not wait for the disk to recover: the
//! journal has everything that is not in redb.
//!
//! A lane may compact the journal only after it was notified of the checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use flotilla_mutation::{Mutation, planted};

use super::compaction::Compactions;
use super::completion::{CheckpointCompletion, Checkpointed};
use super::message::WorkerMessage;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::catalog::compact::Compacted;
use crate::store::error::StoreError;
use crate::store::gift::AdoptionTask;
use crate::store::merge::plan::{LevelMerge, MergePlan};
use crate::store::merge::room::StepRoom;
use crate::store::merge::step::MergedStep;
use crate::store::panics::panic_message;
use crate::store::record::{gift_number, is_gift, taker_of};
use crate::store::shard::Frozen;
use crate::store::transfer::import::{ImportStep, ImportTask};
use crate::store::trees::filters::make_filter;
use crate::store::trees::orphans::OrphanSweep;
use crate::store::trees::unused_rows::UnusedRows;
use crate::store::trees::verify::LongChecks;

/// Retry backoff while the disk fails: the pause doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// If the orphan sweep must run before a checkpoint, it runs this many slices, plus one for every
/// `SWEPT_SLICE_BYTES` that the previous checkpoint wrote.
const SWEPT_SLICES_MIN: u64 = 16;
const SWEPT_SLICE_BYTES: u64 = 1 << 20;

/// One commit of a checkpoint writes at most 1/`SLICES_MAX` of the live bytes in redb, unless that is below
/// `slice_bytes_min` or a single shard has more.
const SLICES_MAX: u64 = 8;

/// One commit of a checkpoint writes at most 1/`FREE_SHARE` of the free disk space, unless a single
/// shard has more.
const FREE_SHARE: u64 = 8;

/// Interval at which an idle worker checks the free disk space, and whether readers have released files.
const ROOM_INTERVAL: Duration = Duration::from_secs(2);

/// While there are far too many levels, this many merge steps run before a checkpoint, and as many
/// again for each table that the previous checkpoint wrote. So the number of levels falls, but the
/// checkpoint does not wait for the whole merge.
const URGENT_MERGES: u64 = 4;

/// After a checkpoint that wrote at least this many bytes, an extra empty commit frees the replaced
/// pages. A smaller checkpoint does not free enough to justify that commit.
const RELEASE_BYTES_MIN: u64 = 16 << 20;

pub(super) struct Worker {
    store: Store,
    completions: Vec<Arc<dyn CheckpointCompletion>>,
    /// Submitted memtables that are not in redb yet, in order, with their lanes.
    pending: Vec<(usize, Frozen)>,
    /// Shared with the handles: set when memtables are submitted, cleared once none are pending.
    is_merging: Arc<AtomicBool>,
    imports: BTreeMap<u64, ImportTask>,
    /// Queued steps of imports, in order.
    steps: VecDeque<(u64, GroupId, KeyRange, ImportStep)>,
    adoptions: VecDeque<AdoptionTask>,
    /// Shards and gifts to be removed, with the lanes that requested it.
    removals: BTreeSet<(GroupId, usize)>,
    /// For each removed group, the lowest import id that is still accepted. Like the generations,
    /// the map keeps one entry for each group removed in this process.
    imports_from: BTreeMap<GroupId, u64>,
    /// Decides which levels are merged next.
    merge_plan: MergePlan,
    step_room: StepRoom,
    long_checks: LongChecks,
    /// Shards with a file that could not be opened or read. They are merged again after the next checkpoint, or a pause.
    resting: Vec<GroupId>,
    /// There may be levels to merge.
    merges_levels: bool,
    /// There may be more table files to remove.
    removes_files: bool,
    /// The sweep that drops orphaned tables; `Some` while there may be any.
    sweep: Option<OrphanSweep>,
    /// The last part of a sweep, which removes unused rows from the tables that stay.
    unused_rows: UnusedRows,
    /// The orphan sweep found the disk full, and waits for the next attempt at a checkpoint, a gift
    /// or an adoption.
    sweep_waits: bool,
    compactions: Compactions,
    /// When [`Worker::compaction_pause`] ends. Other work does not postpone this deadline.
    compacts_at: Option<Instant>,
    /// The compaction pause has ended and no request is waiting: the next work is a compaction
    /// step.
    compacts: bool,
    /// Bytes written to redb by the last checkpoint.
    last_written: u64,
    /// Memory of the memtables of the last checkpoint. Unlike the bytes written, it does not depend on compression.
    last_flushed: u64,
    /// While the disk fails: the pause before the next attempt.
    outage: Option<Duration>,
    /// The outage is caused by a full disk.
    is_full: bool,
    /// The file has already been reopened for readers since the last failure, so the next retry
    /// need not reopen it.
    is_reopened: bool,
    stop: bool,
}

impl Worker {
    pub(super) fn new(
        store: Store,
        completions: Vec<Arc<dyn CheckpointCompletion>>,
        is_merging: Arc<AtomicBool>,
    ) -> Worker {
        let levels_max = store.redb().options().levels_max;
        let mut unused_rows = UnusedRows::default();
        unused_rows.request();
        Worker {
            store,
            completions,
            pending: Vec::new(),
            is_merging,
            imports: BTreeMap::new(),
            steps: VecDeque::new(),
            adoptions: VecDeque::new(),
            removals: BTreeSet::new(),
            imports_from: BTreeMap::new(),
            merge_plan: MergePlan::new(levels_max),
            step_room: StepRoom::default(),
            long_checks: LongChecks::new(),
            resting: Vec::new(),
            // The previous run may have left levels to merge and orphaned tables.
            merges_levels: true,
            removes_files: false,
            sweep: Some(OrphanSweep::default()),
            unused_rows,
            sweep_waits: false,
            compactions: Compactions::new(),
            compacts_at: None,
            compacts: false,
            last_written: 0,
            last_flushed: 0,
            outage: None,
            is_full: false,
            is_reopened: false,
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
        self.steps.into_iter().for_each(|(.., step)| step.refuse(closed()));
        self.adoptions.into_iter().for_each(|task| (task.done)(Err(closed())));
        for message in receiver.try_iter() {
            match message {
                WorkerMessage::Import { step, .. } => step.refuse(closed()),
                WorkerMessage::Adopt(task) => (task.done)(Err(closed())),
                _ => {}
            }
        }
    }

    /// Runs the next unit of work. Returns false if the thread should end.
    pub(super) fn run_once(&mut self) -> bool {
        if self.outage.is_some() && !self.try_reopen() && !self.stop {
            return true;
        }
        // A violated assertion must be reported to the lanes, not just end this thread.
        let work = std::panic::catch_unwind(AssertUnwindSafe(|| self.work()));
        self.is_merging.store(!self.pending.is_empty(), Ordering::Relaxed);
        if let Err(panic) = work {
            let message = panic_message(&*panic);
            let error = StoreError::Panicked { doing: "write a checkpoint", message };
            self.completions.iter().for_each(|lane| lane.failed(&error));
            return false;
        }
        // After a failed commit, reopen the file at once, so that readers do not wait for the next
        // retry.
        self.is_reopened = self.store.redb().has_failed() && self.store.reopen().is_ok();
        self.removes_files = self.store.redb().remove_unused_files();
        !self.stop
    }

    /// While the disk fails: the pause before the next attempt.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.outage
    }

    /// Time after which an idle worker should run the next compaction step; `None` if there is
    /// nothing to compact.
    pub(super) fn compaction_pause(&self) -> Option<Duration> {
        self.compactions.pause(self.store.redb(), !self.imports.is_empty())
    }

    /// Signals that the compaction pause has passed: the next work is a compaction step.
    pub(super) fn end_compaction_pause(&mut self) {
        self.compacts = true;
    }

    /// The time at which the thread must wake up without a request: for a retry after a disk
    /// failure, or for a compaction step.
    fn deadline(&mut self) -> Option<Instant> {
        if let Some(pause) = self.outage {
            return Some(Instant::now() + pause);
        }
        if !self.is_idle() {
            return None;
        }
        let earlier = self.compacts_at;
        let after_pause = self.compaction_pause().map(|pause| Instant::now() + pause);
        let deadline = after_pause.map(|at| earlier.map_or(at, |earlier| earlier.min(at)));
        // Do not keep the deadline of a running compaction's next step: other work may abort the
        // copy, and the deadline must not apply to a new one.
        self.compacts_at = deadline.filter(|_| !self.store.redb().is_compacting());
        deadline
    }

    /// When to check next for work that no request announces: the free space changes, and readers release files. `None`
    /// unless the thread is idle and the store has levels or large shards.
    fn next_space_check(&self) -> Option<Instant> {
        let has_levels = self.store.metrics().levels.above_max.get() > 0;
        let has_files = self.store.redb().files.store_id().is_some();
        let waits = (has_levels || has_files || self.has_unconverted())
            && self.outage.is_none()
            && self.is_idle();
        waits.then(|| Instant::now() + ROOM_INTERVAL)
    }

    fn has_unconverted(&self) -> bool {
        self.store.metrics().files.unconverted_bytes.get() > 0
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
                    self.merges_levels = self.step_room.should_check_merges(&self.store)
                        || self.has_unconverted() && !self.step_room.is_starved();
                    let failed_reads = &self.store.redb().files.folder.failed_reads;
                    let has_damage = failed_reads.is_any() || failed_reads.has_just_forgotten();
                    self.merges_levels |= !std::mem::take(&mut self.resting).is_empty()
                        || has_damage && !self.step_room.is_starved();
                    None
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.compacts = self.outage.is_none();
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
            self.compacts = false;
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
                    self.pending.extend(frozen.into_iter().map(|frozen| (lane, frozen)));
                }
                WorkerMessage::Import { id, group, range, step } => {
                    match self.imports_from.get(&group).is_some_and(|first| id < *first) {
                        true => step.refuse(removed(group)),
                        false => self.steps.push_back((id, group, range, step)),
                    }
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

    /// Drops the group's pending memtables and imports, and queues its removal for the next unit of
    /// work.
    fn begin_removal(&mut self, lane: usize, group: GroupId, next_import: u64) {
        self.pending.retain(|(_, frozen)| frozen.group() != group);
        for (_, frozen) in &mut self.pending {
            frozen.gift.take_if(|gift| *gift == group);
        }
        for task in std::mem::take(&mut self.adoptions) {
            match task.taker == group {
                true => (task.done)(Err(removed(group))),
                false => self.adoptions.push_back(task),
            }
        }
        self.imports_from.insert(group, next_import);
        self.imports.retain(|_, import| import.group() != group);
        for (id, of, range, step) in std::mem::take(&mut self.steps) {
            match of == group {
                true => step.refuse(removed(group)),
                false => self.steps.push_back((id, of, range, step)),
            }
        }
        self.merge_plan.forget(group);
        self.long_checks.remove(&group);
        self.removals.insert((group, lane));
    }

    /// Removes the requested shards in one commit; false if the disk fails.
    fn remove_shards(&mut self) -> bool {
        let mut groups: BTreeSet<_> = self.removals.iter().map(|(group, _)| *group).collect();
        // A gift stays until its pending adoption is done.
        groups
            .retain(|group| self.adoptions.iter().all(|task| Some(task.taker) != taker_of(*group)));
        if groups.is_empty() {
            return true;
        }
        if let Err(error) = self.store.remove_shards(&groups) {
            self.begin_outage(&error);
            return false;
        }
        self.report_new_damage();
        for (group, lane) in std::mem::take(&mut self.removals) {
            match taker_of(group) {
                _ if !groups.contains(&group) => drop(self.removals.insert((group, lane))),
                Some(taker) => self.completions[lane].gift_removed(taker),
                None => self.completions[lane].removed(group),
            }
        }
        self.begin_sweep();
        if !self.has_requests() {
            self.end_outage();
        }
        true
    }

    /// Runs one unit of work: one commit that removes shards, one checkpoint of all pending
    /// memtables, and one step of an import, a level merge or a sweep.
    fn work(&mut self) {
        if std::mem::take(&mut self.compacts) {
            return self.compact();
        }
        // Release compaction files here as well: a busy worker never calls `compaction_pause`,
        // which does so when idle.
        self.compactions.release(self.store.redb());
        if !self.remove_shards() {
            return;
        }
        // During an outage they wait for the work below, which may have to free space for them.
        if self.outage.is_none() && !self.give_and_adopt() {
            return;
        }
        // Sweep first in two cases: with damaged pages each checkpoint leaves orphaned tables,
        // which must not accumulate; and on a full disk the sweep frees space.
        let is_full = self.outage.is_some() && self.is_full;
        let sweeps_first = is_full || self.store.redb().health().has_damaged_pages();
        let slices = SWEPT_SLICES_MIN + self.last_written / SWEPT_SLICE_BYTES;
        if sweeps_first && !self.stop && !(0..slices).all(|_| self.sweep()) {
            return;
        }
        // If a checkpoint has found the disk full, merge levels first: any merge frees space.
        self.merges_levels |= is_full && self.step_room.should_check_merges(&self.store);
        if is_full && !self.stop && !(0..URGENT_MERGES).all(|_| self.merge_levels(false)) {
            return;
        }
        if !self.give_and_adopt() || !self.stop && !self.merge_levels(true) || self.must_yield() {
            return;
        }
        if !self.pending.is_empty() && !self.checkpoint() || self.stop || self.must_yield() {
            return;
        }
        if let Some((id, group, range, step)) = self.steps.pop_front() {
            self.step(id, group, range, step);
        } else if !self.store.redb().known().has_filters() {
            // Build Bloom filters before merging levels, which may take minutes: without filters,
            // each get reads all levels.
            if !self.count_keys() {
                self.make_filter();
            }
        } else if self.merges_levels {
            // Interleave the sweep with the merges: under load there are always levels to merge, so
            // orphaned tables cannot wait for the merges to end.
            if self.merge_levels(false) {
                self.sweep();
            }
        } else {
            self.sweep();
        }
    }

    /// True if a gift or an adoption waits to be received, so that other work has to pause.
    fn must_yield(&self) -> bool {
        self.store.redb().awaited.any() && !self.stop
    }

    /// Makes all pending gifts and adoptions, each in a commit of its own; false if the disk fails.
    fn give_and_adopt(&mut self) -> bool {
        while let Some(source) = self.pending.iter().position(|(_, frozen)| frozen.gift.is_some()) {
            let giver = self.pending[source].1.group();
            let end =
                if planted(Mutation::GiveNewerRows) { self.pending.len() } else { source + 1 };
            let slice = self.pending.extract_if(..end, |(_, frozen)| frozen.group() == giver);
            let slice = slice.collect();
            // Even if this fails, the sweep gets another try: it may free the space for the retry.
            self.sweep_waits = false;
            if !self.checkpoint_slice(slice) {
                return false;
            }
            self.store.metrics().checkpoints_total.inc();
            self.merges_levels = true;
        }
        // At a shutdown the file may not have been reopened after a failure.
        while !self.stop
            && let Some(mut task) = self.adoptions.pop_front()
        {
            self.sweep_waits = false;
            match task.run(&self.store) {
                Err(error) if !matches!(error, StoreError::Import { .. }) => {
                    // The outcome is unknown: retry after the file has been reopened.
                    self.adoptions.push_front(task);
                    self.begin_outage(&error);
                    return false;
                }
                result => {
                    self.merge_plan.forget(task.taker);
                    (task.done)(result);
                    self.store.key_counts().refresh(self.store.redb(), task.taker);
                }
            }
            self.merges_levels = true;
            self.begin_sweep();
            self.end_outage();
        }
        true
    }

    /// Runs the next step of compacting the file.
    fn compact(&mut self) {
        self.compacts_at = None;
        match self.compactions.step(self.store.redb(), !self.imports.is_empty()) {
            // The new file has no orphaned tables, so the sweep ends.
            Some(Compacted::Done) => (self.sweep, self.sweep_waits) = (None, false),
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

    /// Counts the keys of the next shard with pages that was not counted since the file was opened;
    /// false if there is none.
    fn count_keys(&self) -> bool {
        let (redb, counts) = (self.store.redb(), self.store.key_counts());
        let snapshot = redb.snapshot();
        let mut groups = snapshot.states().map(|state| state.group).filter(|it| !is_gift(*it));
        groups.any(|group| !counts.has_seen(group) && counts.refresh(redb, group).is_some())
    }

    /// Builds the next Bloom filter that is missing since the file was opened. Reads work without
    /// filters, so a failure is only logged.
    fn make_filter(&mut self) {
        let snapshot = self.store.redb().snapshot();
        let levelled = snapshot.states_in_redb().filter(|state| state.has_levels());
        for group in levelled.map(|state| state.group) {
            match make_filter(self.store.redb(), &snapshot, group) {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::warn!(group = group.0, %error, "a filter cannot be made"),
            }
        }
        self.store.redb().known().set_complete();
        // The estimates of bytes that the levels hide are built with the filters, so check again
        // for merges now.
        self.merges_levels |=
            self.store.metrics().levels.above_max.get() > 0 && !self.step_room.is_starved();
    }

    /// Runs the next step of merging levels. With `urgent`, runs several steps, but only while
    /// there are far too many levels. Returns false if the disk fails.
    fn merge_levels(&mut self, urgent: bool) -> bool {
        let written_tables = self.last_flushed / self.store.redb().options().piece_bytes;
        let steps_max = if urgent { URGENT_MERGES * (1 + written_tables) } else { 1 };
        for _ in 0..steps_max {
            if !self.merges_levels || self.store.redb().is_stopping() || self.must_yield() {
                break;
            }
            if self.has_unconverted() {
                self.store.switch_to_files();
            }
            // After a failed commit, an import compares the record with the one that it has written.
            let busy = self
                .imports
                .values()
                .filter(|it| it.is_swapping())
                .map(ImportTask::group)
                .chain(self.resting.iter().copied())
                .collect();
            let next = self.store.next_merges(&mut self.merge_plan, busy);
            self.merges_levels = next.is_some();
            let Some((merges, _)) = next.filter(|(_, is_urgent)| *is_urgent || !urgent) else {
                return true;
            };
            if !self.merge_step(&merges) {
                return false;
            }
        }
        true
    }

    /// Runs one step of each merge; false if the disk fails.
    fn merge_step(&mut self, merges: &[LevelMerge]) -> bool {
        let step_bytes = self.step_room.step_bytes(&self.store);
        for merge in merges.iter().filter(|merge| merge.into_base) {
            match self.store.verify_long_table(merge.group, &mut self.long_checks) {
                Ok(true) => return true,
                Ok(false) => {}
                Err(error) => return self.merge_failed(merge, step_bytes, error),
            }
        }
        for (merge, made) in merges.iter().zip(self.store.merge_levels(merges, step_bytes)) {
            let MergedStep { end, table, leaves_tables } = match made {
                Ok(step) => step,
                Err(error) => return self.merge_failed(merge, step_bytes, error),
            };
            self.merge_plan.merged(merge, end, table);
            self.step_room.fitted(&self.store);
            if leaves_tables {
                self.sweep.get_or_insert_default();
            }
        }
        self.store.redb().remove_unused_files();
        true
    }

    /// Handles the failure of a step that was limited to `step_bytes`; false if the disk fails.
    fn merge_failed(
        &mut self,
        merge: &LevelMerge,
        step_bytes: Option<u64>,
        error: StoreError,
    ) -> bool {
        tracing::warn!(group = merge.group.0, %error, "merging the levels of a shard failed");
        let is_of_input =
            self.store.state(merge.group).is_some_and(|state| state.file_of(&error).is_some());
        if error.is_bad_block() {
            self.merge_plan.end_join(merge.group);
            self.report_damaged([merge.group]);
        }
        if error.is_bad_block() || is_of_input && !error.is_structural() {
            // Without a pause, a disk that fails all reads would be asked for one block after the other.
            self.resting.push(merge.group);
            if !self.store.redb().has_failed() {
                return true;
            }
            self.store.redb().clear_failures();
            return self.store.reopen().inspect_err(|error| self.begin_outage(error)).is_ok();
        }
        if matches!(error, StoreError::Corrupt { .. }) {
            // The damage affects only one shard, and is no reason to rewrite the file.
            self.store.redb().clear_failures();
        }
        let reopened = self.store.reopen();
        if error.is_structural() {
            self.merge_plan.refuse(merge, self.store.generation(merge.group));
            self.report_damaged([merge.group]);
        }
        // On a full disk, retry with a smaller step. If the smallest step has failed, wait for a
        // checkpoint or for more free space.
        self.merges_levels =
            !error.is_disk_full() || self.step_room.failed(&self.store, step_bytes);
        // An error that only follows from newly found damaged pages is no disk outage: the file is
        // reopened, and the next attempt takes the damage into account.
        let is_of_disk = !error.is_structural() && !error.is_disk_full() && !error.is_consequence();
        if let Err(error) = if is_of_disk { reopened.and(Err(error)) } else { reopened } {
            self.begin_outage(&error);
            return false;
        }
        true
    }

    /// Starts a sweep that drops orphaned tables and unused rows.
    fn begin_sweep(&mut self) {
        // Files with unused rows are rewritten by merge steps.
        self.merges_levels |=
            self.store.redb().files.store_id().is_some() && !self.step_room.is_starved();
        self.unused_rows.request();
        (self.sweep, self.sweep_waits) = (Some(OrphanSweep::default()), false);
    }

    /// Runs the next slice of the sweep, if there is one; false if the disk fails.
    fn sweep(&mut self) -> bool {
        self.must_yield() || self.drop_orphans() && self.remove_unused_rows()
    }

    /// Removes the next slice of unused rows once no orphaned table is left; false if the disk fails.
    fn remove_unused_rows(&mut self) -> bool {
        if self.sweep.is_some() || self.sweep_waits || !self.unused_rows.is_pending() {
            return true;
        }
        let Err(error) = self.unused_rows.step(self.store.redb()) else { return true };
        tracing::warn!(%error, "removing unused rows failed");
        if error.is_disk_full() {
            self.unused_rows.request();
            self.sweep_waits = true;
        }
        self.store.reopen().inspect_err(|error| self.begin_outage(error)).is_ok()
    }

    /// Runs the next slice of the orphan sweep, if there is one; false if the disk fails.
    fn drop_orphans(&mut self) -> bool {
        let Some(mut sweep) = self.sweep.take_if(|_| !self.sweep_waits) else { return true };
        let used: BTreeSet<_> = self.imports.values().flat_map(ImportTask::tables).collect();
        match sweep.step(self.store.redb(), &used) {
            Ok(is_under_way) => {
                self.sweep = is_under_way.then_some(sweep);
                true
            }
            Err(error) => {
                self.sweep_waits = error.is_disk_full();
                let goes_on = sweep.can_continue();
                self.sweep = goes_on.then_some(sweep);
                // After reopening, an unreadable table does not affect other work.
                let reopened = match goes_on && !self.sweep_waits {
                    true => self.store.reopen(),
                    false => Err(error),
                };
                if let Err(error) = &reopened {
                    self.begin_outage(error);
                }
                reopened.is_ok()
            }
        }
    }

    /// True if there is no work until the next request.
    pub(super) fn is_idle(&self) -> bool {
        let sweeps = (self.sweep.is_some() || self.unused_rows.is_pending()) && !self.sweep_waits;
        let merges = self.merges_levels && !self.store.redb().is_stopping();
        let is_complete = !merges && self.store.redb().known().has_filters();
        !self.has_requests() && !sweeps && !self.removes_files && is_complete
    }

    /// True if removals, memtables, adoptions or import steps are pending.
    fn has_requests(&self) -> bool {
        let has_transfers = !self.steps.is_empty() || !self.adoptions.is_empty();
        !self.removals.is_empty() || !self.pending.is_empty() || has_transfers
    }

    /// Merges all pending memtables; false if the disk failed.
    fn checkpoint(&mut self) -> bool {
        self.sweep_waits = false;
        let written_before = self.store.redb().file_io.written_bytes();
        self.last_flushed =
            self.pending.iter().map(|(_, frozen)| frozen.memtable.memory_bytes()).sum();
        self.resting.clear();
        let mut slices = self.slices();
        while let Some(slice) = slices.pop_front() {
            if !self.checkpoint_slice(slice) {
                self.pending.extend(slices.into_iter().flatten());
                return false;
            }
            if self.must_yield() {
                self.pending.extend(slices.drain(..).flatten());
            }
        }
        self.store.metrics().checkpoints_total.inc();
        self.merges_levels = true;
        // An empty commit frees the pages that the last commit replaced. Do it now, because the
        // next checkpoint needs their space.
        self.last_written = self.store.redb().file_io.written_bytes() - written_before;
        if self.last_written >= RELEASE_BYTES_MIN
            && let Err(error) = self.store.redb().commit_unchanged()
        {
            self.begin_outage(&error);
            return false;
        }
        true
    }

    /// Splits the pending memtables into slices, one per commit. Commits are limited because the
    /// rows that a commit writes take their space twice until it ends.
    fn slices(&mut self) -> VecDeque<Vec<(usize, Frozen)>> {
        let snapshot = self.store.redb().snapshot();
        let bytes_min = self.store.redb().options().slice_bytes_min;
        let bytes_max = bytes_min.max(snapshot.redb_live_bytes() / SLICES_MAX);
        // Leaves free space for the next checkpoints.
        let free = self.store.redb().file.space().map_or(u64::MAX, |space| space.free);
        let bytes_max = bytes_max.min(free / FREE_SHARE);
        let mut groups: BTreeMap<GroupId, Vec<(usize, Frozen)>> = BTreeMap::new();
        for (lane, frozen) in self.pending.drain(..) {
            groups.entry(frozen.group()).or_default().push((lane, frozen));
        }
        let mut slices = VecDeque::from([Vec::new()]);
        let mut bytes = 0;
        for (group, batch) in groups {
            let new: u64 = batch.iter().map(|(_, frozen)| frozen.memtable.memory_bytes()).sum();
            let old = snapshot.state(group).filter(|state| !state.has_levels());
            let more = new + old.map_or(0, |state| state.bytes);
            if bytes > 0 && bytes + more > bytes_max {
                slices.push_back(Vec::new());
                bytes = 0;
            }
            bytes += more;
            slices.back_mut().expect("there is a slice").extend(batch);
        }
        slices
    }

    /// Commits one slice of the pending memtables and notifies their lanes; false if the disk
    /// failed.
    fn checkpoint_slice(&mut self, slice: Vec<(usize, Frozen)>) -> bool {
        let (lanes, frozen): (Vec<usize>, Vec<Frozen>) = slice.into_iter().unzip();
        let redb = self.store.redb();
        let memory = frozen.iter().map(|frozen| frozen.memtable.memory_bytes()).sum();
        *redb.writing.lock() = redb.growth_mark().map(|mark| (mark, memory));
        let written = self.store.write_checkpoint(&frozen);
        *redb.writing.lock() = None;
        let (report, leaves_rows) = match written {
            Ok(written) => written,
            Err(error) => {
                // The failed checkpoint may have written tables of new levels, which are orphaned
                // now. If it has taken effect, its retry will not report the rows that it cut off.
                self.sweep.get_or_insert_default();
                self.unused_rows.request();
                self.pending.splice(..0, lanes.into_iter().zip(frozen));
                self.begin_outage(&error);
                return false;
            }
        };
        let mut done: BTreeMap<usize, Vec<Checkpointed>> = BTreeMap::new();
        for (lane, frozen) in lanes.iter().zip(&frozen) {
            let done = done.entry(*lane).or_default();
            if !frozen.is_stale() && !report.left_out.contains(&frozen.group()) {
                done.push((frozen.group(), frozen.applied()));
            }
        }
        // Free the memtables, thousands of rows, on this thread, before lanes are notified that the
        // memory is free.
        drop(frozen);
        for (lane, done) in done {
            if !done.is_empty() {
                self.completions[lane].checkpointed(&done);
            }
        }
        self.report_new_damage();
        if report.leaves_tables {
            self.sweep.get_or_insert_default();
        }
        if leaves_rows {
            self.unused_rows.request();
        }
        if !report.damaged.is_empty() {
            self.report_damaged(report.damaged);
        }
        self.end_outage();
        true
    }

    /// Reports shards whose rows this thread found damaged.
    fn report_damaged(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.begin_sweep();
        // Only this thread replaces a shard's rows, so the damaged rows belong to the current
        // generation.
        let snapshot = self.store.redb().snapshot();
        let of_generation = |group| (group, snapshot.generation(group));
        let damaged: Vec<_> = groups.into_iter().map(of_generation).collect();
        self.completions.iter().for_each(|lane| lane.damaged(&damaged));
    }

    fn step(&mut self, id: u64, group: GroupId, range: KeyRange, step: ImportStep) {
        let loading = self
            .imports
            .entry(id)
            .or_insert_with(|| ImportTask::new(&self.store, group, range.clone()));
        let failed = match step {
            ImportStep::Write(chunk, done) => {
                let result = loading.write(&self.store, &chunk);
                let failed = result.clone().err();
                done(result);
                failed
            }
            ImportStep::Verify(end, done) => {
                let result = loading.verify(&self.store, end);
                let failed = result.clone().err();
                done(result);
                failed
            }
            ImportStep::Swap(done) => match loading.swap(&self.store) {
                Ok(shard) => {
                    done(Ok(shard));
                    self.imports.remove(&id);
                    self.begin_sweep();
                    None
                }
                Err(error @ StoreError::Import { .. }) => {
                    done(Err(error));
                    None
                }
                Err(error) => {
                    // The outcome of the swap is unknown: retry it after the file has been
                    // reopened.
                    self.steps.push_front((id, group, range, ImportStep::Swap(done)));
                    Some(error)
                }
            },
            ImportStep::Drop => {
                if self.imports.remove(&id).is_some_and(|loading| loading.tables().next().is_some())
                {
                    self.begin_sweep();
                }
                None
            }
        };
        // Damaged chunks are not a disk failure.
        if let Some(error) = failed.filter(|error| !matches!(error, StoreError::Import { .. })) {
            self.begin_outage(&error);
        } else {
            self.end_outage();
        }
    }

    fn reopen_for_readers(&mut self) {
        tracing::warn!("a read failed; reopening the store");
        let reopened = self.store.reopen();
        if self.outage.is_some() {
            self.is_reopened = reopened.is_ok();
        } else if let Err(error) = reopened {
            self.begin_outage(&error);
        }
        self.report_new_damage();
    }

    /// Reopens the file after the retry pause, unless it was already reopened before the pause.
    /// Returns true if the disk seems to have recovered.
    fn try_reopen(&mut self) -> bool {
        let is_reopened = std::mem::take(&mut self.is_reopened);
        match if is_reopened { Ok(()) } else { self.store.reopen() } {
            Ok(()) => {
                self.report_new_damage();
                // If work is pending, the outage ends only when that work first succeeds.
                if !self.has_requests() {
                    self.end_outage();
                }
                true
            }
            Err(error) => {
                self.begin_outage(&error);
                false
            }
        }
    }

    /// Reports shards whose damage was found since the last report.
    fn report_new_damage(&self) {
        let damaged = self.store.redb().health().take_unreported();
        if !damaged.is_empty() {
            self.completions.iter().for_each(|lane| lane.damaged(&damaged));
        }
    }

    fn begin_outage(&mut self, error: &StoreError) {
        match &mut self.outage {
            Some(pause) => {
                *pause = (*pause * 2).min(PAUSE_MAX);
                tracing::warn!(%error, "the store is still unavailable");
                if !error.is_consequence() && self.is_full != error.is_disk_full() {
                    self.is_full = !self.is_full;
                    self.completions.iter().for_each(|lane| lane.unavailable(error));
                }
            }
            None => {
                self.outage = Some(PAUSE_MIN);
                self.is_full = error.is_disk_full();
                self.store.metrics().unavailable.set(1);
                tracing::error!(%error, "the store is unavailable; retrying until it recovers");
                self.completions.iter().for_each(|lane| lane.unavailable(error));
            }
        }
    }

    fn end_outage(&mut self) {
        if self.outage.take().is_some() {
            self.store.metrics().unavailable.set(0);
            tracing::info!("the store is available again");
            self.completions.iter().for_each(|lane| lane.available());
        }
    }
}

/// The error for steps of an import whose shard was removed.
fn removed(group: GroupId) -> StoreError {
    StoreError::Import { group, what: "the shard was removed from this node".to_owned() }
}
