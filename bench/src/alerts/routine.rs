//! The scene of routine operations on a healthy cluster under load, during which no alert may fire.
//!
//! The cluster starts from data directories written by the first release, so that the upgrade
//! really changes the format.

use std::fs::File;

use anyhow::{Context, bail};
use flate2::read::GzDecoder;
use flotilla::server::admin::upgrade::OrderName;

use super::clients::{Clients, Traffic};
use super::expressions;
use super::prometheus::Rule;
use super::promql::tokens;
use super::testbed::{Deadline, FiredAlerts, Scene, SceneSetup, Testbed};
use crate::cluster::{ClusterArgs, READY_TIMEOUT};
use crate::load::scratch::scratch_directory;

/// The routine scene. At its speed-up factor a node may be down for 20 seconds; a restart takes
/// two.
pub(super) static SCENE: Scene = Scene {
    name: "routine",
    factor: 3,
    needs: None,
    alerts: &[],
    steps: |setup| Box::pin(steps(setup)),
};

/// Prometheus drops empty labels, so without a zone no series would have the label that the rules about zones use.
const ZONE: &str = "placement.zone = 'north'";

/// An archive with the data directories of three nodes in format 1. `NAME` and `BORDERS` are its
/// cluster name and shard boundaries.
const ARCHIVE: &str = "engine/tests/released/6954a67/three-nodes.tar.gz";
const NAME: &str = "flotilla";
const BORDERS: &str = "k,t";

/// Alerts that may fire in the routine scene. Two concern this machine's disk, which other programs
/// fill too. The third is correct, because the scene makes no backup.
const NOT_JUDGED: [&str; 3] =
    ["FlotillaDiskFilling", "FlotillaDiskFullSoon", "FlotillaBackupMissing"];

async fn steps(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let data = scratch_directory("flotilla-alerts-", None)?;
    let archive = File::open(setup.repository.join(ARCHIVE)).context(ARCHIVE)?;
    tar::Archive::new(GzDecoder::new(archive)).unpack(data.path())?;
    let mut placement = setup.placement(3);
    placement.data_directories =
        (1..=3).map(|id| (id, data.path().join(format!("node{id}")))).collect();
    let args = ClusterArgs {
        split_at: Some(BORDERS.to_owned()),
        server_args: vec!["--cluster-name".to_owned(), NAME.to_owned()],
        ..setup.cluster()
    };
    let mut testbed = Testbed::start_at(setup, &args, placement, ZONE).await?;
    let clients = Traffic::LIGHT.send(&testbed.cluster.resp_addresses());

    restart(&mut testbed).await?;
    judge(&testbed, &clients, "a rolling restart").await?;
    upgrade(&testbed).await?;
    judge(&testbed, &clients, "the rise from format 1 to the newest").await?;
    join(&mut testbed, &args).await?;
    judge(&testbed, &clients, "the join of a fourth node").await?;
    expressions::check(&testbed).await?;
    Ok(Vec::new())
}

async fn restart(testbed: &mut Testbed) -> anyhow::Result<()> {
    for id in testbed.cluster.nodes() {
        testbed.cluster.stop(id).await?;
        // Wait for a failed scrape, or the restart might fall between two scrapes.
        testbed.until(&format!("up{{instance=\"node-{id}\"}} == 0")).await?;
        testbed.cluster.restart(id)?;
        testbed.cluster.wait_ready(READY_TIMEOUT).await?;
        testbed.until("count(flotilla_ready == 1) == 3").await?;
    }
    Ok(())
}

async fn upgrade(testbed: &Testbed) -> anyhow::Result<()> {
    testbed.until("count(flotilla_shards_format == 1) == 3").await?;
    let newest = testbed.cluster.order_upgrade(1, OrderName::Finish).await?.reads;
    testbed.until(&format!("count(flotilla_shards_format == {newest}) == 3")).await
}

async fn join(testbed: &mut Testbed, args: &ClusterArgs) -> anyhow::Result<()> {
    let place = testbed.announce(4, ZONE).await?;
    testbed.cluster.start_joining(args, place)?;
    testbed.cluster.wait_ready(READY_TIMEOUT).await?;
    let deadline = Deadline::new();
    while let Some(left) = testbed.cluster.unsettled(3).await? {
        deadline.pause(&left).await?;
    }
    testbed.until("count(flotilla_ready == 1) == 4").await
}

/// Waits until no alert is about to fire; fails if any has fired since the start.
async fn judge(testbed: &Testbed, clients: &Clients, what: &str) -> anyhow::Result<()> {
    let deadline = Deadline::new();
    let is_judged = |name: &String| !NOT_JUDGED.contains(&name.as_str());
    loop {
        let rules = testbed.prometheus.rules().await?;
        let mut fired = alerts_ever_in_state(testbed, "firing").await?;
        if clients.has_timed_out() {
            // After a write timeout this alert is correct: the machine stalled for seconds.
            fired.retain(|alert| alert != "FlotillaWritesInDoubt");
        }
        if let Some(alert) = fired.into_iter().find(is_judged) {
            bail!("{alert} fired during {what}");
        }
        let may_fire = |rule: &&Rule| !rule.alerts.is_empty() && !outlasts_its_windows(rule);
        match rules.iter().filter(may_fire).map(|rule| &rule.name).find(|name| is_judged(name)) {
            Some(alert) => deadline.pause(&format!("{alert} is pending after {what}")).await?,
            None => break,
        }
    }
    if clients.has_timed_out() {
        testbed.say("a write timed out, so FlotillaWritesInDoubt may fire");
    }
    let pending =
        alerts_ever_in_state(testbed, "pending").await?.join(", ").replace("Flotilla", "");
    testbed.say(&format!("silent through {what}; pending at times so far: {pending}"));
    Ok(())
}

/// The alerts that have been in `state`.
async fn alerts_ever_in_state(testbed: &Testbed, state: &str) -> anyhow::Result<Vec<String>> {
    let query =
        format!("count by (alertname) (count_over_time(ALERTS{{alertstate=\"{state}\"}}[1d]))");
    let series = testbed.prometheus.query(&query).await?;
    Ok(series.into_iter().flat_map(|series| series.metric.into_values()).collect())
}

/// True if a rule has range windows, and its `for:` is at least twice the longest. One short event
/// then leaves the alert pending for the length of the window, but cannot make it fire.
fn outlasts_its_windows(rule: &Rule) -> bool {
    let windows = tokens(&rule.query).into_iter().filter_map(|token| token.strip_prefix('['));
    let windows = windows.filter_map(|it| humantime::parse_duration(it.trim_end_matches(']')).ok());
    windows.max().is_some_and(|longest| 2.0 * longest.as_secs_f64() <= rule.duration)
}
