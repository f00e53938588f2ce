//! The blocks, indexes and filters of a store's table files that stay in memory.
//!
//! No process gives a table id twice, so an entry is never outdated. Those of removed files are displaced like any other.

use std::sync::Arc;

use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::block::Block;
use super::layout::Address;
use crate::store::table::TableId;

/// Memory of an entry besides its block.
const ENTRY_BYTES: u64 = 192;
const TYPICAL_BLOCK_BYTES: usize = 4 << 10;
/// Parts of the cache with a lock of their own. Their number and the hash are fixed, so that simulations repeat.
const PARTS: usize = 16;

type Key = (TableId, u64);

#[derive(Clone)]
struct MemoryWeight;

impl Weighter<Key, Arc<Block>> for MemoryWeight {
    fn weight(&self, _: &Key, block: &Arc<Block>) -> u64 {
        block.memory_bytes() as u64 + ENTRY_BYTES
    }
}

/// A cache that prefers blocks which were used repeatedly, and so keeps filters and indexes before rows.
pub(super) struct BlockCache(Cache<Key, Arc<Block>, MemoryWeight, FixedState>);

impl BlockCache {
    pub(super) fn new(bytes: usize) -> BlockCache {
        let options = OptionsBuilder::new()
            .shards(PARTS)
            .estimated_items_capacity((bytes / TYPICAL_BLOCK_BYTES).max(1))
            .weight_capacity(bytes as u64)
            .build()
            .expect("both capacities are set");
        BlockCache(Cache::with_options(
            options,
            MemoryWeight,
            FixedState::default(),
            DefaultLifecycle::default(),
        ))
    }

    pub(super) fn get(&self, table: TableId, address: Address) -> Option<Arc<Block>> {
        self.0.get(&(table, address.offset))
    }

    pub(super) fn insert(&self, table: TableId, address: Address, block: Arc<Block>) {
        self.0.insert((table, address.offset), block);
    }

    pub(super) fn resize(&self, bytes: u64) {
        // Each change rounds the cache's inner limits, so small ones are skipped.
        if self.0.capacity().abs_diff(bytes) > bytes / 32 {
            self.0.set_capacity(bytes);
        }
    }

    pub(super) fn clear(&self) {
        self.0.clear();
    }
}
