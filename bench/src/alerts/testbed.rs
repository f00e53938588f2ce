//! A [`Scene`] is one part of the check. It runs on a [`Testbed`]: a cluster with a Prometheus that scrapes it.
//!
//! Invariant: an alert counts as fired only if it was not firing just before its cause was
//! triggered, and if its summary names the expected node or the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures_util::future::LocalBoxFuture;
use tempfile::TempDir;

use super::prometheus::{Prometheus, Rule};
use super::rules::{Rules, faster};
use crate::cluster::{Addresses, Cluster, ClusterArgs, NodePlace, Placement, READY_TIMEOUT};
use crate::load::scratch::scratch_directory;

/// The names of the alerts that fired after a scene triggered their causes.
pub(super) type FiredAlerts = Vec<&'static str>;

/// One part of the alert check, run on a cluster of its own.
pub(super) struct Scene {
    pub(super) name: &'static str,
    /// All durations in the rules are divided by this factor. The windows of the scene's alerts
    /// must still span several scrapes.
    pub(super) factor: u32,
    /// A prerequisite that a machine may lack. Scenes that have one run only on request.
    pub(super) needs: Option<&'static str>,
    /// The alerts that the scene triggers.
    pub(super) alerts: &'static [&'static str],
    pub(super) steps: fn(SceneSetup) -> LocalBoxFuture<'static, anyhow::Result<FiredAlerts>>,
}

impl Scene {
    /// Runs the scene's steps; fails unless each of its alerts fired.
    pub(super) async fn play(&self, setup: SceneSetup) -> anyhow::Result<()> {
        let needs = self.needs.map(|needs| format!(", which needs {needs}")).unwrap_or_default();
        let fired = (self.steps)(setup).await;
        let fired = fired.with_context(|| format!("scene {}{needs}", self.name))?;
        for alert in self.alerts {
            ensure!(fired.contains(alert), "scene {} makes no cause for {alert}", self.name);
        }
        Ok(())
    }
}

/// Number of ports per scene: one for Prometheus, and three for each of four nodes.
pub(super) const PORTS: usize = 1 + 4 * 3;

/// Timeout of each wait in a scene. Most waits take a few seconds.
const TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE: Duration = Duration::from_millis(200);

/// Settings of all nodes: small files, few threads.
const SMALL: &str = "lanes = 1\nlimits.value_bytes_max = '1MiB'\nstorage.segment_bytes = '3MiB'\n";

/// The settings and paths from which a scene builds its testbed.
pub(super) struct SceneSetup {
    pub(super) name: &'static str,
    pub(super) factor: u32,
    pub(super) repository: PathBuf,
    pub(super) binary: Option<PathBuf>,
    pub(super) prometheus: PathBuf,
    pub(super) rules: Rules,
    /// [`PORTS`] free ports.
    pub(super) ports: Vec<SocketAddr>,
    /// When the `alerts` command started.
    pub(super) began: Instant,
}

impl SceneSetup {
    /// The addresses of node `id`, from 1 to 4.
    pub(super) fn addresses(&self, id: u64) -> Addresses {
        let ports = &self.ports[id as usize * 3 - 2..];
        Addresses { peer: ports[0], resp: ports[1], admin: ports[2] }
    }

    /// The placement of the first `nodes` nodes.
    pub(super) fn placement(&self, nodes: u64) -> Placement {
        Placement::of((1..=nodes).map(|id| (id, self.addresses(id))).collect())
    }

    /// The arguments for a cluster with one shard.
    pub(super) fn cluster(&self) -> ClusterArgs {
        let (binary, server_args) = (self.binary.clone(), Vec::new());
        ClusterArgs { binary, nodes: 1, shards: 1, split_at: None, dir: None, server_args }
    }
}

/// The deadline of a polling loop.
pub(super) struct Deadline(Instant);

impl Deadline {
    pub(super) fn new() -> Deadline {
        Deadline(Instant::now() + TIMEOUT)
    }

    /// Pauses before the next attempt; fails with `unmet` when the time is over.
    pub(super) async fn pause(&self, unmet: &str) -> anyhow::Result<()> {
        if Instant::now() >= self.0 {
            bail!("after {TIMEOUT:?}: {unmet}");
        }
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}

/// An alert's name, and a substring that its summary must contain.
pub(super) type ExpectedAlert = (&'static str, &'static str);

/// A cluster and the Prometheus that scrapes it.
pub(super) struct Testbed {
    pub(super) setup: SceneSetup,
    pub(super) cluster: Cluster,
    pub(super) prometheus: Prometheus,
    /// The names of the alerts that fired after the scene triggered their causes.
    pub(super) fired: Vec<&'static str>,
    cause: &'static str,
    awaited: Vec<ExpectedAlert>,
    /// Deadline for the awaited alerts. It starts at the first poll, after their cause has been
    /// triggered.
    deadline: Option<Deadline>,
    /// Declared last, so that the directory is removed after the processes have ended.
    directory: TempDir,
}

impl Testbed {
    /// Starts `nodes` nodes with one shard.
    pub(super) async fn start(
        setup: SceneSetup,
        nodes: u64,
        settings: &str,
    ) -> anyhow::Result<Testbed> {
        let (args, placement) = (setup.cluster(), setup.placement(nodes));
        Testbed::start_at(setup, &args, placement, settings).await
    }

