//! The texts of problems, for each view that shows them. A view leaves out the problems that have no text for it.
//!
//! | view | example | shown by |
//! | --- | --- | --- |
//! | [`findings`] | The disk of node 2 is full: … | `flotilla explain`, `flotilla top`, the console |
//! | [`note`] | node 2 leads no shard: … | `flotilla status` |
//! | [`node_labels`] | disk full | the row of a node in an overview |
//! | [`shard_labels`] | its replica on node 2 installs a snapshot | a shard in an overview |
//!
//! What is absent: the first line of a status, which is the text of a [`Verdict`](super::Verdict).

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;

use super::zones::{ZoneDependency, ZoneRemedy};
use super::{Outage, Problem, SnapshotProgress};
use crate::admin::health::full_disk_remedy;

/// The position of a problem in findings and labels, the gravest first: its rank, then its node if it has one.
fn order(problem: &Problem) -> (u8, Option<u64>) {
    match problem {
        Problem::NoMajority { .. } => (0, None),
        Problem::FileLost { node, .. }
        | Problem::BadBlock { node, .. }
        | Problem::Unrepairable { node, .. } => (0, Some(*node)),
        Problem::Leaderless { .. } => (1, None),
        Problem::Outage(_) | Problem::Unreplaced { .. } | Problem::Vacated { .. } => (2, None),
        Problem::ZoneNeeded(_) | Problem::Difference(_) => (3, None),
        Problem::NoStatistics { node, .. } => (4, Some(*node)),
        Problem::DiskFull { node, .. } | Problem::DiskFillsUp { node, .. } => (5, Some(*node)),
        Problem::DiskSlow { node } | Problem::SlowSync { node, .. } => (6, Some(*node)),
        Problem::Stalled { node, .. } => (7, Some(*node)),
        Problem::Lag { node, .. } => (8, Some(*node)),
        Problem::Certificates { node, .. } => (9, Some(*node)),
        Problem::Suspect { node, .. }
        | Problem::Damaged { node, .. }
        | Problem::LeadsNothing { node, .. } => (10, Some(*node)),
        // Load comes last, in the order in which it was detected.
        _ => (11, None),
    }
}

fn gravest_first(problems: &[Problem]) -> Vec<&Problem> {
    let mut sorted: Vec<&Problem> = problems.iter().collect();
    sorted.sort_by_key(|problem| order(problem));
    sorted
}

/// A sentence for each problem that answers "why is it slow or stuck?", the gravest first.
pub(in crate::admin) fn findings(problems: &[Problem]) -> Vec<String> {
    let has_slow_sync = |id: &u64| {
        problems.iter().any(|it| matches!(it, Problem::SlowSync { node, .. } if node == id))
    };
    let mut sorted = gravest_first(problems);
    // Prefer the measured fsync time to the node's slow-disk flag.
    sorted.retain(|it| !matches!(it, Problem::DiskSlow { node } if has_slow_sync(node)));
    sorted.into_iter().filter_map(finding).collect()
}

/// The sentence about one problem, with what to do.
pub(super) fn finding(problem: &Problem) -> Option<String> {
    availability_finding(problem)
        .or_else(|| node_finding(problem))
        .or_else(|| load_finding(problem))
}

fn availability_finding(problem: &Problem) -> Option<String> {
    Some(match problem {
        Problem::NoMajority { shards, away } if away.is_empty() => format!(
            "{} no majority without the nodes that were given up: `flotilla status` says what to do.",
            shards_have(shards)
        ),
        Problem::NoMajority { shards, away } => format!(
            "{} no majority: start node {}. If that is impossible, `flotilla recover --lost {}` says how the \
             others go on.",
            shards_have(shards),
            joined(away, ", "),
            joined(away, ",")
        ),
        Problem::Leaderless { shards } => format!(
            "{} no leader: `flotilla explain shard {}` says why.",
            shards_have(shards),
            shards.first()?
        ),
        Problem::Outage(outage) => outage_finding(outage),
        Problem::Unreplaced { nodes } => format!(
            "The replicas of node {} are lost and not all replaced yet: `flotilla node list` says what they wait for.",
            listed(nodes)
        ),
        Problem::Vacated { node, .. } => format!(
            "Node {node} is away and has no replicas left, so nothing depends on it. Start it again, or end its \
             membership with `flotilla node remove {node}`."
        ),
        Problem::ZoneNeeded(dependency) => zone_finding(dependency),
        Problem::Difference(difference) => difference.to_string(),
        _ => return None,
    })
}

