//! The locks of transactions in one shard, found by transaction and by key.
//!
//! A lock covers a key or a range of keys. An exclusive lock keeps everybody else out, and a shared one only
//! writers. A transaction may have both on one key. The table does not check that locks are compatible: callers
//! ask for the [blocker](Locks::blocker) first.
//!
//! What is absent: when locks begin and end (`transactions`), and waiting for them (`replica::locks`).

use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::command::{Claim, Lock, Transaction, TransactionId, Write};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{into_unaliased, unaliased};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

/// The overhead that is counted for each key, range and transaction, on top of its bytes.
const OVERHEAD_BYTES: usize = 16;

/// The lock table of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    held: BTreeMap<TransactionId, TransactionLocks>,
    /// The holder of each exclusive key. Aliases are resolved first, since they do not sort as their
    /// keys do.
    keys: BTreeMap<Bytes, TransactionId>,
    /// The exclusive ranges, by transaction. Few transactions have any.
    ranges: BTreeMap<TransactionId, Vec<KeyRange>>,
    /// The holders of each shared key, also without aliases.
    shared_keys: BTreeMap<Bytes, BTreeSet<TransactionId>>,
    shared_ranges: BTreeMap<TransactionId, Vec<KeyRange>>,
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TransactionLocks {
    transaction: Transaction,
    keys: Vec<Bytes>,
    shared_keys: Vec<Bytes>,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Exclusive,
    Shared,
}

impl Locks {
    /// The keys and the ranges that each transaction has locked exclusively.
    pub fn held(&self) -> impl Iterator<Item = (TransactionId, &[Bytes], &[KeyRange])> {
        self.held.iter().map(|(id, held)| (*id, &held.keys[..], ranges_of(&self.ranges, *id)))
    }

    /// As [`Locks::held`], for the transactions that have shared locks.
    #[doc(hidden)]
    pub fn shared(&self) -> impl Iterator<Item = (TransactionId, &[Bytes], &[KeyRange])> {
        let all = self.held.iter();
        all.map(|(id, held)| (*id, &held.shared_keys[..], ranges_of(&self.shared_ranges, *id)))
            .filter(|(_, keys, ranges)| !keys.is_empty() || !ranges.is_empty())
    }

    /// The exclusive locks of all transactions, and then the shared ones.
    fn parts(&self) -> impl Iterator<Item = (Mode, (TransactionId, &[Bytes], &[KeyRange]))> {
        let exclusive = self.held().map(|part| (Mode::Exclusive, part));
        exclusive.chain(self.shared().map(|part| (Mode::Shared, part)))
    }

    /// True if nothing is locked.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// True if the transaction has locks in this shard.
    pub fn has(&self, id: TransactionId) -> bool {
        self.held.contains_key(&id)
    }

