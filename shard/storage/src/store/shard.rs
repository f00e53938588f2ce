//! One shard in the store: its stack of memtables above redb, and the handles to it.
//!
//! [`Shard`] is the writer: exactly one per shard, owned by the lane of the shard's replica.
//! [`ShardReader`] is for all other threads and creates [`View`]s. The stack (the active memtable
//! and the frozen ones below it) is replaced as a whole; a reader keeps the stack that it has
//! loaded.
//!
//! Invariants:
//!
//! * Only the writer adds to the stack. Only a checkpoint removes from it, after a snapshot that
//!   contains the frozen rows was published. So a reader that loads the stack first and the
//!   snapshot second finds every row in at least one of them.
//! * Every command has a version of its own, which is never reused.
//!
//! A merged memtable may stay readable between the frozen memtables and redb. It caches rows of
//! redb for faster reads, and newer memtables hide it as they hide redb.
//!
//! What is absent: when to freeze. The layer above decides that, from the log, the memory budget
//! and the clock.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::core::StoreCore;
use super::memtable::Memtable;
use super::read::view::View;
use super::record::{ShardState, gift_number};
use super::row::{Lookup, RowChange};
use super::stack::{ShardShared, Stack};
use crate::GroupId;
use crate::pages;
use crate::range::KeyRange;

/// The writer of one shard.
pub struct Shard {
    shared: Arc<ShardShared>,
    active: Arc<Memtable>,
    meta: Bytes,
}

impl Shard {
    pub(crate) fn new(store: Arc<StoreCore>, range: KeyRange, state: &ShardState) -> Shard {
        let gauges = store.metrics().memtables.clone();
        let active = Arc::new(Memtable::new(state.version, gauges));
        let shared = Arc::new(ShardShared::new(store, range, state, active.clone()));
        Shard { shared, active, meta: state.meta.clone() }
    }

    /// The shard's group.
    pub fn group(&self) -> GroupId {
        self.shared.group
    }

    /// The keys that the shard owns.
    pub fn range(&self) -> &KeyRange {
        &self.shared.range
    }

    /// Announces that rows which were handed over to another shard are about to be deleted here:
    /// see [`View::has_lost_keys`].
    pub fn note_eviction(&self) {
        self.shared.evictions.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
    }

    pub(crate) fn shared(&self) -> &Arc<ShardShared> {
        &self.shared
    }

    /// The shard's latest opaque metadata: from creation, from the record on opening, or from
    /// [`Shard::freeze`].
    pub fn meta(&self) -> &Bytes {
        &self.meta
    }

    /// Generation of the rows: grows when an import replaces them as a whole, and when the shard is
    /// removed.
    pub fn generation(&self) -> u64 {
        self.shared.generation
    }

    /// Declares that no row up to `version` is a collection [page](crate::pages). With `None` no
    /// row is a page, as in releases without collections: every key is then stored, scanned and
    /// deleted unchanged. A new handle begins with `Some(0)`.
    pub fn set_pages_since(&mut self, version: Option<u64>) {
        let version = version.unwrap_or(u64::MAX);
        self.shared.pages_since.store(version, std::sync::atomic::Ordering::SeqCst);
    }

