//! The order to create a replica arrives again after the replica was removed.

use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{
    Descriptor, Epoch, GroupId, KeyRange, Lifecycle, NodeId, ReplicaDescriptor, ReplicaId,
    ReplicaNews, ReplicaNote,
};

use crate::sim::judges::{Rule, Violation};

/// A removed replica must not be created again: it would have forgotten its votes and
/// acknowledgements.
///
/// # Errors
///
/// If the replica is created again.
pub fn finds_its_replica_ended() -> Result<(), Violation> {
    let (group, replica) = (GroupId(3), ReplicaId(4));
    let replicas = vec![ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) }];
    let shard = Descriptor { group, range: KeyRange::whole(), epoch: Epoch::FIRST, replicas };
    let meta = ShardMeta::new(shard).encode();
    let order = ReplicaNote { group, replica, news: ReplicaNews::Birth { meta } };
    let mut lifecycle = Lifecycle::default();
    assert!(lifecycle.noted(order.clone()).is_some(), "it is born");
    lifecycle.removed(group, replica);
    lifecycle.journal_done(group);
    lifecycle.store_done(group);
    match lifecycle.noted(order) {
        None => Ok(()),
        Some(_) => Err(Violation::new(Rule::OneLife, "replica 4 begins again after its end")),
    }
}
