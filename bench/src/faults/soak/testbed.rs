//! The five servers, each in a network namespace and under a memory limit.
//!
//! A *slot* is the place of a server: its zone, its clients and its line in the plots. A replacement takes over the slot.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::sync::watch;

use super::args::{ROUNDS, SoakArgs};
use crate::clients::rotation::Servers;
use crate::cluster::proxy::LinkQuality;
use crate::cluster::{Cluster, ClusterArgs, MemoryGroups, NodePlace};
use crate::faults::chaos::namespaces::Namespaces;
use crate::faults::runner::poll;
use crate::measure::sampling::process_fields;

pub const SLOTS: usize = 5;
/// The zone of each slot. Each zone stores one copy of all rows.
pub const ZONES: [&str; SLOTS] = ["a", "a", "b", "b", "c"];
/// The slot behind the slow link.
pub const SLOW: usize = 1;
/// The number of shards at the start.
pub const SHARDS: u32 = 8;

/// The process id and the data directory of each slot whose server runs.
pub type Processes = [Option<(u32, PathBuf)>; SLOTS];

/// The cluster is dropped before its network and its limits.
pub struct Testbed {
    pub cluster: Cluster,
    /// How the servers of this release are started.
    pub release: ClusterArgs,
    /// The id of the node in each slot.
    pub nodes: [u64; SLOTS],
    servers: [Servers; SLOTS],
    processes: watch::Sender<Processes>,
    spare: VecDeque<NodePlace>,
    slow_bytes_per_second: u64,
    memory_bytes: u64,
    namespaces: Namespaces,
    limits: MemoryGroups,
}

impl Testbed {
    /// Starts the older release, if there is one. All links are fast until [`Testbed::set_links`].
    pub async fn start(args: &SoakArgs) -> anyhow::Result<Testbed> {
        let release = ClusterArgs {
            binary: args.binary.clone(),
            nodes: SLOTS as u64,
            shards: SHARDS,
            split_at: None,
            dir: args.dir.clone(),
            // No other machine can reach the namespaces.
            server_args: vec!["--insecure".to_owned()],
        };
        release.server()?;
        let mut founders = release.clone();
        founders.binary = args.old.clone().or(founders.binary);
        founders.server_args.push("--copies=3".to_owned());

        let namespaces = Namespaces::make(SLOTS as u64, ROUNDS as u64)
            .context("soak needs root, iproute2 and iptables")?;
        let limits = MemoryGroups::create((SLOTS + ROUNDS) as u64, args.memory.get())
            .context("soak needs a control group in which it can limit memory")?;
        let mut placement = namespaces.placement();
        for (slot, wrapper) in placement.wrappers.values_mut().enumerate() {
            wrap(wrapper, limits.wrapper(slot), slot);
        }
        let cluster = Cluster::start_at(&founders, placement).await?;
        if args.old.is_some() {
            // The older release is not under test, and 0.2.2 can exceed the limit while it is filled.
            (0..SLOTS)
                .try_for_each(|slot| limits.set_limit(slot, args.memory.get().saturating_mul(2)))?;
        }
        let nodes = std::array::from_fn(|slot| slot as u64 + 1);
        let testbed = Testbed {
            servers: nodes.map(|node| Servers::new(&[cluster.resp_address(node)])),
            processes: watch::Sender::default(),
            spare: namespaces.spare(),
            slow_bytes_per_second: args.slow_link.get(),
            memory_bytes: args.memory.get(),
            cluster,
            release,
            nodes,
            namespaces,
            limits,
        };
        (0..SLOTS).for_each(|slot| testbed.publish(slot));
        Ok(testbed)
    }

    /// The address for the clients of `slot`, which follows replacements.
    pub fn servers(&self, slot: usize) -> Servers {
        self.servers[slot].clone()
    }

    pub fn processes(&self) -> watch::Receiver<Processes> {
        self.processes.subscribe()
    }

    /// Tells clients and monitor which process is in `slot` now.
    pub fn publish(&self, slot: usize) {
        let node = self.nodes[slot];
        self.servers[slot].set(&[self.cluster.resp_address(node)]);
        let directory = self.cluster.data_directory(node).to_owned();
        let process = self.cluster.process(node).map(|process| (process, directory));
        self.processes.send_modify(|processes| processes[slot] = process);
    }

    /// Stops the server in `slot`. Its next start is with this release, and under the regular memory limit.
    pub async fn stop_for_upgrade(&mut self, slot: usize) -> anyhow::Result<()> {
        self.cluster.stop(self.nodes[slot]).await?;
        self.limits.set_limit(slot, self.memory_bytes)?;
        self.cluster.set_release(self.nodes[slot], &self.release)
    }

    /// Starts an empty node in the zone of `slot`, and returns its id.
    pub fn start_replacement(&mut self, slot: usize) -> anyhow::Result<u64> {
        let mut place = self.spare.pop_front().context("there is no place for another node")?;
        wrap(&mut place.wrapper, self.limits.wrapper(SLOTS + self.spare.len()), slot);
        self.cluster.start_joining(&self.release, place)
    }

    /// Limits the slow link, and cuts the node `isolated` off from all others.
    pub fn set_links(&self, isolated: Option<u64>) -> anyhow::Result<()> {
        let mut links = BTreeMap::new();
        for from in self.nodes {
            for to in self.nodes.into_iter().filter(|to| *to != from) {
                let quality = LinkQuality {
                    held: isolated == Some(from) || isolated == Some(to),
                    bytes_per_second: (to == self.nodes[SLOW])
                        .then_some(self.slow_bytes_per_second),
                    ..LinkQuality::PERFECT
                };
                links.insert((from, to), quality);
            }
        }
        self.namespaces.set_quality(&links)
    }

    /// Waits until the servers have merged what they were filled with, since writes may stall until then.
    pub async fn wait_idle(&self) -> anyhow::Result<()> {
        let written = || -> anyhow::Result<u64> {
            let processes = self.cluster.processes().into_iter();
            processes.map(|process| Ok(process_fields(process, "io", ["write_bytes"])?[0])).sum()
        };
        poll(Duration::from_secs(3600), Duration::ZERO, async || {
            let before = written()?;
            tokio::time::sleep(Duration::from_secs(3)).await;
            let is_idle = written()? - before < 1 << 20;
            Ok(is_idle
                .then_some(())
                .ok_or_else(|| "the servers keep writing without load".to_owned()))
        })
        .await
    }

    /// Fails if a server has ended by itself.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        for node in self.cluster.running() {
            if let Some(status) = self.cluster.take_exit(node)? {
                let cause = if self.limits.has_oom_kill() { " at its memory limit" } else { "" };
                bail!("node {node} ended{cause} with {status}\n{}", self.cluster.log_end(node));
            }
        }
        Ok(())
    }

    pub fn copy_logs(&self, directory: &Path) -> anyhow::Result<()> {
        for (node, log) in self.cluster.logs() {
            std::fs::copy(log, directory.join(format!("node-{node}.log")))?;
        }
        Ok(())
    }
}

/// Adds the memory limit and the zone to the command that enters a namespace.
fn wrap(wrapper: &mut Vec<String>, limit: Vec<String>, slot: usize) {
    wrapper.splice(..0, limit);
    wrapper.extend(["env".to_owned(), format!("FLOTILLA_PLACEMENT__ZONE={}", ZONES[slot])]);
}
