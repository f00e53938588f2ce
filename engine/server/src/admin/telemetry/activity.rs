//! Measures one node for a second: rates, hot keys, and the latency of each step of writes.
//!
//! Nothing is measured until a measurement is requested.

use flotilla_router::route::transaction::contention::Crossing;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_engine::host::{Host, split_bytes};
use flotilla_engine::splits::escape_key;
use flotilla_redis::ClientCount;
use flotilla_redis::ServerInfo;
use flotilla_shard::diagnosis::{KEY_BYTES_MAX, StepSums};
use flotilla_shard::lanes::ShardCounters;
use flotilla_shard::{GroupId, Lanes};
use serde::{Deserialize, Serialize};

use super::records::{NodeEvents, keep_latest, unix_ms};
use crate::admin::admin_node::AdminNode;
use crate::admin::health::NodeReport;
use crate::admin::view::{NodeView, hex};

/// The duration of a measurement.
const WINDOW: Duration = Duration::from_secs(1);

/// The number of hottest keys and of busiest clients that a node reports.
pub(crate) const HOT_MAX: usize = 10;

/// A node's one-second measurement. Rates are per second. Fields may be added; readers skip unknown
/// ones.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// The node's report at the end of the measurement.
    pub(crate) report: NodeReport,
    /// The shards that the node leads.
    pub(crate) led: Vec<LedShard>,
    /// The hottest keys, each with its shard and its rate.
    pub(crate) hot_keys: Vec<(String, u64, f64)>,
    pub(crate) clients: Vec<ClientActivity>,
    /// Commands per second of all the node's Redis clients.
    pub(crate) commands: f64,
    /// Valid commands per second that have failed, by kind of error.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) refused: BTreeMap<String, f64>,
    /// The shards of [`NodeView::unreached`], with their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unreached: Vec<UnreachedShard>,
    /// The number of writes and their total time in seconds, by step and for [`TOTAL`].
    pub(crate) steps: BTreeMap<String, (u64, f64)>,
    /// The mean duration of the journal's fsyncs, or the age of a write that still waits for one,
    /// if that is more.
    pub(crate) sync_ms: Option<f64>,
    pub(crate) disk: Option<DiskView>,
    pub(crate) snapshots: Vec<SnapshotView>,
    pub(crate) events: NodeEvents,
    pub(crate) replicas_to_move: usize,
    pub(crate) backup_at_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) certificate_warnings: Vec<String>,
    /// The keys for which writes across a border have waited: each with its shard, the other shard, and the rate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) crossings: Vec<(String, u64, u64, f64)>,
    /// The size at which shards split; 0 if they do not, or there are no `crossings`.
    #[serde(default)]
    pub(crate) split_bytes: u64,
    /// The shards that do not split by load, each with the key that its transactions share.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) declined_splits: Vec<(u64, String)>,
}

/// The key in `Activity::steps` for all steps together.
pub(crate) const TOTAL: &str = "total";

/// Size and load of a shard, as measured by its leader.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct LedShard {
    pub(crate) shard: u64,
    pub(crate) bytes: u64,
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    pub(crate) is_handing_over: bool,
}

/// A shard without a reachable quorum, as its last leader described it. Keys are in hex, and the
/// `end` of the last shard is empty.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UnreachedShard {
    pub(crate) shard: u64,
    pub(crate) start: String,
    pub(crate) end: String,
    pub(crate) nodes: Vec<u64>,
}

/// The connections of Redis clients to one node that have the same host, name and user.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientActivity {
    /// The node.
    pub node_id: u64,
    /// The clients' host; with the port if there is only one connection.
    pub address: String,
    /// The client name that the connections have set; may be empty.
    pub name: String,
    /// The user that the connections are logged in as.
    pub user: String,
    /// The number of connections that sent commands during the measurement.
    pub connections: usize,
    /// Commands per second.
    pub rate: f64,
}

/// The disk of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskView {
    /// Free space.
    pub free_bytes: u64,
    /// Used and free space.
    pub size_bytes: u64,
    /// The time until new data is refused, at the recent fill rate; `null`: the disk is not
    /// filling.
    pub full_in_seconds: Option<u64>,
    /// With less free space new data is refused; `null` from earlier releases.
    pub reserve_bytes: Option<u64>,
}

