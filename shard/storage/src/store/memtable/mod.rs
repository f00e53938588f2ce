//! A memtable: the newest rows of one shard, in memory, above redb.
//!
//! There is one writer (the lane of the shard's replica) and many readers (the lane itself and the
//! read pool). The rows are in a map ([`KeyMap`]) behind one lock; the lock is held for one
//! command, one lookup or one chunk of a scan, never during a read from redb.
//!
//! Invariants:
//!
//! * All changes of a command are applied under one acquisition of the write lock: no reader sees
//!   half a command.
//! * Versions only grow. A scan pins the current version; while it does, the cell of each key that
//!   was newest at that version is kept. Cells without a pin are overwritten in place.
//! * Pins are taken under the read lock, so that a writer holding the write lock sees every pin
//!   that could need the cell that it is about to overwrite.
//! * A frozen memtable never changes again, except that a scan may sort its new keys.
//!
//! Range deletions are stored separately, as ranges ([`Tombstones`]), and hide every older cell. A
//! scan takes a copy-on-write snapshot of them together with its pin, so they need no history.
//!
//! What is absent: redb, files, the other memtables of the shard.
//!
//! * `key`, `key_map`: keys, and the map from keys to cells.
//! * `tombstones`: deleted ranges.
//! * `merged`: memtables that stay readable after their checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{
    Mutex, Once, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard,
};

use self::key::{Key, detached, detached_into};
use self::key_map::{Entry, KeyMap, KeyOrder};
use self::tombstones::Tombstones;
use crate::page_names::MARKER;
use crate::store::metrics::MemtableGauges;
use crate::store::row::{self, Lookup, Row, RowChange, Stored};

mod hash_index;
pub(super) mod key;
pub(super) mod key_map;
pub(super) mod merged;
pub(super) mod tombstones;

/// Memory of a key beyond its bytes and cells: its entries in the ordered tree and in the hash
/// table, and the space for an inline key.
const KEY_OVERHEAD_BYTES: u64 = 112;
/// Memory of a cell beyond its value: the cell and the allocation of the value.
const CELL_OVERHEAD_BYTES: u64 = 96;

/// Batch size of prefetching: this many keys are looked up before their values are read.
const ANTICIPATED_KEYS: usize = 64;

/// Up to this many pinned versions are cheap to search at each write.
const FEW_PINS: usize = 8;

/// The number of pins of each pinned version.
type PinCounts = BTreeMap<u64, usize>;

/// The state of a key at one version.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    /// Version of the command that wrote the cell; orders the cells of a shard.
    pub(crate) version: u64,
    /// `None`: the key was deleted.
    pub(crate) content: Option<Content>,
}

/// A row in a memtable. The expiry is a number and a flag, because an `Option` would take eight
/// bytes more.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    /// The row's version: that of the cell or, for a restored row, the version in its backup.
    version: u64,
    expires_at_ms: u64,
    expires: bool,
    flags: u8,
    pub(crate) value: Bytes,
}

/// A cell must stay small: it is most of the memory of a small row.
const _: () = assert!(size_of::<Cell>() <= 64);

impl Content {
    fn new(row: Row) -> Content {
        let Row { version, flags, expires_at_ms, value } = row;
        let expires = expires_at_ms.is_some();
        let expires_at_ms = expires_at_ms.unwrap_or_default();
        Content { version, expires_at_ms, expires, flags, value }
    }

    fn expires_at_ms(&self) -> Option<u64> {
        self.expires.then_some(self.expires_at_ms)
    }
}

impl Cell {
    /// The row, or `None` for a deleted key.
    pub(crate) fn to_row(&self) -> Option<Row> {
        let content = self.content.as_ref()?;
        Some(Row {
            version: content.version,
            flags: content.flags,
            expires_at_ms: content.expires_at_ms(),
            value: content.value.clone(),
        })
    }

