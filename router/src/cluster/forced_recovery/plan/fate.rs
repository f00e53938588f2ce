//! Chooses the replica with which a shard continues after it has lost its quorum.
//!
//! A replica is excluded if it lacks an entry that any other replica knows to be committed. Among the rest, Raft's order
//! decides: the last term, then the length of the log. The newest log alone is not enough, since it may lack a committed
//! write (Raft paper, figure 8).
//!
//! A replica that has lost its rows may be chosen if another one can take over its log. If only unusable replicas have
//! all committed entries, the best usable one is chosen.

use flotilla_mutation::{Mutation, planted};
use flotilla_shard::forced_recovery::{Condition, Survivor};
use flotilla_shard::{Members, NodeId, ReplicaDescriptor};

/// The outcome of a forced recovery for one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The shard still has a quorum.
    Serves,
    /// The shard continues with the replica on `node`.
    GoesOn {
        /// The node.
        node: NodeId,
        /// True if no acknowledged write can be missing. Otherwise the lost nodes may have
        /// committed entries without this replica.
        is_complete: bool,
    },
    /// The surviving replicas lack their rows, or may have lost entries that they acknowledged.
    Unusable,
    /// No replica has survived.
    Lost,
}

impl Fate {
    /// True if no replica is usable, so the shard stays unavailable or restarts empty.
    pub fn has_no_copy(self) -> bool {
        matches!(self, Fate::Unusable | Fate::Lost)
    }
}

/// True if the replica's log has every entry that it acknowledged.
pub(super) fn has_log(copy: &Survivor) -> bool {
    matches!(copy.condition, Condition::Whole | Condition::LacksRows)
}

pub(super) fn is_whole(copy: &Survivor) -> bool {
    copy.condition == Condition::Whole
}

/// Decides what becomes of a shard, given its newest known `members` and its surviving replicas,
/// `copies`.
pub fn fate(members: &Members, copies: &[Survivor]) -> Fate {
    let sets = || [&members.voters, &members.outgoing].into_iter().filter(|set| !set.is_empty());
    let count = |set: &[ReplicaDescriptor], counts: fn(&Survivor) -> bool| {
        let is_voter = |copy: &&Survivor| {
            set.contains(&ReplicaDescriptor { node: copy.node, replica: copy.replica })
        };
        copies.iter().filter(is_voter).filter(|copy| counts(copy)).count()
    };
    let votes = |copy: &Survivor| copy.condition != Condition::Suspect;
    if sets().all(|set| count(set, votes) > set.len() / 2) {
        return Fate::Serves;
    }
    if copies.iter().all(Survivor::is_newborn) {
        return Fate::Lost;
    }
    // A replica without rows is usable if it can bring another replica's log up to date, and then
    // get the rows from that replica.
    let can_go_on = |copy: &Survivor| {
        let is_heir = |heir: &Survivor| {
            is_whole(heir)
                && members.contains(heir.replica)
                && heir.last.index >= copy.base.index
                && copy.has(heir.committed())
        };
        is_whole(copy) || copies.iter().any(is_heir)
    };
    let witnesses: [fn(&Survivor) -> bool; 3] = [|_| true, has_log, is_whole];
    let Some(able) = witnesses.into_iter().find_map(|it| best(copies, it, can_go_on)) else {
        return Fate::Unusable;
    };
    // Check both voter sets: the lost nodes may not know of the joint configuration, or may already
    // have left it.
    let had_to_take_part = sets().all(|set| set.len() - count(set, has_log) <= set.len() / 2);
    let is_best = best(copies, |_| true, |_| true).is_some_and(|best| best.last == able.last);
    Fate::GoesOn { node: able.node, is_complete: had_to_take_part && is_best }
}

/// The `able` replica with the best log, among the replicas that have every entry that any
/// `witness` knows to be committed.
fn best(
    copies: &[Survivor],
    witness: fn(&Survivor) -> bool,
    able: impl Fn(&Survivor) -> bool,
) -> Option<&Survivor> {
    let known = copies.iter().filter(|copy| witness(copy)).map(Survivor::committed);
    let committed = known.max_by_key(|at| (at.index, at.term));
    let is_candidate = |copy: &&Survivor| {
        has_log(copy)
            && !copy.is_newborn()
            && able(copy)
            && (committed.is_none_or(|at| copy.has(at)) || planted(Mutation::TrustLongestLog))
    };
    copies.iter().filter(is_candidate).max_by_key(|copy| {
        (copy.last.term, copy.last.index, is_whole(copy), copy.commit, std::cmp::Reverse(copy.node))
    })
}
