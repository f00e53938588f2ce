//! Clients that write keys of their own and record the acknowledgements.
//!
//! Each writer owns its keys, all in one shard, and has one request in flight: it writes the keys
//! in turn, and regularly reads one back. A writer never waits for another shard, so a gap in its
//! acknowledgements shows an outage of its own shard.
//!
//! Invariants:
//!
//! * A write counts as acknowledged only after `+OK` was read from the socket.
//! * After a write of unknown outcome its register is retired and replaced by a new key
//!   ([`register`](crate::judge::register) explains why).
//! * After a connection failure the writer moves to the next server; refusals are only counted.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::clients::replies::{ReplyRecord, of_read, of_write};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::{RunningClients, Stop};
use crate::judge::history::{Invocation, Recorder, Response, Token};
use crate::judge::register::{Register, Violation};
use crate::load::connection::{Connection, ReadResult, WriteResult};
use crate::load::keys::shard_prefix;

/// Timeout of a reply: longer than the servers take to report an unknown outcome.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a refusal, so that a shard without a leader is not flooded.
pub const REFUSAL_PAUSE: Duration = Duration::from_millis(5);

/// Number of keys that a writer writes in turn.
pub const KEYS_PER_WRITER: usize = 8;

/// One in this many operations is a read.
const OPERATIONS_PER_READ: u64 = 8;

/// A writing client with its records.
pub struct Writer {
    /// The writer's number.
    pub id: u32,
    /// The shard of all the writer's keys, numbered from 0 in key order.
    pub shard: u32,
    /// Replies in the current run.
    pub replies: Vec<ReplyRecord>,
    /// Errors, refusals and unknown outcomes by kind, in all runs.
    pub problems: BTreeMap<String, u64>,
    /// Incorrect reads during the load.
    pub violations: Vec<Violation>,
    /// Counts of all runs.
    pub counts: WriterCounts,
    current: Vec<Register>,
    retired: Vec<Register>,
    names: WriterKeys,
    value_bytes: usize,
    operations: u64,
    recorder: Option<Recorder>,
}

/// The keys of a writer, shared with readers.
#[derive(Clone)]
pub struct WriterKeys {
    writer: u32,
    shard: u32,
    prefix: [u8; 2],
    /// Number of keys created so far.
    generation: Arc<AtomicU64>,
}

impl WriterKeys {
    /// The shard of all keys.
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// The numbers of the writer's most recently created keys. They are in use, except for any that
    /// were retired since.
    pub fn recent(&self) -> RangeInclusive<u64> {
        let last = self.generation.load(Ordering::Relaxed);
        last - (KEYS_PER_WRITER as u64 - 1)..=last
    }

    /// Key number `generation`, from 1.
    pub fn key(&self, generation: u64) -> Bytes {
        Bytes::from([&self.prefix[..], self.name(generation).as_bytes()].concat())
    }

    fn name(&self, generation: u64) -> String {
        format!("w{:04}k{generation:06}", self.writer)
    }
}

/// Counts of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterCounts {
    /// Writes acknowledged with `+OK`.
    pub acknowledged: u64,
    /// Writes that were refused, certainly without effect.
    pub refused: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Successful and correct reads.
    pub reads: u64,
}

impl Writer {
    /// Creates writer `id` for shard `shard`, in a cluster of `shards` equal shards.
    pub fn new(id: u32, shard: u32, shards: u32, value_bytes: usize) -> Writer {
        let mut writer = Writer {
            id,
            shard,
            replies: Vec::new(),
            problems: BTreeMap::new(),
            violations: Vec::new(),
            counts: WriterCounts::default(),
            current: Vec::new(),
            retired: Vec::new(),
            names: WriterKeys {
                writer: id,
                shard,
                prefix: shard_prefix(shard, shards),
                generation: Arc::default(),
            },
            value_bytes,
            operations: 0,
            recorder: None,
        };
        writer.current = (0..KEYS_PER_WRITER).map(|_| writer.fresh_register()).collect();
        writer
    }

    /// `count` writers, spread over `shards`.
    pub fn spread(count: u32, shards: u32, value_bytes: usize) -> Vec<Writer> {
        (0..count).map(|id| Writer::new(id, id % shards, shards, value_bytes)).collect()
    }

    /// The registers of all the writer's keys, including retired ones.
    pub fn registers_mut(&mut self) -> impl Iterator<Item = &mut Register> {
        self.current.iter_mut().chain(&mut self.retired)
    }

    /// The writer's keys, for readers.
    pub fn names(&self) -> &WriterKeys {
        &self.names
    }

    /// Records the writer's operations in the history from now on.
    pub fn record(&mut self, recorder: Recorder) {
        self.recorder = Some(recorder);
    }

    fn begin(&self, key: &[u8], called: Invocation<'_>) -> Option<Token> {
        self.recorder.as_ref()?.begin(u64::from(self.id), key, called)
    }

