//! The memtables of one shard above redb, which all of its handles share.
//!
//! Only the writer ([`Shard`](super::Shard)) adds memtables, and only a checkpoint removes them, after a snapshot that
//! contains the frozen rows was published. So a reader that loads the stack first and the snapshot second finds every
//! row in at least one of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::core::StoreCore;
use super::memtable::Memtable;
use super::memtable::merged::MergedOwner;
use super::read::gaps::Gaps;
use super::record::ShardState;
use super::snapshot::ReadSnapshot;
use crate::GroupId;
use crate::pages;
use crate::range::KeyRange;

/// The memtables of a shard at one moment.
#[derive(Debug)]
pub(crate) struct Stack {
    pub(crate) active: Arc<Memtable>,
    /// Frozen memtables that may not be in a published snapshot yet, newest first.
    pub(crate) frozen: Vec<Arc<Memtable>>,
    /// The last memtable that was merged into redb, kept as a read cache if the memory limit
    /// allows.
    pub(crate) merged: Option<Arc<Memtable>>,
}

impl Stack {
    /// All memtables, newest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.frozen).chain(&self.merged)
    }

    /// The memtables from the newest to the oldest that is visible, and whether redb is visible
    /// below them.
    pub(crate) fn visible(&self) -> (impl Iterator<Item = &Arc<Memtable>>, bool) {
        let all = || std::iter::once(&self.active).chain(&self.frozen);
        let hides_older = all().position(|memtable| memtable.hides_older());
        (
            all().take(hides_older.map_or(usize::MAX, |hides_older| hides_older + 1)),
            hides_older.is_none(),
        )
    }
}

/// State that all handles of one shard share.
pub(crate) struct ShardShared {
    pub(crate) store: Arc<StoreCore>,
    pub(crate) group: GroupId,
    pub(crate) range: KeyRange,
    /// Generation of the rows that these handles read and write.
    pub(crate) generation: u64,
    /// Number of times that rows were deleted because they were handed over to another shard.
    pub(crate) evictions: AtomicU64,
    /// See [`Shard::set_pages_since`](super::Shard::set_pages_since); `u64::MAX` stands for `None`.
    pub(crate) pages_since: AtomicU64,
    pub(crate) gaps: Mutex<Gaps>,
    freezes: AtomicU64,
    stack: RwLock<Arc<Stack>>,
    /// After the rows were replaced or removed as a whole: the last snapshot that these memtables belong to.
    last_snapshot: RwLock<Option<Arc<ReadSnapshot>>>,
    /// Number of rows in redb as of the last checkpoint.
    redb_rows: AtomicU64,
    row_shares: Shares,
    /// As `row_shares`, without the pages of collections.
    key_shares: Shares,
}

/// From the last checkpoint, in permille: the share of puts whose key was new to redb, and the
/// share of deletes whose key was in redb.
struct Shares {
    new_puts: AtomicU32,
    hit_deletes: AtomicU32,
}

impl Shares {
    /// Until the first checkpoint all puts are new, and all deletions match a row.
    fn new() -> Shares {
        Shares { new_puts: AtomicU32::new(1000), hit_deletes: AtomicU32::new(1000) }
    }

    fn update(&self, tally: MergeTally) {
        let permille = |part: u64, of: u64| (part * 1000).checked_div(of);
        if let Some(permille) = permille(tally.puts_new, tally.puts) {
            self.new_puts.store(permille as u32, Ordering::Relaxed);
        }
        if let Some(permille) = permille(tally.deletes_hit, tally.deletes) {
            self.hit_deletes.store(permille as u32, Ordering::Relaxed);
        }
    }
}

impl ShardShared {
    /// See [`Shard::store_memtable_bytes`](crate::store::Shard::store_memtable_bytes).
    pub(crate) fn store_memtable_bytes(&self) -> u64 {
        let store = &self.store;
        let gauges = &store.metrics().memtables;
        let [unmerged, merged] = [&gauges.unmerged_bytes, &gauges.merged_bytes]
            .map(|it| u64::try_from(it.get()).unwrap_or(0));
        unmerged + merged.saturating_sub(store.redb().options().merged_bytes_max)
    }

