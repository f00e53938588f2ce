//! `flotilla placement`: shows the planner's next splits, merges and moves, pauses and resumes
//! automatic placement, and says where shards should be led.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use flotilla::server::admin::placement::{PlacementOrderView, PlacementView, PreferenceView};
use flotilla::server::process::Failure;
use indicatif::HumanBytes;

use crate::client::admin::AdminTarget;
use crate::output::Format;
use crate::output::tables;

/// Maximum number of planned steps that are printed. The rest are only counted.
const STEPS_MAX: usize = 64;

/// Arguments of `flotilla placement`.
#[derive(Debug, Args)]
pub struct PlacementArgs {
    /// What to do.
    #[arg(value_enum, default_value_t = Action::Plan)]
    action: Action,

    /// With `prefer`: the nodes of this zone lead.
    #[arg(long, group = "preference")]
    zone: Option<String>,

    /// With `prefer`: this node leads the shards of which it has a replica.
    #[arg(long, value_name = "ID", group = "preference")]
    node: Option<u64>,

    /// With `prefer`: leaders are spread over all nodes again.
    #[arg(long, group = "preference")]
    none: bool,

    #[command(flatten)]
    asked: AdminTarget,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Show the next steps and their reasons; while paused, those that would follow a resume.
    Plan,
    /// Stop automatic splits, merges, moves and replacements in the whole cluster, also across restarts.
    Pause,
    /// Resume automatic splits, merges and moves.
    Resume,
    /// Gather the leaders in a --zone or on a --node, or spread them again with --none.
    Prefer,
}

/// Runs `flotilla placement`.
pub fn run(args: &PlacementArgs) -> Result<(), Failure> {
    if (args.action == Action::Prefer) != (args.zone.is_some() || args.node.is_some() || args.none)
    {
        return Err(Failure::usage(
            "`flotilla placement prefer` needs one of --zone, --node and --none, and no other action takes them",
        ));
    }
    let call = |order| args.asked.call("/placement", order, "has no automatic placement");
    let view: PlacementView = match args.action {
        Action::Plan => call(None)?,
        Action::Pause => call(Some(PlacementOrderView::Pause))?,
        Action::Resume => call(Some(PlacementOrderView::Resume))?,
        Action::Prefer => {
            let mut preference = PreferenceView::default();
            (preference.zone, preference.node) = (args.zone.clone(), args.node);
            args.asked.call("/placement/prefer", Some(preference), "cannot prefer leaders")?
        }
    };
    args.format.print(&view, || print(&view))
}

fn print(view: &PlacementView) {
    match view.paused {
        true => say!(
            "Placement is paused: until `flotilla placement resume` only orders about nodes are executed, and \
             missing copies made."
        ),
        false => say!("Placement is automatic."),
    }
    match view.split_bytes {
        Some(0) => say!("Shards do not split by size."),
        Some(bytes) => say!("Shards split above {}.", HumanBytes(bytes)),
        None => {}
    }
    if let Some(zone) = &view.preferred_zone {
        say!("Leaders are preferred in zone {zone}.");
    }
    if let Some(node) = view.preferred_node {
        say!("Leaders are preferred on node {node}.");
    }
    if !view.cells.is_empty() {
        let cells: Vec<String> = view.cells.iter().map(|cell| format!("{cell:?}")).collect();
        say!("Shards are kept on these cells of nodes: {}.", cells.join(", "));
    }
    if let Some(reason) = &view.waits_for {
        say!("Only repairs are planned now: {reason}.");
    }
    for node in &view.dead_nodes {
        say!("Node {node} has been away for longer than placement.replace_after.");
    }
    for held in view.held.iter().take(STEPS_MAX) {
        let limit = if held.action == "split by load" { "split_load" } else { "split_bytes" };
        say!(
            "Shard {} is above placement.{limit} and does not split: {}.",
            held.shard,
            held.reason
        );
    }
    let mut unmet: BTreeMap<&str, usize> = BTreeMap::new();
    for step in &view.led_elsewhere {
        *unmet.entry(&step.reason).or_default() += 1;
    }
    for (reason, count) in &unmet {
        let shards = if *count == 1 { "shard is" } else { "shards are" };
        say!("{count} {shards} not led by a preferred node: {reason}.");
    }
    if view.steps.is_empty() {
        if unmet.is_empty() {
            say!("There is nothing to do now.");
        }
        return;
    }
    let mut table =
        tables::table(&["#shard", if view.paused { "if resumed" } else { "next step" }, "why"]);
    for step in view.steps.iter().take(STEPS_MAX) {
        table.add_row([&step.shard.to_string(), &step.action, &step.reason]);
    }
    if view.steps.len() > STEPS_MAX {
        let more = format!("and {} more: -o json lists all", view.steps.len() - STEPS_MAX);
        table.add_row(["", &more]);
    }
    say!("{table}");
}
