//! Bulk loads: any number of rows in any order, without atomicity.
//!
//! The caller's task collects the rows in *chunks*. It sorts each chunk and divides it into batches of one shard, which a task
//! of the engine stores concurrently while the next chunk is collected.
//!
//! Invariant: a chunk has each key once, and leaves when the one before is durable. So the last row of a key wins, however the
//! batches are retried.

use std::ops::Range;
use std::pin::pin;
use std::time::Instant;

use bytes::Bytes;
use flotilla_router::{RouteError, Router};
use flotilla_shard::pages::alias;
use flotilla_shard::{BatchChange, Operation, Write};
use futures_core::Stream;
use futures_util::{StreamExt, future, stream};
use tokio::sync::oneshot;

use super::{Engine, outcome_of};
use crate::background::Task;
use crate::error::Error;

/// A chunk ends at this size, or at the node's budget for requests divided by [`BUDGET_PART`].
const CHUNK_BYTES_MAX: u64 = 2 << 20;
const BUDGET_PART: u64 = 16;

/// The size of a batch, unless its only row is larger.
const BATCH_BYTES_MAX: u64 = 128 << 10;

/// What a row counts beyond its key and value.
const ROW_OVERHEAD_BYTES: usize = 64;

/// A chunk may take so many request timeouts. A load keeps the store at its limit, and is costly to repeat.
const CHUNK_TIMEOUTS: u32 = 12;

/// The first rows of a load, all of which are durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// The number of rows, including those that a later row of the same key has replaced.
    pub rows: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

/// Why a load has stopped, and what it has stored. To continue, load the rows again without the first `stored.rows`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the load has stored its first {} rows{}: {cause}", stored.rows, match uncertain {
    0 => String::new(),
    rows => format!(", and perhaps some of the next {rows}"),
})]
#[non_exhaustive]
pub struct LoadError {
    /// The failure. If a key or value is invalid, it is that of the row after the stored ones.
    #[source]
    pub cause: Error,
    /// The rows that are durable.
    pub stored: Loaded,
    /// The number of rows after these that may or may not be stored. No later row is.
    pub uncertain: u64,
}

impl From<LoadError> for Error {
    /// The cause, within [`Error::Partial`] if any row may be stored.
    fn from(LoadError { cause, stored, uncertain }: LoadError) -> Error {
        if stored.rows + uncertain == 0 { cause } else { Error::Partial { cause: Box::new(cause) } }
    }
}

impl Engine {
    /// Stores all `rows` as [`Engine::put`] would, but many times faster, and returns when all are durable. They may come in
    /// any order; of several rows with one key the last wins. `on_progress` is called whenever further rows are durable.
    ///
    /// A load is not atomic: readers see the rows as they are stored. It holds two chunks of rows in memory, each of up to
    /// 2 MiB and one row. It gives up if a chunk takes twelve [request timeouts](Engine::request_timeout).
    ///
    /// Dropping the future ends the load; see [Dropping a future](Engine#dropping-a-future) for the chunk in flight.
    ///
    /// # Errors
    ///
    /// [`LoadError`] has one of the errors of [`Engine::put`], and says which rows are stored.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let rows = (0..1000).map(|number| (format!("user/{number}"), "new"));
    /// let loaded = db.load(rows, |so_far| println!("{} rows", so_far.rows)).await?;
    /// assert_eq!(loaded.rows, 1000);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn load<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        rows: impl IntoIterator<Item = (K, V)>,
        on_progress: impl FnMut(Loaded),
    ) -> Result<Loaded, LoadError> {
        self.load_stream(stream::iter(rows), on_progress).await
    }

    /// As [`Engine::load`], for rows that arrive asynchronously. They are sent when a chunk is full, or the stream ends.
    ///
    /// # Errors
    ///
    /// As [`Engine::load`].
    pub async fn load_stream<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        rows: impl Stream<Item = (K, V)>,
        mut on_progress: impl FnMut(Loaded),
    ) -> Result<Loaded, LoadError> {
        let (mut rows, mut stored) = (pin!(rows), Loaded::default());
        let chunk_bytes = CHUNK_BYTES_MAX.min(self.router().budget().bytes_max() / BUDGET_PART);
        let (mut in_flight, mut end) = (None::<ChunkInFlight>, None);
        loop {
            let mut chunk = Chunk::default();
            while end.is_none() && chunk.memory_bytes() <= chunk_bytes {
                let row = tokio::select! {
                    biased;
                    row = rows.next() => row,
                    Some(result) = finish(&mut in_flight, stored) => {
                        stored = result?;
                        on_progress(stored);
                        continue;
                    }
                };
                end = match row {
                    Some((key, value)) => {
                        chunk.push(self, key.as_ref(), value.as_ref()).err().map(Err)
                    }
                    None => Some(Ok(())),
                };
            }
            let size = Loaded { rows: chunk.rows.len() as u64, bytes: chunk.bytes.len() as u64 };
            let batches = chunk.into_batches(self);
            if let Some(result) = finish(&mut in_flight, stored).await {
                stored = result?;
                on_progress(stored);
            }
            if let Some(end) = end.take_if(|_| batches.is_empty()) {
                return end.map(|()| stored).map_err(|cause| LoadError {
                    cause,
                    stored,
                    uncertain: 0,
                });
            }
            in_flight = Some(ChunkInFlight::start(self, batches, size));
        }
    }
}

