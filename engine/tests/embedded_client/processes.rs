//! Clients of nodes that run as processes: killed, frozen, and protected.

use super::{Load, assert_refused, connect};
use crate::kit::{
    Node, REQUEST_TIMEOUT, TestCluster, eventually_async, free_addresses, path_text, run_with,
    shut_down,
};
use crate::protection::{certificates, password};
use flotilla::{ConnectFailure, Engine, Error, NodeId, ReadOptions, UpgradeOrder};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

async fn leader(db: &Engine) -> NodeId {
    let leader = async || db.shards().await.unwrap().first().and_then(|shard| shard.leader);
    eventually_async("a leader is elected", leader).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_stay_exact_while_leaders_are_frozen_and_killed() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.serve_all();
    let db = connect(cluster.address(1)).await;
    Load::during(&db, async |load| {
        let signal = |node: NodeId, signal| nodes[node.0 as usize - 1].process.signal(signal);
        let frozen = leader(&db).await;
        signal(frozen, Signal::STOP);
        load.goes_on().await;
        eventually_async("the connection is closed", async || {
            !db.status().connected.contains(&frozen)
        })
        .await;
        signal(frozen, Signal::CONT);
        eventually_async("the client is connected again", async || {
            db.status().connected.len() == 3
        })
        .await;
        signal(leader(&db).await, Signal::KILL);
    })
    .await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn other_ports_are_named_as_such() {
    let (directory, [closed]) = (tempfile::tempdir().unwrap(), free_addresses());
    let error = Engine::connect([&closed]).await;
    assert_eq!(error.as_ref().unwrap_err().io_kind(), Some(std::io::ErrorKind::ConnectionRefused));
    assert_refused(error, ConnectFailure::Unreachable, &closed);
    let node = Node::serve(directory.path(), &[]);
    for port in [&node.resp, &node.admin] {
        assert_refused(Engine::connect([port, &closed]).await, ConnectFailure::NotAPeerPort, port);
    }
}

#[tokio::test]
async fn a_cluster_that_can_still_go_back_to_an_earlier_release_is_refused() {
    let cluster = TestCluster::new(1);
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/f55d1e1");
    std::fs::create_dir(cluster.dir(1)).unwrap();
    crate::released::archive::unpack(&released.join("one-node.tar.gz"), &cluster.dir(1));
    let node = cluster.start(1).await;
    let client = Engine::client([cluster.address(1)]).request_timeout(REQUEST_TIMEOUT);
    assert_refused(client.clone().connect().await, ConnectFailure::OlderRelease, "upgrade finish");
    node.upgrade(UpgradeOrder::Finish).unwrap();
    eventually_async("the upgrade is complete", async || client.clone().connect().await.is_ok())
        .await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn with_certs_only_certificates_for_nodes_get_in() {
    let [own, open] = [1, 1].map(TestCluster::new);
    let foreign = tempfile::tempdir().unwrap();
    let (certs, foreign) = (certificates(own.path()), certificates(foreign.path()));
    let issue = |name: &str, arguments: &[&str]| {
        let folder = own.path().join(name);
        let place = ["--certs", path_text(&certs), "--out", path_text(&folder)];
        assert_eq!(run_with(&[&["cert"], arguments, &place].concat()).code, Some(0));
        folder
    };
    let protected = own.builder(1).certs(&certs).start().await.unwrap();
    let client = || Engine::client([own.address(1)]).request_timeout(REQUEST_TIMEOUT);
    let db = client().certs(issue("program", &["node"])).connect().await.unwrap();
    let large = vec![7; 1 << 20];
    db.put("key", &large).await.unwrap();
    assert_eq!(db.get("key").await.unwrap().unwrap(), large);

    let tls = ConnectFailure::Tls;
    assert_refused(client().connect().await, tls, "only encrypted");
    assert_refused(client().certs(foreign).connect().await, tls, "authority");
    let of_user = issue("user", &["client", "ann"]);
    assert_refused(client().certs(of_user).connect().await, tls, "refuses this one's certificate");
    let of_one = issue("one", &["node", "--id", "2"]);
    assert_refused(client().certs(of_one).connect().await, tls, "without --id");
    let named = client().certs(&certs).cluster_name("shop");
    assert_refused(named.connect().await, tls, "another cluster");
    assert!(matches!(client().certs(open.path()).connect().await, Err(Error::Options(_))));
    let plain = open.start(1).await;
    assert_refused(
        Engine::client([open.address(1)]).certs(&certs).connect().await,
        tls,
        "leave out certs",
    );
    shut_down([db, protected, plain]).await;
}

#[tokio::test]
async fn a_password_cannot_be_bypassed_in_plain_text() {
    let (directory, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let (certs, password) = (certificates(directory.path()), password(directory.path()));
    let protection =
        ["--password-file", path_text(&password), "--certs", path_text(&certs), "--insecure"];
    let arguments = [&protection[..], &["--peer-addr", &address]].concat();
    let _node = Node::serve(&directory.path().join("data"), &arguments);
    let client = || Engine::client([&address]).request_timeout(REQUEST_TIMEOUT);
    assert_refused(client().connect().await, ConnectFailure::Tls, "password or users");
    let db = client().certs(certs).connect().await.unwrap();
    db.put("key", "value").await.unwrap();
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_first_user_ends_connections_in_plain_text() {
    let (directory, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let node = Node::serve(directory.path(), &["--peer-addr", &address]);
    let db = connect(&address).await;
    db.put("key", "value").await.unwrap();
    node.await_reply("ACL SETUSER ann on >x +get ~a*", "+OK\r\n");
    let soon = ReadOptions::new().timeout(Duration::from_millis(100));
    eventually_async("the request is refused", async || {
        let result = db.get_with("key", &soon).await;
        matches!(result, Err(Error::Cluster(text)) if text.contains("password or users"))
    })
    .await;
    assert_refused(Engine::connect([&address]).await, ConnectFailure::Tls, "password or users");
    db.shutdown().await.unwrap();
}
