//! The body of `/overview`: a one-second measurement of all nodes. Rates are per second, and count
//! keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use flotilla_engine::splits::escape_key;
use flotilla_shard::diagnosis::Step;
use serde::{Deserialize, Serialize};

use super::lists::{EventView, StepView, merged};
use super::{borders, redaction, thresholds};
use crate::admin::access::guard::SeesKeys;
use crate::admin::cluster::Gathered;
use crate::admin::health::NodeReport;
use crate::admin::problems::{Assessment, Problem, Verdict, ZoneVerdict, runs_unreported, wording};
use crate::admin::telemetry::activity::{
    Activity, ClientActivity, DiskView, HOT_MAX, LedShard, SnapshotView, TOTAL,
};
use crate::admin::telemetry::records::{keep_latest, unix_ms};
use crate::admin::view::ShardView;

/// The body of `/overview`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Overview {
    /// The end of the measured second, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The node that responds.
    pub node_id: u64,
    /// The cluster's health, as `flotilla status` shows it.
    pub verdict: VerdictView,
    /// The problems and notable facts found, one sentence each, the most severe first.
    pub findings: Vec<String>,
    /// The nodes that have not left, by id.
    pub nodes: Vec<NodeOverview>,
    /// The zones of the nodes in `nodes`, by name.
    pub zones: Vec<ZoneVerdict>,
    /// The shards known to any node that answered, in key order.
    pub shards: Vec<ShardOverview>,
    /// The latency of the mean write, broken down into steps; empty if there were no writes.
    pub waterfall: Vec<StepView>,
    /// The keys with the most requests, estimated from a sample.
    pub hot_keys: Vec<HotKeyView>,
    /// The Redis clients with the most commands.
    pub clients: Vec<ClientActivity>,
    /// Commands per second of all Redis clients.
    pub commands: f64,
    /// Valid commands per second that have failed, by kind of error: `try_again`, `busy`,
    /// `in_doubt`, `disk_full` or `internal`. Empty if none has.
    pub refused: BTreeMap<String, f64>,
    /// The latest events, the oldest first.
    pub events: Vec<EventView>,
    /// Replicas that have to move because nodes join, are drained or were given up.
    pub replicas_to_move: usize,
    /// The snapshot transfers in progress.
    pub snapshots: Vec<SnapshotView>,
    /// The backup point time of the last backup that was read from any node of this overview since
    /// that node's start.
    pub backup_at_ms: Option<u64>,
}

/// The state of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VerdictView {
    /// `healthy`, `degraded`, `read-only`, `unavailable` or `starting`.
    pub level: String,
    /// The first line of `flotilla status`.
    pub text: String,
    /// How many more nodes may fail; `null` if some shard cannot serve.
    pub survives_losses: Option<usize>,
    /// Whether any one zone may fail; `null` with fewer than two zones.
    #[serde(default)]
    pub survives_zone_loss: Option<bool>,
}

/// A node during the measured second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeOverview {
    /// The node's id.
    pub node_id: u64,
    /// `member`, `joining`, `draining` or `lost`.
    pub state: String,
    /// The node's zone; `null` if it has none, or that is unknown.
    pub zone: Option<String>,
    /// True if the node is down, and nothing depends on it: it has no replicas left.
    pub is_unneeded: bool,
    /// True if the node answered. Otherwise most other fields are unknown.
    pub answers: bool,
    /// True if the node answered, or the nodes that answered are connected to it: it may be busy,
    /// or run an earlier release.
    pub runs: bool,
    /// The node's release.
    pub version: Option<String>,
    /// The number of replicas on the node.
    pub replicas: usize,
    /// The number of shards that the node leads.
    pub leaders: usize,
    /// Keys read per second from the shards that the node leads.
    pub reads: f64,
    /// Keys written per second to the shards that the node leads.
    pub writes: f64,
    /// Valid commands per second of the node's Redis clients that have failed.
    pub refused: f64,
    /// The total number of entries that the node's lagging replicas lack.
    pub lag_entries: u64,
    /// The mean duration of the journal's fsyncs; `null` if there was none.
    pub sync_ms: Option<f64>,
    /// The disk of the node's data directory.
    pub disk: Option<DiskView>,
    /// What to do about the node's certificates, a sentence each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificate_warnings: Vec<String>,
    /// The node's problems in a few words each, such as `disk full`.
    pub problems: Vec<String>,
}

