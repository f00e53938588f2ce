//! Giving up bad blocks: what that costs, and the record that is left.
//!
//! A block is cut out of its clip, and newer levels stay. The older rows that it may have replaced or deleted must not
//! return, so the caller deletes them in the memtable whose checkpoint makes the cut.
//!
//! What is absent: collections, and keeping writes away meanwhile (the replica's).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};

use super::clips::cut;
use super::error::{StoreError, guarded};
use super::record::ShardState;
use super::row::{self, Lookup};
use super::snapshot::merged_rows::MergedRows;
use super::snapshot::shard_rows::ShardRows;
use super::{Frozen, PinnedRows, TableId, View};
use crate::pages;
use crate::range::KeyRange;

/// What becomes of the older rows below a block whose filter is lost too. Nobody knows which of them it had hidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderRows {
    /// No outdated value returns.
    Deleted,
    /// They stay, except for large collections, whose heads and pages might be of different times.
    Kept,
}

/// One bad block, or several adjacent ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostBlock {
    /// The table file.
    pub file: TableId,
    /// The range of its keys.
    pub keys: KeyRange,
    /// The most rows and tombstones that it has.
    pub rows: u64,
    /// `None` if it has a filter, or lies in the base.
    pub older: Option<OlderRows>,
}

/// What giving up all known bad blocks of a shard costs.
pub struct BlockLoss {
    /// The blocks.
    pub blocks: Vec<LostBlock>,
    /// The stored keys of the older rows that have to be deleted one by one.
    pub outdated: BTreeSet<Bytes>,
    /// The most older entries that go with blocks without a filter.
    pub older_rows: u64,
    /// The rows without the blocks. The `outdated` ones are still among them.
    pub rest: PinnedRows,
}

impl Frozen {
    /// Makes the checkpoint of this memtable cut out `blocks`. No later one may be frozen until it is complete.
    #[doc(hidden)]
    pub fn give_up(&mut self, blocks: Vec<LostBlock>) {
        self.lost = blocks;
    }
}

impl View {
    /// The keys that known bad blocks hide from scans, as disjoint ranges in key order. Does not read the disk.
    #[doc(hidden)]
    pub fn bad_keys(&self) -> Vec<KeyRange> {
        let is_any = self.shard.store.redb().files.folder.failed_reads.is_any();
        let rows = is_any.then(|| self.sources().ok()?.1).flatten();
        rows.map_or_else(Vec::new, |rows| rows.bad_keys())
    }

    /// Finds what giving up the known bad blocks would cost; `None` if there are none. Reads all rows in their ranges.
    ///
    /// # Errors
    ///
    /// If other rows cannot be read.
    #[doc(hidden)]
    pub fn block_loss(&self, older: OlderRows) -> Result<Option<BlockLoss>, StoreError> {
        let (memtables, Some(rows)) = self.sources()? else { return Ok(None) };
        let (mut blocks, mut filters) = (Vec::new(), Vec::new());
        for (position, extent) in rows.state.extents.iter().enumerate() {
            let Some(file) = rows.file(position) else { continue };
            for keys in file.bad_keys(&extent.clip) {
                let filter = file.filter_of(&keys);
                let older = (filter.is_none() && rows.is_above(position)).then_some(older);
                let count = rows.totals_at_most(position, &keys)?.rows;
                blocks.push(LostBlock { file: extent.table, keys, rows: count, older });
                filters.push((rows.level_of(position), filter));
            }
        }
        if blocks.is_empty() {
            return Ok(None);
        }
        let redb = self.shard.store.redb();
        let state = without(&rows, &blocks, redb.options().piece_bytes)?;
        let rest = Arc::new(self.snapshot.rows_of(&state, redb.metrics()));
        let (mut outdated, mut older_rows) = (BTreeSet::new(), 0);
        for (block, (level, filter)) in blocks.iter().zip(filters) {
            let is_outdated = |key: &[u8], is_head: bool| match (&filter, block.older) {
                (Some(admits), _) => admits(key) && !planted(Mutation::DiscardRevivesOlderRows),
                (None, Some(OlderRows::Kept)) => is_head || pages::is_reserved(key),
                (None, _) => true,
            };
            outdated.extend(guarded("walk over rows", || {
                uncovered(&rest, level, &block.keys, is_outdated)
            })?);
            if let Some(keys) = block.older_cut() {
                for position in rows.levels()[level].end..rows.state.extents.len() {
                    older_rows += rows.totals_at_most(position, &keys)?.rows;
                }
            }
        }
        outdated.retain(|key| memtables.iter().all(|it| it.get(key) == Lookup::Below));
        // Without gaps: one that a scan of these rows found would hide the block from scans of the real ones.
        let snapshot = Some(self.snapshot.with_record(state));
        let rest = PinnedRows::new(self.shard.clone(), memtables, snapshot, 0, None);
        Ok(Some(BlockLoss { blocks, outdated, older_rows, rest }))
    }
}

impl LostBlock {
    /// The keys that are cut out of all older levels.
    fn older_cut(&self) -> Option<KeyRange> {
        match self.older? {
            OlderRows::Deleted => Some(self.keys.clone()),
            OlderRows::Kept => self.keys.clip(&pages::range()),
        }
    }
}

/// The keys in `keys` whose newest row is older than `level`, if `is_wanted` says so. It is also told whether the row is
/// the head of a large collection.
fn uncovered(
    rows: &Arc<ShardRows>,
    level: usize,
    keys: &KeyRange,
    is_wanted: impl Fn(&[u8], bool) -> bool,
) -> Result<Vec<Bytes>, StoreError> {
    let (mut found, mut scan) = (Vec::new(), MergedRows::new(rows, keys.clone(), false));
    while let Some(entry) = scan.next(|_| ())? {
        let row = row::decode_entry(entry.key(), entry.stored())
            .map_err(|what| rows.corrupt(entry.position, what))?;
        if let Some(row) = row.filter(|_| rows.level_of(entry.position) > level)
            && is_wanted(entry.key(), row.flags != 0 && pages::number_in_head(row.value).is_some())
        {
            found.push(Bytes::copy_from_slice(entry.key()));
        }
    }
    Ok(found)
}

/// The record of `rows` without `blocks`, for reading only. Its levels keep their indexes.
pub(crate) fn without(
    rows: &ShardRows,
    blocks: &[LostBlock],
    piece_bytes: u64,
) -> Result<Arc<ShardState>, StoreError> {
    // A block that has healed and was merged since may have rows which only another of the blocks hides.
    let is_in_place = |it: &LostBlock| {
        rows.state.extents.iter().any(|at| at.table == it.file && at.clip.covers(&it.keys))
    };
    if !blocks.iter().all(is_in_place) {
        return Ok(rows.state.clone());
    }
    let (mut levels, mut from_above) = (Vec::new(), Vec::new());
    for (positions, level) in rows.levels().iter().zip(rows.state.to_levels()) {
        let mut kept = Vec::new();
        for (position, extent) in positions.clone().zip(level) {
            let own = || blocks.iter().filter(|block| block.file == extent.table);
            let ranges = Vec::from_iter(own().map(|it| it.keys.clone()).chain(from_above.clone()));
            from_above.extend(own().filter_map(|it| it.older_cut()?.clip(&extent.clip)));
            let parts = || cut(rows, position, &extent, &KeyRange::joined(&ranges), piece_bytes);
            kept.extend(guarded("walk over rows", parts)?.unwrap_or_else(|| vec![extent]));
        }
        levels.push(kept);
    }
    Ok(Arc::new(ShardState::clone(&rows.state).with_extents(&levels)))
}
