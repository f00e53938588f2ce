//! A network namespace for each node, and a router between them that drops packets.
//!
//! ```text
//!   this program ── link 0 ──┐
//!   node 1 ──────── link 1 ──┤ router
//!   node 2 ──────── link 2 ──┘
//! ```
//!
//! Every link end has its own address in 10.S.N.0/30 (subnet S, node N). All traffic between nodes,
//! and from clients to nodes, passes the router, which drops packets by source and destination.
//! This exercises real TCP behaviour: retransmission, timer back-off and half-open connections.
//!
//! Invariants:
//!
//! * Everything created here is removed on drop. After a SIGKILL, namespaces called
//!   `flotilla-PROCESS-…` remain, which `ip netns delete` removes.
//! * Connections between clients and nodes are never blocked.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context, bail};

use crate::cluster::proxy::LinkQuality;
use crate::cluster::{Addresses, NodePlace, Placement};

/// Fixed ports suffice, because each node has its own namespace.
const PEER_PORT: u16 = 7101;
const RESP_PORT: u16 = 7001;
const ADMIN_PORT: u16 = 7201;
/// Maximum number of nodes, because a node's number is the third byte of its address.
const NODES_MAX: u64 = 250;
/// Candidates for the second byte of the addresses.
const SUBNETS: std::ops::Range<u8> = 101..250;

/// Namespaces, links and a router.
pub struct Namespaces {
    /// The prefix of all names.
    prefix: String,
    subnet: u8,
    /// The number of nodes at the start.
    founders: u64,
    /// The total number of nodes, including nodes that join later.
    nodes: u64,
    made: Vec<String>,
    /// Bandwidth limits by node, in bytes per second.
    rates: Mutex<BTreeMap<u64, u64>>,
}

impl Namespaces {
    /// Creates the namespaces for `founders` nodes and `joining` further ones, and tries each tool once.
    ///
    /// # Errors
    ///
    /// If this machine cannot create the namespaces; the error says why.
    pub fn make(founders: u64, joining: u64) -> anyhow::Result<Namespaces> {
        let nodes = founders + joining;
        if nodes > NODES_MAX {
            bail!("{nodes} nodes are more than there are addresses: take fewer --minutes");
        }
        if !rustix::process::geteuid().is_root() {
            bail!("network namespaces need root");
        }
        let mut made = Namespaces {
            prefix: format!("flotilla-{}", std::process::id()),
            subnet: free_subnet()?,
            founders,
            nodes,
            made: Vec::new(),
            rates: Mutex::default(),
        };
        made.build()?;
        // Fail early if the system cannot drop packets at random.
        let (lossy, narrow) = (500, Some(1 << 20));
        let bad =
            LinkQuality { lost_per_mille: lossy, bytes_per_second: narrow, ..LinkQuality::PERFECT };
        for quality in [bad, LinkQuality::PERFECT] {
            let links = (2..=nodes).map(|from| ((from, 1), quality)).collect();
            made.set_quality(&links)?;
        }
        Ok(made)
    }

    fn build(&mut self) -> anyhow::Result<()> {
        let router = self.name("router");
        self.add(&router)?;
        self.in_router(&["sysctl", "-q", "-w", "net.ipv4.ip_forward=1"])?;
        for node in 0..=self.nodes {
            let (ours, theirs) = (self.address(node, 1), self.address(node, 2));
            // Interface names have at most 15 characters.
            let (near, far) =
                (format!("fl{}r{node}", self.subnet), format!("fl{}n{node}", self.subnet));
            ip(&["link", "add", &near, "netns", &router, "type", "veth", "peer", "name", &far])?;
            self.in_router(&["ip", "address", "add", &format!("{ours}/30"), "dev", &near])?;
            self.in_router(&["ip", "link", "set", &near, "up"])?;
            let gateway = ours.to_string();
            if node == 0 {
                ip(&["address", "add", &format!("{theirs}/30"), "dev", &far])?;
                ip(&["link", "set", &far, "up"])?;
                ip(&["route", "add", &format!("10.{}.0.0/16", self.subnet), "via", &gateway])?;
                continue;
            }
            let name = self.name(&node.to_string());
            self.add(&name)?;
            ip(&["link", "set", &far, "netns", &name])?;
            let inside = |arguments: &[&str]| ip(&[&["-n", &name], arguments].concat());
            inside(&["address", "add", &format!("{theirs}/30"), "dev", &far])?;
            inside(&["link", "set", "lo", "up"])?;
            inside(&["link", "set", &far, "up"])?;
            inside(&["route", "add", "default", "via", &gateway])?;
        }
        Ok(())
    }

    fn add(&mut self, name: &str) -> anyhow::Result<()> {
        ip(&["netns", "add", name])?;
        self.made.push(name.to_owned());
        Ok(())
    }

    fn name(&self, of: &str) -> String {
        format!("{}-{of}", self.prefix)
    }

    fn address(&self, node: u64, end: u8) -> Ipv4Addr {
        Ipv4Addr::new(
            10,
            self.subnet,
            u8::try_from(node).expect("there are at most 250 nodes"),
            end,
        )
    }

    fn in_router(&self, command: &[&str]) -> anyhow::Result<()> {
        ip(&[&["netns", "exec", &self.name("router")], command].concat())
    }

