//! `flotilla status`: queries admin ports and derives a verdict from their reports.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use flotilla::server::admin::Verdict;
use flotilla::server::admin::health::LeaderlessView;
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use flotilla_router::printable;
use serde_json::{Value, json};

use crate::client::node_reports::{NodeReports, ask_all};
use crate::context::destination::AdminAddr;
use crate::output::Format;
use crate::output::tables;

/// Arguments of `flotilla status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    admin: AdminAddr,

    #[command(flatten)]
    format: Format,

    /// How long to wait for each node.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = typed::seconds)]
    timeout: Duration,

    /// Wait until the cluster is Healthy, at most this long, and fail if it is not. Use it between
    /// the steps of a rolling restart.
    #[arg(long, value_name = "DURATION", value_parser = typed::seconds)]
    wait: Option<Duration>,
}

/// An upper bound for the duration of a successful leader election.
const ELECTION_MAX: Duration = Duration::from_secs(3);

/// Interval between queries while waiting.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);

impl NodeReports<'_> {
    /// True if a shard lost its leader so recently that an election may still succeed. The shard is
    /// reported as failed only after `ELECTION_MAX`.
    fn is_electing(&self) -> bool {
        let health = self.reports.iter().filter_map(|report| report.health.as_ref());
        let is_recent = |shard: &LeaderlessView| {
            self.verdict.unavailable.contains(&shard.group)
                && u128::from(shard.for_ms) < ELECTION_MAX.as_millis()
        };
        health.flat_map(|health| &health.leaderless).any(is_recent)
    }
}

/// Runs `flotilla status`. Fails if no node responds, or if some shard cannot serve.
pub fn run(args: &StatusArgs) -> Result<(), Failure> {
    let until = args.wait.map(|wait| Instant::now() + wait);
    let reports = loop {
        let reports = ask_all(&args.admin.find()?.addresses, args.timeout)?;
        let is_over = until.is_none_or(|until| Instant::now() >= until);
        if reports.is_healthy() || (is_over && !reports.is_electing()) {
            break reports;
        }
        std::thread::sleep(WAIT_INTERVAL);
    };
    args.format.print(&as_json(&reports), || print_tables(&reports))?;
    let verdict = &reports.verdict;
    if reports.reports.is_empty() {
        return Err(Failure::runtime("no node gave its status"));
    }
    if verdict.shards == 0 && !verdict.empty_nodes.is_empty() {
        return Err(Failure::runtime("the queried nodes hold no replicas: name the others too"));
    }
    if !verdict.is_available() {
        return Err(Failure::runtime(advice(verdict)));
    }
    if !verdict.read_only.is_empty() {
        return Err(Failure::runtime(match verdict.lost_file_nodes.is_empty() {
            true if verdict.full_nodes.is_empty() && !verdict.damaged_nodes.is_empty() => {
                "some shards accept no writes: see docs/operate/repair.md#all-replicas-damaged"
            }
            true => "some shards accept no new data: free disk space",
            false => "some shards accept no writes: make a backup before stopping any node",
        }));
    }
    if let Some(wait) = args.wait
        && !reports.is_healthy()
    {
        let wait = humantime::format_duration(wait);
        return Err(Failure::runtime(format!("not healthy after {wait}: {}", next_step(&reports))));
    }
    Ok(())
}

/// Advice for a cluster that serves requests but is not healthy. It must not contradict
/// `flotilla node check`.
fn next_step(reports: &NodeReports<'_>) -> String {
    let verdict = &reports.verdict;
    match reports.unreachable.first() {
        Some((address, _)) if verdict.is_healthy() && reports.silent.is_empty() => {
            format!("{address} does not answer: start its node, or leave it out of the addresses")
        }
        _ if verdict.survives_losses > Some(0) => {
            "stop another node only if `flotilla node check NODE` allows it".to_owned()
        }
        _ => "do not stop another node".to_owned(),
    }
}

