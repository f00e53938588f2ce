//! The keys that a transaction needs, and their division among shards.

use crate::route::map::RangeMap;
use bytes::Bytes;
use flotilla_shard::pages::alias;
use flotilla_shard::{Guard, KeyRange, Lock, Transaction, Write};
use std::collections::{BTreeMap, BTreeSet};

/// The keys that a transaction needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Keys to lock without reading their rows.
    pub keys: BTreeSet<Bytes>,
    /// Keys to lock and read.
    pub reads: BTreeSet<Bytes>,
    /// Ranges in which no key may be inserted or deleted.
    pub ranges: Vec<KeyRange>,
    /// Keys that must be unchanged.
    pub guards: Vec<Guard>,
}

/// The locks of a transaction that other readers may have too. Those on [`Footprint::keys`] are always exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Nothing,
    /// The keys that are read or guarded.
    Keys,
    KeysAndRanges,
}

impl Sharing {
    /// Makes `lock` ask for these shared locks: see [`Lock::ranges`].
    pub(super) fn mark(self, mut lock: Lock) -> Lock {
        match self {
            Sharing::KeysAndRanges if !lock.ranges.is_empty() => {
                lock.ranges.insert(0, KeyRange::empty())
            }
            Sharing::Nothing => {}
            _ if lock.read_keys().next().is_none() => {}
            _ => lock.ranges.push(KeyRange::empty()),
        }
        lock
    }
}

impl Footprint {
    /// The footprint of `write`. Moves the guards out of `write`, because shards check them when
    /// they lock.
    pub(super) fn of(write: &mut Write) -> Footprint {
        let mut footprint = Footprint::default();
        match write {
            Write::Atomic { guards, .. } => footprint.guards = std::mem::take(guards),
            Write::Call(call) => {
                footprint.guards = std::mem::take(&mut call.guards);
                footprint.reads.extend(call.keys.iter().cloned());
            }
            _ => {}
        }
        footprint.ranges.extend(write.step_ranges().filter(|it| !it.is_empty()).cloned());
        write.for_each_read(&mut |key| _ = footprint.reads.insert(key.clone()));
        write.for_each_key(|key| {
            if !footprint.reads.contains(key) {
                footprint.keys.insert(key.clone());
            }
        });
        footprint
    }

    /// Decides what the transaction of `write`, whose footprint this is, can share, and adds all else to `keys`.
    ///
    /// A guard does not tell when its row expires. Unless the write `has_lasting_guards`, they stay exclusive: a reader could
    /// see such a row expire, and then read a key that the transaction has yet to lock.
    pub(super) fn share_reads_of(&mut self, write: &Write, has_lasting_guards: bool) -> Sharing {
        // What a call writes is known only after it has run.
        if matches!(write, Write::Call(_)) || self.reads.is_empty() && self.guards.is_empty() {
            return Sharing::Nothing;
        }
        let expiring = self.guards.iter().filter(|_| !has_lasting_guards);
        let mut exclusive: BTreeSet<Bytes> = expiring.map(|guard| guard.key.clone()).collect();
        write.for_each_changed(&mut |key| _ = exclusive.insert(key.clone()));
        if self.single_keys().all(|key| exclusive.contains(key)) {
            return Sharing::Nothing;
        }
        self.keys.append(&mut exclusive);
        Sharing::Keys
    }

    /// Returns the anchor key, and adds it to `keys` unless it gets a shared lock, which suffices to commit.
    pub(super) fn add_anchor(&mut self, sharing: Sharing) -> Bytes {
        let anchor = self.anchor();
        let is_covered = sharing != Sharing::Nothing
            && self.single_keys().any(|key| *key == anchor)
            || sharing == Sharing::KeysAndRanges
                && self.ranges.iter().any(|it| it.contains(&anchor));
        if !is_covered {
            self.keys.insert(anchor.clone());
        }
        anchor
    }

    /// The guards of rows that may expire unnoticed while other rows are read: a guard does not tell when its row expires.
    pub(super) fn unread_guards(&self) -> Footprint {
        let may_expire = |guard: &&Guard| {
            !self.reads.is_empty() && guard.version != 0 && !self.reads.contains(&guard.key)
        };
        Footprint {
            guards: self.guards.iter().filter(may_expire).cloned().collect(),
            ..Footprint::default()
        }
    }

