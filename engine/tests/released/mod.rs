//! Data directories of released versions open in this version without loss.
//!
//! Each folder beside this file is named after a release and holds data directories that it wrote,
//! compressed, with their rows as text and the repeatable writes with ids. `docs/releasing.md`
//! explains how to create the next one.

pub mod archive;
mod history;
mod write;

use crate::kit::Client;
use crate::resp::script::{self, Server};
use flotilla::backup::{RestoreOptions, recover};
use flotilla::server::resp::RespServer;
use flotilla::{Consistency, Engine, Entry, Error, KeyValue, ReadOptions, UpgradeOrder};
use futures_util::TryStreamExt;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Timeout for replicas to apply all entries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How a directory was written and must be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// By `flotilla serve`, alone, killed.
    OneNode,
    /// By three `flotilla serve`, killed; one directory each.
    ThreeNodes,
    /// By a program that embeds the engine.
    OneReplica,
    /// By a program that embeds the engine, with three replicas in one directory.
    ThreeReplicas,
}

impl Kind {
    /// The file of a release with such a directory, or with its rows.
    fn file(self, release: &Path, ending: &str) -> PathBuf {
        let name = match self {
            Kind::OneNode => "one-node",
            Kind::ThreeNodes => "three-nodes",
            Kind::OneReplica => "one-replica",
            Kind::ThreeReplicas => "three-replicas",
        };
        release.join(format!("{name}.{ending}"))
    }

    /// Starts all nodes of a directory.
    async fn open(self, directory: &Path) -> Vec<Engine> {
        let builder = |directory: &Path| write::small(Engine::builder(directory));
        let starts = match self {
            Kind::OneNode | Kind::OneReplica => vec![builder(directory).start()],
            Kind::ThreeReplicas => vec![builder(directory).replicas(3).start()],
            Kind::ThreeNodes => {
                // Not the original addresses: they may change.
                let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
                let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
                let peers: Vec<(u64, String)> = (1..).zip(listeners.iter().map(address)).collect();
                let nodes = (1..).zip(listeners).map(|(id, listener)| {
                    let directory = directory.join(format!("node{id}"));
                    let node = builder(&directory).node_id(id);
                    node.peer_listener(listener).peers(peers.clone()).start()
                });
                nodes.collect()
            }
        };
        futures_util::future::try_join_all(starts).await.unwrap()
    }
}

/// All rows, one per line: formatted by [`history::row`], with the version.
async fn rows(db: &Engine, consistency: Consistency) -> Result<Vec<String>, Error> {
    let rows: Vec<KeyValue> = db.scan(..).consistency(consistency).try_collect().await?;
    let line = |row: &KeyValue| {
        let ms = row.expires_at.map(|at| at.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64);
        format!("{} {:?}", history::row(&row.key, &row.value, ms), row.version)
    };
    Ok(rows.iter().map(line).collect())
}

/// Reads of single keys must return the same as a scan of all keys.
async fn check_single_reads(db: &Engine) {
    let rows: Vec<KeyValue> = db.scan(..).try_collect().await.unwrap();
    let keys = rows.iter().map(|row| row.key.clone());
    let entries = db.get_many_with(keys, &ReadOptions::new()).await.unwrap();
    for (row, found) in rows.into_iter().zip(entries) {
        let KeyValue { key, value, version, expires_at } = row;
        assert_eq!(found, Some(Entry { value, version, expires_at }), "{}", key.escape_ascii());
    }
}

/// Checks that no replica of `db` was repaired from others: that would hide data that it could not
/// read.
fn check_whole(db: &Engine, place: &str) {
    const MENDED: [&str; 5] = [
        "flotilla_snapshots_received_total",
        "flotilla_shard_rows_lost_total",
        "flotilla_journal_corrupt_records_total",
        "flotilla_store_corruptions_total",
        "flotilla_shards_suspect",
    ];
    let families: Vec<_> = db.registries().iter().flat_map(|registry| registry.gather()).collect();
    for name in MENDED {
        let metrics = families.iter().filter(|family| family.name() == name);
        let metrics: Vec<_> = metrics.flat_map(|family| family.get_metric()).collect();
        assert!(!metrics.is_empty(), "no {name}");
        let count = |metric: &&prometheus::proto::Metric| {
            metric.get_counter().get_value() + metric.get_gauge().get_value()
        };
        assert_eq!(metrics.iter().map(count).sum::<f64>(), 0.0, "{place}: {name}");
    }
}

