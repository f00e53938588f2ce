//! A pass over all slices of a shard: which voters agree throughout, and between which keys the others differ.

use super::Run;
use super::round::{self, Round};
use crate::cluster::handover::requests::pause;
use bytes::Bytes;
use flotilla_shard::comparison::SLICE_BYTES_MAX;
use flotilla_shard::{GroupId, KeyRange, NodeId, ReplicaDescriptor, pages};
use std::time::Duration;

pub(super) use super::round::PassError;

/// The most differences of a shard that are narrowed down to a key. Later ones count with their whole slice.
const NARROWED_MAX: usize = 4;

/// The most entries for narrowing down one difference. Writes may move it, or end it.
const NARROWING_ROUNDS_MAX: usize = 32;

/// The result of a pass.
pub(super) struct Pass {
    pub(super) group: GroupId,
    /// The version of the members, which was the same for all slices.
    pub(super) conf_version: u64,
    pub(super) voters: Vec<ReplicaDescriptor>,
    /// The node whose replica an operator has declared right.
    pub(super) trusted: Option<NodeId>,
    /// The node that led at the last slice.
    pub(super) leader: NodeId,
    /// The voters that have summed every slice. Those in one class had the same sums.
    pub(super) classes: Vec<Vec<ReplicaDescriptor>>,
    /// The nodes of the other voters.
    pub(super) absent: Vec<NodeId>,
    /// The keys from the first difference to the last.
    pub(super) differing: Option<KeyRange>,
    /// The keys after which slices have divided a class.
    pub(super) divided_after: Vec<Option<Bytes>>,
}

impl Pass {
    fn new(group: GroupId, first: &Round) -> Pass {
        let voters = first.shard.members.voters.clone();
        Pass {
            group,
            conf_version: first.shard.descriptor.epoch.conf_version,
            voters: voters.clone(),
            trusted: None,
            leader: first.leader,
            classes: vec![voters],
            absent: Vec::new(),
            differing: None,
            divided_after: Vec::new(),
        }
    }

    /// The class that has more than half of all voters. If a replica is trusted, its class takes that place.
    pub(super) fn majority(&self) -> Option<&[ReplicaDescriptor]> {
        self.classes.iter().map(Vec::as_slice).find(|class| match self.trusted {
            Some(trusted) => class.iter().any(|voter| voter.node == trusted),
            None => class.len() > self.voters.len() / 2,
        })
    }

    /// The nodes of the majority; empty without one.
    pub(super) fn majority_nodes(&self) -> Vec<NodeId> {
        self.majority().unwrap_or_default().iter().map(|voter| voter.node).collect()
    }

    /// The nodes of the voters that have summed every slice.
    pub(super) fn compared_nodes(&self) -> Vec<NodeId> {
        self.classes.iter().flatten().map(|voter| voter.node).collect()
    }

    /// The compared voters outside the majority; `None` without a majority.
    pub(super) fn contradicted(&self) -> Option<Vec<ReplicaDescriptor>> {
        let majority = self.majority()?;
        Some(self.classes.iter().flatten().filter(|it| !majority.contains(it)).copied().collect())
    }

    /// Divides the classes by the sums of `round`, and drops the voters that have none.
    fn refine(&mut self, after: &Option<Bytes>, round: &Round) {
        self.leader = round.leader;
        let mut is_divided = false;
        for class in std::mem::take(&mut self.classes) {
            let mut parts: Vec<Vec<ReplicaDescriptor>> = Vec::new();
            for voter in class {
                let sum = round.sum_of(voter);
                match parts.iter_mut().find(|part| round.sum_of(part[0]) == sum) {
                    _ if sum.is_none() => self.absent.push(voter.node),
                    Some(part) => part.push(voter),
                    None => parts.push(vec![voter]),
                }
            }
            is_divided |= parts.len() > 1;
            self.classes.extend(parts);
        }
        self.divided_after.extend(is_divided.then(|| after.clone()));
    }

    /// Extends the differing keys through the row `last`. They begin at `first`, unless they have begun earlier.
    fn note_difference(&mut self, first: &[u8], last: &[u8]) {
        let first = || Bytes::copy_from_slice(pages::position(first));
        let start = self.differing.take().map_or_else(first, |range| range.start);
        let end = Some(KeyRange::successor(pages::position(last)));
        self.differing = Some(KeyRange { start, end });
    }
}