/// Consecutive rows of a load.
#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// The places of each row's key and value in `bytes`.
    rows: Vec<(Range<usize>, Range<usize>)>,
}

impl Chunk {
    fn memory_bytes(&self) -> u64 {
        (self.bytes.len() + self.rows.len() * ROW_OVERHEAD_BYTES) as u64
    }

    fn push(&mut self, engine: &Engine, key: &[u8], value: &[u8]) -> Result<(), Error> {
        engine.check_key(key)?;
        engine.check_value(value)?;
        let mut append = |bytes: &[u8]| {
            self.bytes.extend_from_slice(bytes);
            self.bytes.len() - bytes.len()..self.bytes.len()
        };
        self.rows.push((append(key), append(value)));
        Ok(())
    }

    /// Divides the last row of each key among batches of one shard. If that shard splits meanwhile, the router makes a
    /// transaction of the batch.
    fn into_batches(self, engine: &Engine) -> Vec<Vec<BatchChange>> {
        let (bytes, map) = (Bytes::from(self.bytes), engine.router().map());
        let mut rows: Vec<_> =
            self.rows.into_iter().rev().map(|(key, value)| (&bytes[key], value)).collect();
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, _)| *key);
        // Shards of old formats take no batch that is larger than a value.
        let bytes_max = BATCH_BYTES_MAX.min(engine.limits().value_bytes_max) as usize;
        let (mut batches, mut room, mut last_shard) = (Vec::<Vec<_>>::new(), 0, None);
        for (key, value) in rows {
            let (key, value) = (alias(bytes.slice_ref(key)), bytes.slice(value));
            let shard = map.lookup(&key).map(|piece| piece.descriptor.group);
            let row_bytes = key.len() + value.len() + ROW_OVERHEAD_BYTES;
            if shard != last_shard || row_bytes > room {
                batches.push(Vec::new());
                (room, last_shard) = (bytes_max, shard);
            }
            room = room.saturating_sub(row_bytes);
            batches
                .last_mut()
                .expect("the first row begins one")
                .push(BatchChange::Put { key, value });
        }
        batches
    }
}

/// A chunk that is being stored. It has a task of its own, so that a slow source of rows delays no retry.
struct ChunkInFlight {
    size: Loaded,
    result: oneshot::Receiver<Result<(), Error>>,
    _task: Task,
}

impl ChunkInFlight {
    fn start(engine: &Engine, batches: Vec<Vec<BatchChange>>, size: Loaded) -> ChunkInFlight {
        let (router, (done, result)) = (engine.router().clone(), oneshot::channel());
        let deadline =
            engine.deadline(Some(engine.request_timeout().saturating_mul(CHUNK_TIMEOUTS)));
        let task = Task::spawn(engine.runtimes(), async move {
            let stores = batches.into_iter().map(|changes| store(&router, changes, deadline));
            // All batches end first. Unless the error is one of doubt, none can then overwrite a row of a later load.
            let errors = future::join_all(stores).await.into_iter().filter_map(Result::err);
            let _ = done.send(errors.max_by_key(Error::maybe_committed).map_or(Ok(()), Err));
        });
        ChunkInFlight { size, result, _task: task }
    }
}

/// Waits until the chunk in flight, if any, is durable, and adds it to the rows that were `stored` before.
async fn finish(
    in_flight: &mut Option<ChunkInFlight>,
    stored: Loaded,
) -> Option<Result<Loaded, LoadError>> {
    let result = (&mut in_flight.as_mut()?.result).await.unwrap_or(Err(Error::Shutdown));
    let Loaded { rows, bytes } = in_flight.take()?.size;
    Some(match result {
        Ok(()) => Ok(Loaded { rows: stored.rows + rows, bytes: stored.bytes + bytes }),
        Err(cause) => Err(LoadError { cause, stored, uncertain: rows }),
    })
}

async fn store(router: &Router, changes: Vec<BatchChange>, deadline: Instant) -> Result<(), Error> {
    let batch = Operation::Write(Write::Batch { changes, if_all_absent: false });
    loop {
        match router.start(batch.clone(), deadline).await {
            Err(RouteError::Busy { retry_after }) if Instant::now() + retry_after < deadline => {
                tokio::time::sleep(retry_after).await;
            }
            result => return outcome_of(result?).map(drop),
        }
    }
}