/// The differences between expected and found rows, one per line.
fn differences(expected: &[String], found: &[String]) -> String {
    let lost =
        expected.iter().filter(|row| !found.contains(row)).map(|row| format!("lost:  {row}\n"));
    let new =
        found.iter().filter(|row| !expected.contains(row)).map(|row| format!("found: {row}\n"));
    lost.chain(new).collect()
}

/// Repeats writes with ids through a separate server: they must get their first replies. If
/// `may_be_forgotten`, the session may have expired, because an hour has passed.
async fn repeat(db: &Engine, script: &str, may_be_forgotten: bool) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = RespServer::start(db.clone(), listener, 10).unwrap();
    let target = Server { address: server.address(), is_flotilla: true };
    let (count, mut problems) = script::run("named", script, &target);
    assert!(count > 0);
    problems.retain(|problem| !may_be_forgotten || !problem.contains("the session has expired"));
    assert!(problems.is_empty(), "{problems:#?}");
    server.shutdown().await;
}

/// Opens a copy of a release's data directory twice, and compares every row through every node.
/// `is_old`: it may have been written more than an hour ago.
async fn check(kind: Kind, release: &Path, is_old: bool) {
    let copy = tempfile::tempdir().unwrap();
    archive::unpack(&kind.file(release, "tar.gz"), copy.path());
    let file = kind.file(release, "rows");
    let expected = fs::read_to_string(&file).unwrap();
    let expected: Vec<String> = expected.lines().map(str::to_owned).collect();
    let is_served = matches!(kind, Kind::OneNode | Kind::ThreeNodes);
    let named = is_served.then(|| fs::read_to_string(kind.file(release, "named")).unwrap());
    // The second start is after this version has written to the directory.
    for start in ["first", "second"] {
        let nodes = kind.open(copy.path()).await;
        // First of all: any other write makes shards expire idle sessions.
        if let Some(script) = &named {
            repeat(&nodes[0], script, is_old).await;
        }
        for (node, id) in nodes.iter().zip(1..) {
            // The local read returns the rows of this very directory, regardless of the leader.
            for consistency in [Consistency::Linearizable, Consistency::Local] {
                let deadline = Instant::now() + TIMEOUT;
                loop {
                    let found = rows(node, consistency).await.unwrap();
                    if found == expected {
                        break;
                    }
                    let may_lag = consistency == Consistency::Local && Instant::now() < deadline;
                    let place = format!("{start} start, node {id}, {consistency:?}");
                    let wrong = differences(&expected, &found);
                    assert!(may_lag, "{}, {place}:\n{wrong}", file.display());
                }
            }
            check_single_reads(node).await;
        }
        for node in nodes {
            check_whole(&node, &format!("{}, {start} start", file.display()));
            node.shutdown().await.unwrap();
        }
    }
}

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Checks the directories of `kind` of all releases.
async fn check_releases(kind: Kind) {
    for release in releases() {
        check(kind, &release, true).await;
    }
}

#[tokio::test]
async fn one_node_opens() {
    check_releases(Kind::OneNode).await;
}

#[tokio::test]
async fn three_nodes_opens() {
    check_releases(Kind::ThreeNodes).await;
}

#[tokio::test]
async fn one_replica_opens() {
    check_releases(Kind::OneReplica).await;
}

#[tokio::test]
async fn three_replicas_opens() {
    check_releases(Kind::ThreeReplicas).await;
}

/// Two of three nodes are lost before they were upgraded.
#[tokio::test]
async fn the_last_node_is_recovered() {
    for release in releases() {
        let directory = tempfile::tempdir().unwrap();
        archive::unpack(&Kind::ThreeNodes.file(&release, "tar.gz"), directory.path());
        let expected = fs::read_to_string(Kind::ThreeNodes.file(&release, "rows")).unwrap();
        let expected: Vec<String> = expected.lines().map(str::to_owned).collect();
        let (old, new) = (directory.path().join("node2"), directory.path().join("new"));
        let into = new.clone();
        let recover = move || recover(&old, &into, false, &RestoreOptions::default(), &mut |_| {});
        tokio::task::spawn_blocking(recover).await.unwrap().unwrap();
        let db = write::small(Engine::builder(&new)).start().await.unwrap();
        let found = rows(&db, Consistency::Linearizable).await.unwrap();
        assert!(found == expected, "{}:\n{}", release.display(), differences(&expected, &found));
        db.shutdown().await.unwrap();
    }
}

