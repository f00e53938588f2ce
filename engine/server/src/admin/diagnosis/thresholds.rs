//! What is wrong or remarkable in an overview, in words: the answer to "why is it slow?".
//!
//! Each rule names a cause with its figure, and says nothing below a threshold at which clients would notice.

use std::time::Duration;

use bytesize::ByteSize;

use super::lists::StepView;
use super::overview::{DISK_FULL, DISK_SLOW, NodeOverview, Overview, STALLED, ShardOverview};

/// A sync or a mean write that takes so many milliseconds is slow. Spinning disks need ten.
const SLOW_MS: f64 = 25.0;

/// A disk that is full within this time needs someone now.
const FULL_SOON: Duration = Duration::from_secs(86_400);

/// With fewer requests a second, no key, shard or client is a burden, whatever its share.
const BUSY_RATE: f64 = 100.0;

/// The least share of a hot key, and of a shard or a client that has most of the load.
const HOT_SHARE: f64 = 0.1;
const MOST_SHARE: f64 = 0.6;

/// The findings, the gravest first. Those that the verdict has put into `overview` are among them.
pub(super) fn of(overview: &Overview) -> Vec<String> {
    let nodes = |rule: fn(&Overview, &NodeOverview) -> Option<String>| {
        overview.nodes.iter().filter_map(move |node| rule(overview, node))
    };
    let of_shards = [no_majority, leaderless].into_iter().filter_map(|rule| rule(overview));
    let of_nodes =
        [silent, disk_space, disk_speed, stalled, behind, certificates].into_iter().flat_map(nodes);
    let of_load = [refusals, slow_writes, hot_key, hot_shard, busy_client, moves];
    let of_load = of_load.into_iter().filter_map(|rule| rule(overview));
    of_shards.chain(overview.findings.iter().cloned()).chain(of_nodes).chain(of_load).collect()
}

/// The step that has taken most of the time.
fn slowest_step(steps: &[StepView]) -> Option<&StepView> {
    steps.iter().max_by(|one, other| one.ms.total_cmp(&other.ms))
}

/// What it means if a request spends its time in `step`.
pub fn meaning_of(step: &str) -> &'static str {
    match step {
        "admission" => "the node gets more than it can do, and requests wait for their turn",
        "retry" => "first attempts have failed, mostly for want of a leader",
        "queue" => {
            "the leader's thread is busy, or it holds writes back for its store or for locks"
        }
        "append" => "the leader's journal is still busy with earlier writes",
        "sync" => "the leader's disk takes long to sync",
        "replicate" => "the followers take long: their disks, their processors or the network",
        "apply" => "the leader reads from its disk the rows that the writes need",
        "reply" => "the network or the processors are busy, or a client sends long pipelines",
        _ => "the leader or the way to it takes long, or it does not answer",
    }
}

fn has(node: &NodeOverview, problem: &str) -> bool {
    node.problems.iter().any(|known| known == problem)
}

fn has_majority(overview: &Overview, shard: &ShardOverview) -> bool {
    let running = shard.replicas.iter().filter(|node| overview.runs(**node)).count();
    shard.replicas.is_empty() || running > shard.replicas.len() / 2
}

/// "Shard 3 has" or "5 shards have", and the first of them.
fn subject<'o>(mut shards: impl Iterator<Item = &'o ShardOverview>) -> Option<(String, u64)> {
    let (first, others) = (shards.next()?.shard, shards.count());
    let which = match others {
        0 => format!("Shard {first} has"),
        _ => format!("{} shards have", others + 1),
    };
    Some((which, first))
}

fn no_majority(overview: &Overview) -> Option<String> {
    let (which, _) = subject(overview.shards.iter().filter(|it| !has_majority(overview, it)))?;
    let away = overview.nodes.iter().filter(|node| !node.runs && !node.is_unneeded);
    let away: Vec<String> = away.map(|node| node.node_id.to_string()).collect();
    Some(match away.is_empty() {
        true => format!(
            "{which} no majority without the nodes that were given up: `flotilla status` says what to do."
        ),
        false => format!(
            "{which} no majority: start node {}. If that is impossible, `flotilla recover --lost {}` says how the \
             others go on.",
            away.join(", "),
            away.join(",")
        ),
    })
}

fn leaderless(overview: &Overview) -> Option<String> {
    let shards = overview.shards.iter().filter(|it| !it.leader.is_some_and(|id| overview.runs(id)));
    let (which, first) = subject(shards.filter(|it| has_majority(overview, it)))?;
    Some(format!("{which} no leader: `flotilla explain shard {first}` says why."))
}

/// The verdict has the findings about nodes that do not run.
fn silent(_: &Overview, node: &NodeOverview) -> Option<String> {
    let reason = node.problems.first().filter(|_| node.runs && !node.answers)?;
    let id = node.node_id;
    Some(format!(
        "Node {id} is connected, but gives no figures ({reason}): its load is not counted."
    ))
}

