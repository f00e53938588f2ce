//! Changes of watched keys, as shards keep them and watchers get them.

use super::{Entry, range_bytes};
use crate::codec::{DecodeError, Reader, Writer};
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
        size_of::<KeyChange>()
            + match &self.what {
                Happened::Put(key, entry) => key.len() + entry.value.len(),
                Happened::Deleted(key) => key.len(),
                Happened::Cleared(range) => range_bytes(range),
            }
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.version);
        match &self.what {
            Happened::Put(key, entry) => {
                out.u8(1);
                out.bytes(key);
                Entry::encode(Some(entry), out);
            }
            Happened::Deleted(key) => {
                out.u8(1);
                out.bytes(key);
                Entry::encode(None, out);
            }
            Happened::Cleared(range) => {
                out.u8(2);
                out.range(range);
            }
        }
    }

    pub(crate) fn decode_list(input: &mut Reader) -> Result<Vec<KeyChange>, DecodeError> {
        input.list(8 + 1 + 5, |input| {
            let version = input.u64()?;
            let what = match input.u8()? {
                1 => match (input.bytes()?, Entry::decode(input)?) {
                    (key, Some(entry)) => Happened::Put(key, entry),
                    (key, None) => Happened::Deleted(key),
                },
                2 => Happened::Cleared(input.range()?),
                _ => return Err(DecodeError("unknown kind of change")),
            };
            Ok(KeyChange { version, what })
        })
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

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        let Changes::Next { changes, through } = self else { return out.bool(false) };
        out.bool(true);
        out.list(changes, KeyChange::encode);
        out.list(through.as_slice(), |version, out| out.u64(*version));
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Changes, DecodeError> {
        if !input.bool()? {
            return Ok(Changes::Gone);
        }
        let changes = KeyChange::decode_list(input)?;
        Ok(Changes::Next { changes, through: input.list(8, Reader::u64)?.pop() })
    }
}