fn outage_finding(outage: &Outage) -> String {
    let (nodes, reason) = (listed(&outage.nodes), outage.reason.as_deref());
    let reason = reason.unwrap_or("not connected");
    let replicas = match outage.shards {
        1 => "it has replicas of 1 shard".to_owned(),
        shards => format!("it has replicas of {shards} shards"),
    };
    let remedy = match outage.nodes[..] {
        _ if !outage.is_replaceable => String::new(),
        [node] => format!(" Start it; if it is lost for good, run `flotilla node replace {node}`."),
        _ => " Start its nodes; if they are lost for good, run `flotilla node replace` for each."
            .to_owned(),
    };
    match &outage.zone {
        Some(zone) => format!(
            "Zone {zone} is down: no answer from node {nodes} ({reason}); {replicas}.{remedy}"
        ),
        None => format!("Node {nodes} does not answer ({reason}); {replicas}.{remedy}"),
    }
}

fn zone_finding(dependency: &ZoneDependency) -> String {
    let ZoneDependency { zones, shards, all_shards, has_meta_group, remedy } = dependency;
    let what = match (shards, has_meta_group) {
        (0, _) => "the lists of nodes and users".to_owned(),
        (_, false) => format!("{shards} of {all_shards} shards"),
        (_, true) => format!("{shards} of {all_shards} shards and the lists of nodes and users"),
    };
    let remedy = match remedy {
        ZoneRemedy::AwaitPlacement => {
            "Replicas move apart by themselves unless placement is paused: see `flotilla placement plan`"
        }
        ZoneRemedy::StartZone => "Start the zone that is down, or let a node join in a new one",
        ZoneRemedy::AddZone => {
            "Two zones are too few: let a node join with a third `placement.zone`"
        }
        ZoneRemedy::AddNode => "The other zones have too few nodes: let a node join in one of them",
    };
    let zones = zones.join(" or ");
    format!("The loss of zone {zones} would leave {what} without a majority. {remedy}.")
}

fn node_finding(problem: &Problem) -> Option<String> {
    Some(match problem {
        Problem::NoStatistics { node, reason, runs: true } => format!(
            "Node {node} is connected, but gives no figures ({reason}): its load is not counted."
        ),
        Problem::DiskFull { node, free_bytes, reserve_bytes, is_shared } => {
            let remedy = full_disk_remedy(*is_shared);
            let free = free_bytes.map(|bytes| format!(" ({} free)", ByteSize(bytes)));
            let size = reserve_bytes.map(|bytes| format!(" of {} MiB", bytes >> 20));
            let (free, size) = (free.unwrap_or_default(), size.unwrap_or_default());
            format!(
                "The disk of node {node} is full{free}: it takes no new data. Make room beyond its reserve{size} \
                 (storage.disk_reserve), or {remedy}."
            )
        }
        Problem::FileLost { node, file } => format!("Node {node} {}.", without_file(file)),
        Problem::BadBlock { node, shards } => format!("Node {node} {}.", with_bad_block(shards)),
        Problem::Unrepairable { node, damage } => {
            format!("On node {node}, {}.", damage.description)
        }
        Problem::DiskFillsUp { node, free_bytes, left } => {
            let minutes = left.as_secs().div_ceil(60).max(1);
            let left = humantime::format_duration(Duration::from_secs(minutes * 60));
            let free = ByteSize(*free_bytes);
            format!("The disk of node {node} ({free} free) is full in {left} at the present pace.")
        }
        Problem::SlowSync { node, ms } => {
            format!("The disk of node {node} is slow: a sync takes {ms:.0} ms.")
        }
        Problem::DiskSlow { node } => format!("The disk of node {node} was slow a moment ago."),
        Problem::Stalled { node, .. } => format!(
            "Node {node} holds writes back: more is written than its disk or its processor can merge."
        ),
        Problem::Lag { node, shards, entries, snapshots } => {
            let how = snapshots.map(|SnapshotProgress { sent_bytes, bytes }| {
                let (sent, all) = (ByteSize(sent_bytes), ByteSize(bytes));
                format!("; it has got {sent} of about {all} of snapshots")
            });
            let (entries, how) = (entries.unwrap_or(0), how.unwrap_or_default());
            format!("Node {node} is behind in {shards} shards, by {entries} entries{how}.")
        }
        Problem::Certificates { node, warnings } => {
            format!("On node {node} {}.", warnings.join("; "))
        }
        _ => return None,
    })
}

