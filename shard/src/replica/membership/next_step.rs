//! The next change on the way to the planned members: a pure function.
//!
//! Any step may be the last for a while: the leader may change, and its successor starts from the
//! members that it finds. So a step depends only on the current members and the plan.
//!
//! What is absent: proposing the change, and which changes Raft allows.

use crate::descriptor::{NodeId, ReplicaDescriptor};
use crate::members::Members;
use flotilla_raft::ReplicaId;
use std::collections::BTreeSet;

/// The nodes that should host a shard's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TargetPlacement {
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
}

impl TargetPlacement {
    /// True if `members` are on the planned nodes.
    pub(super) fn is_reached_by(&self, members: &Members) -> bool {
        let nodes = |list: &[ReplicaDescriptor]| -> BTreeSet<NodeId> {
            list.iter().map(|member| member.node).collect()
        };
        !members.is_joint()
            && nodes(&members.voters) == self.voters
            && nodes(&members.learners) == self.learners
    }
}

/// The members after the next step; `None` if there is nothing to do, or something to wait for.
///
/// `lost` are members that cannot take part any more. They leave at once, without waiting for
/// others: if another replica were lost meanwhile, the group might never recover. `is_caught_up`
/// says whether a learner has nearly all of the log, and `is_whole` whether a member has its rows and
/// answers.
pub(super) fn next_members(
    members: &Members,
    target: Option<&TargetPlacement>,
    lost: &BTreeSet<ReplicaId>,
    is_caught_up: impl Fn(ReplicaId) -> bool,
    is_whole: impl Fn(ReplicaId) -> bool,
) -> Option<Members> {
    if members.is_joint() {
        return None;
    }
    let stays = |member: &ReplicaDescriptor| !lost.contains(&member.replica);
    if !members.voters.iter().all(stays) {
        let voters: Vec<_> = members.voters.iter().copied().filter(stays).collect();
        return (!voters.is_empty()).then(|| joint(members, voters));
    }
    if !members.learners.iter().all(stays) {
        let learners = members.learners.iter().copied().filter(stays).collect();
        return Some(Members { learners, ..members.clone() });
    }
    let target = target?;
    if let Some(next) = with_learners(members, target) {
        return Some(next);
    }
    let voters: Vec<_> =
        members.all().into_iter().filter(|member| target.voters.contains(&member.node)).collect();
    let votes = |member: &ReplicaDescriptor| members.voters.contains(member);
    if voters != members.voters {
        let is_ready = |id| is_caught_up(id) && is_whole(id);
        let are_ready = voters.iter().all(|member| votes(member) || is_ready(member.replica));
        return (are_ready && is_majority(&voters, &is_whole)).then(|| {
            let mut next = joint(members, voters);
            // Voters that the plan demotes to learners continue to receive the log.
            let demoted =
                members.voters.iter().filter(|voter| target.learners.contains(&voter.node));
            next.learners.extend(demoted);
            // Drop unplanned learners now: a leader that leaves with this step could not remove
            // them afterwards.
            next.learners.retain(|learner| target.learners.contains(&learner.node));
            next.learners.sort_by_key(|learner| learner.replica);
            next
        });
    }
    let planned = |member: &ReplicaDescriptor| target.learners.contains(&member.node);
    if members.learners.iter().all(planned) {
        return None;
    }
    let learners = members.learners.iter().copied().filter(planned).collect();
    Some(Members { learners, ..members.clone() })
}

/// True if `is_whole` holds for a majority of `voters`.
pub(super) fn is_majority(
    voters: &[ReplicaDescriptor],
    is_whole: impl Fn(ReplicaId) -> bool,
) -> bool {
    voters.iter().filter(|voter| is_whole(voter.replica)).count() > voters.len() / 2
}

/// The members with a learner on each planned node that has none; `None` if none is missing.
fn with_learners(members: &Members, target: &TargetPlacement) -> Option<Members> {
    let mut next = members.clone();
    for node in target.voters.union(&target.learners).filter(|node| members.on(**node).is_none()) {
        next.learners.push(ReplicaDescriptor { node: *node, replica: next.next_replica });
        next.next_replica.0 += 1;
    }
    (next != *members).then_some(next)
}

/// The joint configuration on the way to `voters`. Learners that become voters are no longer listed
/// as learners.
fn joint(members: &Members, voters: Vec<ReplicaDescriptor>) -> Members {
    let learners = members.learners.iter().copied().filter(|it| !voters.contains(it)).collect();
    Members {
        voters,
        outgoing: members.voters.clone(),
        learners,
        next_replica: members.next_replica,
    }
}

