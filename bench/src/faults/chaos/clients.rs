//! The load: clients that send requests through all nodes and record the replies.
//!
//! Each client has one request in flight and rotates through the nodes. There are four families of
//! keys, spread over all shards: *registers* are written, read and removed; *locks* are acquired
//! with `SET NX`, read and removed; *tallies* are incremented without retries, so outcomes may
//! remain unknown; *ledgers* are incremented with deduplication by a session of the client, which
//! retries every increment through any node until it is acknowledged.
//!
//! What is absent: checks. Replies are recorded in the history and in [`ClientReport`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{MissedTickBehavior, interval};

use crate::clients::replies::{ReplyKind, ReplyRecord};
use crate::clients::rotation::Servers;
use crate::clients::running::Stop;
use crate::judge::history::{Invocation, Recorder, Response, Token};
use crate::load::connection::{Connection, ReadResult, WriteResult};
use crate::load::resp::Reply;

use super::keys::{Family, Keys};

/// Reply timeouts, each used by a third of the clients. The short one keeps some clients from
/// waiting for an unresponsive node, so that gaps are visible. The long one exceeds the servers'
/// own timeouts.
const REPLY_TIMEOUTS: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(7)];
/// Timeout of connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a refusal.
const REFUSAL_PAUSE: Duration = Duration::from_millis(20);
/// Number of requests after which a client moves to another node.
const REQUESTS_PER_NODE: u32 = 100;
/// A retried increment without an acknowledgement after this long is counted as unknown.
const RETRIED_MAX: Duration = Duration::from_secs(120);

/// The records of one client.
#[derive(Default)]
pub struct ClientReport {
    /// All replies, each with its shard.
    pub replies: Vec<(u32, ReplyRecord)>,
    /// By command: successes, refusals, unknown outcomes.
    pub outcomes: BTreeMap<&'static str, [u64; 3]>,
    /// Errors by kind.
    pub problems: BTreeMap<String, u64>,
    /// By key of a counter: its acknowledged and unknown increments.
    pub increments: BTreeMap<Vec<u8>, CounterIncrements>,
    /// Number of retries of ledger increments.
    pub retries: u64,
}

/// The increments of one counter by one client.
#[derive(Clone, Debug, Default)]
pub struct CounterIncrements {
    /// The counter values that acknowledged increments returned.
    pub sums: Vec<i64>,
    /// Number of increments of unknown outcome.
    pub unknown: u64,
}

/// Settings shared by all clients.
pub struct LoadSettings {
    /// The nodes.
    pub servers: Servers,
    /// The keys.
    pub keys: Keys,
    /// The recorder of the history.
    pub recorder: Recorder,
    /// Time between two requests of a client.
    pub period: Duration,
}

/// One client of a chaos run.
pub struct Client {
    id: u64,
    load: Arc<LoadSettings>,
    random: SmallRng,
    server: usize,
    requests_here: u32,
    reply_timeout: Duration,
    values: u64,
    session: CounterSession,
    retried: Option<RetriedIncrement>,
    report: ClientReport,
}

/// A client's session for deduplicated increments.
struct CounterSession {
    id: u64,
    created_ms: u128,
    sequence: u64,
}

/// An increment that is retried until it is acknowledged.
struct RetriedIncrement {
    key: Vec<u8>,
    shard: u32,
    sent: Instant,
    token: Option<Token>,
}

impl CounterSession {
    fn new(random: &mut SmallRng) -> CounterSession {
        let created = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let id = random.random_range(1..=i64::MAX as u64);
        CounterSession { id, created_ms: created.as_millis(), sequence: 0 }
    }
}

