//! A node's service for clients without data: which clients are admitted, which requests they may
//! send, and what they are told about the cluster.
//!
//! What is absent: their connections (`tcp/client_connection.rs`), and the client itself ([`crate::client`]).

use super::wire::handshake::HandshakeRefusal;
use super::wire::message::{ForwardedRequest, PeerMessage};
use crate::metadata::group_list;
use crate::metadata::machine_names;
use crate::metadata::node_list::NodeList;
use flotilla_shard::calls::procedure;
use flotilla_shard::{
    Budget, Format, GroupId, HandoverQuery, META_GROUP, Operation, ShardReport, Write,
};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Maximum number of shard reports in one message.
const REPORTS_MAX: usize = 256;

/// The node's interface for the connections of clients without data. Called on transport threads,
/// ten times a second per client, so implementations must not block.
pub trait ClientService: fmt::Debug + Send + Sync {
    /// Decides whether a client is served now. `is_certified` means that it has presented a node
    /// certificate of the cluster.
    ///
    /// # Errors
    ///
    /// The refusal. If the client is already connected, its connection is closed.
    fn admit(&self, is_certified: bool) -> Result<(), HandshakeRefusal>;

    /// The routing information that clients need to find their shards.
    fn layout(&self) -> Layout;

    /// The node's memory budget, in which unread replies count.
    fn budget(&self) -> &Budget;
}

/// The routing information that a node sends to its clients. Its parts are shared between all
/// clients.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The newest list of nodes.
    pub nodes: Option<Arc<NodeList>>,
    /// The groups that the node leads.
    pub led: Arc<BTreeMap<GroupId, ShardReport>>,
    /// The format to which the cluster is upgraded.
    pub risen: Format,
    /// True if a format upgrade is imminent.
    pub is_rising: bool,
}

impl Layout {
    /// The messages that update a client which has already received `sent`. The connection loses no
    /// messages, so nothing is sent twice.
    pub(super) fn news(&self, sent: &Layout) -> Vec<PeerMessage> {
        let mut messages = Vec::new();
        if let Some(list) = &self.nodes
            && sent.nodes.as_ref().is_none_or(|sent| sent.version < list.version)
        {
            messages.push(PeerMessage::Nodes(NodeList::clone(list)));
        }
        let mut has_changed = (self.risen, self.is_rising) != (sent.risen, sent.is_rising);
        if !Arc::ptr_eq(&self.led, &sent.led) {
            let new = self.led.iter().filter(|(group, it)| sent.led.get(group) != Some(it));
            let new: Vec<ShardReport> = new.map(|(_, report)| report.clone()).collect();
            messages.extend(new.chunks(REPORTS_MAX).map(|it| PeerMessage::Shards(it.to_vec())));
            has_changed |= !self.led.keys().eq(sent.led.keys());
        }
        if has_changed {
            let (risen, is_rising) = (self.risen, self.is_rising);
            let groups = self.led.keys().copied().collect();
            messages.push(PeerMessage::Leading { risen, is_rising, groups });
        }
        messages
    }
}

/// True if a client may send `request`: it reads or writes keys, or queries the state of shards.
/// The meta group holds the users and nodes, so a client may only read its list of ended groups, and use the names of state machines.
pub(super) fn is_for_clients(request: &ForwardedRequest) -> bool {
    match &request.operation {
        operation if request.group == META_GROUP && machine_names::includes(operation) => true,
        Operation::Get { key } if request.group == META_GROUP => *key == group_list::ROW,
        _ if request.group == META_GROUP => false,
        Operation::Handover(query) => matches!(query, HandoverQuery::State),
        // A procedure only reads and writes keys. Other calls carry scripts, and state their own rights.
        Operation::Write(Write::Call(call)) => procedure::parse(call).is_some(),
        Operation::Write(write) => !matches!(
            write,
            Write::Handover(_)
                | Write::Restore { .. }
                | Write::Reap { .. }
                | Write::Sweep { .. }
                | Write::Called(_)
        ),
        _ => true,
    }
}
