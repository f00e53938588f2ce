//! When each group of a lane needs its next tick, and which groups want to search for expired rows.
//!
//! A lane checks the schedule at every tick, however many groups it has, and busy groups change
//! their due times at every turn. So the times are kept in an array of blocks, and a tick reads
//! only the blocks in which a group may be due.

use flotilla_raft::Time;
use flotilla_storage::GroupId;
use std::collections::BTreeSet;
use std::ops::Bound;

/// Number of groups per block of the schedule.
const BLOCK: usize = 64;

/// The times at which groups are due.
#[derive(Default)]
pub(super) struct Schedule {
    due_at: Vec<Time>,
    /// For each block: none of its groups is due before this time.
    earliest: Vec<Time>,
    free: Vec<usize>,
    /// The group at each index; `None` if the index is free.
    groups: Vec<Option<GroupId>>,
    reaping: BTreeSet<GroupId>,
    /// The group that was last searched for expired rows; the next one follows it.
    reaped: GroupId,
}

impl Schedule {
    /// Adds `group`, and returns its index in the schedule.
    pub(super) fn add(&mut self, group: GroupId) -> usize {
        let place = self.free.pop().unwrap_or_else(|| {
            self.due_at.push(Time::NEVER);
            self.groups.push(None);
            self.earliest.resize(self.groups.len().div_ceil(BLOCK), Time::NEVER);
            self.groups.len() - 1
        });
        self.groups[place] = Some(group);
        place
    }

    /// Removes the group at index `place`.
    pub(super) fn remove(&mut self, place: usize) {
        self.due_at[place] = Time::NEVER;
        if let Some(group) = self.groups[place].take() {
            self.reaping.remove(&group);
            self.free.push(place);
        }
    }

    /// Sets the due time of the group at index `place`.
    pub(super) fn set(&mut self, place: usize, at: Time) {
        self.due_at[place] = at;
        self.earliest[place / BLOCK] = self.earliest[place / BLOCK].min(at);
    }

    /// Moves the due time of the group at index `place` to `at`, unless it is already earlier.
    pub(super) fn set_no_later(&mut self, place: usize, at: Time) {
        self.set(place, self.due_at[place].min(at));
    }

    /// The groups that are due at `now`.
    pub(super) fn due(&mut self, now: Time) -> Vec<GroupId> {
        let mut due = Vec::new();
        let blocks = self.earliest.iter_mut().enumerate();
        for (block, earliest) in blocks.filter(|(_, earliest)| **earliest <= now) {
            *earliest = Time::NEVER;
            for place in block * BLOCK..self.due_at.len().min((block + 1) * BLOCK) {
                *earliest = self.due_at[place].min(*earliest);
                if self.due_at[place] <= now {
                    due.extend(self.groups[place]);
                }
            }
        }
        due
    }

    /// No group is due before this time.
    pub(super) fn earliest(&self) -> Time {
        self.earliest.iter().copied().min().unwrap_or(Time::NEVER)
    }

    /// True if some group wants to search for expired rows.
    pub(super) fn is_reaping(&self) -> bool {
        !self.reaping.is_empty()
    }

    /// Notes whether `group` wants to search for expired rows.
    pub(super) fn wants_to_reap(&mut self, group: GroupId, wants: bool) {
        match wants {
            true => self.reaping.insert(group),
            false => self.reaping.remove(&group),
        };
    }

    /// The next group to search for expired rows: one at a time, in rotation.
    pub(super) fn next_to_reap(&mut self) -> Option<GroupId> {
        let later = (Bound::Excluded(self.reaped), Bound::Unbounded);
        let next = self.reaping.range(later).next().or_else(|| self.reaping.first()).copied();
        self.reaped = next.unwrap_or(self.reaped);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_due_at_their_times_and_places_are_used_again() {
        let mut schedule = Schedule::default();
        let places = [1, 2, 3].map(|group| schedule.add(GroupId(group)));
        assert_eq!(schedule.due(Time(u64::MAX - 1)), [], "none was set");
        for (place, at) in places.into_iter().zip([10, 20, 30]) {
            schedule.set(place, Time(at));
        }
        assert_eq!(schedule.due(Time(20)), [GroupId(1), GroupId(2)]);
        schedule.set_no_later(places[2], Time(15));
        schedule.set_no_later(places[2], Time(40));
        assert_eq!(schedule.due(Time(15)), [GroupId(1), GroupId(3)]);
        schedule.remove(places[0]);
        assert_eq!(schedule.due(Time(15)), [GroupId(3)]);
        assert_eq!(schedule.add(GroupId(4)), places[0]);
        assert_eq!(schedule.due(Time(15)), [GroupId(3)], "the new one has no time yet");
    }

    #[test]
    fn groups_reap_in_rotation() {
        let mut schedule = Schedule::default();
        assert_eq!(schedule.next_to_reap(), None);
        for group in [5, 1, 3] {
            schedule.wants_to_reap(GroupId(group), true);
        }
        let next: Vec<_> = (0..4).filter_map(|_| schedule.next_to_reap()).map(|it| it.0).collect();
        assert_eq!(next, [1, 3, 5, 1]);
        schedule.wants_to_reap(GroupId(3), false);
        assert_eq!(schedule.next_to_reap(), Some(GroupId(5)));
    }
}