    /// The row, or `None` for a deleted key or a row that is expired at `now_ms`.
    pub(crate) fn row_at(&self, now_ms: u64) -> Option<Stored<'_>> {
        let content @ Content { version, flags, value, .. } = self.content.as_ref()?;
        let row = Stored {
            version: *version,
            flags: *flags,
            expires_at_ms: content.expires_at_ms(),
            value,
        };
        (!row::is_expired(row.expires_at_ms, now_ms)).then_some(row)
    }

    fn memory_bytes(&self) -> u64 {
        let value_bytes = self.content.as_ref().map_or(0, |content| content.value.len());
        CELL_OVERHEAD_BYTES + value_bytes as u64
    }
}

/// The newest state of a key, and older ones that scans need.
#[derive(Debug)]
struct KeyHistory {
    newest: Cell,
    /// Overwritten cells that a pin needs or has needed, oldest first. Nearly always empty.
    older: Vec<Cell>,
}

impl KeyHistory {
    /// The cell that was newest at `version`.
    fn at(&self, version: u64) -> Option<&Cell> {
        if self.newest.version <= version {
            return Some(&self.newest);
        }
        self.older[..self.older.partition_point(|cell| cell.version <= version)].last()
    }

    /// Replaces the newest cell, which is kept if one of `pins` needs it. Returns the memory of the cells that were dropped.
    fn overwrite(&mut self, mut cell: Cell, pins: &PinCounts) -> u64 {
        let is_needed = pins.last_key_value().is_some_and(|(pin, _)| *pin >= self.newest.version);
        let mut freed = if is_needed { 0 } else { self.newest.memory_bytes() };
        // A long history is pruned only before it has to grow, so that a write costs the same under any number of pins.
        let count = self.older.len();
        if count > 0 && (count.min(pins.len()) <= FEW_PINS || count == self.older.capacity()) {
            freed += self.prune(pins);
        }
        if let Some(content) = &mut cell.content {
            let old = self.newest.content.as_mut().filter(|_| !is_needed);
            let buffer = old.map(|old| std::mem::take(&mut old.value)).unwrap_or_default();
            content.value = detached_into(buffer, &content.value);
        }
        let previous = std::mem::replace(&mut self.newest, cell);
        if is_needed {
            self.older.push(previous);
        }
        freed
    }

    /// Drops the older cells that none of `pins` needs, and returns their memory.
    fn prune(&mut self, pins: &PinCounts) -> u64 {
        let (mut kept, mut freed) = (0, 0);
        for at in 0..self.older.len() {
            let next = self.older.get(at + 1).unwrap_or(&self.newest).version;
            if pins.range(self.older[at].version..next).next().is_some() {
                self.older.swap(kept, at);
                kept += 1;
            } else {
                freed += self.older[at].memory_bytes();
            }
        }
        self.older.truncate(kept);
        self.older.reserve(kept);
        freed
    }
}

/// The content of a memtable, behind its lock.
#[derive(Debug, Default)]
pub(crate) struct MemtableData {
    rows: KeyMap<KeyHistory>,
    /// The range tombstones. Shared with scans, and copied on write while a scan holds them.
    tombstones: Arc<Tombstones>,
    /// Number of keys whose newest cell is a row.
    puts: u64,
    /// Number of keys whose newest cell is a tombstone.
    deletes: u64,
    /// How many of the `puts` and `deletes` are of collection pages.
    page_puts: u64,
    page_deletes: u64,
    /// The earliest expiry of all rows that were written, also of overwritten ones.
    earliest_expiry_ms: Option<u64>,
    bytes: u64,
}

