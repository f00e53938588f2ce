//! Determines the supported faults, and starts a cluster for them.

use std::collections::{BTreeMap, VecDeque};

use anyhow::Context;

use crate::clients::rotation::Servers;
use crate::cluster::{Cluster, ClusterArgs, NodePlace, Placement};

use super::args::{ChaosArgs, NetworkChoice};
use super::disk::SmallDisk;
use super::fault::Kind;
use super::namespaces::Namespaces;
use super::network::Network;
use super::schedule::Schedule;
use super::tracer::Tracer;

/// Settings of all servers, so that events that take hours with the defaults happen within minutes:
/// checkpoints, new journal files, truncated logs, snapshots, and a nearly full disk.
const SETTINGS: [&str; 6] = [
    "FLOTILLA_STORAGE__MEMTABLE_BYTES=4MiB",
    "FLOTILLA_STORAGE__MERGED_MEMTABLE_BYTES=1MiB",
    "FLOTILLA_STORAGE__CHECKPOINT_AGE=5s",
    "FLOTILLA_STORAGE__SEGMENT_BYTES=12MiB",
    "FLOTILLA_STORAGE__LOG_RETAIN=16MiB",
    "FLOTILLA_STORAGE__DISK_RESERVE=64MiB",
];

/// A running cluster and the tools for faults. The cluster is dropped first.
pub struct Testbed {
    /// The nodes.
    pub cluster: Cluster,
    /// The network between the nodes.
    pub network: Network,
    /// Tools for faults outside the network.
    pub tools: Tools,
    /// Addresses and start commands for nodes that join.
    pub spare: VecDeque<NodePlace>,
    /// The arguments with which all nodes are started.
    pub args: ClusterArgs,
    /// The nodes that clients use.
    pub servers: Servers,
}

/// The tools for faults.
#[derive(Default)]
pub struct Tools {
    missing: BTreeMap<Kind, String>,
    small_disk: Option<SmallDisk>,
}

impl Tools {
    /// Marks `kind` as unsupported, for `reason`.
    pub fn lack(&mut self, kind: Kind, reason: &str) {
        self.missing.insert(kind, reason.to_owned());
    }

    /// The reason why `kind` is not supported; `None` if it is.
    pub fn missing(&self, kind: Kind) -> Option<&str> {
        self.missing.get(&kind).map(String::as_str)
    }

    /// Sets the small disk.
    pub fn set_small_disk(&mut self, disk: SmallDisk) {
        self.small_disk = Some(disk);
    }

    /// The small disk, if there is one.
    pub fn small_disk(&self) -> Option<&SmallDisk> {
        self.small_disk.as_ref()
    }

    /// Takes the small disk. The node that uses it must have exited before the disk is dropped.
    pub fn take_small_disk(&mut self) -> Option<SmallDisk> {
        self.small_disk.take()
    }
}

/// Prepares everything that `schedule` needs, as far as this machine supports it.
///
/// # Errors
///
/// If the cluster does not start, or the requested network cannot be created.
pub async fn prepare(args: &ChaosArgs, schedule: &Schedule) -> anyhow::Result<Testbed> {
    let mut tools = Tools::default();
    let needs = |kind| schedule.count(kind) > 0;
    if (needs(Kind::SyncError) || needs(Kind::SyncDelay))
        && let Err(error) = Tracer::probe().await
    {
        tools.lack(Kind::SyncError, &format!("{error:#}"));
        tools.lack(Kind::SyncDelay, &format!("{error:#}"));
    }
    let joining = Kind::ALL.into_iter().filter(|kind| kind.changes_members());
    let joining = joining.map(|kind| schedule.count(kind) as u64).sum();
    let (network, mut placement) = network(args, joining).await?;
    network.lacks().iter().for_each(|(kind, reason)| tools.lack(*kind, reason));
    let mut spare = network.spare();
    let wrap = |wrapper: &mut Vec<String>| {
        wrapper.push("env".to_owned());
        wrapper.extend(SETTINGS.iter().map(|setting| (*setting).to_owned()));
    };
    (1..=args.cluster.nodes).for_each(|node| wrap(placement.wrappers.entry(node).or_default()));
    spare.iter_mut().for_each(|place| wrap(&mut place.wrapper));
    if needs(Kind::FullDisk) {
        match SmallDisk::mount(args.cluster.dir.as_deref()) {
            Ok(disk) => {
                placement.data_directories =
                    BTreeMap::from([(args.cluster.nodes, disk.data_directory())]);
                tools.set_small_disk(disk);
            }
            Err(error) => tools.lack(Kind::FullDisk, &format!("{error:#}")),
        }
    }
    let mut args = args.cluster.clone();
    if matches!(network, Network::Namespaces(_)) {
        // The namespaces' addresses are not loopback addresses, but no other process can reach
        // them, so `--insecure` is safe.
        args.server_args.push("--insecure".to_owned());
    }
    let cluster = Cluster::start_at(&args, placement).await.context("starting the cluster")?;
    let servers = Servers::new(&cluster.resp_addresses());
    Ok(Testbed { cluster, network, tools, spare, args, servers })
}

/// The network that `choice` means on this machine.
///
/// # Errors
///
/// If namespaces are requested, and this machine cannot create them.
pub fn choose(choice: NetworkChoice) -> anyhow::Result<NetworkChoice> {
    if choice == NetworkChoice::Proxies {
        return Ok(choice);
    }
    match Namespaces::make(1, 1) {
        Ok(_) => Ok(NetworkChoice::Namespaces),
        Err(error) if choice == NetworkChoice::Auto => {
            println!("proxies between the nodes, because network namespaces fail: {error:#}");
            Ok(NetworkChoice::Proxies)
        }
        Err(error) => Err(error),
    }
}

async fn network(args: &ChaosArgs, joining: u64) -> anyhow::Result<(Network, Placement)> {
    let nodes = args.cluster.nodes;
    if args.network == NetworkChoice::Proxies {
        return Ok((Network::Proxies, Placement::loopback(nodes)?.through_proxies().await?));
    }
    let namespaces = Namespaces::make(nodes, joining)?;
    let placement = namespaces.placement();
    Ok((Network::Namespaces(namespaces), placement))
}