/// A shard during the measured second. Keys are text with `\xNN` escapes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ShardOverview {
    /// The shard's id.
    pub shard: u64,
    /// The shard's first key.
    pub start: String,
    /// The exclusive end of the key range; `null` for the last shard.
    pub end: Option<String>,
    /// The node that leads the shard; `null` if there is none, or its replicas still name a node
    /// that is down.
    pub leader: Option<u64>,
    /// The nodes of the shard's voters.
    pub replicas: Vec<u64>,
    /// The nodes whose replicas lack entries that were committed a second ago.
    pub behind: Vec<u64>,
    /// The largest number of entries that a lagging replica lacks, among the nodes that answered.
    pub lag_entries: u64,
    /// Estimated number of keys.
    pub keys: u64,
    /// Estimated size in bytes.
    pub bytes: u64,
    /// Keys read per second.
    pub reads: f64,
    /// Keys written per second.
    pub writes: f64,
    /// Other problems of the shard, as sentence fragments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
}

/// A key with many requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKeyView {
    /// The beginning of the key, with `\xNN` escapes; or a digest, if the caller may not see keys.
    pub key: String,
    /// The key's shard.
    pub shard: u64,
    /// Reads and writes of the key per second.
    pub rate: f64,
    /// The key's fraction of all reads and writes.
    pub share: f64,
}

impl Overview {
    /// True if this node is listed, and [runs](NodeOverview::runs).
    pub fn runs(&self, node_id: u64) -> bool {
        self.nodes.iter().any(|node| node.node_id == node_id && node.runs)
    }

    /// Keys read and written per second in all shards.
    pub fn load(&self) -> f64 {
        self.shards.iter().map(|shard| shard.reads + shard.writes).sum()
    }
}

/// An overview without its findings, and the problems from which they are worded for each reader.
#[derive(Clone, Default)]
pub(super) struct Diagnosis {
    overview: Overview,
    problems: Vec<Problem>,
}

impl Diagnosis {
    /// The overview with its findings. It names only keys that the reader may see.
    pub(super) fn shown(self, sees: SeesKeys) -> Overview {
        let Diagnosis { mut overview, mut problems } = self;
        for problem in &mut problems {
            if let Problem::Difference(difference) = problem {
                crate::admin::verify::redact(std::slice::from_mut(difference), sees);
            }
        }
        let in_problems = problems.iter_mut().filter_map(|problem| match problem {
            Problem::HotKey { key, .. }
            | Problem::CostlyBorder { key, .. }
            | Problem::DeclinedSplit { key, .. } => Some(key),
            _ => None,
        });
        for key in overview.hot_keys.iter_mut().map(|hot| &mut hot.key).chain(in_problems) {
            *key = redaction::shown(std::mem::take(key), sees);
        }
        Overview { findings: wording::findings(&problems), ..overview }
    }

    /// Combines the one-second measurements of all nodes.
    pub(super) fn of(gathered: Gathered<Activity>) -> Diagnosis {
        let all: Vec<Activity> = gathered.answers.into_iter().map(|answer| answer.body).collect();
        let reports: Vec<NodeReport> = all.iter().map(|it| it.report.clone()).collect();
        let Some(own) = reports.first() else { return Diagnosis::default() };
        let Assessment { verdict, mut problems } = Assessment::of(&reports);
        let (mut shards, lags) = shards(&all, &mut problems);
        let answering = all.iter().map(|it| NodeOverview::of(it, &lags));
        let silent = gathered.silent.into_iter().map(|silent| {
            let (node, runs) =
                (silent.node_id, runs_unreported(silent.node_id, &reports, &verdict));
            problems.push(Problem::NoStatistics { node, reason: silent.reason, runs });
            let replicas = shards.iter().filter(|it| it.replicas.contains(&node)).count();
            NodeOverview { node_id: node, replicas, runs, ..NodeOverview::default() }
        });
        let mut nodes: Vec<NodeOverview> = answering.chain(silent).collect();
        nodes.sort_by_key(|node| node.node_id);
        for node in &mut nodes {
            let listed = own.view.nodes.iter().find(|listed| listed.node_id == node.node_id);
            node.state = listed.and_then(|it| it.state.clone()).unwrap_or_else(|| "member".into());
            node.add_verdict(&verdict, &mut shards);
        }
        let mut events = merged(all.iter().map(|it| (it.report.view.node_id, it.events.clone())));
        keep_latest(&mut events, |event| event.shard);
        let mut overview = Overview {
            at_ms: unix_ms(SystemTime::now()),
            cluster: own.view.cluster.clone(),
            node_id: own.view.node_id,
            verdict: VerdictView::of(&verdict),
            nodes,
            zones: verdict.zones,
            shards,
            refused: refused(&all),
            waterfall: waterfall(&all),
            clients: busiest(all.iter().flat_map(|it| it.clients.clone()), |client| client.rate),
            commands: all.iter().map(|it| it.commands).sum(),
            events,
            replicas_to_move: all[0].replicas_to_move,
            snapshots: all.iter().flat_map(|it| it.snapshots.clone()).collect(),
            backup_at_ms: all.iter().filter_map(|it| it.backup_at_ms).max(),
            ..Overview::default()
        };
        overview.hot_keys = hot_keys(&all, &overview);
        problems.extend(borders::problems(&all, &overview.shards));
        thresholds::detect(&overview, &lags, &mut problems);
        let mut labels = wording::node_labels(&problems);
        for node in &mut overview.nodes {
            node.problems = labels.remove(&node.node_id).unwrap_or_default();
        }
        Diagnosis { overview, problems }
    }
}

