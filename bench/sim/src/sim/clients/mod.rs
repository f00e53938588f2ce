//! Clients: the operations that they send, and how they interpret responses.
//!
//! Some clients let the router assign the request ids of their writes; for them an unknown outcome
//! stays unknown. Other clients assign the ids themselves, and retry a write of unknown outcome
//! with the same id through other nodes until the outcome is known. Their counters must be exact.
//!
//! What is absent: routing (the product's router), and judging.

pub mod bank;
pub mod embedded;
pub mod lists;
mod sorted_sets;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::{
    Answer, BatchChange, Call as Program, CommandFailure, Condition, Expect, ExpireCondition,
    Expiry, KeyRange, NewRow, Operation, Origin, Write, WriteOutcome,
};
use serde_json::Value;

use crate::judge::history::{Line, text};

use self::bank::{Bank, BankOperation};
use self::lists::ListStep;
use super::clock::{Nanos, nanos};
use super::options::Options;
use super::random::Random;

/// The shortest time to live of a key.
const TTL_MIN: Duration = Duration::from_millis(50);

/// The number of counters that are lists.
const LISTS: u64 = 4;

/// Clients whose futures were woken, in the order of the wake-ups.
#[derive(Clone, Debug, Default)]
pub struct WakeQueue {
    clients: Arc<Mutex<Vec<usize>>>,
}

impl WakeQueue {
    /// Removes and returns the numbers of all woken clients.
    pub fn take(&self) -> Vec<usize> {
        std::mem::take(&mut *self.clients.lock().expect("no thread panics while holding it"))
    }

    /// Polls a future with the waker of `client`. Returns `None` while the future is pending.
    pub fn poll<T>(&self, client: usize, future: Pin<&mut dyn Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(&self.waker(client))) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    fn waker(&self, client: usize) -> Waker {
        Waker::from(Arc::new(ClientWaker { client, woken: self.clone() }))
    }
}

struct ClientWaker {
    client: usize,
    woken: WakeQueue,
}

impl Wake for ClientWaker {
    fn wake(self: Arc<Self>) {
        let mut clients = self.woken.clients.lock().expect("no thread panics while holding it");
        if !clients.contains(&self.client) {
            clients.push(self.client);
        }
    }
}

/// One operation of a client.
pub struct Call {
    /// The operation that the shard gets.
    pub operation: Operation,
    /// The lines for the history, one for each key, still without times and results. Empty if the
    /// operation is not judged.
    pub lines: Vec<Line>,
    /// The number by which the judges know this request.
    pub request: u64,
    /// The request id of the write, if the client chose it.
    pub origin: Option<Origin>,
    /// The key of the counter that the operation increments.
    pub counter: Option<Bytes>,
    /// The transfer or read of bank accounts that the operation performs, if any.
    pub business: Option<BankOperation>,
    /// True if an earlier attempt may have taken effect.
    pub in_doubt: bool,
    /// When the operation was first sent, by the history's clock.
    pub called: u64,
}

/// The future of a response.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Answer, RouteError>>>>;

/// The outcome of a call.
#[derive(Debug)]
pub enum Outcome {
    /// The operation completed with this response.
    Done(Answer),
    /// The operation certainly had no effect.
    NoEffect,
    /// The operation may or may not have taken effect.
    Unknown,
    /// The write is to be retried with the same request id.
    Again,
}

/// A simulated client.
pub struct Client {
    /// The client's number.
    pub number: usize,
    /// The node that the client sends its requests to.
    pub at: usize,
    /// If the client assigns request ids itself: its session, the session's creation time, and the
    /// sequence number of its last write.
    session: Option<(u64, u64, u64)>,
    random: Random,
    waker: Waker,
    writes: u64,
    /// The current operation.
    pub call: Option<Call>,
    /// The response in flight; `None` if the request has to be repeated.
    pub asked: Option<ResponseFuture>,
}

/// The keys of a simulated run, with the value of each that was read last.
#[derive(Debug)]
pub struct Keys {
    groups: u64,
    keys: u64,
    seen: BTreeMap<Bytes, Bytes>,
    /// True once all shards have a format that keeps their clocks across restarts. From then on
    /// keys may expire.
    pub keep_time: bool,
    /// The bank accounts, which are used once `keep_time` is set.
    pub bank: Bank,
}

