//! Checks incoming snapshots against the open findings.
//!
//! A snapshot is checked at its last message, which also covers one that began before the finding. Its offer is checked only
//! if the shard is known to be disputed, which saves a transfer in vain.

use super::dispute::REFRESH_TIMEOUT;
use super::record;
use crate::core::RouterCore;
use crate::router::Router;
use crate::transport::PeerMessage;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::snapshot::AbortReason;
use flotilla_shard::{FORMAT_20, GroupId, META_GROUP, NodeId, SnapshotMessage};
use std::sync::Arc;

/// Returns `message` if the snapshot service may have it at once. Otherwise a task delivers it, or aborts its transfer.
pub(crate) fn screen_snapshot(
    core: &Arc<RouterCore>,
    from: NodeId,
    message: SnapshotMessage,
) -> Option<SnapshotMessage> {
    let group = match &message {
        _ if !core.cluster.has_format(FORMAT_20) => None,
        SnapshotMessage::Offer(offer) => {
            core.verify_status.dispute(offer.group).map(|_| offer.group)
        }
        SnapshotMessage::End { summary, .. } => {
            ShardMeta::decode(summary.meta.clone()).ok().map(|meta| meta.descriptor.group)
        }
        _ => None,
    };
    let Some(group) = group else { return Some(message) };
    if core.cluster.meta().is_none() {
        core.verify_status.copied.lock().insert(group);
        return Some(message);
    }
    let router = Router { core: core.clone() };
    core.spawn(async move {
        let (core, transfer) = (&router.core, message.transfer());
        if admits(&router, group, from).await {
            return core.lanes.receive_snapshots(from, vec![message]);
        }
        tracing::debug!(group = group.0, %from, "an open finding forbids a snapshot");
        let abort = |by_sender| SnapshotMessage::Abort {
            transfer,
            by_sender,
            reason: AbortReason::Cancelled,
        };
        core.lanes.receive_snapshots(from, vec![abort(true)]);
        // A sender that misses this repeats its offer.
        let _ = core.transport.send(from, vec![PeerMessage::Snapshot(abort(false))]);
    });
    None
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
