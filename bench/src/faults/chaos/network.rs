//! The network between the nodes: proxies or namespaces.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::cluster::proxy::LinkQuality;
use crate::cluster::{Cluster, NodePlace};

use super::fault::Kind;
use super::namespaces::Namespaces;

/// The network between the nodes.
pub enum Network {
    /// Proxies in this program, which the cluster owns.
    Proxies,
    /// Network namespaces and a router.
    Namespaces(Namespaces),
}

impl Network {
    /// The network's name in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Network::Proxies => "proxies",
            Network::Namespaces(_) => "network namespaces",
        }
    }

    /// Unsupported faults, with reasons.
    pub fn lacks(&self) -> &'static [(Kind, &'static str)] {
        match self {
            Network::Proxies => &[],
            Network::Namespaces(_) => &[
                (Kind::Delay, "delaying packets needs netem; --network proxies delays frames"),
                (Kind::Cut, "only proxies see connections; --network proxies closes them"),
            ],
        }
    }

    /// Addresses and start commands for nodes that join. Empty with proxies, because a joining node
    /// announces its real address.
    pub fn spare(&self) -> VecDeque<NodePlace> {
        match self {
            Network::Proxies => VecDeque::new(),
            Network::Namespaces(namespaces) => namespaces.spare(),
        }
    }

    /// Sets the quality of each link, by (from, to).
    ///
    /// # Errors
    ///
    /// If a tool fails.
    pub fn set_quality(
        &self,
        cluster: &Cluster,
        quality: &BTreeMap<(u64, u64), LinkQuality>,
    ) -> anyhow::Result<()> {
        match self {
            Network::Proxies => {
                let proxies = cluster.proxies().expect("the cluster was started through proxies");
                quality.iter().for_each(|(link, quality)| proxies.set_quality(*link, *quality));
                Ok(())
            }
            Network::Namespaces(namespaces) => namespaces.set_quality(quality),
        }
    }

    /// Closes all connections between `victims` and the remaining nodes, if this kind of network
    /// supports that.
    pub fn cut(&self, cluster: &Cluster, victims: &BTreeSet<u64>) {
        match self {
            Network::Proxies => {
                let proxies = cluster.proxies().expect("the cluster was started through proxies");
                let links = proxies.links().into_iter();
                links
                    .filter(|(from, to)| victims.contains(from) || victims.contains(to))
                    .for_each(|link| proxies.cut(link));
            }
            Network::Namespaces(_) => {}
        }
    }
}
