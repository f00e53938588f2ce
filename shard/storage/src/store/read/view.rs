//! A shard at one moment, for reading on any thread.
//!
//! A view is a stack of memtables and a matching snapshot of redb. Point reads see the newest state
//! of the stack (commands applied after the view was taken may be visible), unless the view is fixed. Reads of many rows,
//! pages and counts run at one pinned version and never show half a command.
//!
//! Drop a view right after use: while it exists, redb cannot reuse pages.
//!
//! What is absent: the clock (see [`View::at`]) and leadership (whether this replica may serve
//! reads at all).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::cursor::Cursor;
use super::expiry_search::ExpirySearch;
use super::gap_finder::GapFinder;
use super::gaps::Moment;
use super::keys_cursor::KeysCursor;
use super::pinned_rows::PinnedRows;
use crate::pages::{self, PageId};
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::{Memtable, PinnedMemtable};
use crate::store::row::{Lookup, Row};
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::stack::{ShardShared, Stack};

/// Number of rows after which a count checks whether it was cancelled: about every millisecond.
const COUNTED_AT_ONCE: usize = 4096;

/// It also checks after passing this many bytes.
const COUNTED_BYTES: u64 = 1 << 20;

/// Maximum time that a read waits for the file to be reopened: slightly more than the longest pause
/// between two attempts to reopen it.
const REOPENING_MAX: Duration = Duration::from_secs(3);

/// Limits and direction of one page of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageOptions {
    /// Maximum number of rows. Zero counts as one.
    pub rows_max: usize,
    /// Maximum bytes of keys and values; the first row is returned whatever its size.
    pub bytes_max: usize,
    /// Scan from the range's end to its start.
    pub reverse: bool,
    /// Leave the values empty.
    pub keys_only: bool,
}

impl Default for PageOptions {
    fn default() -> PageOptions {
        PageOptions { rows_max: 1024, bytes_max: 1 << 20, reverse: false, keys_only: false }
    }
}

/// One page of a scan: rows in key order, or in reverse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys and their rows.
    pub rows: Vec<(Bytes, Row)>,
    /// The remaining range, which contains at least one more row. `None`: the page is the last one.
    pub more: Option<KeyRange>,
}

/// A shard at one moment. Clones share the same memtables and snapshot.
#[derive(Clone)]
pub struct View {
    pub(in crate::store) shard: Arc<ShardShared>,
    stack: Arc<Stack>,
    pub(in crate::store) snapshot: Arc<ReadSnapshot>,
    /// Rows that are expired at this time are hidden.
    now_ms: u64,
    /// For a fixed view, the pin of the active memtable. `None`: reads of many rows pin it when
    /// they begin.
    fixed: Option<PinnedMemtable>,
    evictions: u64,
    /// The number of memtables that were frozen before the view was loaded.
    freezes: u64,
    is_lasting: bool,
    pub(super) search: Option<ExpirySearch>,
}

impl View {
    pub(crate) fn load(shard: &Arc<ShardShared>) -> View {
        View::load_around(shard, || {})
    }

    /// Loads a view. For tests, `between` runs between loading the memtable stack and loading the
    /// snapshot.
    fn load_around(shard: &Arc<ShardShared>, mut between: impl FnMut()) -> View {
        let freezes = shard.freezes();
        loop {
            // Load the stack before the snapshot: a memtable leaves the stack only after a snapshot
            // with its rows has been published.
            let stack = shard.stack();
            between();
            let snapshot = shard.snapshot();
            // Retry if the snapshot is newer than the stack. Between the two loads, newer memtables
            // may have been frozen, merged and published, and their rows mixed with the stack's
            // older rows could show half a command.
            let fits = snapshot
                .state(shard.group)
                .is_none_or(|state| state.version <= stack.active.version());
            if fits {
                let (shard, evictions) = (shard.clone(), shard.evictions.load(Ordering::SeqCst));
                return View {
                    shard,
                    stack,
                    snapshot,
                    now_ms: 0,
                    fixed: None,
                    evictions,
                    freezes,
                    is_lasting: false,
                    search: None,
                };
            }
        }
    }

