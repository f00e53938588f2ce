//! What is known about tables beyond redb, in memory only: which keys a table certainly lacks, what it hides, and
//! whether its rows are sound.
//!
//! A lookup asks every level from the newest to the one with the key. With a filter it passes the
//! tables above without reading them. Filters are made when a table is written, or later while there is
//! nothing else to do; without one the table is read.
//!
//! Invariants:
//!
//! * A filter never denies a key that its reader has in the table. Merges and compactions remove rows that the newest record
//!   no longer refers to, while older snapshots keep them. So a filter that is made later serves only within the clips of
//!   that time.
//! * Everything but damage is forgotten when the file is reopened: a table that was not durable is gone
//!   then, and its number may name another one. Damage is only found in tables that records refer to.
//!
//! What is absent: the base. Nothing lies below it, so that a filter would spare no table.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::fast::FixedState;
use parking_lot::RwLock;

use super::hidden::HiddenBytes;
use super::record::TableId;
use crate::range::KeyRange;

/// Words of a block, which one cache line has.
const BLOCK_WORDS: usize = 8;
const BLOCK_BITS: usize = BLOCK_WORDS * 64;

/// Bits of memory for each key: one absent key in a hundred is not recognized.
const KEY_BITS: usize = 10;

/// Bits that each key sets in its block.
const PROBES: u32 = 6;

/// The hash of a key, the same for all filters of a process.
pub(crate) fn hash(key: &[u8]) -> u64 {
    FixedState::with_seed(0x0f10_7111_a000).hash_one(key)
}

/// Tells which keys a table certainly lacks.
#[derive(Debug)]
pub(crate) struct Filter {
    blocks: Vec<[u64; BLOCK_WORDS]>,
    /// The parts of the table whose keys it certainly has.
    clips: Vec<KeyRange>,
}

impl Filter {
    /// A filter for a new table, whose keys have these hashes.
    pub(crate) fn new(hashes: &[u64]) -> Filter {
        let blocks = (hashes.len() * KEY_BITS).div_ceil(BLOCK_BITS).max(1);
        let clips = vec![KeyRange::whole()];
        let mut filter = Filter { blocks: vec![[0; BLOCK_WORDS]; blocks], clips };
        for hash in hashes {
            let block = filter.block(*hash);
            for (word, bit) in bits(*hash) {
                filter.blocks[block][word] |= bit;
            }
        }
        filter
    }

    /// The same for a table that may have lost rows outside of `clips`.
    pub(crate) fn within(hashes: &[u64], clips: Vec<KeyRange>) -> Filter {
        Filter { clips, ..Filter::new(hashes) }
    }

    /// True if it may be asked about an extent with this clip.
    pub(crate) fn serves(&self, clip: &KeyRange) -> bool {
        self.clips.iter().any(|own| own.covers(clip))
    }

    /// False if the table lacks the key with this hash.
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        let block = &self.blocks[self.block(hash)];
        bits(hash).all(|(word, bit)| block[word] & bit != 0)
    }

    /// The upper half of the hash chooses the block, the lower one the bits in it.
    fn block(&self, hash: u64) -> usize {
        (((hash >> 32) * self.blocks.len() as u64) >> 32) as usize
    }
}

/// Words and bits in the block of a key.
fn bits(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    // An odd multiplier spreads the lower half over all nine-bit pieces.
    let spread = (hash & 0xffff_ffff).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..PROBES).map(move |probe| {
        let bit = (spread >> (probe * 9 + 10)) as usize % BLOCK_BITS;
        (bit / 64, 1 << (bit % 64))
    })
}

/// The filter of a table above a base, and what the table hides.
type Summary = (Arc<Filter>, Arc<HiddenBytes>);

/// Filters by table, and the tables whose rows were verified.
#[derive(Debug, Default)]
pub(crate) struct KnownTables {
    filters: RwLock<HashMap<TableId, Summary>>,
    /// Parts of tables whose rows match their totals, with the number of damaged pages then.
    verified: RwLock<HashMap<TableId, Vec<(u64, KeyRange)>>>,
    /// Tables above a base with damaged rows.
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

    /// What `table` hides, if it has a filter.
    pub(crate) fn hidden(&self, table: TableId) -> Option<Arc<HiddenBytes>> {
        self.filters.read().get(&table).map(|(_, hidden)| hidden.clone())
    }

    /// Keeps the filter of a table, and what it hides. Call this before a record refers to it.
    pub(crate) fn add_filter(&self, table: TableId, filter: Filter, hidden: HiddenBytes) {
        self.filters.write().insert(table, (Arc::new(filter), Arc::new(hidden)));
    }

    /// False until [`KnownTables::set_complete`] was called for this opening of the file.
    pub(crate) fn has_filters(&self) -> bool {
        self.has_filters.load(Ordering::Relaxed)
    }

    /// Filters were made for all tables that were in the file when it was opened.
    pub(crate) fn set_complete(&self) {
        self.has_filters.store(true, Ordering::Relaxed);
    }

    /// True if these rows of `table` were verified, with this number of damaged pages in the file.
    pub(crate) fn is_verified(&self, table: TableId, clip: &KeyRange, damaged_pages: u64) -> bool {
        let verified = self.verified.read();
        let mut parts = verified.get(&table).into_iter().flatten();
        parts.any(|(at, part)| *at == damaged_pages && part.covers(clip))
    }

    /// These rows of `table` match their totals, with this number of damaged pages in the file.
    pub(crate) fn mark_verified(&self, table: TableId, clip: &KeyRange, damaged_pages: u64) {
        let mut verified = self.verified.write();
        let parts = verified.entry(table).or_default();
        parts.retain(|(at, part)| *at == damaged_pages && !clip.covers(part));
        parts.push((damaged_pages, clip.clone()));
    }

    /// True if a row of `table`, which lies above others, is damaged: it is not known what it hides.
    /// Costs one atomic load without damage.
    pub(crate) fn is_damaged(&self, table: TableId) -> bool {
        self.any_damaged.load(Ordering::Acquire) && self.damaged.read().contains(&table)
    }

    /// See [`KnownTables::is_damaged`].
    pub(crate) fn mark_damaged(&self, table: TableId) {
        self.damaged.write().insert(table);
        self.any_damaged.store(true, Ordering::Release);
    }

    /// Forgets tables that no record refers to. `uses`: the others.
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

    /// Forgets everything but damage: the file was reopened.
    pub(crate) fn clear(&self) {
        self.has_filters.store(false, Ordering::Relaxed);
        self.filters.write().clear();
        self.verified.write().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_has_all_of_its_keys_and_few_others() {
        for keys in [0_u32, 1, 50, 20_000] {
            let hashes: Vec<u64> = (0..keys).map(|key| hash(&key.to_be_bytes())).collect();
            let filter = Filter::new(&hashes);
            assert!(hashes.iter().all(|hash| filter.may_have(*hash)));
            let others = (keys..keys + 20_000).map(|key| hash(&key.to_be_bytes()));
            let wrong = others.filter(|hash| filter.may_have(*hash)).count();
            assert!(wrong < 600, "{wrong} of 20,000 absent keys are not recognized, with {keys}");
        }
    }
}
