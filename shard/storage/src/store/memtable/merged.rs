//! A read cache of memtables that are already merged into redb, and its memory limit.
//!
//! The latest writes are often read next. After a checkpoint, reads from redb would cost a descent
//! through a tree and, if the page is not cached, a disk read. So the memtable that a shard merged
//! last stays readable until the next one is merged.
//!
//! Invariants:
//!
//! * A merged memtable is a subset of the newest state of redb: only the next checkpoint of its
//!   shard changes the rows in redb, and removes the memtable in the same step that publishes them.
//! * The total memory of merged memtables stays below a limit: the one that was merged first is
//!   evicted first.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Memtable;
use crate::GroupId;

/// A shard that keeps a merged memtable on its stack as a read cache.
pub(crate) trait MergedOwner: Send + Sync {
    fn group(&self) -> GroupId;

    /// True if `memtable` is still readable.
    fn keeps(&self, memtable: &Arc<Memtable>) -> bool;

    /// Drops a merged memtable to free its memory.
    fn forget_merged(&self, memtable: &Arc<Memtable>);
}

/// The merged memtables of all shards.
pub(crate) struct MergedMemtables {
    bytes_max: u64,
    /// The cached memtables with their shards, oldest first. May contain memtables that are already
    /// dropped.
    queue: Mutex<VecDeque<(Weak<dyn MergedOwner>, Weak<Memtable>)>>,
}

impl MergedMemtables {
    pub(crate) fn new(bytes_max: u64) -> MergedMemtables {
        MergedMemtables { bytes_max, queue: Mutex::default() }
    }

    /// Adds `memtable`, which is on the stack of `shard`, to the cache. Call
    /// [`MergedMemtables::trim`] next.
    pub(crate) fn keep(&self, shard: Arc<dyn MergedOwner>, memtable: &Arc<Memtable>) {
        self.queue.lock().push_back((Arc::downgrade(&shard), Arc::downgrade(memtable)));
    }

    /// Evicts the oldest merged memtables until the rest is within the memory limit.
    pub(crate) fn trim(&self) {
        let mut queue = self.queue.lock();
        queue.retain(|(shard, memtable)| {
            let memtable = memtable.upgrade();
            memtable.zip(shard.upgrade()).is_some_and(|(memtable, shard)| shard.keeps(&memtable))
        });
        let sizes = queue
            .iter()
            .map(|(_, memtable)| memtable.upgrade().map_or(0, |memtable| memtable.memory_bytes()));
        let mut bytes: u64 = sizes.sum();
        while bytes > self.bytes_max {
            let Some((shard, memtable)) = queue.pop_front() else { break };
            let (Some(shard), Some(memtable)) = (shard.upgrade(), memtable.upgrade()) else {
                continue;
            };
            bytes -= memtable.memory_bytes();
            shard.forget_merged(&memtable);
        }
    }

    /// Evicts all merged memtables.
    pub(crate) fn clear(&self) {
        self.free(|_| true);
    }

    /// Evicts the merged memtables of a shard that was removed.
    pub(crate) fn release(&self, group: GroupId) {
        self.free(|shard| shard.group() == group);
    }

    fn free(&self, is_chosen: impl Fn(&dyn MergedOwner) -> bool) {
        self.queue.lock().retain(|(shard, memtable)| {
            let Some((shard, memtable)) = shard.upgrade().zip(memtable.upgrade()) else {
                return false;
            };
            let is_chosen = is_chosen(&*shard);
            if is_chosen {
                shard.forget_merged(&memtable);
            }
            !is_chosen
        });
    }
}
