//! The nemesis: injects the scheduled faults into running servers and monitors them.
//!
//! Invariants:
//!
//! * All faults are removed when [`Nemesis::play`] returns: every node of the cluster was restarted, is
//!   connected, and has its own directory and disk.
//! * A node that ends by itself is a violation, except after disk errors: then it must exit with
//!   code 1, and is restarted.
//!
//! What is absent: clients.

mod members;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context;

use flotilla::server::admin::nodes::NodeOrderView;

use crate::clients::rotation::Servers;
use crate::cluster::proxy::LinkQuality;
use crate::cluster::{Cluster, ClusterArgs, NodePlace};

use super::fault::{Kind, Victims, combine};
use super::network::Network;
use super::schedule::{PlannedFault, Schedule};
use super::testbed::{Testbed, Tools};
use super::tracer::Tracer;

/// Interval at which the nodes are monitored.
const WATCH: Duration = Duration::from_millis(50);
/// The most time that one monitoring interval counts towards the nodes' timeouts. If more has
/// passed, this program was suspended too.
const WATCH_COUNTED_MAX: Duration = Duration::from_millis(250);
/// Interval between cuts of the same connections.
const CUT_AGAIN: Duration = Duration::from_millis(300);
/// Timeout for a node with an empty directory to refuse to start.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Grace period after injected fsync errors have ended, in which a node may still exit because of
/// those errors.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// An injected fault.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    /// The planned fault.
    pub planned: PlannedFault,
    /// The affected nodes.
    pub victims: BTreeSet<u64>,
    /// Time when the fault was completely active.
    pub begun: Instant,
    /// The time just before the nemesis began to end the fault.
    pub ended: Instant,
    /// Why the fault was skipped, if it was.
    pub skipped: Option<String>,
}

/// The report of the nemesis.
#[derive(Default)]
pub struct NemesisReport {
    /// The faults, in order of their end.
    pub injected: Vec<InjectedFault>,
    /// Descriptions of all violations.
    pub violations: Vec<String>,
    /// Remarks.
    pub notes: Vec<String>,
    /// Number of exits because of disk errors.
    pub disk_exits: u64,
    /// How often a node refused to start with an empty directory.
    pub blank_refusals: u64,
    /// Number of nodes that joined.
    pub joined: u64,
}

/// An active fault.
struct ActiveFault {
    injected: InjectedFault,
    tracers: Vec<Tracer>,
    cut_next: Instant,
    /// The node that joined when the fault began.
    joined: Option<u64>,
}

/// Injects the faults of a schedule.
pub struct Nemesis<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    tools: &'a Tools,
    /// Addresses and start commands reserved for nodes that join. They are started with `args`.
    spare: &'a mut VecDeque<NodePlace>,
    args: &'a ClusterArgs,
    /// The nodes that clients use.
    servers: &'a Servers,
    active: BTreeMap<usize, ActiveFault>,
    /// For each node, until when it may exit because of disk errors, measured on the `monitored_time` clock.
    excused: BTreeMap<u64, Duration>,
    /// Total monitored time, without periods in which this program was suspended.
    monitored_time: Duration,
    watched_at: Instant,
    blank: BTreeSet<u64>,
    done: NemesisReport,
}

