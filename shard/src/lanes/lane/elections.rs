//! A rate limit for the campaigns of a lane's replicas.
//!
//! Thousands of simultaneous elections take longer than an election timeout, so each would restart
//! before it ends, indefinitely. A replica whose timeout has passed therefore waits for a token (a
//! "turn") from a token bucket. To Raft that is a longer timeout, which is always safe.
//!
//! Invariants:
//!
//! * No replica waits while few campaign, and no idle one starves as long as busy groups leave
//!   tokens over.
//! * Idle groups never use up the tokens that busy groups would need if a node failed now.

use flotilla_raft::Time;
use flotilla_storage::GroupId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Campaign tokens added per tick. A late tick adds only one.
const TURNS_PER_TICK: usize = 12;

/// The bucket's capacity: campaign tokens for idle groups, and further tokens reserved for busy
/// groups.
const IDLE_TURNS_MAX: usize = 512;
const BUSY_TURNS_MAX: usize = 1024;

/// Preferred replicas campaign first, as if they had waited this much longer: any other winner
/// would have to transfer its leadership later.
const PREFERENCE: Duration = Duration::from_secs(20);

/// How urgent the campaign of a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The group was in use a moment ago.
    Busy,
    /// The group is idle, and this replica should lead it.
    Preferred,
    /// The group is idle, and this replica is not its preferred leader.
    Idle,
}

/// The token bucket for campaigns, and the replicas that wait for a token.
pub(super) struct Elections {
    turns: usize,
    /// Waiting replicas in the order in which they may campaign; idle groups after all busy ones.
    waiting: BTreeSet<(bool, Time, GroupId)>,
}

impl Elections {
    pub(super) fn new() -> Elections {
        Elections { turns: IDLE_TURNS_MAX + BUSY_TURNS_MAX, waiting: BTreeSet::new() }
    }

    /// Queues the replica of `group`, which wants to campaign from `now` on.
    pub(super) fn wait(&mut self, group: GroupId, urgency: Urgency, now: Time) {
        let at = if urgency == Urgency::Idle { now + PREFERENCE } else { now };
        self.waiting.insert((urgency != Urgency::Busy, at, group));
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Refills the bucket for one tick, and hands out tokens. `take` returns false if the replica
    /// no longer needs one.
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

    /// Runs one tick and returns the groups that may campaign. Groups below `needed_from` decline.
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