/// A snapshot transfer in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotView {
    /// The sending node.
    pub node_id: u64,
    /// The receiving node.
    pub to: u64,
    /// The shard.
    pub shard: u64,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// Estimated total size in bytes.
    pub bytes: u64,
}

/// Measures an [`Activity`], and returns it as JSON; `None` unless the node runs. Callers must not
/// run two measurements at once.
pub(crate) async fn measure(node: Arc<dyn AdminNode>) -> Option<Bytes> {
    let lanes = node.engine()?.lanes()?.clone();
    let diagnosis = lanes.diagnosis().clone();
    let timing = diagnosis.times.time_all();
    diagnosis.keys.begin();
    let before = Counters::read(&*node, &lanes);
    tokio::time::sleep(WINDOW).await;
    drop(timing);
    let finish = move || serde_json::to_vec(&Activity::since(&before, &*node, &lanes));
    tokio::task::spawn_blocking(finish).await.ok()?.ok().map(Bytes::from)
}

/// A reading of the counters from which rates are derived.
struct Counters {
    at: Instant,
    shards: BTreeMap<u64, ShardCounters>,
    clients: BTreeMap<u64, ClientCount>,
    refusals: Vec<(&'static str, u64)>,
    steps: StepSums,
    crossings: BTreeMap<Crossing, u64>,
}

impl Counters {
    fn read(node: &dyn AdminNode, lanes: &Lanes) -> Counters {
        Counters {
            at: Instant::now(),
            shards: lanes.readings().into_iter().map(|shard| (shard.group.0, shard)).collect(),
            clients: node.clients().into_iter().map(|client| (client.id, client)).collect(),
            refusals: node.refusals(),
            steps: lanes.diagnosis().times.sums(),
            crossings: node.engine().map(|it| Host::router(&it).crossings()).unwrap_or_default(),
        }
    }

    fn rate_since(&self, before: &Counters, count: u64) -> f64 {
        (count as f64 / (self.at - before.at).as_secs_f64() * 10.0).round() / 10.0
    }

    fn led_since(&self, before: &Counters) -> Vec<LedShard> {
        let led = |now: &ShardCounters| {
            // If this node did not lead the shard when the measurement began, the shard's counters
            // cover an unknown period, so its rates are reported as 0.
            let then = before.shards.get(&now.group.0).unwrap_or(now);
            LedShard {
                shard: now.group.0,
                bytes: now.bytes,
                reads: self.rate_since(before, now.read.saturating_sub(then.read)),
                writes: self.rate_since(before, now.written.saturating_sub(then.written)),
                is_handing_over: now.is_handing_over,
            }
        };
        self.shards.values().map(led).collect()
    }

    /// The clients that sent commands since `before`, the busiest first. A pool of connections
    /// counts as one client.
    fn clients_since(&self, before: &Counters, node_id: u64) -> Vec<ClientActivity> {
        let mut pools: BTreeMap<_, ClientActivity> = BTreeMap::new();
        for ClientCount { id, address, name, user, commands, .. } in self.clients.values() {
            let sent = commands.saturating_sub(before.clients.get(id).map_or(0, |it| it.commands));
            if sent == 0 {
                continue;
            }
            let pool = pools.entry((address.ip(), name, user));
            let pool = pool.and_modify(|pool| pool.address = address.ip().to_string());
            let pool = pool.or_insert_with(|| {
                let (address, name, user) = (address.to_string(), name.clone(), user.clone());
                ClientActivity { node_id, address, name, user, connections: 0, rate: 0.0 }
            });
            pool.connections += 1;
            pool.rate += self.rate_since(before, sent);
        }
        let mut pools: Vec<ClientActivity> = pools.into_values().collect();
        pools.sort_by(|one, other| other.rate.total_cmp(&one.rate));
        pools
    }

    fn crossings_since(&self, before: &Counters) -> Vec<(String, u64, u64, f64)> {
        let rated = self.crossings.iter().filter_map(|(it, count)| {
            let writes = count.saturating_sub(before.crossings.get(it).copied().unwrap_or(0));
            (writes > 0).then(|| {
                (shown_key(&it.key), it.shard.0, it.other.0, self.rate_since(before, writes))
            })
        });
        rated.collect()
    }

    fn refused_since(&self, before: &Counters) -> BTreeMap<String, f64> {
        let both = self.refusals.iter().zip(&before.refusals).filter(|(now, then)| now.1 > then.1);
        both.map(|(now, then)| (now.0.to_owned(), self.rate_since(before, now.1 - then.1)))
            .collect()
    }