    /// The view as of `now_ms`, in milliseconds since the Unix epoch by the shard's clock: rows
    /// that expire then or earlier are hidden. Without this call no row is hidden.
    pub fn at(self, now_ms: u64) -> View {
        View { now_ms, ..self }
    }

    /// Fixes the view at the current version: its reads see that version, however late they run. If
    /// the store is reopened and the shard has changed meanwhile, they fail: see
    /// [`View::is_outdated`].
    pub fn fixed(self) -> View {
        View { fixed: Some(self.stack.active.pin()), ..self }
    }

    /// As [`View::fixed`], for a view that is kept for long. Must be called by the shard's writer. Unlike [`PinnedRows`] it
    /// does not pause a compaction, but keeps the replaced file open. Reads from the file fail once it was reopened.
    pub fn lasting(self) -> View {
        // Keep neither the read cache alive, nor a memtable that will only have later rows.
        let Stack { active, frozen, .. } = &*self.stack;
        let active = match active.is_empty() {
            true => Arc::new(Memtable::new(
                active.version(),
                self.shard.store.metrics().memtables.clone(),
            )),
            false => active.clone(),
        };
        let stack = Arc::new(Stack { active, frozen: frozen.clone(), merged: None });
        let snapshot = self.snapshot.only(self.shard.group);
        View { stack, snapshot, is_lasting: true, ..self }.fixed()
    }

    /// As [`Shard::store_memtable_bytes`](crate::store::Shard::store_memtable_bytes), also after the shard's removal.
    #[doc(hidden)]
    pub fn store_memtable_bytes(&self) -> u64 {
        self.shard.store_memtable_bytes()
    }

    /// True for a view from [`View::lasting`].
    pub fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    /// The last version in the newest memtable that the view keeps in memory although the shard has dropped it. `None` if
    /// there is no such memtable.
    pub fn retained_version(&self) -> Option<u64> {
        let present = self.shard.stack();
        let is_used = |own: &Arc<Memtable>| present.all().any(|it| Arc::ptr_eq(it, own));
        self.stack.all().find(|own| !own.is_empty() && !is_used(own)).map(|own| own.version())
    }

    /// True for a [fixed](View::fixed) view of a shard that has changed since.
    pub fn is_outdated(&self) -> bool {
        let present = self.shard.stack().active.version();
        self.fixed.as_ref().is_some_and(|fixed| fixed.version() != present)
    }

    /// True if rows that were handed over to another shard have been deleted since the view was
    /// taken. Reads before this call may have missed them.
    pub fn has_lost_keys(&self) -> bool {
        self.shard.evictions.load(Ordering::SeqCst) != self.evictions
    }

    /// Pins the visible memtables, newest first, and returns whether redb is visible. Only the
    /// first memtable still changes.
    fn pinned(&self) -> (Vec<PinnedMemtable>, bool) {
        let (memtables, redb_visible) = self.stack.visible();
        let others =
            memtables.skip(usize::from(self.fixed.is_some())).map(|memtable| memtable.pin());
        (self.fixed.clone().into_iter().chain(others).collect(), redb_visible)
    }

    /// Generation of the visible rows: see [`Shard::generation`](crate::store::Shard::generation).
    pub fn generation(&self) -> u64 {
        self.shard.generation
    }

    /// The keys that the shard owns.
    pub fn range(&self) -> &KeyRange {
        &self.shard.range
    }