impl Client {
    /// Client `id` of `load`; its operations depend on `seed`.
    pub fn new(id: u64, seed: u64, load: &Arc<LoadSettings>) -> Client {
        let mut random = SmallRng::seed_from_u64(seed ^ id.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        // Use the system's randomness, not the seed: session ids must be unique, even across runs
        // on the same cluster.
        let session = CounterSession::new(&mut rand::make_rng());
        Client {
            id,
            load: Arc::clone(load),
            server: random.random_range(0..1_000),
            random,
            requests_here: 0,
            reply_timeout: REPLY_TIMEOUTS[id as usize % REPLY_TIMEOUTS.len()],
            values: 0,
            session,
            retried: None,
            report: ClientReport::default(),
        }
    }

    /// Sends requests until the load stops.
    pub async fn run(mut self, stop: Stop) -> ClientReport {
        let mut due = interval(self.load.period);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut connection: Option<Connection> = None;
        loop {
            let stops = stop.is_requested();
            if stops && self.retried.is_none() {
                return self.report;
            }
            due.tick().await;
            let Some(open) = &mut connection else {
                connection = self.connect().await;
                continue;
            };
            match (&self.retried, stops) {
                (Some(_), _) => self.retry(open).await,
                (None, false) => self.operate(open).await,
                (None, true) => {}
            }
            self.requests_here += 1;
            if open.is_broken() || self.requests_here >= REQUESTS_PER_NODE {
                connection = None;
            }
        }
    }

    async fn connect(&mut self) -> Option<Connection> {
        self.server += 1;
        self.requests_here = 0;
        self.abandon_old_retry();
        let address = self.load.servers.get(self.server);
        let opened =
            tokio::time::timeout(CONNECT_TIMEOUT, Connection::open(address, self.reply_timeout));
        match opened.await {
            Ok(Ok(connection)) => Some(connection),
            Ok(Err(_)) | Err(_) => {
                tokio::time::sleep(REFUSAL_PAUSE).await;
                None
            }
        }
    }

    async fn operate(&mut self, connection: &mut Connection) {
        match self.random.random_range(0..100) {
            0..38 => self.get(connection, Family::Register).await,
            38..68 => self.put(connection).await,
            68..74 => self.delete(connection, Family::Register).await,
            74..79 => self.get(connection, Family::Lock).await,
            79..84 => self.take(connection).await,
            84..88 => self.delete(connection, Family::Lock).await,
            88..94 => self.increment(connection).await,
            _ => {
                let (shard, key) = self.key(Family::Ledger);
                self.session.sequence += 1;
                let token = self.load.recorder.begin(self.id, &key, Invocation::Add(1));
                self.retried = Some(RetriedIncrement { key, shard, sent: Instant::now(), token });
                self.retry(connection).await;
            }
        }
    }

    fn key(&mut self, family: Family) -> (u32, Vec<u8>) {
        self.load.keys.draw(family, &mut self.random)
    }

    fn value(&mut self) -> Vec<u8> {
        self.values += 1;
        let bytes = match self.random.random_range(0..200) {
            // A value longer than a frame, so that it is sent in parts.
            0 => 100 << 10,
            1..20 => 4_000,
            _ => self.random.random_range(24..300),
        };
        let mut value = format!("c{:04}s{:08}", self.id, self.values).into_bytes();
        value.resize(bytes, b'.');
        value
    }

    async fn get(&mut self, connection: &mut Connection, family: Family) {
        let (shard, key) = self.key(family);
        let (recorder, sent) = (self.load.recorder.clone(), Instant::now());
        let token = recorder.begin(self.id, &key, Invocation::Get);
        let end = |returned| token.into_iter().for_each(|token| recorder.end(token, returned));
        let (kind, problem) = match connection.get(&key).await {
            ReadResult::Value(value) => {
                end(Response::Done(value.as_deref()));
                (ReplyKind::Read, None)
            }
            ReadResult::Refused(problem) => {
                end(Response::NoEffect);
                (ReplyKind::NoEffect, Some(problem))
            }
            ReadResult::Lost(problem) => {
                end(Response::Unknown);
                (ReplyKind::Unknown, Some(problem))
            }
        };
        self.note("get", shard, ReplyRecord::now(sent, kind), problem).await;
    }

    async fn put(&mut self, connection: &mut Connection) {
        let (shard, key) = self.key(Family::Register);
        let value = self.value();
        let (recorder, sent) = (self.load.recorder.clone(), Instant::now());
        let token = recorder.begin(self.id, &key, Invocation::Put(&value));
        let result = connection.set(&key, &value).await;
        let done = Response::Done(None);
        self.write_ended("set", shard, sent, token, result, done).await;
    }

    async fn delete(&mut self, connection: &mut Connection, family: Family) {
        let (shard, key) = self.key(family);
        let (recorder, sent) = (self.load.recorder.clone(), Instant::now());
        let token = recorder.begin(self.id, &key, Invocation::Delete);
        let (result, _) = connection.write(&[b"DEL", &key], integer).await;
        self.write_ended("del", shard, sent, token, result, Response::Done(None)).await;
    }

    async fn take(&mut self, connection: &mut Connection) {
        let (shard, key) = self.key(Family::Lock);
        let value = self.value();
        let (recorder, sent) = (self.load.recorder.clone(), Instant::now());
        let called = Invocation::CompareAndSwap { old: None, new: &value };
        let token = recorder.begin(self.id, &key, called);
        let command: [&[u8]; 4] = [b"SET", &key, &value, b"NX"];
        let taken = |reply: Reply<'_>| match reply {
            Reply::Simple(b"OK") => Some(true),
            Reply::Bulk(None) => Some(false),
            _ => None,
        };
        let (result, taken) = connection.write(&command, taken).await;
        let done = Response::Done(taken.unwrap_or_default().then_some(b""));
        self.write_ended("set nx", shard, sent, token, result, done).await;
    }

