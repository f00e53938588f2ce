//! Deletes the replicas of groups that have ended. This needs care: a replica that missed the merge
//! may hold the last copy of its rows, if the destination shard has since lost its quorum.
//!
//! Invariant: a replica of an ended group is deleted only after other shards have served all its
//! keys, and their replicas on this node have caught up with that. So a node that has replicas of
//! all shards has every key throughout a merge.
//!
//! What is absent: the list of ended groups (`group_ids`), and reviving one (`forced_recovery`).

use super::requests;
use crate::core::RouterCore;
use crate::route::pending::Pending;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, KeyRange, Operation};
use futures_util::future::try_join_all;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Deletes the local replicas of ended groups whose rows are no longer needed. The remaining
/// replicas are retried at the next check.
pub(super) fn end_replicas(core: &Arc<RouterCore>) {
    let present = core.lanes.descriptors().into_iter().map(|shard| shard.group);
    for group in present.filter(|group| may_end(core, *group)) {
        if !core.handovers.cleaning_up.lock().insert(group) {
            continue;
        }
        let owned = core.clone();
        core.spawn(async move {
            let is_replaced =
                planted(Mutation::EndReplicasAtOnce) || is_replaced(&owned, group).await;
            // A recovery may have revived the group meanwhile.
            if is_replaced && may_end(&owned, group) {
                owned.lanes.tell(vec![(group, Event::GroupEnded)]);
            }
            owned.handovers.cleaning_up.lock().remove(&group);
        });
    }
}

fn may_end(core: &RouterCore, group: GroupId) -> bool {
    core.cluster.has_ended(group) && !core.holds_handovers()
}

/// True if other shards own all keys for which the local replica of `group` has rows.
async fn is_replaced(core: &Arc<RouterCore>, group: GroupId) -> bool {
    let (sender, described) = oneshot::channel();
    let tell = Box::new(move |copy| drop(sender.send(copy)));
    core.lanes.tell(vec![(group, Event::Describe(core.options.node, tell))]);
    let Ok(copy) = described.await else { return false };
    core.refresh();
    let parts = core.map.load().split(&copy.stored().range);
    // This read succeeds only on a leader that owns the keys, and locks do not block it.
    let read = |range: &KeyRange| {
        let read = Operation::Restoring { range: range.clone() };
        Pending::step(core.clone(), read, None, requests::step_deadline(core))
    };
    if try_join_all(parts.iter().map(read)).await.is_err() {
        return false;
    }
    let (map, present) = (core.map.load(), core.lanes.descriptors());
    parts.iter().flat_map(|part| map.split(part)).all(|part| {
        map.lookup_bound(&part.start).map(|piece| &piece.descriptor).is_some_and(|owner| {
            let own = present.iter().find(|own| own.group == owner.group);
            owner.group != group && own.is_none_or(|own| own.epoch.version >= owner.epoch.version)
        })
    })
}