impl<'a> Nemesis<'a> {
    /// A nemesis for a cluster whose nodes all run.
    pub fn new(testbed: &'a mut Testbed) -> Nemesis<'a> {
        let Testbed { cluster, network, tools, spare, args, servers } = testbed;
        let (active, excused) = (BTreeMap::new(), BTreeMap::new());
        let (blank, done) = (BTreeSet::new(), NemesisReport::default());
        let (monitored_time, watched_at) = (Duration::ZERO, Instant::now());
        Nemesis {
            cluster,
            network,
            tools,
            spare,
            args,
            servers,
            active,
            excused,
            monitored_time,
            watched_at,
            blank,
            done,
        }
    }

    /// Executes `schedule` from now on, until `length` is over. A failure to do so is reported as a
    /// violation, because the rest would prove nothing.
    pub async fn play(mut self, schedule: &Schedule, length: Duration) -> NemesisReport {
        if let Err(error) = self.play_all(schedule, length).await {
            self.done.violations.push(format!("the schedule cannot be played: {error:#}"));
        }
        while let Some(number) = self.active.keys().next().copied() {
            if let Err(error) = self.end(number).await {
                self.done.violations.push(format!("a fault cannot be undone: {error:#}"));
            }
        }
        if let Err(error) = self.heal() {
            self.done.violations.push(format!("the cluster cannot be healed: {error:#}"));
        }
        self.done
    }

    async fn play_all(&mut self, schedule: &Schedule, length: Duration) -> anyhow::Result<()> {
        let mut begin = Instant::now();
        let mut edges: Vec<(Duration, bool, usize)> = Vec::new();
        for (number, planned) in schedule.faults.iter().enumerate() {
            edges.push((planned.at, true, number));
            edges.push((planned.end(), false, number));
        }
        // At equal times, the end of a fault sorts before the start of another.
        edges.sort();
        for (at, begins, number) in edges {
            self.watch_until(begin + at).await?;
            let planned = &schedule.faults[number];
            match begins {
                true => self.begin(number, planned).await,
                false => self.end(number).await,
            }
            .with_context(|| format!("{}", planned.fault))?;
            if planned.fault.kind.changes_members() {
                // A membership fault waits for the cluster. Shift the schedule, so that the wait
                // does not shorten later faults.
                begin = begin.max(Instant::now() - at);
            }
        }
        self.watch_until(begin + length).await
    }

    async fn watch_until(&mut self, until: Instant) -> anyhow::Result<()> {
        loop {
            self.watch().await?;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(WATCH)).await;
        }
    }

    /// Checks every node once.
    async fn watch(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        self.monitored_time += now.duration_since(self.watched_at).min(WATCH_COUNTED_MAX);
        self.watched_at = now;
        for node in self.cluster.nodes() {
            if self.blank.contains(&node) {
                self.watch_blank(node).await?;
            } else if let Some(status) = self.cluster.take_exit(node)? {
                let excused =
                    self.excused.get(&node).is_some_and(|until| self.monitored_time < *until);
                if excused && status.code() == Some(1) {
                    self.done.disk_exits += 1;
                } else {
                    let log = self.cluster.log_end(node);
                    let violation = format!("node {node} ended by itself with {status}; {log}");
                    self.done.violations.push(violation);
                }
                // Do not restart the node while its fsyncs fail: it would only exit again.
                if !self.is_hit(node, Kind::SyncError) {
                    self.cluster.restart(node)?;
                }
            }
        }
        let now = Instant::now();
        for active in self.active.values_mut() {
            if active.injected.planned.fault.kind == Kind::Cut && active.cut_next <= now {
                active.cut_next = now + CUT_AGAIN;
                self.network.cut(self.cluster, &active.injected.victims);
            }
        }
        Ok(())
    }

    async fn watch_blank(&mut self, node: u64) -> anyhow::Result<()> {
        match self.cluster.take_exit(node)? {
            Some(status) if status.success() || status.code().is_none() => {
                let violation = format!("node {node}, blank, ended with {status}: no refusal");
                self.done.violations.push(violation);
            }
            Some(_) => self.done.blank_refusals += 1,
            None if self.cluster.process(node).is_some() && self.cluster.is_ready(node).await => {
                let violation = format!("node {node} is ready with an empty directory");
                self.done.violations.push(violation);
            }
            None => {}
        }
        Ok(())
    }

    fn is_hit(&self, node: u64, kind: Kind) -> bool {
        let mut active = self.active.values();
        active.any(|active| {
            active.injected.planned.fault.kind == kind && active.injected.victims.contains(&node)
        })
    }

