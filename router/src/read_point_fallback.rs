//! Serves a [read point](crate::route::read_point) from a [backup point](crate::backup::point), while the cluster may have
//! nodes of a release without read points.
//!
//! Chunks have all stored rows, so expiry is judged here, by the router's wall clock when the point was taken.
//!
//! What is absent: reverse scans and deadlines of reads. Chunks go forwards, and have timeouts of their own.

use crate::backup::point::{BackupPoint, BackupPointError};
use crate::error::RouteError;
use crate::route::read_point::ReadPointError;
use crate::route::scan::{Page, PageOptions};
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::times::{ClockOffset, ShardTime};
use flotilla_shard::{Descriptor, Entry, KeyRange, pages, row_of, rows_of};
use futures_util::future::{BoxFuture, try_join_all};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// How much longer than a key its predecessor is made. Only keys with as many bytes of 0xff lie between the two.
const PADDING_BYTES: usize = 64;

/// The most keys that are read at the same time. Each takes a request that bypasses admission control.
const PARALLEL_GETS_MAX: usize = 256;

/// The size that rows are assumed to have before any is read.
const FIRST_ROW_BYTES: u64 = 256;

/// A backup point that is read by key.
pub(crate) struct BackupRows {
    point: BackupPoint,
    taken_ms: u64,
    /// The mean size of the rows in the last chunk.
    row_bytes: AtomicU64,
    /// The clock of each shard, read only when a key with an expiry is found.
    clocks: Vec<OnceLock<Clock>>,
}

/// A shard's clock at the backup point, by which its keys expire.
#[derive(Clone, Copy)]
struct Clock {
    shown_ms: u64,
    /// How far the shard's clock is ahead of the clients' clocks, if that is significant.
    offset: ClockOffset,
}

