//! Nodes that reconnect after a change: at new addresses, without their data, or with other limits.

use crate::kit::{TestCluster, await_three_copies, eventually_async, shut_down, start_together};
use flotilla::Error;

/// All machines get new addresses from the network while they are down, so their node lists have
/// only old addresses.
#[tokio::test]
async fn nodes_that_all_have_moved_find_each_other_where_they_are_told() {
    let mut cluster = TestCluster::new(1);
    let nodes = vec![cluster.start(1).await, cluster.start(2).await, cluster.start(3).await];
    await_three_copies(&nodes).await;
    nodes[0].put("key", "0").await.unwrap();
    shut_down(nodes).await;
    for (round, by_peers) in [(1, false), (2, true)] {
        (1..=3).for_each(|id| cluster.change_address(id));
        let addresses = [1, 2, 3].map(|id| cluster.address(id));
        let builders = (1..=3).map(|id| {
            let node = cluster.bare_builder(id).node_id(id);
            if by_peers { node.peers((1..).zip(addresses)) } else { node.join(addresses) }
        });
        let nodes = start_together(builders).await;
        await_three_copies(&nodes).await;
        for node in &nodes {
            let before = (round - 1).to_string();
            assert_eq!(node.get("key").await.unwrap().as_deref(), Some(before.as_bytes()));
        }
        nodes[2].put("key", round.to_string()).await.unwrap();
        shut_down(nodes).await;
    }
}

/// A first node that has lost its directory creates a second, empty cluster. Writes to that cluster
/// would never be seen again.
#[tokio::test]
async fn a_first_node_without_its_directory_refuses_all_writes() {
    let cluster = TestCluster::new(1);
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    first.shutdown().await.unwrap();
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    let stray = cluster.start(1).await;
    let refused = stray.put("key", "value").await.expect_err("nobody would see it");
    assert!(matches!(refused, Error::Cluster(_)), "{refused:?}");
    let text = refused.to_string();
    assert!(text.contains("start it with --join"), "{text}");
    // Stop the real cluster's member, as if it had given up the stray node or had another address
    // for it.
    second.shutdown().await.unwrap();
    stray.shutdown().await.unwrap();
}

/// If a joining node had other size limits, clients would not find their keys on it, or it would
/// refuse writes that other nodes accept.
#[tokio::test]
async fn a_node_with_other_limits_does_not_join_and_names_them() {
    let cluster = TestCluster::new(1);
    let first = cluster.start(1).await;
    let join = |limit: u64| cluster.builder(2).value_bytes_max(limit).start();
    let refused = join(1 << 20).await.expect_err("it has a smaller limit").to_string();
    assert!(
        refused.contains("limits.value_bytes_max is 1048576 here, and 8388608 there"),
        "{refused}"
    );
    assert_eq!(first.status().nodes.len(), 1, "it was never listed");
    let second = join(8 << 20).await.unwrap();
    assert_eq!(second.status().node_id.0, 2);
    shut_down([first, second]).await;
}

/// Limits differ between nodes during a rolling restart that changes them.
#[tokio::test]
async fn a_node_with_a_smaller_limit_leads_shards_with_larger_values() {
    let cluster = TestCluster::new(3);
    let builders = (1..)
        .zip([8 << 20, 1 << 20, 1 << 20])
        .map(|(id, limit)| cluster.builder(id).split_at(["b", "c"]).value_bytes_max(limit));
    let nodes = start_together(builders).await;
    await_three_copies(&nodes).await;
    let leads = |node: u64| {
        let shards = nodes[0].status().shards;
        shards.iter().any(|shard| shard.leader.is_some_and(|leader| leader.0 == node))
    };
    eventually_async("all nodes lead", async || (1..=3).all(leads)).await;
    let value = vec![7; 4 << 20];
    for key in ["a", "b", "c"] {
        nodes[0].put(key, value.clone()).await.unwrap();
        assert_eq!(nodes[2].get(key).await.unwrap().as_deref(), Some(&value[..]));
    }
    assert!(nodes[1].put("a", value).await.is_err(), "its own clients have its limit");
    shut_down(nodes).await;
}
