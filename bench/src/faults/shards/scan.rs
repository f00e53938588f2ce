//! One scan goes through all keys while an operator splits and merges shards, and drains a node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla::server::admin::nodes::NodeOrderView;
use flotilla::server::admin::shards::ShardOrderView;
use flotilla::splits::{escape_key, parse_key};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::ShardsArgs;
use super::support::{fill, no_keys_move, shards, until, voters_on};
use crate::cluster::{Cluster, handovers};
use crate::load::connection::Connection;
use crate::load::keys::KeyFormat;

const SPLITS: u64 = 50;
const MERGES: u64 = 20;
const MOVES: usize = 20;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two pages, so that each part of the scan lasts about as long as one operator step.
const PAGE_PAUSE: Duration = Duration::from_millis(5);

/// Attempts per split or merge request, which may conflict with the planner's own steps.
const ATTEMPTS: usize = 5;

struct Scan {
    connection: Connection,
    /// The `SCAN` cursor; `None` once the scan is complete.
    cursor: Option<Vec<u8>>,
    returned: u64,
    /// How often each key was returned, indexed by the key's number.
    counts: Vec<u8>,
}

pub(super) async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    let cluster = Cluster::start(&args.cluster).await?;
    fill(&cluster, args.keys, KeyFormat::Spread).await?;
    let connection = Connection::open(cluster.resp_address(2), REPLY_TIMEOUT).await?;
    let counts = vec![0; args.keys as usize];
    let mut scan = Scan { connection, cursor: Some(b"0".to_vec()), returned: 0, counts };
    let (mut random, begun) = (SmallRng::seed_from_u64(1), Instant::now());
    let (steps, mut moves) = (SPLITS + MERGES, 0);
    // Divide the scan into parts: one per split or merge, two for the moves, and a last one.
    let until_step = |step: u64| args.keys * (step + 1) / (steps + 3);
    for step in 0..steps {
        let is_merge = step % 7 >= 5;
        // Most splits and merges are near the scan's cursor, ahead of it or behind it.
        let near = (step as f64 + random.random_range(-1.0..2.0)) / (steps + 3) as f64;
        let at = if step % 3 == 0 { random.random() } else { near.clamp(0.001, 0.999) };
        tokio::try_join!(scan.advance_to(until_step(step)), hand_over(&cluster, is_merge, at))?;
    }
    for step in [steps, steps + 1] {
        let node = args.cluster.nodes - (step - steps);
        moves += tokio::try_join!(scan.advance_to(until_step(step)), drain(&cluster, node))?.1;
    }
    scan.advance_to(u64::MAX).await?;
    let (took, left) = (begun.elapsed(), shards(&cluster).await?.len());
    println!("{SPLITS} splits, {MERGES} merges and {moves} moves in {took:.1?}; {left} shards");
    let mut by_count: BTreeMap<u8, u64> = BTreeMap::new();
    scan.counts.iter().for_each(|count| *by_count.entry(*count).or_default() += 1);
    println!("keys by the times that the scan returned them: {by_count:?}");
    let is_well = by_count.keys().eq([&1]) && moves >= MOVES;
    println!("{}", if is_well { "PASS: each key once" } else { "FAIL" });
    Ok(is_well)
}

impl Scan {
    /// Continues the scan until it has returned `keys` keys in total.
    async fn advance_to(&mut self, keys: u64) -> anyhow::Result<()> {
        while let Some(cursor) = self.cursor.take_if(|_| self.returned < keys) {
            let (next, page) = self.connection.scan(&cursor, 100).await.context("SCAN")?;
            for key in page {
                let number = key.last_chunk().map(|bytes| u64::from_be_bytes(*bytes) as usize);
                let count = number.and_then(|number| self.counts.get_mut(number));
                *count.context("SCAN has returned a key that was not written")? += 1;
                self.returned += 1;
            }
            self.cursor = (next != b"0").then_some(next);
            tokio::time::sleep(PAGE_PAUSE).await;
        }
        Ok(())
    }
}

/// Splits at the fraction `part` of the key space, or merges the shard there with a neighbour.
async fn hand_over(cluster: &Cluster, is_merge: bool, part: f64) -> anyhow::Result<()> {
    let key = ((part * u64::MAX as f64) as u64).to_be_bytes();
    let mut result = Ok(None);
    for _ in 0..ATTEMPTS {
        let shards = shards(cluster).await?;
        let is_above = |start: &str| parse_key(start).is_ok_and(|it| *it > *key.as_slice());
        let at = shards.iter().position(|it| is_above(&it.start)).unwrap_or(shards.len() - 1);
        let order = match is_merge {
            true => ShardOrderView::Merge { shards: [shards[at - 1].shard, shards[at].shard] },
            false => ShardOrderView::Split { at: escape_key(&key) },
        };
        result = handovers::order(cluster.admin_address(1), &order).await;
        until(cluster, "no keys move", no_keys_move).await?;
        if result.is_ok() {
            break;
        }
    }
    result.map(drop)
}

/// Drains `node`, then undrains it. Returns the number of replicas that moved.
async fn drain(cluster: &Cluster, node: u64) -> anyhow::Result<usize> {
    let before = shards(cluster).await?;
    cluster.order_members(1, NodeOrderView::Drain { node }).await?;
    let is_empty = |shards: &[_]| voters_on(node, shards) == 0;
    until(cluster, "the node is drained", is_empty).await?;
    cluster.order_members(1, NodeOrderView::Undrain { node }).await?;
    Ok(voters_on(node, &before))
}
