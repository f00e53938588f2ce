//! `flotilla recover --lost`: forced recovery from quorum loss, in which the remaining nodes
//! continue without the lost ones.

use std::time::{Duration, Instant, SystemTime};

use flotilla::server::admin::recover::{FateView, LeftView, LogView, RecoverOrder, RecoverView};
use flotilla::server::process::{Failure, complain};
use flotilla_server::{AdminError, call_admin};

use crate::client::admin::explain;
use crate::context::destination::Destination;
use crate::output::Format;
use crate::output::backup_messages::{say_lost, time};
use crate::output::tables;

/// The timeout of a recovery request. It exceeds the longest time that a node takes to respond.
const TIMEOUT: Duration = Duration::from_secs(40);

/// How long to retry while a node responds with 503. A node that starts without its peers needs up
/// to this long to accept requests.
const NOT_READY_MAX: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(500);

/// Shows the recovery plan for each shard or, with `--apply`, executes it.
pub fn run(order: &RecoverOrder, destination: &Destination, format: Format) -> Result<(), Failure> {
    if order.apply {
        destination.announce();
        complain(format_args!("waiting until the lost nodes have been silent for ten seconds"));
    }
    let view = ask(order, &destination.addresses)?;
    let is_lost = |shard: &&LeftView| matches!(shard.fate, FateView::Lost | FateView::Unusable);
    let gone = view.shards.iter().filter(|shard| shard.group > 0).filter(is_lost).count();
    let damaged = view.superseded.iter().filter(|shard| shard.fate == FateView::Unusable).count();
    say_lost(gone + damaged + view.unowned.len());
    format.print(&view, || show(&view, order, gone))
}

/// Prints the recovery plan or its result. `gone` is the number of shards without a usable copy.
fn show(view: &RecoverView, order: &RecoverOrder, gone: usize) {
    let mut table = tables::table(&["#shard", "first key", "had copies on", "left: log up to", ""]);
    let (serving, others): (Vec<&LeftView>, Vec<&LeftView>) =
        view.shards.iter().partition(|shard| shard.fate == FateView::Serves);
    for shard in &others {
        let first = match shard.group {
            0 => "(nodes and users)".to_owned(),
            _ if shard.end.as_ref() == Some(&shard.start) => "(no keys)".to_owned(),
            _ => tables::key_text(&shard.start),
        };
        let fate = fate(shard, order);
        table.add_tall_row([
            shard.group.to_string(),
            first,
            listed(&shard.voters),
            shard.logs.iter().map(log).collect::<Vec<_>>().join("\n"),
            fate,
        ]);
    }
    if !others.is_empty() {
        say!("{table}");
        if !serving.is_empty() {
            say!(
                "Shards that keep their majority and stay available: {}. -o json lists them.",
                serving.len()
            );
        }
    }
    say!("{}", summary(view, order));
    if gone > 0 && !order.begin_empty {
        say!(
            "Shards without a usable copy stay unavailable: {gone}. With --apply --begin-empty they begin empty; their \
             keys come back only from a backup."
        );
    }
    for shard in view.without_keys.iter().filter(|_| !order.apply) {
        say!("Shard {shard} was begun for a split, and has no keys. --apply ends it.");
    }
    for keys in &view.unowned {
        let fate = match order.begin_empty {
            false => {
                "They stay closed: with --apply --begin-empty a neighbour serves them, without their values."
            }
            true => "A neighbour serves them now, without their values.",
        };
        say!("No shard is left for the keys from {keys}. {fate}");
    }
    show_moved_keys(view, order);
}

