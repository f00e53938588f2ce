//! The keys of a connection's requests in flight, and what replies have shown of them.
//!
//! Reads of one key run side by side. One of them may be late: it is repeated because another node leads the
//! shard now, or waits for an entry in the log. Then it returns a newer row than reads that were sent after it,
//! and their replies would go back in time. So a read that began while earlier ones of its keys were in flight is compared
//! with their replies, and repeated if its rows may be older ([`KeyUses::may_be_older`]).
//!
//! Invariant: what was shown of a key is known as long as a request that began before that reply is in flight.
//!
//! What is absent: the requests, and repeating them (see [`pipeline`](super::pipeline)).

use flotilla_shard::Entry;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map by the hashes of keys.
pub type ByHash<T> = HashMap<u64, T, BuildHasherDefault<IdentityHasher>>;

/// The use of keys, which are given as hashes.
#[derive(Debug, Default)]
pub struct KeyUses(ByHash<KeyUse>);

#[derive(Debug, Default)]
struct KeyUse {
    readers: u32,
    writers: u32,
    /// By the last reply to a read.
    shown: Option<Shown>,
}

/// What a reply has shown of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shown {
    /// The version of its row, which grows with each change; 0: it was absent.
    version: u64,
    left_ms: Option<u64>,
}

impl Shown {
    fn of(row: &Option<Entry>) -> Shown {
        let (version, left_ms) = row.as_ref().map_or((0, None), |row| (row.version, row.left_ms));
        Shown { version, left_ms }
    }

    /// True if `later` can follow: it is the same row, or certainly a newer one.
    fn precedes(self, later: Shown) -> bool {
        match (self.version, later.version) {
            (earlier, later_one) if earlier == later_one => later.left_ms <= self.left_ms,
            // Nothing tells whether the row was created or deleted last.
            (0, _) | (_, 0) => false,
            (earlier, later_one) => earlier < later_one,
        }
    }
}

impl KeyUses {
    /// Adds a request.
    pub fn enter(&mut self, keys: &[u64], write: bool) {
        for key in keys {
            let used = self.0.entry(*key).or_default();
            if write { used.writers += 1 } else { used.readers += 1 }
        }
    }

    /// Removes a request. A read has shown `rows`, in the order of its keys; they are empty if it failed.
    pub fn leave(&mut self, keys: &[u64], write: bool, rows: &[Option<Entry>]) {
        for (at, key) in keys.iter().enumerate() {
            let used = self.0.get_mut(key).expect("the keys of a request are in use until it ends");
            if write {
                used.writers -= 1
            } else {
                used.readers -= 1
            }
            if used.readers == 0 && used.writers == 0 {
                self.0.remove(key);
            } else if let Some(row) = rows.get(at) {
                used.shown = Some(Shown::of(row));
            }
        }
    }

    /// True if another request for these keys may run concurrently with those in flight.
    pub fn admit(&self, keys: &[u64], write: bool) -> bool {
        keys.iter().all(|key| match self.0.get(key) {
            None => true,
            Some(used) => used.writers == 0 && !write,
        })
    }

    /// True if one of these keys is in use.
    pub fn has_any(&self, keys: &[u64]) -> bool {
        keys.iter().any(|key| self.0.contains_key(key))
    }

    /// True if `rows`, which were read under these keys, may be older than what replies have shown since the
    /// read began.
    pub fn may_be_older(&self, keys: &[u64], rows: &[Option<Entry>]) -> bool {
        keys.iter().zip(rows).any(|(key, row)| {
            let shown = self.0.get(key).and_then(|used| used.shown);
            shown.is_some_and(|shown| !shown.precedes(Shown::of(row)))
        })
    }

    /// True if no request is in flight.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Releases memory beyond that for this many keys.
    pub fn shrink_to(&mut self, keys: usize) {
        self.0.shrink_to(keys);
    }
}

/// A hasher for keys that are hashes already.
#[derive(Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only u64 hashes are hashed")
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_follows_itself_and_older_ones() {
        let shown = |version, left_ms| Shown { version, left_ms };
        let (absent, old, new) = (shown(0, None), shown(3, None), shown(4, None));
        assert!(old.precedes(new) && old.precedes(old) && absent.precedes(absent));
        assert!(!new.precedes(old));
        assert!(!absent.precedes(old) && !old.precedes(absent), "either may be the older one");
        let (more, less) = (shown(5, Some(20)), shown(5, Some(10)));
        assert!(more.precedes(less) && !less.precedes(more), "a time to live never grows");
    }
}