    /// Starts a cluster with `settings`, which are lines of TOML, and waits until all its nodes are scraped.
    pub(super) async fn start_at(
        setup: SceneSetup,
        args: &ClusterArgs,
        mut placement: Placement,
        settings: &str,
    ) -> anyhow::Result<Testbed> {
        let directory = scratch_directory("flotilla-alerts-", None)?;
        let mut targets = BTreeMap::new();
        for (id, addresses) in &placement.addresses {
            targets.insert(*id, addresses.admin);
            let wrapper = placement.wrappers.entry(*id).or_default();
            wrapper.extend(configure(directory.path(), *id, settings)?);
        }
        let cluster = Cluster::start_at(args, placement).await?;
        let rules = faster(&setup.rules.text, setup.factor)?;
        let home = directory.path().join("prometheus");
        let prometheus =
            Prometheus::start(&setup.prometheus, &home, setup.ports[0], &rules, &targets).await?;
        let (fired, awaited, deadline) = (Vec::new(), Vec::new(), None);
        let testbed =
            Testbed { setup, cluster, prometheus, fired, cause: "", awaited, deadline, directory };
        testbed.until(&format!("count(flotilla_ready == 1) == {}", targets.len())).await?;
        testbed.say(&format!("the rules run {} times as fast", testbed.setup.factor));
        Ok(testbed)
    }

    /// A directory for the scene's own files.
    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn say(&self, text: &str) {
        println!(
            "{:>6.1} s  {:<9} {text}",
            self.setup.began.elapsed().as_secs_f64(),
            self.setup.name
        );
    }

    /// Adds a node that is about to join to the scrape targets. Returns its addresses and settings
    /// once Prometheus tries to scrape it.
    pub(super) async fn announce(&self, id: u64, settings: &str) -> anyhow::Result<NodePlace> {
        let targets = (1..=id).map(|id| (id, self.setup.addresses(id).admin));
        self.prometheus.set_targets(&targets.collect())?;
        self.until(&format!("count(up) == {id}")).await?;
        let wrapper = configure(self.directory(), id, settings)?;
        Ok(NodePlace { addresses: self.setup.addresses(id), data: None, wrapper })
    }

    /// Stops node `id`, starts it with other `settings`, and waits until all running nodes are ready.
    pub(super) async fn restart_with(&mut self, id: u64, settings: &str) -> anyhow::Result<()> {
        self.cluster.stop(id).await?;
        configure(self.directory(), id, settings)?;
        self.cluster.restart(id)?;
        self.cluster.wait_ready(READY_TIMEOUT).await
    }

    /// Waits until `expression` has a result.
    pub(super) async fn until(&self, expression: &str) -> anyhow::Result<()> {
        let deadline = Deadline::new();
        while self.prometheus.query(expression).await?.is_empty() {
            deadline.pause(&format!("no result for {expression}")).await?;
        }
        Ok(())
    }

    /// Waits until none of `alerts` fires, and records them as expected. The caller then triggers
    /// the `cause`.
    pub(super) async fn expect(
        &mut self,
        cause: &'static str,
        alerts: &[ExpectedAlert],
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new();
        loop {
            let rules = self.prometheus.rules().await?;
            match alerts.iter().find_map(|alert| summary(&rules, *alert)) {
                Some(summary) => deadline.pause(&format!("without a cause: {summary}")).await?,
                None => break,
            }
        }
        (self.cause, self.awaited, self.deadline) = (cause, alerts.to_vec(), None);
        Ok(())
    }

    /// True once all expected alerts have fired; otherwise pauses and returns false. For loops that
    /// must keep triggering the cause.
    pub(super) async fn have_fired(&mut self) -> anyhow::Result<bool> {
        let rules = self.prometheus.rules().await?;
        for alert in std::mem::take(&mut self.awaited) {
            match summary(&rules, alert) {
                Some(summary) => {
                    self.say(&format!("{} -> {}: {summary}", self.cause, alert.0));
                    self.fired.push(alert.0);
                }
                None => self.awaited.push(alert),
            }
        }
        if !self.awaited.is_empty() {
            let unmet = format!("{}, but no alert {:?}", self.cause, self.awaited);
            self.deadline.get_or_insert_with(Deadline::new).pause(&unmet).await?;
        }
        Ok(self.awaited.is_empty())
    }

    /// Waits until all expected alerts have fired.
    pub(super) async fn await_alerts(&mut self) -> anyhow::Result<()> {
        while !self.have_fired().await? {}
        Ok(())
    }
}

/// The summary of the alert if it fires.
fn summary(rules: &[Rule], (name, part): ExpectedAlert) -> Option<&str> {
    let alerts = rules.iter().filter(|rule| rule.name == name).flat_map(|rule| &rule.alerts);
    let firing = alerts.filter(|alert| alert.state == "firing");
    let summaries = firing.filter_map(|alert| alert.annotations.get("summary"));
    summaries.map(String::as_str).find(|summary| summary.contains(part))
}

/// Writes the settings file of node `id`; returns the command prefix that starts the node with it.
fn configure(directory: &Path, id: u64, settings: &str) -> anyhow::Result<Vec<String>> {
    let file = directory.join(format!("node-{id}.toml"));
    std::fs::write(&file, format!("{SMALL}{settings}\n"))?;
    Ok(vec!["env".to_owned(), format!("FLOTILLA_CONFIG={}", file.display())])
}
