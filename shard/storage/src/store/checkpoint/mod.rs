//! Checkpoints: writing frozen memtables to the disk.
//!
//! [`Store::checkpoint`] is the synchronous core: merge, commit durably, publish, drop the
//! memtables. [`Checkpointer`](crate::store::Checkpointer) is the thread around it.
//!
//! A failed commit has an unknown outcome: the file is reopened and its records are compared with
//! the expected ones. If they match, the checkpoint is complete; if not, the same merge is retried.
//! If it keeps failing, the memtables stay on their shards' stacks, where readers need them, and go
//! into the next checkpoint.
//!
//! A damaged shard is left out, also if the damage is found during the merge. Its memtables stay
//! readable and are never merged, because earlier memtables are missing from then on. The shard
//! needs an import.
//!
//! What is absent: the reaction to a disk that does not recover (`worker`).
//!
//! * `changes`, `rewrite`, `level`, `cut`, `merge`: from memtables to one transaction.
//! * `preload`: new tables of large shards, written before the commit.
//! * `removal`: removing shards.
//! * `message`: requests to the checkpoint thread.
//! * `worker`: the work of the checkpoint thread; `handle` starts it, `inline` runs it without a
//!   thread.
//! * `completion`: notifications to lanes; `progress`: progress counters for throttling writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_mutation::{Mutation, planted};

use self::merge::{MergeResult, merge};
use self::preload::{PreloadedTables, preload};
use crate::GroupId;
use crate::store::Store;
use crate::store::error::{StoreError, guarded};
use crate::store::record::ShardState;
use crate::store::row;
use crate::store::shard::Frozen;
use crate::store::table::TableId;
use crate::store::table::row_tables;

mod changes;
mod compaction;
pub(super) mod completion;
mod cut;
pub(super) mod handle;
pub(super) mod inline;
mod level;
pub(super) mod merge;
pub(super) mod message;
pub(super) mod preload;
pub(super) mod progress;
mod removal;
pub(super) mod rewrite;
pub(super) mod worker;

/// Number of immediate attempts at one checkpoint. All but the first begin by reopening the file,
/// which overcomes transient faults; a disk that fails three times in a row needs a pause.
const ATTEMPTS_MAX: u32 = 3;

/// Outcome of a checkpoint for its shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointReport {
    /// Damaged shards, of which nothing was merged. Their frozen memtables stay readable and will
    /// never be merged.
    pub left_out: BTreeSet<GroupId>,
    /// Shards with damage: those left out, and those whose damaged rows were copied as they are.
    pub damaged: BTreeSet<GroupId>,
    /// True if some unreferenced tables were not dropped: an orphan sweep has to follow.
    pub leaves_tables: bool,
}

impl Store {
    /// Merges `frozen` into redb in one durable commit, publishes the result to readers and removes
    /// the memtables from their shards' stacks. Memtables of one shard must be in the order in
    /// which they were frozen, without a gap. Memtables of a shard whose rows an import has since
    /// replaced are ignored.
    ///
    /// Blocks on disk IO. Only one call may run at a time:
    /// [`Checkpointer`](crate::store::Checkpointer) ensures that.
    ///
    /// # Errors
    ///
    /// If all attempts failed. The memtables in `frozen` stay on their shards' stacks and must be
    /// passed to a later call.
    ///
    /// # Panics
    ///
    /// If the source of a [gift](Frozen::give_to) is followed by a memtable of the same shard, or
    /// by another gift for the same taker. They belong in a later call.
    pub fn checkpoint(&self, frozen: &[Frozen]) -> Result<CheckpointReport, StoreError> {
        self.write_checkpoint(frozen).map(|(report, _)| report)
    }

