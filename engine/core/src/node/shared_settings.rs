//! Settings on which the nodes of a cluster should agree: the limits for keys and values.
//!
//! A node can store and lead whatever other nodes accept; its own limits only bound its clients.
//! But with different limits, clients would find keys that they cannot read, and one node would
//! accept values that another refuses. So a joining node must have the limits of its cluster, and
//! connected members log any difference.
//!
//! What is absent: settings that may differ, and those of consensus.

use crate::config::node_options::NodeOptions;
use crate::error::Error;
use crate::options::Limits;
use flotilla_router::transport::tls::Tls;
use flotilla_router::transport::{SharedSettings, TcpTransport, settings_of};
use flotilla_shard::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::sleep;

/// How often a node checks for peers whose settings it has not compared yet.
const INTERVAL: Duration = Duration::from_secs(2);

/// The longest value for clients without data, if the node's memory has lowered it. Nodes may differ in this.
pub(crate) const CLIENT_VALUE_BYTES_MAX: &str = "clients.value_bytes_max";

/// The settings that this node tells other nodes and clients without data.
pub(super) fn announced(options: &NodeOptions, limits: Limits) -> SharedSettings {
    let mut settings = own(options);
    if limits.value_bytes_max < options.value_bytes_max {
        settings.insert(CLIENT_VALUE_BYTES_MAX.to_owned(), limits.value_bytes_max);
    }
    settings
}

/// This node's values of the settings that should be equal on all nodes.
fn own(options: &NodeOptions) -> SharedSettings {
    SharedSettings::from([
        ("limits.key_bytes_max".to_owned(), options.key_bytes_max),
        ("limits.value_bytes_max".to_owned(), options.value_bytes_max),
    ])
}

/// Refuses to join the cluster of `members` if this node's limits differ from theirs.
pub(super) async fn check_joining(options: &NodeOptions, members: &[String]) -> Result<(), Error> {
    for member in members {
        let Some(theirs) = settings_of(&options.tls, member).await else { continue };
        let found = differences(&own(options), &theirs);
        return match found.is_empty() {
            true => Ok(()),
            false => Err(Error::Cluster(format!(
                "this node cannot join: {}. Start it with the settings of its cluster",
                found.join("; ")
            ))),
        };
    }
    Ok(())
}

/// Reports other nodes with other limits, once for each of their starts. Never returns.
pub(super) async fn compare(own: SharedSettings, tls: Tls, port: Arc<OnceLock<Arc<TcpTransport>>>) {
    let mut compared: BTreeMap<NodeId, u64> = BTreeMap::new();
    loop {
        let peers = port.get().map_or_else(Vec::new, |port| port.peers());
        for peer in peers.iter().filter(|peer| peer.is_connected()) {
            let Some(boot) = peer.boot.filter(|boot| compared.get(&peer.node) != Some(boot)) else {
                continue;
            };
            if let Some(theirs) = settings_of(&tls, &peer.address).await {
                let found = differences(&own, &theirs).join("; ");
                if !found.is_empty() {
                    tracing::warn!(
                        peer = %peer.node,
                        "{found}: give all nodes the same, by restarting one after the other"
                    );
                }
            }
            compared.insert(peer.node, boot);
        }
        sleep(INTERVAL).await;
    }
}

/// Describes the settings that both nodes have, with different values.
fn differences(mine: &SharedSettings, theirs: &SharedSettings) -> Vec<String> {
    let pairs = mine.iter().filter_map(|(name, mine)| Some((name, mine, theirs.get(name)?)));
    let differing =
        pairs.filter(|(name, mine, theirs)| mine != theirs && *name != CLIENT_VALUE_BYTES_MAX);
    differing
        .map(|(name, mine, theirs)| format!("{name} is {mine} here, and {theirs} there"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_named_and_unknown_settings_are_none() {
        let of = |settings: &[(&str, u64)]| -> SharedSettings {
            settings.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()
        };
        let mine = of(&[("a", 1), ("b", 2)]);
        assert!(differences(&mine, &mine).is_empty());
        assert!(differences(&mine, &of(&[("c", 3)])).is_empty());
        let found = differences(&mine, &of(&[("a", 1), ("b", 3)]));
        assert_eq!(found, ["b is 2 here, and 3 there"]);
    }
}