impl BackupRows {
    /// Pins the shards that `ranges` touch. The future is large and rarely needed, so it is boxed.
    pub(crate) fn take(
        router: &Router,
        ranges: Arc<[KeyRange]>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<BackupRows, ReadPointError>> {
        let is_wanted =
            move |shard: &Descriptor| ranges.iter().any(|it| shard.range.clip(it).is_some());
        Box::pin(async move {
            let point = router.take_with_retries(is_wanted, false, deadline).await?;
            let clocks = vec![OnceLock::new(); point.shards().len()];
            Ok(BackupRows {
                point,
                taken_ms: router.environment().wall_ms(),
                row_bytes: AtomicU64::new(FIRST_ROW_BYTES),
                clocks,
            })
        })
    }

    pub(crate) async fn get_many(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Option<Entry>>, ReadPointError> {
        let mut values = Vec::with_capacity(keys.len());
        for keys in keys.chunks(PARALLEL_GETS_MAX) {
            let gets: Vec<_> = keys.iter().map(|key| self.get(key.clone())).collect();
            values.extend(try_join_all(gets).await?);
        }
        Ok(values)
    }

    async fn get(&self, key: Bytes) -> Result<Option<Entry>, ReadPointError> {
        let mut rest = Some(KeyRange::only(&pages::into_unaliased(key)));
        while let Some(range) = rest {
            let mut page = self.read(range, 1).await?;
            if let Some((_, entry)) = page.rows.pop() {
                return Ok(Some(entry));
            }
            rest = page.rest;
        }
        Ok(None)
    }

    /// Reads the first page of `range`, which must not be empty. The page may exceed `options`, or have no rows although more
    /// follow.
    pub(crate) async fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
    ) -> Result<Page, ReadPointError> {
        // Chunks are limited only in bytes, and surplus rows would be fetched again for the next page.
        let wanted_bytes = self.row_bytes.load(Relaxed).saturating_mul(options.rows_max.into());
        self.read(range, wanted_bytes.min(options.bytes_max)).await
    }

    async fn read(&self, range: KeyRange, bytes_max: u64) -> Result<Page, ReadPointError> {
        let shards = self.point.shards();
        let at = shards.iter().position(|(shard, _)| shard.range.encloses(&range.start));
        let at = at.ok_or(ReadPointError::Outside)?;
        let (shard, bytes_max) =
            (&shards[at].0.range, u32::try_from(bytes_max).unwrap_or(u32::MAX));
        let mut after =
            (shard.start != range.start).then(|| pages::alias(key_before(&range.start)));
        let chunk = loop {
            let mut chunk = self.point.chunk(at, after, 0, bytes_max).await?;
            // If the chunk ends inside a collection, skip the collection's remaining pages.
            chunk.last = chunk.last.map(|last| last.slice_ref(pages::position(&last)));
            match chunk.last {
                Some(last) if last < range.start => after = Some(pages::alias(last)),
                _ => break chunk,
            }
        };
        let mut rows = Vec::new();
        let found = rows_of(&chunk.rows).map_err(RouteError::Corrupt)?;
        if let Some(mean) = chunk.rows.len().checked_div(found.len()) {
            self.row_bytes.store(mean as u64, Relaxed);
        }
        for (key, stored) in found {
            if range.contains(&key) && !pages::is_name(&key) {
                // Copy, since a slice would keep the whole chunk in memory.
                let key = Bytes::copy_from_slice(pages::unaliased(&key));
                let entry = self.entry(at, &key, &stored).await?;
                rows.extend(entry.map(|entry| (key, entry)));
            }
        }
        let next = match chunk.last {
            Some(last) => Some(KeyRange::successor(&last)),
            None => shard.end.clone(),
        };
        let rest = next.map(|start| KeyRange { start, end: range.end });
        Ok(Page { rows, rest: rest.filter(|rest| !rest.is_empty()) })
    }

    /// Decodes a stored row. `None` if it had expired.
    async fn entry(
        &self,
        at: usize,
        key: &[u8],
        stored: &[u8],
    ) -> Result<Option<Entry>, ReadPointError> {
        let mut entry = Entry::from(row_of(key, stored).map_err(RouteError::Corrupt)?);
        if let Some(at_ms) = entry.expires_at_ms {
            let clock = self.clock(at).await?;
            if at_ms <= clock.shown_ms {
                return Ok(None);
            }
            entry.left_ms = Some(at_ms - clock.shown_ms);
            entry.expires_at_ms = Some(clock.offset.to_wall(ShardTime(at_ms)).0);
        }
        Ok(Some(entry))
    }

    async fn clock(&self, at: usize) -> Result<Clock, ReadPointError> {
        if let Some(clock) = self.clocks[at].get() {
            return Ok(*clock);
        }
        let record = self.point.record(at).await?;
        let meta = ShardMeta::decode(record).map_err(|it| RouteError::Corrupt(it.to_string()))?;
        let now_ms = self.taken_ms.saturating_add_signed(meta.ahead_ms);
        let shown_ms = now_ms.max(meta.stamp_ms).max(meta.ceiling_ms);
        Ok(*self.clocks[at]
            .get_or_init(|| Clock { shown_ms, offset: ClockOffset::measured(meta.ahead_ms) }))
    }
}

/// A key just below `key`, since chunks begin after a key.
fn key_before(key: &[u8]) -> Bytes {
    let mut before = key.to_vec();
    if let Some(last @ 1..) = before.pop() {
        before.push(last - 1);
        before.extend([u8::MAX; PADDING_BYTES]);
    }
    before.into()
}

impl From<BackupPointError> for ReadPointError {
    fn from(error: BackupPointError) -> ReadPointError {
        match error {
            BackupPointError::Over { .. } => ReadPointError::Over,
            BackupPointError::OlderRelease(_) => RouteError::Unfit(error.to_string()).into(),
            BackupPointError::Route(error) => error.into(),
            BackupPointError::Void(_) => RouteError::Timeout { maybe_committed: false }.into(),
        }
    }
}
