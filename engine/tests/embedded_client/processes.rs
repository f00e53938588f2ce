//! Clients of nodes that run as processes: killed, frozen, and protected.

use super::{Load, TIMEOUT, assert_refused, connect, directories, node, shut_down, single, wait};
use crate::cli::process::{Node, Process, free_addresses, run_with, serve};
use crate::protection::{certificates, password};
use flotilla::{ConnectFailure, Engine, Error, NodeId, ReadOptions, UpgradeOrder};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

async fn leader(db: &Engine) -> NodeId {
    let mut leader = None;
    wait("an election", async || {
        leader = db.shards().await.unwrap().first().and_then(|shard| shard.leader);
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_stay_exact_while_leaders_are_frozen_and_killed() {
    let (directories, addresses) = (directories::<3>(), free_addresses::<3>());
    let peers = format!("1={},2={},3={}", addresses[0], addresses[1], addresses[2]);
    let processes = [0, 1, 2].map(|at| {
        let id = (at + 1).to_string();
        let arguments = ["--node-id", &id, "--peers", &peers, "--peer-addr", &addresses[at]];
        Process::start(&mut serve(directories[at].path(), &arguments))
    });
    let nodes = processes.map(Node::of);
    let db = connect(&addresses[0]).await;
    Load::during(&db, async |load| {
        let signal = |node: NodeId, signal| nodes[node.0 as usize - 1].process.signal(signal);
        let frozen = leader(&db).await;
        signal(frozen, Signal::STOP);
        load.goes_on().await;
        wait("closing", async || !db.status().connected.contains(&frozen)).await;
        signal(frozen, Signal::CONT);
        wait("reconnecting", async || db.status().connected.len() == 3).await;
        signal(leader(&db).await, Signal::KILL);
    })
    .await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn other_ports_are_named_as_such() {
    let ([directory], [closed]) = (directories(), free_addresses());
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
    let [directory] = directories();
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/f55d1e1");
    crate::released::archive::unpack(&released.join("one-node.tar.gz"), directory.path());
    let (node, address) = single(&directory).await;
    let client = Engine::client([&address]).request_timeout(TIMEOUT);
    assert_refused(client.clone().connect().await, ConnectFailure::OlderRelease, "upgrade finish");
    node.upgrade(UpgradeOrder::Finish).unwrap();
    wait("the upgrade", async || client.clone().connect().await.is_ok()).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn with_certs_only_certificates_for_nodes_get_in() {
    let [own, foreign, data, open] = directories();
    let (certs, foreign) = (certificates(own.path()), certificates(foreign.path()));
    let issue = |name: &str, arguments: &[&str]| {
        let folder = own.path().join(name);
        let place = ["--certs", text(&certs), "--out", text(&folder)];
        assert_eq!(run_with(&[&["cert"], arguments, &place].concat()).code, Some(0));
        folder
    };
    let (builder, address) = node(&data);
    let protected = builder.certs(&certs).start().await.unwrap();
    let client = || Engine::client([&address]).request_timeout(TIMEOUT);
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
    let (plain, address) = single(&open).await;
    assert_refused(Engine::client([address]).certs(&certs).connect().await, tls, "leave out certs");
    shut_down([db, protected, plain]).await;
}

#[tokio::test]
async fn a_password_cannot_be_bypassed_in_plain_text() {
    let ([directory], [address]) = (directories(), free_addresses());
    let (certs, password) = (certificates(directory.path()), password(directory.path()));
    let protection = ["--password-file", text(&password), "--certs", text(&certs), "--insecure"];
    let arguments = [&protection[..], &["--peer-addr", &address]].concat();
    let _node = Node::serve(&directory.path().join("data"), &arguments);
    let client = || Engine::client([&address]).request_timeout(TIMEOUT);
    assert_refused(client().connect().await, ConnectFailure::Tls, "password or users");
    let db = client().certs(certs).connect().await.unwrap();
    db.put("key", "value").await.unwrap();
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_first_user_ends_connections_in_plain_text() {
    let ([directory], [address]) = (directories(), free_addresses());
    let node = Node::serve(directory.path(), &["--peer-addr", &address]);
    let db = connect(&address).await;
    db.put("key", "value").await.unwrap();
    wait("a user", async || node.redis("ACL SETUSER ann on >x +get ~a*") == "+OK\r\n").await;
    let soon = ReadOptions::new().timeout(Duration::from_millis(100));
    wait("the refusal", async || {
        let result = db.get_with("key", &soon).await;
        matches!(result, Err(Error::Cluster(text)) if text.contains("password or users"))
    })
    .await;
    assert_refused(Engine::connect([&address]).await, ConnectFailure::Tls, "password or users");
    db.shutdown().await.unwrap();
}