/// A single node of the first release becomes a cluster of three without a copy of its data by hand.
#[tokio::test]
async fn one_node_grows_to_three() {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/6954a67");
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    archive::unpack(&Kind::OneNode.file(&release, "tar.gz"), directories[0].path());
    let expected = fs::read_to_string(Kind::OneNode.file(&release, "rows")).unwrap();
    let expected: Vec<String> = expected.lines().map(str::to_owned).collect();
    let listener = || TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener();
    let member = address.local_addr().unwrap().to_string();
    let builder = |at: usize| write::small(Engine::builder(directories[at].path()));
    let first = builder(0).peer_listener(address).start().await.unwrap();
    let join = |at| builder(at).peer_listener(listener()).join([member.clone()]).start();

    // Its data format comes first: releases that cannot read the change may still return.
    let refused = join(1).await.unwrap_err();
    assert!(refused.to_string().contains("upgrade finish"), "{refused}");
    first.upgrade(UpgradeOrder::Finish).unwrap();
    let others = [join(1).await.unwrap(), join(2).await.unwrap()];
    let deadline = Instant::now() + TIMEOUT;
    let has_three = |node: &Engine| {
        let shards = node.status().shards;
        !shards.is_empty() && shards.iter().all(|shard| shard.nodes.len() == 3)
    };
    while !others.iter().all(has_three) {
        assert!(Instant::now() < deadline, "{:?}", others[1].status());
        tokio::task::yield_now().await;
    }
    assert!(others[0].placement_plan().await.unwrap().is_paused, "it keeps its shards");
    first.shutdown().await.unwrap();
    for node in &others {
        let found = rows(node, Consistency::Linearizable).await.unwrap();
        assert!(found == expected, "{}", differences(&expected, &found));
    }
    for node in others {
        node.shutdown().await.unwrap();
    }
}

/// Nodes of earlier releases would go on serving keys that have moved.
#[tokio::test]
async fn shards_split_and_merge_once_they_have_risen() {
    for release in releases() {
        let directory = tempfile::tempdir().unwrap();
        archive::unpack(&Kind::ThreeReplicas.file(&release, "tar.gz"), directory.path());
        let db = Kind::ThreeReplicas.open(directory.path()).await.remove(0);
        let expected = rows(&db, Consistency::Linearizable).await.unwrap();
        let first = db.shards().await.unwrap()[0].id;
        let refused = db.split_in_halves(first).await.unwrap_err();
        assert!(refused.to_string().contains("upgrade finish"), "{refused}");
        db.upgrade(UpgradeOrder::Finish).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while db.upgrade_status().iter().any(|status| status.shards < status.reads) {
            assert!(Instant::now() < deadline, "{:?}", db.upgrade_status());
            tokio::task::yield_now().await;
        }
        while let [one, other, ..] = &db.shards().await.unwrap()[..] {
            db.merge(one.id, other.id).await.unwrap();
        }
        db.split_in_halves(db.shards().await.unwrap()[0].id).await.unwrap();
        db.shutdown().await.unwrap();

        let db = Kind::ThreeReplicas.open(directory.path()).await.remove(0);
        let found = rows(&db, Consistency::Linearizable).await.unwrap();
        assert!(found == expected, "{}", differences(&expected, &found));
        db.shutdown().await.unwrap();
    }
}

/// Nodes of earlier releases would let everyone in.
#[tokio::test]
async fn users_wait_for_all_nodes() {
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/6954a67");
    let directory = tempfile::tempdir().unwrap();
    archive::unpack(&Kind::OneNode.file(&release, "tar.gz"), directory.path());
    let node = write::small(Engine::builder(directory.path())).start().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = RespServer::start(node.clone(), listener, 10).unwrap();
    let target = Server { address: server.address(), is_flotilla: true };
    let ask = move |request: &'static str| Client::connect(target.address).ask(request);
    let refused = ask("ACL SETUSER ann on");
    assert!(refused.contains("flotilla upgrade"), "{refused}");
    assert_eq!(ask("ACL USERS"), "*1\r\n$7\r\ndefault\r\n");
    node.upgrade(UpgradeOrder::Finish).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while ask("ACL SETUSER ann on") != "+OK\r\n" {
        assert!(Instant::now() < deadline);
    }
    server.shutdown().await;
    node.shutdown().await.unwrap();
}
