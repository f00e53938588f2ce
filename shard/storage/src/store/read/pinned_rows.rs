//! All rows of a shard at one version, readable until the pin is dropped.
//!
//! A [`View`](crate::store::View) pins a version for each page of a scan; here all chunks show the same
//! version. That has a cost while it lasts: memtables stay in memory after their checkpoint, and
//! redb cannot reuse pages that the snapshot refers to, so the file grows. The owner limits the
//! duration.
//!
//! What is absent: choosing a consistent point in time across several shards.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};

use super::gap_finder::GapFinder;
use super::keys_cursor::KeysCursor;
use super::transfer_cursor::TransferCursor;
use crate::pages::{self, PageId};
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::PinnedMemtable;
use crate::store::row::{self, Lookup, Row};
use crate::store::snapshot::ReadSnapshot;
use crate::store::stack::ShardShared;
use crate::store::transfer::check::RowsCheck;
use crate::store::transfer::chunk;

/// Maximum number of older rows that one chunk may skip. The larger it is, the more has to be read
/// again when one of these rows was deleted.
const CONSIDERED_ROWS: u64 = 4096;

/// Maximum bytes that one chunk may cover, including skipped older rows, as a multiple of its
/// `bytes_max`.
const CONSIDERED_BYTES: usize = 4;

/// A chunk also ends behind the row at which it has passed this many bytes, deleted and hidden ones included.
const PASSED_BYTES_MAX: u64 = 32 << 20;

/// A chunk of consecutive rows, without the rows that are older than a given version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PinnedChunk {
    /// The rows, in the form that [`Import::write`](crate::store::Import::write) reads.
    pub rows: Bytes,
    /// Number of older rows that were left out of the chunk.
    pub older: u64,
    /// Digest of the older rows that were left out: see [`RowsCheck::digest`].
    pub digest: u64,
    /// The last key that the chunk covers; `None` if no rows follow it.
    pub last: Option<Bytes>,
}

/// What each row adds to [`RowsSum::bytes`] beyond its key and value, so that a limit in bytes also limits the rows.
const SUMMED_ROW_BYTES: u64 = 64;

/// A digest of consecutive rows, for comparing replicas. All releases must compute the same one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowsSum {
    /// A hash of the keys, versions, flags, expiry times and values, in their order.
    pub digest: u128,
    /// The number of rows.
    pub rows: u64,
    /// The bytes of keys and values, and 64 for each row.
    pub bytes: u64,
    /// The key, alias or page name of the last row; `None` without rows.
    pub last: Option<Bytes>,
    /// True if the rows ended before the limit was reached.
    pub is_end: bool,
}

impl RowsSum {
    fn add(&mut self, key: Bytes, row: &Row) {
        let (digest, version) = (self.digest.to_le_bytes(), row.version.to_le_bytes());
        let expiry = row.expires_at_ms.map(u64::to_le_bytes);
        let expiry = expiry.as_ref().map_or(&[][..], |bytes| &bytes[..]);
        self.digest = pages::draw(&[&digest, &key, &version, &[row.flags], expiry, &row.value]);
        self.rows += 1;
        self.bytes += (key.len() + row.value.len()) as u64 + SUMMED_ROW_BYTES;
        self.last = Some(key);
    }
}

/// The rows of a shard as they were when they were pinned.
pub struct PinnedRows {
    shard: Arc<ShardShared>,
    /// The key range that chunks are read from.
    range: KeyRange,
    /// The visible memtables, newest first.
    memtables: Vec<PinnedMemtable>,
    /// The snapshot of redb; `None` if a clear of the shard hides all rows in redb.
    snapshot: Option<Arc<ReadSnapshot>>,
    /// The time of the view that was pinned, which decides whether a collection has expired.
    now_ms: u64,
    /// How far the clock of `now_ms` and of the rows' expiry times is ahead of the wall clocks.
    ahead_ms: i64,
    /// Whether the shard allowed collection pages when the rows were pinned.
    allows_pages: bool,
    gaps: Option<GapFinder>,
    _pin: Arc<()>,
}

