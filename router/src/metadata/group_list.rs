//! The group list: the next group id to allocate, and the ids of groups that have ended. It is one
//! row of the meta group.
//!
//! Invariants:
//!
//! * An id is allocated only once.
//! * A group is listed as ended only when it can no longer own any key. A node that learns of this
//!   deletes its replica once other shards serve the keys. It does not ask a member of the group,
//!   since there may be none left.
//! * Only a forced recovery takes a group off the list. It begins a new era, whose lists replace
//!   the lists of earlier eras.

use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, GroupId, Reader, Writer};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The row of the meta group that has the list.
pub(crate) const ROW: &[u8] = b"groups";

/// The number of group ids in an era. A forced recovery skips this many, because lost nodes may
/// have used the next ids.
const ERA: u64 = 1 << 16;

/// The next group id to allocate, and the ids of the groups that have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupList {
    pub(crate) next: u64,
    /// Runs of consecutive ended group ids, as first and last id. A live group lies between any two
    /// runs, so there are few.
    ended: BTreeMap<u64, u64>,
}

impl GroupList {
    pub(crate) fn has_ended(&self, group: GroupId) -> bool {
        self.ended.range(..=group.0).next_back().is_some_and(|(_, last)| group.0 <= *last)
    }

    pub(crate) fn end(&mut self, group: GroupId) {
        self.end_run(group.0, group.0);
    }

    /// Merges `other` into this list. A list of an earlier era is ignored, and a list of a later
    /// era replaces this one.
    pub(crate) fn absorb(&mut self, other: &GroupList) {
        match (other.next / ERA).cmp(&(self.next / ERA)) {
            Ordering::Less => {}
            Ordering::Equal => self.add(other),
            Ordering::Greater => self.clone_from(other),
        }
    }

    /// Begins an era later than that of this list, of `known` and of the id `next`. The `living`
    /// groups are unmarked as ended.
    pub(crate) fn begin_era(&mut self, known: &GroupList, next: u64, living: &[GroupId]) {
        self.add(known);
        self.next = self.next.max(next) + ERA;
        for group in living.iter().map(|group| group.0) {
            let run = self.ended.range(..=group).next_back().filter(|(_, last)| group <= **last);
            let Some((&first, &last)) = run else { continue };
            self.ended.remove(&first);
            self.ended.extend((first < group).then(|| (first, group - 1)));
            self.ended.extend((group < last).then(|| (group + 1, last)));
        }
    }

    fn add(&mut self, other: &GroupList) {
        self.next = self.next.max(other.next);
        other.ended.iter().for_each(|(first, last)| self.end_run(*first, *last));
    }

    fn end_run(&mut self, mut first: u64, mut last: u64) {
        while let Some((&from, &to)) = self.ended.range(..=last.saturating_add(1)).next_back()
            && to.saturating_add(1) >= first
        {
            self.ended.remove(&from);
            (first, last) = (first.min(from), last.max(to));
        }
        self.ended.insert(first, last);
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        self.encode(&mut Writer::new(&mut buffer));
        buffer.freeze()
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.next);
        out.u32(self.ended.len() as u32);
        for (first, last) in &self.ended {
            out.u64(*first);
            out.u64(*last);
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<GroupList, DecodeError> {
        let next = input.u64()?;
        let runs = input.list(16, |input| Ok((input.u64()?, input.u64()?)))?;
        Ok(GroupList { next, ended: runs.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_groups_join_into_runs() {
        let mut list = GroupList::default();
        [7, 3, 5, 9, 4, 4].into_iter().for_each(|group| list.end(GroupId(group)));
        let ended: Vec<u64> = (0..12).filter(|group| list.has_ended(GroupId(*group))).collect();
        assert_eq!((ended, list.ended.len()), (vec![3, 4, 5, 7, 9], 3));

        let mut other = GroupList { next: 12, ..GroupList::default() };
        [6, 7, 8].into_iter().for_each(|group| other.end(GroupId(group)));
        list.absorb(&other);
        assert_eq!(list, GroupList { next: 12, ended: BTreeMap::from([(3, 9)]) });

        let mut bytes = bytes::BytesMut::new();
        list.encode(&mut Writer::new(&mut bytes));
        assert_eq!(GroupList::decode(&mut Reader::new(bytes.freeze())), Ok(list));
    }

    #[test]
    fn a_revived_group_stays_so_when_an_earlier_list_arrives_late() {
        let mut earlier = GroupList { next: 9, ..GroupList::default() };
        (3..=6).for_each(|group| earlier.end(GroupId(group)));
        let (mut revived, mut known) = (GroupList::default(), earlier.clone());
        revived.begin_era(&earlier, 0, &[1, 3, 5].map(GroupId));
        assert_eq!(revived, GroupList { next: 9 + ERA, ended: BTreeMap::from([(4, 4), (6, 6)]) });
        known.absorb(&revived);
        known.absorb(&earlier);
        assert_eq!(known, revived);
    }
}