/// Advice for a cluster with shards that cannot serve.
fn advice(verdict: &Verdict) -> String {
    let ids = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    if !verdict.missing_nodes.is_empty() {
        return format!(
            "some shards cannot serve: start the nodes that are not reached. If they are lost for good, `flotilla \
             recover --lost {}` says how the others go on",
            ids(&verdict.missing_nodes)
        );
    }
    if verdict.lost.is_empty() {
        return "some shards cannot serve".to_owned();
    }
    let nodes = Some(ids(&verdict.replaced_nodes)).filter(|nodes| !nodes.is_empty());
    format!(
        "some shards cannot serve, and do not return by themselves: `flotilla recover --lost {}` says what is left of \
         them. With `--apply --begin-empty` those without a copy begin empty; their keys come back only from a backup",
        nodes.as_deref().unwrap_or("ID")
    )
}

fn print_tables(reports: &NodeReports<'_>) {
    if !reports.reports.is_empty() {
        say!("{}", printable::line(&reports.verdict));
        let zones = &reports.verdict.zones;
        let mut titles = vec!["node", "cluster", "version", "#replicas", "#leads"];
        titles.extend((!zones.is_empty()).then_some("zone"));
        let mut nodes = tables::table(&titles);
        let mut views: Vec<_> = reports.reports.iter().map(|report| &report.view).collect();
        views.sort_by_key(|view| view.node_id);
        for view in views {
            let leads = view.shards.iter().filter(|shard| shard.role == "leader").count();
            let zone = zones.iter().find(|zone| zone.nodes.contains(&view.node_id));
            let cells = [
                format!("node {}", view.node_id),
                view.cluster.clone(),
                view.version.clone(),
                view.shards.len().to_string(),
                leads.to_string(),
            ];
            nodes.add_row(cells.into_iter().chain(zone.map(|zone| zone.name.clone())));
        }
        say!("{nodes}");
        say!("{}", tables::shards(&reports.reports));
        let hints = reports.reports.iter().flat_map(|report| &report.view.hints);
        let hints: BTreeSet<&String> = hints.collect();
        hints.iter().for_each(|hint| say!("Hint: {}.", printable::line(hint)));
    }
    for note in &reports.notes {
        say!("{}", printable::line(note));
    }
    reports.say_absent();
    reports.verdict.zone_advice.iter().for_each(|advice| say!("{}", printable::line(advice)));
}

fn as_json(reports: &NodeReports<'_>) -> Value {
    let verdict = &reports.verdict;
    let mut report = json!({
        "verdict": verdict.to_string(),
        "available": verdict.is_available(),
        "healthy": reports.is_healthy(),
        "survives_losses": verdict.survives_losses,
        "survives_zone_loss": verdict.survives_zone_loss(),
        "zones": verdict.zones,
        "findings": verdict.absences.iter().chain(&verdict.zone_advice).collect::<Vec<_>>(),
        "unavailable": verdict.unavailable,
        "lost": verdict.lost,
        "degraded": verdict.degraded,
        "read_only": verdict.read_only,
        "fetching_nodes": verdict.fetching_nodes,
        "missing_nodes": verdict.missing_nodes,
        "stopping_nodes": verdict.stopping_nodes,
        "opening_nodes": verdict.opening_nodes,
        "joining_nodes": verdict.joining_nodes,
        "draining_nodes": verdict.draining_nodes,
        "replaced_nodes": verdict.replaced_nodes,
        "vacated_nodes": verdict.vacated_nodes,
        "unlinked_nodes": verdict.unlinked_nodes,
        "behind_nodes": verdict.behind_nodes,
        "full_nodes": verdict.full_nodes,
        "slow_nodes": verdict.slow_nodes,
        "nodes": reports.reports,
    });
    reports.add_absent(&mut report);
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla::server::admin::health::NodeReport;
    use flotilla_server::Assessment;

    /// Without a note about stalled writes, the cluster would look healthy.
    #[test]
    fn writes_that_wait_for_the_store_are_noted() {
        let report = |stalled: &[u64]| {
            let status = json!({
                "node_id": 2, "cluster": "a", "shards": [], "health": { "stalled": stalled }
            });
            serde_json::from_value::<NodeReport>(status).expect("a status")
        };
        let notes = |report| Assessment::of(&[report]).notes();
        assert_eq!(notes(report(&[])), [""; 0]);
        let notes = notes(report(&[4, 7]));
        assert!(
            notes[0].contains("writes of 2 shards wait until the store of node 2"),
            "{notes:?}"
        );
    }
}
