//! This node's cached view of the cluster: the newest lists of nodes and users, and the members of
//! all shards.
//!
//! Invariant: only newer values replace older ones, so late and repeated messages do no harm.

use super::abandoned::abandoned_shards;
use super::load_stats::StatsTable;
use super::node_list::NodeList;
use crate::metadata::group_list::GroupList;
use crate::metadata::user_list::Users;
use arc_swap::ArcSwapOption;
use flotilla_shard::{Descriptor, Epoch, Format, GroupId, NodeId, ReplicaId, ShardReport};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};

/// Why a feature that needs a newer data format cannot be used yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatMissing {
    /// The format upgrade is about to complete, or this node is about to be notified of its
    /// completion. Wait and retry.
    Imminent,
    /// The upgrade waits for a node, an operator or a delay. Refuse with `until_upgraded!`.
    UntilUpgrade,
}

/// The nodes and shards of the cluster, as known to this node.
#[derive(Debug, Default)]
pub struct ClusterView {
    nodes: ArcSwapOption<NodeList>,
    /// The version of the node list in the data directory.
    stored: AtomicU64,
    risen: AtomicU8,
    is_rising: AtomicBool,
    shards: Mutex<BTreeMap<GroupId, ShardReport>>,
    /// The node that last reported each shard. Only leaders send reports.
    leaders: Mutex<BTreeMap<GroupId, NodeId>>,
    /// Groups that have ended. Late reports of them are dropped.
    groups: Mutex<GroupList>,
    /// Addresses that nodes have reported themselves, because the list has older ones.
    addresses: Mutex<BTreeMap<NodeId, String>>,
    /// The newest descriptor of the meta group.
    meta: ArcSwapOption<Descriptor>,
    users: Arc<Users>,
    survey: StatsTable,
    /// Grows whenever `shards` or `leaders` change.
    changes: AtomicU64,
}

impl ClusterView {
    /// The newest node list; `None` before the first.
    pub fn nodes(&self) -> Option<Arc<NodeList>> {
        self.nodes.load_full()
    }

    /// Stores a node list, unless a newer one is known.
    pub fn receive_nodes(&self, list: NodeList) {
        let list = Arc::new(list);
        self.nodes.rcu(|known| match known {
            Some(known) if known.version >= list.version => Some(known.clone()),
            _ => Some(list.clone()),
        });
    }

    /// Records that the node list with this version is persisted in the data directory.
    pub fn note_stored(&self, version: u64) {
        self.stored.store(version, Relaxed);
    }

    /// The version of the node list in the data directory, or 0 if there is none.
    pub fn stored_version(&self) -> u64 {
        self.stored.load(Relaxed)
    }

    /// Records that the cluster is upgraded to this format.
    pub fn note_risen(&self, format: Format) {
        self.risen.fetch_max(format, Relaxed);
    }

    /// The format to which the cluster is upgraded, or 0 if unknown.
    pub fn risen(&self) -> Format {
        self.risen.load(Relaxed)
    }

    /// Records whether the cluster is about to upgrade its format, or this node is about to be
    /// notified of a completed upgrade.
    pub fn note_rising(&self, is_rising: bool) {
        self.is_rising.store(is_rising, Relaxed);
    }

    /// True if a format upgrade is imminent, so that a request that needs the newer format should
    /// wait.
    pub fn is_rising(&self) -> bool {
        self.is_rising.load(Relaxed)
    }

    /// The gate of all features that need `format`.
    ///
    /// # Errors
    ///
    /// [`FormatMissing`] if the cluster is not known to have been upgraded to `format`.
    pub fn require_format(&self, format: Format) -> Result<(), FormatMissing> {
        match self.risen() >= format {
            true => Ok(()),
            false if self.is_rising() => Err(FormatMissing::Imminent),
            false => Err(FormatMissing::UntilUpgrade),
        }
    }

    /// True if [`ClusterView::require_format`] succeeds.
    pub fn has_format(&self, format: Format) -> bool {
        self.require_format(format).is_ok()
    }

    /// False if [`ClusterView::require_format`] fails until an upgrade is completed.
    pub fn may_have_format(&self, format: Format) -> bool {
        self.require_format(format) != Err(FormatMissing::UntilUpgrade)
    }

    /// The users of the cluster.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The load statistics: sizes, load and unreachable nodes.
    pub fn survey(&self) -> &StatsTable {
        &self.survey
    }

