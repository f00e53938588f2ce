//! Several nodes in one process, connected by channels or by sockets.

use crate::kit::{
    TestCluster, builder_in, eventually_async, open_engine, shut_down, start_engine, such_that,
};
use bytes::Bytes;
use flotilla::{Builder, Engine, Error};
use futures_util::TryStreamExt;
use std::net::TcpListener;
use std::time::Duration;
use tempfile::TempDir;

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[tokio::test]
async fn three_replicas_in_one_process() {
    let directory = directory();
    let build = || builder_in(directory.path()).replicas(3).shards(4);
    let db = build().start().await.unwrap();
    let writes = (0..200u32).map(|n| {
        let db = db.clone();
        // The first byte spreads the keys over the shards.
        async move { db.put([(n % 256) as u8, 1], n.to_string()).await.map(drop) }
    });
    futures_util::future::try_join_all(writes).await.unwrap();
    let rows: Vec<_> = db.scan(..).try_collect().await.unwrap();
    assert_eq!(rows.len(), 200);
    assert_eq!(db.get([7, 1]).await, Ok(Some(Bytes::from("7"))));

    let statuses = db.statuses();
    assert_eq!(statuses.iter().map(|status| status.node_id.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(statuses.iter().all(|status| status.shards.len() == 4));
    let connected: Vec<u64> = statuses[1].connected.iter().map(|node| node.0).collect();
    assert_eq!(connected, [1, 3]);
    assert_eq!(db.registries().len(), 3);
    db.shutdown().await.unwrap();

    let db = build().start().await.unwrap();
    assert_eq!(db.get([199, 1]).await, Ok(Some(Bytes::from("199"))));
    db.shutdown().await.unwrap();

    // Opened with other options, the directory would look empty, or lack voters.
    for misfit in [
        builder_in(directory.path()),
        builder_in(directory.path()).replicas(1),
        builder_in(directory.path()).replicas(2),
        builder_in(directory.path()).replicas(5),
        build().cluster_name("other"),
    ] {
        let error = misfit.start().await.unwrap_err();
        assert!(matches!(&error, Error::Directory { .. }), "{error}");
    }
    // The refusals have changed nothing.
    let db = build().start().await.unwrap();
    assert_eq!(db.get([199, 1]).await, Ok(Some(Bytes::from("199"))));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_single_node_is_not_taken_for_replicas() {
    let directory = directory();
    open_engine(directory.path()).await.shutdown().await.unwrap();
    let error = builder_in(directory.path()).replicas(3).start().await.unwrap_err();
    assert!(matches!(&error, Error::Directory { .. }), "{error}");
    open_engine(directory.path()).await.shutdown().await.unwrap();
}

#[tokio::test]
async fn three_nodes_over_sockets() {
    let mut cluster = TestCluster::new(3);
    for round in 0..2u64 {
        // Addresses may change between starts.
        (1..=3).for_each(|id| cluster.change_address(id));
        let nodes = cluster.start_all(|node| node.shards(2)).await;
        for (n, node) in nodes.iter().enumerate() {
            // Any node accepts any key.
            node.put(format!("a{round}{n}"), "low").await.unwrap();
            node.put([255, round as u8, n as u8], "high").await.unwrap();
        }
        let expected = 6 * (round as usize + 1);
        for node in &nodes {
            let rows: Vec<_> = node.scan(..).try_collect().await.unwrap();
            assert_eq!(rows.len(), expected);
        }
        shut_down(nodes).await;
    }
}

#[tokio::test]
async fn contradictions_are_refused_before_anything_is_written() {
    let directory = directory();
    let path = directory.path().join("new");
    let build = || builder_in(&path);
    let local = || "127.0.0.1:0".parse().unwrap();
    let all = [(1, "127.0.0.1:1"), (2, "127.0.0.1:2"), (3, "127.0.0.1:3")];
    let cases: Vec<(&str, Builder)> = vec![
        ("not both", build().shards(2).split_at(["a"])),
        ("out of range", build().shards(0)),
        ("ascend", build().split_at(["b", "a"])),
        ("empty", build().split_at([""])),
        ("replicas must be", build().replicas(0)),
        ("replicas must be", build().replicas(1000)),
        ("leave out node_id", build().replicas(3).node_id(1)),
        ("leave out node_id", build().replicas(3).peers(all)),
        ("begin at 1", build().node_id(0)),
        ("must listen", build().join(["127.0.0.1:1"])),
        ("leave out peers", build().listen(local()).peers(all).join(["127.0.0.1:1"])),
        ("must listen", build().node_id(1).peers(all)),
        ("needs its node_id", build().listen(local()).peers(all)),
        ("not listed", build().node_id(4).listen(local()).peers(all)),
        ("listed twice", build().node_id(1).listen(local()).peers(all).peers([(1, "x")])),
        ("lanes", build().lanes(0)),
        ("key_bytes_max", build().key_bytes_max(0)),
        ("heartbeat_interval", build().heartbeat_interval(Duration::ZERO)),
        ("election_timeout", build().election_timeout(Duration::from_millis(1))),
        ("request_timeout", build().request_timeout(Duration::ZERO)),
    ];
    for (words, builder) in cases {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(&error, Error::Options(_)), "{error}");
        assert!(error.to_string().contains(words), "`{words}` is not in `{error}`");
    }
    assert!(!path.exists());
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let directory = directory();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let error = builder_in(directory.path())
        .node_id(1)
        .listen(address)
        .peers([(1, address.to_string()), (2, "127.0.0.1:1".to_owned())])
        .start()
        .await
        .unwrap_err();
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

/// A node that was away gets its share of leaders back, while writes continue.
#[tokio::test]
async fn a_node_that_returns_gets_its_leaderships_back() {
    let cluster = TestCluster::new(3);
    let options = |node: Builder| {
        // The delay before a node transfers leadership is a multiple of the election timeout.
        let node = node.election_timeout(Duration::from_millis(100));
        node.heartbeat_interval(Duration::from_millis(20)).shards(6)
    };
    let mut nodes = cluster.start_all(options).await;
    let led = |node: &Engine| {
        let shards = &node.statuses()[0].shards;
        shards.iter().filter(|shard| shard.leader == Some(node.statuses()[0].node_id)).count()
    };
    nodes.pop().unwrap().shutdown().await.unwrap();
    nodes.push(start_engine(options(cluster.builder(3))).await);
    eventually_async("each node leads two shards", async || {
        for shard in 0..6 {
            nodes[0].put([shard * 43, 1], "a write").await.unwrap();
        }
        such_that(Vec::from_iter(nodes.iter().map(led)), |led| led == &[2; 3])
    })
    .await;
    shut_down(nodes).await;
}
