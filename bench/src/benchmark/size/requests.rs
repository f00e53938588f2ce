//! The requests of each phase, from blocking threads in a closed loop.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flotilla::server::admin::shards::ShardOrderView;
use flotilla::{BlockingEngine, ClusterShard, Error, PutOptions, WriteBatch};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::phase::{Kind, Phase};
use super::rows::Rows;
use crate::cluster::handovers;
use crate::load::latency::{Latencies, Summary};

/// A batch of the load has at most this many rows, and [`LOAD_BYTES`].
const LOAD_ROWS: u64 = 1000;
const LOAD_BYTES: u64 = 1 << 20;
const BATCH_ROWS: usize = 10;
const SCAN_ROWS: u64 = 20;

/// The longest time to live of the rows that expire.
const TTL_MS_MAX: u64 = 10_000;

/// A restart ends when this many evenly spaced rows have been read.
const RESTART_ROWS: u64 = 100;

/// Timeout of a request with its retries, of a split, and of a restart.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the clients saw in a phase.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// Rows for writes and the full scan, otherwise requests.
    pub(super) operations: u64,
    /// The latencies of requests, including their retries.
    pub(super) waits: Summary,
    pub(super) retries: u64,
    pub(super) note: Option<String>,
}

/// Makes requests, and checks their replies.
pub(super) struct Client {
    engine: BlockingEngine,
    /// The admin port of a server; `None` if the engine is embedded.
    admin: Option<SocketAddr>,
    rows: Rows,
    /// Retries in the current phase.
    retries: AtomicU64,
    /// Ends the threads of the current phase.
    is_over: AtomicBool,
}

impl Client {
    pub(super) fn new(engine: BlockingEngine, admin: Option<SocketAddr>, rows: Rows) -> Client {
        Client { engine, admin, rows, retries: 0.into(), is_over: false.into() }
    }

    pub(super) fn run(&mut self, phase: &Phase) -> anyhow::Result<Outcome> {
        (self.retries, self.is_over) = (0.into(), false.into());
        let client = &*self;
        thread::scope(|scope| {
            let spawn = |number| {
                scope.spawn(move || {
                    client.drive(phase, number).inspect_err(|_| client.is_over.store(true, Relaxed))
                })
            };
            let threads: Vec<_> = (0..phase.threads).map(spawn).collect();
            let split = (phase.kind == Kind::Split).then(|| {
                let took = client.split().inspect(|_| thread::sleep(phase.time));
                client.is_over.store(true, Relaxed);
                took
            });
            let (mut operations, mut waits) = (0, Latencies::new());
            for thread in threads {
                let (done, latencies) = thread.join().expect("a client does not panic")?;
                operations += done;
                waits.merge(&latencies);
            }
            let (note, retries) = (split.transpose()?, client.retries.load(Relaxed));
            Ok(Outcome { operations, waits: waits.summary(), retries, note })
        })
    }

    /// Makes the requests of thread `number`, and returns the number of operations and the latencies.
    fn drive(&self, phase: &Phase, number: u64) -> anyhow::Result<(u64, Latencies)> {
        let (rows, begun) = (self.rows, Instant::now());
        let (mut operations, mut waits) = (0, Latencies::new());
        // With a fixed seed, a phase would find the rows of an earlier one in the caches.
        let mut random = SmallRng::seed_from_u64(rand::random());
        let mut any = || random.random_range(0..rows.count);
        let batch = LOAD_ROWS.min(LOAD_BYTES / rows.row_bytes());
        for turn in (number..).step_by(phase.threads as usize) {
            let asked = Instant::now();
            let is_done = match phase.kind {
                Kind::Load => turn * batch >= rows.count,
                Kind::BulkLoad | Kind::FullScan => turn > 0,
                Kind::Restart => turn >= RESTART_ROWS,
                Kind::Split => false,
                _ => operations > 0 && asked - begun >= phase.time,
            };
            if is_done || self.is_over.load(Relaxed) {
                break;
            }
            operations += match phase.kind {
                Kind::Load => {
                    let positions = turn * batch..rows.count.min((turn + 1) * batch);
                    self.write_all(positions.map(|at| rows.shuffled(at)))?
                }
                Kind::BulkLoad => {
                    let ranks = (0..rows.count).map(|at| rows.shuffled(at));
                    self.engine.load(ranks.map(|it| (rows.key(it), rows.value(it))), |_| {})?.rows
                }
                Kind::Batch => self.write_all((0..BATCH_ROWS).map(|_| any()))?,
                Kind::Put | Kind::Split => self.write(&[any()])?,
                Kind::Expire => self.put_expiring(any()).map(|()| 1)?,
                Kind::Get => self.get(any()).map(|()| 1)?,
                Kind::Restart => self.get(turn * rows.count / RESTART_ROWS).map(|()| 1)?,
                Kind::Absent => self.get_absent(any()).map(|()| 1)?,
                Kind::Scan => self.scan(any(), SCAN_ROWS).map(|()| 1)?,
                Kind::FullScan => self.scan(0, rows.count + 1).map(|()| rows.count)?,
                Kind::Rest | Kind::Idle => unreachable!("these phases have no requests"),
            };
            waits.record(asked.elapsed());
        }
        Ok((operations, waits))
    }