fn load_finding(problem: &Problem) -> Option<String> {
    Some(match problem {
        Problem::Refusals { rate, kind } => {
            let why = match kind.as_str() {
                "try_again" => "`TRYAGAIN`: their shards have not served them in time",
                "busy" => "`BUSY`: nodes get more than they can do",
                "in_doubt" => "`INDOUBT`: it is unknown whether these writes take effect",
                "disk_full" => "`DISKFULL`: there is no room for new data",
                _ => "internal errors: see the logs of the nodes",
            };
            format!("Commands are refused, {rate:.0} a second, mostly with {why}.")
        }
        Problem::SlowWrites { total_ms, step, step_ms } => format!(
            "A write takes {total_ms:.0} ms, {step_ms:.0} of them in `{step}`: {}.",
            meaning_of(step)
        ),
        Problem::HotKey { key, shard, rate, share } => format!(
            "The key {key} is hot: {rate:.0} requests a second, {:.0} % of all (shard {shard}).",
            share * 100.0
        ),
        Problem::CostlyBorder { key, shards: [lower, upper], rate, can_merge } => {
            let remedy = match can_merge {
                true => format!("`flotilla shard merge {lower} {upper}` removes it"),
                false => "Give the keys of each write a common prefix: docs/keys.md".to_owned(),
            };
            format!(
                "The border between shards {lower} and {upper} slows {rate:.0} writes a second down, which wait \
                 for the key {key}. {remedy}."
            )
        }
        Problem::DeclinedSplit { shard, key } => format!(
            "Shard {shard} does not split by load, because a border would cut transactions that share the key {key}."
        ),
        Problem::HotShard { shard, rate, share } => {
            format!(
                "Shard {shard} has {:.0} % of the load: {rate:.0} keys a second.",
                share * 100.0
            )
        }
        Problem::BusyClient { node, name, address, user, rate, share } => {
            let name = if name.is_empty() { String::new() } else { format!("{name} ") };
            format!(
                "The client {name}at {address} (user {user}) sends {:.0} % of all commands: {rate:.0} a second, to node {node}.",
                share * 100.0
            )
        }
        Problem::PendingMoves { replicas } => {
            format!("{replicas} replicas are left to move: `flotilla node list` says where.")
        }
        _ => return None,
    })
}

/// Explains to an operator why a request may spend most of its time in `step`.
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

/// The line about a problem of a running node, below the tables of a status.
pub(super) fn note(problem: &Problem) -> Option<String> {
    Some(match problem {
        Problem::CannotConnect { node, peer, reason } => with_reasons(
            format!("node {node} cannot connect to node {peer}, which is running"),
            reason,
        ),
        Problem::NotCalled { node, peer, reason } => with_reasons(
            format!(
                "node {peer} does not connect to node {node}, but node {node} can connect to it"
            ),
            reason,
        ),
        Problem::CutOff { node, peers, reasons } => {
            let peers = joined(peers, ", ");
            with_reasons(format!("node {node} is not connected with node {peers}"), reasons)
        }
        Problem::Difference(difference) => difference.to_string(),
        Problem::FileLost { node, file } => format!("node {node} {}", without_file(file)),
        Problem::BadBlock { node, shards } => format!("node {node} {}", with_bad_block(shards)),
        Problem::Unrepairable { node, damage } => format!("on node {node}, {}", damage.description),
        Problem::Unconverted { node, obstacle } => format!(
            "node {node} keeps large shards in store.redb, which is larger and slower than table files; {obstacle}"
        ),
        Problem::Unapplied { node, entries } => {
            format!("node {node} has not applied {entries} committed entries yet")
        }
        Problem::Stalled { node, shards } => format!(
            "writes of {} shards wait until the store of node {node} has merged earlier ones",
            shards.len()
        ),
        Problem::LeadsNothing { node, reason } => format!("node {node} leads no shard: {reason}"),
        Problem::AvoidsLeading { node, reason } => {
            format!("node {node} leaves leadership to other nodes: {reason}")
        }
        _ => return None,
    })
}

