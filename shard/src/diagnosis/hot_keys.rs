//! A sample of the keys that are requested from a node's replicas, taken only while an operator
//! asks for it.
//!
//! This is reservoir sampling: each key of each request is sampled with the same probability,
//! however many there are. So a key's share of the sample estimates its share of the load.

use super::slow::KEY_BYTES_MAX;
use crate::command::{TransactionStep, Write};
use crate::descriptor::META_GROUP;
use crate::request::{Operation, Request, Target};
use bytes::Bytes;
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The size of the sample. It estimates a share of 10 % within 1.5 percentage points, at 95 %
/// confidence.
const SAMPLE_KEYS: u64 = 2048;

/// Minimum number of occurrences of a hot key in a full sample. Fewer may be chance.
const SEEN_MIN: u64 = 5;

/// A key that was requested often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key's shard.
    pub group: GroupId,
    /// The key; a long one is shortened to a prefix and a digest.
    pub key: Bytes,
    /// Estimated number of requests for the key.
    pub count: u64,
}

/// A node's sample of requested keys. Only one sample can be taken at a time.
#[derive(Debug, Default)]
pub struct KeySample {
    is_taken: AtomicBool,
    seen: AtomicU64,
    keys: Mutex<Vec<(GroupId, Bytes)>>,
    chance: RandomState,
}

impl KeySample {
    /// Begins a new sample.
    pub fn begin(&self) {
        self.keys.lock().clear();
        self.seen.store(0, Relaxed);
        self.is_taken.store(true, Relaxed);
    }

    /// Ends the sample. Returns the most frequent keys, at most `count`, the hottest first.
    pub fn end(&self, count: usize) -> Vec<HotKey> {
        self.is_taken.store(false, Relaxed);
        let keys = std::mem::take(&mut *self.keys.lock());
        let (kept, seen) = (keys.len() as u64, self.seen.load(Relaxed));
        let mut counts = BTreeMap::new();
        keys.into_iter().for_each(|key| *counts.entry(key).or_insert(0) += 1);
        let least = if seen > SAMPLE_KEYS { SEEN_MIN } else { 2 };
        let frequent = counts.into_iter().filter(|(_, count)| *count >= least);
        let scaled = |((group, key), count)| HotKey { group, key, count: count * seen / kept };
        let mut hot: Vec<HotKey> = frequent.map(scaled).collect();
        hot.sort_by_key(|key| std::cmp::Reverse(key.count));
        hot.truncate(count);
        hot
    }

    /// Samples the keys of a request that a lane has received, if sampling is on.
    pub(crate) fn note(&self, request: &Request) {
        if !self.is_taken.load(Relaxed) || request.group == META_GROUP {
            return;
        }
        let add = |key: &Bytes| self.add(request.group, key);
        match request.operation.target() {
            Target::Keys(keys) => keys.iter().for_each(add),
            Target::Write(write) => write.for_each_key(add),
            // A range request has no key to sample, but a transaction's lock step lists the keys
            // that it locks.
            Target::Range(_) => {
                if let Operation::Write(Write::Transaction { step, .. }) = &request.operation
                    && let TransactionStep::Lock(lock) = &**step
                {
                    let guarded = lock.guards.iter().map(|guard| &guard.key);
                    let keys = lock.keys.iter().chain(&lock.reads).chain(guarded);
                    keys.collect::<BTreeSet<_>>().into_iter().for_each(add);
                }
            }
        }
    }

    fn add(&self, group: GroupId, key: &[u8]) {
        let number = self.seen.fetch_add(1, Relaxed);
        let place = self.chance.hash_one(number) % (number + 1);
        if place >= SAMPLE_KEYS {
            return;
        }
        let key = (group, shortened(key));
        let mut keys = self.keys.lock();
        match keys.len() < SAMPLE_KEYS as usize {
            true => keys.push(key),
            false => keys[place as usize] = key,
        }
    }
}

/// Copies `key`, since a slice would keep the whole request in memory. A long key is cut to a
/// prefix and a digest, so that keys with a common prefix stay distinct.
fn shortened(key: &[u8]) -> Bytes {
    if key.len() <= KEY_BYTES_MAX {
        return Bytes::copy_from_slice(key);
    }
    let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(key) as u32;
    [&key[..KEY_BYTES_MAX], format!("...#{digest:08x}").as_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The earliest keys must not dominate a sample: a pipeline sends thousands of similar requests
    /// in a row.
    #[test]
    fn a_key_that_is_hot_at_the_end_only_gets_its_share() {
        let sample = KeySample::default();
        sample.begin();
        (0..70_000u32).for_each(|number| sample.add(GroupId(1), &number.to_be_bytes()));
        (0..30_000).for_each(|_| sample.add(GroupId(2), b"hot"));
        let hot = sample.end(10);
        assert_eq!((hot.len(), hot[0].group, &hot[0].key[..]), (1, GroupId(2), &b"hot"[..]));
        // Nine standard deviations.
        assert!((21_000..39_000).contains(&hot[0].count), "{hot:?}");
    }

    #[test]
    fn long_keys_that_begin_alike_are_not_one_hot_key() {
        let sample = KeySample::default();
        sample.begin();
        (0..100).for_each(|last| sample.add(GroupId(1), &[vec![b'p'; 130], vec![last]].concat()));
        assert_eq!(sample.end(10), []);
    }

    #[test]
    fn few_requests_are_counted_exactly() {
        let sample = KeySample::default();
        sample.begin();
        [b"a", b"b", b"b", b"c", b"c", b"c"].iter().for_each(|key| sample.add(GroupId(1), *key));
        let hot: Vec<(u8, u64)> = sample.end(10).iter().map(|it| (it.key[0], it.count)).collect();
        assert_eq!(hot, [(b'c', 3), (b'b', 2)]);
    }
}