    /// Creates the shared state of a shard with the record `state`, and `active` as its only
    /// memtable.
    pub(crate) fn new(
        store: Arc<StoreCore>,
        range: KeyRange,
        state: &ShardState,
        active: Arc<Memtable>,
    ) -> ShardShared {
        let generation = store.redb().snapshot().generation(state.group);
        let stack = Stack { active, frozen: Vec::new(), merged: None };
        ShardShared {
            store,
            group: state.group,
            range,
            generation,
            evictions: AtomicU64::new(0),
            pages_since: AtomicU64::new(0),
            stack: RwLock::new(Arc::new(stack)),
            last_snapshot: RwLock::default(),
            redb_rows: AtomicU64::new(state.rows),
            row_shares: Shares::new(),
            key_shares: Shares::new(),
            gaps: Mutex::new(Gaps::new(state.version)),
            freezes: AtomicU64::new(0),
        }
    }

    /// The number of memtables that were frozen so far.
    pub(crate) fn freezes(&self) -> u64 {
        self.freezes.load(Ordering::SeqCst)
    }

    /// Counts a frozen memtable, before its checkpoint can begin.
    pub(crate) fn note_freeze(&self) {
        self.freezes.fetch_add(1, Ordering::SeqCst);
    }

    /// False if no row of the shard can be a collection page. A reader must pin its rows before it
    /// calls this.
    pub(crate) fn allows_pages(&self) -> bool {
        self.pages_since.load(Ordering::SeqCst) != u64::MAX
    }

