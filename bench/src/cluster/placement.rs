//! Addresses, proxies and directories of a cluster's nodes.
//!
//! What is absent: the processes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::cluster::proxy::{BEHIND, Proxies};

use super::ports;
use super::process::Addresses;

/// Addresses, proxies and directories of a cluster's nodes.
pub struct Placement {
    /// The listening addresses of each node, by node id.
    pub addresses: BTreeMap<u64, Addresses>,
    /// Proxies that the nodes dial instead of each other's addresses.
    pub proxies: Option<Proxies>,
    /// Data directories of some nodes; the others use the cluster's directory.
    pub data_directories: BTreeMap<u64, PathBuf>,
    /// Wrapper commands by node id: a program and its arguments, which executes the server.
    pub wrappers: BTreeMap<u64, Vec<String>>,
}

/// Addresses and directory of one node.
pub struct NodePlace {
    /// The node's listening addresses.
    pub addresses: Addresses,
    /// The node's data directory; by default one in the cluster's directory.
    pub data: Option<PathBuf>,
    /// The wrapper command through which the node is started; empty to start it directly.
    pub wrapper: Vec<String>,
}

impl NodePlace {
    /// A node on free loopback ports.
    ///
    /// # Errors
    ///
    /// If there are not enough free ports.
    pub fn loopback() -> anyhow::Result<NodePlace> {
        let ports = ports::free_ports(3)?;
        let addresses = Addresses { peer: ports[0], resp: ports[1], admin: ports[2] };
        Ok(NodePlace { addresses, data: None, wrapper: Vec::new() })
    }
}

impl Placement {
    /// `nodes` nodes on free loopback ports.
    ///
    /// # Errors
    ///
    /// If there are not enough free ports.
    pub fn loopback(nodes: u64) -> anyhow::Result<Placement> {
        let ports = ports::free_ports(nodes as usize * 3)?;
        let addresses = (1..=nodes)
            .zip(ports.chunks_exact(3))
            .map(|(id, ports)| (id, Addresses { peer: ports[0], resp: ports[1], admin: ports[2] }))
            .collect();
        Ok(Placement::of(addresses))
    }

    /// Nodes at these addresses, without proxies.
    pub fn of(addresses: BTreeMap<u64, Addresses>) -> Placement {
        let (data_directories, wrappers) = (BTreeMap::new(), BTreeMap::new());
        Placement { addresses, proxies: None, data_directories, wrappers }
    }

    /// Adds [`Proxies`] between the nodes, on loopback ports.
    ///
    /// # Errors
    ///
    /// If the ports of the proxies are taken.
    pub async fn through_proxies(mut self) -> anyhow::Result<Placement> {
        self.addresses.values_mut().for_each(|node| node.peer.set_ip(BEHIND.into()));
        let ports = self.addresses.iter().map(|(id, node)| (*id, node.peer.port())).collect();
        self.proxies = Some(Proxies::before(&ports).await?);
        Ok(self)
    }
}
