//! Serves the requests of a comparison on the node of a replica.

use super::record::Repair;
use super::wire::VerifyRequest;
use crate::cluster::forced_recovery::SetAsideOutcome;
use crate::cluster::rpc::{Responder, RpcHandler};
use crate::core::RouterCore;
use bytes::Bytes;
use flotilla_shard::comparison::{ComparisonOrder, SumId, Tell};
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, codec};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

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
            codec::to_bytes(&order(core, group, |it| ComparisonOrder::Report(sum, it)).await?)
        }
        VerifyRequest::Rebuild { group, sum, conf_version } => {
            codec::to_bytes(&match rebuild(core, group, sum, conf_version).await {
                Ok(file) => Repair::Rebuilt { file },
                Err(reason) => Repair::NotRebuilt { reason },
            })
        }
        VerifyRequest::Learn { record } => {
            core.verify_status.learn(record);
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

/// Sets the rows of the local replica aside, and then gives them up. Returns their file, or why the replica keeps them.
async fn rebuild(
    core: &RouterCore,
    group: GroupId,
    sum: SumId,
    conf_version: u64,
) -> Result<Option<String>, String> {
    const CHANGED: &str = "its rows or the shard's members have changed meanwhile";
    let not_set_aside = |reason: &str| format!("its rows cannot be set aside: {reason}");
    if core.lanes.lacks_space() {
        return Err(not_set_aside("its disk is nearly full"));
    }
    let writer = core.recovery.aside_writer.load_full();
    let writer = writer.ok_or_else(|| not_set_aside("its node has no folder for them"))?;
    let pinned = order(core, group, |tell| ComparisonOrder::Pin { sum, conf_version, tell }).await;
    let (generation, rows) = pinned.flatten().ok_or(CHANGED)?;
    let file = match writer.write(rows).await {
        Ok(SetAsideOutcome::Written(file)) => Some(file),
        Ok(SetAsideOutcome::Empty) => None,
        Ok(SetAsideOutcome::Damaged) => return Err(not_set_aside("they are damaged")),
        Ok(SetAsideOutcome::Failed(reason)) => return Err(not_set_aside(&reason)),
        Err(_) => return Err(not_set_aside("the writer has stopped")),
    };
    let give_up = |tell| ComparisonOrder::Rebuild { generation, conf_version, tell };
    match order(core, group, give_up).await {
        Some(true) => Ok(file),
        _ => Err(CHANGED.to_owned()),
    }
}