impl Keys {
    /// The keys for a simulated run with these options.
    pub fn new(options: &Options) -> Keys {
        // With more than two groups, the last one holds only the keys of restores.
        let groups = if options.groups > 2 { options.groups - 1 } else { options.groups };
        let mut bank = Bank::new(groups);
        bank.has_hot_key = options.embedding.surroundings.has_hot_key;
        Keys { groups, keys: options.keys, seen: BTreeMap::new(), keep_time: false, bank }
    }

    /// The bytes of a key, which begin with the number of its group.
    fn key(&self, kind: &str, number: u64) -> Bytes {
        Bytes::from(format!("{:02}/{kind}{number}", number % self.groups))
    }

    /// All counters, and all keys with values.
    pub fn all(&self) -> (Vec<Bytes>, Vec<Bytes>) {
        let all = |kind| (0..self.keys).map(|number| self.key(kind, number)).collect();
        (all("n"), all("k"))
    }

    /// The first key of each group's shard, without the first group's.
    pub fn splits(groups: u64) -> Vec<Bytes> {
        let start = |group| match group + 1 == groups && groups > 2 {
            true => Bytes::from("x5"),
            false => Bytes::from(format!("{group:02}/")),
        };
        (1..groups).map(start).collect()
    }
}

fn line(f: &str, key: &[u8], client: usize) -> Line {
    let (f, k) = (f.to_owned(), text::of_key(key));
    Line { f, k, v: None, old: None, r: None, c: client as u64, call: 0, ret: 0, unk: 0, ttl: None }
}

fn text_of(value: Option<&Bytes>) -> Value {
    value.map_or(Value::Null, |value| Value::String(text::of_value(value)))
}

impl Client {
    /// A client that uses the node `at`.
    pub fn new(number: usize, at: usize, mut random: Random, woken: &WakeQueue) -> Client {
        let session = random.permille(500).then(|| (random.number().max(1), 0, 0));
        let waker = woken.waker(number);
        let (call, asked) = (None, None);
        Client { number, at, session, random, waker, writes: 0, call, asked }
    }

    /// Chooses the next operation.
    pub fn choose(&mut self, keys: &Keys, options: &Options, request: u64, wall_ms: u64) -> Call {
        // A write whose client has chosen its id joins no group.
        if keys.bank.has_hot_key && self.number > 1 {
            (self.at, self.session) = (usize::from(self.number.is_multiple_of(3)), None);
        }
        if keys.keep_time && self.random.permille(options.transactions) {
            let (operation, business) =
                match options.combined.is_some() && self.random.permille(400) {
                    true => keys.bank.choose_program(&mut self.random),
                    false => keys.bank.choose(&mut self.random),
                };
            let origin = if business.is_transfer { self.name(wall_ms) } else { None };
            return Call {
                origin,
                business: Some(business),
                ..Call::new(operation, Vec::new(), request)
            };
        }
        self.choose_for_key(keys, options, request, wall_ms)
    }

    fn choose_for_key(
        &mut self,
        keys: &Keys,
        options: &Options,
        request: u64,
        wall_ms: u64,
    ) -> Call {
        let number = self.random.below(keys.keys);
        let kind = self.random.below(100);
        let mut counter = None;
        let (operation, lines) = match kind {
            0..5 if options.ttl_max.is_some() && keys.keep_time => {
                self.renew(keys.key("k", number), options)
            }
            0..25 => {
                let key = keys.key("k", number);
                let line = line("get", &key, self.number);
                (Operation::Get { key }, vec![line])
            }
            25..45 => self.put(keys, number, options),
            45..50 => self.batch(keys, number, options),
            50..55 => {
                let key = keys.key("k", number);
                let line = line("del", &key, self.number);
                (Operation::Write(Write::Delete { keys: vec![key] }), vec![line])
            }
            55..65 => self.swap(keys, number, options),
            65..72 if keys.keep_time => {
                let (call, line) = self.append(keys, number % LISTS, options);
                counter = Some(call.keys[0].clone());
                (Operation::Write(Write::Call(Box::new(call))), vec![line])
            }
            65..90 => {
                let key = keys.key("n", number);
                counter = Some(key.clone());
                let mut line = line("incr", &key, self.number);
                line.v = Some(Value::from(1));
                // Some increments use a call, once the format of all shards can log a call's
                // effects.
                let write = match keys.keep_time && self.random.permille(500) {
                    true => Write::Call(Box::new(Program {
                        keys: vec![key.clone()],
                        guards: Vec::new(),
                        body: [&key[..], b"=1"].concat().into(),
                    })),
                    false => Write::Add { key, delta: 1 },
                };
                (Operation::Write(write), vec![line])
            }
            90..96 => {
                let key = keys.key("n", number);
                let line = line("get", &key, self.number);
                (Operation::Get { key }, vec![line])
            }
            _ => (self.page(number % keys.groups), Vec::new()),
        };
        let origin = if operation.is_write() { self.name(wall_ms) } else { None };
        Call { origin, counter, ..Call::new(operation, lines, request) }
    }