    /// Writes rows in one batch, but very large ones by themselves, since a batch has a limit.
    fn write_all(&self, ranks: impl Iterator<Item = u64>) -> anyhow::Result<u64> {
        let (large, small): (Vec<_>, Vec<_>) =
            ranks.partition(|it| self.rows.value_bytes(*it) as u64 > LOAD_BYTES);
        large.chunks(1).chain([&small[..]]).map(|ranks| self.write(ranks)).sum()
    }

    /// Writes the rows of `ranks` atomically, and returns their number.
    fn write(&self, ranks: &[u64]) -> anyhow::Result<u64> {
        self.retry(|| {
            if let [rank] = *ranks {
                return self.engine.put(self.rows.key(rank), self.rows.value(rank));
            }
            let mut batch = WriteBatch::new();
            for rank in ranks {
                batch.put(self.rows.key(*rank), self.rows.value(*rank));
            }
            self.engine.write(batch)
        })?;
        Ok(ranks.len() as u64)
    }

    /// Writes a row between two others. Reads of later phases take it for an error until it has expired.
    fn put_expiring(&self, rank: u64) -> anyhow::Result<()> {
        let ttl = Duration::from_millis(1 + rank % TTL_MS_MAX);
        let (key, value) = (self.rows.absent_key(rank), self.rows.value(rank));
        self.retry(|| self.engine.put_with(key, &value, &PutOptions::new().expires_in(ttl)))
            .map(drop)
    }

    fn get(&self, rank: u64) -> anyhow::Result<()> {
        let key = self.rows.key(rank);
        let value = self.retry(|| self.engine.get(key))?;
        self.rows.check(rank, value.as_deref().map(|value| (&key[..], value)))
    }

    fn get_absent(&self, rank: u64) -> anyhow::Result<()> {
        let key = self.rows.absent_key(rank);
        let value = self.retry(|| self.engine.get(key))?;
        ensure!(value.is_none(), "{} has a value, but was never written", key.escape_ascii());
        Ok(())
    }

    /// Reads up to `limit` rows from the rank `first` on. A retry continues after the last row.
    fn scan(&self, first: u64, limit: u64) -> anyhow::Result<()> {
        let (start, end) = (self.rows.key(first), first + limit);
        let open = || self.engine.scan(&start[..]..);
        let mut scan = open().limit(limit);
        for rank in first..end.min(self.rows.count + 1) {
            let row = self.retry(|| {
                scan.next().transpose().inspect_err(|_| {
                    let rest = open().limit(end - rank);
                    scan = if rank == first { rest } else { rest.after(self.rows.key(rank - 1)) };
                })
            })?;
            self.rows.check(rank, row.as_ref().map(|row| (&row.key[..], &row.value[..])))?;
        }
        Ok(())
    }

    /// Repeats `request` after transient errors. Writes are idempotent, because a row has one value.
    fn retry<T>(&self, mut request: impl FnMut() -> Result<T, Error>) -> anyhow::Result<T> {
        let mut first_failure = None;
        loop {
            match request() {
                Err(error) if error.is_retryable() || error.maybe_committed() => {
                    let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
                    ensure!(waited < TIMEOUT, "a request has failed for {TIMEOUT:?}: {error}");
                    if self.retries.fetch_add(1, Relaxed) == 0 {
                        eprintln!("retrying: {error}");
                    }
                    thread::sleep(RETRY_PAUSE);
                }
                result => return Ok(result?),
            }
        }
    }

    /// Halves the shard with the most keys, and returns a note with the duration.
    fn split(&self) -> anyhow::Result<String> {
        let shards = self.settled_shards(|_| true)?;
        let largest =
            shards.iter().max_by_key(|it| it.keys_estimate).context("no shard is known")?;
        let begun = Instant::now();
        match self.admin {
            None => self.engine.split_in_halves(largest.id).map(drop)?,
            Some(admin) => {
                let order = ShardOrderView::Halve { shard: largest.id.0 };
                let runtime = tokio::runtime::Builder::new_current_thread().build()?;
                if runtime.block_on(handovers::order(admin, &order))?.is_none() {
                    self.settled_shards(|shard| shard.range != largest.range)?;
                }
            }
        }
        let (count, keys) = (shards.len(), largest.keys_estimate.unwrap_or(0));
        Ok(format!("1 of {count} shards, about {keys} rows, split in {:.2?}", begun.elapsed()))
    }

    /// Waits until all shards answer, hand over no keys, and meet `condition`.
    fn settled_shards(
        &self,
        condition: impl Fn(&ClusterShard) -> bool,
    ) -> anyhow::Result<Vec<ClusterShard>> {
        let begun = Instant::now();
        let is_settled = |shard: &ClusterShard| {
            let moves_keys =
                shard.range.is_empty() || shard.gives_to.or(shard.takes_from).is_some();
            shard.keys_estimate.is_some() && !moves_keys && condition(shard)
        };
        loop {
            let shards = self.engine.shards()?;
            if shards.iter().all(is_settled) {
                return Ok(shards);
            }
            ensure!(begun.elapsed() < TIMEOUT, "a split does not end: {shards:?}");
            thread::sleep(POLL_INTERVAL);
        }
    }
}
