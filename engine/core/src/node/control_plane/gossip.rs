//! Sends the other nodes the node list, the user list and reports of the shards that this node
//! leads, and tracks what each peer was sent.
//!
//! Everything is sent once after each connection and after each change, and again after a while, since
//! messages may be lost. While nothing changes, the work does not grow with the number of shards.
//!
//! Nodes without a replica of a shard learn of its new leader only from these reports, and their
//! clients wait until then. So shard changes are sent at once, by a task that never waits for the
//! meta group.

use super::node_list::NodeChanges;
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::cluster::users::UserList;
use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_shard::{Epoch, FORMAT_10, GroupId, Lanes, NodeId, ShardReport};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this time the lists and some of the shard reports are sent again.
const REPEATED_AFTER: Duration = Duration::from_secs(30);

/// Maximum number of shard reports per periodic resend. The resends rotate through all shards.
const REPEATED_MAX: usize = 1024;

/// Maximum number of shard reports in one message.
const REPORTS_MAX: usize = 256;

/// The pause after sending a change, which batches changes: each check visits all shards, and
/// thousands may change within seconds.
const REST: Duration = Duration::from_millis(20);

/// The state of the gossip that was sent to one peer.
struct SentToPeer {
    since: Instant,
    list_version: u64,
    /// The version of the user list that was last sent; `None`: none yet.
    users_version: Option<u64>,
    /// The shards whose reports still have to be sent to this peer.
    unsent: BTreeSet<GroupId>,
    /// The shard at which the next periodic resend begins.
    repeats_from: Bound<GroupId>,
}

/// Tracks which lists and shard reports each peer was sent.
#[derive(Default)]
pub(super) struct Gossip {
    nodes: BTreeMap<NodeId, SentToPeer>,
    /// The shards that this node leads, with their epochs.
    led: BTreeMap<GroupId, Epoch>,
    /// The value of [`Lanes::changes`] when `led` was last updated.
    changes: u64,
    /// This node's address, while it differs from the one in the node list.
    pub(super) new_address: Option<String>,
}

/// Sends each change of the shards on this node when it happens. Never returns.
pub(super) async fn spread_changes(gossip: Arc<Mutex<Gossip>>, changes: NodeChanges, lanes: Lanes) {
    loop {
        let seen = lanes.changes();
        gossip.lock().spread(&changes, &lanes);
        tokio::time::sleep(REST).await;
        lanes.changed(seen).await;
    }
}

impl Gossip {
    /// Sends each connected node the node list, user list and shard reports that it does not have
    /// yet.
    pub(super) fn spread(&mut self, changes: &NodeChanges, lanes: &Lanes) {
        let (cluster, transport) = (changes.router.cluster(), &changes.transport);
        cluster.receive_shards(self.look(lanes));
        let (list, users) = (changes.known(), cluster.users().list());
        for node in changes.others.get() {
            if !transport.is_connected(node) || transport.reads(node) < Some(FORMAT_10) {
                // Earlier messages may be lost: send everything again after the node reconnects.
                self.nodes.remove(&node);
                continue;
            }
            let mut messages = self.messages(node, &list, users.as_deref(), lanes);
            if !messages.is_empty() {
                // Peers need the new address to connect; until they do, no reply reaches this node.
                messages.extend(self.new_address.clone().map(PeerMessage::Address));
                // Ignore errors: lost messages are resent periodically.
                let _ = transport.send(node, messages);
            }
        }
    }

    /// Refreshes the set of shards that this node leads. Returns the reports of the shards that are
    /// new in the set or have changed.
    fn look(&mut self, lanes: &Lanes) -> Vec<ShardReport> {
        let changes = lanes.changes();
        if std::mem::replace(&mut self.changes, changes) == changes {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.led, lanes.led());
        let new = self.led.iter().filter(|(group, epoch)| before.get(group) != Some(epoch));
        let new: BTreeSet<GroupId> = new.map(|(group, _)| *group).collect();
        self.nodes.values_mut().for_each(|sent| sent.unsent.extend(&new));
        self.reports(lanes, new)
    }

    /// The reports of `groups`. A group that is no longer led here is removed from `led`, so that
    /// it counts as new if it is led here again.
    fn reports(&mut self, lanes: &Lanes, groups: BTreeSet<GroupId>) -> Vec<ShardReport> {
        let mut reports = Vec::with_capacity(groups.len());
        for group in groups {
            match lanes.report(group) {
                Some(report) => reports.push(report),
                None => drop(self.led.remove(&group)),
            }
        }
        reports
    }

    /// The messages that bring `node` up to date; none if it is.
    fn messages(
        &mut self,
        node: NodeId,
        list: &NodeList,
        users: Option<&UserList>,
        lanes: &Lanes,
    ) -> Vec<PeerMessage> {
        let sent = self.nodes.entry(node).or_insert_with(|| SentToPeer {
            since: Instant::now(),
            list_version: 0,
            users_version: None,
            unsent: self.led.keys().copied().collect(),
            repeats_from: Bound::Unbounded,
        });
        if sent.since.elapsed() >= REPEATED_AFTER {
            (sent.since, sent.list_version, sent.users_version) = (Instant::now(), 0, None);
            let mut next = self.led.range((sent.repeats_from, Bound::Unbounded)).map(|it| *it.0);
            sent.unsent.extend(next.by_ref().take(REPEATED_MAX));
            sent.repeats_from = next.next().map_or(Bound::Unbounded, Bound::Included);
        }
        let mut messages = Vec::new();
        if sent.list_version < list.version {
            sent.list_version = list.version;
            messages.push(PeerMessage::Nodes(list.clone()));
        }
        if let Some(users) = users.filter(|users| sent.users_version < Some(users.version)) {
            sent.users_version = Some(users.version);
            messages.push(PeerMessage::Users(users.clone()));
        }
        let unsent = std::mem::take(&mut sent.unsent);
        for part in self.reports(lanes, unsent).chunks(REPORTS_MAX) {
            messages.push(PeerMessage::Shards(part.to_vec()));
        }
        messages
    }
}
