//! Data directories of released versions open in this version without loss.
//!
//! Each folder beside this file, except `states`, is named after a release. It holds compressed
//! data directories that the release wrote, their rows as text, and scripts of idempotent writes
//! with request ids. `docs/contributing/releasing.md` explains how to create the next folder. The
//! directories that this file checks hold strings; `states` has backups, and directories with
//! collections, unfinished transactions and the like.

pub mod archive;
mod files;
mod history;
mod large_splits;
mod marked_keys;
mod preference;
mod sessions_of_users;
mod states;
mod verify;
mod write;

use crate::kit::{
    Client, TestCluster, await_three_copies, builder_in, eventually, eventually_async, serve_redis,
    shut_down, start_engine, such_that,
};
use crate::resp::script::{self, Server};
use flotilla::backup::{RestoreOptions, recover};
use flotilla::{Consistency, Engine, Entry, Error, KeyValue, ReadOptions, UpgradeOrder};
use futures_util::TryStreamExt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The releases whose data has a format from before splits and merges.
const WITHOUT_SPLITS: [&str; 2] = ["6954a67", "f55d1e1"];

/// How a directory was written and must be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Written by a single `flotilla serve`, which was killed.
    OneNode,
    /// Written by three `flotilla serve` processes, which were killed; one directory each.
    ThreeNodes,
    /// Written by a program that embeds the engine.
    OneReplica,
    /// Written by a program that embeds the engine, with three replicas in one directory.
    ThreeReplicas,
}

impl Kind {
    /// The path of a release's file for this kind of directory, with the extension `ending`.
    fn file(self, release: &Path, ending: &str) -> PathBuf {
        let name = match self {
            Kind::OneNode => "one-node",
            Kind::ThreeNodes => "three-nodes",
            Kind::OneReplica => "one-replica",
            Kind::ThreeReplicas => "three-replicas",
        };
        release.join(format!("{name}.{ending}"))
    }

    /// Unpacks the directory of a release into the folder of a new cluster. Its addresses are not the original ones.
    fn unpack(self, release: &Path) -> TestCluster {
        let cluster = TestCluster::new(3);
        archive::unpack(&self.file(release, "tar.gz"), cluster.path());
        cluster
    }

    /// Starts all nodes of the directory that is the folder of `cluster`.
    async fn open(self, cluster: &TestCluster) -> Vec<Engine> {
        let embedded = write::small(builder_in(cluster.path()));
        match self {
            Kind::OneNode | Kind::OneReplica => vec![start_engine(embedded).await],
            Kind::ThreeReplicas => vec![start_engine(embedded.replicas(3)).await],
            Kind::ThreeNodes => cluster.start_all(write::small).await,
        }
    }
}

/// All rows but collections, one per line: formatted by [`history::row`], with the version.
async fn rows(db: &Engine, consistency: Consistency) -> Result<Vec<String>, Error> {
    let rows: Vec<KeyValue> =
        db.scan(..).skip_collections().consistency(consistency).try_collect().await?;
    let line = |row: &KeyValue| {
        let ms = row.expires_at.map(|at| at.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64);
        format!("{} {:?}", history::row(&row.key, &row.value, ms), row.version)
    };
    Ok(rows.iter().map(line).collect())
}

/// Reads of single keys must return the same as a scan of all keys.
async fn check_single_reads(db: &Engine) {
    let rows: Vec<KeyValue> = db.scan(..).skip_collections().try_collect().await.unwrap();
    let keys = rows.iter().map(|row| row.key.clone());
    let entries = db.get_many_with(keys, &ReadOptions::new()).await.unwrap();
    for (row, found) in rows.into_iter().zip(entries) {
        let KeyValue { key, value, version, expires_at } = row;
        assert_eq!(found, Some(Entry { value, version, expires_at }), "{}", key.escape_ascii());
    }
}

/// The sum of a counter or a gauge over all nodes of `db`.
fn metric(db: &Engine, name: &str) -> f64 {
    let families = db.registries().into_iter().flat_map(|registry| registry.gather());
    let families: Vec<_> = families.filter(|family| family.name() == name).collect();
    let metrics: Vec<_> = families.iter().flat_map(|family| family.get_metric()).collect();
    assert!(!metrics.is_empty(), "no {name}");
    metrics.iter().map(|it| it.get_counter().get_value() + it.get_gauge().get_value()).sum()
}

/// Returns when all shards of `db` have the newest format.
async fn finish_upgrade(db: &Engine) {
    db.upgrade(UpgradeOrder::Finish).unwrap();
    eventually_async("the upgrade is complete", async || {
        such_that(db.upgrade_status(), |nodes| nodes.iter().all(|node| node.shards >= node.reads))
    })
    .await;
}

fn read_lines(file: &Path) -> Vec<String> {
    let text =
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    text.lines().map(str::to_owned).collect()
}

