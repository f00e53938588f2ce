//! Watches: the changes of keys that a shard keeps for watchers, and the position of a watcher in them.

use super::Entry;
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer, option_as_list};
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// Which changes a watch reports. It may report more, up to all that [`WatchKind::Values`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchKind {
    /// Every change, with its value.
    Values,
    /// Changes without their values. Calls that share a log entry make one change of each key.
    Keys,
    /// As [`WatchKind::Keys`], but only deletions, and puts with an expiry.
    Expiries,
}

codec! {
    enum WatchKind, unknown "unknown kind of watch" {
        [0] => Values,
        [1] => Keys,
        [2] => Expiries,
    }
}

impl WatchKind {
    /// All kinds, in the order of their numbers.
    pub(crate) const ALL: [WatchKind; 3] =
        [WatchKind::Values, WatchKind::Keys, WatchKind::Expiries];
}

/// The change that one command made to a key, or to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The version of the shard after the command. A transaction's row may have a lower one.
    pub version: u64,
    /// The change.
    pub what: Happened,
}

codec! { struct KeyChange { version, what } }

/// The kind and data of a [`KeyChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// The key was set to this entry.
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
    /// The next changes, ordered by version, and within a version by key.
    Next {
        /// The changes.
        changes: Vec<KeyChange>,
        /// With these changes the watcher is complete up to this version. `None`: more changes are
        /// already available.
        through: Option<u64>,
    },
    /// The shard no longer has all the changes that the watcher needs.
    Gone,
}

codec! {
    enum Changes, unknown "a flag is neither 0 nor 1" {
        [0] => Gone,
        [1] => Next { changes, through via option_as_list },
    }
}

impl Happened {
    /// Copies the key and value of a decoded change out of their buffer.
    #[doc(hidden)]
    pub fn detach(&mut self) {
        match self {
            Happened::Put(key, entry) => {
                [key, &mut entry.value].into_iter().for_each(codec::detach)
            }
            Happened::Deleted(key) => codec::detach(key),
            Happened::Cleared(_) => {}
        }
    }

    /// The first key that the change affects.
    pub(crate) fn start(&self) -> &Bytes {
        match self {
            Happened::Put(key, _) | Happened::Deleted(key) => key,
            Happened::Cleared(range) => &range.start,
        }
    }
}

impl KeyChange {
    /// The first key that the change affects.
    pub(crate) fn start(&self) -> &Bytes {
        self.what.start()
    }

    /// The exclusive end of the keys that the change affects; `None` if unbounded.
    pub(crate) fn end(&self) -> Option<Bytes> {
        match &self.what {
            Happened::Put(key, _) | Happened::Deleted(key) => Some(KeyRange::successor(key)),
            Happened::Cleared(range) => range.end.clone(),
        }
    }

    /// The part of the change that lies in `range`, if any.
    pub(crate) fn clip(&self, range: &KeyRange) -> Option<KeyChange> {
        let Happened::Cleared(own) = &self.what else {
            return range.contains(self.start()).then(|| self.clone());
        };
        Some(KeyChange { version: self.version, what: Happened::Cleared(own.clip(range)?) })
    }

    /// The memory that the change occupies.
    pub fn bytes(&self) -> usize {
        size_of::<KeyChange>() + self.payload_len()
    }
}

impl Changes {
    /// The changes in the answer; empty for `Gone`.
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

/// The position of a watcher: for each key of its range, the version of the shard up to which it has all changes.
///
/// The versions stay valid when keys move, because the destination shard's version counter
/// continues above the source's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    range: KeyRange,
    kind: WatchKind,
    /// The first key and the version of each part, in key order. The first part begins with the range.
    parts: Vec<(Bytes, u64)>,
}

codec! { pub struct Seen { range, kind via marked_kind, parts } size(range.payload_len()) check(Seen::check) }

/// The kind in a position: nothing for values. Any other follows a mark, which would otherwise be
/// an empty, and thus invalid, list of parts.
mod marked_kind {
    use super::WatchKind;
    use crate::codec::{DecodeError, Reader, Writer};

    const MARK: u32 = 0;