impl VerdictView {
    fn of(verdict: &Verdict) -> VerdictView {
        let level = match () {
            () if verdict.shards == 0 => "starting",
            () if !verdict.is_available() => "unavailable",
            () if !verdict.read_only.is_empty() => "read-only",
            () if verdict.is_healthy() => "healthy",
            () => "degraded",
        };
        let (level, text) = (level.to_owned(), verdict.to_string());
        let (survives_losses, survives_zone_loss) =
            (verdict.survives_losses, verdict.survives_zone_loss());
        VerdictView { level, text, survives_losses, survives_zone_loss }
    }
}

impl NodeOverview {
    fn of(activity: &Activity, lags: &BTreeMap<u64, u64>) -> NodeOverview {
        let view = &activity.report.view;
        NodeOverview {
            node_id: view.node_id,
            answers: true,
            runs: true,
            version: Some(view.version.clone()),
            replicas: view.shards.len(),
            leaders: view.shards.iter().filter(|shard| shard.role == "leader").count(),
            reads: activity.led.iter().fold(0.0, |sum, shard| sum + shard.reads),
            writes: activity.led.iter().fold(0.0, |sum, shard| sum + shard.writes),
            refused: activity.refused.values().fold(0.0, |sum, rate| sum + rate),
            lag_entries: lags.get(&view.node_id).copied().unwrap_or(0),
            sync_ms: activity.sync_ms,
            disk: activity.disk,
            certificate_warnings: activity.certificate_warnings.clone(),
            ..NodeOverview::default()
        }
    }

    /// Adds what only other nodes know about this node. If it is down, it is removed as the leader
    /// of `shards`, because followers keep naming a dead leader until their election.
    fn add_verdict(&mut self, verdict: &Verdict, shards: &mut [ShardOverview]) {
        let id = self.node_id;
        let zone = verdict.zones.iter().find(|zone| zone.nodes.contains(&id));
        self.zone = zone.map(|zone| zone.name.clone());
        self.is_unneeded = !self.runs && self.replicas == 0 && !verdict.missing_nodes.contains(&id);
        let led = shards.iter_mut().filter(|shard| shard.leader == Some(id));
        if !self.runs {
            led.for_each(|shard| shard.leader = None);
        } else if !self.answers {
            self.leaders = led.count();
        }
    }
}

/// Returns all shards in key order, and for each lagging node the number of entries that it lacks.
/// Adds splits and merges in progress to `problems`.
fn shards(
    all: &[Activity],
    problems: &mut Vec<Problem>,
) -> (Vec<ShardOverview>, BTreeMap<u64, u64>) {
    let mut replicas: BTreeMap<u64, Vec<(u64, &ShardView)>> = BTreeMap::new();
    let (mut voters, mut led) = (BTreeMap::new(), BTreeMap::new());
    for activity in all {
        let (view, node) = (&activity.report.view, activity.report.view.node_id);
        view.shards.iter().for_each(|it| replicas.entry(it.group).or_default().push((node, it)));
        voters.extend(view.placement.iter().map(|it| ((it.group, node), &it.nodes)));
        led.extend(activity.led.iter().map(|it| ((it.shard, node), *it)));
    }
    let mut behind = nodes_behind(problems);
    let (mut shards, mut lags) = (Vec::new(), BTreeMap::new());
    for (group, replicas) in replicas {
        let newest =
            replicas.iter().max_by_key(|(_, it)| (it.term, it.role == "leader", it.commit_index));
        let Some(&(node, newest)) = newest else { continue };
        let behind: Vec<u64> = behind.remove(&group).unwrap_or_default().into_iter().collect();
        let mut lag_entries = 0;
        for (node, replica) in replicas.iter().filter(|(node, _)| behind.contains(node)) {
            let entries = newest.commit_index.saturating_sub(replica.applied_index);
            *lags.entry(*node).or_default() += entries;
            lag_entries = entries.max(lag_entries);
        }
        let LedShard { bytes, reads, writes, is_handing_over, .. } =
            led.get(&(group, node)).copied().unwrap_or_default();
        problems.extend(is_handing_over.then_some(Problem::HandingOver { shard: group }));
        let shard = ShardOverview {
            shard: group,
            start: key_of(&newest.start),
            end: (!newest.end.is_empty()).then(|| key_of(&newest.end)),
            leader: newest.leader,
            replicas: voters.get(&(group, node)).map(|it| it.to_vec()).unwrap_or_default(),
            behind,
            lag_entries,
            keys: newest.keys_estimate,
            bytes,
            reads,
            writes,
            problems: Vec::new(),
        };
        shards.push((&newest.start, shard));
    }
    let mut labels = wording::shard_labels(problems);
    for (_, shard) in &mut shards {
        shard.problems = labels.remove(&shard.shard).unwrap_or_default();
    }
    shards.extend(unreached(all));
    // Hex encoding preserves the order of keys.
    shards.sort_by_key(|(start, _)| *start);
    (shards.into_iter().map(|(_, shard)| shard).collect(), lags)
}

