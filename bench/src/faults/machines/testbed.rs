//! The three processes with their disks and proxies, and the history of what they report.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;

use super::event::{Event, Order, Record};
use crate::cluster::proxy::{LinkQuality, Proxies};
use crate::cluster::{free_ports, log_end};
use crate::faults::chaos::disk::SmallDisk;
use crate::load::scratch::scratch_directory;

pub const NODES: [u64; 3] = [1, 2, 3];
/// The node that is never killed. It also splits and merges.
pub const SURVIVOR: u64 = 1;

const DISK_BYTES: u64 = 192 << 20;

/// The longest wait for an event. A trim may wait 10 seconds for the lock of a dead trimmer, and then pause for 30.
const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running program. Dropping it kills it, and waits until all its events are in the channel.
struct Process {
    child: Child,
    reader: Option<JoinHandle<()>>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = self.reader.take().map(JoinHandle::join);
    }
}

pub struct Testbed {
    /// Declared first, because the processes must end before their disks are unmounted.
    processes: BTreeMap<u64, Process>,
    /// Empty if this machine cannot mount any.
    pub disks: BTreeMap<u64, SmallDisk>,
    pub proxies: Proxies,
    /// In the order of arrival, which is the order of events only within a node.
    pub history: Vec<Record>,
    sender: Sender<Record>,
    receiver: Receiver<Record>,
    ports: BTreeMap<u64, u16>,
    directory: TempDir,
    seed: u64,
}

impl Testbed {
    pub async fn new(seed: u64) -> anyhow::Result<Testbed> {
        let disks = NODES.iter().map(|node| Ok((*node, SmallDisk::in_memory(DISK_BYTES)?)));
        let disks = disks.collect::<anyhow::Result<_>>().unwrap_or_else(|error| {
            println!("skipped: full disks, because {error:#}");
            BTreeMap::new()
        });
        let addresses = free_ports(NODES.len())?;
        let ports = NODES.into_iter().zip(addresses.iter().map(|it| it.port())).collect();
        let (sender, receiver) = channel();
        Ok(Testbed {
            processes: BTreeMap::new(),
            disks,
            proxies: Proxies::before(&ports).await?,
            history: Vec::new(),
            sender,
            receiver,
            ports,
            directory: scratch_directory("flotilla-machines-", None)?,
            seed,
        })
    }

    pub fn start(&mut self, node: u64) -> anyhow::Result<()> {
        self.now();
        let last_call = self.history.iter().rev().find_map(|record| match record {
            (from, Event::Calling { call }) if *from == node => Some(call),
            _ => None,
        });
        let plain = self.directory.path().join(format!("node-{node}"));
        let mut child = Command::new(std::env::current_exe()?)
            .args(["machines-node", &node.to_string()])
            .arg(self.disks.get(&node).map_or(plain, SmallDisk::data_directory))
            .args(self.ports.values().map(u16::to_string))
            .args(last_call.map(|call| format!("--repeat={call}")))
            .args((node == SURVIVOR).then(|| format!("--reshard={}", self.seed)))
            // Huge pages and delayed purges would hide what the program really holds.
            .envs([("MIMALLOC_ALLOW_THP", "0"), ("MIMALLOC_PURGE_DELAY", "0")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(self.log(node))?)
            .spawn()?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let sender = self.sender.clone();
        let reader = std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).expect("a program prints only events");
                let _ = sender.send((node, event));
            }
        });
        self.processes.insert(node, Process { child, reader: Some(reader) });
        Ok(())
    }

    pub fn kill(&mut self, node: u64) -> anyhow::Result<()> {
        self.check_alive()?;
        self.processes.remove(&node);
        Ok(())
    }

    /// Lets nothing pass between `node` and the others.
    pub fn isolate(&self, node: u64) {
        for link in self.proxies.links().into_iter().filter(|it| it.0 == node || it.1 == node) {
            self.proxies.set_quality(link, LinkQuality { held: true, ..LinkQuality::PERFECT });
        }
    }

    pub fn order(&self, nodes: &[u64], order: Order) -> anyhow::Result<()> {
        for node in nodes {
            let mut input = self.processes[node].child.stdin.as_ref().expect("the input is piped");
            writeln!(input, "{}", serde_json::to_string(&order)?)
                .with_context(|| log_end(&self.log(*node)))?;
        }
        Ok(())
    }

    /// Brings the history up to date, and returns the position of its next event.
    pub fn now(&mut self) -> usize {
        self.history.extend(self.receiver.try_iter());
        self.history.len()
    }

    /// Waits until each of `nodes` has reported a `wanted` event at the position `since` or later.
    pub async fn wait(
        &mut self,
        nodes: &[u64],
        mut since: usize,
        what: &str,
        wanted: impl Fn(Event) -> bool,
    ) -> anyhow::Result<()> {
        let (mut missing, begun) = (nodes.to_vec(), Instant::now());
        loop {
            self.check_alive()?;
            let now = self.now();
            for (node, _) in self.history[since..].iter().filter(|(_, event)| wanted(*event)) {
                missing.retain(|it| it != node);
            }
            if missing.is_empty() {
                return Ok(());
            }
            ensure!(begun.elapsed() < PATIENCE, "no {what} on nodes {missing:?} in {PATIENCE:?}");
            since = now;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// As [`Testbed::wait`], for exactly this event.
    pub async fn wait_for(
        &mut self,
        nodes: &[u64],
        since: usize,
        event: Event,
    ) -> anyhow::Result<()> {
        self.wait(nodes, since, &format!("{event:?}"), |it| it == event).await
    }

    /// Kills all programs, and completes the history.
    pub fn end(&mut self) {
        self.processes.clear();
        self.now();
    }

    /// Keeps the logs and the history for inspection, and returns their directory.
    pub fn keep(self) -> anyhow::Result<PathBuf> {
        let mut file = BufWriter::new(File::create(self.directory.path().join("history"))?);
        self.history.iter().try_for_each(|(node, event)| writeln!(file, "{node} {event:?}"))?;
        file.flush()?;
        Ok(self.directory.keep())
    }

    fn check_alive(&mut self) -> anyhow::Result<()> {
        for (&node, process) in &mut self.processes {
            if let Some(status) = process.child.try_wait()? {
                bail!("node {node} ended with {status}\n{}", log_end(&self.log(node)));
            }
        }
        Ok(())
    }

    fn log(&self, node: u64) -> PathBuf {
        self.directory.path().join(format!("node-{node}.log"))
    }
}