    /// Like [`Store::checkpoint`]. Also returns true if tables that stay in use may have rows that
    /// no record refers to any more.
    fn write_checkpoint(&self, frozen: &[Frozen]) -> Result<(CheckpointReport, bool), StoreError> {
        let mut report = CheckpointReport::default();
        let frozen: Vec<&Frozen> = frozen.iter().filter(|frozen| !frozen.is_stale()).collect();
        if frozen.is_empty() {
            return Ok((report, false));
        }
        let metrics = self.metrics();
        let timer = metrics.checkpoint_duration_seconds.start_timer();
        let written_before = self.redb().written_bytes();
        if planted(Mutation::DropFrozenBeforePublish) {
            self.drop_unpublished(&frozen);
        }
        let keys =
            |frozen: &&Frozen| frozen.memtable.key_counts().0 + frozen.memtable.key_counts().1;
        let bytes = frozen.iter().map(|frozen| frozen.memtable.memory_bytes()).sum();
        metrics.progress.begin_commit(bytes, frozen.iter().map(keys).sum());
        let result = self.commit_until_certain(&frozen, &mut report);
        metrics.checkpoint_bytes_total.inc_by(self.redb().written_bytes() - written_before);
        let merged = match result {
            Ok(merged) => merged,
            Err(error) => {
                metrics.progress.end_commit(false);
                timer.stop_and_discard();
                return Err(error);
            }
        };
        timer.observe_duration();
        self.redb().health().clear_read_failures();
        metrics.checkpoint_rows.observe(merged.rows as f64);

        // The read snapshot with the merged rows is published by now, so the memtables can be
        // retired.
        let shards: BTreeMap<GroupId, _> =
            merged.shards.iter().map(|(group, rows, tally)| (*group, (*rows, *tally))).collect();
        let mut memtables: BTreeMap<GroupId, Vec<_>> = BTreeMap::new();
        for frozen in &frozen {
            memtables.entry(frozen.group()).or_default().push(&*frozen.memtable);
        }
        for frozen in frozen {
            if report.left_out.contains(&frozen.group()) {
                continue;
            }
            if let Some((rows, tally)) = shards.get(&frozen.group())
                && let Some(memtables) = memtables.remove(&frozen.group())
            {
                frozen.shared.update_estimates(*rows, *tally, &memtables);
            }
            if !planted(Mutation::DropFrozenBeforePublish) {
                frozen.shared.retire(&frozen.memtable);
            }
            if !frozen.lost.is_empty() {
                // A cached memtable would serve the lost rows until the next restart.
                self.release_merged_memtables();
            }
        }
        metrics.progress.end_commit(true);
        self.merged().trim();
        report.leaves_tables |= merged.leaves_tables;
        report.damaged.extend(merged.damaged);
        report.damaged.extend(&report.left_out);
        Ok((report, merged.leaves_rows))
    }

    /// Tries the switch to table files. Without it, large shards are written to redb as before.
    fn switch_to_files(&self) {
        if let Err(error) = self.redb().switch_to_files() {
            let is_reopened = self.reopen().is_ok();
            tracing::warn!(%error, is_reopened, "the switch to table files failed, and will be repeated");
        }
    }

    /// Removes memtables from their stacks before redb has their rows: a planted bug.
    fn drop_unpublished(&self, frozen: &[&Frozen]) {
        for frozen in frozen {
            let is_frozen = |other: &Arc<_>| Arc::ptr_eq(other, &frozen.memtable);
            if frozen.shared.stack().frozen.iter().any(is_frozen) {
                frozen.shared.retire(&frozen.memtable);
            }
        }
        self.merged().trim();
    }