    /// A scan of a few rows of a group.
    fn page(&mut self, group: u64) -> Operation {
        let range = KeyRange::prefix(format!("{group:02}/").into_bytes());
        let reverse = self.random.permille(500);
        Operation::Page { range, rows_max: 10, bytes_max: 1 << 20, reverse, keys_only: false }
    }

    /// An increment of a counter that is stored as a list. Every second such list moves between two
    /// shards.
    fn append(&mut self, keys: &Keys, number: u64, options: &Options) -> (Program, Line) {
        let places = [keys.key("l", number), keys.key(&format!("m{number}-"), number + number % 2)];
        let line = Line { v: Some(Value::from(1)), ..line("incr", &places[0], self.number) };
        let moves = self.random.pick(&[
            ListStep::Not,
            ListStep::Not,
            ListStep::ByRenaming,
            ListStep::ByCopying,
        ]);
        (lists::call(places, moves, options.has_sorted_sets), line)
    }

    /// A read of `key` after the load; for an account, of all accounts.
    pub fn last_read(&self, key: Bytes, keys: &Keys, request: u64) -> Call {
        if keys.bank.keys().contains(&key) {
            let (operation, business) = keys.bank.audit();
            return Call { business: Some(business), ..Call::new(operation, Vec::new(), request) };
        }
        let lines = vec![line("get", &key, self.number)];
        Call::new(Operation::Get { key }, lines, request)
    }

    fn value(&mut self, options: &Options) -> Bytes {
        self.writes += 1;
        let name = format!("c{}w{}", self.number, self.writes);
        let bytes_max = match options.value_bytes_max {
            crate::sim::options::MIXED_BYTES_MAX => {
                options.value_bytes_max >> self.random.below(16)
            }
            bytes => bytes,
        };
        let length = self.random.between(1, bytes_max) as usize;
        let mut value = name.into_bytes();
        value.resize(length.max(value.len()), b'.');
        Bytes::from(value)
    }

    fn put(&mut self, keys: &Keys, number: u64, options: &Options) -> (Operation, Vec<Line>) {
        let key = keys.key("k", number);
        let value = self.value(options);
        let mut line = line("put", &key, self.number);
        line.v = Some(text_of(Some(&value)));
        let condition = Condition::Always;
        let expiry = match keys.keep_time && self.random.permille(500) {
            true => self.time_to_live(options, &mut line).map_or(Expiry::Never, Expiry::After),
            false => Expiry::Never,
        };
        let put = Write::Put { key, value, condition, return_previous: false, expiry };
        (Operation::Write(put), vec![line])
    }

    /// Chooses the time to live of a new value, if keys expire in this run. The history's `line`
    /// gets the part of it that is guaranteed despite clock errors.
    fn time_to_live(&mut self, options: &Options, line: &mut Line) -> Option<u64> {
        let ttl = self.random.duration(TTL_MIN, options.ttl_max?);
        line.ttl = Some(nanos(ttl).saturating_sub(nanos(options.ttl_error(ttl))));
        Some(ttl.as_millis() as u64)
    }

