//! Which requests of a pipeline can travel together.
//!
//! Requests that depend on each other form a batch if they are single commands on one key or, from format 22 on, if they
//! lie in one shard. Batches that only have small additions, such as `HSET`, are then joined by shard, because routing,
//! admitting and logging such a request costs more than executing it.
//!
//! What is absent: the dependencies (`schedule`), and sending a batch (`batch_result`).

use super::keys::Keys;
use super::member::BatchMember;
use super::request::RequestInFlight;
use crate::codec::Protocol;
use bytes::Bytes;
use flotilla_shard::GroupId;

/// Maximum requests and bytes of a write batch, unless a single request has more bytes.
const WRITE_BATCH_MAX: (usize, u64) = (1024, 1 << 20);

/// Maximum requests and bytes of a batch that travels as a call. They are lower, since what does not fit into a short
/// call is sent again.
pub const CALL_BATCH_MAX: (usize, u64) = (256, 128 << 10);

/// Maximum requests and bytes of a batch of independent keys. The cost of larger ones lies in their rows.
const JOINED_MAX: (usize, u64) = (64, 16 << 10);

/// A command with more arguments joins no independent key: it may run as a long call, which holds its keys.
const JOINED_ARGUMENTS_MAX: usize = 64;

/// What the requests of a batch have in common.
#[derive(Clone, Copy)]
pub struct Batch<'a> {
    requests: usize,
    bytes: u64,
    pub shard: Option<GroupId>,
    /// The hash of the key, if all are single commands on one key.
    key: Option<u64>,
    /// The protocol version and the ACL rules that all collection commands of the batch share; `None` if it has none.
    caller: Option<(Protocol, Option<&'a Bytes>)>,
    /// True if the batch travels as a call.
    pub is_call: bool,
    is_alone: bool,
    only_adds: bool,
}

impl<'a> Batch<'a> {
    /// The batch of one waiting request, whose keys lie in `shard`.
    pub fn of<P>(request: &'a RequestInFlight<P>, shard: Option<GroupId>) -> Batch<'a> {
        let (member, is_alone) = request.work.waiting().expect("it waits");
        let command = match member {
            BatchMember::Call(call) => {
                call.sole_command().map(|arguments| (&call.request, arguments.len()))
            }
            _ => None,
        };
        let is_single = command.is_some() || matches!(member, BatchMember::Operation(_));
        let key = if let (Keys::One(key), true) = (&request.access.keys, is_single) {
            Some(*key)
        } else {
            None
        };
        Batch {
            requests: 1,
            bytes: member.bytes(),
            shard,
            key,
            caller: command.map(|(it, _)| (it.protocol, it.rights.as_ref())),
            is_call: matches!(member, BatchMember::Call(_)),
            is_alone: is_alone || !member.may_join(),
            only_adds: key.is_some()
                && !request.is_read
                && command.is_some_and(|(_, count)| count <= JOINED_ARGUMENTS_MAX),
        }
    }

    /// The batch with the requests of both; `None` if they cannot travel together.
    fn with(self, other: Batch<'a>) -> Option<Batch<'a>> {
        let (key, shard) = (
            self.key.filter(|_| self.key == other.key),
            self.shard.filter(|_| self.shard == other.shard),
        );
        let fits = !self.is_alone
            && !other.is_alone
            && (key.is_some() || shard.is_some())
            && self.caller.zip(other.caller).is_none_or(|(own, other)| own == other);
        fits.then_some(Batch {
            requests: self.requests + other.requests,
            bytes: self.bytes + other.bytes,
            shard,
            key,
            caller: self.caller.or(other.caller),
            is_call: self.is_call || other.is_call || key.is_none(),
            is_alone: false,
            only_adds: self.only_adds && other.only_adds,
        })
    }

    fn is_within(&self, (requests_max, bytes_max): (usize, u64)) -> bool {
        self.requests <= requests_max && self.bytes <= bytes_max
    }
}

/// The batches that start together, numbered in the order of their first requests.
pub struct Batches<'a> {
    /// Each batch with the number of the earlier one that it has joined, or else its own.
    all: Vec<(Batch<'a>, usize)>,
    /// True if dependent requests of any kind and key may form a batch.
    pub can_mix: bool,
    call_requests_max: usize,
}

impl<'a> Batches<'a> {
    pub fn new(can_mix: bool, call_requests_max: usize) -> Batches<'a> {
        Batches { all: Vec::new(), can_mix, call_requests_max }
    }

    /// The batch that now has the requests of the one with this number.
    pub fn resolve(&self, mut number: usize) -> usize {
        while self.all[number].1 != number {
            number = self.all[number].1;
        }
        number
    }

    pub fn get(&self, number: usize) -> &Batch<'a> {
        &self.all[number].0
    }

    /// Makes one batch of `own` and the `earlier` ones, whose numbers are resolved and ascending. Returns its number.
    pub fn add(&mut self, own: Batch<'a>, earlier: &[usize]) -> Option<usize> {
        let Some(&first) = earlier.first() else {
            self.all.push((own, self.all.len()));
            return Some(self.all.len() - 1);
        };
        let joined =
            earlier.iter().try_fold(own, |joined, number| joined.with(self.all[*number].0))?;
        let limits = if joined.is_call {
            (self.call_requests_max, CALL_BATCH_MAX.1)
        } else {
            WRITE_BATCH_MAX
        };
        if !joined.is_within(limits) || joined.key.is_none() && !self.can_mix {
            return None;
        }
        self.all[first].0 = joined;
        earlier.iter().for_each(|number| self.all[*number].1 = first);
        Some(first)
    }

    /// Joins the batches of small additions by shard.
    pub fn join_additions(&mut self) {
        let mut open: Vec<(GroupId, usize)> = Vec::new();
        for number in 0..self.all.len() {
            let (batch, own) = self.all[number];
            let Some(shard) = batch.shard.filter(|_| batch.only_adds && own == number) else {
                continue;
            };
            let Some((_, latest)) = open.iter_mut().find(|(other, _)| *other == shard) else {
                open.push((shard, number));
                continue;
            };
            match self.all[*latest].0.with(batch).filter(|it| it.is_within(JOINED_MAX)) {
                Some(joined) => (self.all[*latest].0, self.all[number].1) = (joined, *latest),
                None => *latest = number,
            }
        }
    }
}
