//! `flotilla placement`: shows the planner's next splits, merges and moves, and pauses and resumes
//! automatic placement.

use clap::{Args, ValueEnum};
use flotilla::server::admin::placement::{PlacementOrderView, PlacementView};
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
}

/// Runs `flotilla placement`.
pub fn run(args: &PlacementArgs) -> Result<(), Failure> {
    let order = match args.action {
        Action::Plan => None,
        Action::Pause => Some(PlacementOrderView::Pause),
        Action::Resume => Some(PlacementOrderView::Resume),
    };
    let view: PlacementView = args.asked.call("/placement", order, "has no automatic placement")?;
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
    if let Some(reason) = &view.waits_for {
        say!("Only repairs are planned now: {reason}.");
    }
    for node in &view.dead_nodes {
        say!("Node {node} has been away for longer than placement.replace_after.");
    }
    for held in view.held.iter().take(STEPS_MAX) {
        say!(
            "Shard {} is above placement.split_bytes and does not split: {}.",
            held.shard,
            held.reason
        );
    }
    if view.steps.is_empty() {
        return say!("There is nothing to do now.");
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
