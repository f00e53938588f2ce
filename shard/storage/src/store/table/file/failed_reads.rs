//! The blocks of table files whose last read has failed. Nothing of this is stored.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use parking_lot::Mutex;

use super::layout::Address;
use crate::range::KeyRange;
use crate::store::table::TableId;

/// For so many ticks of the prober after a block is forgotten, a report of damage may still be about that block.
const REMEMBERED_TICKS: u32 = 10;

/// A file, and the offset of a block in it.
pub(crate) type BlockId = (TableId, u64);

/// A block that cannot be read, or fails its checksum.
#[derive(Clone, Debug)]
pub(crate) struct BadBlock {
    pub(super) address: Address,
    /// The keys that are reached through the block; `None` if no read needs it, so that a rewrite of the file mends it.
    pub(crate) keys: Option<KeyRange>,
    pub(crate) what: String,
    /// A probe has failed too. Reads then leave the disk to the probes, because a bad sector can take seconds.
    pub(super) is_confirmed: bool,
}

/// The bad blocks of a store. Without any, each question costs one atomic load.
#[derive(Default)]
pub(crate) struct FailedReads {
    blocks: Mutex<BTreeMap<BlockId, BadBlock>>,
    is_any: AtomicBool,
    remembered_ticks: AtomicU32,
}

impl FailedReads {
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(SeqCst)
    }

    pub(super) fn get(&self, id: BlockId) -> Option<BadBlock> {
        self.is_any().then(|| self.blocks.lock().get(&id).cloned())?
    }

    pub(super) fn note(&self, file: TableId, block: BadBlock) {
        let mut blocks = self.blocks.lock();
        blocks.insert((file, block.address.offset), block);
        self.is_any.store(true, SeqCst);
    }

    pub(crate) fn forget(&self, id: BlockId) {
        let mut blocks = self.blocks.lock();
        self.remembered_ticks.store(REMEMBERED_TICKS, SeqCst);
        blocks.remove(&id);
        self.is_any.store(!blocks.is_empty(), SeqCst);
    }

    /// True if a block was forgotten within the last seconds.
    pub(crate) fn has_just_forgotten(&self) -> bool {
        self.remembered_ticks.load(SeqCst) > 0
    }

    pub(crate) fn tick(&self) {
        let _ = self.remembered_ticks.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1));
    }

    /// True if `file` has any bad block.
    pub(crate) fn is_in(&self, file: TableId) -> bool {
        self.is_any() && self.blocks.lock().range((file, 0)..=(file, u64::MAX)).next().is_some()
    }

    /// The description of some block that hides keys of `clip` in `file`.
    pub(crate) fn first_in(&self, file: TableId, clip: &KeyRange) -> Option<String> {
        let blocks = self.blocks.lock();
        let mut own = blocks.range((file, 0)..=(file, u64::MAX)).map(|(_, block)| block);
        let hides = |block: &&BadBlock| block.keys.iter().any(|keys| keys.clip(clip).is_some());
        own.find(hides).map(|block| block.what.clone())
    }

    /// The disjoint parts of `clip` that bad blocks hide in `file`, in key order.
    pub(crate) fn keys_in(&self, file: TableId, clip: &KeyRange) -> Vec<KeyRange> {
        if !self.is_any() {
            return Vec::new();
        }
        let blocks = self.blocks.lock();
        let own = blocks.range((file, 0)..=(file, u64::MAX));
        KeyRange::joined(&Vec::from_iter(own.filter_map(|(_, it)| it.keys.as_ref()?.clip(clip))))
    }

    /// The block that follows `last`, or else the first.
    pub(crate) fn next_after(&self, last: BlockId) -> Option<(BlockId, BadBlock)> {
        let blocks = self.blocks.lock();
        let mut round = blocks.range((Excluded(last), Unbounded)).chain(blocks.iter());
        round.next().map(|(id, block)| (*id, block.clone()))
    }
}
