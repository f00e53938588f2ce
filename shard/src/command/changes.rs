//! Changes of watched keys, as shards keep them and watchers get them.

use super::Entry;
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer, option_as_list};
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// What one command has done to a key, or to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The version of the shard after the command. A transaction's row may have a lower one.
    pub version: u64,
    /// What has happened.
    pub what: Happened,
}

codec! { struct KeyChange { version, what } }

/// See [`KeyChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// The key has got this row.
    Put(Bytes, Entry),
    /// The key is absent now.
    Deleted(Bytes),
    /// All these keys are absent now.
    Cleared(KeyRange),
}

/// Puts and deletions share a tag: both are a key and an `Option<Entry>`.
impl Codec for Happened {
    const BYTES_MIN: usize = 1 + 5;

    fn encode(&self, out: &mut Writer<'_>) {
        match self {
            Happened::Put(key, entry) => {
                out.u8(1);
                out.bytes(key);
                entry.encode_present(out);
            }
            Happened::Deleted(key) => {
                out.u8(1);
                out.bytes(key);
                out.put(&None::<Entry>);
            }
            Happened::Cleared(range) => {
                out.u8(2);
                out.range(range);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Happened, DecodeError> {
        Ok(match input.u8()? {
            1 => match input.take::<(Bytes, Option<Entry>)>()? {
                (key, Some(entry)) => Happened::Put(key, entry),
                (key, None) => Happened::Deleted(key),
            },
            2 => Happened::Cleared(input.range()?),
            _ => return Err(DecodeError("unknown kind of change")),
        })
    }

    fn payload_len(&self) -> usize {
        match self {
            Happened::Put(key, entry) => key.len() + entry.value.len(),
            Happened::Deleted(key) => key.len(),
            Happened::Cleared(range) => range.payload_len(),
        }
    }
}

/// The answer to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// The next changes, by version, and those of one version by key.
    Next {
        /// The changes.
        changes: Vec<KeyChange>,
        /// With these the watcher has all up to this version. `None`: more are there already.
        through: Option<u64>,
    },
    /// The shard does not have all changes that the watcher lacks.
    Gone,
}

codec! {
    enum Changes, unknown "a flag is neither 0 nor 1" {
        [0] => Gone,
        [1] => Next { changes, through via option_as_list },
    }
}

impl KeyChange {
    /// The first key that it concerns.
    pub(crate) fn start(&self) -> &Bytes {
        match &self.what {
            Happened::Put(key, _) | Happened::Deleted(key) => key,
            Happened::Cleared(range) => &range.start,
        }
    }

    /// The first key behind those that it concerns.
    pub(crate) fn end(&self) -> Option<Bytes> {
        match &self.what {
            Happened::Put(key, _) | Happened::Deleted(key) => Some(KeyRange::successor(key)),
            Happened::Cleared(range) => range.end.clone(),
        }
    }

    /// The part that concerns `range`.
    pub(crate) fn clip(&self, range: &KeyRange) -> Option<KeyChange> {
        let Happened::Cleared(own) = &self.what else {
            return range.contains(self.start()).then(|| self.clone());
        };
        Some(KeyChange { version: self.version, what: Happened::Cleared(own.clip(range)?) })
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<KeyChange>() + self.payload_len()
    }
}

impl Changes {
    /// The changes in it.
    pub fn list(&self) -> &[KeyChange] {
        match self {
            Changes::Next { changes, .. } => changes,
            Changes::Gone => &[],
        }
    }

    pub(crate) fn for_each_entry(&mut self, visit: &mut dyn FnMut(&mut Entry)) {
        let Changes::Next { changes, .. } = self else { return };
        for change in changes {
            if let Happened::Put(_, entry) = &mut change.what {
                visit(entry);
            }
        }
    }
}
