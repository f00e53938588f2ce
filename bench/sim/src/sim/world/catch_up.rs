//! The end of a run that checks progress: with the faults over and load going on, a replica catches up over a narrow
//! link, and the link carries little more than the replica lacked.
//!
//! A follower's node goes down, misses writes, and returns. Values take several heartbeat intervals to cross its links,
//! and more is written during a snapshot than a node retains of its logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::{Condition, Descriptor, Expiry, Operation, Write};

use super::{Death, World};
use crate::sim::clock::nanos;
use crate::sim::judges::{Rule, Violation};
use crate::sim::state::{SimEvent, name};

const VALUE_BYTES: u64 = 12_000;

/// The load overwrites this many keys.
const KEYS: u64 = 24;

/// The load takes one part in this many of the link.
const LOAD_SHARE: u64 = 3;

/// The replica has caught up when it has kept pace with this many writes in a row.
const WRITES_IN_STEP: u64 = 5;

/// The allowance for traffic that carries no rows: probes and shard reports.
const OVERHEAD_BYTES: u64 = 64 << 10;

/// The writes to one shard.
struct Load {
    shard: Descriptor,
    started: u64,
    acknowledged: Arc<AtomicU64>,
}

impl World {
    /// Checks the progress of a random follower. Does nothing if no shard can spare one.
    pub(super) fn check_catch_up(&mut self) -> Result<(), Violation> {
        let Some((shard, at)) = self.choose_follower() else { return Ok(()) };
        // An interrupted restore leaves its keys closed, so the load would be refused.
        if self.hosted(shard.group).iter().any(|(_, it)| it.status.is_restoring()) {
            return Ok(());
        }
        let bandwidth = self.sim.random.pick(&[10_000, 30_000, 60_000]);
        let missed = self.sim.random.pick(&[0, KEYS, KEYS]);
        let hosted = self.hosted(shard.group).into_iter();
        let row_bytes = hosted.map(|(_, it)| it.status.bytes_estimate()).max().unwrap_or(0);
        self.shorten_logs_and_latencies();
        let mut load = Load { shard, started: 0, acknowledged: Arc::default() };
        self.die(at, Death::Kill);
        self.nodes[at].is_away = true;
        for _ in 0..missed {
            self.write(&mut load);
            self.pass(Duration::from_millis(50))?;
        }
        // The record has grown if the written keys are watched: it holds their history.
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        let record_bytes =
            lives.map(|it| it.lifecycle.record_bytes(load.shard.group)).max().unwrap_or(0);
        let held_bytes = row_bytes + record_bytes;
        let bandwidth = self.bandwidth_needed(record_bytes).max(bandwidth);
        for from in (0..self.nodes.len()).filter(|from| *from != at) {
            self.network.narrow(from, at, Some(bandwidth));
        }
        let carried_before = self.network.bytes_sent_to(at);
        self.nodes[at].is_away = false;
        self.open(at);

        let interval = Duration::from_millis(VALUE_BYTES * LOAD_SHARE * 1000 / bandwidth);
        // By then the link could have carried all rows three times, and elections have had their time.
        let writes_max = missed + KEYS + held_bytes / VALUE_BYTES + 4 * WRITES_IN_STEP;
        let mut in_step = 0;
        while in_step < WRITES_IN_STEP {
            let acknowledged = load.acknowledged.load(Relaxed);
            let due = self.applied(&load.shard, None);
            self.write(&mut load);
            self.pass(interval)?;
            let keeps_pace = load.acknowledged.load(Relaxed) > acknowledged
                && self.applied(&load.shard, Some(at)) >= due;
            in_step = if keeps_pace { in_step + 1 } else { 0 };
            // A snapshot also brings the rows and the record that the replica had.
            let lacked = held_bytes + load.started * VALUE_BYTES;
            let carried = self.network.bytes_sent_to(at) - carried_before;
            if carried > lacked * 3 / 2 + OVERHEAD_BYTES || load.started > writes_max {
                let (node, group, writes) = (name(at), load.shard.group, load.started);
                let text = format!(
                    "node {node} has not caught up in group {group} after {writes} writes: it lacked {lacked} \
                     bytes at most, and was sent {carried} at {bandwidth} a second"
                );
                return Err(Violation::new(Rule::Liveness, text));
            }
        }
        self.sim.count("replicas that caught up over a narrow link");
        Ok(())
    }