    /// The row under `key`. May read from the disk.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] if the stored row is damaged, [`StoreError::Reopened`] if the store
    /// was reopened after the view was taken and the row cannot be read from a new view either;
    /// others if the disk fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.retry_reopened(|view| Ok(view.stored(key)?.filter(|row| !row.is_expired(view.now_ms))))
    }

    /// Runs `read`, and again on a new view if the file was closed in the meantime: the store
    /// reopens it after each failed write, also while the disk is full.
    fn retry_reopened<T>(
        &self,
        read: impl Fn(&View) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut result = read(self);
        let mut opening = self.snapshot.opening();
        let mut until = None;
        while matches!(result, Err(StoreError::Reopened)) && !self.is_lasting {
            let until = *until.get_or_insert_with(|| Instant::now() + REOPENING_MAX);
            let redb = self.shard.store.redb();
            if !redb.health().wait_for_reopening(until, || redb.snapshot().opening() > opening) {
                break;
            }
            let mut view = View { now_ms: self.now_ms, ..View::load(&self.shard) };
            if self.fixed.is_some() {
                view = view.fixed();
            }
            if view.snapshot.opening() == opening || self.is_outdated() {
                // An import has replaced the rows, or writes have changed the rows of a fixed view:
                // the old rows no longer exist.
                break;
            }
            opening = view.snapshot.opening();
            result = read(&view);
        }
        result
    }

    /// The rows under `keys`, in their order, all at one version. May read from the disk.
    ///
    /// # Errors
    ///
    /// As [`View::get`].
    pub fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>, StoreError> {
        let found = self.get_many_within(keys, u64::MAX, false)?;
        Ok(found.expect("no values exceed this limit"))
    }

    /// Like [`View::get_many`], but returns `None` if the values together exceed `bytes_max`; no
    /// more than that is held in memory. With `keys_only` values are left out and do not count.
    ///
    /// # Errors
    ///
    /// As [`View::get`].
    pub fn get_many_within(
        &self,
        keys: &[Bytes],
        bytes_max: u64,
        keys_only: bool,
    ) -> Result<Option<Vec<Option<Row>>>, StoreError> {
        self.retry_reopened(|view| view.rows(keys, bytes_max, keys_only))
    }

    fn rows(
        &self,
        keys: &[Bytes],
        bytes_max: u64,
        keys_only: bool,
    ) -> Result<Option<Vec<Option<Row>>>, StoreError> {
        // As in a scan, the version of the active memtable is the version of all rows.
        let (pinned, redb_visible) = self.pinned();
        let mut rows = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            let key = self.shard.stored(key);
            let found = pinned.iter().map(|memtable| memtable.get(key));
            let row = self.first_found(found, redb_visible, key)?;
            let mut row = row.filter(|row| !row.is_expired(self.now_ms));
            if let Some(row) = row.as_mut().filter(|_| keys_only) {
                row.value = Bytes::new();
            }
            bytes += row.as_ref().map_or(0, |row| row.value.len() as u64);
            if bytes > bytes_max {
                return Ok(None);
            }
            rows.push(row);
        }
        Ok(Some(rows))
    }

    fn stored(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        if self.fixed.is_some() {
            let (key, (pinned, redb_visible)) = (self.shard.stored(key), self.pinned());
            return self.first_found(pinned.iter().map(|it| it.get(key)), redb_visible, key);
        }
        let (key, (memtables, redb_visible)) = (self.shard.stored(key), self.stack.visible());
        self.first_found(memtables.map(|memtable| memtable.get(key)), redb_visible, key)
    }

    /// The row under `key`, given the lookup result of each memtable, newest first.
    fn first_found(
        &self,
        memtables: impl Iterator<Item = Lookup>,
        redb_visible: bool,
        key: &[u8],
    ) -> Result<Option<Row>, StoreError> {
        let metrics = self.shard.store.metrics();
        for found in memtables {
            let row = match found {
                Lookup::Row(row) => Some(row),
                Lookup::Absent => None,
                Lookup::Below => continue,
            };
            metrics.reads_from_memtable.inc();
            return Ok(row);
        }
        if !redb_visible {
            metrics.reads_from_memtable.inc();
            return Ok(None);
        }
        if let Some(merged) = &self.stack.merged {
            let row = match merged.get(key) {
                Lookup::Row(row) => Some(Some(row)),
                Lookup::Absent => Some(None),
                Lookup::Below => None,
            };
            if let Some(row) = row {
                metrics.reads_from_merged.inc();
                return Ok(row);
            }
        }
        metrics.reads_from_redb.inc();
        match self.snapshot.shard(self.shard.group, metrics)? {
            Some(redb) => self.verified(|| redb.get(key)),
            None => Ok(None),
        }
    }

    /// Runs `read` on redb with protection against damaged pages: see [`ReadSnapshot::verified`].
    pub(super) fn verified<T>(
        &self,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.snapshot.verified(self.shard.group, self.shard.store.metrics(), read)
    }

    /// Rows of `range` from its start (in reverse: from its end), as many as `options` allow, all
    /// at one version. Keys outside the shard's range are ignored.
    ///
    /// # Errors
    ///
    /// As [`View::get`]. A damaged row fails the whole page, so that no caller skips it unnoticed.
    pub fn page(&self, range: &KeyRange, options: PageOptions) -> Result<Page, StoreError> {
        self.page_within(range, options, u64::MAX)
    }

    /// As [`View::page`], but the page also ends after passing `passed_max` bytes, which include omitted values and expired,
    /// deleted and hidden rows. It always advances, but both it and its remaining range may have no row.
    #[doc(hidden)]
    pub fn page_within(
        &self,
        range: &KeyRange,
        options: PageOptions,
        passed_max: u64,
    ) -> Result<Page, StoreError> {
        let Some(range) = range.clip(&self.shard.range) else { return Ok(Page::default()) };
        self.retry_reopened(|view| view.verified(|| view.walk_page(&range, options, passed_max)))
    }

    fn walk_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
        passed_max: u64,
    ) -> Result<Page, StoreError> {
        let PageOptions { rows_max, bytes_max, reverse, keys_only } = options;
        let rows_max = rows_max.max(1);
        let mut cursor =
            self.cursor(range.clone(), reverse, keys_only, rows_max.saturating_add(1))?;
        let rest_from = |key: &Bytes, is_included: bool| {
            let bound = if is_included == reverse { KeyRange::successor(key) } else { key.clone() };
            range.clip(&if reverse {
                KeyRange::new("", Some(bound))
            } else {
                KeyRange::new(bound, None)
            })
        };
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let more = loop {
            let Some((key, row)) = cursor.next_within(passed_max)? else { break None };
            let Some(row) = row else { break rest_from(&key, true) };
            let end = (cursor.passed_bytes() >= passed_max).then(|| rest_from(&key, false));
            if !row.is_expired(self.now_ms) {
                bytes += key.len() + row.value.len();
                if rows.len() == rows_max || bytes > bytes_max && !rows.is_empty() {
                    break rest_from(&key, true);
                }
                rows.push((key, row));
            }
            if let Some(rest) = end {
                break rest;
            }
        };
        Ok(Page { rows, more })
    }

    /// Number of rows in `range`, counted at one version. Reads all of them: about 0.2 µs a row.
    ///
    /// # Errors
    ///
    /// As [`View::get`].
    pub fn count(&self, range: &KeyRange) -> Result<u64, StoreError> {
        self.count_while(range, || true)
    }

    /// Like [`View::count`], but can be cancelled: `goes_on` is called about every millisecond, and
    /// if it returns false the count stops and is too low.
    ///
    /// # Errors
    ///
    /// As [`View::get`].
    pub fn count_while(
        &self,
        range: &KeyRange,
        goes_on: impl Fn() -> bool,
    ) -> Result<u64, StoreError> {
        let Some(range) = range.clip(&self.shard.range) else { return Ok(0) };
        self.retry_reopened(|view| view.verified(|| view.walk_count(range.clone(), &goes_on)))
    }

    fn walk_count(&self, range: KeyRange, goes_on: &dyn Fn() -> bool) -> Result<u64, StoreError> {
        let mut cursor = self.cursor(range, false, true, usize::MAX)?;
        let (mut rows, mut walked, mut check_at) = (0, 0_usize, COUNTED_BYTES);
        while let Some((_, row)) = cursor.next_within(check_at)? {
            rows += u64::from(row.is_some_and(|row| !row.is_expired(self.now_ms)));
            walked += 1;
            if walked.is_multiple_of(COUNTED_AT_ONCE) || cursor.passed_bytes() >= check_at {
                check_at = cursor.passed_bytes() + COUNTED_BYTES;
                if !goes_on() {
                    break;
                }
            }
        }
        Ok(rows)
    }

    /// A key that about halves the stored bytes in `range`, these bytes, and the bounds of the tables. `None` if the shard
    /// has too few tables to tell. Reads no table.
    ///
    /// # Errors
    ///
    /// As [`View::page`].
    #[doc(hidden)]
    pub fn estimate_middle(
        &self,
        range: &KeyRange,
    ) -> Result<Option<(Bytes, u64, super::middle::Positions)>, StoreError> {
        let ((pinned, true), Some(state)) = (self.pinned(), self.snapshot.state(self.shard.group))
        else {
            return Ok(None);
        };
        let mut in_memory = Cursor::new(pinned, None, range.clone(), false, false, usize::MAX);
        super::middle::estimate(state, range, || in_memory.next())
    }

    /// The bytes of the tables that begin in `range`. Reads no table.
    #[doc(hidden)]
    pub fn stored_bytes_in(&self, range: &KeyRange) -> u64 {
        let extents =
            self.snapshot.state(self.shard.group).into_iter().flat_map(|state| &state.extents);
        extents
            .filter(|it| range.encloses(&it.clip.start))
            .filter_map(|it| Some(it.totals?.bytes))
            .sum()
    }

    /// The average size of the rows below the memtables; 0 if there are none.
    #[doc(hidden)]
    pub fn stored_row_bytes(&self) -> u64 {
        self.snapshot.state(self.shard.group).map_or(0, |state| state.bytes / state.rows.max(1))
    }

    /// Pins all rows as they are now, whatever is written later. Must be called by the shard's
    /// writer, so that the pin includes all commands applied so far, and no partial command.
    pub fn pin_rows(&self) -> PinnedRows {
        let (pinned, redb_visible) = self.pinned();
        let snapshot = redb_visible.then(|| self.snapshot.only(self.shard.group));
        let gaps = self.gap_finder(&pinned);
        PinnedRows::new(self.shard.clone(), pinned, snapshot, self.now_ms, gaps)
    }

    /// A finder of gaps for a scan of `pinned`, whose first memtable has the version of the scan.
    fn gap_finder(&self, pinned: &[PinnedMemtable]) -> Option<GapFinder> {
        let at = Moment { version: pinned.first()?.version(), freezes: self.freezes };
        Some(GapFinder::new(self.shard.clone(), at))
    }

    /// A scan of `range`; `rows_max`: about how many rows the caller will read.
    pub(super) fn cursor(
        &self,
        range: KeyRange,
        reverse: bool,
        keys_only: bool,
        rows_max: usize,
    ) -> Result<KeysCursor, StoreError> {
        let (pinned, redb) = self.sources()?;
        let range = (range, self.shard.allows_pages());
        let gaps = self.gap_finder(&pinned);
        Ok(KeysCursor::new(pinned, redb.as_ref(), range, reverse, keys_only, rows_max, gaps))
    }

    /// The pinned memtables and the rows in redb that a scan reads. The active memtable comes
    /// first: its version is that of the scan.
    pub(in crate::store) fn sources(
        &self,
    ) -> Result<(Vec<PinnedMemtable>, Option<Arc<ShardRows>>), StoreError> {
        let (pinned, redb_visible) = self.pinned();
        let redb = match redb_visible {
            true => self.snapshot.shard(self.shard.group, self.shard.store.metrics())?,
            false => None,
        };
        Ok((pinned, redb))
    }

    /// Returns the first stored page of the collections numbered `collection` or higher. Client
    /// keys of earlier releases that lie before that page are added to `keys` if `is_wanted`
    /// accepts them; the search stops when `keys` has `keys_max`.
    ///
    /// # Errors
    ///
    /// As [`View::page`].
    pub fn next_collection(
        &self,
        collection: u128,
        (keys, keys_max): (&mut Vec<Bytes>, usize),
        is_wanted: impl FnMut(&Bytes) -> Result<bool, StoreError>,
    ) -> Result<Option<(PageId, Row)>, StoreError> {
        let is_wanted = std::cell::RefCell::new(is_wanted);
        let walk = |view: &View| {
            let ((pinned, redb), range) =
                (view.sources()?, pages::range_from_collection(collection));
            let since = view.shard.pages_since.load(std::sync::atomic::Ordering::SeqCst);
            let gaps = view.gap_finder(&pinned);
            let mut cursor =
                Cursor::new(pinned, redb.as_ref(), range, false, false, 1).with_gaps(gaps);
            let mut passed = Vec::new();
            while keys.len() + passed.len() < keys_max
                && let Some((key, row)) = cursor.next()?
            {
                let may_be_page = key.len() == pages::SUFFIX_BYTES && row.version > since;
                match PageId::of(&key).filter(|id| may_be_page && id.page < pages::PAGES_MAX) {
                    Some(id) => return Ok((passed, Some((id, row)))),
                    None if is_wanted.borrow_mut()(&key)? => passed.push(key),
                    None => {}
                }
            }
            Ok((passed, None))
        };
        let (passed, page) = self.retry_reopened(|view| view.verified(|| walk(view)))?;
        keys.extend(passed);
        Ok(page)
    }

    /// Reads the [pages](crate::pages) of a collection from `first` on, and with `goes_on` also the
    /// pages of the following collections: as many as `options` allow, always forwards. An empty
    /// result means that no pages are left.
    ///
    /// # Errors
    ///
    /// As [`View::page`].
    pub fn collection_pages(
        &self,
        (first, goes_on): (PageId, bool),
        options: PageOptions,
    ) -> Result<Vec<(PageId, Row)>, StoreError> {
        let PageOptions { rows_max, bytes_max, keys_only, .. } = options;
        let walk = |view: &View| {
            let ((pinned, redb), range) = (view.sources()?, pages::from(first, goes_on));
            let gaps = view.gap_finder(&pinned);
            let mut cursor =
                Cursor::new(pinned, redb.as_ref(), range, false, keys_only, rows_max.max(1))
                    .with_gaps(gaps);
            let (mut found, mut bytes) = (Vec::new(), 0);
            while let Some((key, row)) = cursor.next()? {
                bytes += key.len() + row.value.len();
                if bytes > bytes_max && !found.is_empty() {
                    break;
                }
                let id = PageId::of(&key).filter(|_| key.len() == pages::SUFFIX_BYTES);
                found.extend(id.map(|id| (id, row)));
                if found.len() >= rows_max {
                    break;
                }
            }
            Ok(found)
        };
        self.retry_reopened(|view| view.verified(|| walk(view)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::store::{RowChange, Shard, Store, StoreMetrics, StoreOptions};
    use std::collections::BTreeSet;

    fn shard() -> (Store, Shard) {
        let (store, _) = Store::open_with_backend(
            Box::new(|| Ok(Box::new(redb::backends::InMemoryBackend::new()))),
            StoreOptions { cache_bytes: 1 << 20, ..StoreOptions::default() },
            StoreMetrics::new(),
        )
        .unwrap();
        let shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        (store, shard)
    }

    fn put(shard: &mut Shard, keys: &[&'static str], value: &'static str) {
        let put = |key: &&'static str| RowChange::Put {
            key: Bytes::from_static(key.as_bytes()),
            value: value.into(),
            flags: 0,
            expires_at_ms: None,
        };
        shard.apply(keys.iter().map(put).collect());
    }

    #[test]
    fn a_count_that_is_no_longer_needed_stops_early() {
        let (_store, mut shard) = shard();
        let keys = (0..3 * COUNTED_AT_ONCE as u32).map(|n| Bytes::from(n.to_be_bytes().to_vec()));
        let put = |key| RowChange::Put { key, value: Bytes::new(), flags: 0, expires_at_ms: None };
        shard.apply(keys.map(put).collect());
        let requested = std::cell::Cell::new(0);
        let goes_on = || requested.replace(requested.get() + 1) < 1;
        let visible_memtables = shard.view().count_while(&KeyRange::whole(), goes_on).unwrap();
        assert_eq!(visible_memtables, 2 * COUNTED_AT_ONCE as u64);
        assert_eq!(shard.view().count(&KeyRange::whole()).unwrap(), 3 * COUNTED_AT_ONCE as u64);
    }

    /// Commands that write all keys are applied while many keys are read: each read shows all
    /// changes of a command or none.
    #[test]
    fn many_rows_are_read_at_one_version() {
        const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let (store, mut shard) = shard();
        let write = |shard: &mut Shard, number: u64| {
            let put = |key: &&str| RowChange::Put {
                key: Bytes::copy_from_slice(key.as_bytes()),
                value: Bytes::copy_from_slice(&number.to_le_bytes()),
                flags: 0,
                expires_at_ms: None,
            };
            let mut changes: Vec<_> = KEYS.iter().map(put).collect();
            // Every third command deletes all keys.
            if number.is_multiple_of(3) {
                changes = vec![RowChange::DeleteRange(KeyRange::new("a", Some("z".into())))];
            }
            shard.apply(changes);
        };
        write(&mut shard, 1);
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
        let reader = shard.reader();
        let has_ended = std::sync::atomic::AtomicBool::new(false);
        let relaxed = std::sync::atomic::Ordering::Relaxed;
        std::thread::scope(|scope| {
            let reading = scope.spawn(|| {
                let keys: Vec<Bytes> =
                    KEYS.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
                let (mut torn, mut seen) = (0, BTreeSet::new());
                while !has_ended.load(relaxed) {
                    let rows = reader.view().get_many(&keys).unwrap();
                    let value = |row: &Option<Row>| row.as_ref().map(|row| row.value.clone());
                    torn += usize::from(rows.iter().any(|row| value(row) != value(&rows[0])));
                    seen.insert(value(&rows[0]));
                }
                (torn, seen.len())
            });
            for number in 2..20_000 {
                write(&mut shard, number);
                if number % 5_000 == 0 {
                    let frozen = shard.freeze((number, 1), Bytes::new(), 0);
                    store.checkpoint(&[frozen]).unwrap();
                }
            }
            has_ended.store(true, relaxed);
            let (torn, seen) = reading.join().unwrap();
            assert_eq!(torn, 0, "half a command was visible");
            assert!(seen > 1, "no read ran in between");
        });
    }

    /// A checkpoint that runs completely between loading the stack and loading the snapshot hides
    /// no row.
    #[test]
    fn a_row_that_moves_to_redb_while_a_view_is_loaded_is_seen() {
        let (store, mut shard) = shard();
        put(&mut shard, &["a"], "1");
        let shared = shard.shared().clone();
        let mut moved = false;
        let view = View::load_around(&shared, || {
            if !std::mem::replace(&mut moved, true) {
                store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
            }
        });
        assert_eq!(shard.frozen_count(), 0);
        assert_eq!(view.get(b"a").unwrap().unwrap().value, "1");
        assert_eq!(view.count(&KeyRange::whole()).unwrap(), 1);
    }

    /// A view must not combine its memtables with a snapshot of redb that contains newer commands.
    #[test]
    fn a_snapshot_younger_than_the_memtables_is_not_mixed_with_them() {
        let (store, mut shard) = shard();
        put(&mut shard, &["a"], "1");
        let shared = shard.shared().clone();
        let mut loads = 0;
        let view = View::load_around(&shared, || {
            loads += 1;
            if loads == 1 {
                let first = shard.freeze((1, 1), Bytes::new(), 0);
                put(&mut shard, &["a", "b"], "2");
                let second = shard.freeze((2, 1), Bytes::new(), 0);
                store.checkpoint(&[first, second]).unwrap();
            }
        });
        assert_eq!(loads, 2, "the first pair did not match");
        let page = view.page(&KeyRange::whole(), PageOptions::default()).unwrap();
        let values: Vec<_> = page.rows.iter().map(|(_, row)| &row.value[..]).collect();
        assert_eq!(values, [b"2", b"2"]);
    }
}
