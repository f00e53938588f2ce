//! The clients of the transfer workload, and their records.
//!
//! Each client stays with its node and waits while the node is down, so that every fault hits a
//! router with transactions in flight. No transfer is sent twice.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::Stop;
use crate::judge::ledger::{self, Kind, Transaction};
use crate::load::connection::{ReadResult, WriteResult};

/// The largest amount of a transfer.
pub const AMOUNT_MAX: i64 = 100;
/// Number of accounts that a probe reads at once, each with its own `GET`.
pub const PROBED_AT_ONCE: usize = 100;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of reading the accounts at the end, with all retries.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const REFUSAL_PAUSE: Duration = Duration::from_millis(5);
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// Pause per account after reading the sum. It bounds the growth of the history.
const SUM_PAUSE: Duration = Duration::from_micros(500);

/// The accounts and the time base that all transfer clients share.
pub struct Bank {
    /// The key of each account. The first two bytes select its shard.
    pub keys: Vec<Vec<u8>>,
    /// The origin of the history's timestamps, which are in nanoseconds.
    pub begin: Instant,
    /// The end of the warm-up.
    pub measured_from: Instant,
}

impl Bank {
    /// Creates a bank whose warm-up begins now.
    pub fn new(keys: Vec<Vec<u8>>, warmup: Duration) -> Bank {
        let begin = Instant::now();
        Bank { keys, begin, measured_from: begin + warmup }
    }

    fn now(&self) -> u64 {
        self.begin.elapsed().as_nanos() as u64
    }

    /// Picks two accounts, in different shards if there are several.
    fn pair(&self, random: &mut SmallRng) -> [usize; 2] {
        let shard = |account: usize| &self.keys[account][..2];
        loop {
            let [from, to] = [(); 2].map(|()| random.random_range(0..self.keys.len()));
            if from != to && (shard(from) != shard(to) || shard(0) == shard(1)) {
                return [from, to];
            }
        }
    }
}

/// The results that clients recorded.
#[derive(Default)]
pub struct Record {
    /// The transfers and sums that were answered.
    pub history: Vec<Transaction>,
    /// Account and amount of both halves of the acknowledged transfers.
    pub acknowledged: Vec<(usize, i64)>,
    /// Account and amount of both halves of the transfers of unknown outcome.
    pub unknown: Vec<(usize, i64)>,
    /// The first account of each successful probe, and the time from its start to its answer.
    pub probes: Vec<(usize, Range<Instant>)>,
    /// The failures after the warm-up, by request and kind.
    pub problems: BTreeMap<String, u64>,
}

impl Extend<Record> for Record {
    fn extend<T: IntoIterator<Item = Record>>(&mut self, others: T) {
        for other in others {
            self.history.extend(other.history);
            self.acknowledged.extend(other.acknowledged);
            self.unknown.extend(other.unknown);
            self.probes.extend(other.probes);
            for (problem, count) in other.problems {
                *self.problems.entry(problem).or_default() += count;
            }
        }
    }
}

/// The name of a request in reports.
pub fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Transfer => "transfers",
        Kind::Looks => "sums by MGET",
        Kind::Read => "sums by MULTI",
    }
}

/// A client of one node, with one request in flight.
pub struct Client {
    bank: Arc<Bank>,
    connection: RotatingConnection,
    /// What the client has observed so far.
    pub record: Record,
}

impl Client {
    /// Connects on first use.
    pub fn new(bank: Arc<Bank>, servers: Servers) -> Client {
        let connection = RotatingConnection::new(servers, 0, REPLY_TIMEOUT);
        Client { bank, connection, record: Record::default() }
    }

    /// Transfers between random accounts or, if `own` is set, in either direction between that
    /// account and account 0.
    pub async fn transfer(mut self, own: Option<usize>, seed: u64, stop: Stop) -> Record {
        let mut random = SmallRng::seed_from_u64(seed);
        while !stop.is_requested() {
            self.transfer_once(own, &mut random).await;
        }
        self.record
    }

    /// Makes one transfer of [`Client::transfer`].
    pub async fn transfer_once(
        &mut self,
        own: Option<usize>,
        random: &mut SmallRng,
    ) -> WriteResult {
        let bank = Arc::clone(&self.bank);
        let accounts = own.map_or_else(|| bank.pair(random), |own| [own, 0]);
        let amount = random.random_range(-AMOUNT_MAX..=AMOUNT_MAX);
        let halves = [(accounts[0], -amount), (accounts[1], amount)];
        let changes = halves.map(|(_, amount)| ledger::change(amount).to_string());
        let add = |at: usize| vec![b"INCRBY", &bank.keys[accounts[at]][..], changes[at].as_bytes()];
        let result = self.call(Kind::Transfer, vec![add(0), add(1)], &accounts).await;
        match result {
            WriteResult::Acknowledged => self.record.acknowledged.extend(halves),
            WriteResult::InDoubt(_) => self.record.unknown.extend(halves),
            WriteResult::Refused(_) => {}
        }
        result
    }