    async fn increment(&mut self, connection: &mut Connection) {
        let (shard, key) = self.key(Family::Tally);
        let (recorder, sent) = (self.load.recorder.clone(), Instant::now());
        let token = recorder.begin(self.id, &key, Invocation::Add(1));
        let (result, sum) = connection.increment(&key).await;
        let known = self.report.increments.entry(key).or_default();
        known.sums.extend(sum);
        known.unknown += u64::from(matches!(result, WriteResult::InDoubt(_)));
        let done = Response::Sum(sum.unwrap_or_default());
        self.write_ended("incr", shard, sent, token, result, done).await;
    }

    /// Sends the pending increment again.
    async fn retry(&mut self, connection: &mut Connection) {
        let Some(retried) = self.retried.take() else { return };
        let CounterSession { id, created_ms, sequence } = &self.session;
        let words = [id.to_string(), created_ms.to_string(), sequence.to_string()];
        let command: [&[u8]; 7] = [
            b"FLOTILLA.ONCE",
            words[0].as_bytes(),
            words[1].as_bytes(),
            words[2].as_bytes(),
            words[2].as_bytes(),
            b"INCR",
            &retried.key,
        ];
        let (result, sum) = connection.write(&command, integer).await;
        match sum {
            Some(sum) => {
                let RetriedIncrement { key, shard, sent, token } = retried;
                self.report.increments.entry(key).or_default().sums.push(sum);
                let done = Response::Sum(sum);
                self.write_ended("once incr", shard, sent, token, result, done).await;
            }
            None => {
                // Whatever this reply says, an earlier attempt may have taken effect.
                self.report.retries += 1;
                self.retried = Some(retried);
                if !connection.is_broken() {
                    tokio::time::sleep(REFUSAL_PAUSE).await;
                }
            }
        }
    }

    fn abandon_old_retry(&mut self) {
        let Some(retried) = self.retried.take_if(|it| it.sent.elapsed() > RETRIED_MAX) else {
            return;
        };
        if let Some(token) = retried.token {
            self.load.recorder.end(token, Response::Unknown);
        }
        self.report.increments.entry(retried.key).or_default().unknown += 1;
        self.report.outcomes.entry("once incr").or_default()[2] += 1;
        // Start a new session, so that the next increment does not count as a retry of the
        // abandoned increment.
        self.session = CounterSession::new(&mut rand::make_rng());
    }

    async fn write_ended(
        &mut self,
        command: &'static str,
        shard: u32,
        sent: Instant,
        token: Option<Token>,
        result: WriteResult,
        done: Response<'_>,
    ) {
        let (kind, returned, problem) = match result {
            WriteResult::Acknowledged => (ReplyKind::Written, done, None),
            WriteResult::Refused(problem) => {
                (ReplyKind::NoEffect, Response::NoEffect, Some(problem))
            }
            WriteResult::InDoubt(problem) => (ReplyKind::Unknown, Response::Unknown, Some(problem)),
        };
        if let Some(token) = token {
            self.load.recorder.end(token, returned);
        }
        self.note(command, shard, ReplyRecord::now(sent, kind), problem).await;
    }

    async fn note(
        &mut self,
        command: &'static str,
        shard: u32,
        reply: ReplyRecord,
        problem: Option<String>,
    ) {
        let outcome = match reply.kind {
            ReplyKind::Read | ReplyKind::Written => 0,
            ReplyKind::NoEffect => 1,
            ReplyKind::Unknown => 2,
        };
        self.report.outcomes.entry(command).or_default()[outcome] += 1;
        self.report.replies.push((shard, reply));
        if let Some(problem) = problem {
            let what = if outcome == 1 { "refused" } else { "in doubt" };
            *self.report.problems.entry(format!("{what}: {problem}")).or_default() += 1;
        }
        if outcome == 1 {
            tokio::time::sleep(REFUSAL_PAUSE).await;
        }
    }
}

fn integer(reply: Reply<'_>) -> Option<i64> {
    match reply {
        Reply::Integer(number) => Some(number),
        _ => None,
    }
}
