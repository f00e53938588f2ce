//! In-memory metadata of tables in redb: a Bloom filter of each table's keys, an estimate of the older
//! rows that the table hides, and whether its rows are verified or damaged.
//!
//! A lookup searches the LSM levels from the newest to the first one that has the key. Filters let
//! it skip the newer tables without reading them. A filter is built when its table is written, or
//! later when the checkpoint thread is idle; a table without a filter is read.
//!
//! Invariants:
//!
//! * A filter has no false negatives for any reader. Merges and compactions remove rows that the
//!   newest record no longer refers to, while older snapshots keep them. So a filter that is built
//!   later is valid only within the table's clips at that time.
//! * Everything but damage is forgotten when the file is reopened: a table that was not durable is
//!   gone then, and its number may be given to another table. Damage is only found in tables that
//!   records refer to.
//!
//! What is absent: filters for the base level. No level lies below it, so a filter would save no
//! table read.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use super::TableId;
use super::bloom;
use super::summary::HiddenBytes;
use crate::range::KeyRange;

/// A blocked Bloom filter of a table's keys.
#[derive(Debug)]
pub(crate) struct Filter {
    bits: Vec<u8>,
    /// The key ranges of the table for which the filter is valid.
    clips: Vec<KeyRange>,
}

impl Filter {
    /// A filter for a new table, whose keys have these hashes.
    pub(crate) fn new(hashes: &[u64]) -> Filter {
        Filter::within(hashes, vec![KeyRange::whole()])
    }

    /// A filter that is valid only within `clips`, for a table that may have lost rows outside of
    /// them.
    pub(crate) fn within(hashes: &[u64], clips: Vec<KeyRange>) -> Filter {
        Filter { bits: bloom::build(hashes), clips }
    }

    /// True if the filter is valid for an extent with this clip.
    pub(crate) fn serves(&self, clip: &KeyRange) -> bool {
        self.clips.iter().any(|own| own.covers(clip))
    }

    /// False if the table certainly lacks the key with this hash.
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        bloom::may_have(&self.bits, hash)
    }
}

/// The Bloom filter of a table above the base level, and the estimate of older bytes that the table
/// hides.
type Summary = (Arc<Filter>, Arc<HiddenBytes>);

/// In-memory metadata of row tables: Bloom filters, verified ranges and known damage.
#[derive(Debug, Default)]
pub(crate) struct KnownTables {
    filters: RwLock<HashMap<TableId, Summary>>,
    /// Key ranges of tables whose rows match their totals, each with the file's count of damaged
    /// pages at the time of the check.
    verified: RwLock<HashMap<TableId, Vec<(u64, KeyRange)>>>,
    /// Tables above the base level that have damaged rows.
    damaged: RwLock<BTreeSet<TableId>>,
    any_damaged: AtomicBool,
    /// All tables that need a filter have one.
    has_filters: AtomicBool,
}

impl KnownTables {
    /// The filter of `table`, if there is one.
    pub(crate) fn filter(&self, table: TableId) -> Option<Arc<Filter>> {
        self.filters.read().get(&table).map(|(filter, _)| filter.clone())
    }

    /// The estimate of older bytes that `table` hides; `None` if the table has no filter yet.
    pub(crate) fn hidden(&self, table: TableId) -> Option<Arc<HiddenBytes>> {
        self.filters.read().get(&table).map(|(_, hidden)| hidden.clone())
    }

    /// Stores the filter of a table and the estimate of bytes that it hides. Call this before a
    /// record refers to the table.
    pub(crate) fn add_filter(&self, table: TableId, filter: Filter, hidden: Arc<HiddenBytes>) {
        self.filters.write().insert(table, (Arc::new(filter), hidden));
    }

    /// False until [`KnownTables::set_complete`] was called for this opening of the file.
    pub(crate) fn has_filters(&self) -> bool {
        self.has_filters.load(Ordering::Relaxed)
    }

    /// Records that filters were built for all tables that were in the file when it was opened.
    pub(crate) fn set_complete(&self) {
        self.has_filters.store(true, Ordering::Relaxed);
    }

    /// True if the rows of `table` within `clip` were verified while the file's count of damaged
    /// pages was `damaged_pages`.
    pub(crate) fn is_verified(&self, table: TableId, clip: &KeyRange, damaged_pages: u64) -> bool {
        let verified = self.verified.read();
        let mut parts = verified.get(&table).into_iter().flatten();
        parts.any(|(at, part)| *at == damaged_pages && part.covers(clip))
    }

    /// Records that the rows of `table` within `clip` match their totals, as of the count
    /// `damaged_pages`.
    pub(crate) fn mark_verified(&self, table: TableId, clip: &KeyRange, damaged_pages: u64) {
        let mut verified = self.verified.write();
        let parts = verified.entry(table).or_default();
        parts.retain(|(at, part)| *at == damaged_pages && !clip.covers(part));
        parts.push((damaged_pages, clip.clone()));
    }

    /// True if `table`, which lies above the base level, has a damaged row, so that it is unknown
    /// which older rows it hides. Costs one atomic load if there is no damage.
    pub(crate) fn is_damaged(&self, table: TableId) -> bool {
        self.any_damaged.load(Ordering::Acquire) && self.damaged.read().contains(&table)
    }

    /// Records that `table` has a damaged row; see [`KnownTables::is_damaged`].
    pub(crate) fn mark_damaged(&self, table: TableId) {
        self.damaged.write().insert(table);
        self.any_damaged.store(true, Ordering::Release);
    }

    /// Forgets tables that no record refers to. `uses` returns the tables that are still
    /// referenced.
    pub(crate) fn retain(&self, uses: impl FnOnce() -> BTreeMap<TableId, usize>) {
        let is_empty = self.filters.read().is_empty() && self.verified.read().is_empty();
        if is_empty && !self.any_damaged.load(Ordering::Acquire) {
            return;
        }
        let uses = uses();
        self.filters.write().retain(|table, _| uses.contains_key(table));
        self.verified.write().retain(|table, _| uses.contains_key(table));
        self.damaged.write().retain(|table| uses.contains_key(table));
    }

    /// Forgets everything but damage. Called when the file is reopened.
    pub(crate) fn clear(&self) {
        self.has_filters.store(false, Ordering::Relaxed);
        self.filters.write().clear();
        self.verified.write().clear();
    }
}