    /// Returns the key under which the row of a client key, an alias or a page name is stored.
    pub fn stored_key<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        self.shared.stored(key)
    }

    /// Like [`KeyRange::contains`], but a shard that allows no collection pages treats no key as a
    /// page name.
    pub fn is_within(&self, key: &[u8], range: &KeyRange) -> bool {
        match pages::is_name(key) && !self.shared.allows_pages() {
            true => range.encloses(key),
            false => range.contains(key),
        }
    }

    /// Looks up `key` in memory. Never reads the disk.
    pub fn lookup(&self, key: &[u8]) -> Lookup {
        let key = self.shared.stored(key);
        let active = self.active.get(key);
        if active != Lookup::Below {
            return active;
        }
        let stack = self.shared.stack();
        let mut older = stack.frozen.iter().chain(&stack.merged).map(|memtable| memtable.get(key));
        older.find(|found| *found != Lookup::Below).unwrap_or(Lookup::Below)
    }

    /// Applies the changes of one command, in order and atomically for readers. Returns the version
    /// of the command, which is above the versions of all rows. A command without changes gets a
    /// version too.
    ///
    /// A command that only deletes the whole range of the shard is applied as [`Shard::clear`].
    /// Other range deletions do not delete collection [pages](crate::pages).
    ///
    /// # Panics
    ///
    /// If a key lies outside the shard's range: the caller must check that before it applies.
    pub fn apply(&mut self, changes: Vec<RowChange>) -> u64 {
        self.apply_above(0, changes)
    }

    /// Like [`Shard::apply`], but with a version above `floor`. For keys that are handed over from
    /// a shard whose version counter has reached `floor`.
    pub fn apply_above(&mut self, floor: u64, mut changes: Vec<RowChange>) -> u64 {
        if let [RowChange::DeleteRange(range)] = &changes[..]
            && range.covers(&self.shared.range)
            && floor <= self.version()
        {
            return self.clear();
        }
        let mut version = self.version().max(floor);
        for change in &changes {
            if let RowChange::Restore { row, .. } = change {
                version = version.max(row.version);
            }
            if let RowChange::Put { key, .. }
            | RowChange::Restore { key, .. }
            | RowChange::Delete { key } = change
            {
                assert!(
                    self.is_within(key, &self.shared.range),
                    "a key outside of {:?} reached shard {}",
                    self.shared.range,
                    self.shared.group
                );
            }
        }
        version += 1;
        place_pages(&self.shared, &mut changes);
        self.shared.gaps.lock().cut(version, &changes);
        self.active.apply(version, &changes);
        version
    }

    /// Prefetches the memory that writes of `keys` will touch. Changes nothing; useful before
    /// several writes.
    pub fn anticipate(&self, keys: &[Bytes]) {
        self.active.anticipate(keys);
    }

    /// Deletes all rows of the shard and returns the version of that command. The cost does not
    /// depend on the number of rows: the next checkpoint records an empty shard and drops its old
    /// tables.
    pub fn clear(&mut self) -> u64 {
        let version = self.version() + 1;
        let empty = Arc::new(Memtable::emptying(version, &self.active));
        let emptied = std::mem::replace(&mut self.active, empty);
        self.shared.replace(|stack| {
            debug_assert!(
                Arc::ptr_eq(&stack.active, &emptied),
                "only the writer changes the active"
            );
            // Frozen memtables stay: their checkpoint is in progress and records their applied index.
            let frozen = stack.frozen.clone();
            Stack { active: self.active.clone(), frozen, merged: None }
        });
        version
    }

    /// The shard as it is now, for reading.
    pub fn view(&self) -> View {
        View::load(&self.shared)
    }

    /// A handle that creates views and can be sent to other threads.
    pub fn reader(&self) -> ShardReader {
        ShardReader { shared: self.shared.clone() }
    }

    /// Freezes the active memtable for the checkpointer. `applied`: index and term of the last
    /// command applied. `meta` is recorded with it and returned on opening. Rows that are expired
    /// at `now_ms`, the timestamp of that command, are not written to disk: timestamps only grow,
    /// so no later reader could see them.
    ///
    /// A shard without changes is frozen too, to advance its applied index. At most two memtables
    /// of a shard should be frozen at a time ([`Shard::frozen_count`]), because each adds to the
    /// cost of reads. Frozen memtables must reach the checkpointer in the order in which they were
    /// frozen.
    pub fn freeze(&mut self, applied: (u64, u64), meta: Bytes, now_ms: u64) -> Frozen {
        let version = self.version();
        let gauges = self.shared.store.metrics().memtables.clone();
        let empty = Arc::new(Memtable::new(version, gauges));
        let memtable = std::mem::replace(&mut self.active, empty);
        self.shared.replace(|stack| {
            let frozen = std::iter::once(&memtable).chain(&stack.frozen).cloned().collect();
            self.shared.store.metrics().frozen_memtables.inc();
            Stack { active: self.active.clone(), frozen, merged: stack.merged.clone() }
        });
        self.shared.note_freeze();
        self.meta = meta.clone();
        Frozen {
            shared: self.shared.clone(),
            memtable,
            applied,
            version,
            now_ms,
            meta,
            gift: None,
            lost: Vec::new(),
        }
    }

    /// Lets the store write the changes of large shards as LSM levels. Earlier releases cannot read
    /// its file from then on: call this only once a downgrade is no longer possible.
    pub fn use_levels(&self) {
        self.shared.store.redb().use_levels();
    }

    /// See [`Store::use_table_files`](super::Store::use_table_files).
    #[doc(hidden)]
    pub fn use_table_files(&self) {
        self.shared.store.redb().allow_files();
    }

    /// See [`Store::record_expiries`](super::Store::record_expiries).
    #[doc(hidden)]
    pub fn record_expiries(&self) {
        self.shared
            .store
            .redb()
            .files
            .records_expiries
            .store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Lets the store record the peak of live bytes in its file, so that the reusable space inside
    /// the file is known after a restart. Earlier releases would not keep the value up to date:
    /// call this only once a downgrade is no longer possible.
    pub fn record_peak(&self) {
        self.shared.store.redb().record_peak();
    }

    /// True if the rows in redb are known to be damaged: memtables of this shard are never merged, until an
    /// import replaces its rows. Costs one atomic load without damage.
    pub fn is_damaged(&self) -> bool {
        let health = self.shared.store.redb().health();
        health.damage(self.shared.group, self.shared.generation).is_some()
    }

    /// Number of memtables that are frozen and not yet merged into redb.
    pub fn frozen_count(&self) -> usize {
        self.shared.stack().frozen.len()
    }

    /// Memory held by all memtables of the shard that are not in redb yet.
    pub fn memory_bytes(&self) -> u64 {
        let stack = self.shared.stack();
        stack.frozen.iter().chain([&stack.active]).map(|memtable| memtable.memory_bytes()).sum()
    }

    /// Memory held by the memtables of all shards of the store, including those that only views keep alive. The allowance
    /// of the read cache is left out.
    pub fn store_memtable_bytes(&self) -> u64 {
        self.shared.store_memtable_bytes()
    }

    /// Memory held by the active memtable: what a freeze would hand to the checkpointer.
    pub fn active_bytes(&self) -> u64 {
        self.active.memory_bytes()
    }

    /// Estimated number of rows, including the pages of collections. Cheap; exact if all rows are in
    /// redb or none is. Assumes the same share of new keys among puts as in the last checkpoint.
    pub fn rows_estimate(&self) -> u64 {
        self.shared.rows_estimate()
    }

    /// A handle through which other threads read [`Shard::keys_estimate`].
    pub fn keys_gauge(&self) -> KeysGauge {
        KeysGauge(Arc::downgrade(&self.shared))
    }

    /// As [`Shard::rows_estimate`], without the pages of collections. Just after the store was
    /// opened they are included, until the checkpoint thread has counted them.
    pub fn keys_estimate(&self) -> u64 {
        self.shared.keys_estimate()
    }

    /// Estimated mean length of key and value of a row; 0 without rows. Cheap.
    pub fn row_bytes_estimate(&self) -> u64 {
        let stack = self.shared.stack();
        let (memtables, is_redb_visible) = stack.visible();
        let snapshot = self.shared.store.redb().snapshot();
        let stored = snapshot.state(self.group()).filter(|_| is_redb_visible);
        let all = memtables.map(|memtable| memtable.put_totals());
        let all = all.chain(stored.map(|state| (state.rows, state.bytes)));
        let (rows, bytes) = all.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1));
        bytes.checked_div(rows).unwrap_or(0)
    }

    /// Version of the last command.
    pub fn version(&self) -> u64 {
        self.active.version()
    }
}

