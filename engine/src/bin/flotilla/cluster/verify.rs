//! `flotilla verify`: has a node compare the replicas of all shards, and shows its progress and result.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use flotilla::server::admin::verify::{VerifyRequest, VerifyView};
use flotilla::server::process::Failure;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::client::admin::AdminTarget;
use crate::output::Format;

/// Interval between queries for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Completes the error message for a release without the `/verify` route.
const LACK: &str = "cannot compare replicas";

/// Arguments of `flotilla verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// With --trust: the shard whose replicas differ. All shards are still compared.
    #[arg(long, value_name = "SHARD", requires = "trust")]
    shard: Option<u64>,

    /// Declare this node's replica of --shard right, and rebuild those that differ from it, even
    /// if they are the majority.
    #[arg(long, value_name = "NODE", requires = "shard")]
    trust: Option<u64>,

    #[command(flatten)]
    asked: AdminTarget,

    #[command(flatten)]
    format: Format,
}

/// Runs `flotilla verify`.
pub fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{wide_bar} {msg}  {eta}");
    bar.set_style(style.expect("a constant template is valid"));
    let ended = follow(args, &bar);
    bar.finish_and_clear();
    let view = ended?;
    if let Some(error) = &view.error {
        args.format.print(&view, || ())?;
        return Err(Failure::runtime(error));
    }
    args.format.print(&view, || show(&view))?;
    if !view.differences.is_empty() {
        return Err(Failure::runtime("replicas had different rows"));
    }
    if !view.uncompared.is_empty() || !view.unowned.is_empty() {
        return Err(Failure::runtime("not all replicas were compared: see `flotilla status`"));
    }
    Ok(())
}

/// Starts a comparison, or joins the one that is running, and waits for its end.
fn follow(args: &VerifyArgs, bar: &ProgressBar) -> Result<VerifyView, Failure> {
    let order = match args.shard.zip(args.trust) {
        Some((shard, node)) => VerifyRequest::Trust { shard, node },
        None => VerifyRequest::Start,
    };
    let asked = &args.asked;
    let mut view: VerifyView = asked.call("/verify", Some(order), LACK)?;
    let driver = view.node_id;
    while view.running {
        let VerifyView { shards, shards_done, shard_permille, bytes, .. } = view;
        // The first reply comes before the node has counted the shards.
        if shards > 0 {
            bar.set_length(shards * 1000);
            bar.set_position(shards_done * 1000 + shard_permille);
            bar.set_message(format!("{shards_done} of {shards} shards, {}", HumanBytes(bytes)));
        }
        std::thread::sleep(POLL_INTERVAL);
        view = asked.get("/verify", LACK)?;
        if view.node_id != driver {
            return Err(Failure::runtime(format!(
                "node {driver}, which ran the comparison, has stopped: repeat the command"
            )));
        }
    }
    Ok(view)
}

fn show(view: &VerifyView) {
    for difference in &view.differences {
        say!("{difference}");
    }
    for shard in &view.uncompared {
        let nodes: Vec<String> = shard.nodes.iter().map(u64::to_string).collect();
        let reason = match nodes.is_empty() {
            true => "it has no leader, or its members keep changing".to_owned(),
            false => format!("no result from node {}", nodes.join(", ")),
        };
        say!("Shard {} was not compared completely: {reason}.", shard.shard);
    }
    if view.uncompared.iter().any(|shard| !shard.nodes.is_empty()) {
        say!(
            "A node gives no result if it is away or cannot read its rows: see `flotilla status`."
        );
    }
    for keys in &view.unowned {
        say!("The keys from {keys} were not compared: no shard is known for them.");
    }
    let of_all = |shards: &[u64]| format!("{} of {} shards", shards.len(), view.shards);
    if !view.single.is_empty() {
        say!("Nothing to compare with in {}: there is only one copy.", of_all(&view.single));
    }
    if let Some(line) = keyless(view) {
        say!("{line}");
    }
    if !view.equal.is_empty() {
        say!(
            "All replicas are equal in {} ({} read).",
            of_all(&view.equal),
            HumanBytes(view.bytes)
        );
    }
}

/// The line about the shards that are in none of the lists of `view`, because they have no keys.
fn keyless(view: &VerifyView) -> Option<String> {
    let differing = view.differences.iter().map(|it| it.shard);
    let listed: BTreeSet<u64> = (view.equal.iter().chain(&view.single).copied())
        .chain(differing.chain(view.uncompared.iter().map(|it| it.shard)))
        .collect();
    let (count, all) = (view.shards.saturating_sub(listed.len() as u64), view.shards);
    (count > 0)
        .then(|| format!("No keys in {count} of {all} shards: a split or merge is under way."))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shard 2 is listed three times, and counts once.
    #[test]
    fn shards_that_no_list_names_have_no_keys() {
        let line = |shards: u64| {
            let view = serde_json::json!({
                "shards": shards,
                "equal": [0],
                "single": [1],
                "differences": [{ "shard": 2 }, { "shard": 2 }, { "shard": 3 }],
                "uncompared": [{ "shard": 2 }, { "shard": 4 }],
            });
            keyless(&serde_json::from_value(view).unwrap())
        };
        assert_eq!(line(5), None);
        assert_eq!(line(7).unwrap(), "No keys in 2 of 7 shards: a split or merge is under way.");
    }
}
