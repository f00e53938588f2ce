//! Copies of data directories: started beside their originals, instead of them, and for all nodes
//! at once.

use crate::kit::{
    TestCluster, await_three_copies, copy_directory, eventually_async, shut_down, start_together,
};
use flotilla::{Builder, Engine, Error, ReadOptions};
use std::time::Duration;

/// Starts the nodes `ids` at new addresses. The other nodes get addresses at which nothing listens.
async fn start_some(cluster: &mut TestCluster, ids: &[u64]) -> Vec<Engine> {
    (1..=3).for_each(|id| cluster.change_address(id));
    start_together(ids.iter().map(|id| cluster.builder(*id))).await
}

async fn start(cluster: &mut TestCluster) -> Vec<Engine> {
    start_some(cluster, &[1, 2, 3]).await
}

/// Copies of all directories, with addresses of their own.
fn copy(cluster: &TestCluster) -> TestCluster {
    let copies = TestCluster::new(3);
    copy_directory(cluster.path(), copies.path());
    copies
}

fn is_suspect(node: &Engine) -> bool {
    node.status().shards.iter().any(|shard| shard.suspect)
}

/// The old copy lacks a write that the original acknowledged. If the copy voted, that write could
/// be lost.
#[tokio::test]
async fn an_old_copy_is_replaced_in_place_and_never_votes_before() {
    let mut cluster = TestCluster::new(3);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "old").await.unwrap();
    await_three_copies(&nodes).await;
    shut_down(nodes).await;
    let copies = copy(&cluster);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "new").await.unwrap();
    shut_down(nodes).await;

    copy_directory(&copies.dir(3), &cluster.dir(3));
    let nodes = start(&mut cluster).await;
    await_three_copies(&nodes).await;
    assert_eq!(nodes[2].get("a").await.unwrap().as_deref(), Some(&b"new"[..]));
    // The copy's replica has caught up, and counts towards the quorum again.
    nodes[0].shutdown().await.unwrap();
    assert_eq!(nodes[1].get("a").await.unwrap().as_deref(), Some(&b"new"[..]));
    nodes[2].put("a", "newer").await.unwrap();
    shut_down(nodes).await;
    let nodes = start(&mut cluster).await;
    await_three_copies(&nodes).await;
    assert_eq!(nodes[0].get("a").await.unwrap().as_deref(), Some(&b"newer"[..]));
    shut_down(nodes).await;
}

#[tokio::test]
async fn an_old_copy_beside_a_lost_node_serves_only_if_its_operator_accepts_it() {
    let mut cluster = TestCluster::new(3);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "old").await.unwrap();
    await_three_copies(&nodes).await;
    shut_down(nodes).await;
    let copies = copy(&cluster);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "new").await.unwrap();
    shut_down(nodes).await;

    copy_directory(&copies.dir(3), &cluster.dir(3));
    for _ in 0..2 {
        let nodes = start_some(&mut cluster, &[2, 3]).await;
        eventually_async("the old copy is recognized", async || is_suspect(&nodes[1])).await;
        let options = ReadOptions::new().timeout(Duration::from_millis(300));
        assert!(nodes[0].get_with("a", &options).await.is_err(), "without a majority");
        shut_down(nodes).await;
    }
    // An old copy waits 64 election timeouts for the voter that is lost.
    (1..=3).for_each(|id| cluster.change_address(id));
    let accepting = [2, 3].map(|id| cluster.builder(id).accept_old_copies(true));
    let (heartbeat, election) = (Duration::from_millis(25), Duration::from_millis(100));
    let accepting = accepting.map(|it| it.heartbeat_interval(heartbeat).election_timeout(election));
    let nodes = start_together(accepting).await;
    assert_eq!(nodes[0].get("a").await.unwrap().as_deref(), Some(&b"new"[..]));
    assert!(!nodes.iter().any(is_suspect));
    shut_down(nodes).await;
    let nodes = start_some(&mut cluster, &[2, 3]).await;
    nodes[1].put("a", "newer").await.unwrap();
    shut_down(nodes).await;
}

