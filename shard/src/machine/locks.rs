//! The locks of transactions in one shard, found by transaction and by key.
//!
//! A lock is exclusive, and covers a key or a range of keys. The table does not check that locks
//! are disjoint: callers ask for the [holder](Locks::holder) first.
//!
//! What is absent: when locks begin and end (`transactions`), and waiting for them (`replica::locks`).

use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::command::{Claim, Lock, Transaction, TransactionId};
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{into_unaliased, unaliased};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

/// The overhead that is counted for each key, range and transaction, on top of its bytes.
const OVERHEAD_BYTES: usize = 16;

/// The lock table of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    held: BTreeMap<TransactionId, TransactionLocks>,
    /// The holder of each locked key. Aliases are resolved first, since they do not sort as their
    /// keys do.
    keys: BTreeMap<Bytes, TransactionId>,
    /// The locked ranges, by transaction. Few transactions have any.
    ranges: BTreeMap<TransactionId, Vec<KeyRange>>,
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TransactionLocks {
    transaction: Transaction,
    keys: Vec<Bytes>,
    bytes: usize,
}

impl Locks {
    /// The keys and the ranges that each transaction has locked.
    pub fn held(&self) -> impl Iterator<Item = (TransactionId, &[Bytes], &[KeyRange])> {
        let ranges = |id| self.ranges.get(id).map_or(&[][..], Vec::as_slice);
        self.held.iter().map(move |(id, held)| (*id, &held.keys[..], ranges(id)))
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
        for (id, held) in &self.held {
            let mut keys = held.keys.iter().filter(|key| range.contains(key)).peekable();
            let ranges = self.ranges.get(id).into_iter().flatten();
            let ranges: Vec<KeyRange> = ranges.filter_map(|it| it.clip(range)).collect();
            if keys.peek().is_some() || !ranges.is_empty() {
                within.add(&held.transaction, keys, &ranges);
            }
        }
        within
    }

    /// True if all of the transaction's locks in this shard lie within `range`.
    pub(crate) fn lie_in(&self, id: TransactionId, range: &KeyRange) -> bool {
        self.held.get(&id).is_none_or(|held| held.keys.iter().all(|key| range.contains(key)))
            && self.ranges.get(&id).is_none_or(|own| own.iter().all(|it| range.covers(it)))
    }

    /// The size of the table.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// A transaction that holds a lock overlapping `claim`, among those for which `counts` is true.
    pub(crate) fn holder(
        &self,
        claim: Claim<'_>,
        counts: impl Fn(TransactionId) -> bool,
    ) -> Option<TransactionId> {
        let of_key = match claim {
            Claim::Key(key) => self.keys.get(unaliased(key)).copied().filter(|id| counts(*id)),
            Claim::Range(range) => self.keys_in(range).map(|(_, id)| *id).find(|id| counts(*id)),
        };
        let overlaps = |ranges: &[KeyRange]| ranges.iter().any(|it| claim.touches(it));
        let mut ranges = self.ranges.iter();
        of_key.or_else(|| ranges.find(|(id, it)| counts(**id) && overlaps(it)).map(|(id, _)| *id))
    }

    /// The smallest range that covers all locks in `range`; `None` if there are none.
    pub(crate) fn span(&self, range: &KeyRange) -> Option<KeyRange> {
        let outer = self.keys_in(range).next().into_iter().chain(self.keys_in(range).next_back());
        let ranges = self.ranges.values().flatten().filter_map(|it| it.clip(range));
        outer.map(|(key, _)| KeyRange::only(key)).chain(ranges).reduce(|a, b| KeyRange {
            start: a.start.min(b.start),
            end: a.end.zip(b.end).map(|(a, b)| a.max(b)),
        })
    }

    fn keys_in<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a TransactionId)> {
        // `BTreeMap::range` panics if the range ends before it starts.
        (!range.is_empty())
            .then(|| self.keys.range::<[u8], _>(range.bounds()))
            .into_iter()
            .flatten()
    }

    /// Adds the keys and ranges of `lock`.
    pub(crate) fn insert(&mut self, lock: &Lock) {
        self.add(&lock.transaction, lock.all_keys(), &lock.ranges);
    }

    fn add<'a>(
        &mut self,
        transaction: &Transaction,
        keys: impl Iterator<Item = &'a Bytes>,
        ranges: &[KeyRange],
    ) {
        let (id, mut bytes) = (transaction.id(), 0);
        let held = self.held.entry(id).or_insert_with(|| {
            bytes += transaction.anchor.len() + size_of_val(&transaction.name) + OVERHEAD_BYTES;
            let anchor = Bytes::copy_from_slice(&transaction.anchor);
            let transaction = Transaction { anchor, ..*transaction };
            TransactionLocks { transaction, keys: Vec::new(), bytes: 0 }
        });
        // Slices would keep whole log entries or frames in memory.
        for key in keys.map(|key| Bytes::copy_from_slice(key)) {
            if self.keys.insert(into_unaliased(key.clone()), id) != Some(id) {
                bytes += key.len() + OVERHEAD_BYTES;
                held.keys.push(key);
            }
        }
        for range in ranges {
            let own = self.ranges.entry(id).or_default();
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
        self.ranges.remove(&id);
        self.bytes -= held.bytes;
        Some(held.transaction)
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u32(self.held.len() as u32);
        for (id, held) in &self.held {
            held.transaction.encode(out);
            out.keys(&held.keys);
            out.ranges(self.ranges.get(id).map_or(&[], Vec::as_slice));
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Locks, DecodeError> {
        let mut locks = Locks::default();
        for _ in 0..input.count(4 * 8 + 4 * 4)? {
            let transaction = Transaction::decode(input)?;
            locks.add(&transaction, input.keys()?.iter(), &input.ranges()?);
        }
        Ok(locks)
    }
}

/// Hashes a key, for in-memory tables that need not keep the keys.
pub(crate) fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}
