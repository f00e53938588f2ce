//! Keeps a copy of a data directory from disturbing the node that runs on the original.
//!
//! The copy has the addresses of its cluster. Nodes of this release ask each other which start of a
//! node is the real one, but earlier releases would take the copy for a restart, and refuse the
//! original from then on. So before a node connects to any other, it checks whether a node with its
//! own identity answers at its listed address.
//!
//! What is absent: detecting an original that has moved, or is unreachable from here. The other
//! nodes refuse its copy.

use super::takeover;
use crate::background::run_on;
use crate::config::node_options::{Network, NodeOptions};
use crate::error::Error;
use flotilla_router::cluster::bootstrap::{
    AddressProbe, BootstrapRecord, NodeIncarnation, probe_address,
};
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::{Lanes, NodeId};
use flotilla_storage::fs::RealFs;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Typical time from a node's stop until it answers again after a restart.
const RESTART: Duration = Duration::from_secs(2);

const PAUSE: Duration = Duration::from_millis(100);

/// A node's cluster membership, as stored in its data directory.
pub(crate) struct StoredMembership {
    pub(crate) incarnation: u64,
    pub(crate) record: BootstrapRecord,
    pub(crate) list: NodeList,
}

/// Refuses to start while a node runs on the original of this directory. Runs before anything in
/// the directory is changed.
///
/// `stored` reads what the directory says about its node; `None` if it belongs to no cluster yet. It is called only for
/// a node with a peer port.
pub(crate) async fn check(
    options: &NodeOptions,
    lanes: &Lanes,
    stored: impl FnOnce() -> Result<Option<StoredMembership>, Error>,
) -> Result<(), Error> {
    let none = BTreeMap::new();
    let (listener, configured) = match &options.network {
        Network::Tcp { listener, peers } => (listener, peers),
        Network::Open { listener, .. } => (listener, &none),
        Network::Alone | Network::Local(_) => return Ok(()),
    };
    let Some(StoredMembership { incarnation, record, list }) = stored()? else { return Ok(()) };
    let me = NodeIncarnation { node: options.node_id, incarnation };
    let own = list.nodes.get(&me.node).map_or("", |own| own.address.as_str());
    let Ok(listens) = listener.local_addr() else { return Ok(()) };
    if own.is_empty() || !may_reach_others(me.node, &list, configured) {
        return Ok(());
    }
    // The lock keeps a predecessor that is still stopping in this directory from being taken for
    // the original. Lock errors are reported later.
    let Ok(_locked) = takeover::lock(&RealFs, &options.directory) else { return Ok(()) };
    let listens = listens.to_string();
    if !run_on(lanes, is_running(&options.tls, own, me, &listens, &record)).await {
        return Ok(());
    }
    Err(Error::Directory {
        directory: options.directory.clone(),
        problem: format!(
            "its original, or a copy of it, is in use: node {} runs on that, and answers at {own}. Nothing was changed, \
             there or here. To try something with real data, restore a backup (`flotilla backup restore`), which makes \
             a cluster of its own; if node {} shall run on this directory, stop the other one first",
            me.node, me.node
        ),
    })
}

/// True if the original node answers at `address`. Retries for `RESTART`, since the original may
/// just be restarting.
async fn is_running(
    tls: &Tls,
    address: &str,
    me: NodeIncarnation,
    own: &str,
    record: &BootstrapRecord,
) -> bool {
    let begun = Instant::now();
    loop {
        match probe_address(tls, address, me, own, record).await {
            AddressProbe::Member(found) => return found == me,
            AddressProbe::Nothing | AddressProbe::Silence if begun.elapsed() < RESTART => {
                sleep(PAUSE).await
            }
            AddressProbe::Nothing | AddressProbe::Silence | AddressProbe::Other => return false,
        }
    }
}

/// True if a node with these `configured` addresses would dial any peer at the address stored in
/// its directory. Copies that are all given new addresses form a separate cluster.
fn may_reach_others(me: NodeId, list: &NodeList, configured: &BTreeMap<NodeId, String>) -> bool {
    let mut others =
        list.nodes.iter().filter(|(node, listed)| **node != me && !listed.state.has_left());
    others.any(|(node, listed)| configured.get(node).is_none_or(|given| *given == listed.address))
}