    fn renew(&mut self, key: Bytes, options: &Options) -> (Operation, Vec<Line>) {
        let mut line = line("renew", &key, self.number);
        let after_ms = self.time_to_live(options, &mut line).expect("keys expire in this life");
        let (expiry, condition) = (Expiry::After(after_ms), ExpireCondition::Always);
        let renew = Write::Expire { key, expiry, condition, return_value: true };
        (Operation::Write(renew), vec![line])
    }

    /// Writes two keys in one batch. Once all shards are upgraded, the keys lie in different
    /// shards. The history check treats each key separately.
    fn batch(&mut self, keys: &Keys, number: u64, options: &Options) -> (Operation, Vec<Line>) {
        let other = (number + if keys.keep_time { 1 } else { keys.groups }) % keys.keys;
        let mut numbers = vec![number];
        if (keys.keep_time || other % keys.groups == number % keys.groups) && other != number {
            numbers.push(other);
        }
        let (mut rows, mut lines) = (Vec::new(), Vec::new());
        for number in numbers {
            let (put, line) = self.put(keys, number, options);
            let Operation::Write(Write::Put { key, value, expiry, .. }) = put else {
                unreachable!("it is a put")
            };
            lines.extend(line);
            rows.push(NewRow {
                key,
                value: Some(value),
                expiry,
                kind: flotilla_shard::Kind::String,
            });
        }
        if rows.iter().any(|row| row.expiry != Expiry::Never) {
            return (
                Operation::Write(Write::Conditional { requirements: Vec::new(), rows }),
                lines,
            );
        }
        let change =
            |row: NewRow| BatchChange::Put { key: row.key, value: row.value.unwrap_or_default() };
        let changes = rows.into_iter().map(change).collect();
        (Operation::Write(Write::Batch { changes, if_all_absent: false }), lines)
    }

    fn swap(&mut self, keys: &Keys, number: u64, options: &Options) -> (Operation, Vec<Line>) {
        let key = keys.key("k", number);
        let old = keys.seen.get(&key).cloned();
        let new = self.value(options);
        let mut line = line("cas", &key, self.number);
        line.old = Some(text_of(old.as_ref()));
        line.v = Some(text_of(Some(&new)));
        let expect = old.map_or(Expect::Absent, Expect::Value);
        let swap = Write::CompareAndSwap { key, expect, new: Some(new), expiry: Expiry::Never };
        (Operation::Write(swap), vec![line])
    }

    /// The request id of the next write, if the client assigns ids itself.
    fn name(&mut self, wall_ms: u64) -> Option<Origin> {
        let (session, born_ms, sequence) = self.session.as_mut()?;
        if *born_ms == 0 {
            *born_ms = wall_ms;
        }
        *sequence += 1;
        let (session, session_born_ms, sequence) = (*session, *born_ms, *sequence);
        Some(Origin { session, session_born_ms, sequence, lowest_unacknowledged: sequence })
    }

    /// Polls the response.
    pub fn poll(&mut self) -> Option<Result<Answer, RouteError>> {
        let mut context = Context::from_waker(&self.waker);
        match self.asked.as_mut()?.as_mut().poll(&mut context) {
            Poll::Ready(result) => {
                self.asked = None;
                Some(result)
            }
            Poll::Pending => None,
        }
    }

