//! What is wrong with a cluster: one typed list of [`Problem`]s behind every view of its state.
//!
//! ```text
//! reports of nodes ─┬─ reported:       what each node says about itself ─┐    ┌─ Verdict: first line, exit codes, metrics
//!                   ├─ cluster_state:  quorums, outages, zones           ├─>──┼─ notes: the end of `flotilla status`
//!                   └─ links:          broken connections                │    ├─ findings: `explain`, `top`, the console
//! one measured second ─ diagnosis:     slow disks, hot keys, refusals ───┘    └─ labels: a row of a node or a shard
//! ```
//!
//! To add a problem, add a variant, detect it in one of the places on the left, and give it a text in `wording` for each
//! view that should show it. If it should end *Healthy*, record it in the [`Verdict`] too.
//!
//! Invariants:
//!
//! * Each variant is detected in one place. Views select and word problems; they do not inspect reports.
//! * Problems are never serialized. Nodes exchange their reports, so different releases can assess each other.
//!
//! What is absent: readiness, which concerns one node and has rules of its own ([`health`](super::health)).

mod cluster_state;
mod links;
mod reported;
#[cfg(test)]
mod tests;
mod verdict;
pub(super) mod wording;
mod zones;

pub use verdict::Verdict;
pub use zones::ZoneVerdict;

use std::collections::BTreeSet;
use std::time::Duration;

use self::cluster_state::ClusterState;
use super::health::{LockView, NodeReport};
use super::verify::DifferenceView;

/// One thing that is wrong or remarkable, with the data that views need to describe it.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Problem {
    // Problems that a single node reports (`reported`).
    /// The node is still opening its data.
    Opening { node: u64 },
    /// The node waits until a member of its cluster admits it.
    AwaitsAdmission,
    /// The node serves, and holds no replicas.
    NoReplicas { node: u64 },
    /// The node is shutting down.
    Stopping { node: u64 },
    /// The node is alone, and another cluster takes it for a member: it has probably lost its data directory.
    Claimed { node: u64 },
    /// A file of the running node was deleted or replaced.
    FileLost { node: u64, file: String },
    /// The node refuses new data. The sizes are known only in a diagnosis.
    DiskFull { node: u64, free_bytes: Option<u64>, reserve_bytes: Option<u64>, is_shared: bool },
    /// The node reports that its disk is so slow that it delays writes.
    DiskSlow { node: u64 },
    /// Committed entries that the node has not applied, in all its replicas.
    Unapplied { node: u64, entries: u64 },
    /// A replica lacks entries that were committed a second ago, according to itself or to its leader.
    ReplicaBehind { shard: u64, node: u64 },
    /// Replicas have lost journal content, and neither vote nor acknowledge.
    Suspect { node: u64, shards: Vec<u64> },
    /// Replicas have damaged rows, and wait for snapshots.
    Damaged { node: u64, shards: Vec<u64> },
    /// The only voters of these shards have a bad block in a table file.
    BadBlock { node: u64, shards: Vec<u64> },
    /// Other damage that no replica can repair.
    Unrepairable { node: u64, damage: super::health::DamageView },
    /// The node's large shards are not converted to table files.
    Unconverted { node: u64, obstacle: String },
    /// Replicas are installing snapshots.
    Installing { node: u64, shards: Vec<u64> },
    /// The node's leaders stall writes until the store's compaction has caught up.
    Stalled { node: u64, shards: Vec<u64> },
    /// The node cannot lead.
    LeadsNothing { node: u64, reason: String },
    /// The node leads a shard only if no other node can.
    AvoidsLeading { node: u64, reason: String },
    /// The node's oldest lock of a transaction is a second old or more.
    OldLock(LockView),
    /// A comparison has found replicas with different rows. All nodes report the same ones.
    Difference(DifferenceView),

    // Problems derived from the reports of all nodes together (`cluster_state`, `zones`).
    /// The shard has no known leader, no majority of working replicas, or no replica with all rows.
    Unavailable { shard: u64 },
    /// The shard's majority was on nodes that are given up.
    Lost { shard: u64 },
    /// The shard survives fewer failures than it should.
    Degraded { shard: u64 },
    /// All usable replicas of the shard are on full disks.
    ReadOnly { shard: u64 },
    /// The shard has fewer voters than it should have with the current nodes.
    Growing { shard: u64 },
    /// No node knows a shard for the keys in `ranges`.
    Unowned { ranges: Vec<String> },
    /// The node is unreachable, is cut off from all other nodes, or has not opened its data.
    Missing { node: u64 },
    /// The node runs, and is blamed for connections that do not work in both directions.
    Unlinked { node: u64 },
    /// A working replica on the node is behind in a shard that serves.
    Behind { node: u64 },
    /// The node has joined, and is getting its share of the replicas.
    Joining { node: u64 },
    /// The node's replicas are moving to others.
    Draining { node: u64 },
    /// Nodes that the cluster needs send no report: one, or those of a zone that is down.
    Outage(Outage),
    /// Nodes were given up, and still have voters.
    Unreplaced { nodes: Vec<u64> },
    /// The node is down and has no voters, because it was drained or has stayed unreachable.
    Vacated { node: u64, was_drained: bool },
    /// Some groups would lose their quorum if one zone failed, even while all their voters work.
    ZoneNeeded(zones::ZoneDependency),

    // Connections between nodes that run (`links`).
    /// `node` gets connections from `peer`, and cannot connect to it.
    CannotConnect { node: u64, peer: u64, reason: Option<String> },
    /// `node` can connect to `peer`, and gets no connection from it.
    NotCalled { node: u64, peer: u64, reason: Option<String> },
    /// `node` has no connection with `peers` in either direction.
    CutOff { node: u64, peers: BTreeSet<u64>, reasons: BTreeSet<String> },

    // Problems that only the one-second measurement of a diagnosis shows (`diagnosis`).
    /// No majority of these shards' voters is running. `away` has the nodes that could still be
    /// started.
    NoMajority { shards: Vec<u64>, away: Vec<u64> },
    /// A majority of these shards' voters is running, but they have no leader.
    Leaderless { shards: Vec<u64> },
    /// The shard is splitting or merging.
    HandingOver { shard: u64 },
    /// The node has not answered the diagnosis; `runs` if others are connected to it all the same.
    NoStatistics { node: u64, reason: String, runs: bool },
    /// At the current fill rate the disk will be full within a day.
    DiskFillsUp { node: u64, free_bytes: u64, left: Duration },
    /// The node's mean fsync time during the measured second was slow.
    SlowSync { node: u64, ms: f64 },
    /// How far a node is behind its leaders. `entries` is `None` if the node itself reported none
    /// of the lagging replicas.
    Lag { node: u64, shards: usize, entries: Option<u64>, snapshots: Option<SnapshotProgress> },
    /// The node's certificates need attention.
    Certificates { node: u64, warnings: Vec<String> },
    /// Valid commands fail, `rate` a second, most of them with the error `kind`.
    Refusals { rate: f64, kind: String },
    /// The mean write is slow, and spends most of its time in `step`.
    SlowWrites { total_ms: f64, step: String, step_ms: f64 },
    /// One key has a large `share` of all requests.
    HotKey { key: String, shard: u64, rate: f64, share: f64 },
    /// Writes across two shards wait for one key.
    CostlyBorder { key: String, shards: [u64; 2], rate: f64, can_merge: bool },
    /// A busy shard does not split, because its transactions share a key.
    DeclinedSplit { shard: u64, key: String },
    /// One shard has most of the load.
    HotShard { shard: u64, rate: f64, share: f64 },
    /// One client sends most of the commands. `name` may be empty.
    BusyClient { node: u64, name: String, address: String, user: String, rate: f64, share: f64 },
    /// Replicas still have to move.
    PendingMoves { replicas: usize },
}

