//! Dispatches everything that the transport receives from other nodes.
//!
//! Raft messages and forwarded requests go to the local shards, replies to the table of forwarded requests, metadata to the
//! cluster view, and RPCs to their handlers. The events of connections go to all parts that wait for a peer.

use crate::cluster::rpc;
use crate::cluster::verify::screen_snapshot;
use crate::core::{Removal, RouterCore};
use crate::metadata::user_list::UserList;
use crate::transport::{Inbound, PeerMessage};
use flotilla_shard::effects::Event;
use flotilla_shard::{
    Answer, Budget, Changes, NodeId, Operation, Part, Permit, Refusal, Reply, Request,
    charge_response, codec,
};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Upper limit for the timeout of a request from another node.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Memory charged for a request from another node, in addition to its keys and values.
const FORWARD_OVERHEAD_BYTES: u64 = 256;

/// The receiver that the router gives to the transport. Does nothing once the router is dropped.
pub(crate) struct RouterInbound {
    core: Weak<RouterCore>,
}

impl RouterInbound {
    pub(crate) fn new(core: Weak<RouterCore>) -> RouterInbound {
        RouterInbound { core }
    }
}

impl Inbound for RouterInbound {
    fn receive(&self, from: NodeId, messages: Vec<PeerMessage>) {
        let Some(core) = self.core.upgrade().filter(|core| core.listens_to(from)) else { return };
        let closed = core.closed.load(Ordering::Acquire);
        let (now, survey) = (core.environment.now(), core.cluster.survey());
        let answers = core.budget.account(Part::Reads);
        let mut raft = Vec::new();
        let mut snapshots = Vec::new();
        let mut heartbeats = Vec::new();
        let mut requests = Vec::new();
        let mut replies = Vec::new();
        let mut events = Vec::new();
        for message in messages {
            match message {
                PeerMessage::Raft(message) => raft.push(message),
                PeerMessage::Snapshot(message) => snapshots.push(message),
                PeerMessage::LaneHeartbeat(heartbeat) => heartbeats.push(heartbeat),
                PeerMessage::Formats(report) => drop(core.reports.lock().insert(from, report)),
                PeerMessage::Note(note) => events.push((note.group, Event::Note(from, note))),
                PeerMessage::Nodes(list) => core.cluster.receive_nodes(list),
                PeerMessage::Shards(reports) => {
                    core.learn(reports.iter().map(|report| report.descriptor.clone()).collect());
                    core.hints.learn_all(reports.iter().map(|it| it.descriptor.group), from);
                    core.cluster.receive_leader(from, &reports);
                    core.cluster.receive_shards(reports);
                }
                PeerMessage::Placements(placements) => {
                    let events = placements.into_iter().map(|it| (it.group, Event::Place(it)));
                    core.lanes.tell(events.collect());
                }
                PeerMessage::Figures { node, shards } => survey.receive(from, node, &shards),
                PeerMessage::Orders(orders) => survey.receive_orders(orders),
                PeerMessage::Leading { .. } => {} // Clients take it before their routers.
                PeerMessage::Users(list) => core.cluster.users().receive(list),
                PeerMessage::Address(address) => core.cluster.receive_address(from, address),
                PeerMessage::Question { .. }
                | PeerMessage::Answer { .. }
                | PeerMessage::CursorLookup { .. }
                | PeerMessage::CursorPosition { .. } => {
                    rpc::receive(&core, from, message, &mut replies)
                }
                PeerMessage::Reply { id, result } => {
                    let result = result.map(|answer| charge_response(detached(answer), &answers));
                    core.forwards.complete(from, id, result);
                }
                PeerMessage::Request { id, .. } if closed => {
                    replies.push(PeerMessage::Reply { id, result: Err(Refusal::Shutdown) });
                }
                PeerMessage::Request { id, body } => {
                    let Some(permit) = room_for(&core.budget, &body.operation) else {
                        let retry_after = core.options.busy_retry_after;
                        let result = Err(Refusal::Busy { retry_after });
                        replies.push(PeerMessage::Reply { id, result });
                        continue;
                    };
                    core.metrics.served_forwards.inc();
                    requests.push(Request {
                        group: body.group,
                        epoch: body.epoch,
                        operation: body.operation,
                        consistency: body.consistency,
                        origin: body.origin,
                        deadline: now + body.timeout.min(TIMEOUT_MAX),
                        entered: now,
                        sent: now,
                        permit,
                        reply: Reply::Peer { node: from, id },
                    });
                }
            }
        }
        if !heartbeats.is_empty() {
            core.lanes.receive_heartbeats(from, heartbeats);
        }
        if !raft.is_empty() {
            core.lanes.deliver(from, raft);
        }
        if !events.is_empty() {
            core.lanes.tell(events);
        }
        for message in snapshots {
            screen_snapshot(&core, from, message);
        }
        if !requests.is_empty() {
            core.lanes.submit_all(requests);
        }
        if !replies.is_empty() {
            // If these replies are lost, the requests end at their senders' deadlines.
            let _ = core.transport.send(from, replies);
        }
    }

