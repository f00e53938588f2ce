//! `flotilla shard`: lists the shards of a running cluster, splits and merges them, and discards bad blocks.
//!
//! Any node accepts splits and merges. Keys move in the background, so it is safe to interrupt a
//! command that waits for them.

use std::time::{Duration, Instant};

use clap::{ArgGroup, Args, Subcommand};
use flotilla::server::admin::shards::{
    ClusterShardView, ShardOrderResult, ShardOrderView, ShardsView,
};
use flotilla::server::process::Failure;
use flotilla::splits::{escape_key, parse_key};
use serde_json::{Value, json};

use crate::client::admin::AdminTarget;
use crate::output::Format;
use crate::output::tables;

/// Interval between queries while keys move.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A split or merge has failed if no keys are seen moving for this long. Finding the middle of a
/// large shard takes some seconds.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(30);

/// Completes the error message for a release without the `/shards` route.
const LACK: &str = "cannot list, split or merge shards";

/// Arguments of `flotilla shard`.
#[derive(Debug, Args)]
pub struct ShardArgs {
    #[command(subcommand)]
    action: Action,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the shards of the cluster in key order.
    List(ListArgs),
    /// Split a shard in half, or at a key. Waits until the keys have moved; Ctrl-C ends only this
    /// command.
    Split(SplitArgs),
    /// Merge two adjacent shards. Waits until the keys have moved; Ctrl-C ends only this command.
    Merge(MergeArgs),
    /// Show what the bad blocks of a shard cost, and the command that gives them up. Changes nothing without --apply.
    Discard(DiscardArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    asked: AdminTarget,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("place").required(true).args(["shard", "at"])))]
struct SplitArgs {
    /// The shard to split into two halves of equal size in bytes.
    #[arg(value_name = "SHARD", value_parser = shard_number)]
    shard: Option<u64>,

    /// The first key of the new shard: text, with \xNN for any byte.
    #[arg(long, value_name = "KEY", value_parser = key_text)]
    at: Option<String>,

    #[command(flatten)]
    asked: AdminTarget,
}

#[derive(Debug, Args)]
struct MergeArgs {
    /// One of the two shards to merge.
    #[arg(value_name = "SHARD", value_parser = shard_number)]
    one: u64,

    /// The shard before or after SHARD. Of the two, the larger one remains.
    #[arg(value_name = "NEIGHBOUR", value_parser = shard_number)]
    other: u64,

    #[command(flatten)]
    asked: AdminTarget,
}

#[derive(Debug, Args)]
struct DiscardArgs {
    /// The shard, whose only replica must be on the addressed node.
    #[arg(value_name = "SHARD", value_parser = shard_number)]
    shard: u64,

    /// The start of the first bad block: text, with \xNN for any byte.
    #[arg(long, value_name = "KEY", value_parser = key_text, requires = "to")]
    from: Option<String>,

    /// The end of the last bad block, or empty if it has none.
    #[arg(long, value_name = "KEY", value_parser = key_text, requires = "from")]
    to: Option<String>,

    /// Refuse if the blocks cost more rows than this by now.
    #[arg(long, value_name = "N", requires = "from")]
    rows: Option<u64>,

    /// Give the blocks up for good. Keys with a sound value stay.
    #[arg(long, requires = "from")]
    apply: bool,

    #[command(flatten)]
    asked: AdminTarget,
}

/// Parses a shard's number. Also accepts `g4` for shard 4, as logs and errors write it.
fn shard_number(text: &str) -> Result<u64, &'static str> {
    let number = text.strip_prefix(['g', 'G']).unwrap_or(text).parse();
    number.map_err(|_| "a shard is a number, as `flotilla shard list` shows it")
}

/// Normalizes the escapes of a key to the form that the shard list uses.
fn key_text(text: &str) -> Result<String, String> {
    parse_key(text).map(|key| escape_key(&key)).map_err(|error| error.to_string())
}

/// Runs `flotilla shard`.
pub fn run(args: &ShardArgs) -> Result<(), Failure> {
    let format = args.format;
    match &args.action {
        Action::List(args) => list(args, format),
        Action::Split(args) => split(args, format),
        Action::Merge(args) => merge(args, format),
        Action::Discard(args) => discard(args, format),
    }
}

fn look(asked: &AdminTarget) -> Result<ShardsView, Failure> {
    asked.get("/shards", LACK)
}

fn list(args: &ListArgs, format: Format) -> Result<(), Failure> {
    let view = look(&args.asked)?;
    format.print(&view, || show(view.shards.iter()))
}

