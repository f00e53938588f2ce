//! Rebuilds a replica that a majority contradicts, and waits until it has its new rows.

use super::pass::{Pass, PassError};
use super::record::{REPAIR_UNENDED, Repair};
use super::round::{self, REQUEST_TIMEOUT};
use super::wire::{VerifyRequest, ask};
use crate::cluster::handover::requests::pause;
use crate::core::RouterCore;
use crate::error::RouteError;
use flotilla_shard::ReplicaDescriptor;
use flotilla_shard::comparison::{SLICE_BYTES_MAX, SumId, SumState};
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the rows to be set aside, and then for the snapshot.
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);

/// How often the replica is asked whether it has its snapshot.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Rebuilds `voter`, which the majority of `pass` contradicts.
pub(super) async fn rebuild(
    core: &Arc<RouterCore>,
    pass: &Pass,
    voter: ReplicaDescriptor,
) -> Result<Repair, RouteError> {
    let not_rebuilt = |reason: String| Ok(Repair::NotRebuilt { reason });
    // A voter without sums may be in a rebuild itself. An operator's decision must not wait for a voter that is lost.
    if let Some(node) = pass.absent.first().filter(|_| pass.trusted.is_none()) {
        return not_rebuilt(format!("the replica on node {node} could not be compared"));
    }
    let Some(sum) = contradicted_sum(core, pass, voter).await? else {
        return not_rebuilt("a last comparison has not shown the difference again".to_owned());
    };
    let (group, conf_version) = (pass.group, pass.conf_version);
    let order =
        VerifyRequest::Rebuild { group, sum, conf_version, majority: pass.majority_nodes() };
    let repair = match ask(core, voter.node, &order, STEP_TIMEOUT).await {
        Ok(repair @ Repair::Rebuilt { .. }) => repair,
        Ok(refusal) => return Ok(refusal),
        Err(_) => return not_rebuilt(REPAIR_UNENDED.to_owned()),
    };
    let (report, until) =
        (VerifyRequest::Report { group, sum }, core.environment.now() + STEP_TIMEOUT);
    while core.environment.now() < until {
        match ask(core, voter.node, &report, REQUEST_TIMEOUT).await {
            Ok(SumState::Rebuilding) => pause(core, POLL_INTERVAL).await?,
            Ok(_) => return Ok(repair),
            Err(_) => break,
        }
    }
    not_rebuilt(REPAIR_UNENDED.to_owned())
}

/// A new sum of `voter` that the majority contradicts. The sums of the pass are too old for an order: the replica may
/// have got other rows since.
async fn contradicted_sum(
    core: &Arc<RouterCore>,
    pass: &Pass,
    voter: ReplicaDescriptor,
) -> Result<Option<SumId>, RouteError> {
    let Some(majority) = pass.majority() else { return Ok(None) };
    let is_absent = |voter: &ReplicaDescriptor| pass.absent.contains(&voter.node);
    for after in &pass.divided_after {
        let compared = round::compare(core, pass.group, (after, SLICE_BYTES_MAX), &is_absent);
        let round = match compared.await {
            Ok(round) => round,
            Err(PassError::Stopping(error)) => return Err(error),
            Err(_) => break,
        };
        let agreed = round.sum_of(majority[0]);
        if round.shard.descriptor.epoch.conf_version == pass.conf_version
            && round.sums.len() + pass.absent.len() == round.shard.members.voters.len()
            && majority.iter().all(|it| round.sum_of(*it) == agreed)
            && round.sum_of(voter) != agreed
        {
            return Ok(Some(SumId { replica: voter.replica, id: round.id, index: round.index }));
        }
    }
    Ok(None)
}