impl MemtableData {
    /// Makes `cell` the newest of `key`. Its value is copied.
    fn write(&mut self, key: &Bytes, mut cell: Cell, pins: &PinCounts) {
        let is_put = cell.content.is_some();
        if let Some(at_ms) = cell.content.as_ref().and_then(Content::expires_at_ms) {
            self.earliest_expiry_ms =
                Some(self.earliest_expiry_ms.map_or(at_ms, |it| it.min(at_ms)));
        }
        let pages = u64::from(key.starts_with(MARKER));
        match self.rows.entry(key) {
            Entry::Vacant(vacant) => {
                if let Some(content) = &mut cell.content {
                    content.value = detached(&content.value);
                }
                self.bytes += KEY_OVERHEAD_BYTES + key.len() as u64 + cell.memory_bytes();
                vacant.insert(key, KeyHistory { newest: cell, older: Vec::new() });
            }
            Entry::Occupied(history) => {
                match history.newest.content {
                    Some(_) => {
                        self.puts -= 1;
                        self.page_puts -= pages;
                    }
                    None => {
                        self.deletes -= 1;
                        self.page_deletes -= pages;
                    }
                }
                self.bytes += cell.memory_bytes();
                self.bytes -= history.overwrite(cell, pins);
            }
        }
        match is_put {
            true => {
                self.puts += 1;
                self.page_puts += pages;
            }
            false => {
                self.deletes += 1;
                self.page_deletes += pages;
            }
        }
    }

    /// The rows and tombstones that a checkpoint merges, in key order, except for cells that a
    /// range deletion of this memtable hides. The keys must have been sorted (`read_ordered`).
    pub(crate) fn newest(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        let shown = |key: &[u8], version| {
            self.tombstones.is_empty()
                || self.tombstones.version_at(key).is_none_or(|deleted| deleted <= version)
        };
        self.rows
            .iter()
            .map(|(key, history)| (key.as_slice(), &history.newest))
            .filter(move |(key, cell)| shown(key, cell.version))
    }

    pub(crate) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }
}

#[derive(Debug, Default)]
struct Pins {
    count: AtomicUsize,
    versions: Mutex<PinCounts>,
}

impl Pins {
    fn add(&self, version: u64) {
        *self.versions.lock().entry(version).or_default() += 1;
        self.count.fetch_add(1, Ordering::Release);
    }

    fn remove(&self, version: u64) {
        let mut versions = self.versions.lock();
        let count = versions.get_mut(&version).expect("a pin is registered until it is dropped");
        *count -= 1;
        if *count == 0 {
            versions.remove(&version);
        }
        self.count.fetch_sub(1, Ordering::Release);
    }
}

/// One memtable of one shard.
#[derive(Debug)]
pub(crate) struct Memtable {
    data: RwLock<MemtableData>,
    tree_built: Once,
    pins: Pins,
    /// Version of the last command applied; initially the version of the previous memtable.
    version: AtomicU64,
    /// True if this memtable began with a clear of the shard: it hides all older memtables and
    /// redb.
    hides_older: bool,
    /// Memtables that a clear of the shard has replaced. Kept until this memtable is merged or
    /// dropped, so that the checkpoint thread frees their memory instead of the lane.
    garbage: Mutex<Vec<Arc<Memtable>>>,
    bytes: AtomicU64,
    /// True once redb contains the rows too.
    merged: AtomicBool,
    gauges: MemtableGauges,
}

impl Memtable {
    /// An empty memtable whose first command comes after `version`.
    pub(crate) fn new(version: u64, gauges: MemtableGauges) -> Memtable {
        Memtable::begin(version, gauges, false, Vec::new())
    }

    /// An empty memtable for a cleared shard: it replaces `emptied` and hides all older memtables
    /// and redb.
    pub(crate) fn emptying(version: u64, emptied: &Arc<Memtable>) -> Memtable {
        // Keep the garbage in a flat list: dropping a chain of a million memtables would overflow
        // the stack.
        let mut garbage = std::mem::take(&mut *emptied.garbage.lock());
        if emptied.own_bytes() > 0 {
            garbage.push(emptied.clone());
        }
        Memtable::begin(version, emptied.gauges.clone(), true, garbage)
    }