fn show<'a>(shards: impl Iterator<Item = &'a ClusterShardView>) {
    let mut table = tables::table(&["#shard", "from", "to below", "#about keys", "nodes", "now"]);
    for shard in shards {
        let node = |node: &u64| {
            if shard.leader == Some(*node) { format!("{node}*") } else { node.to_string() }
        };
        let [from, to] = match (&*shard.start, &shard.end) {
            (start, Some(end)) if start == end => ["(no keys)", ""],
            ("", end) => ["(lowest)", end.as_deref().unwrap_or("(highest)")],
            (start, end) => [start, end.as_deref().unwrap_or("(highest)")],
        };
        table.add_row([
            shard.shard.to_string(),
            visible(from),
            visible(to),
            shard.keys_estimate.map_or("?".to_owned(), |keys| keys.to_string()),
            shard.voters.iter().map(node).collect::<Vec<_>>().join(" "),
            match (shard.gives_to, shard.takes_from) {
                (Some(taker), _) => format!("gives keys to shard {taker}"),
                (_, Some(giver)) => format!("takes keys from shard {giver}"),
                _ => String::new(),
            },
        ]);
    }
    say!("{table}\n* leads");
}

/// Escapes the spaces of a key that begins or ends with white space, which would be invisible in a
/// table.
fn visible(key: &str) -> String {
    if key.trim() == key { key.to_owned() } else { key.replace(' ', "\\x20") }
}

fn split(args: &SplitArgs, format: Format) -> Result<(), Failure> {
    let before = look(&args.asked)?.shards;
    let (order, old) = match (&args.at, args.shard) {
        (Some(at), _) => (ShardOrderView::Split { at: at.clone() }, None),
        (None, shard) => {
            let shard = shard.expect("one of the two is required");
            (ShardOrderView::Halve { shard }, before.iter().find(|it| it.shard == shard))
        }
    };
    let is_new = |shard: &ClusterShardView| match old {
        Some(old) => shard.end == old.end && before.iter().all(|it| it.shard != shard.shard),
        None => Some(&shard.start) == args.at.as_ref(),
    };
    let (new, shards) =
        order_and_wait(&args.asked, order, format, |shards| shards.iter().find(|it| is_new(it)))?;
    let at = shards.iter().position(|shard| shard.shard == new).unwrap_or(0);
    let parts: Vec<_> = shards.iter().take(at + 1).skip(at.saturating_sub(1)).collect();
    let is_new = before.iter().all(|shard| shard.shard != new);
    format.print(&json!({ "shard": new, "new": is_new, "shards": parts }), || {
        match is_new {
            true => say!("Shard {new} is new."),
            false => say!("Shard {new} begins there already."),
        }
        show(parts.iter().copied());
    })
}

fn merge(args: &MergeArgs, format: Format) -> Result<(), Failure> {
    let both = [args.one, args.other];
    let (left, shards) =
        order_and_wait(&args.asked, ShardOrderView::Merge { shards: both }, format, |shards| {
            let mut left = shards.iter().filter(|shard| both.contains(&shard.shard));
            left.next().filter(|_| left.next().is_none())
        })?;
    let merged: Vec<_> = shards.iter().filter(|shard| shard.shard == left).collect();
    format.print(&json!({ "shard": left, "shards": merged }), || {
        say!("Shard {left} has the keys of both.");
        show(merged.iter().copied());
    })
}

fn discard(args: &DiscardArgs, format: Format) -> Result<(), Failure> {
    let DiscardArgs { shard, from, to, rows, apply, asked } = args;
    let mut order = json!({ "shard": shard, "from": from, "to": to, "apply": apply });
    // Earlier releases refuse unknown fields.
    rows.iter().for_each(|rows| order["rows"] = json!(rows));
    let ask =
        || asked.call::<Value>("/shards/discard?poll", Some(&order), "cannot discard a bad block");
    let mut done = ask()?;
    while done["running"] == true {
        format.remark(format_args!(
            "The node is reading the shard. That goes on if you end this command."
        ));
        done = ask()?;
    }
    format.print(&done, || {
        done["description"].as_str().iter().for_each(|text| say!("{text}"));
        match (apply, done["command"].as_str()) {
            (true, _) => say!("These rows are deleted. Take a new backup, with --full."),
            (false, Some(command)) => {
                say!("Nothing was changed. To accept this loss:\n    {command} --apply")
            }
            (false, None) => say!("Nothing was changed: --apply deletes all keys of the range."),
        }
    })
}

/// Sends a split or merge and waits until it is complete. Returns the resulting shard and the new
/// shard list. If the node responds before completion, polls the list until `find` sees that shard.
fn order_and_wait(
    asked: &AdminTarget,
    order: ShardOrderView,
    format: Format,
    find: impl Fn(&[ClusterShardView]) -> Option<&ClusterShardView>,
) -> Result<(u64, Vec<ClusterShardView>), Failure> {
    let result: ShardOrderResult = asked.call("/shards", Some(order), LACK)?;
    if let Some(shard) = result.shard {
        return Ok((shard, look(asked)?.shards));
    }
    format.remark(format_args!("Keys are moving. That goes on if you end this command."));
    let mut seen_at = Instant::now();
    while seen_at.elapsed() < NO_PROGRESS_MAX {
        let shards = look(asked)?.shards;
        if let Some(done) =
            find(&shards).filter(|it| it.takes_from.is_none() && it.keys_estimate.is_some())
        {
            return Ok((done.shard, shards));
        }
        if shards.iter().any(|shard| shard.takes_from.is_some()) {
            seen_at = Instant::now();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::runtime(
        "no keys are moving: the node's log says why, and `flotilla status` whether a shard lacks copies",
    ))
}
