//! The pace at which the replicas of a lane campaign.
//!
//! Thousands of elections at once take longer than an election timeout, so each would be repeated
//! before it has ended, without an end. A replica whose timeout has passed therefore waits for its
//! turn. To Raft that is a longer timeout, which is always safe.
//!
//! Invariants:
//!
//! * No replica waits while few campaign, and none waits for ever while busy ones leave room.
//! * Idle groups never use up the turns that busy ones would need if a node failed now.

use flotilla_raft::Time;
use flotilla_storage::GroupId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Turns that each tick adds. One that is late adds a single one.
const TURNS_PER_TICK: usize = 12;

/// The most turns that are saved up for idle groups, and those that are kept for busy ones.
const IDLE_TURNS_MAX: usize = 512;
const BUSY_TURNS_MAX: usize = 1024;

/// Preferred replicas go first, as if they had waited this much longer: each other winner would
/// have to transfer its leadership later.
const PREFERENCE: Duration = Duration::from_secs(20);

/// How urgent the campaign of a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The group was in use a moment ago.
    Busy,
    /// The group is idle, and this replica should lead it.
    Preferred,
    /// All others.
    Idle,
}

/// The replicas that wait for their turn.
pub(super) struct Elections {
    turns: usize,
    /// In the order of their turns; idle ones after all busy ones.
    waiting: BTreeSet<(bool, Time, GroupId)>,
}

impl Elections {
    pub(super) fn new() -> Elections {
        Elections { turns: IDLE_TURNS_MAX + BUSY_TURNS_MAX, waiting: BTreeSet::new() }
    }

    /// The replica of `group` wants to campaign from `now` on.
    pub(super) fn wait(&mut self, group: GroupId, urgency: Urgency, now: Time) {
        let at = if urgency == Urgency::Idle { now + PREFERENCE } else { now };
        self.waiting.insert((urgency != Urgency::Busy, at, group));
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Gives out the turns of one tick. `take` returns false if the replica no longer needs its turn.
    pub(super) fn tick(&mut self, is_late: bool, mut take: impl FnMut(GroupId) -> bool) {
        let added = if is_late { 1 } else { TURNS_PER_TICK };
        self.turns = (self.turns + added).min(IDLE_TURNS_MAX + BUSY_TURNS_MAX);
        while let Some((is_idle, _, group)) = self.waiting.first().copied()
            && self.turns > if is_idle { BUSY_TURNS_MAX } else { 0 }
        {
            self.waiting.pop_first();
            self.turns -= usize::from(take(group));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The groups that get a turn at one tick; those below `needed_from` decline.
    fn tick(elections: &mut Elections, needed_from: u64) -> Vec<u64> {
        let mut taken = Vec::new();
        elections.tick(false, |group| {
            taken.extend(Some(group.0).filter(|group| *group >= needed_from));
            group.0 >= needed_from
        });
        taken
    }

    #[test]
    fn idle_groups_take_turns_and_busy_ones_do_not_wait_for_them() {
        let mut elections = Elections::new();
        (0..10_000).for_each(|group| elections.wait(GroupId(group), Urgency::Idle, Time(1)));
        assert_eq!(tick(&mut elections, 0), Vec::from_iter(0..512));
        assert_eq!(tick(&mut elections, 600), Vec::from_iter(600..612));
        elections.wait(GroupId(10_000), Urgency::Preferred, Time(2));
        assert_eq!(tick(&mut elections, 0)[..2], [10_000, 612]);
        (20_000..21_000).for_each(|group| elections.wait(GroupId(group), Urgency::Busy, Time(3)));
        assert_eq!(tick(&mut elections, 0), Vec::from_iter(20_000..21_000));
    }
}