/// The members after joint consensus.
pub(super) fn final_members(members: &Members) -> Members {
    Members { outgoing: Vec::new(), ..members.clone() }
}

/// The members that roll back a joint configuration. Its new voters become learners.
pub(super) fn previous_members(members: &Members) -> Members {
    let voters = members.outgoing.clone();
    let others = members.all().into_iter().filter(|member| !voters.contains(member));
    Members { learners: others.collect(), voters, outgoing: Vec::new(), ..members.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(node: u64, replica: u64) -> ReplicaDescriptor {
        ReplicaDescriptor { node: NodeId(node), replica: ReplicaId(replica) }
    }

    fn target(voters: &[u64], learners: &[u64]) -> TargetPlacement {
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        TargetPlacement { voters: nodes(voters), learners: nodes(learners) }
    }

    /// All steps to the goal, as text: voters, `/` outgoing, `+` learners, each by node.
    fn steps(mut members: Members, target: &TargetPlacement, lost: &[u64]) -> Vec<String> {
        let mut lost: BTreeSet<ReplicaId> = lost.iter().copied().map(ReplicaId).collect();
        let mut steps = Vec::new();
        while let Some(next) = match members.is_joint() {
            true => Some(final_members(&members)),
            false => next_members(&members, Some(target), &lost, |_| true, |_| true),
        } {
            let configuration = next.configuration().expect("it is valid");
            let before = members.configuration().expect("it is valid");
            before.check_next(&configuration).expect("Raft allows the step");
            let list = |list: &[ReplicaDescriptor]| {
                let nodes: Vec<String> = list.iter().map(|it| it.node.to_string()).collect();
                nodes.join(" ")
            };
            steps.push(format!(
                "{}/{}+{}",
                list(&next.voters),
                list(&next.outgoing),
                list(&next.learners)
            ));
            members = next;
            lost.retain(|id| members.contains(*id));
            assert!(steps.len() < 10, "no end: {steps:?}");
        }
        assert!(target.is_reached_by(&members), "{members:?}");
        steps
    }

    #[test]
    fn each_plan_is_reached_step_by_step() {
        let one = || Members::of_voters(vec![at(1, 1)]);
        let three = || Members::of_voters(vec![at(1, 1), at(2, 2), at(3, 3)]);
        let cases = [
            (one(), target(&[1], &[2]), &[][..], vec!["1/+2"]),
            (one(), target(&[1, 2, 3], &[]), &[], vec!["1/+2 3", "1 2 3/1+", "1 2 3/+"]),
            (three(), target(&[1, 2, 4], &[]), &[], vec!["1 2 3/+4", "1 2 4/1 2 3+", "1 2 4/+"]),
            (three(), target(&[1], &[]), &[], vec!["1/1 2 3+", "1/+"]),
            (three(), target(&[1, 2], &[3]), &[], vec!["1 2/1 2 3+3", "1 2/+3"]),
            // A lost voter is removed before its replacement is added, on the same node or another.
            (
                three(),
                target(&[1, 2, 3], &[]),
                &[3],
                vec!["1 2/1 2 3+", "1 2/+", "1 2/+3", "1 2 3/1 2+", "1 2 3/+"],
            ),
        ];
        for (members, target, lost, expected) in cases {
            assert_eq!(steps(members, &target, lost), expected, "{target:?}");
        }
    }

    #[test]
    fn voters_wait_until_all_of_them_have_the_log() {
        let members = Members {
            learners: vec![at(2, 2), at(3, 3)],
            next_replica: ReplicaId(4),
            ..Members::of_voters(vec![at(1, 1)])
        };
        let next = |ready: &[u64]| {
            let is_ready = |id: ReplicaId| ready.contains(&id.0);
            next_members(
                &members,
                Some(&target(&[1, 2, 3], &[])),
                &BTreeSet::new(),
                is_ready,
                |_| true,
            )
        };
        assert_eq!(next(&[]), None);
        assert_eq!(next(&[2]), None, "two voters would not survive the loss of either");
        assert!(next(&[2, 3]).is_some_and(|next| next.is_joint()));
        let nobody = BTreeSet::from([ReplicaId(1)]);
        assert_eq!(
            next_members(&members, None, &nobody, |_| true, |_| true),
            None,
            "a voter must remain"
        );
    }
}