/// Checks that no replica of `db` was repaired from other replicas, which would hide data that it
/// could not read.
fn check_whole(db: &Engine, place: &str) {
    const MENDED: [&str; 5] = [
        "flotilla_snapshots_received_total",
        "flotilla_shard_rows_lost_total",
        "flotilla_journal_corrupt_records_total",
        "flotilla_store_corruptions_total",
        "flotilla_shards_suspect",
    ];
    for name in MENDED {
        assert_eq!(metric(db, name), 0.0, "{place}: {name}");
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

/// Compares the rows that a linearizable scan returns.
async fn check_rows(db: &Engine, expected: &[String], place: &str) {
    let found = rows(db, Consistency::Linearizable).await.unwrap();
    assert!(found == expected, "{place}:\n{}", differences(expected, &found));
}

/// Retries the writes with request ids through a separate server: they must get their original
/// replies. If `may_be_forgotten`, the session may have expired, because an hour has passed.
async fn repeat(db: &Engine, script: &str, may_be_forgotten: bool) {
    let server = serve_redis(db, 10);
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
    let copy = kind.unpack(release);
    let file = kind.file(release, "rows");
    let expected = read_lines(&file);
    let is_served = matches!(kind, Kind::OneNode | Kind::ThreeNodes);
    let named = is_served.then(|| fs::read_to_string(kind.file(release, "named")).unwrap());
    // The second start is after this version has written to the directory.
    for start in ["first", "second"] {
        let nodes = kind.open(&copy).await;
        // Do this first, because any other write makes shards expire idle sessions.
        if let Some(script) = &named {
            repeat(&nodes[0], script, is_old).await;
        }
        for (node, id) in nodes.iter().zip(1..) {
            let place = format!("{}, {start} start, node {id}", file.display());
            check_rows(node, &expected, &place).await;
            // The local read returns the rows of this very directory, regardless of the leader.
            eventually_async(&format!("the local rows are as expected ({place})"), async || {
                let found = rows(node, Consistency::Local).await.unwrap();
                if found == expected { Ok(()) } else { Err(differences(&expected, &found)) }
            })
            .await;
            check_single_reads(node).await;
        }
        for node in nodes {
            check_whole(&node, &format!("{}, {start} start", file.display()));
            node.shutdown().await.unwrap();
        }
    }
}

/// The folder of a release.
fn folder(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release)
}

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder("")).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> =
        entries.filter(|path| path.is_dir() && !path.join("mod.rs").exists()).collect();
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
        let cluster = Kind::ThreeNodes.unpack(&release);
        let expected = read_lines(&Kind::ThreeNodes.file(&release, "rows"));
        let (old, new) = (cluster.dir(2), cluster.path().join("new"));
        let into = new.clone();
        let recover = move || recover(&old, &into, false, &RestoreOptions::default(), &mut |_| {});
        tokio::task::spawn_blocking(recover).await.unwrap().unwrap();
        let db = start_engine(write::small(builder_in(&new))).await;
        check_rows(&db, &expected, &release.display().to_string()).await;
        db.shutdown().await.unwrap();
    }
}

/// A single node of the first release grows to a cluster of three, without copying its data
/// manually.
#[tokio::test]
async fn one_node_grows_to_three() {
    let release = folder("6954a67");
    let cluster = TestCluster::new(1);
    archive::unpack(&Kind::OneNode.file(&release, "tar.gz"), &cluster.dir(1));
    let expected = read_lines(&Kind::OneNode.file(&release, "rows"));
    let first = start_engine(write::small(cluster.builder(1))).await;
    let join = |id| write::small(cluster.builder(id)).start();

    // A node can join only after the upgrade: until then, a release that cannot read the membership
    // change may still return.
    let refused = join(2).await.unwrap_err();
    assert!(refused.to_string().contains("upgrade finish"), "{refused}");
    first.upgrade(UpgradeOrder::Finish).unwrap();
    let others = [join(2).await.unwrap(), join(3).await.unwrap()];
    await_three_copies(&others).await;
    assert!(others[0].placement_plan().await.unwrap().is_paused, "it keeps its shards");
    first.shutdown().await.unwrap();
    for node in &others {
        check_rows(node, &expected, "a node that has joined").await;
    }
    shut_down(others).await;
}

