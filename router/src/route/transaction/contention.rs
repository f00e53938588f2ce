//! The keys for which transactions compete, as far as this node has noticed. Only operators read this.

use crate::core::RouterCore;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{GroupId, NewRow};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The most keys that are counted at a time.
const KEYS_MAX: usize = 64;

/// A key for which no group has waited for this long is forgotten.
const KEY_KEPT: Duration = Duration::from_secs(5);

/// How long a declined split is shown. The planner tries again each minute.
const REFUSAL_KEPT: Duration = Duration::from_secs(90);

/// A key for which writes across a border have waited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Crossing {
    /// The key.
    pub key: Bytes,
    /// Its shard.
    pub shard: GroupId,
    /// Another shard of these writes.
    pub other: GroupId,
}

/// The latest findings of a router.
#[derive(Default)]
pub(super) struct ContentionLog {
    crossings: Mutex<BTreeMap<Crossing, (u64, Instant)>>,
    refusals: Mutex<BTreeMap<GroupId, (Bytes, Instant)>>,
}

impl ContentionLog {
    /// Notes that `count` writes have waited for `key`, and commit these `rows`.
    pub(super) fn note_group(&self, core: &RouterCore, key: Bytes, rows: &[NewRow], count: usize) {
        let (map, now) = (core.map.load(), core.environment.now());
        let shard_of = |key: &Bytes| Some(map.lookup(key)?.descriptor.group);
        let Some(shard) = shard_of(&key) else { return };
        let Some(other) = rows.iter().filter_map(|row| shard_of(&row.key)).find(|it| *it != shard)
        else {
            return;
        };
        let crossing = Crossing { key: Bytes::copy_from_slice(&key), shard, other };
        let mut crossings = self.crossings.lock();
        crossings.retain(|_, (_, at)| now < *at + KEY_KEPT);
        if crossings.len() < KEYS_MAX || crossings.contains_key(&crossing) {
            let counted = crossings.entry(crossing).or_insert((0, now));
            *counted = (counted.0 + count as u64, now);
        }
    }
}

#[doc(hidden)]
impl Router {
    /// A running count of the writes that have waited for each key.
    pub fn crossings(&self) -> BTreeMap<Crossing, u64> {
        let crossings = self.core.transactions.contention.crossings.lock();
        crossings.iter().map(|(crossing, (count, _))| (crossing.clone(), *count)).collect()
    }

    /// Notes that `shard` does not split by load, because many transactions share `key`.
    pub fn note_declined_split(&self, shard: GroupId, key: Bytes) {
        self.core
            .transactions
            .contention
            .refusals
            .lock()
            .insert(shard, (key, self.core.environment.now()));
    }

    /// The recent notes of [`Router::note_declined_split`].
    pub fn declined_splits(&self) -> Vec<(GroupId, Bytes)> {
        let (mut refusals, now) =
            (self.core.transactions.contention.refusals.lock(), self.core.environment.now());
        refusals.retain(|_, (_, at)| now < *at + REFUSAL_KEPT);
        refusals.iter().map(|(shard, (key, _))| (*shard, key.clone())).collect()
    }
}