/// Nodes that are down for one cause. Every node reports its own broken connection to them, but
/// operators see a single problem.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Outage {
    /// The zone that is down; `None` for a single node.
    zone: Option<String>,
    nodes: Vec<u64>,
    /// Why others cannot connect.
    reason: Option<String>,
    /// The number of shards with a voter on the nodes of this outage.
    shards: usize,
    /// False while some shard lacks a majority: nodes cannot be replaced then.
    is_replaceable: bool,
}

/// The combined progress of all snapshots that are being sent to a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct SnapshotProgress {
    pub(super) sent_bytes: u64,
    pub(super) bytes: u64,
}

/// The problems that the reports of some nodes show, and the verdict that follows from them.
#[derive(Debug)]
pub struct Assessment {
    /// The state of the cluster as a whole.
    pub verdict: Verdict,
    pub(super) problems: Vec<Problem>,
}

impl Assessment {
    /// Detects the problems in these reports. More reports make the result more certain.
    pub fn of(reports: &[NodeReport]) -> Assessment {
        let own: Vec<Vec<Problem>> = reports.iter().map(reported::detect).collect();
        let members = of_members(reports, &own);
        let mut state = ClusterState::of(&members);
        let derived = state.detect();
        let all = members.iter().flat_map(|member| member.problems).chain(&derived.problems);
        let verdict = Verdict::sum_up(all.filter(|it| state.matters(it)), derived.summary);
        let mut problems = links::detect(reports, &verdict);
        problems.extend(own.into_iter().flatten().chain(derived.problems));
        problems.extend(reported::differences(reports));
        Assessment { verdict, problems }
    }

    /// A line for each problem of a running node that the verdict does not explain.
    pub fn notes(&self) -> Vec<String> {
        self.problems.iter().filter_map(wording::note).collect()
    }
}

/// The report of a node that belongs to the cluster, and the problems in it.
struct MemberReport<'r> {
    report: &'r NodeReport,
    problems: &'r [Problem],
}

/// Pairs each report with its problems. Drops the reports of nodes that have left the cluster
/// according to any report.
fn of_members<'r>(reports: &'r [NodeReport], own: &'r [Vec<Problem>]) -> Vec<MemberReport<'r>> {
    assert_eq!(reports.len(), own.len(), "each report has its list of problems");
    let left: BTreeSet<u64> = reports.iter().flat_map(|it| &it.view.left).copied().collect();
    let all = reports.iter().zip(own).map(|(report, problems)| MemberReport { report, problems });
    all.filter(|member| !left.contains(&member.report.view.node_id)).collect()
}

/// True if `node` sent no report but appears to be running, judging by the other nodes' reports.
pub(super) fn runs_unreported(node: u64, reports: &[NodeReport], verdict: &Verdict) -> bool {
    // Both checks are needed: the verdict does not list a drained and stopped node as missing.
    let mut peers = reports.iter().flat_map(|report| &report.view.nodes);
    peers.any(|peer| peer.node_id == node && peer.connected)
        && !verdict.missing_nodes.contains(&node)
}
