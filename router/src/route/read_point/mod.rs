//! Read points: the rows of some ranges as of one moment, for snapshots and read-only transactions.
//!
//! Taking one locks nothing, and writers go on. [`ReadPointStep`](flotilla_shard::ReadPointStep) has the protocol.
//!
//! * `take` prepares the shards, and repeats void attempts until the deadline.
//! * `marks` makes one attempt over several shards, which concurrent callers share.
//! * `pin` talks to the replica that has pinned one shard's rows, and renews and releases them.
//! * `rows` reads the pins, together with the rows that committed transactions still owed to them.
//!
//! Invariants:
//!
//! * Everything that a read point returns was the state at one moment between the call that took it and that call's return.
//! * Every row has the version that an ordinary read returns for the same write.
//! * If a replica drops its pin, reads of it fail. They never return rows of another moment.
//!
//! What is absent: the pages of collections. A collection is read as its head.

mod marks;
mod pin;
mod rows;
mod take;

pub(crate) use take::by_shard;

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::read_point_fallback::BackupRows;
use crate::route::scan::{Page, PageOptions};
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{Entry, FORMAT_19, FORMAT_20, KeyRange, pages};
use rows::PinnedRanges;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a caller checks whether an imminent format upgrade has happened.
const FORMAT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest wait for an imminent format upgrade. It stalls if a node fails.
const FORMAT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Why a read point could not be taken or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadPointError {
    /// A replica no longer has the rows: it has ended, or had no room for them.
    #[error("a node no longer keeps the rows of the snapshot: take a new one")]
    Over,
    /// The keys do not lie in the ranges of the read point.
    #[error("the keys lie outside the snapshot: take one of a wider range")]
    Outside,
    /// A shard cannot be reached, or has refused.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// The rows of some ranges as of one moment. Clones share them, and they stay pinned until the last clone is dropped.
#[derive(Clone)]
pub struct ReadPoint {
    /// Disjoint, and in key order.
    ranges: Arc<[KeyRange]>,
    source: Source,
}

#[derive(Clone)]
enum Source {
    Pins(Arc<PinnedRanges>),
    Backup(Arc<BackupRows>),
}

/// A router's state for read points.
#[derive(Default)]
pub(crate) struct ReadPoints {
    /// Since when callers wait for an imminent upgrade. One that stalls must not delay every read point.
    format_awaited_since: parking_lot::Mutex<Option<Instant>>,
    attempts: marks::SharedAttempts,
    open: pin::OpenPins,
}

impl Router {
    /// Pins the rows of `ranges` as of one moment between this call and its return. Until an upgrade from an earlier release
    /// is complete, this takes a backup point, which pauses writes and cannot be read backwards.
    ///
    /// # Errors
    ///
    /// [`RouteError::Busy`] if a shard has too many read points, or another [`RouteError`] if a shard is unavailable.
    pub async fn read_point(
        &self,
        ranges: Vec<KeyRange>,
        deadline: Instant,
    ) -> Result<ReadPoint, ReadPointError> {
        let ranges: Arc<[KeyRange]> = KeyRange::joined(&ranges).into();
        let source = if await_format(&self.core, deadline).await {
            Source::Pins(take::take(self, &ranges, deadline).await?)
        } else {
            Source::Backup(Arc::new(BackupRows::take(self, ranges.clone(), deadline).await?))
        };
        Ok(ReadPoint { ranges, source })
    }
}

impl ReadPoint {
    /// As [`Router::get_many`], at the read point.
    ///
    /// # Errors
    ///
    /// [`ReadPointError`]; reads have no effect.
    pub async fn get_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, ReadPointError> {
        self.read_keys(keys, false, deadline).await
    }

    /// As [`ReadPoint::get_many`], for callers that need only the versions. The entries may lack their values.
    ///
    /// # Errors
    ///
    /// [`ReadPointError`]; reads have no effect.
    pub async fn get_versions(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, ReadPointError> {
        self.read_keys(keys, true, deadline).await
    }

    async fn read_keys(
        &self,
        keys: Vec<Bytes>,
        keys_only: bool,
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, ReadPointError> {
        if keys.iter().any(|key| pages::is_name(key) || self.around(pages::position(key)).is_none())
        {
            return Err(ReadPointError::Outside);
        }
        match &self.source {
            Source::Pins(rows) => rows.get_many(keys, keys_only, deadline).await,
            Source::Backup(rows) => rows.get_many(keys).await,
        }
    }

    /// As [`Router::page`], at the read point.
    ///
    /// # Errors
    ///
    /// [`ReadPointError`]; reads have no effect.
    pub async fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> Result<Page, ReadPointError> {
        if range.is_empty() {
            return Ok(Page { rows: Vec::new(), rest: None });
        }
        if !self.around(&range.start).is_some_and(|own| own.covers(&range)) {
            return Err(ReadPointError::Outside);
        }
        let page = match &self.source {
            Source::Pins(rows) => rows.page(&range, options, deadline).await?,
            Source::Backup(_) if options.reverse => return Err(reverse_too_early().into()),
            Source::Backup(rows) => rows.page(range.clone(), options).await?,
        };
        Ok(fit(page, range, options))
    }

    /// The range of the read point that has `key`.
    fn around(&self, key: &[u8]) -> Option<&KeyRange> {
        let after = self.ranges.partition_point(|range| &range.start[..] <= key);
        self.ranges[..after].last().filter(|range| range.encloses(key))
    }
}

impl std::fmt::Debug for ReadPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadPoint").field("ranges", &self.ranges).finish_non_exhaustive()
    }
}

/// Cuts a page of `range` down to `options`, which owed rows and the chunks of backup points ignore.
fn fit(mut page: Page, range: KeyRange, options: PageOptions) -> Page {
    let (mut count, mut bytes) = (0, 0);
    for (key, entry) in &mut page.rows {
        if count > 0 && (count >= options.rows_max as usize || bytes >= options.bytes_max) {
            page.rest = Some(match options.reverse {
                true => KeyRange { end: Some(KeyRange::successor(key)), ..range },
                false => KeyRange { start: key.clone(), ..range },
            });
            break;
        }
        if options.keys_only {
            entry.value = Bytes::new();
        }
        count += 1;
        bytes += (key.len() + entry.value.len()) as u64;
    }
    page.rows.truncate(count);
    page
}

/// True if all nodes know read points and reverse pages under locks. Waits for an imminent upgrade, but leaves the caller
/// half of its time.
pub(crate) async fn await_format(core: &RouterCore, deadline: Instant) -> bool {
    // A new cluster of the previous release calls its upgrade imminent even when it has reached format 19.
    let is_older = |node| core.transport.reads(node).is_some_and(|reads| reads < FORMAT_20);
    let is_imminent = |format| core.cluster.require_format(format) == Err(FormatMissing::Imminent);
    let now = core.environment.now();
    while is_imminent(FORMAT_19)
        || is_imminent(FORMAT_20) && !core.other_nodes().into_iter().any(is_older)
    {
        let since = *core.read_points.format_awaited_since.lock().get_or_insert(now);
        let until =
            (now + deadline.saturating_duration_since(now) / 2).min(since + FORMAT_WAIT_MAX);
        if core.environment.now() >= until
            || core.environment.after(FORMAT_POLL_INTERVAL).await.is_err()
        {
            return core.cluster.has_format(FORMAT_20);
        }
    }
    *core.read_points.format_awaited_since.lock() = None;
    core.cluster.has_format(FORMAT_20)
}

/// The error for a reverse scan for which [`await_format`] has returned false.
pub(crate) fn reverse_too_early() -> RouteError {
    let text =
        flotilla_shard::until_upgraded!("reverse scans in snapshots and under locks are refused");
    RouteError::Unfit(format!("{text}, or `Engine::upgrade`"))
}

/// Renews the open pins if that is due, and wakes the callers whose deadline has passed.
pub(crate) fn sweep(core: &RouterCore, now: Instant) {
    core.read_points.attempts.expire(now);
    pin::renew_all(core, now);
}