/// A few words for each problem, by node, the gravest first.
pub(in crate::admin) fn node_labels(problems: &[Problem]) -> BTreeMap<u64, Vec<String>> {
    let mut labels: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for problem in gravest_first(problems) {
        let (node, label) = match problem {
            Problem::NoStatistics { node, reason, .. } => (node, reason.clone()),
            Problem::DiskFull { node, .. } => (node, "disk full".to_owned()),
            Problem::FileLost { node, .. } => (node, "files deleted or replaced".to_owned()),
            Problem::BadBlock { node, .. } => (node, "has a bad block".to_owned()),
            Problem::DiskSlow { node } => (node, "disk slow".to_owned()),
            Problem::Stalled { node, .. } => (node, "writes wait for the store".to_owned()),
            Problem::Lag { node, entries: Some(_), .. } => (node, "behind".to_owned()),
            Problem::Suspect { node, .. } => (node, "has lost journal content".to_owned()),
            Problem::Damaged { node, .. } | Problem::Unrepairable { node, .. } => {
                (node, "has damaged rows".to_owned())
            }
            Problem::LeadsNothing { node, reason } => (node, format!("leads nothing: {reason}")),
            _ => continue,
        };
        labels.entry(*node).or_default().push(label);
    }
    labels
}

/// A part of a sentence for each problem, by shard.
pub(in crate::admin) fn shard_labels(problems: &[Problem]) -> BTreeMap<u64, Vec<String>> {
    let mut labels: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for problem in problems {
        let (node, shards, words) = match problem {
            Problem::Suspect { node, shards } => {
                (node, shards, "has lost journal content, and neither votes nor acknowledges")
            }
            Problem::Damaged { node, shards } => {
                (node, shards, "has damaged rows, and waits for a snapshot")
            }
            Problem::BadBlock { node, shards } => (node, shards, "has a bad block"),
            Problem::Installing { node, shards } => (node, shards, "installs a snapshot"),
            Problem::Stalled { node, shards } => {
                (node, shards, "holds writes back until the store has merged earlier ones")
            }
            Problem::HandingOver { shard } => {
                labels.entry(*shard).or_default().push("it is splitting or merging".to_owned());
                continue;
            }
            _ => continue,
        };
        for shard in shards {
            labels.entry(*shard).or_default().push(format!("its replica on node {node} {words}"));
        }
    }
    labels
}

fn without_file(file: &str) -> String {
    format!(
        "stores no writes: {file} was deleted or replaced. It may lose its data when it stops, so run \
         `flotilla backup create` first (docs/operate/repair.md#deleted-files)"
    )
}

fn with_bad_block(shards: &[u64]) -> String {
    format!(
        "has a bad block in shard {}: its keys cannot be read, and backups fail. If that lasts, restore a backup, or \
         run `flotilla shard discard {}`, which shows what giving them up costs (docs/operate/repair.md#a-bad-block)",
        listed(shards),
        shards.first().unwrap_or(&0)
    )
}

/// "Shard 3 has" or "5 shards have".
fn shards_have(shards: &[u64]) -> String {
    debug_assert!(!shards.is_empty(), "a problem of shards names some");
    match shards {
        [shard] => format!("Shard {shard} has"),
        _ => format!("{} shards have", shards.len()),
    }
}

fn with_reasons<'r>(note: String, reasons: impl IntoIterator<Item = &'r String>) -> String {
    let reasons: Vec<&str> = reasons.into_iter().map(String::as_str).collect();
    if reasons.is_empty() { note } else { format!("{note}: {}", reasons.join("; ")) }
}

fn joined<'i>(ids: impl IntoIterator<Item = &'i u64>, separator: &str) -> String {
    ids.into_iter().map(u64::to_string).collect::<Vec<_>>().join(separator)
}

/// The first few ids of a list that may have thousands.
pub(super) fn listed(ids: &[u64]) -> String {
    const SHOWN: usize = 10;
    let mut text = joined(ids.iter().take(SHOWN), ", ");
    if ids.len() > SHOWN {
        text.push_str(&format!(" and {} more", ids.len() - SHOWN));
    }
    text
}