/// Prints what happens to the keys of replicas that have missed splits and merges.
fn show_moved_keys(view: &RecoverView, order: &RecoverOrder) {
    for shard in &view.shards {
        let group = shard.group;
        for keys in &shard.returning {
            say!(
                "The keys from {keys} return to shard {group}, as it last had them: later writes to them are missing."
            );
        }
        for keys in shard.set_aside.iter().filter(|_| view.needs_recovery && !order.apply) {
            say!(
                "Shard {group} gives up the keys from {keys}. Its rows of them are set aside in a file."
            );
        }
    }
    for shard in &view.superseded {
        let fate = match shard.fate == FateView::Unusable && !order.begin_empty {
            true => {
                "Its damaged replicas may have later writes: copy their directories, then --apply --begin-empty ends it."
            }
            false => "It ends.",
        };
        say!(
            "Shard {} has no usable copy, and others have its keys as they were earlier. {fate}",
            shard.group
        );
    }
    for aside in &view.set_aside {
        let (node, group, keys) = (aside.node, aside.group, aside.keys.join(", and from "));
        match &aside.file {
            Some(file) => {
                say!("Node {node} has set aside the rows of shard {group} from {keys}: {file}")
            }
            None => say!(
                "The rows of shard {group} from {keys} were damaged on node {node}, and are not set aside."
            ),
        }
    }
    if view.set_aside.iter().any(|aside| aside.file.is_some()) {
        say!(
            "`flotilla backup export FILE` reads such a file. Delete it when you are sure that nothing is missing."
        );
    }
}

fn ask(order: &RecoverOrder, addresses: &[String]) -> Result<RecoverView, Failure> {
    let body = serde_json::to_string(order).map_err(Failure::runtime)?;
    let (mut silent, until) = (Vec::new(), Instant::now() + NOT_READY_MAX);
    // A node that has just started cannot authorize requests yet, and responds with 503.
    let ask = |address: &str| loop {
        match call_admin(address, "/recover", Some(&body), TIMEOUT) {
            Err(AdminError::Unavailable(_)) if Instant::now() < until => {
                std::thread::sleep(PAUSE);
            }
            response => break response,
        }
    };
    for address in addresses {
        match ask(address) {
            Ok(view) => return Ok(view),
            Err(error) if error.is_unanswered() => {
                silent.push(format!("no answer from {address}: {error}"));
            }
            Err(error) => {
                let mut text = explain(&error, address, "cannot recover");
                if matches!(error, AdminError::UnknownPath(_)) {
                    text += " on the nodes that are left";
                }
                return Err(Failure::runtime(text));
            }
        }
    }
    Err(Failure::runtime(silent.join("; ")))
}

fn log(log: &LogView) -> String {
    let defect = log.defect.as_ref().map(|defect| format!(" ({defect})")).unwrap_or_default();
    format!("node {}: {} in term {}{defect}", log.node, log.last_index, log.last_term)
}

fn fate(shard: &LeftView, order: &RecoverOrder) -> String {
    match shard.fate {
        FateView::Serves => "stays available".to_owned(),
        FateView::GoesOn { node, complete_until_ms: None } => {
            format!("node {node} continues, nothing is missing")
        }
        FateView::GoesOn { node, complete_until_ms: Some(0) } => {
            format!("node {node} continues, complete until an unknown time")
        }
        FateView::GoesOn { node, complete_until_ms: Some(ms) } => {
            let until = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
            format!("node {node} continues, complete until {}", time(until))
        }
        FateView::Lost if shard.group == 0 => "is recreated".to_owned(),
        FateView::Lost if order.begin_empty => "begins empty: all its keys are lost".to_owned(),
        FateView::Lost => "stays closed: all its keys are lost".to_owned(),
        _ if order.begin_empty => "begins empty: what is left is damaged".to_owned(),
        _ => "stays closed: what is left is damaged".to_owned(),
    }
}

fn summary(view: &RecoverView, order: &RecoverOrder) -> String {
    let nodes = listed(&order.lost);
    let is_dead = |shard: &&LeftView| shard.fate != FateView::Serves;
    let dead = view.shards.iter().filter(is_dead).count();
    // Earlier releases do not say whether a recovery is needed.
    let has_moved_keys =
        view.needs_recovery || !view.unowned.is_empty() || !view.without_keys.is_empty();
    match (dead, order.apply) {
        (0, false) if has_moved_keys => format!(
            "Nothing was changed. --apply gives up the nodes {nodes} for good: switch them off first."
        ),
        (0, false) => {
            format!(
                "All shards stay available. Run `flotilla node replace` for each of the nodes {nodes}."
            )
        }
        (_, false) => format!(
            "{dead} of {} have no majority without the nodes {nodes}. Nothing was changed. --apply does what is written \
             above, and gives up these nodes for good: switch them off first.",
            view.shards.len()
        ),
        (_, true) => format!(
            "The cluster continues without the nodes {nodes}. They are refused if they return. Let others join, and \
             `flotilla node list` shows when all shards have their copies again."
        ),
    }
}

fn listed(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
