//! The transport between nodes of one process: messages are passed without encoding.
//!
//! Delivery happens on the sender's thread. A reply from within [`Inbound::receive`] does not recurse: a
//! link that is already delivering queues the new messages, and the running delivery continues with them.
//!
//! Invariants:
//!
//! * Messages in one direction between two nodes stay in order.
//! * A queue holds at most `queue_bytes_max` bytes, or one larger message.
//! * [`LocalNetwork::cut`] drops the queued messages, reports a broken connection, and refuses all messages
//!   until [`LocalNetwork::heal`].
//!
//! What is absent: delay and duplication, which the simulator adds.

use super::{Inbound, PeerMessage, SendReport, Transport};
use flotilla_shard::{FRAMES_NEWEST, Format, NodeId};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Queue limit of a link, while another thread is delivering that link's messages.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Connects the nodes of one process. Clones share the network.
#[derive(Clone)]
pub struct LocalNetwork {
    shared: Arc<NetworkState>,
}

struct NetworkState {
    queue_bytes_max: usize,
    topology: RwLock<Topology>,
}

#[derive(Default)]
struct Topology {
    nodes: BTreeMap<NodeId, Member>,
    links: BTreeMap<(NodeId, NodeId), Arc<Link>>,
    cuts: BTreeSet<(NodeId, NodeId)>,
}

struct Member {
    inbound: Arc<dyn Inbound>,
    /// Added to the ids of this member's requests and subtracted in replies, so that a reply to an earlier
    /// run of the node matches no request.
    salt: u64,
}

/// One direction between two nodes.
#[derive(Default)]
struct Link {
    state: Mutex<LinkState>,
}

#[derive(Default)]
struct LinkState {
    queue: VecDeque<Vec<PeerMessage>>,
    queued_bytes: usize,
    delivering: bool,
}

impl Default for LocalNetwork {
    fn default() -> Self {
        LocalNetwork::new()
    }
}

impl LocalNetwork {
    /// Creates a network without nodes.
    pub fn new() -> LocalNetwork {
        LocalNetwork::with_queue_bytes_max(QUEUE_BYTES_MAX)
    }

    /// Creates a network whose links queue at most `queue_bytes_max` bytes each.
    pub fn with_queue_bytes_max(queue_bytes_max: usize) -> LocalNetwork {
        let topology = RwLock::default();
        LocalNetwork { shared: Arc::new(NetworkState { queue_bytes_max, topology }) }
    }

    /// Adds `node`, or replaces its earlier run, and returns its transport. All members are notified that
    /// they are connected.
    pub fn join(&self, node: NodeId, inbound: Arc<dyn Inbound>) -> Arc<LocalTransport> {
        self.leave(node);
        let salt = rand::random();
        let member = Member { inbound: inbound.clone(), salt };
        let others = {
            let mut topology = self.shared.topology.write();
            topology.nodes.insert(node, member);
            topology.reachable(node)
        };
        for (other, other_inbound) in others {
            other_inbound.connected(node);
            other_inbound.bulk_connected(node);
            inbound.connected(other);
            inbound.bulk_connected(other);
        }
        Arc::new(LocalTransport { node, salt, shared: self.shared.clone() })
    }

    /// Removes `node` and notifies the other members that it is disconnected.
    pub fn leave(&self, node: NodeId) {
        let others = {
            let mut topology = self.shared.topology.write();
            let others = topology.reachable(node);
            if topology.nodes.remove(&node).is_none() {
                return;
            }
            topology.links.retain(|(from, to), link| {
                let keep = *from != node && *to != node;
                if !keep {
                    link.clear();
                }
                keep
            });
            others
        };
        for (_, other) in others {
            other.disconnected(node);
        }
    }

    /// Disconnects two nodes until [`LocalNetwork::heal`].
    pub fn cut(&self, a: NodeId, b: NodeId) {
        let ends = {
            let mut topology = self.shared.topology.write();
            if !topology.cuts.insert(pair(a, b)) {
                return;
            }
            for link in [(a, b), (b, a)] {
                if let Some(link) = topology.links.get(&link) {
                    link.clear();
                }
            }
            topology.ends(a, b)
        };
        if let Some((a_inbound, b_inbound)) = ends {
            a_inbound.disconnected(b);
            b_inbound.disconnected(a);
        }
    }

    /// Reconnects two nodes after [`LocalNetwork::cut`].
    pub fn heal(&self, a: NodeId, b: NodeId) {
        let ends = {
            let mut topology = self.shared.topology.write();
            if !topology.cuts.remove(&pair(a, b)) {
                return;
            }
            topology.ends(a, b)
        };
        if let Some((a_inbound, b_inbound)) = ends {
            a_inbound.connected(b);
            a_inbound.bulk_connected(b);
            b_inbound.connected(a);
            b_inbound.bulk_connected(a);
        }
    }
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

impl Topology {
    fn is_open(&self, a: NodeId, b: NodeId) -> bool {
        a != b
            && self.nodes.contains_key(&a)
            && self.nodes.contains_key(&b)
            && !self.cuts.contains(&pair(a, b))
    }