/// The shards with no replica on any node that answered, each with its first key in hex.
fn unreached(all: &[Activity]) -> Vec<(&String, ShardOverview)> {
    let mut described: BTreeMap<u64, _> =
        all.iter().flat_map(|it| &it.unreached).map(|it| (it.shard, it)).collect();
    for hosted in all.iter().flat_map(|it| &it.report.view.shards) {
        described.remove(&hosted.group);
    }
    let shards = described.into_values().map(|it| {
        let (start, end) = (key_of(&it.start), (!it.end.is_empty()).then(|| key_of(&it.end)));
        (
            &it.start,
            ShardOverview {
                shard: it.shard,
                start,
                end,
                replicas: it.nodes.clone(),
                ..ShardOverview::default()
            },
        )
    });
    shards.collect()
}

/// By shard: the nodes whose replicas are behind.
fn nodes_behind(problems: &[Problem]) -> BTreeMap<u64, BTreeSet<u64>> {
    let mut behind: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for problem in problems {
        if let Problem::ReplicaBehind { shard, node } = problem {
            behind.entry(*shard).or_default().insert(*node);
        }
    }
    behind
}

fn key_of(hex: &str) -> String {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    escape_key(&(0..hex.len()).step_by(2).filter_map(byte).collect::<Vec<u8>>())
}

/// The mean write latency by step. Each step is measured on one node; the rest of the total time,
/// spent between nodes, is reported as `reply`.
fn waterfall(all: &[Activity]) -> Vec<StepView> {
    let mean = |name: &str| {
        let sums = all.iter().filter_map(|activity| activity.steps.get(name));
        let (count, seconds) = sums.fold((0, 0.0), |all, it| (all.0 + it.0, all.1 + it.1));
        (count > 0).then(|| seconds / count as f64)
    };
    if mean(Step::Queue.name()).is_none() {
        return Vec::new();
    }
    let measured = Step::AT_ENTRY.into_iter().chain(Step::AT_LEADER);
    let mut steps: Vec<_> = measured.map(|step| (step, mean(step.name()).unwrap_or(0.0))).collect();
    let rest = mean(TOTAL).unwrap_or(0.0) - steps.iter().map(|(_, time)| time).sum::<f64>();
    steps.push((Step::Reply, rest.max(0.0)));
    steps.into_iter().map(|(step, seconds)| StepView::new(step, seconds)).collect()
}

fn refused(all: &[Activity]) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    for (kind, rate) in all.iter().flat_map(|activity| &activity.refused) {
        *sums.entry(kind.clone()).or_default() += rate;
    }
    sums
}

fn hot_keys(all: &[Activity], overview: &Overview) -> Vec<HotKeyView> {
    // Several nodes report a key whose shard has changed its leader.
    let mut rates: BTreeMap<(&String, u64), f64> = BTreeMap::new();
    for (key, shard, rate) in all.iter().flat_map(|activity| &activity.hot_keys) {
        *rates.entry((key, *shard)).or_default() += rate;
    }
    // The sample counts every attempt. Attempts at a shard without a leader are retries of a few
    // requests, not load.
    let leaderless = overview.shards.iter().filter(|shard| shard.leader.is_none());
    let leaderless: BTreeSet<u64> = leaderless.map(|shard| shard.shard).collect();
    rates.retain(|(_, shard), _| !leaderless.contains(shard));
    let load = overview.load().max(rates.values().sum());
    let view = |((key, shard), rate): ((&String, u64), f64)| {
        let share = (rate / load * 1e3).round() / 1e3;
        HotKeyView { key: key.clone(), shard, rate, share }
    };
    busiest(rates.into_iter().filter(|(_, rate)| *rate > 0.0).map(view), |key| key.rate)
}

fn busiest<T>(all: impl Iterator<Item = T>, rate: impl Fn(&T) -> f64) -> Vec<T> {
    let mut all: Vec<T> = all.collect();
    all.sort_by(|one, other| rate(other).total_cmp(&rate(one)));
    all.truncate(HOT_MAX);
    all
}
