//! How far a watcher has got: for each key of its range, the version of the shard up to which it has all changes.
//!
//! The versions stay true when keys move, because a shard that takes keys counts on above the one that gave them.

use super::KeyChange;
use crate::codec;
use crate::codec::DecodeError;
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    range: KeyRange,
    /// The first key and the version of each part, in key order. The first part begins with the range.
    parts: Vec<(Bytes, u64)>,
}

codec! { pub struct Seen { range, parts } size(range.payload_len()) check(Seen::check) }

impl Seen {
    /// All changes of `range` up to `version`.
    pub fn new(range: KeyRange, version: u64) -> Seen {
        Seen { parts: vec![(range.start.clone(), version)], range }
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

    /// The same within `range`.
    pub(crate) fn parts_in(&self, range: &KeyRange) -> impl Iterator<Item = (KeyRange, u64)> {
        let parts = self.parts_from(self.place_of(&range.start));
        parts.map_while(|(part, version)| Some((part.clip(range)?, version)))
    }

    fn place_of(&self, key: &[u8]) -> usize {
        self.parts.partition_point(|(start, _)| start <= key).saturating_sub(1)
    }

    /// True if the change of `key` at `version` is watched, and not seen yet.
    pub(crate) fn lacks(&self, key: &[u8], version: u64) -> bool {
        self.range.contains(key) && self.parts[self.place_of(key)].1 < version
    }

    /// What is seen of `range`, which must be a part of the watched keys.
    pub fn clip(&self, range: &KeyRange) -> Seen {
        let parts = self.parts_in(range).map(|(part, version)| (part.start, version));
        Seen { range: range.clone(), parts: parts.collect() }
    }

    /// All changes of `range` up to `version` are seen too.
    pub fn raise(&mut self, range: &KeyRange, version: u64) {
        let Some(range) = range.clip(&self.range) else { return };
        let first = self.divide_at(&range.start);
        let inner_end = range.end.as_ref().filter(|end| self.range.contains(end));
        let end = inner_end.map_or(usize::MAX, |end| self.divide_at(end)).min(self.parts.len());
        self.parts[first..end].iter_mut().for_each(|(_, seen)| *seen = version.max(*seen));
        self.parts.dedup_by_key(|(_, version)| *version);
    }

    /// The watcher has got the changes of `range` up to the `last` one, and with it all `through` a version if that is known.
    pub fn pass(&mut self, range: &KeyRange, last: Option<&KeyChange>, through: Option<u64>) {
        match (through, last) {
            (Some(version), _) => self.raise(range, version),
            // Its command may have changed further keys, which come behind it.
            (None, Some(last)) => {
                self.raise(range, last.version.saturating_sub(1));
                self.raise(&KeyRange::new(range.start.clone(), last.end()), last.version);
            }
            (None, None) => {}
        }
    }

    /// Has a part begin at `key`, and returns its place.
    fn divide_at(&mut self, key: &Bytes) -> usize {
        let at = self.place_of(key);
        if self.parts[at].0 == key {
            return at;
        }
        // A slice would keep a whole answer in memory.
        self.parts.insert(at + 1, (Bytes::copy_from_slice(key), self.parts[at].1));
        at + 1
    }

    /// Fails unless the parts divide the range.
    fn check(&self) -> Result<(), DecodeError> {
        let Seen { range, parts } = self;
        let is_sound = parts.first().is_some_and(|(start, _)| *start == range.start)
            && parts.is_sorted_by(|(one, _), (next, _)| one < next)
            && parts[1..].iter().all(|(start, _)| range.encloses(start));
        if is_sound { Ok(()) } else { Err(DecodeError("parts of no range")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Reader, Writer};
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