fn refusals(overview: &Overview) -> Option<String> {
    let (kind, _) = overview.refused.iter().max_by(|one, other| one.1.total_cmp(other.1))?;
    let why = match kind.as_str() {
        "try_again" => "`TRYAGAIN`: their shards have not served them in time",
        "busy" => "`BUSY`: nodes get more than they can do",
        "in_doubt" => "`INDOUBT`: it is unknown whether these writes take effect",
        "disk_full" => "`DISKFULL`: there is no room for new data",
        _ => "internal errors: see the logs of the nodes",
    };
    let rate: f64 = overview.refused.values().sum();
    Some(format!("Commands are refused, {rate:.0} a second, mostly with {why}."))
}

fn disk_space(_: &Overview, node: &NodeOverview) -> Option<String> {
    let id = node.node_id;
    let free =
        node.disk.map(|disk| format!(" ({} free)", ByteSize(disk.free_bytes))).unwrap_or_default();
    if has(node, DISK_FULL) {
        let size = node.disk.and_then(|disk| disk.reserve_bytes);
        let size = size.map(|bytes| format!(" of {} MiB", bytes >> 20)).unwrap_or_default();
        return Some(format!(
            "The disk of node {id} is full{free}: it takes no new data. Make room beyond its reserve{size} \
             (storage.disk_reserve), or delete keys."
        ));
    }
    let left = node.disk?.full_in_seconds.filter(|left| *left < FULL_SOON.as_secs())?;
    let left = humantime::format_duration(Duration::from_secs(left.div_ceil(60).max(1) * 60));
    Some(format!("The disk of node {id}{free} is full in {left} at the present pace."))
}

fn certificates(_: &Overview, node: &NodeOverview) -> Option<String> {
    let warnings = node.certificate_warnings.join("; ");
    (!warnings.is_empty()).then(|| format!("On node {} {warnings}.", node.node_id))
}

fn disk_speed(_: &Overview, node: &NodeOverview) -> Option<String> {
    let id = node.node_id;
    match node.sync_ms.filter(|ms| *ms >= SLOW_MS) {
        Some(ms) => Some(format!("The disk of node {id} is slow: a sync takes {ms:.0} ms.")),
        None => {
            has(node, DISK_SLOW).then(|| format!("The disk of node {id} was slow a moment ago."))
        }
    }
}

fn stalled(_: &Overview, node: &NodeOverview) -> Option<String> {
    let why = "more is written than its disk or its processor can merge";
    has(node, STALLED).then(|| format!("Node {} holds writes back: {why}.", node.node_id))
}

fn behind(overview: &Overview, node: &NodeOverview) -> Option<String> {
    let NodeOverview { node_id, lag_entries, .. } = node;
    let shards = overview.shards.iter().filter(|shard| shard.behind.contains(node_id)).count();
    let snapshots = || overview.snapshots.iter().filter(|snapshot| snapshot.to == *node_id);
    let (sent, all) = snapshots().fold((0, 0), |sum, it| (sum.0 + it.sent_bytes, sum.1 + it.bytes));
    let how = match snapshots().next() {
        Some(_) => {
            format!("; it has got {} of about {} of snapshots", ByteSize(sent), ByteSize(all))
        }
        None => String::new(),
    };
    (node.answers && shards > 0).then(|| {
        format!("Node {node_id} is behind in {shards} shards, by {lag_entries} entries{how}.")
    })
}

fn slow_writes(overview: &Overview) -> Option<String> {
    let total: f64 = overview.waterfall.iter().map(|step| step.ms).sum();
    let StepView { step, ms } = slowest_step(&overview.waterfall).filter(|_| total >= SLOW_MS)?;
    Some(format!("A write takes {total:.0} ms, {ms:.0} of them in `{step}`: {}.", meaning_of(step)))
}

fn hot_key(overview: &Overview) -> Option<String> {
    let hot =
        overview.hot_keys.first().filter(|it| it.share >= HOT_SHARE && it.rate >= BUSY_RATE)?;
    let (key, percent, rate, shard) = (&hot.key, hot.share * 100.0, hot.rate, hot.shard);
    Some(format!(
        "The key {key} is hot: {rate:.0} requests a second, {percent:.0} % of all (shard {shard})."
    ))
}

fn hot_shard(overview: &Overview) -> Option<String> {
    let loads = overview.shards.iter().map(|shard| (shard.shard, shard.reads + shard.writes));
    let (shard, load) = loads.max_by(|one, other| one.1.total_cmp(&other.1))?;
    let percent = load / overview.load() * 100.0;
    (overview.shards.len() > 2 && load >= BUSY_RATE && percent >= MOST_SHARE * 100.0)
        .then(|| format!("Shard {shard} has {percent:.0} % of the load: {load:.0} keys a second."))
}

fn busy_client(overview: &Overview) -> Option<String> {
    // A single client has all of the load, and is no news.
    let [client, _, ..] = &overview.clients[..] else { return None };
    let (rate, percent) = (client.rate, client.rate / overview.commands * 100.0);
    let name = if client.name.is_empty() { String::new() } else { format!("{} ", client.name) };
    (rate >= BUSY_RATE && percent >= MOST_SHARE * 100.0).then(|| {
        format!(
            "The client {name}at {} (user {}) sends {percent:.0} % of all commands: {rate:.0} a second, to node {}.",
            client.address, client.user, client.node_id
        )
    })
}

fn moves(overview: &Overview) -> Option<String> {
    let left = overview.replicas_to_move;
    (left > 0)
        .then(|| format!("{left} replicas are left to move: `flotilla node list` says where."))
}
