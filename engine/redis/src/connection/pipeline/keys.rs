//! Conflicts between the requests of a connection: which keys a request touches ([`KeyAccess`]), and which keys are in use
//! ([`KeyUses`]). Keys are represented by their hashes.
//!
//! Reads of one key run concurrently. One of them may be late, because it is retried at a new leader or waits for an entry in
//! the log. It then returns a newer row than reads that were sent after it, and the replies would go back in time. So a read
//! that began while earlier reads of its keys were in flight is compared with their replies, and repeated if its rows may be
//! older ([`KeyUses::may_be_older`]).
//!
//! Invariant: the version of a key that a reply returned is remembered as long as a request that
//! began before that reply is in flight.

use super::ranks::WriteClass;
use crate::commands::command::Command;
use crate::commands::plan::{Compound, Plan};
use bytes::Bytes;
use flotilla_shard::{Entry, GroupId, Operation};
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

/// A map keyed by the hashes of keys.
pub type ByHash<T> = HashMap<u64, T, BuildHasherDefault<IdentityHasher>>;

/// The keys that requests in flight read or write, by hash.
#[derive(Debug, Default)]
pub struct KeyUses(ByHash<KeyUse>);

#[derive(Debug, Default)]
struct KeyUse {
    readers: u32,
    writers: u32,
    /// The key's version and time to live, as the last reply to a read returned them.
    last_read: Option<LastRead>,
}

/// The version and the remaining time to live of a key, as a reply returned them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastRead {
    /// The row's version, which grows with each change; 0 if the key was absent.
    version: u64,
    left_ms: Option<u64>,
}

impl LastRead {
    fn of(row: &Option<Entry>) -> LastRead {
        let (version, left_ms) = row.as_ref().map_or((0, None), |row| (row.version, row.left_ms));
        LastRead { version, left_ms }
    }

    /// True if a reply with `later` may follow a reply with `self`: `later` is the same row, or
    /// certainly a newer one.
    fn precedes(self, later: LastRead) -> bool {
        match (self.version, later.version) {
            (earlier, later_one) if earlier == later_one => later.left_ms <= self.left_ms,
            // An absent key has no version, so the order of creation and deletion is unknown.
            (0, _) | (_, 0) => false,
            (earlier, later_one) => earlier < later_one,
        }
    }
}

impl KeyUses {
    /// Registers a request as a reader or writer of `keys`.
    pub fn enter(&mut self, keys: &[u64], write: bool) {
        for key in keys {
            let used = self.0.entry(*key).or_default();
            if write { used.writers += 1 } else { used.readers += 1 }
        }
    }

    /// Unregisters a request. `rows` are what a read returned, in the order of its keys; empty if
    /// it failed.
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
                used.last_read = Some(LastRead::of(row));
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

    /// True if `rows`, the result of a read of `keys`, may be older than what other replies have
    /// returned since the read began.
    pub fn may_be_older(&self, keys: &[u64], rows: &[Option<Entry>]) -> bool {
        keys.iter().zip(rows).any(|(key, row)| {
            let last_read = self.0.get(key).and_then(|used| used.last_read);
            last_read.is_some_and(|last_read| !last_read.precedes(LastRead::of(row)))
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

/// A request with more keys is treated as if it touched all keys.
const KEYS_COMPARED_MAX: usize = 256;

/// The keys that a request touches, as hashes.
#[derive(Debug, PartialEq, Eq)]
pub enum Keys {
    /// No keys: the request waits for no other.
    None,
    /// One key.
    One(u64),
    /// Several keys.
    Many(Box<[u64]>),
    /// A `PUBLISH`: it has no keys, but starts only after all earlier requests except other
    /// `PUBLISH`es.
    Message,
    /// Possibly any key.
    All,
}

/// The keys that a request touches.
#[derive(Debug)]
pub struct KeyAccess {
    pub keys: Keys,
    /// True if the request needs exclusive access to its keys: it writes them, or reads them in a
    /// way that cannot be compared with other reads.
    pub alone: bool,
    /// Set if the request may write.
    pub write: Option<WriteClass>,
    /// The shard to which the request was sent as a call, or in one.
    pub call_shard: Option<GroupId>,
}

impl KeyAccess {
    /// The access of a request that has its reply.
    pub const NONE: KeyAccess =
        KeyAccess { keys: Keys::None, alone: false, write: None, call_shard: None };
}

/// Hashes the keys of one connection.
#[derive(Default)]
pub struct KeyHasher(RandomState);

impl KeyHasher {
    /// The keys that `plan` touches.
    pub fn access(&self, command: &Command, plan: &Plan) -> KeyAccess {
        let (keys, alone) = match plan {
            Plan::Replied => (Keys::None, false),
            Plan::Subscription(_) => (Keys::All, false),
            Plan::Compound(Compound::Publish(_)) => (Keys::Message, false),
            Plan::Single { operation, .. } | Plan::Once { operation, .. } => {
                (self.keys_of(operation), operation.is_write())
            }
            Plan::Call(call) => {
                (self.hash_all(call.uses_only_declared_keys.then_some(&call.keys)), true)
            }
            Plan::Compound(compound) => {
                (self.hash_all(compound.keys()), !matches!(compound, Compound::GetMany(_)))
            }
        };
        KeyAccess { keys, alone, write: WriteClass::of(command, plan), call_shard: None }
    }

    /// The keys of an operation that the connection starts in a batch.
    fn keys_of(&self, operation: &Operation) -> Keys {
        // Most operations have one key and need no allocation.
        let mut first = None;
        let mut others = Vec::new();
        match operation {
            Operation::Get { key } => first = Some(self.hash(key)),
            Operation::Write(write) => write.for_each_key(|key| match first {
                None => first = Some(self.hash(key)),
                Some(_) => others.push(self.hash(key)),
            }),
            // Commands with several keys or a range wait for all others.
            _ => {}
        }
        let Some(first) = first else { return Keys::All };
        if others.is_empty() {
            return Keys::One(first);
        }
        others.push(first);
        if others.len() > KEYS_COMPARED_MAX { Keys::All } else { Keys::Many(others.into()) }
    }

    /// Hashes `keys`. `None`, or too many keys, yields `Keys::All`.
    fn hash_all(&self, keys: Option<&[Bytes]>) -> Keys {
        match keys {
            Some([key]) => Keys::One(self.hash(key)),
            Some(keys) if keys.len() <= KEYS_COMPARED_MAX => {
                Keys::Many(keys.iter().map(|key| self.hash(key)).collect())
            }
            _ => Keys::All,
        }
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.0.hash_one(key)
    }
}

impl Keys {
    pub fn as_slice(&self) -> &[u64] {
        match self {
            Keys::None | Keys::Message | Keys::All => &[],
            Keys::One(key) => std::slice::from_ref(key),
            Keys::Many(keys) => keys,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_follows_itself_and_older_ones() {
        let last_read = |version, left_ms| LastRead { version, left_ms };
        let (absent, old, new) = (last_read(0, None), last_read(3, None), last_read(4, None));
        assert!(old.precedes(new) && old.precedes(old) && absent.precedes(absent));
        assert!(!new.precedes(old));
        assert!(!absent.precedes(old) && !old.precedes(absent), "either may be the older one");
        let (more, less) = (last_read(5, Some(20)), last_read(5, Some(10)));
        assert!(more.precedes(less) && !less.precedes(more), "a time to live never grows");
    }
}
