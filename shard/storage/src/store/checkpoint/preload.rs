//! Preloading new tables of large shards, in several transactions before the checkpoint.
//!
//! If a transaction exceeds half of redb's cache, redb writes the excess early, and writes all of
//! it again at the end. So larger amounts of data are split over several transactions.
//!
//! The changes of a large shard become a new LSM level. Until levels are enabled
//! ([`Shard::use_levels`](crate::store::Shard::use_levels)), all rows of the shard are rewritten
//! instead.
//!
//! Invariants:
//!
//! * Each table of a level is durable before the next table is begun: a single fsync of all tables
//!   would delay the journal's fsyncs. If the checkpoint fails, the orphan sweep drops the tables.
//! * Nothing of a rewritten shard is durable before the checkpoint that references its table, so a
//!   failure frees its space.
//! * Table numbers are never reused, even if a table is discarded.
//! * An error here is not final: the checkpoint runs without preloaded tables, meets the same cause
//!   and handles it.
//!
//! What is absent: building the rows of a table (`rewrite`, `level`), and referencing the table
//! (`merge`).

use std::collections::{BTreeMap, BTreeSet};

use flotilla_mutation::{Mutation, planted};

use super::changes::{REWRITE_SHARE, ShardChanges, visible_memtables};
use super::level::{BuiltLevel, LevelBuilder};
use super::rewrite::{BuiltTable, TableBuilder};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::catalog::RedbFile;
use crate::store::catalog::contents;
use crate::store::catalog::table_files::Destination;
use crate::store::error::{StoreError, guarded};
use crate::store::record::{Extent, ShardState};
use crate::store::shard::Frozen;
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::TableId;

/// New tables of large shards, loaded before their checkpoint and not referenced yet.
#[derive(Default)]
pub(crate) struct PreloadedTables {
    /// Number of the file's opening in which the tables were loaded. After the file is reopened,
    /// their rows may be missing.
    pub(super) opening: u64,
    pub(super) tables: BTreeMap<GroupId, (TableId, BuiltTable)>,
    pub(super) levels: BTreeMap<GroupId, BuiltLevel>,
    /// The shards whose changes become a new level, whether or not that level was preloaded.
    pub(super) levelled: BTreeSet<GroupId>,
    /// The shards whose new level consists of files, which are never preloaded.
    pub(super) in_files: BTreeSet<GroupId>,
    /// The disk has no space for new tables: shards are updated in place.
    pub(super) saves_space: bool,
}