    fn begin(
        version: u64,
        gauges: MemtableGauges,
        hides_older: bool,
        garbage: Vec<Arc<Memtable>>,
    ) -> Memtable {
        Memtable {
            data: RwLock::default(),
            tree_built: Once::new(),
            pins: Pins::default(),
            version: AtomicU64::new(version),
            hides_older,
            garbage: Mutex::new(garbage),
            bytes: AtomicU64::new(0),
            merged: AtomicBool::new(false),
            gauges,
        }
    }

    /// Applies the changes of one command as `version`, atomically for readers.
    ///
    /// Within a command later changes win over earlier ones.
    pub(crate) fn apply(&self, version: u64, changes: &[RowChange]) {
        assert!(version > self.version(), "version {version} does not grow");
        let overruled = overruled_by_range_deletes(changes);

        let mut data = self.data.write();
        // Versions are pinned under the read lock, so no new one can appear while the write lock is held.
        let locked =
            (self.pins.count.load(Ordering::Acquire) > 0).then(|| self.pins.versions.lock());
        let no_pins = PinCounts::new();
        let pins = locked.as_deref().unwrap_or(&no_pins);
        let bytes_before = data.bytes;
        for (position, change) in changes.iter().enumerate() {
            if overruled.contains(&position) {
                continue;
            }
            match change {
                RowChange::Put { key, value, flags, expires_at_ms } => {
                    let (flags, expires_at_ms, value) = (*flags, *expires_at_ms, value.clone());
                    let content = Content::new(Row { version, flags, expires_at_ms, value });
                    data.write(key, Cell { version, content: Some(content) }, pins);
                }
                RowChange::Restore { key, row } => {
                    let content = Content::new(row.clone());
                    data.write(key, Cell { version, content: Some(content) }, pins);
                }
                RowChange::Delete { key } => {
                    data.write(key, Cell { version, content: None }, pins);
                }
                RowChange::DeleteRange(range) => {
                    if !range.is_empty() {
                        data.bytes += tombstones::memory_bytes(range);
                        // A pinned version keeps the old copy. Charging it also brings the flush nearer, which ends the copying.
                        if Arc::strong_count(&data.tombstones) > 1 {
                            let copy_bytes = data.tombstones.copy_bytes();
                            data.bytes += copy_bytes;
                        }
                        Arc::make_mut(&mut data.tombstones).insert(range, version);
                    }
                }
            }
        }
        self.version.store(version, Ordering::Release);
        let bytes_after = data.bytes;
        drop(locked);
        drop(data);

        self.bytes.store(bytes_after, Ordering::Relaxed);
        self.gauges.unmerged_bytes.add(bytes_after as i64 - bytes_before as i64);
    }

    /// Prefetches the memory that writes of `keys` will touch.
    ///
    /// A write has three dependent cache misses: the hash table, the cell, the value. Reading many
    /// keys in a row lets the misses of different keys overlap.
    pub(crate) fn anticipate(&self, keys: &[Bytes]) {
        let data = self.data.read();
        let mut entries = [None; ANTICIPATED_KEYS];
        let mut values = [&[][..]; ANTICIPATED_KEYS];
        let mut read = 0u8;
        for keys in keys.chunks(ANTICIPATED_KEYS) {
            data.rows.candidates(keys, &mut entries);
            let found = entries[..keys.len()].iter().flatten();
            for (value, (key, history)) in values.iter_mut().zip(found) {
                read ^= key.as_slice().first().copied().unwrap_or_default();
                *value = history.newest.content.as_ref().map_or(&[], |content| &content.value[..]);
            }
            prefetch_values(&values[..keys.len()]);
        }
        // Keeps the compiler from removing the reads.
        std::hint::black_box(read);
    }

