//! Which of the waiting requests of a pipeline start now.
//!
//! | a request | depends on the earlier unfinished |
//! | --- | --- |
//! | with keys | requests on these keys, and requests that may touch any key |
//! | that may touch any key | requests |
//! | that is a `PUBLISH` | requests, except other such messages |
//! | that writes | writes of a lower rank (`ranks`) |
//! | that is a plain write | writing calls on their way to its shard, which it would overtake there |
//!
//! Invariant: a request starts only if all on which it depends travel ahead of it in its own batch.

use super::batches::{Batch, Batches};
use super::keys::{ByHash, KeyAccess, Keys};
use super::ranks::{RANKS, Rank};
use super::request::RequestInFlight;
use flotilla_router::RangeMap;
use flotilla_shard::GroupId;
use std::collections::{BTreeMap, VecDeque};

/// A request that starts now.
#[derive(Clone, Copy)]
pub struct Starting {
    /// The number of the request's batch.
    pub batch: usize,
    /// The request's position in the pipeline.
    pub position: usize,
    /// True if the batch travels as a call.
    pub is_call: bool,
    pub shard: Option<GroupId>,
}

/// A set of earlier requests that are unfinished.
#[derive(Default)]
struct Predecessors {
    /// True if one of them does not start now.
    blocks: bool,
    /// Otherwise their batches.
    batches: Vec<usize>,
}

/// The earlier writes of one shard.
#[derive(Default)]
struct ShardWrites {
    calls: Predecessors,
    /// A plain write waits for those calls, and later writes must not overtake it in turn.
    is_held: bool,
}

/// The unfinished requests before some position of the pipeline.
#[derive(Default)]
struct Earlier {
    /// The batch of the last request on each key, if that starts now, and the highest rank of the key's writes.
    by_key: ByHash<(Option<usize>, Option<Rank>)>,
    by_rank: [Predecessors; RANKS],
    by_shard: BTreeMap<GroupId, ShardWrites>,
    on_any_key: Predecessors,
    messages: Predecessors,
    all_but_messages: Predecessors,
}

/// The waiting requests that can start now, sorted by batch and then by position. Those before `from` are not looked at,
/// and no later one that waits may depend on them.
pub fn startable<'a, P>(
    requests: &'a VecDeque<RequestInFlight<P>>,
    from: usize,
    map: Option<&RangeMap>,
    mut batches: Batches<'a>,
) -> Vec<Starting> {
    let (mut earlier, mut needed, mut placed) =
        (Earlier::default(), Predecessors::default(), Vec::new());
    earlier.by_key.reserve(requests.len() - from);
    for (position, request) in (from..).zip(requests.range(from..)) {
        let access = &request.access;
        let Some((member, _)) = request.work.waiting() else {
            if !request.work.is_answered() || request.may_be_repeated() {
                earlier.add(access, None, access.call_shard);
            }
            continue;
        };
        let shard = map.and_then(|map| member.shard(map));
        // Without mixed batches, each plain write after a call would cost a round.
        let ordered_shard = shard.filter(|_| batches.can_mix);
        earlier.collect(access, ordered_shard, &batches, &mut needed);
        let batch = if needed.blocks {
            None
        } else {
            batches.add(Batch::of(request, shard), &needed.batches)
        };
        match batch {
            Some(batch) => placed.push((batch, position)),
            None => earlier.hold_shard(access, ordered_shard),
        }
        earlier.add(
            access,
            batch,
            shard.filter(|_| batch.is_some_and(|it| batches.get(it).is_call)),
        );
    }
    batches.join_additions();
    let starting = placed.into_iter().map(|(batch, position)| {
        let batch = batches.resolve(batch);
        let Batch { is_call, shard, .. } = *batches.get(batch);
        Starting { batch, position, is_call, shard }
    });
    let mut starting = Vec::from_iter(starting);
    starting.sort_by_key(|request| request.batch);
    starting
}

impl Earlier {
    /// Sets `needed` to the requests on which one with this `access` to `shard` depends.
    fn collect(
        &mut self,
        access: &KeyAccess,
        shard: Option<GroupId>,
        batches: &Batches<'_>,
        needed: &mut Predecessors,
    ) {
        needed.blocks = false;
        needed.batches.clear();
        let on_keys = access.keys.as_slice().iter().filter_map(|key| self.by_key.get(key));
        on_keys.for_each(|(batch, _)| needed.add(*batch));
        match access.keys {
            Keys::All => {
                needed.include(&mut self.messages, batches);
                needed.include(&mut self.all_but_messages, batches);
            }
            Keys::Message => needed.include(&mut self.all_but_messages, batches),
            _ => needed.include(&mut self.on_any_key, batches),
        }
        if let Some(class) = access.write {
            self.by_rank[..class.rank as usize]
                .iter_mut()
                .for_each(|lower| needed.include(lower, batches));
            if let Some(writes) = shard.and_then(|it| self.by_shard.get_mut(&it)) {
                needed.blocks |= writes.is_held;
                if class.is_plain {
                    needed.include(&mut writes.calls, batches);
                }
            }
        }
        needed.resolve(batches);
    }

    /// Notes that a request for `shard` goes on waiting.
    fn hold_shard(&mut self, access: &KeyAccess, shard: Option<GroupId>) {
        if let Some(writes) = shard.and_then(|it| self.by_shard.get_mut(&it)) {
            // A write of a higher rank may be waiting for other shards, and would chain them to this one.
            writes.is_held |= access.write.is_some_and(|it| it.is_plain && it.rank == Rank::Stores);
        }
    }

    /// Adds an unfinished request, with its `batch` if it starts now.
    fn add(&mut self, access: &KeyAccess, batch: Option<usize>, call_shard: Option<GroupId>) {
        // A write inherits the rank of its keys. Otherwise `LPUSH` and `LTRIM` would take a round for each list.
        let own = access.write.map(|class| class.rank);
        let mut rank = own;
        for key in access.keys.as_slice() {
            let last = self.by_key.entry(*key).or_default();
            *last = (batch, last.1.max(own));
            rank = rank.max(last.1);
        }
        if let Some(rank) = own.and(rank) {
            self.by_rank[rank as usize].add(batch);
            if let Some(shard) = call_shard {
                self.by_shard.entry(shard).or_default().calls.add(batch);
            }
        }
        match access.keys {
            Keys::Message => return self.messages.add(batch),
            Keys::All => self.on_any_key.add(batch),
            _ => {}
        }
        self.all_but_messages.add(batch);
    }
}

impl Predecessors {
    fn add(&mut self, batch: Option<usize>) {
        match batch {
            Some(batch) if !self.blocks => self.batches.push(batch),
            _ => self.blocks = true,
        }
    }

    fn include(&mut self, other: &mut Predecessors, batches: &Batches<'_>) {
        self.blocks |= other.blocks;
        if !self.blocks {
            other.resolve(batches);
            self.batches.extend(&other.batches);
        }
    }

    /// Lists each batch once, in order, although some have been joined.
    fn resolve(&mut self, batches: &Batches<'_>) {
        self.batches.iter_mut().for_each(|batch| *batch = batches.resolve(*batch));
        self.batches.sort_unstable();
        self.batches.dedup();
    }
}
