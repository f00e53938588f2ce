//! The keys that requests touch.

use crate::commands::plan::{Compound, Plan};
use bytes::Bytes;
use flotilla_shard::Operation;
use std::hash::{BuildHasher, RandomState};

/// A request with more keys is treated as if it touched all keys.
const KEYS_COMPARED_MAX: usize = 256;

/// The keys that a request touches, as hashes.
#[derive(Debug, PartialEq, Eq)]
pub enum Keys {
    /// None: the request waits for no other.
    None,
    /// One key.
    One(u64),
    /// Several keys.
    Many(Box<[u64]>),
    /// None, but the request starts after all earlier ones, except those of this kind.
    Message,
    /// Possibly any key.
    All,
}

/// The keys that a request touches.
#[derive(Debug)]
pub struct Access {
    pub keys: Keys,
    /// It writes them, or reads them in a way that cannot be compared with other reads: no other request on
    /// them may run at the same time.
    pub alone: bool,
}

/// Hashes the keys of one connection.
#[derive(Default)]
pub struct KeyHasher(RandomState);

impl KeyHasher {
    /// The keys that `plan` touches.
    pub fn access(&self, plan: &Plan) -> Access {
        match plan {
            Plan::Replied => Access { keys: Keys::None, alone: false },
            Plan::Subscription(_) => Access { keys: Keys::All, alone: false },
            Plan::Compound(Compound::Publish(_)) => Access { keys: Keys::Message, alone: false },
            Plan::Single { operation, .. } | Plan::Once { operation, .. } => {
                Access { keys: self.keys_of(operation), alone: operation.is_write() }
            }
            Plan::Call(call) => Access {
                keys: self.hash_all(call.uses_only_declared_keys.then_some(&call.keys)),
                alone: true,
            },
            Plan::Compound(compound) => Access {
                keys: self.hash_all(compound.keys()),
                alone: !matches!(compound, Compound::GetMany(_)),
            },
        }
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

    /// `None` stands for any key.
    fn hash_all(&self, keys: Option<&[Bytes]>) -> Keys {
        match keys {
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