/// The current [`Shard::keys_estimate`] of a shard. It keeps neither the shard nor the store open.
#[derive(Clone, Debug, Default)]
pub struct KeysGauge(Weak<ShardShared>);

impl KeysGauge {
    /// The estimate; 0 if the shard is closed.
    pub fn get(&self) -> u64 {
        self.0.upgrade().map_or(0, |shard| shard.keys_estimate())
    }
}

/// A handle to a shard for readers on any thread.
#[derive(Clone)]
pub struct ShardReader {
    shared: Arc<ShardShared>,
}

impl ShardReader {
    /// The shard as it is now.
    pub fn view(&self) -> View {
        View::load(&self.shared)
    }

    /// See [`Shard::lookup`].
    pub fn lookup(&self, key: &[u8]) -> Lookup {
        let (key, stack) = (self.shared.stored(key), self.shared.stack());
        let all = std::iter::once(&stack.active).chain(&stack.frozen).chain(&stack.merged);
        all.map(|it| it.get(key)).find(|found| *found != Lookup::Below).unwrap_or(Lookup::Below)
    }

    /// See [`Shard::keys_estimate`].
    pub fn keys_estimate(&self) -> u64 {
        self.shared.keys_estimate()
    }
}

/// A frozen memtable that waits for its checkpoint.
pub struct Frozen {
    pub(crate) shared: Arc<ShardShared>,
    pub(crate) memtable: Arc<Memtable>,
    pub(crate) applied: (u64, u64),
    pub(crate) version: u64,
    /// Rows that are expired at this time are not written to redb.
    pub(crate) now_ms: u64,
    /// Opaque metadata that is stored in the shard's record, together with the rows.
    pub(crate) meta: Bytes,
    /// The number of the gift that the checkpoint of this memtable writes.
    pub(crate) gift: Option<GroupId>,
    /// The blocks that its checkpoint gives up.
    pub(crate) lost: Vec<super::LostBlock>,
}