    /// True if nothing is needed.
    pub fn is_empty(&self) -> bool {
        self.single_keys().next().is_none() && self.ranges.is_empty()
    }

    /// All individual keys of the footprint, possibly with duplicates.
    pub(super) fn single_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(&self.reads).chain(self.guards.iter().map(|guard| &guard.key))
    }

    /// The anchor key. It is the smallest key, so that a write retried with its keys in another
    /// order has the same anchor.
    fn anchor(&self) -> Bytes {
        let starts = self.ranges.iter().map(|range| alias(range.start.clone()));
        self.single_keys().min().cloned().into_iter().chain(starts).min().unwrap_or_default()
    }

    pub(super) fn bytes(&self) -> usize {
        self.single_keys().map(Bytes::len).sum()
    }

    fn reads_exclusively(&self, key: &Bytes, sharing: Sharing) -> bool {
        sharing == Sharing::Nothing && self.reads.contains(key)
    }

    /// Removes the keys and ranges that `locked` already covers.
    pub(super) fn remove(&mut self, locked: &Footprint, sharing: Sharing) {
        self.keys
            .retain(|key| !locked.keys.contains(key) && !locked.reads_exclusively(key, sharing));
        self.reads.retain(|key| !locked.reads.contains(key));
        self.ranges.retain(|it| !it.is_empty() && !locked.ranges.iter().any(|own| own.covers(it)));
    }

    pub(super) fn add(&mut self, more: Footprint) {
        self.keys.extend(more.keys);
        self.reads.extend(more.reads);
        self.ranges.extend(more.ranges);
        self.guards.extend(more.guards);
    }

    /// The lock request for each shard, in key order. `None` if the map does not cover some key.
    pub(super) fn divide(
        &self,
        map: &RangeMap,
        transaction: &Transaction,
        sharing: Sharing,
    ) -> Option<Vec<(KeyRange, Lock)>> {
        let mut parts = ShardLocks { map, transaction, locks: BTreeMap::new() };
        for key in self.keys.iter().filter(|key| !self.reads_exclusively(key, sharing)) {
            parts.of(key)?.keys.push(key.clone());
        }
        for key in &self.reads {
            parts.of(key)?.reads.push(key.clone());
        }
        for guard in &self.guards {
            parts.of(&guard.key)?.guards.push(guard.clone());
        }
        for range in self.ranges.iter().flat_map(|range| map.split(range)) {
            parts.of(&alias(range.start.clone()))?.ranges.push(range);
        }
        Some(parts.locks.into_values().collect())
    }
}

/// A lock request for no keys, which does not wait and needs no disk space.
pub(super) fn empty_lock(transaction: &Transaction) -> Lock {
    Lock {
        transaction: transaction.clone(),
        keys: Vec::new(),
        reads: Vec::new(),
        guards: Vec::new(),
        ranges: Vec::new(),
        waits: false,
        stores: false,
    }
}

struct ShardLocks<'a> {
    map: &'a RangeMap,
    transaction: &'a Transaction,
    locks: BTreeMap<&'a Bytes, (KeyRange, Lock)>,
}

impl ShardLocks<'_> {
    /// The locks in the shard of `key`.
    fn of(&mut self, key: &[u8]) -> Option<&mut Lock> {
        let shard = &self.map.lookup(key)?.range;
        let empty = || (shard.clone(), empty_lock(self.transaction));
        Some(&mut self.locks.entry(&shard.start).or_insert_with(empty).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::Step;

    #[test]
    fn the_values_of_watched_keys_are_not_fetched() {
        let guard = |key: &'static str, version| Guard { key: key.into(), version };
        let guards = vec![guard("absent", 0), guard("large", 7), guard("read", 8)];
        let steps = vec![Step::Write(Write::Delete { keys: vec!["read".into()] })];
        let footprint = Footprint::of(&mut Write::Atomic { guards, steps });
        assert_eq!(footprint.reads, ["read".into()].into());
        assert_eq!(footprint.unread_guards().guards, [guard("large", 7)]);
    }
}
