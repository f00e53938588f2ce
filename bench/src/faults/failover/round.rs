//! One round with one kill: its steps, measurements and results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::clients::gaps::{Gap, longest_gap, longest_of};
use crate::clients::readers::Reader;
use crate::clients::replies::{ReplyKind, ReplyRecord, arrivals, latencies, series};
use crate::cluster::Cluster;
use crate::faults::runner::Runner;
use crate::load::latency::per_second;
use crate::measure;
use crate::report::result::{
    Cost, Description, Event, Figure, Machine, OperationResult, RunResult, RunSettings, SCHEMA,
    Second,
};

use super::FailoverArgs;

/// Timeout for a restarted node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// An explanation of the table's columns.
pub const LEGEND: &str = "any gap: the longest time without any acknowledged write, of all clients \
    together, from the kill to the end of the load; shard gap: the same for the shard that waited \
    longest; read gap: that shard gap for answered reads";

/// The results of a round.
pub struct Round {
    started_at: String,
    victim: u64,
    /// Number of shards that the victim led.
    led: usize,
    elapsed: Duration,
    any_gap: Gap,
    shard_gap: Gap,
    read_gap: Gap,
    /// Time from the restart until the node had applied all committed entries.
    back_after: Duration,
    /// Number of keys read, through all nodes.
    keys_read: usize,
    replies: Vec<ReplyRecord>,
    series: Vec<Second>,
    events: Vec<Event>,
}

impl Round {
    /// Runs the clients for the duration `load`, and kills a node after a third of that duration.
    ///
    /// # Errors
    ///
    /// If a node does not start, reply, or catch up.
    pub async fn run(runner: &mut Runner, load: Duration) -> anyhow::Result<Round> {
        let (started_at, started) = (measure::now(), Instant::now());
        let kill = async |runner: &mut Runner| {
            tokio::time::sleep(load / 3).await;
            let (victim, led) = most_loaded_leader(&runner.cluster, &runner.acknowledged()).await?;
            let killed_at = runner.cluster.kill(victim);
            tokio::time::sleep(load.saturating_sub(started.elapsed())).await;
            Ok((victim, led, killed_at))
        };
        let (victim, led, killed_at) = runner.under_load(kill).await?;

        let ended_at = runner.load_ended;
        let replies: Vec<ReplyRecord> = runner.replies().map(|(_, reply)| *reply).collect();
        let any_gap = longest_gap(arrivals(&replies, ReplyKind::Written), killed_at, ended_at);
        let shard_gap = runner.longest_write_gap(killed_at, ended_at);
        // A shard without readers has no gap.
        let is_read = |shard| runner.readers.iter().any(|reader| reader.shard == shard);
        let read_gap = longest_of(runner.shards, |shard| match is_read(shard) {
            true => longest_gap(of_readers(&runner.readers, shard), killed_at, ended_at),
            false => Gap::NONE,
        });

        let mut keys_read = runner.verify_all().await?;
        let restarted_at = Instant::now();
        runner.revive(&[victim]).await?;
        runner.cluster.wait_caught_up(victim, CATCH_UP_TIMEOUT).await?;
        let back_after = restarted_at.elapsed();
        keys_read += runner.verify(victim).await?;

        let event = |at: Instant, label: String| Event {
            at_s: at.saturating_duration_since(started).as_secs_f64(),
            label,
        };
        let events = vec![
            event(killed_at, format!("node {victim} killed, led {led} of {}", runner.shards)),
            event(ended_at, "load ends, every key is read through the survivors".to_owned()),
            event(restarted_at, format!("node {victim} started again")),
            event(restarted_at + back_after, format!("node {victim} has caught up")),
        ];
        Ok(Round {
            started_at,
            victim,
            led,
            elapsed: ended_at - started,
            any_gap,
            shard_gap,
            read_gap,
            back_after,
            keys_read,
            series: series(&replies, started, restarted_at + back_after),
            replies,
            events,
        })
    }

    /// The row of the table.
    pub fn row(&self, number: u32, shards: u32) -> String {
        format!(
            "{number:>5}{:>8}{:>7}{:>11.0}{:>11.0}{:>13.0}{:>14.0}{:>13.0}{:>10.2} s{:>10}",
            format!("node {}", self.victim),
            format!("{}/{shards}", self.led),
            self.rate(ReplyKind::Written),
            self.rate(ReplyKind::Read),
            ms(self.any_gap),
            ms(self.shard_gap),
            ms(self.read_gap),
            self.back_after.as_secs_f64(),
            self.keys_read,
        )
    }

