//! Serves the requests of a comparison on the node of a replica.

use super::record::{self, Repair};
use super::wire::VerifyRequest;
use crate::cluster::forced_recovery::SetAsideOutcome;
use crate::cluster::handover::requests::pause;
use crate::cluster::rpc::{Responder, RpcHandler};
use crate::core::RouterCore;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::comparison::{ComparisonOrder, SumId, Tell};
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, NodeId, codec};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// How often the leader is checked before a rebuild.
const LEADER_POLL: Duration = Duration::from_millis(20);

/// The number of checks after which the leadership is offered to the next node of the majority.
const POLLS_PER_TRANSFER: usize = 50;

/// The most attempts to transfer the leadership.
const TRANSFERS_MAX: usize = 10;

/// The handler of [`Topic::Verify`](crate::cluster::rpc::Topic::Verify). Every router has one.
pub(crate) struct VerifyHandler(pub(crate) Weak<RouterCore>);

impl RpcHandler for VerifyHandler {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        let (Some(core), Ok(request)) = (self.0.upgrade(), codec::from_bytes(request)) else {
            return responder.send(None);
        };
        let (respond, serving) = (responder.defer(), core.clone());
        core.spawn(async move { respond(serve(&serving, request).await.unwrap_or_default()) });
    }
}

async fn serve(core: &Arc<RouterCore>, request: VerifyRequest) -> Option<Bytes> {
    Some(match request {
        VerifyRequest::Propose { group, slice } => {
            codec::to_bytes(&order(core, group, |it| ComparisonOrder::Propose(slice, it)).await?)
        }
        VerifyRequest::Report { group, sum } => {
            // The driver must learn of a snapshot before it counts this replica's sum.
            if core.verify_status.copied.lock().contains(&group) {
                record::update(&Router { core: core.clone() }, |_| {}).await.ok()?;
            }
            codec::to_bytes(&order(core, group, |it| ComparisonOrder::Report(sum, it)).await?)
        }
        VerifyRequest::Rebuild { group, sum, conf_version, majority } => {
            codec::to_bytes(&match rebuild(core, group, sum, conf_version, &majority).await {
                Ok(file) => Repair::Rebuilt { file },
                Err(reason) => Repair::NotRebuilt { reason },
            })
        }
        VerifyRequest::Learn { record } => {
            core.verify_status.learn(record);
            // The request lacks the evidence, so the node has to read the row.
            core.verify_status.is_current.store(false, Relaxed);
            return None;
        }
    })
}

/// Gives an order to the local replica of `group`. `None` if there is none that works.
async fn order<T: Send + 'static>(
    core: &RouterCore,
    group: GroupId,
    order: impl FnOnce(Tell<T>) -> ComparisonOrder,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    let tell: Tell<T> = Box::new(move |answer| drop(sender.send(answer)));
    core.lanes.tell(vec![(group, Event::Compare(Box::new(order(tell))))]);
    answer.await.ok()
}

/// Waits until a node of `majority` leads `group`, and transfers the leadership there if this node has it.
async fn follow_majority(
    core: &Arc<RouterCore>,
    group: GroupId,
    majority: &[NodeId],
) -> Result<(), String> {
    for to in majority.iter().cycle().take(TRANSFERS_MAX) {
        if core.lanes.leader(group) == Some(core.options.node) {
            core.lanes.tell(vec![(group, Event::Transfer(Some(*to)))]);
        }
        for _ in 0..POLLS_PER_TRANSFER {
            if core.lanes.leader(group).is_some_and(|leader| majority.contains(&leader)) {
                return Ok(());
            }
            pause(core, LEADER_POLL).await.map_err(|_| "its node is stopping".to_owned())?;
        }
    }
    Err("no replica of the majority leads the shard".to_owned())
}

/// Sets the rows of the local replica aside, and then gives them up. Returns their file, or why the replica keeps them.
async fn rebuild(
    core: &Arc<RouterCore>,
    group: GroupId,
    sum: SumId,
    conf_version: u64,
    majority: &[NodeId],
) -> Result<Option<String>, String> {
    const CHANGED: &str = "its rows or the shard's members have changed meanwhile";
    let not_set_aside = |reason: &str| format!("its rows cannot be set aside: {reason}");
    if core.lanes.lacks_space() {
        return Err(not_set_aside("its disk is nearly full"));
    }
    let writer = core.recovery.aside_writer.load_full();
    let writer = writer.ok_or_else(|| not_set_aside("its node has no folder for them"))?;
    // Clients should not read these rows while they are written aside.
    follow_majority(core, group, majority).await?;
    let pinned = order(core, group, |tell| ComparisonOrder::Pin { sum, conf_version, tell }).await;
    let (generation, rows) = pinned.flatten().ok_or(CHANGED)?;
    let file = match writer.write(rows).await {
        Ok(SetAsideOutcome::Written(file)) => Some(file),
        Ok(SetAsideOutcome::Empty) => None,
        Ok(SetAsideOutcome::Damaged) => return Err(not_set_aside("they are damaged")),
        Ok(SetAsideOutcome::Failed(reason)) => return Err(not_set_aside(&reason)),
        Err(_) => return Err(not_set_aside("the writer has stopped")),
    };
    // The snapshot comes from the leader, which may have changed meanwhile.
    follow_majority(core, group, majority).await?;
    let give_up = |tell| ComparisonOrder::Rebuild { generation, conf_version, tell };
    match order(core, group, give_up).await {
        Some(true) => Ok(file),
        _ => Err(CHANGED.to_owned()),
    }
}