    pub(super) fn encode(kind: &WatchKind, out: &mut Writer<'_>) {
        if *kind != WatchKind::Values {
            out.u32(MARK);
            out.put(kind);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<WatchKind, DecodeError> {
        if !input.unread().starts_with(&MARK.to_le_bytes()) {
            return Ok(WatchKind::Values);
        }
        input.u32()?;
        match input.take::<WatchKind>()? {
            WatchKind::Values => Err(DecodeError("a marked watch of values")),
            kind => Ok(kind),
        }
    }
}

impl Seen {
    /// The position of a watcher that has all changes of `range` up to `version`.
    pub fn new(range: KeyRange, version: u64) -> Seen {
        Seen { parts: vec![(range.start.clone(), version)], kind: WatchKind::Values, range }
    }

    /// The position of a watcher without values that has yet to begin. The shard answers it with no
    /// changes, but with the version after which it keeps them. From format 20 on.
    pub fn unstarted(range: KeyRange, kind: WatchKind) -> Seen {
        Seen::new(range, u64::MAX).with_kind(kind)
    }

    pub(crate) fn is_unstarted(&self) -> bool {
        matches!(self.parts[..], [(_, u64::MAX)])
    }

    /// The same position for another kind of watch. Kinds without values need format 20.
    #[must_use]
    pub fn with_kind(self, kind: WatchKind) -> Seen {
        Seen { kind, ..self }
    }

    /// Which changes the watcher asks for.
    pub fn kind(&self) -> WatchKind {
        self.kind
    }

    /// The watched keys.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// The parts of the range with their versions, in key order.
    pub fn parts(&self) -> impl Iterator<Item = (KeyRange, u64)> {
        self.parts_from(0)
    }

    fn parts_from(&self, first: usize) -> impl Iterator<Item = (KeyRange, u64)> {
        (first..self.parts.len()).map(|at| {
            let end = self.parts.get(at + 1).map(|(next, _)| next).or(self.range.end.as_ref());
            (KeyRange::new(self.parts[at].0.clone(), end.cloned()), self.parts[at].1)
        })
    }

    /// The parts and their versions, clipped to `range`.
    pub(crate) fn parts_in(&self, range: &KeyRange) -> impl Iterator<Item = (KeyRange, u64)> {
        let parts = self.parts_from(self.part_index(&range.start));
        parts.map_while(|(part, version)| Some((part.clip(range)?, version)))
    }

    fn part_index(&self, key: &[u8]) -> usize {
        self.parts.partition_point(|(start, _)| start <= key).saturating_sub(1)
    }

    /// True if the change of `key` at `version` is watched, and not seen yet.
    pub(crate) fn lacks(&self, key: &[u8], version: u64) -> bool {
        self.range.contains(key) && self.parts[self.part_index(key)].1 < version
    }

    /// The position restricted to `range`, which must lie within the watched keys.
    pub fn clip(&self, range: &KeyRange) -> Seen {
        let parts = self.parts_in(range).map(|(part, version)| (part.start, version));
        Seen { range: range.clone(), kind: self.kind, parts: parts.collect() }
    }

    /// Marks all changes of `range` up to `version` as seen.
    pub fn raise(&mut self, range: &KeyRange, version: u64) {
        let Some(range) = range.clip(&self.range) else { return };
        let first = self.divide_at(&range.start);
        let inner_end = range.end.as_ref().filter(|end| self.range.contains(end));
        let end = inner_end.map_or(usize::MAX, |end| self.divide_at(end)).min(self.parts.len());
        self.parts[first..end].iter_mut().for_each(|(_, seen)| *seen = version.max(*seen));
        self.parts.dedup_by_key(|(_, version)| *version);
    }

    /// Advances the position in `range`: to the version `through` if it is known, else to the
    /// `last` change that the watcher received.
    pub fn pass(&mut self, range: &KeyRange, last: Option<&KeyChange>, through: Option<u64>) {
        match (through, last) {
            (Some(version), _) => self.raise(range, version),
            // The last change's command may also have changed greater keys, which are still to
            // come.
            (None, Some(last)) => {
                self.raise(range, last.version.saturating_sub(1));
                self.raise(&KeyRange::new(range.start.clone(), last.end()), last.version);
            }
            (None, None) => {}
        }
    }

    /// Splits the parts so that one begins at `key`, and returns its index.
    fn divide_at(&mut self, key: &Bytes) -> usize {
        let at = self.part_index(key);
        if self.parts[at].0 == key {
            return at;
        }
        // A slice would keep a whole answer in memory.
        self.parts.insert(at + 1, (Bytes::copy_from_slice(key), self.parts[at].1));
        at + 1
    }

    /// Fails unless the parts partition the range.
    fn check(&self) -> Result<(), DecodeError> {
        let Seen { range, parts, .. } = self;
        let is_sound = parts.first().is_some_and(|(start, _)| *start == range.start)
            && parts.is_sorted_by(|(one, _), (next, _)| one < next)
            && parts[1..].iter().all(|(start, _)| range.encloses(start));
        if is_sound { Ok(()) } else { Err(DecodeError("parts of no range")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use proptest::prelude::*;

    fn range(start: u8, end: u8) -> KeyRange {
        KeyRange::new(vec![start], (end < 11).then(|| vec![end].into()))
    }

    proptest! {
        #[test]
        fn each_key_has_the_highest_version_that_it_was_raised_to(
            end in 8..12_u8,
            raises in prop::collection::vec((0..12_u8, 0..12_u8, 0..5_u64), 0..12),
        ) {
            let (mut seen, mut model) = (Seen::new(range(2, end), 0), [0; 12]);
            for (start, end, version) in raises {
                seen.raise(&range(start, end), version);
                let raised = (0..12).filter(|key| range(start, end).contains(&[*key]));
                raised.for_each(|key| model[key as usize] = version.max(model[key as usize]));
            }
            for seen in [seen.clip(&range(4, 7)), seen] {
                for key in (0..12).filter(|key| seen.range().contains(&[*key])) {
                    let version = model[key as usize];
                    prop_assert!(seen.lacks(&[key], version + 1) && !seen.lacks(&[key], version));
                }
                let mut bytes = BytesMut::new();
                seen.encode(&mut Writer::new(&mut bytes));
                prop_assert_eq!(Seen::decode(&mut Reader::new(bytes.freeze())), Ok(seen));
            }
        }
    }
}
