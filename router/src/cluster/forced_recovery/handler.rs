//! Serves the RPC requests of a forced recovery on a surviving node.
//!
//! Replicas describe themselves on their own threads, so the inventory response is deferred until
//! the last replica has done so.

use super::set_aside;
use super::wire::{NodeInventory, RecoveryRequest};
use crate::cluster::rpc::{Responder, RpcHandler};
use crate::core::RouterCore;
use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::forced_recovery::Survivor;
use flotilla_shard::{Descriptor, Members, NodeId, ReplicaNote, ShardReport};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

/// Collects the descriptions of the node's replicas. Sends the inventory when dropped, which is
/// after the last replica has described itself or was removed.
struct InventoryBuilder<F: FnOnce(Bytes)> {
    inventory: Mutex<NodeInventory>,
    respond: Mutex<Option<F>>,
}

impl<F: FnOnce(Bytes)> InventoryBuilder<F> {
    fn add(&self, survivor: Survivor) {
        self.inventory.lock().survivors.push(survivor);
    }
}

impl<F: FnOnce(Bytes)> Drop for InventoryBuilder<F> {
    fn drop(&mut self) {
        if let Some(respond) = self.respond.lock().take() {
            respond(self.inventory.lock().encode());
        }
    }
}

/// Encodes the response to an order: `+` if it was carried out, empty if not.
fn done(is_done: bool) -> Bytes {
    Bytes::from_static(if is_done { b"+" } else { b"" })
}

/// The handler of [`Topic::Recovery`](crate::cluster::rpc::Topic::Recovery). Every router has one.
pub(crate) struct RecoveryHandler(Weak<RouterCore>);

impl RecoveryHandler {
    pub(crate) fn new(core: &Arc<RouterCore>) -> RecoveryHandler {
        RecoveryHandler(Arc::downgrade(core))
    }
}

impl RpcHandler for RecoveryHandler {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        if let Some(core) = self.0.upgrade() {
            serve(&core, request, responder.defer());
        }
    }
}

fn serve(core: &RouterCore, request: Bytes, respond: impl FnOnce(Bytes) + Send + 'static) {
    let me = core.options.node;
    match RecoveryRequest::decode(request) {
        Ok(RecoveryRequest::Inventory { lost, prepares, with_handovers }) => {
            serve_inventory(core, lost, prepares, with_handovers, respond)
        }
        Ok(RecoveryRequest::GoOn { token, orders }) => {
            let order = |(group, order)| (group, Event::GoOnAlone(Box::new(order)));
            let events = orders.into_iter().map(order).collect();
            respond(done(core.recovery.if_latest(token, || core.lanes.tell(events))));
        }
        Ok(RecoveryRequest::Begin { token, notes }) => {
            let tell = |note: ReplicaNote| (note.group, Event::Note(me, note));
            let events = notes.into_iter().map(tell).collect();
            respond(done(core.recovery.if_latest(token, || core.lanes.tell(events))));
        }
        Ok(RecoveryRequest::Withdraw { token }) => respond(done(core.recovery.withdraw(token))),
        Ok(RecoveryRequest::Learn { groups, shards }) => {
            core.cluster.receive_groups(&groups);
            core.learn(shards);
            respond(done(true));
        }
        Ok(RecoveryRequest::SetAside { group, keys }) => {
            set_aside::serve_set_aside(core, group, keys, respond)
        }
        Ok(RecoveryRequest::ResumeHandovers { token }) => {
            core.recovery.resume_handovers(token);
            respond(done(true));
        }
        Err(_) => respond(Bytes::new()),
    }
}

fn serve_inventory(
    core: &RouterCore,
    lost: BTreeSet<NodeId>,
    prepares: bool,
    with_handovers: bool,
    respond: impl FnOnce(Bytes) + Send + 'static,
) {
    let (me, now) = (core.options.node, core.environment.now());
    let connected: Vec<NodeId> =
        lost.iter().copied().filter(|it| core.transport.is_connected(*it)).collect();
    // Do not prepare if a supposedly lost node is connected: the recovery will be refused.
    let prepares = prepares && connected.is_empty();
    let token = if prepares { core.environment.random() | 1 } else { 0 };
    // Only leaders report shards. For leaderless shards, fall back to the shard map, which has the
    // descriptors from the bootstrap.
    let mut reports = core.cluster.shards();
    for piece in core.map.load().pieces() {
        let descriptor = Descriptor::clone(&piece.descriptor);
        let members = Members::of_voters(descriptor.replicas.clone());
        let report = ShardReport { members, descriptor };
        reports.entry(report.descriptor.group).or_insert(report);
    }
    let inventory = NodeInventory {
        token,
        nodes: core.cluster.nodes().map(|list| (*list).clone()),
        stored: core.cluster.stored_version(),
        risen: core.cluster.risen(),
        connected,
        silent_ms: core.recovery.silence(&lost, now).as_millis() as u64,
        reports: reports.into_values().collect(),
        survivors: Vec::new(),
        next_group: with_handovers.then(|| core.cluster.group_list().next),
    };
    if prepares {
        core.recovery.prepare(token, lost, with_handovers, now);
    }
    let builder =
        InventoryBuilder { inventory: Mutex::new(inventory), respond: Mutex::new(Some(respond)) };
    let builder = Arc::new(builder);
    let groups = core.lanes.descriptors().into_iter().map(|shard| shard.group);
    let describe = |group| {
        let builder = builder.clone();
        let tell = Box::new(move |survivor| builder.add(survivor));
        (group, Event::Describe(me, tell))
    };
    core.lanes.tell(groups.map(describe).collect());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_to_orders_keep_their_bytes() {
        assert_eq!([done(true), done(false)], ["+", ""]);
    }
}