#[tokio::test]
async fn copies_of_all_directories_are_the_cluster_as_it_was() {
    let mut cluster = TestCluster::new(3);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "old").await.unwrap();
    shut_down(nodes).await;
    let copies = copy(&cluster);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "new").await.unwrap();
    shut_down(nodes).await;
    copy_directory(copies.path(), cluster.path());
    let nodes = start(&mut cluster).await;
    assert_eq!(nodes[1].get("a").await.unwrap().as_deref(), Some(&b"old"[..]));
    assert!(!nodes.iter().any(is_suspect));
    shut_down(nodes).await;
}

/// A test environment made from copies can reach the original nodes. The same holds for a single
/// copied machine.
#[tokio::test]
async fn copies_end_beside_their_originals_which_go_on() {
    let mut cluster = TestCluster::new(3);
    let nodes = start(&mut cluster).await;
    nodes[0].put("a", "1").await.unwrap();
    await_three_copies(&nodes).await;
    let mut copies = copy(&cluster);
    for _ in 0..2 {
        for id in 1..=3 {
            copies.change_address(id);
            let refused = copies.bare_builder(id).start().await.expect_err("it is a copy");
            assert!(matches!(refused, Error::Directory { .. }), "{refused:?}");
            let text = refused.to_string();
            assert!(text.contains("runs on that, and answers at 127.0.0.1:"), "{text}");
        }
    }
    for node in &nodes {
        assert_eq!(node.get("a").await.unwrap().as_deref(), Some(&b"1"[..]));
        assert!(!is_suspect(node));
    }
    nodes[2].put("a", "2").await.unwrap();
    shut_down(nodes).await;
    let nodes = start(&mut cluster).await;
    assert_eq!(nodes[0].get("a").await.unwrap().as_deref(), Some(&b"2"[..]));
    assert!(!nodes.iter().any(is_suspect));
    shut_down(nodes).await;
}

/// Of a node and its copy, the running process counts as the real node until it stops. By then the
/// original nodes have missed the writes that the copies acknowledged.
#[tokio::test]
async fn originals_end_while_their_copies_run_and_return_when_those_have_stopped() {
    let cluster = TestCluster::new(3);
    // An old copy waits 64 election timeouts before it continues without a node that has not
    // reached it. With this timeout, that is longer than any other wait in the test.
    let slow = |node: Builder| node.election_timeout(Duration::from_secs(2));
    let original = |id, accepts| slow(cluster.builder(id)).accept_old_copies(accepts).start();
    let [one, two, three] = cluster.start_all(slow).await.try_into().unwrap();
    one.put("a", "1").await.unwrap();
    await_three_copies(&[one.clone(), two.clone(), three.clone()]).await;
    shut_down([two, three]).await;

    let copies = copy(&cluster);
    let peers = [(1, cluster.address(1)), (2, copies.address(2)), (3, copies.address(3))];
    let copied = |id| slow(copies.bare_builder(id)).node_id(id).peers(peers).start();
    let (two, three) = futures_util::future::try_join(copied(2), copied(3)).await.unwrap();
    let nodes = [one.clone(), two.clone(), three.clone()];
    await_three_copies(&nodes).await;
    // With node 3 down, node 1 is part of every majority.
    shut_down([three]).await;
    two.put("a", "2").await.unwrap();
    let refused = original(2, false).await.unwrap();
    let reason = refused.failed().await;
    assert!(
        reason.contains(&format!("another start of node 2 is alive, at {}", copies.address(2))),
        "{reason}"
    );
    // The original has failed, which its shutdown may report.
    let _ = tokio::join!(refused.shutdown(), shut_down([two]));

    // Only node 1 has all writes now.
    let (two, three) =
        futures_util::future::try_join(original(2, true), original(3, true)).await.unwrap();
    await_three_copies(&[one.clone(), two.clone(), three.clone()]).await;
    assert_eq!(three.get("a").await.unwrap().as_deref(), Some(&b"2"[..]));
    shut_down([one, two, three]).await;
}
