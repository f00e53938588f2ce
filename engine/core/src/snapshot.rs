//! Snapshots: the rows of a range as of one moment, over any number of shards.
//!
//! The leaders pin the rows as they do for a backup: see [backup
//! points](flotilla_router::backup::point). This module reads them.
//!
//! Invariants:
//!
//! * Everything that a snapshot returns is the state at one moment between the call that took it
//!   and that call's return.
//! * If a node releases the pinned rows, reads of them fail: a snapshot never returns rows of
//!   another moment.
//!
//! What is absent: reverse scans, which backup points do not support.

use crate::entry::{KeyValue, Version, time_of};
use crate::error::Error;
use crate::keys::Keys;
use bytes::Bytes;
use flotilla_router::backup::point::{BackupPoint, BackupPointError};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::replica::shift_ms;
use flotilla_shard::{KeyRange, Kind, pages};
use flotilla_storage::store::{row_of, rows_of};
use futures_core::Stream;
use futures_util::future::try_join_all;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::SystemTime;
use tokio::sync::OnceCell;

/// Maximum bytes of keys and values in one page of a scan.
const PAGE_BYTES: u32 = 1 << 20;

/// The rows of a range as of one moment; taken by [`Engine::snapshot`](crate::Engine::snapshot).
///
/// Clones share the snapshot. The nodes keep its rows, on disk and in memory, until the last clone
/// is dropped, so take one for reports, not for each request.
#[derive(Clone, Debug)]
pub struct Snapshot {
    kept: Arc<SnapshotState>,
}

#[derive(Debug)]
struct SnapshotState {
    cut: BackupPoint,
    range: KeyRange,
    taken_ms: u64,
    /// The clock of each shard, read only when a key with an expiry is found.
    clocks: Vec<OnceCell<Clock>>,
    key_bytes_max: usize,
}

/// A shard's clock at the snapshot, by which its keys expire.
#[derive(Clone, Copy, Debug)]
struct Clock {
    shown_ms: u64,
    /// How far the shard's clock is ahead of the clients' clocks, if that is significant.
    shift_ms: i64,
}

impl Snapshot {
    pub(crate) fn new(cut: BackupPoint, range: KeyRange, key_bytes_max: usize) -> Snapshot {
        let taken_ms = crate::entry::ms_of(SystemTime::now());
        let clocks = cut.shards().iter().map(|_| OnceCell::new()).collect();
        Snapshot { kept: Arc::new(SnapshotState { cut, range, taken_ms, clocks, key_bytes_max }) }
    }

    /// The value of `key` in the snapshot; `None` if it was absent.
    ///
    /// # Errors
    ///
    /// [`Error::OutsideSnapshot`], [`Error::SnapshotOver`], [`Error::WrongType`] for a collection, or another [`Error`] if its node cannot be reached.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        if !self.kept.range.encloses(&key) {
            return Err(Error::OutsideSnapshot);
        }
        let end = Some(KeyRange::successor(&key));
        let mut rest = Some(KeyRange { start: key, end });
        while let Some(range) = rest {
            let page = self.kept.read(range, 1).await?;
            if let Some(row) = page.rows.into_iter().next() {
                return Ok(Some(row?.value));
            }
            rest = page.rest;
        }
        Ok(None)
    }

    /// The values of `keys` in the snapshot, in their order.
    ///
    /// # Errors
    ///
    /// As [`Snapshot::get`].
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        try_join_all(keys.into_iter().map(|key| self.get(key))).await
    }

    /// The rows of `range` in the snapshot, in key order, as a stream. The stream keeps the
    /// snapshot alive.
    pub fn scan<K>(&self, range: impl Keys<K>) -> SnapshotScan {
        self.scan_range(&range.into_range())
    }

    /// The rows whose keys begin with `prefix`: see [`Snapshot::scan`].
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> SnapshotScan {
        self.scan_range(&KeyRange::prefix(Bytes::copy_from_slice(prefix.as_ref())))
    }

    fn scan_range(&self, range: &KeyRange) -> SnapshotScan {
        let (kept, rest) = (Arc::clone(&self.kept), self.kept.range.clip(range));
        SnapshotScan {
            kept,
            rest,
            rows: Vec::new().into_iter(),
            reading: None,
            skips_collections: false,
        }
    }
}

/// One page of a snapshot scan, and the range that remains after it.
struct Page {
    /// The rows, with `Error::WrongType` in place of each collection.
    rows: Vec<Result<KeyValue, Error>>,
    rest: Option<KeyRange>,
}

impl SnapshotState {
    /// Reads the first page of `range`, which must not be empty. The page may have no rows although
    /// more follow.
    async fn read(&self, range: KeyRange, bytes_max: u32) -> Result<Page, Error> {
        let mut shards = self.cut.shards().iter().enumerate();
        let Some((at, (shard, _))) = shards.find(|(_, it)| it.0.range.encloses(&range.start))
        else {
            return Err(Error::OutsideSnapshot);
        };
        let is_first = shard.range.start == range.start;
        let mut after =
            (!is_first).then(|| pages::alias(key_before(&range.start, self.key_bytes_max)));
        let chunk = loop {
            let mut chunk = self.cut.chunk(at, after, 0, bytes_max).await?;
            // If the chunk ends inside a collection, skip the collection's remaining pages.
            chunk.last = chunk.last.map(|last| last.slice_ref(pages::position(&last)));
            match chunk.last {
                Some(last) if last < range.start => after = Some(pages::alias(last)),
                _ => break chunk,
            }
        };
        let mut rows = Vec::new();
        for (key, stored) in rows_of(&chunk.rows).map_err(Error::Corrupt)? {
            if range.contains(&key) && !pages::is_name(&key) {
                rows.extend(self.row(at, &pages::into_unaliased(key), &stored).await?);
            }
        }
        let next = match chunk.last {
            Some(last) => Some(KeyRange::successor(&last)),
            None => shard.range.end.clone(),
        };
        let rest = next.map(|start| KeyRange { start, end: range.end });
        Ok(Page { rows, rest: rest.filter(|rest| !rest.is_empty()) })
    }