impl PinnedRows {
    pub(crate) fn new(
        shard: Arc<ShardShared>,
        memtables: Vec<PinnedMemtable>,
        snapshot: Option<Arc<ReadSnapshot>>,
        now_ms: u64,
        gaps: Option<GapFinder>,
    ) -> PinnedRows {
        let (range, _pin) = (shard.range.clone(), shard.store.redb().pin());
        let allows_pages = shard.allows_pages();
        PinnedRows {
            range,
            shard,
            memtables,
            snapshot,
            now_ms,
            ahead_ms: 0,
            allows_pages,
            gaps,
            _pin,
        }
    }

    /// Restricts the chunks to the keys of `range`.
    pub fn within(self, range: KeyRange) -> PinnedRows {
        PinnedRows { range, ..self }
    }

    /// Notes how far the shard's clock is ahead of the wall clocks, for a reader that takes the rows out of the shard.
    #[doc(hidden)]
    pub fn with_clock_ahead(self, ahead_ms: i64) -> PinnedRows {
        PinnedRows { ahead_ms, ..self }
    }

    /// The time of the view that was pinned, and the offset of [`PinnedRows::with_clock_ahead`].
    #[doc(hidden)]
    pub fn clock_ms(&self) -> (u64, i64) {
        (self.now_ms, self.ahead_ms)
    }

    /// Reads the rows after the key `after`, or from the first row: as many as fit into
    /// `bytes_max`, at least one. Rows with a version below `since` are counted instead of
    /// returned. Expired rows are included. May read from the disk.
    ///
    /// A collection's head is followed by its [pages], under their names, unless it had expired at
    /// the time of the view: then head and pages are left out. A chunk never ends between a head
    /// and its first page. So pass a page's name as `after` to continue within a collection, and
    /// the collection's key to continue after it.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] for a damaged row, [`StoreError::Reopened`] if the file was reopened
    /// since: the pinned rows cannot be read any more. Other errors if the disk fails.
    pub fn chunk(
        &self,
        after: Option<&[u8]>,
        since: u64,
        bytes_max: usize,
    ) -> Result<PinnedChunk, StoreError> {
        self.verified(|| self.read_chunk(after, since, bytes_max))
    }

    fn read_chunk(
        &self,
        after: Option<&[u8]>,
        since: u64,
        bytes_max: usize,
    ) -> Result<PinnedChunk, StoreError> {
        let mut cursor = self.cursor_behind(after, true)?;
        let (mut out, mut stored, mut last) = (Vec::new(), Vec::new(), None);
        let (mut older, mut passed_bytes) = (RowsCheck::default(), 0);
        while let Some((key, found)) = cursor.next()? {
            row::encode(&key, &found, &mut stored);
            let returned = out.len() + chunk::row_bytes(&key, &stored);
            let considered = returned + older.bytes() as usize;
            if last.as_deref().is_some_and(|last| pages::is_name(last) || !pages::is_name(&key))
                && (returned > bytes_max
                    || considered > bytes_max.saturating_mul(CONSIDERED_BYTES)
                    || older.rows() >= CONSIDERED_ROWS
                    || passed_bytes > PASSED_BYTES_MAX.max(bytes_max as u64))
            {
                let (older, digest) = (older.rows(), older.digest());
                return Ok(PinnedChunk { rows: out.into(), older, digest, last });
            }
            if found.version < since {
                older.add_row(&key, &stored);
            } else {
                chunk::put_row(&mut out, &key, &stored);
            }
            (last, passed_bytes) = (Some(key), cursor.passed_bytes());
        }
        let (older, digest) = (older.rows(), older.digest());
        Ok(PinnedChunk { rows: out.into(), older, digest, last: None })
    }