    fn connected(&self, node: NodeId) {
        let Some(core) = self.core.upgrade() else { return };
        core.was_connected.store(true, Ordering::Relaxed);
        // Send the user list: the node may be waiting for it before it serves clients.
        if let Some(list) = core.cluster.users().list() {
            let _ = core.transport.send(node, vec![PeerMessage::Users(UserList::clone(&list))]);
        }
    }

    fn disconnected(&self, node: NodeId) {
        let Some(core) = self.core.upgrade() else { return };
        core.recovery.note_disconnected(node, core.environment.now());
        core.hints.forget_node(node);
        core.forwards.lose_node(node);
        core.rpc.lose_node(node);
        core.lanes.unreachable(node);
    }

    fn panicked(&self, what: &str) {
        let Some(core) = self.core.upgrade() else { return };
        core.lanes.halt(&format!("{what} panicked"));
    }

    fn is_old_copy(&self, reason: &str) {
        let Some(core) = self.core.upgrade() else { return };
        core.lanes.mark_old_copy(reason);
    }

    fn is_outranked(&self, reason: &str) {
        let Some(core) = self.core.upgrade() else { return };
        core.lanes.halt(reason);
    }

    fn has_left(&self, reason: &str) {
        let Some(core) = self.core.upgrade() else { return };
        let was_connected = core.was_connected.load(Ordering::Relaxed);
        core.removal.get_or_init(|| match was_connected {
            true => Removal::Now,
            false => Removal::BeforeStart,
        });
        // A removed node can serve nothing, so fail its clients' requests immediately.
        core.lanes.halt(reason);
        core.close();
    }

    fn bulk_connected(&self, node: NodeId) {
        let Some(core) = self.core.upgrade() else { return };
        core.lanes.snapshots_connected(node);
    }
}

/// Reserves memory for a forwarded request. The forwarding node has already admitted the request,
/// and retries it if there is no memory here.
fn room_for(budget: &Budget, operation: &Operation) -> Option<Permit> {
    let bytes = operation.payload_bytes() + FORWARD_OVERHEAD_BYTES;
    match operation.passes_admission() {
        true => Some(budget.carry_on(None, bytes)),
        false => budget.acquire_forwarded(bytes),
    }
}

/// Copies rows and changes out of their frame. A caller that keeps only the keys of a scan would otherwise keep all values.
fn detached(mut answer: Answer) -> Answer {
    match &mut answer {
        Answer::Page { rows, .. } => {
            rows.iter_mut().flat_map(|(key, it)| [key, &mut it.value]).for_each(codec::detach);
        }
        Answer::Changes(Changes::Next { changes, .. }) => {
            changes.iter_mut().for_each(|change| change.what.detach());
        }
        _ => {}
    }
    answer
}
