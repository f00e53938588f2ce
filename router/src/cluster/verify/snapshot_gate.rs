//! Checks incoming snapshots against the open findings.
//!
//! A snapshot is checked at its last message, which also covers one that began before the finding. Its offer is checked only
//! if the shard is known to be disputed, which saves a transfer in vain.
//!
//! No message overtakes the `End` of its transfer. The answer to a later offer would make the sender take the `End` for
//! lost, and repeat it with the shard's record, which can be large. Offers may be overtaken, since a late answer reports
//! no less progress.

use super::dispute::REFRESH_TIMEOUT;
use super::record;
use crate::core::RouterCore;
use crate::router::Router;
use crate::transport::PeerMessage;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::snapshot::{AbortReason, TransferId};
use flotilla_shard::{FORMAT_20, GroupId, META_GROUP, NodeId, SnapshotMessage};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The transfers whose `End` is being checked.
#[derive(Default)]
pub(crate) struct SnapshotGate {
    /// The messages that have arrived behind each `End`. They wait for twice [`REFRESH_TIMEOUT`] at most.
    queues: Mutex<BTreeMap<(NodeId, TransferId), Vec<SnapshotMessage>>>,
}

/// Passes `message` to the snapshot service, at once or after a check. A failed check aborts its transfer.
pub(crate) fn screen_snapshot(core: &Arc<RouterCore>, from: NodeId, message: SnapshotMessage) {
    let key = (from, message.transfer());
    // A transfer in the other direction may have the same id.
    if message.is_from_sender()
        && let Some(queue) = core.snapshot_gate.queues.lock().get_mut(&key)
    {
        return queue.push(message);
    }
    let Some(group) = group_to_check(core, &message) else {
        return core.lanes.receive_snapshots(from, vec![message]);
    };
    if core.cluster.meta().is_none() {
        core.verify_status.copied.lock().insert(group);
        return core.lanes.receive_snapshots(from, vec![message]);
    }
    let has_queue =
        matches!(message, SnapshotMessage::End { .. }) && !planted(Mutation::OvertakeCheckedEnd);
    if has_queue {
        core.snapshot_gate.queues.lock().entry(key).or_default();
    }
    let router = Router { core: core.clone() };
    core.spawn(async move {
        let (core, is_admitted) = (&router.core, admits(&router, group, from).await);
        // The lock is held until the service has the messages, so that no later one gets there first.
        let mut queues = core.snapshot_gate.queues.lock();
        let queue = if has_queue { queues.remove(&key) } else { None };
        if is_admitted {
            let messages = std::iter::once(message).chain(queue.unwrap_or_default());
            return core.lanes.receive_snapshots(from, messages.collect());
        }
        let abort = |by_sender| SnapshotMessage::Abort {
            transfer: message.transfer(),
            by_sender,
            reason: AbortReason::Cancelled,
        };
        core.lanes.receive_snapshots(from, vec![abort(true)]);
        drop(queues);
        tracing::debug!(group = group.0, %from, "an open finding forbids a snapshot");
        // A sender that misses this repeats its offer.
        let _ = core.transport.send(from, vec![PeerMessage::Snapshot(abort(false))]);
    });
}

/// The group whose findings decide about `message`; `None` if it needs no check.
fn group_to_check(core: &RouterCore, message: &SnapshotMessage) -> Option<GroupId> {
    match message {
        _ if !core.cluster.has_format(FORMAT_20) => None,
        SnapshotMessage::Offer(offer) => {
            core.verify_status.dispute(offer.group).map(|_| offer.group)
        }
        SnapshotMessage::End { summary, .. } => {
            ShardMeta::decode(summary.meta.clone()).ok().map(|meta| meta.descriptor.group)
        }
        _ => None,
    }
}

/// True if this node may take a snapshot of `group` from the node `from`. Its replica then no longer counts as an original.
async fn admits(router: &Router, group: GroupId, from: NodeId) -> bool {
    let status = &router.core.verify_status;
    let is_read = record::update_row(router, REFRESH_TIMEOUT, |_| {}).await.is_ok();
    // The meta group may need this snapshot for its quorum, without which no finding could ever be decided.
    let is_exempt = !is_read && group == META_GROUP;
    match status.dispute(group) {
        Some(it) if it.forbids_snapshot(from, router.core.options.node) && !is_exempt => {
            return false;
        }
        None if is_read => return true,
        _ => {}
    }
    status.copied.lock().insert(group);
    if is_read {
        // This stores the mark before the rows arrive, so that a crash cannot lose it.
        router.read_disputes().await;
    }
    true
}
