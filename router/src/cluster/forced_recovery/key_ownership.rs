//! Decides which shard owns which keys after a quorum loss, as a pure function of the surviving
//! replicas.
//!
//! A replica may have missed splits and merges, so the ranges of the replicas may overlap or leave
//! gaps. If two replicas have rows for a key, the one with the higher range version received them
//! later, and keeps the key. A shard that is known only from reports has no rows, so it never takes
//! a key from a surviving replica.
//!
//! What is absent: the steps that apply this assignment (`range_repair`).

use crate::route::map::RangeMap;
use flotilla_shard::{Descriptor, GroupId, KeyRange};
use std::collections::BTreeMap;

/// The keys of a shard that has a usable replica.
#[derive(Clone, Copy)]
pub(super) struct HeldKeys<'a> {
    /// The range whose rows the replica stores, with the version at which it served that whole
    /// range.
    pub(super) stored: &'a Descriptor,
    /// The range that the replica serves. The source shard of a handover stores more than it
    /// serves.
    pub(super) served: &'a KeyRange,
}

/// Computes the range of each shard that gets keys. The shards `without_copy` only get keys for
/// which no replica has rows.
///
/// A shard has one contiguous range. If newer replicas take the middle of it, the shard keeps the
/// part that it serves, or else the first part.
pub(super) fn divide(
    holdings: &[HeldKeys<'_>],
    without_copy: Vec<Descriptor>,
) -> BTreeMap<GroupId, KeyRange> {
    let served: BTreeMap<_, _> = holdings.iter().map(|it| (it.stored.group, it.served)).collect();
    let newest = RangeMap::new().learn(holdings.iter().map(|it| it.stored.clone()));
    let mut ranges: BTreeMap<GroupId, KeyRange> = BTreeMap::new();
    for piece in newest.unwrap_or_default().pieces() {
        let group = piece.descriptor.group;
        let is_served = |range: &KeyRange| range.clip(served[&group]).is_some();
        if ranges.get(&group).is_none_or(|first| !is_served(first) && is_served(&piece.range)) {
            ranges.insert(group, piece.range.clone());
        }
    }
    let reported = RangeMap::new().learn(without_copy).unwrap_or_default();
    for part in KeyRange::gaps_between(ranges.values()).iter().flat_map(|it| reported.split(it)) {
        if let Some(piece) = reported.lookup_bound(&part.start) {
            ranges.entry(piece.descriptor.group).or_insert(part);
        }
    }
    ranges
}

/// The parts of `range` that are outside `kept`.
pub(super) fn ranges_outside(range: &KeyRange, kept: &KeyRange) -> Vec<KeyRange> {
    let others = KeyRange::gaps_between([kept].into_iter().filter(|it| !it.is_empty()));
    others.iter().filter_map(|other| other.clip(range)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_shard::Epoch;

    pub(in crate::cluster::forced_recovery) fn range(
        start: &'static str,
        end: &'static str,
    ) -> KeyRange {
        KeyRange::new(start, (!end.is_empty()).then(|| Bytes::from(end)))
    }

    /// What one node may have of a split by adoption at `m`: the source, whether it still stores the
    /// upper half as given, the new shard, and the ranges after a recovery.
    pub(in crate::cluster::forced_recovery) fn steps_of_adoption()
    -> Vec<(Descriptor, bool, Descriptor, Vec<KeyRange>)> {
        let whole = |version| shard(1, version, range("", ""));
        let lower = |version| shard(1, version, range("", "m"));
        let upper = |version| shard(2, version, range("m", ""));
        let empty = || shard(2, 2, KeyRange::empty());
        let (one, two) = (|| vec![range("", "")], || vec![range("", "m"), range("m", "")]);
        vec![
            (whole(1), false, empty(), one()),
            (lower(2), true, empty(), one()),
            // The source's replica lags behind that of the new shard.
            (whole(1), false, upper(3), two()),
            (lower(2), true, upper(3), two()),
            (lower(3), false, upper(3), two()),
            (lower(3), false, upper(4), two()),
            // The keys have returned, and then the recovery may commit an overwritten `Adopt`.
            (whole(10), false, empty(), one()),
            (whole(10), false, upper(3), one()),
        ]
    }

    pub(in crate::cluster::forced_recovery) fn shard(
        group: u64,
        version: u64,
        range: KeyRange,
    ) -> Descriptor {
        let epoch = Epoch { version, ..Epoch::FIRST };
        Descriptor { group: GroupId(group), range, epoch, replicas: Vec::new() }
    }

    fn divided(copies: &[Descriptor], without_copy: &[Descriptor]) -> Vec<(u64, KeyRange)> {
        let holding = |stored| HeldKeys { stored, served: &stored.range };
        let holdings: Vec<_> = copies.iter().map(holding).collect();
        let ranges = divide(&holdings, without_copy.to_vec());
        ranges.into_iter().map(|(group, range)| (group.0, range)).collect()
    }

    #[test]
    fn a_shard_without_a_copy_takes_no_keys_from_an_older_copy() {
        let (old, split_off) = (shard(1, 1, range("", "t")), shard(2, 9, range("m", "")));
        assert_eq!(divided(&[old], &[split_off]), [(1, range("", "t")), (2, range("t", ""))]);
    }

    #[test]
    fn a_shard_whose_middle_is_taken_keeps_the_part_that_it_serves() {
        let (giver, middle) = (shard(1, 1, range("", "")), shard(2, 9, range("f", "m")));
        let served = range("t", "");
        let holdings = [
            HeldKeys { stored: &giver, served: &served },
            HeldKeys { stored: &middle, served: &middle.range },
        ];
        assert_eq!(divide(&holdings, Vec::new())[&GroupId(1)], range("m", ""));
        assert_eq!(divided(&[giver, middle], &[]), [(1, range("", "f")), (2, range("f", "m"))]);
    }

    #[test]
    fn what_is_not_kept_may_lie_on_both_sides() {
        let all = range("a", "z");
        assert_eq!(ranges_outside(&all, &range("f", "m")), [range("a", "f"), range("m", "z")]);
        assert_eq!(ranges_outside(&all, &KeyRange::empty()), [range("a", "z")]);
        assert_eq!(ranges_outside(&all, &range("", "")), []);
    }
}