    /// The newest state of `key` in this memtable.
    pub(crate) fn get(&self, key: &[u8]) -> Lookup {
        let data = self.data.read();
        let deleted =
            if data.tombstones.is_empty() { None } else { data.tombstones.version_at(key) };
        match data.rows.get(key) {
            Some(history) if deleted.is_none_or(|deleted| deleted <= history.newest.version) => {
                history.newest.to_row().map_or(Lookup::Absent, Lookup::Row)
            }
            None if deleted.is_none() && !self.hides_older => Lookup::Below,
            _ => Lookup::Absent,
        }
    }

    /// Pins the current version: the cells that are newest now stay readable through the pin.
    pub(crate) fn pin(self: &Arc<Memtable>) -> PinnedMemtable {
        let data = self.data.read();
        let version = self.version();
        self.pins.add(version);
        PinnedMemtable { memtable: self.clone(), version, tombstones: data.tombstones.clone() }
    }

    /// Number of keys whose newest cell is a row, and of keys whose newest cell is a tombstone.
    pub(crate) fn key_counts(&self) -> (u64, u64) {
        let data = self.data.read();
        (data.puts, data.deletes)
    }

    /// As [`Memtable::key_counts`], without the pages of collections.
    pub(crate) fn client_key_counts(&self) -> (u64, u64) {
        let data = self.data.read();
        (data.puts - data.page_puts, data.deletes - data.page_deletes)
    }

    /// Number of rows, and about how many bytes their keys and values have.
    pub(crate) fn put_totals(&self) -> (u64, u64) {
        let data = self.data.read();
        let overhead = (data.puts + data.deletes) * (KEY_OVERHEAD_BYTES + CELL_OVERHEAD_BYTES);
        (data.puts, data.bytes.saturating_sub(overhead))
    }

    /// Version of the last command applied.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// True if this memtable hides older ones and redb.
    pub(crate) fn hides_older(&self) -> bool {
        self.hides_older
    }

    /// The content in key order, locked for reading: for a scan, or for many rows of a frozen
    /// memtable.
    pub(crate) fn read_ordered(&self) -> RwLockReadGuard<'_, MemtableData> {
        let data = self.data.read();
        if data.rows.is_ordered() {
            return data;
        }
        drop(data);
        self.tree_built.call_once(|| self.build_tree());
        loop {
            // A checkpoint holds its read lock for long, so nobody may ask for the write lock once the keys are in order.
            let data = self.data.upgradable_read();
            if data.rows.is_ordered() {
                return RwLockUpgradableReadGuard::downgrade(data);
            }
            let mut data = RwLockUpgradableReadGuard::upgrade(data);
            data.rows.order();
            if data.rows.is_ordered() {
                return RwLockWriteGuard::downgrade(data);
            }
        }
    }

    /// Sorts a copy of the present keys without the lock, so that the writer goes on meanwhile.
    fn build_tree(&self) {
        let count = self.data.read().rows.len();
        let mut keys = Vec::with_capacity(count);
        while keys.len() < count {
            let first = keys.len();
            keys.extend(self.data.read().rows.keys_from(first).take(count - first));
        }
        keys.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let tree = KeyOrder::from_iter(keys);
        self.data.write().rows.set_tree(tree);
    }

    /// Memory held, including that of replaced memtables.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.own_bytes() + self.garbage.lock().iter().map(|old| old.own_bytes()).sum::<u64>()
    }

    /// Marks the rows as merged into redb, and frees replaced memtables.
    pub(crate) fn set_merged(&self) {
        self.garbage.lock().clear();
        if !self.merged.swap(true, Ordering::AcqRel) {
            let bytes = self.own_bytes() as i64;
            self.gauges.unmerged_bytes.sub(bytes);
            self.gauges.merged_bytes.add(bytes);
        }
    }

    /// True if the memtable contains no change: no row, no tombstone, and no clear of the shard.
    pub(crate) fn is_empty(&self) -> bool {
        !self.hides_older && self.own_bytes() == 0
    }

    fn own_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Memtable {
    fn drop(&mut self) {
        let gauge = match *self.merged.get_mut() {
            true => &self.gauges.merged_bytes,
            false => &self.gauges.unmerged_bytes,
        };
        gauge.sub(*self.bytes.get_mut() as i64);
    }
}