    fn cursor_behind(
        &self,
        after: Option<&[u8]>,
        uses_cache: bool,
    ) -> Result<TransferCursor, StoreError> {
        let key = after.map(pages::key_of);
        let start = after.map(pages::position).map_or_else(Bytes::new, KeyRange::successor);
        let range = KeyRange::new(start.max(self.range.start.clone()), self.range.end.clone());
        let range = (range, self.allows_pages);
        let metrics = self.shard.store.metrics();
        let redb = match &self.snapshot {
            Some(snapshot) => {
                snapshot.shard(self.shard.group, metrics)?.map(|rows| match uses_cache {
                    true => rows,
                    false => Arc::new(snapshot.rows_of(&rows.state, metrics).past_cache()),
                })
            }
            None => None,
        };
        let mut cursor = TransferCursor::new(self.memtables.clone(), redb, range, self.now_ms);
        if let Some(name) = after.filter(|it| pages::is_name(it) && self.range.contains(it))
            && let (Some(key), Some(last)) = (key, PageId::of(name))
            && let Some(page) = last.page.checked_add(1)
            && self.get(key)?.as_ref().and_then(pages::number_in) == Some(last.collection)
        {
            cursor.enter(Bytes::copy_from_slice(key), PageId { page, ..last });
        }
        Ok(cursor)
    }

    /// Sums the rows after `after`, or from the first row, until they reach `bytes_max`; at least one. Each head is followed
    /// by its pages, also if `after` is the head. Rows that had expired at the time of the view, and their pages, have no
    /// influence on the result, because each store drops them at its own time.
    ///
    /// # Errors
    ///
    /// As [`PinnedRows::chunk`].
    pub fn sum(&self, after: Option<&[u8]>, bytes_max: u64) -> Result<RowsSum, StoreError> {
        self.verified(|| {
            let mut sum = RowsSum::default();
            let mut cursor = self.living_cursor_behind(after)?;
            while let Some(cursor) = &mut cursor
                && let Some((key, row)) = cursor.next()?
            {
                if !row.is_expired(self.now_ms) {
                    sum.add(key, &row);
                    if sum.bytes >= bytes_max {
                        return Ok(sum);
                    }
                }
            }
            Ok(RowsSum { is_end: true, ..sum })
        })
    }

    /// A cursor behind `after`, which may come from another version of the rows, and lie outside of the range.
    fn living_cursor_behind(
        &self,
        after: Option<&[u8]>,
    ) -> Result<Option<TransferCursor>, StoreError> {
        let position = after.map(pages::position);
        let is_beyond = |key: &[u8]| self.range.end.as_ref().is_some_and(|end| key >= &end[..]);
        if self.range.is_empty() || position.is_some_and(is_beyond) {
            return Ok(None);
        }
        let key = after.map(pages::key_of);
        let mut cursor = self.cursor_behind(key, false)?;
        let is_living =
            |head: &Row| !head.is_expired(self.now_ms) || planted(Mutation::SumPagesOfExpiredHead);
        if let Some(key) = key.filter(|key| self.range.contains(key))
            && let Some(collection) =
                self.get(key)?.filter(is_living).as_ref().and_then(pages::number_in)
        {
            let first = PageId { collection, page: pages::OWNER };
            let last = after.filter(|it| pages::is_name(it)).and_then(PageId::of);
            let next = last.map_or(first, |it| PageId { page: it.page.saturating_add(1), ..it });
            if next.collection <= collection {
                cursor.enter(Bytes::copy_from_slice(key), next.max(first));
            }
        }
        Ok(Some(cursor))
    }

    /// The row under `key`, even if it has expired. May read from the disk.
    ///
    /// # Errors
    ///
    /// As [`PinnedRows::chunk`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let key = self.shard.stored(key);
        for memtable in &self.memtables {
            match memtable.get(key) {
                Lookup::Row(row) => return Ok(Some(row)),
                Lookup::Absent => return Ok(None),
                Lookup::Below => {}
            }
        }
        let Some(snapshot) = &self.snapshot else { return Ok(None) };
        match snapshot.shard(self.shard.group, self.shard.store.metrics())? {
            Some(redb) => self.verified(|| redb.get(key)),
            None => Ok(None),
        }
    }

    /// The first rows of `range`, up to `rows_max`, without their values, even if they have expired. May
    /// read from the disk.
    ///
    /// # Errors
    ///
    /// As [`PinnedRows::chunk`].
    pub fn keys(&self, range: KeyRange, rows_max: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.verified(|| self.read_keys(range.clone(), rows_max))
    }

    fn read_keys(&self, range: KeyRange, rows_max: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        let metrics = self.shard.store.metrics();
        let redb = match &self.snapshot {
            Some(snapshot) => snapshot.shard(self.shard.group, metrics)?,
            None => None,
        };
        let (memtables, range) = (self.memtables.clone(), (range, self.allows_pages));
        let mut cursor = KeysCursor::new(
            memtables,
            redb.as_ref(),
            range,
            false,
            true,
            rows_max,
            self.gaps.clone(),
        );
        let mut found = Vec::new();
        while found.len() < rows_max
            && let Some(row) = cursor.next()?
        {
            found.push(row);
        }
        Ok(found)
    }

    /// Runs `read` with protection against damaged pages: see [`ReadSnapshot::verified`].
    fn verified<T>(&self, read: impl Fn() -> Result<T, StoreError>) -> Result<T, StoreError> {
        match &self.snapshot {
            Some(snapshot) => snapshot.verified(self.shard.group, self.shard.store.metrics(), read),
            None => read(),
        }
    }
}