    /// The transactions that have locks in this shard.
    pub fn transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.held.values().map(|held| &held.transaction)
    }

    /// The transaction `id`, if it has locks in this shard.
    pub(crate) fn transaction(&self, id: TransactionId) -> Option<&Transaction> {
        self.held.get(&id).map(|held| &held.transaction)
    }

    /// True if the transaction has the lock of its anchor key in this shard.
    pub(crate) fn has_anchor(&self, id: TransactionId) -> bool {
        let holder = |it: &Transaction| self.holder(Claim::Key(&it.anchor), |other| other == id);
        self.transaction(id).and_then(holder).is_some()
    }

    /// The locks in `range`.
    pub(super) fn within(&self, range: &KeyRange) -> Locks {
        let mut within = Locks::default();
        for (mode, (id, keys, ranges)) in self.parts() {
            let mut keys = keys.iter().filter(|key| range.contains(key)).peekable();
            let ranges: Vec<KeyRange> = ranges.iter().filter_map(|it| it.clip(range)).collect();
            if keys.peek().is_some() || !ranges.is_empty() {
                within.add(&self.held[&id].transaction, mode, keys, &ranges);
            }
        }
        within
    }

    /// True if all of the transaction's locks in this shard lie within `range`.
    pub(crate) fn lie_in(&self, id: TransactionId, range: &KeyRange) -> bool {
        let Some(held) = self.held.get(&id) else { return true };
        let mut ranges =
            ranges_of(&self.ranges, id).iter().chain(ranges_of(&self.shared_ranges, id));
        held.keys.iter().chain(&held.shared_keys).all(|key| range.contains(key))
            && ranges.all(|it| range.covers(it))
    }

    /// The size of the table.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// A transaction whose locks are in the way of `write`, among those for which `counts` is true.
    pub(crate) fn blocker(
        &self,
        write: &Write,
        counts: impl Fn(TransactionId) -> bool + Copy,
    ) -> Option<TransactionId> {
        let exclusive = write.find_claim(|claim| self.exclusive_holder(claim, counts));
        exclusive.or_else(|| self.shared_blocker(write, counts))
    }

    /// As [`Locks::blocker`], for shared locks only.
    pub(crate) fn shared_blocker(
        &self,
        write: &Write,
        counts: impl Fn(TransactionId) -> bool + Copy,
    ) -> Option<TransactionId> {
        if self.shared_keys.is_empty() && self.shared_ranges.is_empty()
            || planted(Mutation::WritePastSharedLock)
        {
            return None;
        }
        write.find_exclusive_claim(|claim| self.shared_holder(claim, counts))
    }

    /// A transaction that holds any lock overlapping `claim`, among those for which `counts` is true.
    pub(crate) fn holder(
        &self,
        claim: Claim<'_>,
        counts: impl Fn(TransactionId) -> bool + Copy,
    ) -> Option<TransactionId> {
        self.exclusive_holder(claim, counts).or_else(|| self.shared_holder(claim, counts))
    }

    /// As [`Locks::holder`], for shared locks. It prefers a late transaction, so that a waiter is seldom woken in vain.
    fn shared_holder(
        &self,
        claim: Claim<'_>,
        counts: impl Fn(TransactionId) -> bool,
    ) -> Option<TransactionId> {
        let last =
            |holders: &BTreeSet<TransactionId>| holders.iter().copied().rfind(|id| counts(*id));
        let of_key = match claim {
            Claim::Key(key) => self.shared_keys.get(unaliased(key)).and_then(last),
            Claim::Range(range) => keys_in(&self.shared_keys, range).find_map(|(_, it)| last(it)),
        };
        of_key.or_else(|| range_holders(&self.shared_ranges, claim).rfind(|id| counts(*id)))
    }

    /// As [`Locks::holder`], for exclusive locks: only these are in the way of a read.
    pub(crate) fn exclusive_holder(
        &self,
        claim: Claim<'_>,
        counts: impl Fn(TransactionId) -> bool,
    ) -> Option<TransactionId> {
        let of_key = match claim {
            Claim::Key(key) => self.keys.get(unaliased(key)).copied().filter(|id| counts(*id)),
            Claim::Range(range) => {
                keys_in(&self.keys, range).map(|(_, id)| *id).find(|id| counts(*id))
            }
        };
        of_key.or_else(|| range_holders(&self.ranges, claim).find(|id| counts(*id)))
    }

    /// The smallest range that covers all exclusive locks in `range`; `None` if there are none.
    pub(crate) fn span(&self, range: &KeyRange) -> Option<KeyRange> {
        let outer = keys_in(&self.keys, range)
            .next()
            .into_iter()
            .chain(keys_in(&self.keys, range).next_back());
        let ranges = self.ranges.values().flatten().filter_map(|it| it.clip(range));
        outer.map(|(key, _)| KeyRange::only(key)).chain(ranges).reduce(|a, b| KeyRange {
            start: a.start.min(b.start),
            end: a.end.zip(b.end).map(|(a, b)| a.max(b)),
        })
    }

    /// Adds the keys and ranges of `lock`.
    pub(crate) fn insert(&mut self, lock: &Lock) {
        match lock.ranges_by_mode() {
            (ranges, None) => self.add(&lock.transaction, Mode::Exclusive, lock.all_keys(), ranges),
            (ranges, Some(shared)) => {
                self.add(&lock.transaction, Mode::Exclusive, lock.keys.iter(), ranges);
                self.add(&lock.transaction, Mode::Shared, lock.read_keys(), shared);
            }
        }
    }

    fn add<'a>(
        &mut self,
        transaction: &Transaction,
        mode: Mode,
        keys: impl Iterator<Item = &'a Bytes>,
        ranges: &[KeyRange],
    ) {
        let (id, mut bytes) = (transaction.id(), 0);
        let held = self.held.entry(id).or_insert_with(|| {
            bytes += transaction.anchor.len() + size_of_val(&transaction.name) + OVERHEAD_BYTES;
            TransactionLocks {
                transaction: Transaction {
                    anchor: Bytes::copy_from_slice(&transaction.anchor),
                    ..*transaction
                },
                keys: Vec::new(),
                shared_keys: Vec::new(),
                bytes: 0,
            }
        });
        let (own_keys, all_ranges) = match mode {
            Mode::Exclusive => (&mut held.keys, &mut self.ranges),
            Mode::Shared => (&mut held.shared_keys, &mut self.shared_ranges),
        };
        // Slices would keep whole log entries or frames in memory.
        for key in keys.map(|key| Bytes::copy_from_slice(key)) {
            let plain = into_unaliased(key.clone());
            let is_new = match mode {
                Mode::Exclusive => self.keys.insert(plain, id) != Some(id),
                Mode::Shared => self.shared_keys.entry(plain).or_default().insert(id),
            };
            if is_new {
                own_keys.push(key.clone());
                bytes += key.len() + OVERHEAD_BYTES;
            }
        }
        for range in ranges {
            let own = all_ranges.entry(id).or_default();
            if !own.contains(range) {
                own.push(range.clone());
                bytes += range.payload_len() + OVERHEAD_BYTES;
            }
        }
        held.bytes += bytes;
        self.bytes += bytes;
    }

    /// Releases all locks of a transaction; `None` if it had none.
    pub(crate) fn remove(&mut self, id: TransactionId) -> Option<Transaction> {
        let held = self.held.remove(&id)?;
        for key in held.keys.iter().map(|key| unaliased(key)) {
            if self.keys.get(key) == Some(&id) {
                self.keys.remove(key);
            }
        }
        for key in held.shared_keys.iter().map(|key| unaliased(key)) {
            if self.shared_keys.get_mut(key).is_some_and(|it| it.remove(&id) && it.is_empty()) {
                self.shared_keys.remove(key);
            }
        }
        self.ranges.remove(&id);
        self.shared_ranges.remove(&id);
        self.bytes -= held.bytes;
        Some(held.transaction)
    }

    /// A transaction's shared locks are a second element of the list, whose ranges begin with an empty one.
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u32(self.parts().count() as u32);
        for (mode, (id, keys, ranges)) in self.parts() {
            self.held[&id].transaction.encode(out);
            out.keys(keys);
            let mark = (mode == Mode::Shared).then(KeyRange::empty);
            out.ranges(&[mark.as_slice(), ranges].concat());
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Locks, DecodeError> {
        let mut locks = Locks::default();
        for _ in 0..input.count(4 * 8 + 4 * 4)? {
            let transaction = Transaction::decode(input)?;
            let (keys, ranges) = (input.keys()?, input.ranges()?);
            match ranges.strip_prefix(&[KeyRange::empty()]) {
                Some(ranges) => locks.add(&transaction, Mode::Shared, keys.iter(), ranges),
                None => locks.add(&transaction, Mode::Exclusive, keys.iter(), &ranges),
            }
        }
        Ok(locks)
    }
}

fn ranges_of(all: &BTreeMap<TransactionId, Vec<KeyRange>>, id: TransactionId) -> &[KeyRange] {
    all.get(&id).map_or(&[], Vec::as_slice)
}

fn range_holders(
    all: &BTreeMap<TransactionId, Vec<KeyRange>>,
    claim: Claim<'_>,
) -> impl DoubleEndedIterator<Item = TransactionId> {
    all.iter().filter(move |(_, own)| own.iter().any(|it| claim.touches(it))).map(|(id, _)| *id)
}

fn keys_in<'a, T>(
    keys: &'a BTreeMap<Bytes, T>,
    range: &'a KeyRange,
) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a T)> {
    // `BTreeMap::range` panics if the range ends before it starts.
    (!range.is_empty()).then(|| keys.range::<[u8], _>(range.bounds())).into_iter().flatten()
}

/// Hashes a key, for in-memory tables that need not keep the keys.
pub(crate) fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}
