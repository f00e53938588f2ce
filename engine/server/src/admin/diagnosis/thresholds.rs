//! Detects the problems that only the one-second measurement shows: the answers to "why is it
//! slow?".
//!
//! Each rule reports a cause with its measured value, and stays silent below a threshold at which
//! clients would notice.

use std::collections::BTreeMap;
use std::time::Duration;

use super::overview::{NodeOverview, Overview, ShardOverview};
use crate::admin::problems::{Problem, SnapshotProgress};

/// An fsync or a mean write counts as slow from this many milliseconds. Spinning disks need ten.
const SLOW_MS: f64 = 25.0;

/// A disk that will be full within this time is reported.
const FULL_SOON: Duration = Duration::from_secs(86_400);

/// Below this many requests per second, no key, shard or client is reported as hot, whatever its
/// share.
const BUSY_RATE: f64 = 100.0;

/// The share of the load from which a key is hot. `MOST_SHARE` is the threshold for a shard or a
/// client.
const HOT_SHARE: f64 = 0.1;
const MOST_SHARE: f64 = 0.6;

/// Whether a shard has a leader, judged by which nodes of an overview run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// The node with this id leads the shard.
    Led(u64),
    /// A majority of the shard's voters is running, and is electing a leader.
    Electing,
    /// No majority of the shard's voters is running.
    NoMajority,
}

impl Leadership {
    /// The leadership of `shard`, which is one of the shards of `overview`.
    pub fn of(shard: &ShardOverview, overview: &Overview) -> Leadership {
        let running = shard.replicas.iter().filter(|node| overview.runs(**node)).count();
        if !shard.replicas.is_empty() && running <= shard.replicas.len() / 2 {
            return Leadership::NoMajority;
        }
        let leader = shard.leader.filter(|node| overview.runs(*node));
        leader.map_or(Leadership::Electing, Leadership::Led)
    }
}

/// Adds the problems that the measurement shows to those from the nodes' reports. `lags` has, for
/// each node, the entries that its lagging replicas lack.
pub(super) fn detect(overview: &Overview, lags: &BTreeMap<u64, u64>, problems: &mut Vec<Problem>) {
    problems.extend(no_majority(overview));
    problems.extend(leaderless(overview));
    for node in overview.nodes.iter().filter(|node| node.answers) {
        disk_space(node, problems);
        problems.extend(slow_sync(node));
        problems.extend(lag(overview, node.node_id, lags));
        problems.extend(certificates(node));
    }
    let of_load = [refusals, slow_writes, hot_key, hot_shard, busy_client, pending_moves];
    problems.extend(of_load.into_iter().filter_map(|rule| rule(overview)));
}

/// The shards in this state; `None` if there is none.
fn shards_in(overview: &Overview, state: Leadership) -> Option<Vec<u64>> {
    let shards = overview.shards.iter().filter(|shard| Leadership::of(shard, overview) == state);
    let shards: Vec<u64> = shards.map(|shard| shard.shard).collect();
    (!shards.is_empty()).then_some(shards)
}

fn no_majority(overview: &Overview) -> Option<Problem> {
    let shards = shards_in(overview, Leadership::NoMajority)?;
    let away = overview.nodes.iter().filter(|node| !node.runs && !node.is_unneeded);
    Some(Problem::NoMajority { shards, away: away.map(|node| node.node_id).collect() })
}

fn leaderless(overview: &Overview) -> Option<Problem> {
    Some(Problem::Leaderless { shards: shards_in(overview, Leadership::Electing)? })
}

