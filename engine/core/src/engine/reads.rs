//! Reads: single keys, several keys, scans, snapshots and watches.

use super::Engine;
use crate::entry::{Entry, KeyValue, check_string};
use crate::error::{Error, unexpected};
use crate::keys::{Keys, with_prefix};
use crate::options::{ReadOptions, WAIT_MAX, deadline_after};
use crate::scan::{PageSource, Scan};
use crate::snapshot::Snapshot;
use crate::view::View;
use crate::watch::{Watch, WatchPosition};
use bytes::Bytes;
use flotilla_shard::{Answer, Consistency, FORMAT_20, KeyRange, Operation};
use futures_util::future::Either;
use std::cell::Cell;
use std::task::Poll;
use std::time::Instant;

/// A thread yields after this many direct reads, which take about a millisecond.
const READS_PER_TURN: u32 = 4096;

impl Engine {
    /// The latest rows, for code that also reads snapshots and transactions.
    pub fn view(&self) -> View {
        View::from(self)
    }

    /// Reads the value of `key`; `None` if the key is absent.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], [`Error::WrongType`] for a collection of Redis clients, or another [`Error`]. Reads have no effect.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let entry = self.get_with(key, &ReadOptions::default()).await?;
        Ok(entry.map(|entry| entry.value))
    }

    /// Reads the value of `key` with its version and expiry; `None` if the key is absent.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// use flotilla::ReadOptions;
    /// use std::time::Duration;
    ///
    /// let version = db.put("key", "value").await?;
    /// let options = ReadOptions::new().timeout(Duration::from_secs(1));
    /// let entry = db.get_with("key", &options).await?.expect("it was just put");
    /// assert_eq!((&entry.value[..], entry.version), (&b"value"[..], version));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>, Error> {
        self.read(self.copy_key(key.as_ref())?, None, options).await
    }

    /// As `read_stored`, for a key that must not be a collection.
    pub(super) async fn read(
        &self,
        key: Bytes,
        deadline: Option<Instant>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>, Error> {
        let (key, entry) = self.read_stored(key, deadline, options).await?;
        check_string(&key, entry.as_ref())?;
        Ok(entry.map(|entry| Entry::to_keep(entry, self.router().budget())))
    }

    /// Reads `key` directly on this thread if possible. Otherwise sends a request, which ends at
    /// `deadline` or, without one, after the timeout of `options`. Returns the key with its entry.
    pub(super) async fn read_stored(
        &self,
        key: Bytes,
        deadline: Option<Instant>,
        options: &ReadOptions,
    ) -> Result<(Bytes, Option<flotilla_shard::Entry>), Error> {
        let (router, read) = (self.router(), Operation::Get { key });
        let may_block = self.may_block && options.timeout.is_none();
        yield_periodically().await;
        // A zero timeout always fails with a timeout, even if the row could be read directly.
        let has_time = options.timeout.is_none_or(|timeout| !timeout.is_zero());
        let direct = has_time.then(|| router.read_directly(&read, options.consistency, may_block));
        let answer = match direct.flatten() {
            Some(answer) => answer,
            None => {
                let deadline = deadline.unwrap_or_else(|| self.deadline(options.timeout));
                // Boxed, so that the future of the common direct read stays small.
                let started = Box::pin(match options.consistency {
                    Consistency::Linearizable => router.start_shared(read.clone(), deadline),
                    weaker => Either::Right(router.start_read(read.clone(), weaker, deadline)),
                });
                started.await?
            }
        };
        let Operation::Get { key } = read else { unreachable!("it was made above") };
        let Answer::Value(entry) = answer else { unexpected(&answer) };
        Ok((key, entry))
    }

    /// True if `key` has a value. The value itself is not transferred.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    pub async fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let (router, key) = (self.router(), self.copy_key(key.as_ref())?);
        let get = Operation::Get { key: key.clone() };
        yield_periodically().await;
        if let Some(Answer::Value(entry)) =
            router.read_directly(&get, Consistency::Linearizable, self.may_block)
        {
            return Ok(entry.is_some());
        }
        let found = router.get_within(vec![key], u64::MAX, true, self.deadline(None)).await?;
        Ok(found.iter().any(Option::is_some))
    }

    /// Reads the values of `keys`, in their order; `None` for absent keys. Sends one request per
    /// shard. The keys of one shard are read at the same moment, and the result shows all or
    /// nothing of a batch or transaction over several shards.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let entries = self.get_many_with(keys, &ReadOptions::default()).await?;
        Ok(entries.into_iter().map(|entry| entry.map(|entry| entry.value)).collect())
    }

    /// As [`Engine::get_many`], with options, and with the versions and expiries of the values.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// use flotilla::{Consistency, ReadOptions};
    ///
    /// db.put("a", "1").await?;
    /// let options = ReadOptions::new().consistency(Consistency::Local);
    /// let found = db.get_many_with(["a", "b"], &options).await?;
    /// assert_eq!(found[0].as_ref().map(|entry| &entry.value[..]), Some(&b"1"[..]));
    /// assert!(found[1].is_none());
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn get_many_with<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        options: &ReadOptions,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let keys: Vec<Bytes> =
            keys.into_iter().map(|key| self.copy_key(key.as_ref())).collect::<Result<_, _>>()?;
        let deadline = self.deadline(options.timeout);
        let found =
            self.router().get_many_with(keys.clone(), options.consistency, deadline).await?;
        keys.iter().zip(&found).try_for_each(|(key, entry)| check_string(key, entry.as_ref()))?;
        let keep = |entry| Entry::to_keep(entry, self.router().budget());
        Ok(found.into_iter().map(|entry| entry.map(keep)).collect())
    }

    /// Reads the rows of a range in key order, as a stream.
    ///
    /// Rows are read in pages while the stream is polled. Each page is linearizable, unless
    /// [`Scan::consistency`] sets a weaker consistency, and read at one time in its shard. The whole scan
    /// is **not** a snapshot: of two writes during the scan, it may see the later and miss the earlier one,
    /// if that changed a key which the scan had already passed. No row occurs twice.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// for key in ["a", "b", "c", "d"] {
    ///     db.put(key, key.to_uppercase()).await?;
    /// }
    /// let mut scan = db.scan("b"..).reverse().limit(2);
    /// let mut keys = Vec::new();
    /// while let Some(row) = scan.next().await {
    ///     keys.push(row?.key);
    /// }
    /// assert_eq!(keys, ["d", "c"]);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn scan<K>(&self, range: impl Keys<K>) -> Scan {
        Scan::new(
            self.router().clone(),
            PageSource::Latest,
            range.into_range(),
            self.request_timeout,
            self.may_block,
        )
    }

    /// Reads the rows whose keys begin with `prefix`, in key order, as a stream; see [`Engine::scan`].
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Scan {
        self.scan(with_prefix(prefix))
    }

    /// The first row of `range`; `None` if it has none.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// for key in ["a", "b", "c"] {
    ///     db.put(key, "").await?;
    /// }
    /// assert_eq!(db.first(..).await?.unwrap().key, "a");
    /// assert_eq!(db.last(.."c").await?.unwrap().key, "b");
    /// assert_eq!(db.count("b"..).await?, 2);
    /// assert!(!db.contains_key("d").await?);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn first<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        self.scan(range).limit(1).next().await.transpose()
    }

    /// The last row of `range`; `None` if it has none.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    pub async fn last<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        self.scan(range).reverse().limit(1).next().await.transpose()
    }

    /// The number of keys in `range`. Each shard counts its own keys as of one moment, at a few
    /// million keys per second. A count that needs more than half of the request timeout continues in
    /// slices, each with its own moment and timeout. Drop the future to cancel it.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`].
    pub async fn count<K>(&self, range: impl Keys<K>) -> Result<u64, Error> {
        Ok(self.router().count(range.into_range(), self.deadline(None)).await?)
    }

    /// Takes a snapshot of the rows of `range`, over any number of shards, as of one moment between
    /// this call and its return. It takes no locks. In one shard it costs about as much as a read. Over
    /// several, the replies to concurrent requests are delayed by about one round trip.
    ///
    /// # Errors
    ///
    /// [`Error::Timeout`] if leaders changed or were too busy until the timeout;
    /// [`Error::DiskFull`] and [`Error::Busy`] if a node has no capacity to keep the snapshot;
    /// another [`Error`] if a shard cannot be reached.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::builder(directory.path()).split_at(["m"]).start().await?;
    /// db.put("a", "1").await?;
    /// db.put("z", "1").await?;
    /// let snapshot = db.snapshot(..).await?;
    /// db.put("z", "2").await?;
    /// assert_eq!(snapshot.get("z").await?.as_deref(), Some(&b"1"[..]));
    /// let mut rows = snapshot.scan(..);
    /// while let Some(row) = rows.next().await {
    ///     assert_eq!(row?.value, "1");
    /// }
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn snapshot<K>(&self, range: impl Keys<K>) -> Result<Snapshot, Error> {
        let (range, deadline) = (range.into_range(), deadline_after(self.request_timeout()));
        if !self.router().cluster().has_format(FORMAT_20) {
            self.learn_shards()?;
        }
        let point = self.router().read_point(vec![range.clone()], deadline).await?;
        Ok(Snapshot::new(self, point, range))
    }

    /// Watches the keys of `range`. The stream has all their changes after this call has returned,
    /// across node restarts, leader changes, splits and merges. To track the current values, start
    /// the watch first, then read the keys.
    ///
    /// A slow reader delays no write. Each shard buffers up to 16 MiB of the latest changes, until
    /// an hour after the last watch of these keys, but only the last 1 MiB across a restart, even a
    /// clean one, or a move, split or merge. A watch that needs older changes ends with
    /// [`Error::FellBehind`]. All shards of a node share a sixteenth of its memory for that, so on a
    /// small node even one large commit can end a watch.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] for an empty range, [`Error::Cluster`] before an upgrade is complete, or another [`Error`]. No
    /// key is changed.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// use flotilla::Change;
    ///
    /// let mut watch = db.watch("a".."c").await?;
    /// db.put("b", "1").await?;
    /// db.delete("b").await?;
    /// assert!(matches!(watch.next().await, Some(Ok(Change::Put(row))) if row.value == "1"));
    ///
    /// // Another watch goes on from there, perhaps in another process.
    /// let position = watch.position().to_bytes();
    /// let mut watch = db.watch_from(&flotilla::WatchPosition::from_bytes(&position)?).await?;
    /// assert_eq!(watch.next().await, Some(Ok(Change::Delete("b".into()))));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn watch<K>(&self, range: impl Keys<K>) -> Result<Watch, Error> {
        let range = range.into_range();
        self.check_watched(&range)?;
        let timeout = self.request_timeout().min(WAIT_MAX);
        let watcher = self.router().watch_range(range, timeout).await.map_err(without_effect)?;
        Ok(Watch::new(self, watcher, self.cluster_id()))
    }

    /// As [`Engine::watch`], for the keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// As [`Engine::watch`].
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, Error> {
        self.watch(with_prefix(prefix)).await
    }

    /// Resumes an earlier watch at `position`. If the shards no longer have the changes since then,
    /// the stream ends with an error.
    ///
    /// # Errors
    ///
    /// As [`Engine::watch`].
    pub async fn watch_from(&self, position: &WatchPosition) -> Result<Watch, Error> {
        self.check_watched(position.range())?;
        let (seen, timeout) = (position.seen.clone(), self.request_timeout().min(WAIT_MAX));
        let watcher = self.router().watch_from(seen, timeout).await.map_err(without_effect)?;
        Ok(Watch::new(self, watcher, position.cluster))
    }

    /// Validates the range of a watch. An empty range is refused: its watch would wait forever,
    /// even after a shutdown.
    fn check_watched(&self, range: &KeyRange) -> Result<(), Error> {
        let words = "the range to watch is empty: its end must be greater than its start";
        match range.is_empty() {
            true => Err(Error::InvalidArgument(words.to_owned())),
            false => self.check_range(range),
        }
    }
}

/// Yields to the executor every `READS_PER_TURN` calls. A direct read never waits, so a loop of
/// them would starve the other tasks and timers of its thread. Tokio's cooperative budget is not
/// used, because other executors lack it.
async fn yield_periodically() {
    thread_local!(static READS: Cell<u32> = const { Cell::new(0) });
    READS.set((READS.get() + 1) % READS_PER_TURN);
    let mut yields = READS.get() == 0;
    std::future::poll_fn(|context| {
        if !std::mem::take(&mut yields) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn without_effect(error: flotilla_router::RouteError) -> Error {
    if error.maybe_committed() { Error::Timeout { maybe_committed: false } } else { error.into() }
}
