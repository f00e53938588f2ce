//! `flotilla slow`: the latest slow requests of all nodes, with the time of each step.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use clap::Args;
use flotilla::server::admin::diagnosis::{SlowRequestView, SlowView, meaning_of};
use flotilla::server::process::Failure;

use super::{ms_text, read, steps_text, time_text, warn_of};
use crate::client::admin::AdminTarget;
use crate::output::tables;
use crate::output::{Format, print_json};

/// Show the latest slow requests, and the steps in which they have spent their time.
#[derive(Debug, Args)]
pub struct SlowArgs {
    #[command(flatten)]
    asked: AdminTarget,

    /// Only requests to this shard.
    #[arg(long, value_name = "SHARD")]
    shard: Option<u64>,

    /// How many of the latest requests to show.
    #[arg(short = 'n', long, value_name = "N", default_value = "20")]
    last: NonZeroUsize,

    #[command(flatten)]
    format: Format,
}

/// Runs `flotilla slow`.
pub fn run(args: &SlowArgs) -> Result<(), Failure> {
    let mut view: SlowView = read(&args.asked, "/slow")?;
    view.requests.retain(|request| args.shard.is_none() || args.shard == request.shard);
    view.requests.drain(..view.requests.len().saturating_sub(args.last.get()));
    warn_of(&view.silent);
    if args.format.is_json() {
        return print_json(&view);
    }
    let Some(summary) = summary(&view.requests) else {
        let of = args.shard.map(|shard| format!(" for shard {shard}")).unwrap_or_default();
        say!("No slow request is recorded{of}. A request is slow from diagnosis.slow_after on.");
        return Ok(());
    };
    let mut table =
        tables::table(&["ended", "#node", "#shard", "request", "#ms", "steps in ms", "outcome"]);
    for request in &view.requests {
        let retried = request.retried.as_ref().map(|cause| format!(", retried: {cause}"));
        table.add_row([
            time_text(request.at_ms),
            request.node_id.to_string(),
            request.shard.map(|shard| shard.to_string()).unwrap_or_default(),
            format!("{} {}", request.operation, request.key),
            ms_text(request.ms),
            steps_text(&request.steps),
            format!("{}{}", request.outcome, retried.unwrap_or_default()),
        ]);
    }
    say!("{table}\nThey have spent {summary}.");
    Ok(())
}

/// Describes the step in which `requests` spent the most time; `None` if they have no steps.
pub(super) fn summary(requests: &[SlowRequestView]) -> Option<String> {
    let mut times: BTreeMap<&str, f64> = BTreeMap::new();
    for step in requests.iter().flat_map(|request| &request.steps) {
        *times.entry(&step.step).or_default() += step.ms;
    }
    let total: f64 = times.values().sum();
    let (step, ms) = times.into_iter().max_by(|one, other| one.1.total_cmp(&other.1))?;
    Some(format!("{:.0} % of their time in `{step}`: {}", ms / total * 100.0, meaning_of(step)))
}