    /// The outcome of a call, from its response or error.
    pub fn judge(&mut self, result: Result<Answer, RouteError>) -> Outcome {
        let call = self.call.as_mut().expect("a call was asked");
        let is_write = call.operation.is_write();
        match result {
            Ok(Answer::Written(WriteOutcome::Failed(
                failure @ (CommandFailure::SessionExpired { .. } | CommandFailure::Acknowledged),
            ))) => {
                if let (CommandFailure::SessionExpired { watermark_ms }, Some(session)) =
                    (failure, &mut self.session)
                {
                    *session = (self.random.number().max(1), watermark_ms + 1, 0);
                }
                if call.in_doubt { Outcome::Unknown } else { Outcome::NoEffect }
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::RowDamaged))) => {
                if call.in_doubt { Outcome::Unknown } else { Outcome::NoEffect }
            }
            // A key that the call has not declared is in another shard by now.
            Ok(Answer::Written(WriteOutcome::Elsewhere { .. })) if call.in_doubt => {
                Outcome::Unknown
            }
            Ok(Answer::Written(WriteOutcome::Elsewhere { .. })) => Outcome::NoEffect,
            // The call's reply is the counter's new value.
            Ok(Answer::Written(WriteOutcome::Called { reply })) if call.business.is_none() => {
                let sum = std::str::from_utf8(&reply).ok().and_then(|text| text.parse().ok());
                let sum = sum.expect("a program that increments returns a number");
                Outcome::Done(Answer::Written(WriteOutcome::Number(sum)))
            }
            Ok(answer) => Outcome::Done(answer),
            Err(error) if is_write && error.maybe_committed() => {
                call.in_doubt = true;
                if call.origin.is_some() { Outcome::Again } else { Outcome::Unknown }
            }
            // This attempt had no effect, but an earlier attempt may have taken effect.
            Err(_) if is_write && call.in_doubt => Outcome::Again,
            Err(_) => Outcome::NoEffect,
        }
    }

    /// Ends the request in flight because the client's node went down. A write may have taken
    /// effect. `None` if no request was in flight.
    pub fn cut_off(&mut self) -> Option<Outcome> {
        drop(self.asked.take()?);
        let call = self.call.as_mut().expect("a call was asked");
        if !call.operation.is_write() {
            return Some(Outcome::NoEffect);
        }
        call.in_doubt = true;
        Some(if call.origin.is_some() { Outcome::Again } else { Outcome::Unknown })
    }
}

impl Call {
    fn new(operation: Operation, lines: Vec<Line>, request: u64) -> Call {
        let (origin, counter, business) = (None, None, None);
        Call { operation, lines, request, origin, counter, business, in_doubt: false, called: 0 }
    }

    /// The keys of the counters and accounts that this operation changes.
    pub fn counted(&self, keys: &Keys) -> Vec<Bytes> {
        let transfer = self.business.iter().filter(|business| business.is_transfer);
        let accounts = transfer.flat_map(|it| &it.accounts).map(|it| &keys.bank.keys()[*it]);
        accounts.chain(&self.counter).cloned().collect()
    }

    /// The lines for a history that ends while this call is in flight.
    pub fn unfinished_lines(&self, returned: u64) -> impl Iterator<Item = Line> {
        let lines = self.lines.iter().filter(|_| self.operation.is_write()).cloned();
        lines.map(move |line| Line { call: self.called, ret: returned, unk: 1, ..line })
    }

    /// The lines of the history for this call; none if it proves nothing.
    pub fn history_lines(mut self, outcome: &Outcome, keys: &mut Keys, returned: u64) -> Vec<Line> {
        let mut lines = std::mem::take(&mut self.lines);
        for line in &mut lines {
            (line.call, line.ret) = (self.called, returned);
            match outcome {
                Outcome::Done(answer) => line.r = self.answer(answer, keys),
                Outcome::Unknown if self.operation.is_write() => line.unk = 1,
                _ => return Vec::new(),
            }
        }
        lines
    }

    fn answer(&self, answer: &Answer, keys: &mut Keys) -> Option<Value> {
        match answer {
            Answer::Value(entry) => {
                let value = entry.as_ref().map(|entry| &entry.value);
                if let Operation::Get { key } = &self.operation {
                    match value {
                        Some(value) => keys.seen.insert(key.clone(), value.clone()),
                        None => keys.seen.remove(key),
                    };
                }
                Some(text_of(value))
            }
            Answer::Written(WriteOutcome::Expired { entry, .. }) => {
                Some(text_of(entry.as_ref().map(|entry| &entry.value)))
            }
            Answer::Written(WriteOutcome::Deleted { count, .. }) => Some(Value::Bool(*count > 0)),
            Answer::Written(WriteOutcome::Swap { swapped, .. }) => Some(Value::Bool(*swapped)),
            Answer::Written(WriteOutcome::Number(sum)) => Some(Value::from(*sum)),
            _ => None,
        }
    }
}

/// Gives each call and return a unique time, so that the history shows no concurrency that did not
/// exist.
#[derive(Debug, Default)]
pub struct HistoryClock {
    last: u64,
}

impl HistoryClock {
    /// The next unique time, not before `now`.
    pub fn stamp(&mut self, now: Nanos) -> u64 {
        self.last = now.max(self.last + 1);
        self.last
    }
}
