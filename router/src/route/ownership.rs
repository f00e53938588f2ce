//! Queries about which shard owns which keys, answered from this node's map and cluster view.
//!
//! During a split or a merge, some keys have left one shard and have not yet arrived in the other. Such keys are
//! *unowned*. They are *stranded* if the map has stopped changing, which means that the handover is stuck.

use crate::error::RouteError;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{Descriptor, GroupId, KeyRange, META_GROUP, Members, Operation, ShardReport};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Unowned keys count as stranded when the map has not changed for this long. A running handover changes it more often.
const STRANDED_AFTER: Duration = Duration::from_secs(3);

impl Router {
    /// The shards that this node knows of.
    pub fn known_shards(&self) -> Vec<ShardReport> {
        let core = &self.core;
        core.refresh();
        let mut shards = core.cluster.shards();
        let map = self.map();
        for descriptor in map.pieces().iter().map(|piece| Descriptor::clone(&piece.descriptor)) {
            if shards.get(&descriptor.group).is_none_or(|it| it.descriptor.epoch < descriptor.epoch)
            {
                let members = Members::of_voters(descriptor.replicas.clone());
                shards.insert(descriptor.group, ShardReport { descriptor, members });
            }
        }
        shards.retain(|group, _| *group != META_GROUP && !core.cluster.has_ended(*group));
        shards.into_values().collect()
    }

    /// The key ranges that have left one shard, and that no other shard has reported as part of its
    /// range.
    pub fn unowned_keys(&self) -> Vec<KeyRange> {
        let known = self.known_shards().into_iter().map(|shard| shard.descriptor);
        let mut versions: BTreeMap<GroupId, u64> = BTreeMap::new();
        for shard in known.chain(self.core.lanes.descriptors()) {
            self.core.learn(vec![shard.clone()]);
            let version = versions.entry(shard.group).or_default();
            *version = shard.epoch.version.max(*version);
        }
        let is_outdated = |it: &Descriptor| {
            versions.get(&it.group).is_none_or(|version| it.epoch.version < *version)
        };
        let map = self.map();
        let unowned = map.pieces().iter().filter(|piece| is_outdated(&piece.descriptor));
        unowned.map(|piece| piece.range.clone()).collect()
    }

    /// Like [`Router::unowned_keys`], but without the keys of a handover that is still making
    /// progress.
    pub fn stranded_keys(&self) -> Vec<KeyRange> {
        let (unowned, core) = (self.unowned_keys(), &self.core);
        let is_still = core.environment.now() >= *core.map_changed_at.lock() + STRANDED_AFTER;
        if is_still { unowned } else { Vec::new() }
    }

    /// The shard that has `key`, according to its leader.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the shard cannot be reached.
    pub async fn shard_of(&self, key: &Bytes, deadline: Instant) -> Result<Descriptor, RouteError> {
        // This read succeeds only if the map has the shard's current range.
        self.start(Operation::Restoring { range: KeyRange::only(key) }, deadline).await?;
        let shard = self.map().lookup_bound(key).map(|piece| Descriptor::clone(&piece.descriptor));
        Ok(shard.expect("a key that was routed stays in the map"))
    }
}
