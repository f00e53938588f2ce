//! `flotilla node`: inspects and changes single nodes of a running cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use flotilla::server::admin::Verdict;
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use serde_json::json;

use super::membership;
use crate::client::node_reports::{NodeReports, ask_all, unreported};
use crate::context::destination::AdminAddr;
use crate::output::Format;

/// Arguments of `flotilla node`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    #[command(subcommand)]
    action: Action,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Check whether a node may be stopped now. The exit code is 0 if every shard serves without
    /// the node, and 1 if some would wait for it or another connected node did not report.
    Check(CheckArgs),
    /// List the nodes of the cluster, with what is left to move.
    List(membership::ListArgs),
    /// Move all replicas away from a node, before it is removed. Shows the progress; Ctrl-C ends only
    /// this command.
    Drain(membership::DrainArgs),
    /// Cancel a drain: the node stays, and gets its share of the replicas.
    Undrain(membership::OrderArgs),
    /// Give up a node whose machine or disk is lost, and replace its replicas on other nodes. Shows the
    /// progress; Ctrl-C ends only this command.
    Replace(membership::ReplaceArgs),
    /// Remove a node permanently. The node must have no replicas, and be drained, replaced or
    /// absent.
    Remove(membership::OrderArgs),
    /// Set the number of replicas of each shard.
    Copies(membership::CopiesArgs),
}

#[derive(Debug, Args)]
struct CheckArgs {
    /// The id of the node to stop.
    #[arg(value_name = "NODE")]
    node: u64,

    #[command(flatten)]
    admin: AdminAddr,

    /// How long to wait for each node.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = typed::seconds)]
    timeout: Duration,
}

/// Runs `flotilla node`.
pub fn run(args: &NodeArgs) -> Result<(), Failure> {
    let format = args.format;
    match &args.action {
        Action::Check(args) => check(args, format),
        Action::List(args) => membership::list(args, format),
        Action::Drain(args) => membership::drain(args, format),
        Action::Undrain(args) => membership::undrain(args, format),
        Action::Replace(args) => membership::replace(args, format),
        Action::Remove(args) => membership::remove(args, format),
        Action::Copies(args) => membership::copies(args, format),
    }
}

fn check(args: &CheckArgs, format: Format) -> Result<(), Failure> {
    let asked = ask_all(&args.admin.find()?.addresses, args.timeout)?;
    let (node, verdict) = (args.node, &asked.verdict);
    let waiting = Verdict::waits_for(&asked.reports, node);
    if waiting.is_none() && verdict.shards > 0 {
        let known = joined(asked.reports[0].view.nodes.iter().map(|node| node.node_id));
        return Err(Failure::usage(format!("there is no node {node}; the nodes are {known}")));
    }
    let waiting = waiting.unwrap_or_default();
    let uncertain = missing_reports(&asked, node);
    let is_needed = uncertain.is_none() && !waiting.is_empty();
    let objection = uncertain.or_else(|| is_needed.then(|| needed(verdict, node, waiting.len())));
    let stops_changes = is_needed_for_changes(&asked, node);
    let mut result = json!({
        "node_id": node, "may_stop": objection.is_none(), "reason": objection,
        "verdict": verdict.to_string(), "shards": verdict.shards, "waiting_shards": waiting,
        "stops_changes": stops_changes,
    });
    asked.add_absent(&mut result);
    format.print(&result, || {
        asked.say_absent();
        if is_needed {
            say!("{verdict}");
        } else if objection.is_none() {
            say!("node {node} may be stopped: all {} shards serve without it", verdict.shards);
            if stops_changes {
                say!(
                    "But the list of nodes has no majority without it: until a node returns, none can join or be \
                     replaced, and no shard moves or splits."
                );
            }
        }
    })?;
    objection.map_or(Ok(()), |reason| Err(Failure::runtime(reason)))
}

/// True if the voters of the meta group that have reported are no majority without `node`, which is one of its voters.
fn is_needed_for_changes(asked: &NodeReports<'_>, node: u64) -> bool {
    let groups = asked.reports.iter().filter_map(|it| it.health.as_ref()?.meta_group.as_ref());
    let Some(meta) = groups.max_by_key(|meta| meta.conf_version) else { return false };
    let stays =
        |voter: &&u64| **voter != node && asked.reports.iter().any(|it| it.view.node_id == **voter);
    meta.nodes.contains(&node) && meta.nodes.iter().filter(stays).count() <= meta.nodes.len() / 2
}

/// Why the status reports do not suffice to decide whether `node` may stop. Every other connected
/// node must have reported, because only that node knows whether its replicas are suspect or its
/// disk is full.
fn missing_reports(asked: &NodeReports<'_>, node: u64) -> Option<String> {
    if asked.reports.is_empty() {
        return Some("no node responded".to_owned());
    }
    if asked.verdict.shards == 0 {
        return Some(asked.verdict.to_string());
    }
    let mut silent = unreported(&asked.reports, &asked.reports);
    silent.remove(&node);
    (!silent.is_empty()).then(|| {
        format!("node {} did not report: name the admin addresses of all nodes", joined(silent))
    })
}

fn needed(verdict: &Verdict, node: u64, waiting: usize) -> String {
    let delayed = if verdict.slow_nodes.is_empty() { "" } else { ", or wait for a slow disk," };
    format!(
        "do not stop node {node}: {waiting} of {} shards would not serve all requests{delayed} without it",
        verdict.shards
    )
}

fn joined(nodes: impl IntoIterator<Item = u64>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