    /// Repeatedly reads all accounts, alternating between `MGET` and `MULTI`.
    pub async fn sum(mut self, mut turn: usize, stop: Stop) -> Record {
        while !stop.is_requested() {
            self.read_all([Kind::Looks, Kind::Read][turn % 2]).await;
            turn += 1;
            sleep(SUM_PAUSE * self.bank.keys.len() as u32).await;
        }
        self.record
    }

    /// Reads all accounts once.
    ///
    /// # Errors
    ///
    /// If no attempt succeeds within a minute.
    pub async fn read_at_the_end(mut self) -> Result<Transaction, String> {
        let deadline = Instant::now() + READ_TIMEOUT;
        while Instant::now() < deadline {
            self.read_all(Kind::Looks).await;
            if let Some(read) = self.record.history.pop() {
                return Ok(read);
            }
        }
        Err(format!("the accounts cannot be read at the end: {:?}", self.record.problems))
    }

    /// Reads the `accounts` in a cycle. Probe `number` of `probes` starts at its own offset.
    pub async fn probe(
        mut self,
        accounts: Range<usize>,
        number: usize,
        probes: usize,
        stop: Stop,
    ) -> Record {
        let bank = Arc::clone(&self.bank);
        let keys: Vec<&[u8]> = bank.keys[accounts.clone()].iter().map(Vec::as_slice).collect();
        let parts = keys.chunks(PROBED_AT_ONCE).enumerate();
        for (part, keys) in parts.clone().cycle().skip(parts.len() * number / probes) {
            if stop.is_requested() {
                break;
            }
            let called = Instant::now();
            if let Ok(open) = self.connection.get().await
                && let Ok(results) = open.get_all(keys).await
                && results.iter().all(|result| matches!(result, ReadResult::Value(_)))
            {
                self.record
                    .probes
                    .push((accounts.start + part * PROBED_AT_ONCE, called..Instant::now()));
            }
            sleep(PROBE_PAUSE).await;
        }
        self.record
    }

    /// Reads all accounts with one request.
    pub async fn read_all(&mut self, kind: Kind) -> WriteResult {
        let bank = Arc::clone(&self.bank);
        let keys = bank.keys.iter().map(Vec::as_slice);
        let commands = match kind {
            Kind::Looks => vec![[&b"MGET"[..]].into_iter().chain(keys).collect()],
            _ => keys.map(|key| vec![b"GET", key]).collect(),
        };
        self.call(kind, commands, &(0..bank.keys.len()).collect::<Vec<_>>()).await
    }

    /// Sends a request that returns the values of `accounts`, and records them or the failure.
    async fn call(
        &mut self,
        kind: Kind,
        mut commands: Vec<Vec<&[u8]>>,
        accounts: &[usize],
    ) -> WriteResult {
        if kind != Kind::Looks {
            commands.insert(0, vec![b"MULTI"]);
            commands.push(vec![b"EXEC"]);
        }
        let (result, pause) = match self.connection.get().await {
            Err(error) => (WriteResult::Refused(error.to_string()), CONNECT_PAUSE),
            Ok(open) => {
                let called = self.bank.now();
                match open.numbers(&commands, accounts.len()).await {
                    Ok(values) => {
                        let returned = self.bank.now();
                        let seen = accounts.iter().copied().zip(values).collect();
                        self.record.history.push(Transaction { called, returned, kind, seen });
                        return WriteResult::Acknowledged;
                    }
                    Err(failure) => (failure, REFUSAL_PAUSE),
                }
            }
        };
        let problem = match &result {
            WriteResult::InDoubt(why) if kind == Kind::Transfer => format!("unknown: {why}"),
            WriteResult::InDoubt(why) | WriteResult::Refused(why) => format!("failed: {why}"),
            WriteResult::Acknowledged => unreachable!("it is no failure"),
        };
        if Instant::now() >= self.bank.measured_from {
            *self.record.problems.entry(format!("{}, {problem}", name(kind))).or_default() += 1;
        }
        sleep(pause).await;
        result
    }
}