    fn steps_since(&self, before: &Counters) -> BTreeMap<String, (u64, f64)> {
        let all = |sums: &StepSums| {
            let steps = sums.steps.iter().map(|(step, count, time)| (step.name(), (*count, *time)));
            steps.chain([(TOTAL, sums.total)]).collect::<Vec<_>>()
        };
        let both = all(&self.steps).into_iter().zip(all(&before.steps));
        both.map(|((name, now), (_, then))| (name.to_owned(), (now.0 - then.0, now.1 - then.1)))
            .collect()
    }
}

impl Activity {
    fn since(before: &Counters, node: &dyn AdminNode, lanes: &Lanes) -> Activity {
        let diagnosis = lanes.diagnosis();
        let (hot_keys, now) = (diagnosis.keys.end(HOT_MAX), Counters::read(node, lanes));
        let hot_keys = hot_keys.iter();
        let report = NodeReport::new(node.view(), node.health());
        let node_id = report.view.node_id;
        let mut clients = now.clients_since(before, node_id);
        let commands = clients.iter().map(|client| client.rate).sum();
        clients.truncate(HOT_MAX);
        let mut events = NodeEvents::of(diagnosis);
        keep_latest(&mut events.0, |event| event.shard);
        let snapshots = diagnosis.snapshots.lock().clone().into_iter().map(|it| {
            let (to, shard, sent_bytes, bytes) = (it.to.0, it.group.0, it.sent_bytes, it.bytes);
            SnapshotView { node_id, to, shard, sent_bytes, bytes }
        });
        let disk = diagnosis.disk.lock().map(|disk| DiskView {
            free_bytes: disk.free_bytes,
            size_bytes: disk.size_bytes,
            full_in_seconds: disk.full_in.map(|time| time.as_secs()),
            reserve_bytes: node.engine().and_then(|engine| engine.disk_reserve_bytes()),
        });
        let crossings = now.crossings_since(before);
        let declined = node.engine().into_iter().flat_map(|it| Host::router(&it).declined_splits());
        Activity {
            split_bytes: node
                .engine()
                .filter(|_| !crossings.is_empty())
                .map_or(0, |it| split_bytes(&it)),
            crossings,
            declined_splits: declined.map(|(shard, key)| (shard.0, shown_key(&key))).collect(),
            unreached: unreached(node, &report.view),
            refused: now.refused_since(before),
            report,
            led: now.led_since(before),
            hot_keys: hot_keys
                .map(|hot| (escape_key(&hot.key), hot.group.0, now.rate_since(before, hot.count)))
                .collect(),
            clients,
            commands,
            steps: now.steps_since(before),
            sync_ms: sync_ms(lanes, before.at),
            disk,
            snapshots: snapshots.collect(),
            events,
            replicas_to_move: node.engine().map_or(0, |engine| engine.replicas_to_move()),
            backup_at_ms: node.last_backup().map(unix_ms),
            certificate_warnings: node.certificate_warnings(),
        }
    }
}

fn shown_key(key: &[u8]) -> String {
    escape_key(&key[..key.len().min(KEY_BYTES_MAX)])
}

fn unreached(node: &dyn AdminNode, view: &NodeView) -> Vec<UnreachedShard> {
    let Some(engine) = node.engine().filter(|_| !view.unreached.is_empty()) else {
        return Vec::new();
    };
    let reports = Host::router(&engine).cluster().shards();
    let described = view.unreached.iter().filter_map(|shard| {
        let range = &reports.get(&GroupId(shard.group))?.descriptor.range;
        Some(UnreachedShard {
            shard: shard.group,
            start: hex(&range.start),
            end: range.end.as_ref().map(|end| hex(end)).unwrap_or_default(),
            nodes: shard.nodes.clone(),
        })
    });
    described.collect()
}

fn sync_ms(lanes: &Lanes, since: Instant) -> Option<f64> {
    let journal = lanes.journal()?;
    let waiting = Some(Duration::from_millis(journal.oldest_wait_ms()));
    // A hung disk completes no fsync, so also consider the age of the oldest waiting write.
    let time = journal.sync_time(since).max(waiting.filter(|time| *time >= WINDOW))?;
    Some(time.as_micros() as f64 / 1000.0)
}