    /// Addresses and start commands of the nodes at the start.
    pub fn placement(&self) -> Placement {
        let mut addresses = BTreeMap::new();
        let mut wrappers = BTreeMap::new();
        for node in 1..=self.founders {
            let place = self.place(node);
            addresses.insert(node, place.addresses);
            wrappers.insert(node, place.wrapper);
        }
        Placement { wrappers, ..Placement::of(addresses) }
    }

    /// Addresses and start commands of the nodes that join later.
    pub fn spare(&self) -> VecDeque<NodePlace> {
        (self.founders + 1..=self.nodes).map(|node| self.place(node)).collect()
    }

    fn place(&self, node: u64) -> NodePlace {
        let at = |port| SocketAddr::from((self.address(node, 2), port));
        let addresses =
            Addresses { peer: at(PEER_PORT), resp: at(RESP_PORT), admin: at(ADMIN_PORT) };
        // `ip netns exec` would mount another /sys, in which the server does not find its memory limit.
        let enter = format!("--net=/run/netns/{}", self.name(&node.to_string()));
        NodePlace { addresses, data: None, wrapper: vec!["nsenter".to_owned(), enter] }
    }

    /// Sets the quality of all links.
    ///
    /// # Errors
    ///
    /// If a tool fails.
    pub fn set_quality(&self, quality: &BTreeMap<(u64, u64), LinkQuality>) -> anyhow::Result<()> {
        // All rules are replaced atomically.
        let mut table = "*filter\n-F FORWARD\n".to_owned();
        for ((from, to), quality) in quality {
            let (from, to) = (self.address(*from, 2), self.address(*to, 2));
            for rule in rules(*quality) {
                writeln!(table, "-A FORWARD -s {from} -d {to} {rule}-j DROP")?;
            }
        }
        table.push_str("COMMIT\n");
        let router = self.name("router");
        run_with(&["netns", "exec", &router, "iptables-restore", "-w", "--noflush"], &table)?;
        self.set_rates(quality)
    }

    /// Limits the bandwidth towards a node, also for clients.
    fn set_rates(&self, quality: &BTreeMap<(u64, u64), LinkQuality>) -> anyhow::Result<()> {
        let mut rates = self.rates.lock().expect("no holder panics");
        for node in 1..=self.nodes {
            // A node is rate-limited only if all links to it have a limit.
            let mut links = quality.iter().filter(|((_, to), _)| *to == node);
            let all_narrow = links.clone().all(|(_, quality)| quality.bytes_per_second.is_some());
            let rate =
                links.find_map(|(_, quality)| quality.bytes_per_second).filter(|_| all_narrow);
            if rate == rates.get(&node).copied() {
                continue;
            }
            let device = format!("fl{}r{node}", self.subnet);
            match rate {
                Some(rate) => {
                    let rate_bits = format!("{}bit", rate * 8);
                    let shape = ["rate", &rate_bits, "burst", "16kb", "latency", "200ms"];
                    let add = ["tc", "qdisc", "replace", "dev", &device, "root", "tbf"];
                    self.in_router(&[&add[..], &shape].concat())?;
                    rates.insert(node, rate);
                }
                None => {
                    self.in_router(&["tc", "qdisc", "delete", "dev", &device, "root"])?;
                    rates.remove(&node);
                }
            }
        }
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Deleting the router also removes the link of this program and its route.
        for name in self.made.drain(..) {
            if let Err(error) = ip(&["netns", "delete", &name]) {
                eprintln!("warning: {error:#}");
            }
        }
    }
}

/// Match conditions for dropped packets besides source and destination; one rule each.
fn rules(quality: LinkQuality) -> Vec<String> {
    let mut rules = Vec::new();
    if quality.held {
        rules.push(String::new());
    }
    if quality.lost_per_mille > 0 {
        let probability = f64::from(quality.lost_per_mille) / 1000.0;
        rules.push(format!("-m statistic --mode random --probability {probability:.3} "));
    }
    rules
}

/// A part of 10.0.0.0/8 without an existing route on this machine.
fn free_subnet() -> anyhow::Result<u8> {
    let output = Command::new("ip").args(["-4", "route", "show"]).output();
    let output = output.context("cannot run ip")?;
    let routes = String::from_utf8_lossy(&output.stdout).into_owned();
    let begin = u8::try_from(std::process::id() % u32::from(SUBNETS.end - SUBNETS.start))
        .expect("less than the number of subnets")
        + SUBNETS.start;
    let mut candidates = (begin..SUBNETS.end).chain(SUBNETS.start..begin);
    let free = candidates.find(|subnet| !routes.contains(&format!("10.{subnet}.")));
    free.context("no part of 10.0.0.0/8 is free")
}

fn ip(arguments: &[&str]) -> anyhow::Result<()> {
    run_with(arguments, "")
}

/// Runs `ip` with `input` on standard input.
fn run_with(arguments: &[&str], input: &str) -> anyhow::Result<()> {
    let mut child = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run ip")?;
    // Take stdin, so that it is closed after writing. Ignore a write error: the program's own error
    // message has the reason.
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        bail!("`ip {}` ended with {}: {}", arguments.join(" "), output.status, errors.trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_qualities_become_rules() {
        assert_eq!(rules(LinkQuality::PERFECT), Vec::<String>::new());
        assert_eq!(rules(LinkQuality { held: true, ..LinkQuality::PERFECT }), [""]);
        let lossy = rules(LinkQuality { lost_per_mille: 20, ..LinkQuality::PERFECT });
        assert_eq!(lossy, ["-m statistic --mode random --probability 0.020 "]);
    }
}
