//! Merges levels step by step, and decides when to try again after a failure.

use super::Worker;
use crate::GroupId;
use crate::store::error::StoreError;
use crate::store::merge::plan::{LevelMerge, MergePlan};
use crate::store::merge::room::StepRoom;
use crate::store::merge::step::MergedStep;
use crate::store::transfer::import::ImportTask;
use crate::store::trees::verify::LongChecks;

/// While there are far too many levels, this many merge steps run before a checkpoint, and as many
/// again for each table that the previous checkpoint wrote. So the number of levels falls, but the
/// checkpoint does not wait for the whole merge.
const URGENT_MERGES: u64 = 4;

pub(super) struct Merges {
    /// There may be levels to merge. Only the plan can tell.
    pub(super) is_due: bool,
    pub(super) plan: MergePlan,
    room: StepRoom,
    long_checks: LongChecks,
    /// Shards with a file that could not be opened or read. They are merged again after the next checkpoint, or a pause.
    pub(super) resting: Vec<GroupId>,
}

impl Merges {
    /// The previous run may have left levels to merge.
    pub(super) fn new(levels_max: usize) -> Merges {
        let (room, long_checks, resting) = Default::default();
        Merges { is_due: true, plan: MergePlan::new(levels_max), room, long_checks, resting }
    }

    /// Asks the plan again, unless even the smallest step has found no space.
    pub(super) fn request_if(&mut self, may_have_work: bool) {
        self.is_due |= may_have_work && !self.room.is_starved();
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.plan.forget(group);
        self.long_checks.remove(&group);
    }
}

impl Worker {
    /// Looks for work that no request announces.
    pub(super) fn check_merges(&mut self) {
        let failed_reads = &self.store.redb().files.folder.failed_reads;
        let has_damage = failed_reads.is_any() || failed_reads.has_just_forgotten();
        self.merges.is_due = !std::mem::take(&mut self.merges.resting).is_empty()
            || self.merges.room.should_check_merges(&self.store);
        self.merges.request_if(has_damage || self.has_unconverted());
    }

    /// Runs some steps after a checkpoint has found the disk full; false if the disk fails.
    pub(super) fn merge_for_space(&mut self) -> bool {
        self.merges.is_due |= self.merges.room.should_check_merges(&self.store);
        (0..URGENT_MERGES).all(|_| self.merge_levels(false))
    }

    pub(super) fn has_unconverted(&self) -> bool {
        self.store.metrics().files.unconverted_bytes.get() > 0
    }

    /// Runs the next step of merging levels. With `urgent`, runs several steps, but only while
    /// there are far too many levels. Returns false if the disk fails.
    pub(super) fn merge_levels(&mut self, urgent: bool) -> bool {
        let written_tables = self.flushes.last_flushed / self.store.redb().options().piece_bytes;
        let steps_max = if urgent { URGENT_MERGES * (1 + written_tables) } else { 1 };
        for _ in 0..steps_max {
            if !self.merges.is_due || self.store.redb().is_stopping() || self.must_yield() {
                break;
            }
            if self.has_unconverted() {
                self.store.switch_to_files();
            }
            // After a failed commit, an import compares the record with the one that it has written.
            let busy = self
                .imports
                .tasks
                .values()
                .filter(|it| it.is_swapping())
                .map(ImportTask::group)
                .chain(self.merges.resting.iter().copied())
                .collect();
            let next = self.store.next_merges(&mut self.merges.plan, busy);
            self.merges.is_due = next.is_some();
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
        let step_bytes = self.merges.room.step_bytes(&self.store);
        for merge in merges.iter().filter(|merge| merge.into_base) {
            match self.store.verify_long_table(merge.group, &mut self.merges.long_checks) {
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
            self.merges.plan.merged(merge, end, table);
            self.merges.room.fitted(&self.store);
            if leaves_tables {
                self.sweep.orphans.get_or_insert_default();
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
            self.merges.plan.end_join(merge.group);
            self.report_damaged([merge.group]);
        }
        if error.is_bad_block() || is_of_input && !error.is_structural() {
            // Without a pause, a disk that fails all reads would be asked for one block after the other.
            self.merges.resting.push(merge.group);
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
            self.merges.plan.refuse(merge, self.store.generation(merge.group));
            self.report_damaged([merge.group]);
        }
        // On a full disk, retry with a smaller step. If the smallest step has failed, wait for a
        // checkpoint or for more free space.
        self.merges.is_due =
            !error.is_disk_full() || self.merges.room.failed(&self.store, step_bytes);
        // An error that only follows from newly found damaged pages is no disk outage: the file is
        // reopened, and the next attempt takes the damage into account.
        let is_of_disk = !error.is_structural() && !error.is_disk_full() && !error.is_consequence();
        if let Err(error) = if is_of_disk { reopened.and(Err(error)) } else { reopened } {
            self.begin_outage(&error);
            return false;
        }
        true
    }
}
