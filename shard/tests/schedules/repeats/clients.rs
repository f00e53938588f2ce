//! Clients that retry a request with the same request id until it is answered, then read, then send
//! the next request.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use tokio::sync::oneshot::error::TryRecvError;

use super::life::leader_of;
use crate::common::{Group, Random, Waiter, put};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Script,
    Add,
    Put,
    /// A write of keys that expire. Its outcome does not matter.
    Other,
    /// A read of the client's own key.
    Read,
}

/// The clients' observations of the counters `n` and `m`, taken from replies.
#[derive(Default)]
pub struct ObservedReplies {
    /// The values of `n` after increments.
    pub numbers: BTreeSet<i64>,
    /// Number of scripts that have incremented `m`; `no` counts those that have not.
    pub yes: i64,
    pub no: i64,
}

#[derive(Default)]
pub struct Client {
    session: u64,
    sequence: u64,
    waiter: Option<Waiter>,
    /// Turns since the request was sent.
    age: u32,
    /// The last acknowledged put.
    put: u64,
    /// The next request is a read.
    reads: bool,
    pub is_done: bool,
}

pub fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).expect("digits").parse().expect("a number")
}

impl Client {
    pub fn new(session: u64) -> Client {
        Client { session, sequence: 1, ..Client::default() }
    }

    /// True if this client has a request that may still take effect.
    pub fn is_busy(&self) -> bool {
        self.waiter.is_some() || self.age > 0
    }

    fn kind(&self) -> Kind {
        match (self.reads, (self.sequence + self.session) % 8) {
            (true, _) => Kind::Read,
            (_, 0 | 1) => Kind::Script,
            (_, 2 | 3) => Kind::Add,
            (_, 4 | 5) => Kind::Other,
            _ => Kind::Put,
        }
    }

    fn operation(&self) -> Operation {
        let own = format!("p{}", self.session);
        match self.kind() {
            Kind::Read => Operation::Get { key: own.into() },
            Kind::Add => Operation::Write(Write::Add { key: "n".into(), delta: 1 }),
            Kind::Put => Operation::Write(put(&own, &self.sequence.to_string())),
            Kind::Other => Operation::Write(self.other()),
            Kind::Script => {
                let keys = vec![Bytes::from_static(b"m")];
                let call = Call { keys, guards: Vec::new(), body: Bytes::new() };
                Operation::Write(Write::Call(Box::new(call)))
            }
        }
    }

    fn other(&self) -> Write {
        // Seed from the request id, so that a retry is the same write.
        let mut random = Random(self.sequence * 1000 + self.session);
        let mut key = || Bytes::from(format!("t{}", random.below(4)));
        let (key, to) = (key(), key());
        let expiry = Expiry::After(random.below(200) as u64 + 1);
        let conditions = [Condition::Always, Condition::IfAbsent, Condition::IfPresent];
        match random.below(9) {
            0..=2 => Write::Put {
                key,
                value: "v".into(),
                condition: conditions[random.below(3)],
                return_previous: random.below(2) == 0,
                expiry,
            },
            3 => {
                let condition = ExpireCondition::Always;
                Write::Expire { key, expiry, condition, return_value: false }
            }
            4 => Write::Delete { keys: vec![key, to] },
            5 => Write::Rename { from: key, to, only_if_absent: random.below(2) == 0 },
            6 => Write::Copy { from: key, to, replace: random.below(2) == 0 },
            7 => Write::Take { key },
            _ => Write::Append { key, value: "x".into() },
        }
    }

    fn made(&mut self, group: &mut Group) -> Event {
        let origin = match self.reads {
            true => Origin::default(),
            false => Origin {
                session: self.session,
                session_born_ms: u64::MAX,
                sequence: self.sequence,
                lowest_unacknowledged: self.sequence,
            },
        };
        let (operation, timeout) = (self.operation(), Duration::from_secs(5));
        let (request, waiter) = group.made(operation, timeout, origin, Consistency::Linearizable);
        (self.waiter, self.age) = (Some(waiter), 0);
        Event::Request(request)
    }

    /// Handles a reply, if there is one. True if there is something to send: the next request, or a
    /// retry as after a broken connection.
    fn tend(&mut self, random: &mut Random, told: &mut ObservedReplies, goes_on: bool) -> bool {
        if self.is_done {
            return false;
        }
        self.age += 1;
        let Some(waiter) = &mut self.waiter else { return true };
        let answer = match waiter.try_recv() {
            Ok(Ok(answer)) => answer,
            Err(TryRecvError::Empty) => {
                return self.age > 300 && random.below(300) == 0
                    || self.age > 12 && random.below(2000) == 0;
            }
            // The request was refused, or the node has stopped.
            _ => {
                self.waiter = None;
                return false;
            }
        };
        self.waiter = None;
        self.judge(answer, told);
        if !self.reads {
            self.sequence += 1;
        }
        self.reads = !self.reads;
        self.is_done = !goes_on;
        false
    }

    fn judge(&mut self, answer: Answer, told: &mut ObservedReplies) {
        match (self.kind(), answer) {
            (Kind::Read, Answer::Value(entry)) => {
                let read = entry.map_or(0, |entry| number(&entry.value)) as u64;
                assert_eq!(read, self.put, "client {} reads what it has written", self.session);
            }
            (Kind::Add, Answer::Written(WriteOutcome::Number(number))) => {
                assert!(told.numbers.insert(number), "two writes made it {number}");
            }
            (Kind::Other, Answer::Written(_)) => {}
            (Kind::Put, Answer::Written(WriteOutcome::Put { .. })) => self.put = self.sequence,
            (Kind::Script, Answer::Written(WriteOutcome::Called { reply })) => match &reply[..] {
                b"yes" => told.yes += 1,
                b"no" => told.no += 1,
                _ => panic!("{reply:?}"),
            },
            (_, other) => panic!("{other:?} to {}.{}", self.session, self.sequence),
        }
    }
}

/// Lets all clients handle their replies and send new requests, several at once.
pub fn tend_all(
    clients: &mut [Client],
    group: &mut Group,
    random: &mut Random,
    told: &mut ObservedReplies,
    goes_on: bool,
) {
    let all = 0..clients.len();
    let ready: Vec<usize> = all.filter(|at| clients[*at].tend(random, told, goes_on)).collect();
    if ready.is_empty() || random.below(12) > 0 {
        return;
    }
    let hosts = group.hosts();
    let n = match leader_of(group) {
        Some(leader) if random.below(4) > 0 => leader,
        _ => hosts[random.below(hosts.len())],
    };
    let events = ready.into_iter().map(|at| clients[at].made(group)).collect();
    group.events(n, events);
}
