//! The number of client keys on disk, for shards whose rows include collection
//! [pages](crate::pages).
//!
//! Records count rows of both kinds, so the checkpoint thread derives the keys from the extents. An
//! extent of the base adds its entries outside of the pages' range. An extent above the base adds
//! its new keys and subtracts its deleted ones, as estimated from a sample. The result for an
//! extent is kept while the extent is unchanged.
//!
//! What is absent: the keys in memtables (`stack`).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::catalog::RedbFile;
use super::error::{StoreError, guarded};
use super::record::Extent;
use super::row;
use super::snapshot::shard_rows::ShardRows;
use super::table::Walk;
use super::table::summary::SAMPLES;
use super::table::totals::mix;
use crate::GroupId;
use crate::pages;
use crate::range::KeyRange;

/// The keys that one extent adds to the levels below it.
struct ExtentKeys {
    extent: Extent,
    is_above: bool,
    added: i64,
}

#[derive(Default)]
struct ShardKeys {
    generation: u64,
    /// `None` if the shard has had no pages, or could not be read.
    keys: Option<u64>,
    extents: Vec<ExtentKeys>,
}

/// The key counts of all shards of a store.
#[derive(Default)]
pub(crate) struct KeyCounts(RwLock<BTreeMap<GroupId, Arc<ShardKeys>>>);

impl KeyCounts {
    /// The keys of this generation of `group`; `None` if it is not known to have pages.
    pub(crate) fn get(&self, group: GroupId, generation: u64) -> Option<u64> {
        self.0.read().get(&group).filter(|it| it.generation == generation)?.keys
    }

    /// True once [`KeyCounts::refresh`] was called for `group`.
    pub(crate) fn has_seen(&self, group: GroupId) -> bool {
        self.0.read().contains_key(&group)
    }

    pub(crate) fn forget(&self, group: GroupId) {
        self.0.write().remove(&group);
    }

    /// Counts the keys of `group` again, and returns them as [`KeyCounts::get`] does. Reads from the
    /// disk; if that fails, the last count stays.
    pub(crate) fn refresh(&self, redb: &RedbFile, group: GroupId) -> Option<u64> {
        let snapshot = redb.snapshot();
        let generation = snapshot.generation(group);
        let known = self.0.read().get(&group).filter(|it| it.generation == generation).cloned();
        let mut count = known.unwrap_or_default();
        if let Ok(Some(rows)) = snapshot.shard(group, redb.metrics()) {
            match rows.report(None, guarded("count keys", || count_extents(&rows, &count))) {
                Ok(Some(extents)) => {
                    let sum: i64 = extents.iter().map(|it| it.added).sum();
                    let keys = Some(u64::try_from(sum).unwrap_or(0));
                    count = Arc::new(ShardKeys { generation, keys, extents });
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(group = group.0, %error, "keys cannot be counted"),
            }
        }
        self.0.write().insert(group, count.clone());
        count.keys
    }
}

/// The keys of each extent; `None` if the shard has no pages and had none `before`.
fn count_extents(
    rows: &ShardRows,
    before: &ShardKeys,
) -> Result<Option<Vec<ExtentKeys>>, StoreError> {
    if before.keys.is_none() && !has_pages(rows)? {
        return Ok(None);
    }
    let mut counted = Vec::new();
    let known: BTreeMap<_, _> =
        before.extents.iter().map(|it| ((it.extent.table, &it.extent.clip.start), it)).collect();
    for (position, extent) in rows.state.to_levels().into_iter().flatten().enumerate() {
        let is_above = rows.is_above(position);
        let is_same = |it: &&ExtentKeys| it.extent == extent && it.is_above == is_above;
        let added = match known.get(&(extent.table, &extent.clip.start)).copied().filter(is_same) {
            Some(known) => known.added,
            None if is_above => added_keys(rows, position, key_entries(rows, position, &extent)?)?,
            None => key_entries(rows, position, &extent)? as i64,
        };
        counted.push(ExtentKeys { extent, is_above, added });
    }
    Ok(Some(counted))
}

fn has_pages(rows: &ShardRows) -> Result<bool, StoreError> {
    for position in 0..rows.state.extents.len() {
        let first = rows.walk(position, &pages::range())?.and_then(|mut walk| walk.next());
        if first.transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The entries of an extent on both sides of the pages.
fn walk_keys(rows: &ShardRows, position: usize) -> Result<Vec<Walk>, StoreError> {
    let sides = KeyRange::gaps_between(std::iter::once(&pages::range()));
    sides.iter().filter_map(|side| rows.walk(position, side).transpose()).collect()
}

/// The number of rows and tombstones of client keys in an extent. In redb, keys and pages are read in turns,
/// until those that are fewer have ended.
fn key_entries(rows: &ShardRows, position: usize, extent: &Extent) -> Result<u64, StoreError> {
    if let Some(totals) = extent.totals.filter(|_| extent.table.is_file()) {
        return Ok(totals.rows.saturating_sub(rows.totals_in(position, &pages::range())?.rows));
    }
    let mut page_entries = rows.walk(position, &pages::range())?.into_iter().flatten();
    let mut count = 0;
    for entry in walk_keys(rows, position)?.into_iter().flatten() {
        entry?;
        if let Some(totals) = extent.totals
            && page_entries.next().transpose()?.is_none()
        {
            return Ok(totals.rows.saturating_sub(count));
        }
        count += 1;
    }
    Ok(count)
}

/// Estimates how an extent above the base, with so many `entries` of keys, changes their number.
fn added_keys(rows: &ShardRows, position: usize, entries: u64) -> Result<i64, StoreError> {
    if let Some(summary) = rows.summary(position)? {
        let added = i128::from(summary.added_keys) * i128::from(entries);
        return Ok(added.checked_div(summary.key_entries.into()).unwrap_or(0) as i64);
    }
    let every = entries.div_ceil(SAMPLES).max(1);
    let (mut samples, mut added) = (0_i64, 0_i64);
    for (number, entry) in (0_u64..).zip(walk_keys(rows, position)?.into_iter().flatten()) {
        let entry = entry?;
        // A fixed stride would be fooled by keys that alternate, such as an object and its lock.
        if number % every == mix(number / every) % every {
            let is_row = matches!(row::decode_entry(entry.key(), entry.stored()), Ok(Some(_)));
            let below = rows.get_below(rows.level_of(position), entry.key())?;
            added += i64::from(is_row) - i64::from(below.is_some());
            samples += 1;
        }
    }
    Ok((added * entries as i64).checked_div(samples).unwrap_or(0))
}
