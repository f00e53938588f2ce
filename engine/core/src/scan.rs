//! Reads ranges of keys row by row.
//!
//! A scan keeps the range that it has not read yet and reads it page by page. Between pages it holds
//! nothing but its source, so that it may be paused for any time.

use crate::engine::Transaction;
use crate::entry::{Entry, KeyValue, check_string};
use crate::error::Error;
use crate::options::deadline_after;
use crate::snapshot::Snapshot;
use bytes::Bytes;
use flotilla_router::{Page, PageOptions, Router};
use flotilla_shard::{Consistency, KeyRange, Kind};
use futures_core::Stream;
use futures_util::TryFutureExt;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Maximum number of rows per page: enough to make the round trip negligible.
const PAGE_ROWS_MAX: u64 = 1024;

/// The same after the first page. Each page seeks in all levels again, and leaves its first blocks in the cache.
const LATER_PAGE_ROWS_MAX: u64 = 4096;

/// Minimum number of rows per page if collections are skipped: there may be many before the limit is reached.
const SKIPPING_ROWS_MIN: u64 = 64;

/// Maximum size of a page, which a slow reader keeps in memory.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// A stream of rows, created by [`Engine::scan`](crate::Engine::scan) and
/// [`View::scan`](crate::View::scan).
///
/// Nothing is read before it is polled. It implements [`futures_core::Stream`]; programs without the
/// `futures` crates can call [`Scan::next`]. The stream ends after an error, except for
/// [`Error::WrongType`], which stands for a collection of Redis clients.
#[must_use = "a scan reads nothing until it is polled"]
pub struct Scan {
    router: Router,
    source: PageSource,
    /// The range that was not read yet.
    rest: Option<KeyRange>,
    reverse: bool,
    keys_only: bool,
    skips_collections: bool,
    /// The key set by `after`, until it is applied to the range for the first page.
    after: Option<Bytes>,
    /// The keyspace prefix, which is stripped from all returned keys.
    prefix: Bytes,
    /// Rows left until the limit is reached; `None`: no limit.
    rows_left: Option<u64>,
    page_rows_max: u64,
    timeout: Duration,
    may_block: bool,
    consistency: Consistency,
    /// The buffered rows from the front and from the back of the range, each ordered from its end
    /// inwards.
    pages: [VecDeque<(Bytes, flotilla_shard::Entry)>; 2],
    fetching: Option<(End, PageFuture)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Front,
    Back,
}

/// Where a scan reads its pages.
pub(crate) enum PageSource {
    Latest,
    Snapshot(Snapshot),
    Transaction(Transaction),
}

pub(crate) type PageFuture = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

impl Scan {
    pub(crate) fn new(
        router: Router,
        source: PageSource,
        range: KeyRange,
        timeout: Duration,
        may_block: bool,
    ) -> Scan {
        Scan {
            router,
            source,
            rest: (!range.is_empty()).then_some(range),
            reverse: false,
            keys_only: false,
            skips_collections: false,
            after: None,
            prefix: Bytes::new(),
            rows_left: None,
            page_rows_max: PAGE_ROWS_MAX,
            timeout,
            may_block,
            consistency: Consistency::Linearizable,
            pages: Default::default(),
            fetching: None,
        }
    }

    /// Makes keys relative to `prefix`, which all keys of the range have: it is added to given
    /// keys, and stripped from returned keys.
    pub(crate) fn below(self, prefix: Bytes) -> Scan {
        Scan { prefix, ..self }
    }