    fn end(&self, token: Option<Token>, returned: Response<'_>) {
        if let (Some(recorder), Some(token)) = (&self.recorder, token) {
            recorder.end(token, returned);
        }
    }

    fn fresh_register(&mut self) -> Register {
        let generation = self.names.generation.fetch_add(1, Ordering::Relaxed) + 1;
        let name = self.names.name(generation);
        Register::new(self.names.key(generation), name, self.value_bytes)
    }

    fn note(&mut self, problem: String) {
        *self.problems.entry(problem).or_default() += 1;
    }

    async fn run(mut self, servers: Servers, acknowledged: Arc<[AtomicU64]>, stop: Stop) -> Writer {
        self.replies.clear();
        let mut connection = RotatingConnection::new(servers, self.id as usize, REPLY_TIMEOUT);
        while !stop.is_requested() {
            let open = match connection.get().await {
                Ok(open) => open,
                Err(error) => {
                    self.note(format!("connect: {}", error.kind()));
                    tokio::time::sleep(REFUSAL_PAUSE).await;
                    continue;
                }
            };
            self.operations += 1;
            let at = (self.operations % KEYS_PER_WRITER as u64) as usize;
            let refused = match (self.operations / KEYS_PER_WRITER as u64) % OPERATIONS_PER_READ {
                0 => self.read(at, open).await,
                _ => self.write(at, open, &acknowledged).await,
            };
            if refused && !open.is_broken() {
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
        }
        self
    }

    /// Writes one register. Returns true if the write was refused.
    async fn write(
        &mut self,
        at: usize,
        connection: &mut Connection,
        acknowledged: &[AtomicU64],
    ) -> bool {
        let (sequence, value) = self.current[at].begin();
        let key = self.current[at].key().clone();
        let token = self.begin(&key, Invocation::Put(&value));
        let sent = Instant::now();
        let result = connection.set(&key, &value).await;
        let (kind, returned) = of_write(&result);
        self.replies.push(ReplyRecord::now(sent, kind));
        self.end(token, returned);
        match result {
            WriteResult::Acknowledged => {
                self.current[at].acknowledge(sequence);
                self.counts.acknowledged += 1;
                acknowledged[self.shard as usize].fetch_add(1, Ordering::Relaxed);
                false
            }
            WriteResult::Refused(kind) => {
                self.counts.refused += 1;
                self.note(format!("refused: {kind}"));
                true
            }
            WriteResult::InDoubt(kind) => {
                self.current[at].doubt(sequence);
                let fresh = self.fresh_register();
                self.retired.push(std::mem::replace(&mut self.current[at], fresh));
                self.counts.unknown += 1;
                self.note(format!("in doubt: {kind}"));
                true
            }
        }
    }

    /// Reads one register back. Returns true if the read was refused or lost.
    async fn read(&mut self, at: usize, connection: &mut Connection) -> bool {
        let key = self.current[at].key().clone();
        let token = self.begin(&key, Invocation::Get);
        let sent = Instant::now();
        let result = connection.get(&key).await;
        let (kind, returned) = of_read(&result);
        self.replies.push(ReplyRecord::now(sent, kind));
        self.end(token, returned);
        match result {
            ReadResult::Value(value) => {
                match self.current[at].observe(value.as_deref()) {
                    Ok(()) => self.counts.reads += 1,
                    Err(violation) => self.violations.push(violation),
                }
                false
            }
            ReadResult::Refused(kind) | ReadResult::Lost(kind) => {
                self.note(format!("read: {kind}"));
                true
            }
        }
    }
}

/// Running writers.
pub struct RunningWriters {
    clients: RunningClients<Writer>,
    /// Acknowledged writes by shard.
    acknowledged: Arc<[AtomicU64]>,
}

impl RunningWriters {
    /// Starts the writers. Each writer's number selects its first server.
    pub fn start(writers: Vec<Writer>, servers: &Servers, shards: u32) -> RunningWriters {
        let acknowledged: Arc<[AtomicU64]> = (0..shards).map(|_| AtomicU64::new(0)).collect();
        let mut clients = RunningClients::default();
        for writer in writers {
            clients.spawn(|stop| writer.run(servers.clone(), Arc::clone(&acknowledged), stop));
        }
        RunningWriters { clients, acknowledged }
    }

    /// Writes acknowledged so far, by shard.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Stops the writers after their operations in flight, and waits for them.
    ///
    /// # Errors
    ///
    /// If a writer panicked.
    pub async fn stop(self) -> anyhow::Result<Vec<Writer>> {
        self.clients.stop().await
    }
}

/// The sums of all writers' counts.
pub fn counts(writers: &[Writer]) -> WriterCounts {
    writers.iter().fold(WriterCounts::default(), |sum, writer| WriterCounts {
        acknowledged: sum.acknowledged + writer.counts.acknowledged,
        refused: sum.refused + writer.counts.refused,
        unknown: sum.unknown + writer.counts.unknown,
        reads: sum.reads + writer.counts.reads,
    })
}
