//! Looks for members at the addresses of `--join` when a node that has joined before is started again.
//!
//! If all nodes of a cluster have moved, their node lists have only outdated addresses. So each
//! configured address is probed, and the node that answers reports its identity.
//!
//! What is absent: joining, for which a directory must be empty.

use super::node_list::NodeChanges;
use flotilla_router::cluster::bootstrap::{AddressProbe, NodeIncarnation, probe_address};
use flotilla_router::transport::Transport;
use flotilla_router::transport::tls::Tls;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::sleep;

/// The initial pause between probe rounds. It doubles with each round while other nodes are not
/// connected.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Probes the `seeds` while some nodes are not connected, and records the addresses found. `own` is
/// this node's listen address. Never returns.
pub(super) async fn seek(
    changes: NodeChanges,
    tls: Tls,
    me: NodeIncarnation,
    own: String,
    seeds: Vec<String>,
) {
    let mut pause = PAUSE_MIN;
    loop {
        let is_missing = |node| !changes.transport.is_connected(node);
        if changes.others.get().into_iter().any(is_missing) {
            for seed in &seeds {
                ask_all(&changes, &tls, me, &own, seed).await;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        } else {
            pause = PAUSE_MIN;
        }
        sleep(pause).await;
    }
}

/// Probes every IP address to which `seed` resolves.
async fn ask_all(changes: &NodeChanges, tls: &Tls, me: NodeIncarnation, own: &str, seed: &str) {
    let Ok(targets) = lookup_host(seed).await else { return };
    let targets: Vec<String> = targets.map(|target| target.to_string()).collect();
    for target in &targets {
        let AddressProbe::Member(found) =
            probe_address(tls, target, me, own, &changes.record).await
        else {
            continue;
        };
        let list = changes.known();
        let is_listed =
            list.nodes.get(&found.node).is_some_and(|it| it.incarnation == found.incarnation);
        if found.node != me.node && is_listed && !changes.transport.is_connected(found.node) {
            // A host name with several IP addresses does not identify one node, so record the IP
            // address.
            let address = if targets.len() == 1 { seed } else { target };
            tracing::info!(node = found.node.0, address, "found a node where --join says");
            changes.router.cluster().receive_address(found.node, address.to_owned());
        }
    }
}
