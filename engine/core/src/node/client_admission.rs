//! Serves clients without data on the peer port: decides which are admitted, and reports the shards
//! that are led here.
//!
//! Invariant: such a client has no user, and may use all keys. So a node with a password, or in a
//! cluster with users, admits it only with a certificate that would also let it join as a node.

use flotilla_router::Router;
use flotilla_router::transport::{ClientService, HandshakeRefusal, Layout, RefusalReason};
use flotilla_shard::{Budget, FORMAT_19, GroupId, Lanes, ShardReport};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The reports of the groups that this node leads, as of a value of [`Lanes::changes`].
type LedGroups = (u64, Arc<BTreeMap<GroupId, ShardReport>>);

/// Admits clients without data on the peer port, and gives them the cluster's layout.
pub(super) struct NodeForClients {
    router: Router,
    lanes: Lanes,
    has_password: bool,
    /// The reports of the shards that this node leads, cached for all clients.
    led: Mutex<Option<LedGroups>>,
}

impl NodeForClients {
    pub(super) fn new(router: Router, lanes: Lanes, has_password: bool) -> NodeForClients {
        NodeForClients { router, lanes, has_password, led: Mutex::default() }
    }

    fn led(&self) -> Arc<BTreeMap<GroupId, ShardReport>> {
        let (mut known, changes) = (self.led.lock(), self.lanes.changes());
        known.take_if(|(at, _)| *at != changes);
        let (_, led) = known.get_or_insert_with(|| {
            let reports = self.lanes.reports().into_iter();
            (changes, Arc::new(reports.map(|it| (it.descriptor.group, it)).collect()))
        });
        led.clone()
    }
}

impl ClientService for NodeForClients {
    fn admit(&self, is_certified: bool) -> Result<(), HandshakeRefusal> {
        let refuse = |reason, text: &str| Err(HandshakeRefusal { reason, text: text.to_owned() });
        let cluster = self.router.cluster();
        if self.lanes.is_halted() {
            return refuse(RefusalReason::NotReady, "the node has stopped");
        }
        if self.router.is_unfit() {
            return refuse(RefusalReason::NotAdmitted, "the node serves no clients: see its log");
        }
        // Before that format, a shard could be led by a release that serves no clients without
        // data.
        let risen = cluster.risen();
        if risen < FORMAT_19 && risen != 0 && !cluster.is_rising() {
            let text = flotilla_shard::until_upgraded!("clients without data are refused");
            return refuse(RefusalReason::OtherFormat, text);
        }
        let Some(list) = cluster.users().list().filter(|_| risen >= FORMAT_19) else {
            return refuse(RefusalReason::NotReady, "the node is starting: try again");
        };
        if !is_certified && (self.has_password || !list.users.is_empty()) {
            let text = "the cluster has a password or users, and a client on the peer port would bypass \
                        them: give nodes and client certificates (certs), or use a Redis client";
            return refuse(RefusalReason::NeedsCertificate, text);
        }
        Ok(())
    }

    fn layout(&self) -> Layout {
        let cluster = self.router.cluster();
        let (risen, is_rising) = (cluster.risen(), cluster.is_rising());
        Layout { nodes: cluster.nodes(), led: self.led(), risen, is_rising }
    }

    fn budget(&self) -> &Budget {
        self.router.budget()
    }
}

impl fmt::Debug for NodeForClients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeForClients").finish_non_exhaustive()
    }
}
