//! Linearizable reads, with and without leases.

use crate::kit::{builder_in, eventually_async, such_that};
use flotilla::{ReadMode, Registry};
use std::time::{Duration, Instant};

const READERS: usize = 64;
const DURATION: Duration = Duration::from_secs(2);

/// Number of linearizable reads on all nodes so far: by lease, and by a round of messages.
fn reads(registries: &[&Registry]) -> (u64, u64) {
    let mut sums = (0, 0);
    for family in registries.iter().flat_map(|registry| registry.gather()) {
        if family.name() != "flotilla_shard_reads_total" {
            continue;
        }
        for metric in family.get_metric() {
            let count = metric.get_counter().get_value() as u64;
            match metric.get_label()[0].value() {
                "lease" => sums.0 += count,
                "round" => sums.1 += count,
                other => panic!("reads by {other}"),
            }
        }
    }
    sums
}

/// Only reads, for many heartbeats, so that the leases of all shards are renewed.
async fn read_for_a_while(mode: ReadMode) -> (u64, u64) {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path()).replicas(3).shards(4).reads(mode);
    let db = db.start().await.unwrap();
    let keys: Vec<[u8; 2]> = (0..16).map(|n| [n * 16, 1]).collect();
    for key in &keys {
        db.put(key, key).await.unwrap();
    }
    let before = reads(&db.registries());
    let start = Instant::now();
    let readers = (0..READERS).map(|reader| {
        let (db, keys) = (db.clone(), keys.clone());
        async move {
            let mut asked = 0;
            while start.elapsed() < DURATION {
                let key = &keys[(reader + asked) % keys.len()];
                assert_eq!(db.get(key).await.unwrap().as_deref(), Some(&key[..]));
                asked += 1;
            }
            asked as u64
        }
    });
    let asked: u64 = futures_util::future::join_all(readers).await.into_iter().sum();
    println!("{mode}: {asked} gets in {} ms", start.elapsed().as_millis());
    // Reads are counted at the end of the lane's turn, which may be after the reply.
    let counted = eventually_async("all reads are counted", async || {
        let now = reads(&db.registries());
        such_that((now.0 - before.0, now.1 - before.1), |counted| counted.0 + counted.1 >= asked)
    })
    .await;
    db.shutdown().await.unwrap();
    counted
}

#[tokio::test]
async fn reads_cost_no_round_while_leases_hold() {
    // On a busy machine a heartbeat may be late now and then, and in some runs often.
    let (by_lease, by_round) = eventually_async("nine of ten reads are by lease", async || {
        such_that(read_for_a_while(ReadMode::Lease).await, |(by_lease, by_round)| {
            *by_lease >= 9 * by_round
        })
    })
    .await;
    println!("{by_lease} by lease, {by_round} by round");
}

#[tokio::test]
async fn without_leases_every_read_needs_a_round() {
    let (by_lease, by_round) = read_for_a_while(ReadMode::ReadIndex).await;
    assert_eq!(by_lease, 0);
    assert!(by_round > 0);
}
