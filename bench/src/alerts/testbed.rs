//! A [`Scene`] is one part of the check. It runs on a [`Testbed`]: a cluster with a Prometheus that scrapes it.
//!
//! Invariant: an alert counts as fired only if it did not fire just before its cause was made, and if its summary
//! names the expected node or the cluster.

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

/// The alerts that fired for their causes.
pub(super) type FiredAlerts = Vec<&'static str>;

/// One cluster's part of the check.
pub(super) struct Scene {
    pub(super) name: &'static str,
    /// All times of the rules are divided by this. The windows of its alerts must still hold several scrapes.
    pub(super) factor: u32,
    /// What it needs that a machine may lack; such scenes run only on request.
    pub(super) needs: Option<&'static str>,
    /// The alerts whose causes it makes.
    pub(super) alerts: &'static [&'static str],
    pub(super) steps: fn(SceneSetup) -> LocalBoxFuture<'static, anyhow::Result<FiredAlerts>>,
}

impl Scene {
    /// Runs the steps; fails unless they saw each of its alerts.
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

/// Ports of a scene: that of Prometheus, and those of four nodes.
pub(super) const PORTS: usize = 1 + 4 * 3;

/// Limit of each wait. Most take a few seconds.
const TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE: Duration = Duration::from_millis(200);

/// Settings of all nodes: small files, few threads.
const SMALL: &str = "lanes = 1\nlimits.value_bytes_max = '1MiB'\nstorage.segment_bytes = '3MiB'\n";

/// What a scene gets to build its testbed.
pub(super) struct SceneSetup {
    pub(super) name: &'static str,
    pub(super) factor: u32,
    pub(super) repository: PathBuf,
    pub(super) binary: Option<PathBuf>,
    pub(super) prometheus: PathBuf,
    pub(super) rules: Rules,
    /// [`PORTS`] free ones.
    pub(super) ports: Vec<SocketAddr>,
    /// The start of the command.
    pub(super) began: Instant,
}

impl SceneSetup {
    /// The addresses of node `id`, from 1 to 4.
    pub(super) fn addresses(&self, id: u64) -> Addresses {
        let ports = &self.ports[id as usize * 3 - 2..];
        Addresses { peer: ports[0], resp: ports[1], admin: ports[2] }
    }

    /// The first `nodes` nodes.
    pub(super) fn placement(&self, nodes: u64) -> Placement {
        Placement::of((1..=nodes).map(|id| (id, self.addresses(id))).collect())
    }

    /// A cluster with one shard.
    pub(super) fn cluster(&self) -> ClusterArgs {
        let (binary, server_args) = (self.binary.clone(), Vec::new());
        ClusterArgs { binary, nodes: 1, shards: 1, split_at: None, dir: None, server_args }
    }
}

/// The end of a wait.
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

/// An alert, and a part of its summary.
pub(super) type ExpectedAlert = (&'static str, &'static str);

/// A scraped cluster.
pub(super) struct Testbed {
    pub(super) setup: SceneSetup,
    pub(super) cluster: Cluster,
    pub(super) prometheus: Prometheus,
    /// The alerts that fired for their causes.
    pub(super) fired: Vec<&'static str>,
    cause: &'static str,
    awaited: Vec<ExpectedAlert>,
    /// Begins with the first look at the alerts, when their cause is made.
    deadline: Option<Deadline>,
    /// Last, so that it is removed after the processes have ended.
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

    /// The place of a node that is to join. Returns when Prometheus tries to scrape it.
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

    /// Waits until none of `alerts` fires. The caller then makes the `cause`.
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

    /// True when all expected alerts have fired; otherwise pauses. For causes that must be kept up.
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

/// Writes the settings of node `id`; returns the wrapper that starts it with them.
fn configure(directory: &Path, id: u64, settings: &str) -> anyhow::Result<Vec<String>> {
    let file = directory.join(format!("node-{id}.toml"));
    std::fs::write(&file, format!("{SMALL}{settings}\n"))?;
    Ok(vec!["env".to_owned(), format!("FLOTILLA_CONFIG={}", file.display())])
}
