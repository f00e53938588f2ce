//! One client of the open-loop overload test.
//!
//! Requests are due at fixed times, independent of replies. Requests that the server does not read
//! are queued here up to a limit; those beyond it are counted as held back and never sent.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::OverloadArgs;
use crate::clients::running::Stop;
use crate::load::keys::KeyFormat;
use crate::load::latency::Latencies;
use crate::load::resp::{self, Reply};

/// Maximum size of a client's output queue.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Interval at which a client queues the requests that are due.
const PACE: Duration = Duration::from_millis(5);

/// Counters shared by all clients.
#[derive(Default)]
pub(super) struct OverloadCounters {
    pub(super) due: AtomicU64,
    pub(super) held_back: AtomicU64,
    pub(super) sent: AtomicU64,
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) lost: AtomicU64,
    pub(super) abandoned: AtomicU64,
    pub(super) latencies: Mutex<ReplyLatencies>,
}

/// Latencies of replies, from the time at which their requests were due.
#[derive(Default)]
pub(super) struct ReplyLatencies {
    pub(super) accepted: Latencies,
    pub(super) busy: Latencies,
}

pub(super) struct Client {
    random: SmallRng,
    keys: u64,
    drain: bool,
    key: BytesMut,
    value: Vec<u8>,
    output: BytesMut,
    input: BytesMut,
    counters: Arc<OverloadCounters>,
    refusals: BTreeMap<String, u64>,
    /// Due times of the requests without a reply.
    due_at: VecDeque<Instant>,
}

impl Client {
    pub(super) fn new(number: u64, args: &OverloadArgs, counters: Arc<OverloadCounters>) -> Client {
        Client {
            random: SmallRng::seed_from_u64(number),
            keys: args.keys,
            drain: args.drain,
            key: BytesMut::new(),
            value: vec![b'o'; args.value_size],
            output: BytesMut::new(),
            input: BytesMut::with_capacity(16 << 10),
            counters,
            refusals: BTreeMap::new(),
            due_at: VecDeque::new(),
        }
    }

    /// Runs until `stop`; returns the number of errors by code.
    pub(super) async fn run(
        mut self,
        server: SocketAddr,
        per_second: f64,
        stop: Stop,
    ) -> BTreeMap<String, u64> {
        let counters = Arc::clone(&self.counters);
        if self.drive(server, per_second, &stop).await.is_err() {
            counters.lost.fetch_add(1, Ordering::Relaxed);
        }
        // Count the requests that are still in flight when the connection closes as abandoned.
        counters.abandoned.fetch_add(self.due_at.len() as u64, Ordering::Relaxed);
        self.refusals
    }

    async fn drive(
        &mut self,
        server: SocketAddr,
        per_second: f64,
        stop: &Stop,
    ) -> anyhow::Result<()> {
        let mut stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let (mut reader, mut writer) = stream.split();
        let begin = Instant::now();
        let mut pace = tokio::time::interval(PACE);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut due_before = 0;
        loop {
            let stopping = stop.is_requested();
            if stopping && (!self.drain || self.due_at.is_empty()) {
                return Ok(());
            }
            tokio::select! {
                _ = pace.tick() => if !stopping {
                    let due = (begin.elapsed().as_secs_f64() * per_second) as u64;
                    self.queue_due(due - due_before);
                    due_before = due;
                },
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    anyhow::ensure!(written? > 0, "connection lost");
                }
                read = reader.read_buf(&mut self.input) => {
                    anyhow::ensure!(read? > 0, "connection lost");
                    self.take_replies()?;
                }
            }
        }
    }

    fn queue_due(&mut self, count: u64) {
        let counters = &self.counters;
        counters.due.fetch_add(count, Ordering::Relaxed);
        let now = Instant::now();
        for left in (1..=count).rev() {
            if self.output.len() >= OUTPUT_BYTES_MAX {
                counters.held_back.fetch_add(left, Ordering::Relaxed);
                return;
            }
            KeyFormat::Spread.write(self.random.random_range(0..self.keys), &mut self.key);
            resp::put_set(&mut self.output, &self.key, &self.value);
            self.due_at.push_back(now);
            counters.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn take_replies(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        let mut latencies = self.counters.latencies.lock().expect("no holder panics");
        while let Some((reply, length)) = resp::parse(&self.input)? {
            let Some(due_at) = self.due_at.pop_front() else {
                anyhow::bail!("a reply without a request: {reply:?}");
            };
            let took = now.saturating_duration_since(due_at);
            match reply {
                Reply::Simple(b"OK") => {
                    self.counters.accepted.fetch_add(1, Ordering::Relaxed);
                    latencies.accepted.record(took);
                }
                Reply::Error(error) => {
                    let kind = resp::error_kind(error);
                    if kind == b"BUSY" {
                        self.counters.refused.fetch_add(1, Ordering::Relaxed);
                        latencies.busy.record(took);
                    }
                    match self.refusals.iter_mut().find(|(name, _)| name.as_bytes() == kind) {
                        Some((_, count)) => *count += 1,
                        None => {
                            let kind = String::from_utf8_lossy(kind).into_owned();
                            self.refusals.insert(kind, 1);
                        }
                    }
                }
                other => anyhow::bail!("unexpected reply {other:?}"),
            }
            self.input.advance(length);
        }
        Ok(())
    }
}
