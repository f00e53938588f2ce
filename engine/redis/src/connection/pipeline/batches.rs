//! Which of the waiting requests of a pipeline start now, and which of them travel together.
//!
//! The requests on one key form a batch. Batches that only have small additions, such as `HSET`, are then joined
//! by shard, because routing, admitting and logging such a request costs more than executing it.
//!
//! Invariants:
//!
//! * The requests of a batch are in the client's order, and no earlier request on one of their keys is in flight.
//!
//! What is absent: sending a batch (`batch_result`), and isolation from locks. A batch waits as a whole while a
//! transaction holds one of its keys.

use super::batch_result::BatchMember;
use super::keys::ByHash;
use super::request::RequestInFlight;
use crate::codec::Protocol;
use bytes::Bytes;
use flotilla_shard::GroupId;
use std::collections::VecDeque;

/// Maximum requests and bytes of a write batch, unless a single request has more bytes.
const WRITE_BATCH_MAX: (usize, u64) = (1024, 1 << 20);

/// Maximum requests and bytes of a batch that contains a collection command. They are lower, since
/// what does not fit into a short call is sent again.
const CALL_BATCH_MAX: (usize, u64) = (256, 128 << 10);

/// Maximum requests and bytes of a batch with several keys. The cost of larger ones lies in their rows.
const JOINED_MAX: (usize, u64) = (64, 16 << 10);

/// A command with more arguments joins no other key: it may run as a long call, which holds its keys.
const JOINED_ARGUMENTS_MAX: usize = 64;

/// A request that starts now.
#[derive(Clone, Copy)]
pub struct Starting {
    /// The number of the request's batch.
    pub batch: usize,
    /// The request's position in the pipeline.
    pub position: usize,
}

#[derive(Clone, Copy)]
struct Batch<'a> {
    requests: usize,
    bytes: u64,
    /// The protocol version and the ACL rules that all collection commands of the batch share; `None` if it has none.
    caller: Option<(Protocol, Option<&'a Bytes>)>,
    /// The batch's key, if the batch may join those of other keys.
    joinable_key: Option<&'a Bytes>,
}

impl<'a> Batch<'a> {
    fn of(member: BatchMember<'a>, may_join: bool) -> Batch<'a> {
        let (bytes, caller, key) = match member {
            BatchMember::Operation(operation) => (operation.payload_bytes(), None, None),
            BatchMember::Command(call) => {
                let (count, bytes) =
                    call.sole_command().map_or((0, 0), |it| (it.len(), it.frame_bytes() as u64));
                let caller = (call.request.protocol, call.request.rights.as_ref());
                (bytes, Some(caller), call.keys.first().filter(|_| count <= JOINED_ARGUMENTS_MAX))
            }
        };
        Batch { requests: 1, bytes, caller, joinable_key: key.filter(|_| may_join) }
    }

    /// Adds the requests of `other`. Returns false if they exceed the limits or have another caller.
    fn absorb(&mut self, other: Batch<'a>, (requests_max, bytes_max): (usize, u64)) -> bool {
        let (requests, bytes) = (self.requests + other.requests, self.bytes + other.bytes);
        let fits = requests <= requests_max
            && bytes <= bytes_max
            && self.caller.zip(other.caller).is_none_or(|(own, other)| own == other);
        if fits {
            // Requests are batched by the hashes of their keys, so the keys may differ.
            let joinable_key = self.joinable_key.filter(|key| Some(*key) == other.joinable_key);
            *self = Batch { requests, bytes, caller: self.caller.or(other.caller), joinable_key };
        }
        fits
    }
}

/// The waiting requests that can start now, sorted by batch and then by position. Those before `from` are not looked at,
/// and must share no key with a later one that waits.
pub fn startable<P>(
    requests: &VecDeque<RequestInFlight<P>>,
    from: usize,
    shard_of: impl Fn(&[u8]) -> Option<GroupId>,
) -> Vec<Starting> {
    let (batches, mut starting) = by_key(requests, from);
    if batches.len() > 1 {
        let joined = by_shard(batches, shard_of);
        starting.iter_mut().for_each(|request| request.batch = joined[request.batch]);
        starting.sort_by_key(|request| request.batch);
    }
    starting
}

/// Forms one batch for each key that has no request in flight.
fn by_key<P>(
    requests: &VecDeque<RequestInFlight<P>>,
    from: usize,
) -> (Vec<Batch<'_>>, Vec<Starting>) {
    let count = requests.len() - from;
    let mut batches: Vec<Batch<'_>> = Vec::with_capacity(count);
    let mut starting = Vec::with_capacity(count);
    // For each key, the number of its batch; `None` if no further request on the key can start.
    let mut open: ByHash<Option<usize>> =
        ByHash::with_capacity_and_hasher(count, Default::default());
    for (position, request) in (from..).zip(requests.range(from..)) {
        let keys = request.access.keys.as_slice();
        let Some((member, is_alone)) = request.work.waiting() else {
            if !request.work.is_answered() || request.may_be_repeated() {
                open.extend(keys.iter().map(|key| (*key, None)));
            }
            continue;
        };
        let is_alone = is_alone || keys.len() != 1;
        let own = Batch::of(member, !is_alone && !request.is_read);
        let batch = match keys.iter().find_map(|key| open.get(key).copied()) {
            None => {
                batches.push(own);
                Some(batches.len() - 1)
            }
            Some(Some(batch)) if !is_alone => {
                let is_call = own.caller.or(batches[batch].caller).is_some();
                let limits = if is_call { CALL_BATCH_MAX } else { WRITE_BATCH_MAX };
                batches[batch].absorb(own, limits).then_some(batch)
            }
            Some(_) => None,
        };
        starting.extend(batch.map(|batch| Starting { batch, position }));
        open.extend(keys.iter().map(|key| (*key, batch.filter(|_| !is_alone))));
    }
    (batches, starting)
}

/// For each batch, the number of the batch that it joins, or else its own.
fn by_shard(
    mut batches: Vec<Batch<'_>>,
    shard_of: impl Fn(&[u8]) -> Option<GroupId>,
) -> Vec<usize> {
    let mut open: Vec<(GroupId, usize)> = Vec::new();
    let numbers = 0..batches.len();
    let join = |number: usize| {
        let batch = batches[number];
        let Some(shard) = batch.joinable_key.and_then(|key| shard_of(&key[..])) else {
            return number;
        };
        let Some((_, latest)) = open.iter_mut().find(|(other, _)| *other == shard) else {
            open.push((shard, number));
            return number;
        };
        if !batches[*latest].absorb(batch, JOINED_MAX) {
            *latest = number;
        }
        *latest
    };
    numbers.map(join).collect()
}