    /// Starts after `key`, in the direction of the scan. Use it to resume where an earlier scan
    /// stopped.
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// for key in ["a", "b", "c"] {
    ///     db.put(key, "value").await?;
    /// }
    /// let page = db.scan(..).keys_only().limit(2).into_vec().await?;
    /// let next = db.scan(..).after(&page[1].key).limit(2).into_vec().await?;
    /// assert_eq!((next.len(), &next[0].key[..]), (1, &b"c"[..]));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn after(mut self, key: impl AsRef<[u8]>) -> Scan {
        self.after = Some([&self.prefix[..], key.as_ref()].concat().into());
        self
    }

    /// Leaves the values empty: they are neither copied nor sent.
    pub fn keys_only(mut self) -> Scan {
        self.keys_only = true;
        self
    }

    /// Skips hashes, lists and other Redis collections. Otherwise each of them yields an
    /// [`Error::WrongType`], unless the scan reads [keys only](Scan::keys_only).
    pub fn skip_collections(mut self) -> Scan {
        self.skips_collections = true;
        self
    }

    /// Ends the scan after `rows` rows.
    pub fn limit(mut self, rows: u64) -> Scan {
        self.rows_left = Some(rows);
        self
    }

    /// Reads the range from its end backwards.
    pub fn reverse(mut self) -> Scan {
        self.reverse = true;
        self
    }

    /// Sets the timeout of each page. Default: the engine's request timeout.
    pub fn timeout(mut self, timeout: Duration) -> Scan {
        (self.timeout, self.may_block) = (timeout, false);
        self
    }

    /// Sets the consistency of each page. Default: linearizable. Scans of snapshots and
    /// transactions ignore it.
    pub fn consistency(mut self, consistency: Consistency) -> Scan {
        self.consistency = consistency;
        self
    }

    /// Returns the next row; `None` at the end. Dropping the future loses no row.
    ///
    /// # Errors
    ///
    /// An [`Error`] if a page could not be read; the next call returns `None`. [`Error::WrongType`]
    /// for a collection; the next call continues after it.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the last remaining row. The two ends of the scan never cross. With a limit, all rows
    /// up to the limit are read first.
    ///
    /// # Errors
    ///
    /// As [`Scan::next`].
    pub async fn next_back(&mut self) -> Option<Result<KeyValue, Error>> {
        std::future::poll_fn(|context| self.poll_end(End::Back, context)).await
    }

    /// Reads all rows that are left.
    ///
    /// # Errors
    ///
    /// As [`Scan::next`].
    pub async fn into_vec(mut self) -> Result<Vec<KeyValue>, Error> {
        let mut rows = Vec::new();
        while let Some(row) = self.next().await {
            rows.push(row?);
        }
        Ok(rows)
    }

    fn poll_end(
        &mut self,
        end: End,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<KeyValue, Error>>> {
        loop {
            let [front, back] = &mut self.pages;
            let lacking = self.rows_left.map(|rows| rows.saturating_sub(front.len() as u64));
            let is_all = lacking == Some(0) || self.rest.is_none() && self.fetching.is_none();
            let row = match (end, self.rows_left) {
                (_, Some(0)) => return Poll::Ready(None),
                (End::Front, _) => front.pop_front().or_else(|| is_all.then(|| back.pop_back())?),
                (End::Back, None) => {
                    back.pop_front().or_else(|| is_all.then(|| front.pop_back())?)
                }
                (End::Back, Some(rows)) if is_all => {
                    front.truncate(usize::try_from(rows).unwrap_or(usize::MAX));
                    front.pop_back()
                }
                (End::Back, Some(_)) => None,
            };
            if let Some((mut key, entry)) = row {
                self.rows_left = self.rows_left.map(|rows| rows - 1);
                if !self.keys_only {
                    check_string(&key, Some(&entry))?;
                }
                bytes::Buf::advance(&mut key, self.prefix.len());
                return Poll::Ready(Some(Ok(KeyValue::of(
                    key,
                    Entry::to_keep(entry, self.router.budget()),
                ))));
            }
            if is_all {
                return Poll::Ready(None);
            }
            let end = if lacking.is_some() { End::Front } else { end };
            if let Err(error) = ready!(self.poll_page(end, lacking, context)) {
                (self.rows_left, self.pages) = (Some(0), Default::default());
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    /// Polls the page read that is in flight, or starts to read a page of at most `rows_max` rows
    /// at `end`.
    fn poll_page(
        &mut self,
        end: End,
        rows_max: Option<u64>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        if self.fetching.is_none()
            && let Some(range) = self.take_rest()
        {
            let rows_min = if self.skips_collections { SKIPPING_ROWS_MIN } else { 0 };
            let options = PageOptions {
                rows_max: rows_max.unwrap_or(u64::MAX).clamp(rows_min, self.page_rows_max) as u32,
                bytes_max: PAGE_BYTES_MAX,
                reverse: self.reverse != (end == End::Back),
                keys_only: self.keys_only,
            };
            if self.may_block
                && matches!(self.source, PageSource::Latest)
                && let Some(page) = self.router.page_directly(&range, options, self.consistency)
            {
                self.add(end, page);
                return Poll::Ready(Ok(()));
            }
            let deadline = deadline_after(self.timeout);
            let page: PageFuture = match &self.source {
                PageSource::Latest => Box::pin(
                    self.router
                        .page_with(range, options, self.consistency, deadline)
                        .map_err(Error::from),
                ),
                PageSource::Snapshot(snapshot) => snapshot.page(range, options, deadline),
                PageSource::Transaction(tx) => tx.page(range, options, deadline, self.may_block),
            };
            self.fetching = Some((end, page));
        }
        let Some((end, fetching)) = &mut self.fetching else { return Poll::Ready(Ok(())) };
        let (end, page) = (*end, ready!(fetching.as_mut().poll(context)));
        self.fetching = None;
        Poll::Ready(page.map(|page| self.add(end, page)))
    }

    fn take_rest(&mut self) -> Option<KeyRange> {
        let behind = match self.after.take() {
            None => return self.rest.take(),
            Some(key) if self.reverse => KeyRange::new("", Some(key)),
            Some(key) => KeyRange::new(KeyRange::successor(&key), None),
        };
        self.rest.take()?.clip(&behind)
    }

    fn add(&mut self, end: End, Page { mut rows, rest }: Page) {
        if self.skips_collections {
            rows.retain(|(_, entry)| entry.kind == Kind::String);
        }
        match &mut self.pages[end as usize] {
            page if page.is_empty() => *page = rows.into(),
            page => page.extend(rows),
        }
        self.rest = rest;
        // A transaction conflicts with writes to all that it has fetched.
        if !matches!(self.source, PageSource::Transaction(_)) {
            self.page_rows_max = LATER_PAGE_ROWS_MAX;
        }
    }
}

impl Stream for Scan {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_end(End::Front, context)
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan")
            .field("rest", &self.rest)
            .field("reverse", &self.reverse)
            .finish_non_exhaustive()
    }
}