/// Adds the sizes to a disk that was reported as full, or detects that it will be full soon.
fn disk_space(measured: &NodeOverview, problems: &mut Vec<Problem>) {
    let Some(disk) = measured.disk else { return };
    for problem in problems.iter_mut() {
        if let Problem::DiskFull { node, free_bytes, reserve_bytes, .. } = problem
            && *node == measured.node_id
        {
            (*free_bytes, *reserve_bytes) = (Some(disk.free_bytes), disk.reserve_bytes);
            return;
        }
    }
    let (node, free_bytes) = (measured.node_id, disk.free_bytes);
    let left = disk.full_in_seconds.map(Duration::from_secs).filter(|left| *left < FULL_SOON);
    problems.extend(left.map(|left| Problem::DiskFillsUp { node, free_bytes, left }));
}

fn slow_sync(node: &NodeOverview) -> Option<Problem> {
    let ms = node.sync_ms.filter(|ms| *ms >= SLOW_MS)?;
    Some(Problem::SlowSync { node: node.node_id, ms })
}

fn lag(overview: &Overview, node: u64, lags: &BTreeMap<u64, u64>) -> Option<Problem> {
    let shards = overview.shards.iter().filter(|shard| shard.behind.contains(&node)).count();
    let incoming = || overview.snapshots.iter().filter(|snapshot| snapshot.to == node);
    let snapshots = incoming().next().map(|_| SnapshotProgress {
        sent_bytes: incoming().map(|snapshot| snapshot.sent_bytes).sum(),
        bytes: incoming().map(|snapshot| snapshot.bytes).sum(),
    });
    let entries = lags.get(&node).copied();
    (shards > 0).then_some(Problem::Lag { node, shards, entries, snapshots })
}

fn certificates(node: &NodeOverview) -> Option<Problem> {
    let warnings = node.certificate_warnings.clone();
    (!warnings.is_empty()).then_some(Problem::Certificates { node: node.node_id, warnings })
}

fn refusals(overview: &Overview) -> Option<Problem> {
    let (kind, _) = overview.refused.iter().max_by(|one, other| one.1.total_cmp(other.1))?;
    Some(Problem::Refusals { rate: overview.refused.values().sum(), kind: kind.clone() })
}

fn slow_writes(overview: &Overview) -> Option<Problem> {
    let total_ms: f64 = overview.waterfall.iter().map(|step| step.ms).sum();
    let slowest = overview.waterfall.iter().max_by(|one, other| one.ms.total_cmp(&other.ms))?;
    let (step, step_ms) = (slowest.step.clone(), slowest.ms);
    (total_ms >= SLOW_MS).then_some(Problem::SlowWrites { total_ms, step, step_ms })
}

fn hot_key(overview: &Overview) -> Option<Problem> {
    let hot =
        overview.hot_keys.first().filter(|it| it.share >= HOT_SHARE && it.rate >= BUSY_RATE)?;
    Some(Problem::HotKey {
        key: hot.key.clone(),
        shard: hot.shard,
        rate: hot.rate,
        share: hot.share,
    })
}

fn hot_shard(overview: &Overview) -> Option<Problem> {
    let loads = overview.shards.iter().map(|shard| (shard.shard, shard.reads + shard.writes));
    let (shard, rate) = loads.max_by(|one, other| one.1.total_cmp(&other.1))?;
    let share = rate / overview.load();
    (overview.shards.len() > 2 && rate >= BUSY_RATE && share >= MOST_SHARE)
        .then_some(Problem::HotShard { shard, rate, share })
}

fn busy_client(overview: &Overview) -> Option<Problem> {
    // A single client always has all of the load, so report only if there are several.
    let [client, _, ..] = &overview.clients[..] else { return None };
    let (rate, share) = (client.rate, client.rate / overview.commands);
    (rate >= BUSY_RATE && share >= MOST_SHARE).then(|| Problem::BusyClient {
        node: client.node_id,
        name: client.name.clone(),
        address: client.address.clone(),
        user: client.user.clone(),
        rate,
        share,
    })
}

fn pending_moves(overview: &Overview) -> Option<Problem> {
    let replicas = overview.replicas_to_move;
    (replicas > 0).then_some(Problem::PendingMoves { replicas })
}