impl std::fmt::Debug for PinnedRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PinnedRows").field("group", &self.shard.group).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::store::{RowChange, Shard, Store, StoreMetrics, StoreOptions};

    fn put(shard: &mut Shard, number: u32, value: &'static str) {
        let key = Bytes::from(format!("{number:04}"));
        shard.apply(vec![RowChange::Put {
            key,
            value: value.into(),
            flags: 0,
            expires_at_ms: None,
        }]);
    }

    fn values(rows: &PinnedRows) -> Vec<(Bytes, Bytes)> {
        let (mut found, mut after) = (Vec::new(), None::<Bytes>);
        loop {
            let chunk = rows.chunk(after.as_deref(), 0, 300).unwrap();
            assert_eq!((chunk.older, chunk.digest), (0, 0));
            let value = |(key, stored): (Bytes, Bytes)| {
                let value = row::decode(&key, &stored).unwrap().to_row().value;
                (key, value)
            };
            found.extend(chunk::decode(&chunk.rows).unwrap().into_iter().map(value));
            let Some(last) = chunk.last else { return found };
            after = Some(last);
        }
    }

    /// Later writes, checkpoints and deletions of all rows do not change the pinned rows.
    #[test]
    fn chunks_show_one_moment_whatever_happens_meanwhile() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        (0..100).for_each(|number| put(&mut shard, number, "stored"));
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
        store.release_merged_memtables();
        (50..150).for_each(|number| put(&mut shard, number, "in memory"));
        shard.apply(vec![RowChange::Delete { key: Bytes::from("0000") }]);

        let pinned = shard.view().pin_rows();
        let before = values(&pinned);
        assert_eq!(before.len(), 149);
        assert_eq!(before[0], (Bytes::from("0001"), Bytes::from("stored")));
        assert_eq!(before[49], (Bytes::from("0050"), Bytes::from("in memory")));

        (0..200).for_each(|number| put(&mut shard, number, "later"));
        assert_eq!(values(&pinned), before);
        store.checkpoint(&[shard.freeze((2, 1), Bytes::new(), 0)]).unwrap();
        store.release_merged_memtables();
        assert_eq!(values(&pinned), before);
        shard.clear();
        store.checkpoint(&[shard.freeze((3, 1), Bytes::new(), 0)]).unwrap();
        assert_eq!(values(&pinned), before);
        assert_eq!(values(&shard.view().pin_rows()), []);
    }

    /// Collection 7 has a head. The head of collection 8 is gone, and that of collection 9 has
    /// expired.
    #[test]
    fn pages_follow_their_living_head_in_chunks_of_any_size() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        let put =
            |key, value, flags, expires_at_ms| RowChange::Put { key, value, flags, expires_at_ms };
        let plain = |key| put(key, Bytes::from("value"), 0, None);
        let head = |number: u128| [&[pages::HAS_PAGES][..], &number.to_be_bytes()].concat().into();
        let names =
            |key: &'static [u8], number| (0..50).map(move |it| pages::name(key, number, it));
        let all = names(b"k", 7).chain(names(b"gone", 8)).chain(names(b"old", 9));
        shard.apply(all.chain(["a", "k\0"].map(Bytes::from)).map(plain).collect());
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
        store.release_merged_memtables();
        let heads = [put("k".into(), head(7), 1, None), put("old".into(), head(9), 1, Some(5))];
        shard.apply(heads.into_iter().chain([plain(pages::name(b"k", 7, 50))]).collect());

        let pinned = shard.view().at(5).pin_rows();
        let mut expected: Vec<Bytes> = vec!["a".into(), "k".into()];
        expected.extend(names(b"k", 7).chain([pages::name(b"k", 7, 50), "k\0".into()]));
        for bytes_max in [1, 300, usize::MAX] {
            let (mut keys, mut after) = (Vec::new(), None::<Bytes>);
            while keys.is_empty() || after.is_some() {
                let found = pinned.chunk(after.as_deref(), 0, bytes_max).unwrap();
                keys.extend(chunk::decode(&found.rows).unwrap().into_iter().map(|row| row.0));
                after = found.last;
            }
            assert_eq!(keys, expected, "{bytes_max} bytes");
        }
        let behind = pinned.chunk(Some(b"k"), 0, usize::MAX).unwrap().rows;
        assert_eq!(chunk::decode(&behind).unwrap().len(), 1);
    }

    /// Sums in slices of one row see every row once, and every field of a row counts.
    #[test]
    fn sums_continue_behind_any_row_and_cover_every_field() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        let head: Bytes = [&[pages::HAS_PAGES][..], &7_u128.to_be_bytes()].concat().into();
        let keys = ["a".into(), "k".into(), pages::name(b"k", 7, 0), pages::name(b"k", 7, 1)];
        let put = |key: &Bytes| {
            let (value, flags) = (head.clone(), u8::from(key == "k"));
            RowChange::Put { key: key.clone(), value, flags, expires_at_ms: None }
        };
        shard.apply(keys.iter().chain(&["k\0".into(), "z".into()]).map(put).collect());
        let pinned = shard.view().pin_rows().within(KeyRange::new("", Some("k\0".into())));
        let mut seen: Vec<Bytes> = Vec::new();
        while let Some(last) = pinned.sum(seen.last().map(|it| &it[..]), 1).unwrap().last {
            seen.push(last);
        }
        assert_eq!(seen, keys);
        assert_eq!(pinned.sum(Some(b"x"), 1).unwrap().rows, 0);

        let row = Row { version: 1, flags: 0, expires_at_ms: None, value: "v".into() };
        let digest = |key: &'static str, row: &Row| {
            let mut sum = RowsSum::default();
            sum.add(key.into(), row);
            sum.digest
        };
        assert_eq!(
            digest("k", &row),
            0xd947818b219196cf45b5acc0282ba1ec,
            "the digest is part of the protocol"
        );
        let others = [
            digest("l", &row),
            digest("k", &Row { version: 2, ..row.clone() }),
            digest("k", &Row { flags: 1, ..row.clone() }),
            digest("k", &Row { expires_at_ms: Some(0), ..row.clone() }),
            digest("k", &Row { value: "w".into(), ..row.clone() }),
        ];
        assert!(!others.contains(&digest("k", &row)));
    }

    /// A reader that already has the older rows needs only the newer rows, and can check by the
    /// digest that its older rows still match.
    #[test]
    fn older_rows_are_counted_instead_of_returned() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        (0..100).for_each(|number| put(&mut shard, number, "old"));
        let since = shard.version() + 1;
        let old = chunk::decode(&shard.view().pin_rows().chunk(None, 0, 1 << 20).unwrap().rows);
        (40..50).for_each(|number| put(&mut shard, number, "new"));

        let found = shard.view().pin_rows().chunk(None, since, 1 << 20).unwrap();
        assert_eq!((found.older, found.last), (90, None));
        let newer = chunk::decode(&found.rows).unwrap();
        assert_eq!(newer.len(), 10);
        assert_eq!(newer[0].0, "0040");
        let mut expected = RowsCheck::default();
        let rest = old
            .unwrap()
            .into_iter()
            .filter(|(key, _)| !("0040".."0050").contains(&std::str::from_utf8(key).unwrap()));
        rest.for_each(|(key, stored)| expected.add_row(&key, &stored));
        assert_eq!(found.digest, expected.digest());
    }
}
