//! Chooses the next merge steps of a store: what the plan says about levels, and else an extent to rewrite.
//!
//! A *rewrite* copies one extent into a new file of the same level. It converts a table of redb, leaves a damaged file, or frees a file that lies
//! mostly outside of all clips.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flotilla_mutation::all::{Mutation, planted};

use super::plan::{LevelMerge, MergeConditions, MergePlan};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::record::{Extent, ShardState, is_gift};
use crate::store::snapshot::ReadSnapshot;

/// A file is rewritten once less than this percentage of it is in use. Merges read the files of upper levels piece by
/// piece, so a higher limit would copy much that is about to be merged.
const SPARSE_PERCENT: u64 = 25;
const SPARSE_PERCENT_IF_SCARCE: u64 = 60;

impl Store {
    /// Sets how many shards may merge their table files at the same time; at first one.
    #[doc(hidden)]
    pub fn set_merge_threads(&self, threads: usize) {
        self.shared.merge_threads.store(threads, Ordering::Relaxed);
    }

    /// Leaves the tables that are in redb where they are, for a store that is only a short-lived copy.
    #[doc(hidden)]
    pub fn skip_conversion(&self) {
        self.redb().files.converts.store(false, Ordering::Relaxed);
    }

    /// Why large shards stay in redb although they may have files, with the remedy.
    #[doc(hidden)]
    pub fn conversion_obstacle(&self) -> Option<String> {
        let has_unconverted = self.metrics().files.unconverted_bytes.get() > 0;
        self.redb().files.obstacle.lock().clone().filter(|_| has_unconverted)
    }

    /// The next steps, each of another shard, and whether checkpoints have to wait for them. The shards in `busy` are
    /// left out.
    pub(crate) fn next_merges(
        &self,
        plan: &mut MergePlan,
        mut busy: Vec<GroupId>,
    ) -> Option<(Vec<LevelMerge>, bool)> {
        let (first, is_urgent) = self.next_merge(plan, &busy)?;
        // Each step takes space before it frees any, and redb has one writer.
        let is_alone = self.scarce_bytes().is_some() || !self.redb().writes_files();
        let threads = if is_alone { 1 } else { self.shared.merge_threads.load(Ordering::Relaxed) };
        let mut merges = vec![first];
        while merges.len() < threads {
            busy.extend(merges.last().map(|merge| merge.group));
            let Some((merge, _)) = self.next_merge(plan, &busy) else { break };
            merges.push(merge);
        }
        Some((merges, is_urgent))
    }

    fn next_merge(&self, plan: &mut MergePlan, busy: &[GroupId]) -> Option<(LevelMerge, bool)> {
        let (redb, snapshot) = (self.redb(), self.redb().snapshot());
        let may_change = |group| {
            !is_gift(group)
                && !busy.contains(&group)
                && redb.health().damage(group, snapshot.generation(group)).is_none()
        };
        let file = |table| redb.files.folder.held(table);
        let conditions = MergeConditions {
            generation: &|group| snapshot.generation(group),
            is_damaged: &|table| redb.known().is_damaged(table),
            bad_keys: &|it| redb.files.folder.failed_reads.keys_in(it.table, &it.clip),
            is_shared: &|group, extent| {
                snapshot.may_be_shared(group, extent)
                    || redb.files.uses().is_shared(group, extent)
                    || redb.is_file_preserved(extent.table)
            },
            scarce: self.scarce_bytes(),
            hidden: &|table| {
                redb.known()
                    .hidden(table)
                    .or_else(|| Some(file(table)?.summary().ok()?.hidden.clone()))
            },
            piece_bytes: redb.usual_table_bytes(),
        };
        let planned =
            plan.next(snapshot.states().filter(|state| may_change(state.group)), &conditions);
        let may_rewrite =
            |group| may_change(group) && !plan.has_refused(group, snapshot.generation(group));
        let next = match conditions.scarce {
            // Until its file is gone, a merged row takes its space twice.
            Some(_) => {
                let is_urgent = planned.as_ref().is_some_and(|(_, is_urgent)| *is_urgent);
                let sparse = self.sparse_file(&snapshot, SPARSE_PERCENT_IF_SCARCE, &may_rewrite);
                sparse.filter(|_| self.may_merge(false)).map(|merge| (merge, is_urgent)).or(planned)
            }
            None => planned.or_else(|| {
                let sparse = self.sparse_file(&snapshot, SPARSE_PERCENT, &may_rewrite);
                Some((sparse.or_else(|| self.flawed_file(&snapshot, &may_rewrite))?, false))
            }),
        };
        let next = next.or_else(|| Some((self.conversion(&snapshot, &may_rewrite)?, false)));
        next.filter(|(_, is_urgent)| self.may_merge(*is_urgent))
    }

    /// The rewrite of an extent in the emptiest file that all its users can leave.
    fn sparse_file(
        &self,
        snapshot: &ReadSnapshot,
        percent: u64,
        may_rewrite: &dyn Fn(GroupId) -> bool,
    ) -> Option<LevelMerge> {
        let uses = self.redb().files.uses();
        let mut sparse = uses.sparse(percent).filter(|_| !planted(Mutation::KeepSparseFiles));
        let (table, users) = sparse.find(|(file, users)| {
            let bad_keys = self.redb().files.folder.failed_reads.keys_in(*file, &KeyRange::whole());
            users.groups().all(may_rewrite)
                && !bad_keys.iter().any(|keys| uses.overlaps(*file, keys))
                && !self.redb().is_file_preserved(*file)
        })?;
        LevelMerge::rewrite(snapshot.state(users.groups().next()?)?, table)
    }

    /// The rewrite of an extent whose rows are all readable, but whose totals are estimated, or whose file has a bad block.
    fn flawed_file(
        &self,
        snapshot: &ReadSnapshot,
        may_rewrite: &dyn Fn(GroupId) -> bool,
    ) -> Option<LevelMerge> {
        let failed_reads = &self.redb().files.folder.failed_reads;
        snapshot.states().find_map(|state| {
            let is_flawed = |it: &&Extent| {
                it.table.is_file()
                    && (it.totals.is_some_and(|it| it.checksum.is_none())
                        || failed_reads.is_in(it.table))
            };
            let is_readable = |flawed: &&Extent| {
                let mut parts = state.extents.iter().filter(|it| it.table == flawed.table);
                parts.all(|it| failed_reads.keys_in(it.table, &it.clip).is_empty())
            };
            let extent = state.extents.iter().filter(is_flawed).find(is_readable)?;
            LevelMerge::rewrite(state, extent.table).filter(|_| may_rewrite(state.group))
        })
    }

    /// The rewrite of a large shard's table in redb.
    fn conversion(
        &self,
        snapshot: &ReadSnapshot,
        may_rewrite: &dyn Fn(GroupId) -> bool,
    ) -> Option<LevelMerge> {
        let redb = self.redb();
        let first = |state: &Arc<ShardState>| {
            LevelMerge::rewrite(state, state.extents_in_redb().next()?.table)
        };
        let merge =
            redb.unconverted(snapshot).filter(|state| may_rewrite(state.group)).find_map(first)?;
        let has_room =
            redb.file.space().is_none_or(|space| space.free >= redb.conversion_reserve());
        if redb.files.store_id().is_some() {
            let mib = redb.conversion_reserve().div_ceil(1 << 20);
            *redb.files.obstacle.lock() = (!has_room).then(|| {
                format!("the conversion goes on by itself once {mib} MiB of disk are free")
            });
        }
        (has_room && redb.files.converts.load(Ordering::Relaxed) && redb.writes_files())
            .then_some(merge)
    }
}
