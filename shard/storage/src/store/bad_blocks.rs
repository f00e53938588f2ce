//! Bad blocks of table files: which shards have some, and the probes that notice when one can be read again.
//!
//! A block is bad from a read that fails until one that succeeds. It concerns each shard whose clips overlap its keys.

use std::collections::BTreeSet;
use std::time::Duration;

use super::record::is_gift;
use super::table::TableId;
use super::table::file::failed_reads::BlockId;
use super::{Shard, Store};
use crate::GroupId;

/// The pause between probes doubles up to this number of ticks.
const PAUSE_TICKS_MAX: u32 = 10;
/// A round of probes ends after this many failures, since each may take seconds.
const FAILURES_MAX: usize = 4;

impl Store {
    /// The shards in which reads have met a bad block, in order. Does not read the disk.
    #[doc(hidden)]
    pub fn bad_blocks(&self) -> BTreeSet<GroupId> {
        if !self.redb().files.folder.failed_reads.is_any() {
            return BTreeSet::new();
        }
        let snapshot = self.redb().snapshot();
        let groups = snapshot.states().map(|state| state.group);
        groups.filter(|group| !is_gift(*group) && snapshot.bad_block(*group).is_some()).collect()
    }
}

impl Shard {
    /// The description of a known bad block of this shard. Does not read the disk.
    #[doc(hidden)]
    pub fn bad_block(&self) -> Option<String> {
        let is_any = self.shared().store.redb().files.folder.failed_reads.is_any();
        is_any.then(|| self.shared().snapshot().bad_block(self.group()))?
    }

    /// True if a bad block explains a report of damage that arrives now. The block may have healed meanwhile.
    #[doc(hidden)]
    pub fn may_blame_block(&self) -> bool {
        let failed_reads = &self.shared().store.redb().files.folder.failed_reads;
        !self.is_damaged() && (self.bad_block().is_some() || failed_reads.has_just_forgotten())
    }
}

/// Reads the bad blocks of a store again from time to time. A store without a prober lets every read try.
pub struct BlockProber {
    store: Store,
    last: BlockId,
    pause_ticks: u32,
    waited_ticks: u32,
}

impl BlockProber {
    /// The interval at which [`BlockProber::tick`] must be called.
    pub const TICK: Duration = Duration::from_secs(1);

    /// A prober for `store`.
    pub fn new(store: Store) -> BlockProber {
        BlockProber { store, last: (TableId(0), 0), pause_ticks: 1, waited_ticks: 0 }
    }

    /// Probes blocks if that is due. May wait for the disk for seconds, so it needs a thread of its own.
    pub fn tick(&mut self) {
        let files = &self.store.redb().files;
        let failed_reads = &files.folder.failed_reads;
        failed_reads.tick();
        self.waited_ticks += 1;
        if failed_reads.is_any() && self.waited_ticks < self.pause_ticks {
            return;
        }
        let (mut failed, mut has_healed) = (BTreeSet::new(), false);
        while failed.len() < FAILURES_MAX
            && !self.store.redb().is_stopping()
            && let Some((id, block)) = failed_reads.next_after(self.last)
            && !failed.contains(&id)
        {
            self.last = id;
            let is_used = block.keys.as_ref().is_none_or(|keys| files.uses().overlaps(id.0, keys));
            match files.folder.held(id.0).filter(|_| is_used).map(|file| file.probe(block)) {
                None => failed_reads.forget(id),
                Some(true) => has_healed = true,
                Some(false) => _ = failed.insert(id),
            }
        }
        let backs_off = !failed.is_empty() && !has_healed;
        self.pause_ticks = if backs_off { PAUSE_TICKS_MAX.min(2 * self.pause_ticks) } else { 1 };
        self.waited_ticks = 0;
    }
}