impl PreloadedTables {
    /// Decides which shards get a new level, but loads no tables yet. `saves_space`: the disk has
    /// no space for copies of shards.
    pub(super) fn new(
        redb: &RedbFile,
        batches: &BTreeMap<GroupId, Vec<&Frozen>>,
        saves_space: bool,
    ) -> PreloadedTables {
        let current = redb.snapshot();
        let levelled = batches.iter().filter(|(group, batch)| {
            let old = current.state(**group).filter(|_| !is_emptied(batch));

            // Without levels, the changes could be written into rows that another record shares.
            let is_shared = |old: &ShardState| {
                old.extents.iter().any(|extent| current.may_be_shared(old.group, extent))
                    && !planted(Mutation::UpdateSharedRows)
            };
            let needs_level = old.is_some_and(|old| old.has_levels() || is_shared(old.as_ref()));
            redb.uses_levels() && (is_large(redb, batch) || needs_level)
        });
        let levelled = levelled.map(|(group, _)| *group).collect();
        let writes_files = redb.writes_files();
        let in_files = batches.iter().filter(|(_, batch)| writes_files && is_large(redb, batch));
        let in_files = in_files.map(|(group, _)| *group).collect();
        let opening = redb.health().opening();
        PreloadedTables { opening, levelled, in_files, saves_space, ..PreloadedTables::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.levels.is_empty()
    }
}

/// True if the shard of `batch` is large with these memtables: see [`RedbFile::is_large`].
pub(super) fn is_large(redb: &RedbFile, batch: &[&Frozen]) -> bool {
    let current = redb.snapshot();
    let old = current.state(batch[0].group()).filter(|_| !is_emptied(batch));
    let bytes = old.map_or(0, |state| state.bytes) + memory_bytes(batch);
    bytes > redb.options().piece_bytes || old.is_some_and(|old| redb.is_large(old))
}

fn is_emptied(batch: &[&Frozen]) -> bool {
    batch.iter().any(|frozen| frozen.memtable.hides_older())
}

fn memory_bytes(batch: &[&Frozen]) -> u64 {
    batch.iter().map(|frozen| frozen.memtable.memory_bytes()).sum()
}

/// Bytes of the extents that range deletions in the memtables cover in part: an upper bound of the
/// tombstones to write.
fn overlapped_bytes(current: &ReadSnapshot, group: GroupId, batch: &[&Frozen]) -> u64 {
    let (memtables, is_emptied) = visible_memtables(batch);
    let Some(old) = current.state(group).filter(|_| !is_emptied) else { return 0 };
    let deleted: Vec<KeyRange> =
        memtables.iter().flat_map(|memtable| memtable.tombstones().ranges()).collect();
    let deleted = KeyRange::joined(&deleted);
    let is_cut = |extent: &&Extent| {
        deleted
            .iter()
            .any(|range| range.clip(&extent.clip).is_some() && !range.covers(&extent.clip))
    };
    let bytes = |extent: &Extent| extent.totals.map_or(old.bytes, |totals| totals.bytes);
    old.extents.iter().filter(is_cut).map(bytes).sum()
}

/// Loads the new tables of the large shards in `batches`.
///
/// # Errors
///
/// On any failure. Call [`RedbFile::discard_unreferenced`] then and reopen the file.
pub(crate) fn preload(
    redb: &RedbFile,
    batches: &BTreeMap<GroupId, Vec<&Frozen>>,
) -> Result<PreloadedTables, StoreError> {
    let mut preloaded = PreloadedTables::new(redb, batches, false);
    if redb.uses_levels() {
        for (group, batch) in
            batches.iter().filter(|(group, _)| !preloaded.in_files.contains(group))
        {
            let bytes = memory_bytes(batch) + overlapped_bytes(&redb.snapshot(), *group, batch);
            if bytes > redb.options().piece_bytes && preloaded.levelled.contains(group) {
                let level = guarded("load a level", || load_level(redb, *group, batch))?;
                preloaded.levels.insert(*group, level);
            }
        }
        return Ok(preloaded);
    }
    let (current, piece_bytes) = (redb.snapshot(), redb.options().piece_bytes);
    let is_large = |(group, batch): &(&GroupId, &Vec<&Frozen>)| {
        let (old_rows, old_bytes) =
            current.state(**group).map_or((0, 0), |state| (state.rows, state.bytes));
        let sum = |count: fn(&Frozen) -> u64| batch.iter().map(|frozen| count(frozen)).sum::<u64>();
        let keys = sum(|frozen| frozen.memtable.key_counts().0 + frozen.memtable.key_counts().1);
        old_bytes + memory_bytes(batch) > piece_bytes
            // A cheap estimate of the main reason for a rewrite: many changes. Other reasons are
            // rare.
            && keys * REWRITE_SHARE >= old_rows
    };
    let large: Vec<_> = batches.iter().filter(is_large).collect();
    if large.is_empty() {
        return Ok(preloaded);
    }
    let first = redb.reserve_tables(large.len() as u64)?;
    for (table, (group, batch)) in (first.0..).map(TableId).zip(large) {
        let loaded = guarded("load a shard", || load_one(redb, &current, (*group, table), batch))?;
        preloaded.tables.extend(loaded.map(|loaded| (*group, (table, loaded))));
    }
    Ok(preloaded)
}

/// Writes the changes of a shard as a level, each table in a durable commit.
fn load_level(
    redb: &RedbFile,
    group: GroupId,
    batch: &[&Frozen],
) -> Result<BuiltLevel, StoreError> {
    let newest = batch.last().expect("every batch has a memtable");
    let (memtables, is_emptied) = visible_memtables(batch);
    let current = redb.snapshot();
    let changes =
        ShardChanges::new(current.state(group).filter(|_| !is_emptied), newest, &memtables);
    let mut builder = LevelBuilder::new(&current, &changes, newest.version, redb)?;
    let mut has_more = true;
    while has_more {
        redb.commit(|transaction, current| {
            let table = TableId(current.table_next);
            has_more = builder.append(redb, Destination::Redb(transaction, table))?;
            contents::write_table_next(transaction, table.0 + 1)?;
            Ok(Committed { table_next: table.0 + 1, ..Committed::default() })
        })?;
    }
    Ok(builder.finish())
}

/// Rewrites one shard into `table`, in several transactions. Returns `None` if the shard should be
/// updated in place instead.
fn load_one(
    redb: &RedbFile,
    current: &ReadSnapshot,
    (group, table): (GroupId, TableId),
    batch: &[&Frozen],
) -> Result<Option<BuiltTable>, StoreError> {
    let newest = batch.last().expect("every batch has a memtable");
    let (memtables, is_emptied) = visible_memtables(batch);
    let old = current.state(group).filter(|_| !is_emptied);
    let changes = ShardChanges::new(old, newest, &memtables);
    if changes.is_empty() || !changes.must_rewrite(false) {
        return Ok(None);
    }
    let old_rows = changes.open_old_rows(current, redb.metrics())?;
    let mut builder = TableBuilder::new(old_rows.as_ref(), &changes);
    let mut has_more = true;
    while has_more {
        redb.try_commit_unreferenced(|transaction| {
            has_more = builder.append(transaction, table, redb.options().piece_bytes)?;
            Ok(())
        })?;
    }
    Ok(Some(builder.built()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::checkpoint::merge::merge;
    use crate::store::{RowChange, Store, StoreMetrics, StoreOptions};
    use bytes::Bytes;

    fn put(row: u32) -> RowChange {
        let (key, value) = (Bytes::from(format!("{row:04}")), Bytes::from(vec![b'v'; 100]));
        RowChange::Put { key, value, flags: 0, expires_at_ms: None }
    }

    /// A frozen shard of a hundred rows, which its store loads in several transactions.
    fn large_shard() -> (tempfile::TempDir, Store, Frozen) {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { piece_bytes: 1 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        shard.apply((0..100).map(put).collect());
        let frozen = shard.freeze((5, 1), Bytes::new(), 0);
        (dir, store, frozen)
    }

    /// The journal is compacted after the checkpoint, so a record that references a table with
    /// missing rows would lose these rows for good.
    #[test]
    fn a_table_that_may_have_lost_its_rows_is_never_referenced() {
        let (_dir, store, frozen) = large_shard();
        let batches = BTreeMap::from([(GroupId(1), vec![&frozen])]);
        let redb = store.redb();
        let name = |preloaded: &PreloadedTables| {
            redb.commit(|transaction, current| {
                let merged = merge(transaction, current, &batches, preloaded, true, redb);
                merged.map(|(committed, _)| committed).map_err(|failed| failed.error)
            })
        };
        // The file was reopened, so the tables are refused whether or not they have their rows.
        let preloaded = preload(redb, &batches).unwrap();
        store.reopen().unwrap();
        assert!(matches!(name(&preloaded), Err(StoreError::Reopened)));
        // The rows are lost, and the opening's number is forged to hide that.
        store.reopen().unwrap();
        let mut preloaded = preload(redb, &batches).unwrap();
        redb.discard_unreferenced();
        store.reopen().unwrap();
        preloaded.opening = redb.health().opening();
        assert!(matches!(name(&preloaded), Err(StoreError::Reopened)));
        store.reopen().unwrap();
        assert_eq!(store.state(GroupId(1)), None);
        name(&preload(redb, &batches).unwrap()).unwrap();
        assert_eq!(store.state(GroupId(1)).map(|state| state.rows), Some(100));
    }

    /// A single range deletion can need millions of tombstones, too many for one transaction.
    #[test]
    fn the_deletions_of_a_range_are_written_table_by_table() {
        let (_dir, store, frozen) = large_shard();
        store.redb().use_levels();
        store.checkpoint(std::slice::from_ref(&frozen)).unwrap();
        let state = store.state(GroupId(1)).unwrap();
        let mut shard = store.open_shard(&state, KeyRange::whole());
        shard.apply(vec![RowChange::DeleteRange(KeyRange::new("0001", Some("0099".into())))]);
        let deleted = shard.freeze((6, 1), Bytes::new(), 0);
        let preloaded = preload(store.redb(), &BTreeMap::from([(GroupId(1), vec![&deleted])]));
        assert!(preloaded.unwrap().levels.contains_key(&GroupId(1)));
    }

    /// Nothing would drop an empty table before the next start.
    #[test]
    fn a_level_without_rows_leaves_no_table() {
        let (_dir, store, frozen) = large_shard();
        frozen.shared.store.redb().use_levels();
        let mut shard = store.create_shard(GroupId(2), KeyRange::whole(), Bytes::new());
        let delete = |row: u32| RowChange::Delete { key: Bytes::from(format!("{row:04}")) };
        shard.apply((0..1000).map(delete).collect());
        let report = store.checkpoint(&[shard.freeze((5, 1), Bytes::new(), 0)]).unwrap();
        assert!(!report.leaves_tables);
        assert_eq!(store.redb().snapshot().row_tables().unwrap(), []);
    }

    /// redb makes all commits durable when it closes the file. If that included discarded tables,
    /// they would occupy space on a full disk that nothing frees.
    #[test]
    fn discarded_tables_are_gone_after_reopening() {
        let (_dir, store, frozen) = large_shard();
        let load = || {
            let batches = BTreeMap::from([(GroupId(1), vec![&frozen])]);
            let preloaded = preload(store.redb(), &batches).unwrap();
            let (table, loaded) = preloaded.tables[&GroupId(1)];
            assert_eq!(loaded.totals.rows, 100);
            table
        };
        let tables = || store.redb().snapshot().row_tables().unwrap();
        let mut numbers = Vec::new();
        for _ in 0..2 {
            numbers.push(load());
            store.redb().discard_unreferenced();
            store.reopen().unwrap();
            assert_eq!(tables(), []);
        }
        assert_ne!(numbers[0], numbers[1], "table numbers are never reused");
        let report = store.checkpoint(std::slice::from_ref(&frozen)).unwrap();
        assert!(!report.leaves_tables && tables().len() == 1);
        assert_eq!(store.state(GroupId(1)).map(|state| state.rows), Some(100));
    }
}