    /// A counter that increases whenever any input of the planner changes, except for the node
    /// list.
    pub fn changes(&self) -> u64 {
        self.changes.load(Relaxed) + self.survey.changes()
    }

    /// The newest descriptor of the meta group; `None` if the cluster has none yet.
    pub fn meta(&self) -> Option<Arc<Descriptor>> {
        self.meta.load_full()
    }

    pub(crate) fn learn_meta(&self, descriptor: Descriptor) {
        let descriptor = Arc::new(descriptor);
        self.meta.rcu(|known| match known {
            Some(known) if known.epoch >= descriptor.epoch => Some(known.clone()),
            _ => Some(descriptor.clone()),
        });
    }

    /// The addresses that nodes have reported themselves.
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.addresses.lock().clone()
    }

    /// Records that `node` is reachable at `address`, because it reported that address or responded
    /// there.
    pub fn receive_address(&self, node: NodeId, address: String) {
        self.addresses.lock().insert(node, address);
    }

    /// The newest reports of all shards, by group.
    pub fn shards(&self) -> BTreeMap<GroupId, ShardReport> {
        self.shards.lock().clone()
    }

    /// Finds the `replicas` that their groups have removed, each with its group's newest report.
    pub fn removing(&self, replicas: &[(GroupId, ReplicaId)]) -> Vec<(ShardReport, ReplicaId)> {
        let shards = self.shards.lock();
        let known = replicas.iter().filter_map(|(group, id)| Some((shards.get(group)?, *id)));
        let removed = known.filter(|(report, id)| report.members.has_removed(*id));
        removed.map(|(report, id)| (report.clone(), id)).collect()
    }

    /// The leaders of the shards that other nodes have reported.
    pub fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        self.leaders.lock().clone()
    }

    /// Notes that `node` leads the shards of these reports.
    pub(crate) fn receive_leader(&self, node: NodeId, reports: &[ShardReport]) {
        let mut leaders = self.leaders.lock();
        for report in reports {
            if leaders.insert(report.descriptor.group, node) != Some(node) {
                self.changes.fetch_add(1, Relaxed);
            }
        }
    }

    /// The epoch of the newest report of `group`.
    pub fn epoch_of(&self, group: GroupId) -> Option<Epoch> {
        self.shards.lock().get(&group).map(|report| report.descriptor.epoch)
    }

    /// The descriptor in the newest report of `group`.
    pub(crate) fn descriptor_of(&self, group: GroupId) -> Option<Descriptor> {
        self.shards.lock().get(&group).map(|report| report.descriptor.clone())
    }

    /// The [`abandoned_shards`] among those that have reported. `counts` must not read the reports.
    pub(crate) fn abandoned_shards(&self, counts: impl Fn(NodeId) -> bool) -> BTreeSet<GroupId> {
        abandoned_shards(&self.shards.lock(), counts)
    }

    /// The groups that have reported.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.shards.lock().keys().copied().collect()
    }

    /// True if `group` is known to have ended, after handing over all its keys.
    pub fn has_ended(&self, group: GroupId) -> bool {
        self.groups.lock().has_ended(group)
    }

    /// The known group list: the next group id, and the groups that have ended.
    pub(crate) fn group_list(&self) -> GroupList {
        self.groups.lock().clone()
    }

    /// Forgets the groups that have ended according to `list`.
    pub(crate) fn receive_groups(&self, list: &GroupList) {
        let mut groups = self.groups.lock();
        let before = groups.clone();
        groups.absorb(list);
        if *groups != before {
            self.shards.lock().retain(|group, _| !groups.has_ended(*group));
            self.leaders.lock().retain(|group, _| !groups.has_ended(*group));
            self.changes.fetch_add(1, Relaxed);
        }
    }

    /// Stores shard reports, skipping any for which a newer report is known.
    pub fn receive_shards(&self, mut reports: Vec<ShardReport>) {
        let groups = self.groups.lock();
        reports.retain(|report| !groups.has_ended(report.descriptor.group));
        let mut shards = self.shards.lock();
        for report in reports {
            let epoch = report.descriptor.epoch;
            let known = shards.get(&report.descriptor.group);
            if known.is_none_or(|known| known.descriptor.epoch < epoch) {
                shards.insert(report.descriptor.group, report);
                self.changes.fetch_add(1, Relaxed);
            }
        }
    }
}