    /// Returns the key under which the row of a client key, an alias or a page name is stored.
    #[inline]
    pub(crate) fn stored<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        match pages::has_marker(key) {
            false => key,
            true if self.allows_pages() => pages::stored(key),
            true => pages::unaliased(key),
        }
    }

    /// Replaces the stack with the result of `change`. For the shard's writer.
    pub(crate) fn replace(&self, change: impl FnOnce(&Stack) -> Stack) {
        let mut stack = self.stack.write();
        *stack = Arc::new(change(&stack));
    }

    /// The current memtables. Must be loaded before the snapshot.
    pub(crate) fn stack(&self) -> Arc<Stack> {
        self.stack.read().clone()
    }

    /// Removes a merged memtable from the frozen memtables. A snapshot with its rows must already
    /// be published.
    pub(crate) fn retire(self: &Arc<Self>, memtable: &Arc<Memtable>) {
        let mut stack = self.stack.write();
        let frozen: Vec<_> =
            stack.frozen.iter().filter(|frozen| !Arc::ptr_eq(frozen, memtable)).cloned().collect();
        assert_eq!(frozen.len() + 1, stack.frozen.len(), "a memtable is retired once");
        // The memtable merged now may overwrite rows of the previously merged memtable, which is
        // therefore dropped. An empty memtable overwrites nothing.
        let merged = match memtable.is_empty() {
            true => stack.merged.clone(),
            false => Some(memtable.clone()),
        };
        *stack = Arc::new(Stack { active: stack.active.clone(), frozen, merged });
        drop(stack);
        self.store.metrics().frozen_memtables.dec();
        memtable.set_merged();
        if !memtable.is_empty() {
            self.store.merged().keep(self.clone(), memtable);
        }
    }

    /// The snapshot of redb that belongs to these memtables: the newest, or the last of their
    /// generation.
    pub(crate) fn snapshot(&self) -> Arc<ReadSnapshot> {
        let newest = self.store.redb().snapshot();
        if newest.generation(self.group) == self.generation {
            return newest;
        }
        self.last_snapshot.read().clone().expect("it is kept before a newer one is published")
    }

    /// Keeps `snapshot` for the readers of this shard's handles, because the shard's rows are about
    /// to be replaced or removed as a whole.
    pub(crate) fn keep_snapshot(&self, snapshot: Arc<ReadSnapshot>) {
        *self.last_snapshot.write() = Some(snapshot.only(self.group));
    }

    /// Updates the estimates after a checkpoint of the `merged` memtables, which has left `rows` in
    /// redb. Reads from the disk if the shard has pages.
    pub(crate) fn update_estimates(&self, rows: u64, tally: MergeTally, merged: &[&Memtable]) {
        let counted = self.store.key_counts().get(self.group, self.generation);
        let mut before = counted.unwrap_or(self.redb_rows.load(Ordering::Relaxed));
        let (mut puts, mut deletes, mut has_pages) = (0_u64, 0_u64, counted.is_some());
        for memtable in merged {
            if memtable.hides_older() {
                (before, puts, deletes) = (0, 0, 0);
            }
            let of_keys = memtable.client_key_counts();
            has_pages |= of_keys != memtable.key_counts();
            (puts, deletes) = (puts + of_keys.0, deletes + of_keys.1);
        }
        let recount = || self.store.key_counts().refresh(self.store.redb(), self.group);
        let key_tally = has_pages.then(recount).flatten().map(|after| {
            // The highest shares that explain the change. If none does, a range was deleted.
            let puts_new = (after + deletes).checked_sub(before).unwrap_or(puts).min(puts);
            let deletes_hit = (before + puts_new).saturating_sub(after).min(deletes);
            MergeTally { puts, puts_new, deletes, deletes_hit }
        });
        self.redb_rows.store(rows, Ordering::Relaxed);
        self.row_shares.update(tally);
        self.key_shares.update(key_tally.unwrap_or(tally));
    }

    /// See [`Shard::keys_estimate`](super::Shard::keys_estimate).
    pub(crate) fn keys_estimate(&self) -> u64 {
        if !self.allows_pages() {
            return self.rows_estimate();
        }
        let counted = self.store.key_counts().get(self.group, self.generation);
        let stored = counted.unwrap_or(self.redb_rows.load(Ordering::Relaxed));
        self.estimate(stored, &self.key_shares, Memtable::client_key_counts)
    }

    /// See [`Shard::rows_estimate`](super::Shard::rows_estimate).
    pub(crate) fn rows_estimate(&self) -> u64 {
        self.estimate(
            self.redb_rows.load(Ordering::Relaxed),
            &self.row_shares,
            Memtable::key_counts,
        )
    }

    /// Adjusts the number `stored` in redb by the `counts` of puts and deletes in the memtables.
    fn estimate(&self, stored: u64, shares: &Shares, counts: fn(&Memtable) -> (u64, u64)) -> u64 {
        let stack = self.stack();
        let (memtables, redb_visible) = stack.visible();
        let redb_rows = if redb_visible { stored } else { 0 };
        let (new_permille, hit_permille) = match redb_rows {
            0 => (1000, 0),
            _ => (
                u64::from(shares.new_puts.load(Ordering::Relaxed)),
                u64::from(shares.hit_deletes.load(Ordering::Relaxed)),
            ),
        };
        let (mut more, mut fewer) = (0, 0);
        for memtable in memtables {
            let (puts, deletes) = counts(memtable);
            more += puts * new_permille / 1000;
            fewer += deletes * hit_permille / 1000;
        }
        (redb_rows + more).saturating_sub(fewer)
    }
}

impl MergedOwner for ShardShared {
    fn group(&self) -> GroupId {
        self.group
    }

    fn keeps(&self, memtable: &Arc<Memtable>) -> bool {
        self.stack().merged.as_ref().is_some_and(|merged| Arc::ptr_eq(merged, memtable))
    }

    fn forget_merged(&self, memtable: &Arc<Memtable>) {
        let mut stack = self.stack.write();
        if stack.merged.as_ref().is_some_and(|merged| Arc::ptr_eq(merged, memtable)) {
            let Stack { active, frozen, .. } = &**stack;
            *stack =
                Arc::new(Stack { active: active.clone(), frozen: frozen.clone(), merged: None });
        }
    }
}

impl Drop for ShardShared {
    fn drop(&mut self) {
        // Uncount memtables that were frozen and never merged, because the shard was replaced or
        // the node stops.
        let frozen = self.stack.get_mut().frozen.len();
        self.store.metrics().frozen_memtables.sub(frozen as i64);
    }
}

/// Counts of the puts and deletes that a checkpoint merged, and of how many puts were new and how
/// many deletes found a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MergeTally {
    pub(crate) puts: u64,
    pub(crate) puts_new: u64,
    pub(crate) deletes: u64,
    pub(crate) deletes_hit: u64,
}