    /// Twice the bandwidth that the manual asks for: a snapshot's message crosses within the timeout, which is short
    /// here, or within four if it is larger than the window of four chunks.
    fn bandwidth_needed(&self, record_bytes: u64) -> u64 {
        let options = &self.sim.options;
        let is_large = record_bytes > 4 * options.chunk_bytes as u64;
        let bytes = if is_large { record_bytes / 4 } else { record_bytes };
        2 * bytes.max(2 * VALUE_BYTES) * 1000 / options.snapshot_timeout().as_millis() as u64
    }

    /// A shard, and the index of a node without which the shard keeps its leader and a quorum.
    fn choose_follower(&mut self) -> Option<(Descriptor, usize)> {
        let mut choices = Vec::new();
        for shard in self.led_shards() {
            let (leader, _) = self.led(shard.group)?;
            let hosted = self.hosted(shard.group);
            let is_sound = hosted.iter().all(|(_, it)| !it.status.snapshot(&shard).suspect);
            let has_keys = (0..KEYS).all(|number| shard.range.contains(&key(&shard, number)));
            // The moves before a quorum loss go on even if that is called off, and may remove the follower.
            let stays = self.is_placed_for_good(shard.group);
            if is_sound && has_keys && stays && shard.replicas.len() >= 3 {
                let followers = hosted.iter().filter(|(node, _)| *node != leader);
                choices.extend(followers.map(|(node, _)| (shard.clone(), node.0 as usize - 1)));
            }
        }
        // Flipped bits may still be found, which is a fault.
        if choices.is_empty() || self.nodes.iter().any(|node| node.is_rotten) {
            return None;
        }
        Some(choices.swap_remove(self.sim.random.below(choices.len() as u64) as usize))
    }

    /// Makes the bandwidth the only bottleneck, and the retained log shorter than the rows.
    fn shorten_logs_and_latencies(&mut self) {
        let options = &mut self.sim.options;
        (options.lost, options.doubled, options.reordered) = (0, 0, 0);
        (options.latency.1, options.sync_max) =
            (Duration::from_millis(1), Duration::from_millis(1));
        (options.memtable_bytes, options.embedding.surroundings.log_retain_bytes) =
            (16 << 10, Some(48 << 10));
    }

    /// Starts the next write at the shard's leader, so that no request crosses the narrow link.
    fn write(&mut self, load: &mut Load) {
        load.started += 1;
        let Some((leader, _)) = self.led(load.shard.group) else { return };
        let put = Write::Put {
            key: key(&load.shard, load.started % KEYS),
            value: vec![b'v'; VALUE_BYTES as usize].into(),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        };
        let acknowledged = load.acknowledged.clone();
        self.with_incarnation(leader.0 as usize - 1, None, |life, _, _| {
            let deadline = life.router.environment().now() + Duration::from_secs(5);
            let pending = life.router.start(Operation::Write(put), deadline);
            let task = async move {
                acknowledged.fetch_add(u64::from(pending.await.is_ok()), Relaxed);
            };
            flotilla_router::LocalShards::spawn(&life.mailbox, Box::pin(task));
            true
        });
    }

    /// The applied index of the shard's replica on the node `at`, or the highest on any node.
    fn applied(&self, shard: &Descriptor, at: Option<usize>) -> u64 {
        let hosted = self.hosted(shard.group).into_iter();
        let chosen = hosted.filter(|(node, _)| at.is_none_or(|at| name(at) == *node));
        chosen.map(|(_, it)| it.status.snapshot(shard).applied_index).max().unwrap_or(0)
    }

    /// Handles the events of the next `time`, except those that drive the phases of the run.
    fn pass(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.sim.now + nanos(time);
        while self.sim.now < end {
            match self.sim.take_next().expect("nodes tick") {
                SimEvent::Review | SimEvent::FaultEnd(_) | SimEvent::Compare => {}
                event => self.happen_and_judge(event)?,
            }
        }
        Ok(())
    }
}

fn key(shard: &Descriptor, number: u64) -> Bytes {
    [&shard.range.start[..], format!("\0load{number:02}").as_bytes()].concat().into()
}