/// Reads the first cache lines of each value. Behind these the processor reads ahead by itself.
pub(crate) fn prefetch_values(values: &[&[u8]]) {
    let first_lines = values.iter().flat_map(|value| [0, 64, 128, 192].map(|at| value.get(at)));
    std::hint::black_box(first_lines.flatten().fold(0, |read, byte| read ^ byte));
}

/// Positions of the puts and deletes that a later range deletion of the same command covers. All
/// changes of a command have the same version, so versions cannot show their order.
fn overruled_by_range_deletes(changes: &[RowChange]) -> BTreeSet<usize> {
    let mut ranges = Vec::new();
    let mut overruled = BTreeSet::new();
    for (position, change) in changes.iter().enumerate().rev() {
        match change {
            RowChange::DeleteRange(range) => ranges.push(range),
            RowChange::Put { key, .. }
            | RowChange::Restore { key, .. }
            | RowChange::Delete { key } => {
                if ranges.iter().any(|range| range.encloses(key)) {
                    overruled.insert(position);
                }
            }
        }
    }
    overruled
}

/// A memtable pinned at a version, which stays readable until this is dropped.
#[derive(Debug)]
pub(crate) struct PinnedMemtable {
    memtable: Arc<Memtable>,
    version: u64,
    tombstones: Arc<Tombstones>,
}

impl Clone for PinnedMemtable {
    /// Creates another pin at the same version. The original pin keeps the cells alive until the
    /// new one is registered.
    fn clone(&self) -> PinnedMemtable {
        self.memtable.pins.add(self.version);
        let (memtable, tombstones) = (self.memtable.clone(), self.tombstones.clone());
        PinnedMemtable { memtable, version: self.version, tombstones }
    }
}

impl PinnedMemtable {
    /// The pinned version.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// No row expires before this time. `None` if none expires.
    pub(crate) fn earliest_expiry_ms(&self) -> Option<u64> {
        self.memtable.data.read().earliest_expiry_ms
    }

    /// The range deletions visible at the pinned version.
    pub(crate) fn tombstones(&self) -> &Arc<Tombstones> {
        &self.tombstones
    }

    /// The state of `key` at the pinned version.
    pub(crate) fn get(&self, key: &[u8]) -> Lookup {
        let data = self.memtable.data.read();
        let deleted = self.tombstones.version_at(key);
        match data.rows.get(key).and_then(|history| history.at(self.version)) {
            Some(cell) if deleted.is_none_or(|deleted| deleted <= cell.version) => {
                cell.to_row().map_or(Lookup::Absent, Lookup::Row)
            }
            None if deleted.is_none() && !self.memtable.hides_older => Lookup::Below,
            _ => Lookup::Absent,
        }
    }

    /// Appends to `out` the cells visible at the pinned version within `bounds`, forward or in
    /// reverse, reading at most `keys_max` keys. Cells that range deletions hide are included.
    ///
    /// Returns the last key read if there may be more.
    pub(crate) fn chunk(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
        keys_max: usize,
        out: &mut impl Extend<(Key, Cell)>,
    ) -> Option<Key> {
        let data = self.memtable.read_ordered();
        let mut range = data.rows.range(bounds);
        let mut last = None;
        for _ in 0..keys_max {
            let (key, history) = if reverse { range.next_back() } else { range.next() }?;
            if let Some(cell) = history.at(self.version) {
                out.extend(Some((key.clone(), cell.clone())));
            }
            last = Some(key);
        }
        last.cloned()
    }
}

impl Drop for PinnedMemtable {
    fn drop(&mut self) {
        self.memtable.pins.remove(self.version);
    }
}

#[cfg(test)]
mod tests;