    fn reachable(&self, node: NodeId) -> Vec<(NodeId, Arc<dyn Inbound>)> {
        let others = self.nodes.iter().filter(|(other, _)| self.is_open(node, **other));
        others.map(|(other, member)| (*other, member.inbound.clone())).collect()
    }

    fn ends(&self, a: NodeId, b: NodeId) -> Option<(Arc<dyn Inbound>, Arc<dyn Inbound>)> {
        Some((self.nodes.get(&a)?.inbound.clone(), self.nodes.get(&b)?.inbound.clone()))
    }
}

impl Link {
    fn clear(&self) {
        let mut state = self.state.lock();
        state.queue.clear();
        state.queued_bytes = 0;
    }
}

/// The transport of one node in a [`LocalNetwork`].
pub struct LocalTransport {
    node: NodeId,
    /// Identifies this run of the node. After a later run has joined, this transport refuses all messages.
    salt: u64,
    shared: Arc<NetworkState>,
}

impl LocalTransport {
    fn is_open(&self, topology: &Topology, to: NodeId) -> bool {
        topology.is_open(self.node, to) && topology.nodes[&self.node].salt == self.salt
    }

    /// The link to `to` and the salt of that node's current run, if messages can pass now.
    fn open_link(&self, to: NodeId) -> Option<(Arc<Link>, u64)> {
        let find = |topology: &Topology| {
            let link = topology.links.get(&(self.node, to))?.clone();
            Some((link, topology.nodes[&to].salt))
        };
        {
            let topology = self.shared.topology.read();
            if !self.is_open(&topology, to) {
                return None;
            }
            if let Some(found) = find(&topology) {
                return Some(found);
            }
        }
        let mut topology = self.shared.topology.write();
        if !self.is_open(&topology, to) {
            return None;
        }
        topology.links.entry((self.node, to)).or_default();
        find(&topology)
    }

    /// Delivers the queue of the link until it is empty, one batch at a time, without holding its lock.
    fn deliver(&self, to: NodeId, link: &Link) {
        loop {
            let batch = {
                let mut state = link.state.lock();
                match state.queue.pop_front() {
                    Some(batch) => {
                        let bytes: usize = batch.iter().map(PeerMessage::cost_bytes).sum();
                        state.queued_bytes -= bytes;
                        batch
                    }
                    None => {
                        state.delivering = false;
                        return;
                    }
                }
            };
            let inbound = {
                let topology = self.shared.topology.read();
                match topology.nodes.get(&to) {
                    Some(member) if self.is_open(&topology, to) => member.inbound.clone(),
                    _ => continue,
                }
            };
            inbound.receive(self.node, batch);
        }
    }
}

impl Transport for LocalTransport {
    fn send(&self, to: NodeId, messages: Vec<PeerMessage>) -> SendReport {
        let mut report = SendReport::default();
        let Some((link, their_salt)) = self.open_link(to) else {
            messages.iter().for_each(|message| report.refuse(message));
            return report;
        };
        let mut batch = messages;
        let start_delivery = {
            let mut state = link.state.lock();
            let mut bytes = state.queued_bytes;
            batch.retain_mut(|message| {
                let cost = message.cost_bytes();
                if bytes > 0 && bytes + cost > self.shared.queue_bytes_max {
                    report.refuse(message);
                    return false;
                }
                bytes += cost;
                match message {
                    PeerMessage::Request { id, .. } => *id = id.wrapping_add(self.salt),
                    PeerMessage::Reply { id, .. } => *id = id.wrapping_sub(their_salt),
                    _ => {}
                }
                true
            });
            if batch.is_empty() {
                return report;
            }
            state.queued_bytes = bytes;
            state.queue.push_back(batch);
            !std::mem::replace(&mut state.delivering, true)
        };
        if start_delivery {
            self.deliver(to, &link);
        }
        report
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.is_open(&self.shared.topology.read(), node)
    }

    /// All nodes of one process have the same release.
    fn reads(&self, node: NodeId) -> Option<Format> {
        self.is_connected(node).then_some(FRAMES_NEWEST)
    }

    /// All nodes of one process read the same clock.
    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        let topology = self.shared.topology.read();
        let others = topology.nodes.keys().filter(|node| self.is_open(&topology, **node));
        others.map(|node| (*node, 0)).collect()
    }
}