    /// The round as a result for documents.
    pub fn result(
        &self,
        number: u32,
        args: &FailoverArgs,
        shards: u32,
        machine: Machine,
    ) -> RunResult {
        let operations =
            [("get", ReplyKind::Read), ("put", ReplyKind::Written)].map(|(name, kind)| {
                let latencies = latencies(&self.replies, kind);
                (name.to_owned(), latencies)
            });
        let count = |kind| self.replies.iter().filter(|reply| reply.kind == kind).count() as u64;
        let counted = |label: &str, count: u64| match count {
            0 => BTreeMap::new(),
            _ => BTreeMap::from([(label.to_owned(), count)]),
        };
        let figure = |label: &str, value: f64, unit: &str| Figure {
            label: label.to_owned(),
            value,
            unit: unit.to_owned(),
        };
        RunResult {
            schema: SCHEMA,
            name: "failover".to_owned(),
            round: number,
            started_at: self.started_at.clone(),
            revision: measure::revision(),
            machine,
            target: Description {
                name: "flotilla".to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                replication: format!("{} processes, majority", args.writers.cluster.nodes),
                durability: "synced by a majority before each acknowledgement".to_owned(),
                reads: "linearizable".to_owned(),
            },
            settings: RunSettings {
                workload: "failover (writers of their own keys, readers of all)".to_owned(),
                clients: args.writers.clients + args.readers,
                pipeline: 1,
                batch: 1,
                duration_s: args.seconds as f64,
                keys: u64::from(args.writers.clients)
                    * crate::clients::writers::KEYS_PER_WRITER as u64,
                value_bytes: args.writers.value_size as u64,
                distribution: "in turn".to_owned(),
                shards: Some(shards),
                ..RunSettings::default()
            },
            elapsed_s: self.elapsed.as_secs_f64(),
            per_second_total: self.rate(ReplyKind::Written) + self.rate(ReplyKind::Read),
            percentiles: operations
                .iter()
                .map(|(name, latencies)| (name.clone(), OperationResult::curve(latencies)))
                .collect(),
            operations: operations
                .iter()
                .map(|(name, latencies)| {
                    (name.clone(), OperationResult::new(latencies, self.elapsed))
                })
                .collect(),
            errors: counted("refused", count(ReplyKind::NoEffect)),
            unknown: counted("in doubt", count(ReplyKind::Unknown)),
            misses: 0,
            cluster: None,
            scanned_rows: 0,
            series: self.series.clone(),
            events: self.events.clone(),
            cost: Cost::default(),
            figures: vec![
                figure("longest write gap of a shard", ms(self.shard_gap), "ms"),
                figure("longest read gap of a shard", ms(self.read_gap), "ms"),
                figure("longest write gap of all shards together", ms(self.any_gap), "ms"),
                figure("killed node back after", self.back_after.as_secs_f64(), "s"),
                figure("keys read afterwards", self.keys_read as f64, ""),
            ],
            notes: vec![
                "Gaps are counted from the kill to the end of the load. The seconds after it are \
                 without load: keys are read through the survivors, which is not in the series."
                    .to_owned(),
            ],
        }
    }

    fn rate(&self, kind: ReplyKind) -> f64 {
        per_second(arrivals(&self.replies, kind).count() as u64, self.elapsed)
    }
}

/// The header of the table whose rows [`Round::row`] makes.
pub fn head() -> String {
    format!(
        "{:>5}{:>8}{:>7}{:>11}{:>11}{:>13}{:>14}{:>13}{:>12}{:>10}",
        "round",
        "killed",
        "led",
        "writes/s",
        "reads/s",
        "any gap ms",
        "shard gap ms",
        "read gap ms",
        "back after",
        "keys read"
    )
}

fn ms(gap: Gap) -> f64 {
    gap.length.as_secs_f64() * 1e3
}

fn of_readers(readers: &[Reader], shard: u32) -> impl Iterator<Item = Instant> {
    let of_shard = readers.iter().filter(move |reader| reader.shard == shard);
    of_shard.flat_map(|reader| arrivals(&reader.replies, ReplyKind::Read))
}

/// The node whose shards received the most writes, and the number of shards that it leads.
async fn most_loaded_leader(
    cluster: &Cluster,
    acknowledged: &[u64],
) -> anyhow::Result<(u64, usize)> {
    let leaders = cluster.leaders().await?;
    // The writers' shards are in key order; group ids may be in another order.
    let mut shards: Vec<_> = leaders.values().collect();
    shards.sort_by(|one, other| one.start.cmp(&other.start));
    if shards.len() != acknowledged.len() {
        bail!("{} of {} shards have a leader", shards.len(), acknowledged.len());
    }
    let mut nodes: BTreeMap<u64, (u64, usize)> = BTreeMap::new();
    for (shard, writes) in shards.iter().zip(acknowledged) {
        let node = nodes.entry(shard.node).or_default();
        *node = (node.0 + writes, node.1 + 1);
    }
    let most = nodes.into_iter().max_by_key(|(_, (writes, led))| (*writes, *led));
    let (node, (_, led)) = most.context("no shard has a leader")?;
    Ok((node, led))
}
