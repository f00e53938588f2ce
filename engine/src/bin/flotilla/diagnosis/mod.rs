//! Commands that show what a cluster does, and why it is slow. Any node answers for the whole
//! cluster.

pub mod events;
pub mod explain;
pub mod slow;
pub mod top;

use std::time::{Duration, UNIX_EPOCH};

use flotilla::server::admin::cluster::SilentNode;
use flotilla::server::admin::diagnosis::{Overview, StepView};
use flotilla::server::process::{Failure, complain};
use serde::de::DeserializeOwned;

use crate::client::admin::AdminTarget;

fn read<T: DeserializeOwned>(asked: &AdminTarget, path: &str) -> Result<T, Failure> {
    asked.call(path, None::<()>, "records no events and no slow requests")
}

/// Fetches the cluster's overview. This takes a second, during which the nodes measure their rates.
fn overview(asked: &AdminTarget) -> Result<Overview, Failure> {
    read(asked, "/overview")
}

/// Warns that these nodes did not respond, so that the output lacks their data.
fn warn_of(silent: &[SilentNode]) {
    for SilentNode { node_id, reason, .. } in silent {
        complain(format_args!("flotilla: nothing from node {node_id}: {reason}"));
    }
}

/// Formats a Unix time in milliseconds as the log does, in RFC 3339.
fn time_text(at_ms: u64) -> String {
    // RFC 3339 cannot express years after 9999.
    let at = UNIX_EPOCH + Duration::from_millis(at_ms.min(253_402_300_799_000));
    humantime::format_rfc3339_millis(at).to_string()
}

/// Formats milliseconds with about three significant digits.
fn ms_text(ms: f64) -> String {
    let decimals = [100.0, 10.0].iter().position(|least| ms >= *least).unwrap_or(2);
    format!("{ms:.decimals$}")
}

/// Lists the steps of a request that took at least 1 % of its time: `queue 1.20, sync 180`.
fn steps_text(steps: &[StepView]) -> String {
    let total: f64 = steps.iter().map(|step| step.ms).sum();
    let notable = steps.iter().filter(|step| step.ms >= total / 100.0);
    notable.map(|it| format!("{} {}", it.step, ms_text(it.ms))).collect::<Vec<_>>().join(", ")
}

/// `node 1`, or `nodes 1, 2`.
fn nodes_text(nodes: &[u64]) -> String {
    let ids = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    format!("{} {ids}", if nodes.len() == 1 { "node" } else { "nodes" })
}