impl Frozen {
    /// The shard's group.
    pub fn group(&self) -> GroupId {
        self.shared.group
    }

    /// Index and term of the last command in the memtable.
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Makes this memtable the source of a [gift](super::Store::gift) for `taker`. It is merged
    /// before other work and without newer memtables, and the same commit writes the gift, which
    /// replaces any earlier one for `taker`. There is no gift if the shard is damaged, or if its
    /// rows are replaced or removed first.
    ///
    /// Earlier releases cannot read a file with gifts or shared tables: call this only once a
    /// downgrade is no longer possible. Implies [`Shard::use_levels`].
    pub fn give_to(&mut self, taker: GroupId) {
        self.shared.store.redb().use_levels();
        self.gift = Some(gift_number(taker));
    }

    /// Undoes [`Frozen::give_to`], if it was called for `taker`.
    pub fn cancel_gift(&mut self, taker: GroupId) {
        self.gift.take_if(|gift| *gift == gift_number(taker));
    }

    /// True if an import has replaced the rows that this memtable belongs to.
    pub(crate) fn is_stale(&self) -> bool {
        self.shared.store.redb().snapshot().generation(self.group()) != self.shared.generation
    }
}

/// Replaces page names and aliases in `changes` with stored keys, and excludes the collection pages
/// from range deletions.
fn place_pages(shard: &ShardShared, changes: &mut Vec<RowChange>) {
    let mut at = 0;
    while let Some(change) = changes.get_mut(at) {
        at += 1;
        if let RowChange::Restore { key, row } = change
            && pages::is_name(key)
            && shard.allows_pages()
        {
            // A restored page keeps the version that another shard gave it, so lower `pages_since`
            // below that version.
            let below = row.version.saturating_sub(1);
            shard.pages_since.fetch_min(below, std::sync::atomic::Ordering::SeqCst);
        }
        match change {
            RowChange::Put { key, .. }
            | RowChange::Restore { key, .. }
            | RowChange::Delete { key } => {
                if pages::has_marker(key) {
                    *key = key.slice_ref(shard.stored(key));
                }
            }
            RowChange::DeleteRange(range) => {
                let Some(parts) = pages::around(range).filter(|_| shard.allows_pages()) else {
                    continue;
                };
                at -= 1;
                changes.splice(at..=at, parts.into_iter().flatten().map(RowChange::DeleteRange));
            }
        }
    }
}
