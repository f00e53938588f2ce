//! The replicas of a group that has ended. One that has missed the merge may have the last copy of its rows, if the taker
//! has lost its majority since.
//!
//! Invariant: such a replica is deleted only after other shards have served all its keys, and their replicas on this node
//! have caught up with that. So a node that has replicas of all shards has every key throughout a merge.
//!
//! What is absent: the list of ended groups (`group_ids`), and reviving one (`forced_recovery`).

use crate::core::RouterCore;
use crate::route::pending::Pending;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, KeyRange, Operation};
use futures_util::future::try_join_all;
use std::sync::Arc;
use tokio::sync::oneshot;

impl RouterCore {
    /// Ends the replicas of ended groups whose rows are not needed any more. The next look tries the others again.
    pub(super) fn end_replicas(self: &Arc<Self>) {
        let present = self.lanes.descriptors().into_iter().map(|shard| shard.group);
        for group in present.filter(|group| self.may_end(*group)) {
            if !self.ending.lock().insert(group) {
                continue;
            }
            let core = self.clone();
            self.spawn(async move {
                let is_replaced =
                    planted(Mutation::EndReplicasAtOnce) || core.is_replaced(group).await;
                // A recovery may have revived the group meanwhile.
                if is_replaced && core.may_end(group) {
                    core.lanes.tell(vec![(group, Event::GroupEnded)]);
                }
                core.ending.lock().remove(&group);
            });
        }
    }

    fn may_end(&self, group: GroupId) -> bool {
        self.cluster.has_ended(group) && !self.holds_handovers()
    }

    /// True if other shards have all keys of which the replica of `group` has rows.
    async fn is_replaced(self: &Arc<Self>, group: GroupId) -> bool {
        let (sender, described) = oneshot::channel();
        let tell = Box::new(move |copy| drop(sender.send(copy)));
        self.lanes.tell(vec![(group, Event::Describe(self.options.node, tell))]);
        let Ok(copy) = described.await else { return false };
        self.refresh();
        let parts = self.map.load().split(&copy.stored().range);
        // Only a leader that has these keys answers, and no lock holds it up.
        let read = |range: &KeyRange| {
            let read = Operation::Restoring { range: range.clone() };
            Pending::step(self.clone(), read, None, self.soon())
        };
        if try_join_all(parts.iter().map(read)).await.is_err() {
            return false;
        }
        let (map, present) = (self.map.load(), self.lanes.descriptors());
        parts.iter().flat_map(|part| map.split(part)).all(|part| {
            map.lookup(&part.start).map(|piece| &piece.descriptor).is_some_and(|owner| {
                let own = present.iter().find(|own| own.group == owner.group);
                owner.group != group
                    && own.is_none_or(|own| own.epoch.version >= owner.epoch.version)
            })
        })
    }
}
