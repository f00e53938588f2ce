//! Snapshots: the rows of a range as of one moment, over any number of shards.
//!
//! Invariants:
//!
//! * Everything that a snapshot returns is the state at one moment between the call that took it
//!   and that call's return.
//! * If a node releases the pinned rows, reads of them fail: a snapshot never returns rows of
//!   another moment.
//!
//! What is absent: pinning the rows (the router's [read points](flotilla_router::route::read_point)).

use crate::engine::{Engine, WeakEngine};
use crate::entry::KeyValue;
use crate::error::Error;
use crate::keys::{Keys, with_prefix};
use crate::options::deadline_after;
use crate::scan::{PageFuture, PageSource, Scan};
use crate::view::View;
use bytes::Bytes;
use flotilla_router::backup::point::BackupPointError;
use flotilla_router::route::read_point::{ReadPoint, ReadPointError};
use flotilla_router::{PageOptions, Router};
use flotilla_shard::{Entry, KeyRange, detach_value, pages};
use futures_core::Stream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The rows of a range as of one moment; taken by [`Engine::snapshot`].
///
/// Clones, views and scans share the snapshot. The nodes keep its rows, on disk and in memory, until
/// the last of them is dropped.
#[derive(Clone, Debug)]
pub struct Snapshot {
    shared: Arc<SnapshotState>,
}

#[derive(Debug)]
struct SnapshotState {
    point: ReadPoint,
    range: KeyRange,
    router: Router,
    timeout: Duration,
    /// A snapshot does not keep a dropped engine and its directory open.
    engine: WeakEngine,
}

impl Snapshot {
    pub(crate) fn new(engine: &Engine, point: ReadPoint, range: KeyRange) -> Snapshot {
        let (router, timeout) = (engine.router().clone(), engine.request_timeout());
        let engine = engine.downgrade();
        Snapshot { shared: Arc::new(SnapshotState { point, range, router, timeout, engine }) }
    }

    /// All reads of the snapshot: versions, scans in both directions, keyspaces and types.
    pub fn view(&self) -> View {
        View::from(self)
    }

    /// The value of `key` in the snapshot; `None` if it was absent.
    ///
    /// # Errors
    ///
    /// [`Error::OutsideSnapshot`], [`Error::SnapshotOver`], [`Error::WrongType`] for a collection, or another [`Error`] if its node cannot be reached.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.view().get(key).await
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
        self.view().get_many(keys).await
    }

    /// The rows of `range` in the snapshot, in key order, as a stream. The scans of
    /// [`Snapshot::view`] have more options.
    pub fn scan<K>(&self, range: impl Keys<K>) -> SnapshotScan {
        SnapshotScan(self.rows(&range.into_range()))
    }

    /// The rows whose keys begin with `prefix`: see [`Snapshot::scan`].
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> SnapshotScan {
        self.scan(with_prefix(prefix))
    }

    pub(crate) fn engine(&self) -> Result<Engine, Error> {
        self.shared.engine.upgrade().ok_or(Error::Shutdown)
    }

    pub(crate) fn router(&self) -> &Router {
        &self.shared.router
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.shared.timeout
    }

    /// The entries of `keys`. An invalid key is absent.
    pub(crate) async fn entries(&self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Error> {
        let SnapshotState { point, range, router, timeout, .. } = &*self.shared;
        let (engine, mut places, mut valid) = (self.engine()?, Vec::new(), Vec::new());
        for (place, key) in keys.iter().enumerate() {
            if !range.encloses(key) {
                return Err(Error::OutsideSnapshot);
            }
            if engine.check_key(key).is_ok() {
                places.push(place);
                valid.push(pages::alias(key.clone()));
            }
        }
        let found = point.get_many(valid, deadline_after(*timeout)).await?;
        let keep =
            |entry: Entry| Entry { value: detach_value(entry.value, router.budget()), ..entry };
        let mut entries = vec![None; keys.len()];
        places.into_iter().zip(found).for_each(|(place, entry)| entries[place] = entry.map(keep));
        Ok(entries)
    }

    pub(crate) fn rows(&self, range: &KeyRange) -> Scan {
        let range = self.shared.range.clip(range).unwrap_or_else(KeyRange::empty);
        let source = PageSource::Snapshot(self.clone());
        Scan::new(self.router().clone(), source, range, self.timeout(), false)
    }

    pub(crate) fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> PageFuture {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            if !shared.range.covers(&range) {
                return Err(Error::OutsideSnapshot);
            }
            Ok(shared.point.page(range, options, deadline).await?)
        })
    }
}

impl From<ReadPointError> for Error {
    fn from(error: ReadPointError) -> Error {
        match error {
            ReadPointError::Outside => Error::OutsideSnapshot,
            ReadPointError::Route(error) => error.into(),
            _ => Error::SnapshotOver,
        }
    }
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
#[derive(Debug)]
pub struct SnapshotScan(Scan);

impl SnapshotScan {
    /// As [`Scan::skip_collections`].
    pub fn skip_collections(self) -> SnapshotScan {
        SnapshotScan(self.0.skip_collections())
    }

    /// Returns the next row; `None` at the end. Dropping the future loses no row.
    ///
    /// # Errors
    ///
    /// As [`Snapshot::get`]. The next call returns `None`, except after a collection, where the
    /// scan continues.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        self.0.next().await
    }
}

impl Stream for SnapshotScan {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(context)
    }
}