impl Run<'_> {
    /// Compares all rows of `group`.
    pub(super) async fn pass(&mut self, group: GroupId) -> Result<Pass, PassError> {
        let core = &self.router.core;
        let (mut after, mut begun) = (None, core.environment.now());
        let mut round = round::compare(core, group, (&after, SLICE_BYTES_MAX), &|_| false).await?;
        let (mut pass, mut narrowed, mut rows) = (Pass::new(group, &round), 0, 0);
        pass.trusted = core.verify_status.dispute(group).and_then(|it| it.trusted);
        loop {
            if round.differs() {
                round = self.round(&pass, &after, SLICE_BYTES_MAX).await?;
            }
            pass.refine(&after, &round);
            let mut next = round.next();
            if let Some(last) = round.ends().last().filter(|_| round.differs()) {
                narrowed += 1;
                let key = match narrowed <= NARROWED_MAX {
                    true => self.narrow(&pass, after.clone(), &round).await?,
                    false => None,
                };
                let first = after.as_ref().unwrap_or(&round.shard.descriptor.range.start);
                pass.note_difference(key.as_ref().unwrap_or(first), key.as_ref().unwrap_or(last));
                next = key.or(next);
            }
            let bytes = round.most(|sum| sum.bytes);
            rows += round.most(|sum| sum.rows);
            self.progress.bytes += bytes;
            self.progress.shard_permille = (rows * 1000 / round.rows_estimate.max(1)).min(999);
            (self.on_progress)(self.progress);
            let due = begun + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            pause(core, due.saturating_duration_since(core.environment.now())).await?;
            if next.is_none() || round.sums.len() < pass.voters.len().min(2) {
                return Ok(pass);
            }
            (after, begun) = (next, core.environment.now());
            round = self.round(&pass, &after, SLICE_BYTES_MAX).await?;
        }
    }

    /// A further round of `pass`, among the voters that have answered so far.
    async fn round(
        &mut self,
        pass: &Pass,
        after: &Option<Bytes>,
        bytes_max: u32,
    ) -> Result<Round, PassError> {
        let is_absent = |voter: &ReplicaDescriptor| pass.absent.contains(&voter.node);
        let core = &self.router.core;
        let round = round::compare(core, pass.group, (after, bytes_max), &is_absent).await?;
        match round.shard.descriptor.epoch.conf_version == pass.conf_version {
            true => Ok(round),
            false => Err(PassError::MembersChanged),
        }
    }

    /// Bisects the slice of `differing` for the first row that differs. All rows before it are equal.
    async fn narrow(
        &mut self,
        pass: &Pass,
        mut after: Option<Bytes>,
        differing: &Round,
    ) -> Result<Option<Bytes>, PassError> {
        let mut bytes_max = u32::try_from(differing.most(|sum| sum.bytes)).unwrap_or(u32::MAX);
        for _ in 0..NARROWING_ROUNDS_MAX {
            bytes_max = (bytes_max / 2).max(1);
            let round = self.round(pass, &after, bytes_max).await?;
            if round.sums.len() != differing.sums.len() {
                break;
            }
            if !round.differs() {
                let Some(next) = round.next() else { break };
                after = Some(next);
            } else if round.most(|sum| sum.rows) <= 1 {
                return Ok(round.ends().into_iter().next());
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::golden::{replica, shard_report};
    use flotilla_shard::Members;
    use flotilla_shard::comparison::RowsSum;
    use flotilla_shard::raft::Index;

    /// The pass over slices with these digests, one for each voter; 0 stands for no answer.
    fn judged<const N: usize>(slices: &[[u128; N]]) -> (Option<Vec<u64>>, usize) {
        let voters: Vec<_> = (1..=N as u64).map(replica).collect();
        let round = |digests: &[u128; N]| {
            let mut shard = shard_report();
            shard.members = Members::of_voters(voters.clone());
            let sums = voters.iter().zip(digests).filter(|(_, digest)| **digest != 0);
            let sums = sums.map(|(it, &digest)| (*it, RowsSum { digest, ..RowsSum::default() }));
            Round {
                id: 1,
                index: Index(1),
                leader: NodeId(1),
                shard,
                rows_estimate: 0,
                sums: sums.collect(),
            }
        };
        let mut pass = Pass::new(GroupId(1), &round(&slices[0]));
        slices.iter().for_each(|digests| pass.refine(&None, &round(digests)));
        let place = |it: &ReplicaDescriptor| voters.iter().position(|v| v == it).unwrap() as u64;
        (pass.contradicted().map(|all| all.iter().map(place).collect()), pass.absent.len())
    }

    #[test]
    fn only_a_majority_that_agrees_on_every_slice_contradicts_a_voter() {
        assert_eq!(judged(&[[1, 1, 1], [2, 3, 2]]), (Some(vec![1]), 0));
        assert_eq!(judged(&[[9, 1, 1], [2, 3, 2]]), (None, 0));
        assert_eq!(judged(&[[1, 2]]), (None, 0));
        assert_eq!(judged(&[[1, 1, 0], [2, 2, 3]]), (Some(vec![]), 1));
        assert_eq!(judged(&[[1, 2, 0]]), (None, 1));
        assert_eq!(judged(&[[1, 1, 2, 0, 0]]), (None, 2));
    }

    #[test]
    fn three_of_five_voters_contradict_one_or_two() {
        assert_eq!(judged(&[[1, 1, 1, 2, 1]]), (Some(vec![3]), 0));
        assert_eq!(judged(&[[2, 1, 1, 1, 2]]), (Some(vec![0, 4]), 0));
        assert_eq!(judged(&[[2, 1, 1, 1, 1], [3, 3, 3, 3, 4]]), (Some(vec![0, 4]), 0));
        assert_eq!(judged(&[[1, 1, 2, 2, 3]]), (None, 0));
        assert_eq!(judged(&[[2, 2, 1, 1, 1], [3, 3, 3, 3, 4]]), (None, 0));
    }
}