    async fn begin(&mut self, number: usize, planned: &PlannedFault) -> anyhow::Result<()> {
        let kind = planned.fault.kind;
        let victims = self.victims(&planned.fault.victims).await;
        let (mut tracers, mut joined) = (Vec::new(), None);
        if matches!(kind, Kind::Exchange | Kind::Undrain) {
            joined = Some(self.join().await?);
        }
        let mut skipped = self.tools.missing(kind).map(str::to_owned);
        if skipped.is_none()
            && let Some(node) = victims.iter().find(|node| self.cluster.process(**node).is_none())
            && !kind.is_of_network()
            && !kind.changes_members()
        {
            skipped = Some(format!("node {node} does not run at this moment"));
        }
        if skipped.is_none() {
            for node in &victims {
                match self.hit(*node, planned).await {
                    Ok(tracer) => tracers.extend(tracer),
                    // strace worked in `prepare`, so a failure on a busy machine skips the fault
                    // and is not a violation.
                    Err(error) if matches!(kind, Kind::SyncError | Kind::SyncDelay) => {
                        skipped = Some(format!("{error:#}"));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        let now = Instant::now();
        let planned = planned.clone();
        let injected = InjectedFault { planned, victims, begun: now, ended: now, skipped };
        self.active.insert(number, ActiveFault { injected, tracers, cut_next: now, joined });
        self.set_link_qualities()?;
        let active = self.active.get_mut(&number).expect("it was inserted above");
        active.injected.begun = Instant::now();
        let at = active.injected.begun.duration_since(now);
        if at > Duration::from_secs(1) {
            self.done.notes.push(format!("changing the network took {at:?}"));
        }
        Ok(())
    }

    /// Injects a fault into one node.
    async fn hit(&mut self, node: u64, planned: &PlannedFault) -> anyhow::Result<Option<Tracer>> {
        let process = self.cluster.process(node);
        match planned.fault.kind {
            Kind::Kill | Kind::KillMajority => {
                self.cluster.kill(node);
            }
            Kind::Stop | Kind::StopMajority => self.cluster.pause(node)?,
            Kind::Restart => {
                if let Err(error) = self.cluster.stop(node).await {
                    self.done.violations.push(format!("node {node} does not stop: {error:#}"));
                    self.cluster.kill(node);
                }
            }
            Kind::Wipe => {
                self.cluster.kill(node);
                let data = self.cluster.data_directory(node).to_owned();
                fs::rename(&data, data.with_extension("aside")).context("moving the data aside")?;
                self.blank.insert(node);
                self.cluster.restart(node)?;
            }
            Kind::Exchange | Kind::Undrain => {
                self.order(node, NodeOrderView::Drain { node }).await?;
            }
            Kind::Replace => {
                self.cluster.discard(node)?;
                self.servers.set(&self.cluster.resp_addresses());
            }
            Kind::SyncError => {
                self.excused.insert(node, self.monitored_time + planned.length + END_TIMEOUT);
                let process = process.context("the node does not run")?;
                return Ok(Some(Tracer::attach(process, "fdatasync:error=EIO").await?));
            }
            Kind::SyncDelay => {
                let super::fault::Severity::Milliseconds(ms) = planned.fault.severity else {
                    return Ok(None);
                };
                let inject = format!("fdatasync:delay_enter={}", ms * 1000);
                let process = process.context("the node does not run")?;
                return Ok(Some(Tracer::attach(process, &inject).await?));
            }
            Kind::FullDisk => {
                self.tools.small_disk().context("the small disk is missing")?.fill()?
            }
            _ => {}
        }
        Ok(None)
    }

    async fn end(&mut self, number: usize) -> anyhow::Result<()> {
        let Some(mut active) = self.active.remove(&number) else { return Ok(()) };
        active.injected.ended = Instant::now();
        active.tracers.clear();
        let InjectedFault { planned, victims, skipped, .. } = &active.injected;
        if skipped.is_none() {
            for node in victims {
                match planned.fault.kind {
                    Kind::Stop | Kind::StopMajority if self.cluster.process(*node).is_some() => {
                        self.cluster.resume(*node)?;
                    }
                    Kind::Wipe => self.restore_directory(*node).await?,
                    Kind::Exchange => self.drain_and_remove(*node).await?,
                    Kind::Undrain => {
                        let new = active.joined.context("a node joined at the start")?;
                        self.order(*node, NodeOrderView::Undrain { node: *node }).await?;
                        self.drain_and_remove(new).await?;
                    }
                    Kind::Replace => self.replace(*node).await?,
                    Kind::SyncError => {
                        self.excused.insert(*node, self.monitored_time + END_TIMEOUT);
                        self.start_again(*node)?;
                    }
                    Kind::FullDisk => {
                        self.tools.small_disk().context("the small disk is missing")?.free()?
                    }
                    Kind::Kill | Kind::KillMajority | Kind::Restart => self.start_again(*node)?,
                    _ => {}
                }
            }
        }
        self.set_link_qualities()?;
        self.done.injected.push(active.injected);
        Ok(())
    }

    fn start_again(&mut self, node: u64) -> anyhow::Result<()> {
        match self.cluster.process(node) {
            None => self.cluster.restart(node),
            Some(_) => Ok(()),
        }
    }

    /// Waits until a node with an empty directory has refused to start, and starts it with its own
    /// directory.
    async fn restore_directory(&mut self, node: u64) -> anyhow::Result<()> {
        let deadline = self.monitored_time + REFUSAL_TIMEOUT;
        while self.cluster.process(node).is_some() && self.monitored_time < deadline {
            self.watch().await?;
            tokio::time::sleep(WATCH).await;
        }
        if self.cluster.process(node).is_some() {
            let violation =
                format!("node {node} does not refuse an empty directory in {REFUSAL_TIMEOUT:?}");
            self.done.violations.push(violation);
            self.cluster.kill(node);
        }
        self.blank.remove(&node);
        let data = self.cluster.data_directory(node).to_owned();
        if data.exists() {
            fs::remove_dir_all(&data).context("removing the directory of the blank node")?;
        }
        fs::rename(data.with_extension("aside"), &data).context("moving the data back")?;
        self.cluster.restart(node)
    }

    /// Removes the remaining faults and starts all nodes.
    fn heal(&mut self) -> anyhow::Result<()> {
        self.set_link_qualities()?;
        for node in self.cluster.nodes() {
            self.start_again(node)?;
        }
        Ok(())
    }

    /// Sets the quality of all links to the combination of all active faults.
    fn set_link_qualities(&self) -> anyhow::Result<()> {
        let nodes = self.cluster.nodes();
        let mut qualities = BTreeMap::new();
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                let faults = self.active.values().filter(|it| it.injected.skipped.is_none());
                let whole = faults.fold(LinkQuality::PERFECT, |whole, active| {
                    let InjectedFault { planned, victims, .. } = &active.injected;
                    combine(whole, planned.fault.link_quality(victims, *from, *to))
                });
                qualities.insert((*from, *to), whole);
            }
        }
        self.network.set_quality(self.cluster, &qualities)
    }

    async fn victims(&self, victims: &Victims) -> BTreeSet<u64> {
        match victims {
            Victims::Nodes(nodes) => nodes.clone(),
            Victims::All => self.cluster.nodes().into_iter().collect(),
            Victims::Busiest => BTreeSet::from([self.busiest().await]),
        }
    }

    /// The node that leads the most shards, according to the nodes that reply.
    async fn busiest(&self) -> u64 {
        let mut led: BTreeMap<u64, usize> = BTreeMap::new();
        for node in self.cluster.running() {
            let Ok(status) = self.cluster.status(node).await else { continue };
            let leads = status.shards.iter().filter(|shard| shard.role == "leader").count();
            led.insert(node, leads);
        }
        led.into_iter().max_by_key(|(_, leads)| *leads).map_or(1, |(node, _)| node)
    }
}