/// Splits and merges must wait for the upgrade: nodes of earlier releases would keep serving keys
/// that have moved.
#[tokio::test]
async fn shards_split_and_merge_once_they_have_risen() {
    for release in releases() {
        let copy = Kind::ThreeReplicas.unpack(&release);
        let db = Kind::ThreeReplicas.open(&copy).await.remove(0);
        let expected = rows(&db, Consistency::Linearizable).await.unwrap();
        let first = db.shards().await.unwrap()[0].id;
        if WITHOUT_SPLITS.iter().any(|old| release.ends_with(old)) {
            let refused = db.split_in_halves(first).await.unwrap_err();
            assert!(refused.to_string().contains("upgrade finish"), "{refused}");
        } else {
            db.split_in_halves(first).await.unwrap();
        }
        finish_upgrade(&db).await;
        while let [one, other, ..] = &db.shards().await.unwrap()[..] {
            db.merge(one.id, other.id).await.unwrap();
        }
        db.split_in_halves(db.shards().await.unwrap()[0].id).await.unwrap();
        db.shutdown().await.unwrap();

        let db = Kind::ThreeReplicas.open(&copy).await.remove(0);
        check_rows(&db, &expected, &release.display().to_string()).await;
        db.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_node_can_go_back_to_each_release_until_it_has_risen() {
    for (release, format) in
        [("6954a67", 1), ("f55d1e1", 10), ("631e5e29", 19), ("c29d9328", 20), ("e5bc5324", 21)]
    {
        let copy = Kind::OneNode.unpack(&folder(release));
        let node = Kind::OneNode.open(&copy).await.remove(0);
        let status = node.upgrade(UpgradeOrder::Back).unwrap().remove(0);
        assert_eq!((status.marked, status.is_held), (format, true));
        finish_upgrade(&node).await;
        let late = node.upgrade(UpgradeOrder::Back).unwrap_err();
        assert!(late.to_string().contains("too late"), "{late}");
        node.shutdown().await.unwrap();
    }
}

/// A leader of an earlier release would execute only those commands of the transaction that it
/// knows.
#[tokio::test]
async fn transactions_with_collections_wait_as_a_whole() {
    let copy = Kind::OneNode.unpack(&folder("f55d1e1"));
    let node = Kind::OneNode.open(&copy).await.remove(0);
    let server = serve_redis(&node, 10);
    let mut client = Client::connect(server.address());
    for request in ["SET live 1", "MULTI", "DEL live", "RPUSH live 2"] {
        assert!(client.ask(request).starts_with('+'));
    }
    let script = "EVAL \"redis.call('del', 'live') redis.pcall('rpush', 'live', 2)\" 1 live";
    for refused in [client.ask("EXEC"), client.ask(script)] {
        assert!(refused.starts_with("-ERR") && refused.contains("flotilla upgrade"), "{refused}");
    }
    client.check("GET live", "$1\r\n1\r\n");
    drop((client, server));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn transactions_that_store_no_collection_need_no_new_format() {
    let copy = Kind::OneNode.unpack(&folder("f55d1e1"));
    let node = Kind::OneNode.open(&copy).await.remove(0);
    let server = serve_redis(&node, 10);
    let mut client = Client::connect(server.address());
    for request in ["MULTI", "SETBIT bits 1 1", "BITCOUNT bits", "PFADD bits2 a", "LLEN bits3"] {
        assert!(client.ask(request).starts_with('+'));
    }
    assert_eq!(client.ask("EXEC"), "*4\r\n:0\r\n:1\r\n:1\r\n:0\r\n");
    drop((client, server));
    node.shutdown().await.unwrap();
}

/// Shards of earlier formats continue a transaction after a step that fails.
#[tokio::test]
async fn a_limit_fails_its_transaction_before_the_upgrade_is_complete() {
    let copy = Kind::OneNode.unpack(&folder("f55d1e1"));
    let node = Kind::OneNode.open(&copy).await.remove(0);
    let server = serve_redis(&node, 10);
    let mut client = Client::connect(server.address());
    let bytes_max = node.limits().value_bytes_max;
    client.check(&format!("SETRANGE live {} x", bytes_max - 1), format!(":{bytes_max}\r\n"));
    for request in ["MULTI", "APPEND live x", "DEL live"] {
        assert!(client.ask(request).starts_with('+'));
    }
    assert!(client.ask("EXEC").starts_with("-ERR string exceeds"));
    client.check("EXISTS live", ":1\r\n");
    drop((client, server));
    node.shutdown().await.unwrap();
}

/// Users must wait for the upgrade: nodes of earlier releases would let everyone in.
#[tokio::test]
async fn users_wait_for_all_nodes() {
    let copy = Kind::OneNode.unpack(&folder("6954a67"));
    let node = Kind::OneNode.open(&copy).await.remove(0);
    let server = serve_redis(&node, 10);
    let mut client = Client::connect(server.address());
    let mut ask = move |request: &str| client.ask(request);
    let refused = ask("ACL SETUSER ann on");
    assert!(refused.contains("flotilla upgrade"), "{refused}");
    assert_eq!(ask("ACL USERS"), "*1\r\n$7\r\ndefault\r\n");
    node.upgrade(UpgradeOrder::Finish).unwrap();
    eventually("the user is created", move || {
        such_that(ask("ACL SETUSER ann on"), |reply| reply == "+OK\r\n")
    });
    server.shutdown().await;
    node.shutdown().await.unwrap();
}