    fn commit_until_certain(
        &self,
        frozen: &[&Frozen],
        report: &mut CheckpointReport,
    ) -> Result<MergeResult, StoreError> {
        let mut batches = by_shard(frozen);
        if batches.values().any(|batch| preload::is_large(self.redb(), batch)) {
            self.switch_to_files();
        }
        let mut attempt = 1;
        let mut cause = None;
        let mut saves_space = self.lacks_space(&batches);
        let mut preloads = !saves_space;
        loop {
            // An earlier attempt may have left files, whose space this one needs.
            self.redb().remove_unused_files();
            self.leave_out_damaged(&mut batches, report);
            if batches.is_empty() {
                return Ok(MergeResult::default());
            }
            let mut preloaded = PreloadedTables::new(self.redb(), &batches, saves_space);
            if std::mem::take(&mut preloads) {
                match preload(self.redb(), &batches) {
                    Ok(loaded) => preloaded = loaded,
                    Err(error) => {
                        tracing::warn!(%error, "preloading a shard failed; rewriting it within the checkpoint");
                        saves_space |= error.is_disk_full();
                        report.leaves_tables |= self.redb().uses_levels();
                        cause = Some(error);
                        self.redb().discard_unreferenced();
                        if let Err(error) = self.reopen() {
                            tracing::error!(%error, "reopening the store failed");
                        }
                        continue;
                    }
                }
            }
            let mut merged = MergeResult::default();
            let mut blamed = None;
            let result = self.redb().commit(|transaction, current| {
                // Retries do not drop tables: an unreadable table can be left behind, but dropping
                // it would fail again.
                let drops_tables = attempt == 1;
                let merging =
                    merge(transaction, current, &batches, &preloaded, drops_tables, self.redb());
                let (committed, what) = merging.map_err(|failed| {
                    blamed = failed.group;
                    failed.error
                })?;
                merged = what;
                Ok(committed)
            });
            let Err(mut error) = result else { return Ok(merged) };
            if !preloaded.is_empty() {
                report.leaves_tables |= self.redb().uses_levels();
                self.redb().discard_unreferenced();
            }
            saves_space |= error.is_disk_full();
            self.metrics().checkpoint_failures_total.inc();
            tracing::error!(%error, attempt, "checkpoint failed; reopening the store");
            match self.reopen() {
                Ok(()) if self.has_taken_effect(&batches) => {
                    tracing::warn!("the failed checkpoint has taken effect");
                    return Ok(merged);
                }
                // The next attempt knows of the block, and cuts around it.
                Ok(()) if error.is_bad_block() => self.redb().clear_failures(),
                Ok(()) => {
                    // The disk has just accepted a commit, so repeated read errors come from bad
                    // sectors.
                    let is_unreadable =
                        attempt == ATTEMPTS_MAX && error.is_io() && !error.is_disk_full();
                    if let Some(group) = blamed.filter(|_| error.is_structural() || is_unreadable)
                        && self.confirm_damage(group, &error)
                    {
                        // Without the damaged shard this is a different merge, so restart the count
                        // of attempts.
                        self.redb().clear_failures();
                        attempt = 1;
                        continue;
                    }
                }
                Err(refused) => {
                    tracing::error!(error = %refused, attempt, "reopening the store failed");
                    if error.is_consequence() {
                        error = refused;
                    }
                }
            }
            let cause = match error.is_consequence() {
                true => cause.get_or_insert(error),
                false => cause.insert(error),
            };
            if attempt == ATTEMPTS_MAX {
                return Err(cause.clone());
            }
            attempt += 1;
        }
    }

    /// Removes the memtables of damaged shards from `batches`.
    fn leave_out_damaged(
        &self,
        batches: &mut BTreeMap<GroupId, Vec<&Frozen>>,
        report: &mut CheckpointReport,
    ) {
        batches.retain(|group, batch| {
            let generation = batch[0].shared.generation;
            let left_out = self.redb().health().damage(*group, generation).is_some();
            if left_out {
                report.left_out.insert(*group);
            }
            !left_out
        });
    }

    /// True if the disk has less free space than rewriting needs: the size of the shards in
    /// `batches` that have no levels.
    fn lacks_space(&self, batches: &BTreeMap<GroupId, Vec<&Frozen>>) -> bool {
        let snapshot = self.redb().snapshot();
        let old = batches.keys().filter_map(|group| snapshot.state(*group));
        let old = old.filter(|state| !state.has_levels());
        let bytes: u64 = old.map(|state| state.bytes).sum();
        self.redb().file.space().is_some_and(|space| space.free < bytes)
    }

