//! Half-open ranges of keys: what a shard owns, what a scan walks, what a delete covers.
//!
//! Keys are bytes, ordered as bytes. A range is `[start, end)`; an absent `end` means "to the end
//! of the key space". The empty start is the beginning of the key space. Ranges are independent of
//! shards, versions and disks.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};

/// The keys from `start` (included) to `end` (excluded).
///
/// A range whose end is not above its start is empty: it contains no key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The first key of the range. Empty: from the beginning of the key space.
    pub start: Bytes,
    /// The first key after the range. `None`: to the end of the key space.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// The range `[start, end)`.
    pub fn new(start: impl Into<Bytes>, end: Option<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end }
    }

    /// The whole key space.
    pub fn whole() -> KeyRange {
        KeyRange { start: Bytes::new(), end: None }
    }

    /// The empty range.
    pub fn empty() -> KeyRange {
        KeyRange { start: Bytes::new(), end: Some(Bytes::new()) }
    }

    /// The range that contains only `key`.
    pub fn only(key: &Bytes) -> KeyRange {
        KeyRange { start: key.clone(), end: Some(KeyRange::successor(key)) }
    }

    /// All keys that begin with `prefix`. An empty prefix is the whole key space.
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start = prefix.into();
        // The first key after the prefix: increment its last byte below 0xff, and drop the bytes
        // after it.
        let end = start.iter().rposition(|byte| *byte != u8::MAX).map(|last| {
            let mut end = BytesMut::from(&start[..=last]);
            end[last] += 1;
            end.freeze()
        });
        KeyRange { start, end }
    }

    /// The smallest key above `key`: `key` with a zero byte appended.
    pub fn successor(key: &[u8]) -> Bytes {
        let mut next = BytesMut::with_capacity(key.len() + 1);
        next.put_slice(key);
        next.put_u8(0);
        next.freeze()
    }

    /// True if `key` lies in the range. The name of a collection [page](crate::pages) counts as the
    /// collection's key, and an alias as the key that it stands for.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.encloses(crate::page_names::position(key))
    }

    /// True if `key` lies in the range by plain byte comparison. For stored keys and range bounds,
    /// which are never page names.
    pub fn encloses(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// True if the range is the whole key space.
    pub fn is_whole(&self) -> bool {
        self.start.is_empty() && self.end.is_none()
    }

    /// True if no key lies in the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// True if every key of `other` lies in this range.
    pub fn covers(&self, other: &KeyRange) -> bool {
        if other.is_empty() {
            return true;
        }
        let end_covered = match (&self.end, &other.end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(end), Some(other_end)) => end >= other_end,
        };
        self.start <= other.start && end_covered
    }

    /// The keys that lie in both ranges; `None` if there are none.
    pub fn clip(&self, other: &KeyRange) -> Option<KeyRange> {
        let start = (&self.start).max(&other.start).clone();
        let end = match (&self.end, &other.end) {
            (None, end) | (end, None) => end.clone(),
            (Some(a), Some(b)) => Some(a.min(b).clone()),
        };
        let clipped = KeyRange { start, end };
        (!clipped.is_empty()).then_some(clipped)
    }

    /// This range minus `other`; `None` if that would leave keys on both sides of `other`.
    pub fn without(&self, other: &KeyRange) -> Option<KeyRange> {
        let Some(common) = self.clip(other) else { return Some(self.clone()) };
        match (common.start == self.start, common.end == self.end) {
            (true, true) => Some(KeyRange::empty()),
            (true, false) => Some(KeyRange { start: common.end?, end: self.end.clone() }),
            (false, true) => Some(KeyRange { start: self.start.clone(), end: Some(common.start) }),
            (false, false) => None,
        }
    }

    /// The union of both ranges; `None` unless one range begins where the other ends, or one is
    /// empty.
    pub fn adjoin(&self, other: &KeyRange) -> Option<KeyRange> {
        let follow = |low: &KeyRange, high: &KeyRange| {
            let joined = || KeyRange { start: low.start.clone(), end: high.end.clone() };
            (low.end.as_ref() == Some(&high.start)).then(joined)
        };
        match (self.is_empty(), other.is_empty()) {
            (true, _) => Some(other.clone()),
            (_, true) => Some(self.clone()),
            _ => follow(self, other).or_else(|| follow(other, self)),
        }
    }

    /// The ranges of keys that none of `ranges` contains, in key order.
    pub fn gaps_between<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Vec<KeyRange> {
        let (mut gaps, mut start) = (Vec::new(), Some(Bytes::new()));
        for range in KeyRange::joined(&ranges.cloned().collect::<Vec<_>>()) {
            gaps.extend(start.map(|start| KeyRange { start, end: Some(range.start) }));
            start = range.end;
        }
        gaps.extend(start.map(|start| KeyRange { start, end: None }));
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// The union of `ranges`, as the fewest possible disjoint ranges, in key order.
    pub fn joined(ranges: &[KeyRange]) -> Vec<KeyRange> {
        let mut ranges: Vec<_> = ranges.iter().filter(|range| !range.is_empty()).cloned().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let mut joined: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                    // An absent end is the largest.
                    last.end = last.end.take().zip(range.end).map(|(a, b)| a.max(b));
                }
                _ => joined.push(range),
            }
        }
        joined
    }

    /// The range as a pair of bounds, for ordered maps and tables keyed by bytes.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        (Bound::Included(&self.start[..]), end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: Option<&'static str>) -> KeyRange {
        KeyRange::new(start, end.map(Bytes::from))
    }

    #[test]
    fn a_range_loses_and_gains_keys_only_at_its_ends() {
        let [low, middle, high] = [range("", Some("b")), range("b", Some("d")), range("d", None)];
        let upper = range("b", None);
        assert_eq!(upper.without(&middle), Some(high.clone()));
        assert_eq!(upper.without(&high), Some(middle.clone()));
        assert_eq!(upper.without(&low), Some(upper.clone()));
        assert_eq!(middle.without(&upper), Some(KeyRange::empty()));
        assert_eq!(KeyRange::whole().without(&middle), None);

        assert_eq!(middle.adjoin(&high), Some(upper.clone()));
        assert_eq!(high.adjoin(&middle), Some(upper.clone()));
        assert_eq!(KeyRange::empty().adjoin(&high), Some(high.clone()));
        assert_eq!((low.adjoin(&high), middle.adjoin(&upper)), (None, None));
    }

    #[test]
    fn joined_ranges_have_the_same_keys() {
        let ranges = [
            range("f", Some("h")),
            range("b", Some("d")),
            range("d", Some("e")),
            range("c", Some("c")),
            range("a", Some("c")),
            range("m", None),
            range("n", Some("o")),
        ];
        let joined = [range("a", Some("e")), range("f", Some("h")), range("m", None)];
        assert_eq!(KeyRange::joined(&ranges), joined);
        let gaps = [range("", Some("a")), range("e", Some("f")), range("h", Some("m"))];
        assert_eq!(KeyRange::gaps_between(ranges.iter()), gaps);
    }

    #[test]
    fn contains_is_half_open() {
        let bd = range("b", Some("d"));
        assert!(!bd.contains(b"a") && bd.contains(b"b") && bd.contains(b"c\xff"));
        assert!(!bd.contains(b"d"));
        assert!(range("b", None).contains(b"\xff\xff"));
        assert!(KeyRange::whole().contains(b"") && KeyRange::whole().is_whole());
        assert!(range("b", Some("b")).is_empty() && range("c", Some("b")).is_empty());
    }

    #[test]
    fn clip_is_the_intersection() {
        let bd = range("b", Some("d"));
        assert_eq!(bd.clip(&range("c", None)), Some(range("c", Some("d"))));
        assert_eq!(bd.clip(&KeyRange::whole()), Some(bd.clone()));
        assert_eq!(range("a", Some("b")).clip(&bd), None);
        assert_eq!(range("x", None).clip(&range("y", None)), Some(range("y", None)));
    }

    #[test]
    fn covers_compares_both_ends() {
        assert!(KeyRange::whole().covers(&range("b", Some("d"))));
        assert!(range("b", Some("d")).covers(&range("b", Some("d"))));
        assert!(!range("b", Some("d")).covers(&range("b", None)));
        assert!(!range("c", Some("d")).covers(&range("b", Some("d"))));
        assert!(range("c", Some("d")).covers(&range("z", Some("a"))), "nothing is in everything");
    }

    #[test]
    fn prefix_ends_after_its_last_key() {
        assert_eq!(KeyRange::prefix("ab"), range("ab", Some("ac")));
        assert_eq!(KeyRange::prefix(&b"a\xff"[..]), range_bytes(b"a\xff", Some(b"b")));
        assert_eq!(KeyRange::prefix(&b"\xff"[..]).end, None);
        assert!(KeyRange::prefix("").is_whole());
    }

    fn range_bytes(start: &'static [u8], end: Option<&'static [u8]>) -> KeyRange {
        KeyRange::new(start, end.map(Bytes::from))
    }

    #[test]
    fn successor_is_the_next_key() {
        let next = KeyRange::successor(b"a");
        assert!(&next[..] > b"a".as_slice() && &next[..] < b"a\x01".as_slice());
    }
}
