//! One round of a comparison: the leader proposes an entry, and the voters report their sums for it.

use super::wire::{VerifyRequest, ask};
use crate::cluster::handover::requests::{known_descriptor, pause};
use crate::cluster::rpc::RpcError;
use crate::core::RouterCore;
use crate::error::RouteError;
use bytes::Bytes;
use flotilla_shard::command::Slice;
use flotilla_shard::comparison::{Proposal, RowsSum, SumId, SumState};
use flotilla_shard::raft::Index;
use flotilla_shard::{GroupId, NodeId, ReplicaDescriptor, ShardReport, pages};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// How long a round waits for a leader, and then for each sum.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The timeout of one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The first and the longest pause between two requests for a sum, or to find a leader.
const PAUSES: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(100)];

/// The most entries for one slice, if voters miss them.
const ATTEMPTS_MAX: usize = 4;

/// Why a shard could not be compared.
pub(super) enum PassError {
    /// This node is stopping.
    Stopping(RouteError),
    /// No leader has accepted an entry in time.
    NoLeader,
    /// The shard has other members than when the pass began.
    MembersChanged,
    /// The shard has no keys, or has ended.
    NoKeys,
    /// The shard has one voter.
    Single,
}

impl From<RouteError> for PassError {
    fn from(error: RouteError) -> PassError {
        PassError::Stopping(error)
    }
}

/// An entry, and the sums for it.
pub(super) struct Round {
    pub(super) id: u64,
    pub(super) index: Index,
    /// The node that has proposed the entry.
    pub(super) leader: NodeId,
    /// The shard as its leader saw it when it proposed the entry.
    pub(super) shard: ShardReport,
    pub(super) rows_estimate: u64,
    /// The voters that have a sum.
    pub(super) sums: Vec<(ReplicaDescriptor, RowsSum)>,
}

impl Round {
    pub(super) fn sum_of(&self, voter: ReplicaDescriptor) -> Option<&RowsSum> {
        self.sums.iter().find(|(it, _)| *it == voter).map(|(_, sum)| sum)
    }

    pub(super) fn differs(&self) -> bool {
        self.sums.windows(2).any(|pair| pair[0].1 != pair[1].1)
    }

    /// The largest value that any voter has for a field of its sum.
    pub(super) fn most(&self, field: impl Fn(&RowsSum) -> u64) -> u64 {
        self.sums.iter().map(|(_, sum)| field(sum)).max().unwrap_or(0)
    }

    /// The keys at which the slices of the voters end, in ascending order.
    pub(super) fn ends(&self) -> Vec<Bytes> {
        let mut ends: Vec<Bytes> = self.sums.iter().filter_map(|it| it.1.last.clone()).collect();
        ends.sort_by(|one, other| pages::order(one, other));
        ends
    }

    /// The key through which all voters have summed their rows; `None` if none of them has more.
    pub(super) fn next(&self) -> Option<Bytes> {
        let unfinished = self.sums.iter().filter(|(_, sum)| !sum.is_end);
        let ends = unfinished.filter_map(|(_, sum)| sum.last.clone());
        ends.min_by(|one, other| pages::order(one, other))
    }
}

/// Has the slice after `after` summed by all voters that are not `skipped`.
pub(super) async fn compare(
    core: &Arc<RouterCore>,
    group: GroupId,
    (after, bytes_max): (&Option<Bytes>, u32),
    skipped: &(dyn Fn(&ReplicaDescriptor) -> bool + Sync),
) -> Result<Round, PassError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut round = propose(core, group, after, bytes_max).await?;
        let mut voters = round.shard.members.voters.clone();
        voters.retain(|voter| !skipped(voter));
        let (id, index) = (round.id, round.index);
        let fetches: Vec<_> = voters.iter().map(|it| fetch(core, group, *it, id, index)).collect();
        let mut is_missed = false;
        for (voter, state) in voters.iter().zip(join_all(fetches).await) {
            match state? {
                Some(SumState::Summed(sum)) => round.sums.push((*voter, sum)),
                state => is_missed |= state == Some(SumState::Missed),
            }
        }
        if !is_missed || attempts == ATTEMPTS_MAX {
            return Ok(round);
        }
        pause(core, PAUSES[1]).await?;
    }
}

/// Finds the leader, and has it propose an entry. Each request has its own id, so no id is in the log twice.
async fn propose(
    core: &Arc<RouterCore>,
    group: GroupId,
    after: &Option<Bytes>,
    bytes_max: u32,
) -> Result<Round, PassError> {
    let until = core.environment.now() + WAIT_MAX;
    let (mut hint, mut wait, mut turn) = (core.known_leader(group), PAUSES[0], 0);
    while !core.cluster.has_ended(group) {
        let voters = known_descriptor(core, group).map(|it| it.replicas).unwrap_or_default();
        turn += 1;
        let in_turn = voters.get(turn % voters.len().max(1)).map(|voter| voter.node);
        let node = hint.take().or(in_turn).unwrap_or(core.options.node);
        let id = core.environment.random();
        let slice = Slice { id, after: after.clone(), bytes_max };
        match ask(core, node, &VerifyRequest::Propose { group, slice }, REQUEST_TIMEOUT).await {
            Ok(Proposal::Accepted { index: Some(index), shard, rows_estimate }) => {
                return Ok(Round {
                    id,
                    index,
                    leader: node,
                    shard,
                    rows_estimate,
                    sums: Vec::new(),
                });
            }
            Ok(Proposal::Accepted { shard, .. }) if shard.descriptor.range.is_empty() => break,
            Ok(Proposal::Accepted { .. }) => return Err(PassError::Single),
            Ok(Proposal::Refused { leader }) => hint = leader,
            Err(_) => {}
        }
        if known_descriptor(core, group).is_some_and(|it| it.range.is_empty())
            && core.cluster.abandoned_shards(|node| core.reaches(node)).contains(&group)
        {
            break;
        }
        if core.environment.now() >= until {
            return Err(PassError::NoLeader);
        }
        pause(core, wait).await?;
        wait = PAUSES[1].min(wait * 2);
    }
    Err(PassError::NoKeys)
}

/// Waits for the sum of `voter`. `None` if it has not answered.
async fn fetch(
    core: &Arc<RouterCore>,
    group: GroupId,
    voter: ReplicaDescriptor,
    id: u64,
    index: Index,
) -> Result<Option<SumState>, RouteError> {
    let request = VerifyRequest::Report { group, sum: SumId { replica: voter.replica, id, index } };
    let (until, mut wait) = (core.environment.now() + WAIT_MAX, PAUSES[0]);
    while core.environment.now() < until {
        pause(core, wait).await?;
        wait = PAUSES[1].min(wait * 2);
        match ask(core, voter.node, &request, REQUEST_TIMEOUT).await {
            Ok(SumState::Pending | SumState::Rebuilding) | Err(RpcError::Late) => {}
            Ok(state) => return Ok(Some(state)),
            // The replica may just have been removed, which the next entry shows.
            Err(RpcError::Unserved) => return Ok(Some(SumState::Missed)),
            Err(RpcError::Unconnected | RpcError::EarlierRelease) => break,
        }
    }
    Ok(None)
}