    /// Checks whether damaged rows of `group` explain why its merge failed with `error`, and
    /// records the damage. Returns false if all rows are intact: the cause lies elsewhere, and the
    /// shard stays in use.
    fn confirm_damage(&self, group: GroupId, error: &StoreError) -> bool {
        let snapshot = self.redb().snapshot();
        let Some(state) = snapshot.state(group) else { return false };
        let mut tables: Vec<_> = state.extents_in_redb().map(|extent| extent.table).collect();
        tables.sort_unstable();
        tables.dedup();
        let is_sound = |table: &TableId| {
            let is_tree = row_tables::is_tree(&snapshot.transaction, *table)?;
            let are_decoded = guarded("walk over rows", || {
                let walking = |error| StoreError::database("walk over rows", error);
                let table = row_tables::open(&snapshot.transaction, *table)?;
                for entry in redb::ReadableTable::iter(&table).map_err(walking)? {
                    let (key, stored) = entry.map_err(walking)?;
                    if row::decode_entry(key.value(), stored.value()).is_err() {
                        return Ok(false);
                    }
                }
                Ok(true)
            })?;
            Ok(is_tree && are_decoded)
        };
        // The checksums of a file leave no doubt where the damage lies.
        let is_guilty = state.file_of(error).is_some()
            || tables.iter().map(is_sound).any(|found| match found {
                Ok(is_sound) => !is_sound,
                // redb refuses all reads because of a failure elsewhere.
                Err(StoreError::Reopened) => false,
                // A read error in this check does not prove damage, unless the merge also failed with
                // an I/O error.
                Err(found) => !found.is_io() || error.is_io(),
            });
        if !is_guilty {
            return false;
        }
        let (health, generation) = (self.redb().health(), snapshot.generation(group));
        if error.is_io() {
            health.mark_unreadable(group, generation, error);
        } else {
            let table = || tables.first().map_or_else(String::new, |table| table.name());
            health.mark_damaged(group, generation, &error.clone().of_shard(group, table));
        }
        self.metrics().corruptions_total.inc();
        true
    }

    /// True if redb already has the shard records that merging `batches` would write.
    fn has_taken_effect(&self, batches: &BTreeMap<GroupId, Vec<&Frozen>>) -> bool {
        let snapshot = self.redb().snapshot();
        batches.iter().all(|(group, batch)| {
            let newest = batch.last().expect("no batch is empty");
            let is_recorded = |number| {
                snapshot.state(number).is_some_and(|state| {
                    state.applied == newest.applied
                        && state.version == newest.version
                        && state.meta == newest.meta
                })
            };
            is_recorded(*group) && newest.gift.is_none_or(is_recorded)
        })
    }

    /// The record of `group` in redb, if it can be read.
    pub fn state(&self, group: GroupId) -> Option<ShardState> {
        self.redb().snapshot().state(group).map(|state: &Arc<ShardState>| ShardState::clone(state))
    }
}

/// The memtables of each shard, in their order.
fn by_shard<'a>(frozen: &[&'a Frozen]) -> BTreeMap<GroupId, Vec<&'a Frozen>> {
    let mut batches: BTreeMap<GroupId, Vec<&Frozen>> = BTreeMap::new();
    let mut gifts = BTreeSet::new();
    for frozen in frozen {
        let batch = batches.entry(frozen.group()).or_default();
        let follows_gift = batch.last().is_some_and(|older| older.gift.is_some());
        assert!(!follows_gift || planted(Mutation::GiveNewerRows), "a gift is merged alone");
        assert!(frozen.gift.is_none_or(|gift| gifts.insert(gift)), "a taker gets one gift");
        batch.push(frozen);
    }
    batches
}
