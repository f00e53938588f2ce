//! The log that followers retain, whose index is in memory.

use crate::kit::{
    TestCluster, await_three_copies, builder_in, eventually_async, metric_sum, shut_down,
    start_engine, such_that,
};
use prometheus::Registry;
use std::time::Duration;

fn live_bytes(registry: &Registry) -> f64 {
    let families = registry.gather();
    let family = families.iter().find(|it| it.name() == "flotilla_journal_live_bytes").unwrap();
    family.get_metric()[0].get_gauge().get_value()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_small_node_retains_few_single_writes_although_their_bytes_would_fit() {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(3).shards(1).log_retain_bytes(1 << 30);
    let builder = builder.cache_bytes(4 << 20).checkpoint_age(Duration::from_secs(1));
    let db = builder.start().await.unwrap();
    for _ in 0..8_000 {
        db.put("key", vec![b'v'; 1_000]).await.unwrap();
    }
    // A follower keeps at most a quarter of about 18,000 records, and compacts 1,024 at a time.
    eventually_async("no node retains more than 6,000 writes", async || {
        let sizes: Vec<f64> = db.registries().into_iter().map(live_bytes).collect();
        such_that(sizes, |sizes| sizes.len() == 3 && sizes.iter().all(|bytes| *bytes < 6e6))
    })
    .await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn small_writes_cost_their_own_shard_its_log_and_no_other() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster
        .start_all(|builder| {
            let builder = builder.split_at(["m"]).log_retain_bytes(1 << 30);
            builder.cache_bytes(4 << 20).checkpoint_age(Duration::from_secs(1))
        })
        .await;
    // With a node away, the leader keeps its log too.
    shut_down(nodes.pop()).await;
    for _ in 0..200 {
        nodes[0].put("large", vec![b'v'; 150_000]).await.unwrap();
        for _ in 0..100 {
            nodes[0].put("small", vec![b'v'; 1_000]).await.unwrap();
        }
    }
    // Nodes compact at about 17,500 records.
    eventually_async("both nodes retain all large writes, but not all small ones", async || {
        let sizes: Vec<f64> = nodes.iter().map(|node| live_bytes(node.registry())).collect();
        such_that(sizes, |sizes| sizes.iter().all(|bytes| (30e6..50e6).contains(bytes)))
    })
    .await;
    shut_down(nodes).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_misses_more_than_the_logs_hold_gets_only_some_shards_whole() {
    let cluster = TestCluster::new(3);
    let options = |builder: flotilla::Builder| {
        let builder =
            builder.split_at((1..16).map(|shard| vec![shard])).lanes(8).log_retain_bytes(16 << 20);
        builder.election_timeout(Duration::from_secs(2)).checkpoint_age(Duration::from_secs(1))
    };
    let mut nodes = cluster.start_all(options).await;
    nodes[0].split([15, 1]).await.unwrap();
    await_three_copies(&nodes).await;
    shut_down(nodes.pop()).await;
    for row in 0..32 {
        for shard in 0..16 {
            nodes[0].put([shard, row], vec![row; 64 << 10]).await.unwrap();
        }
    }
    eventually_async("the logs fit", async || {
        nodes.iter().all(|it| metric_sum(it, "flotilla_shard_log_bytes") < 15.1e6)
    })
    .await;
    nodes.push(start_engine(options(cluster.builder(3))).await);
    eventually_async("the node has all rows", async || {
        let rows = nodes[2]
            .scan(..)
            .keys_only()
            .consistency(flotilla::Consistency::Local)
            .into_vec()
            .await;
        rows.is_ok_and(|rows| rows.len() == 512)
    })
    .await;
    let snapshots = metric_sum(&nodes[2], "flotilla_snapshots_received_total");
    // Usually about half. More are needed if one node leads most shards.
    assert!((1.0..=14.0).contains(&snapshots), "{snapshots}");
    shut_down(nodes).await;
}