    /// Decodes a stored row. `None` if it had expired; an inner error if it is a collection.
    async fn row(
        &self,
        at: usize,
        key: &Bytes,
        stored: &[u8],
    ) -> Result<Option<Result<KeyValue, Error>>, Error> {
        let row = row_of(key, stored).map_err(Error::Corrupt)?;
        let mut expires_at = None;
        if let Some(at_ms) = row.expires_at_ms {
            let clock = self.clocks[at].get_or_try_init(|| self.read_clock(at)).await?;
            if row.is_expired(clock.shown_ms) {
                return Ok(None);
            }
            expires_at = Some(time_of(at_ms.saturating_add_signed(-clock.shift_ms)));
        }
        if row.flags != 0 {
            return Ok(Some(Err(Error::of_collection(key, Some(Kind::of(row.flags))))));
        }
        // Copy, since a slice would keep the whole chunk in memory.
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(&row.value));
        Ok(Some(Ok(KeyValue { key, value, version: Version(row.version), expires_at })))
    }

    async fn read_clock(&self, at: usize) -> Result<Clock, Error> {
        let record = self.cut.record(at).await?;
        let meta = ShardMeta::decode(record).map_err(|error| Error::Corrupt(error.to_string()))?;
        let now_ms = self.taken_ms.saturating_add_signed(meta.ahead_ms);
        let shown_ms = now_ms.max(meta.stamp_ms).max(meta.ceiling_ms);
        Ok(Clock { shown_ms, shift_ms: shift_ms(meta.ahead_ms) })
    }
}

/// The greatest key below `key`, among keys of at most `bytes_max` bytes. Longer keys may lie in
/// between.
fn key_before(key: &[u8], bytes_max: usize) -> Bytes {
    let mut before = key.to_vec();
    if let Some(last @ 1..) = before.pop() {
        before.push(last - 1);
        before.resize(bytes_max.max(before.len()), u8::MAX);
    }
    before.into()
}

impl From<BackupPointError> for Error {
    fn from(error: BackupPointError) -> Error {
        match error {
            BackupPointError::Over { .. } => Error::SnapshotOver,
            BackupPointError::OlderRelease(_) => Error::Cluster(error.to_string()),
            BackupPointError::Route(error) => error.into(),
            _ => Error::Timeout { maybe_committed: false },
        }
    }
}

/// A stream of the rows of a [`Snapshot`], in key order. It ends after an error, except for [`Error::WrongType`].
#[must_use = "a scan reads nothing until it is polled"]
pub struct SnapshotScan {
    kept: Arc<SnapshotState>,
    /// The range that was not read yet.
    rest: Option<KeyRange>,
    rows: std::vec::IntoIter<Result<KeyValue, Error>>,
    reading: Option<PageFuture>,
    skips_collections: bool,
}

type PageFuture = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

impl SnapshotScan {
    /// As [`Scan::skip_collections`](crate::Scan::skip_collections).
    pub fn skip_collections(mut self) -> SnapshotScan {
        self.skips_collections = true;
        self
    }

    /// Returns the next row; `None` at the end. Dropping the future loses no row.
    ///
    /// # Errors
    ///
    /// As [`Snapshot::get`]. The next call returns `None`, except after a collection, where the
    /// scan continues.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for SnapshotScan {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            let skips = this.skips_collections;
            if let Some(row) = this.rows.find(|row| row.is_ok() || !skips) {
                return Poll::Ready(Some(row));
            }
            if this.reading.is_none() {
                let Some(range) = this.rest.take() else { return Poll::Ready(None) };
                let kept = Arc::clone(&this.kept);
                this.reading = Some(Box::pin(async move { kept.read(range, PAGE_BYTES).await }));
            }
            let Some(reading) = &mut this.reading else { continue };
            let Poll::Ready(read) = reading.as_mut().poll(context) else { return Poll::Pending };
            this.reading = None;
            match read {
                Ok(page) => (this.rows, this.rest) = (page.rows.into_iter(), page.rest),
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }
}

impl std::fmt::Debug for SnapshotScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotScan").field("rest", &self.rest).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_lies_between_a_key_and_the_one_before() {
        let before = |key: &[u8]| key_before(key, 3);
        assert_eq!(before(b"b"), &b"a\xff\xff"[..]);
        assert_eq!(before(b"b\x01"), &b"b\0\xff"[..]);
        assert_eq!(before(b"b\0"), "b");
        assert_eq!(before(b"abcd"), "abcc", "longer than keys can be now");
        assert_eq!(before(b""), "");
    }
}
