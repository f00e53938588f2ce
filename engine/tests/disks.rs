//! Damaged data directories: what a node serves, how it recovers its rows, and which losses it
//! reports if no replica has the rows.
#![cfg(feature = "server")]

use crate::kit::{
    Client, builder_in, copy_directory, eventually_async, flotilla, serve_redis, such_that,
};
use bytes::Bytes;
use flotilla::{Builder, Engine, Error, Status};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;
use tempfile::TempDir;

/// A boundary between two shards. It is long enough to be found in a file, where it occurs in the
/// records of both shards.
const LOW: &str = "k-the-lower-boundary";
const HIGH: &str = "t-the-upper-boundary";

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn builder(directory: &TempDir) -> Builder {
    builder_in(directory.path())
        .split_at([LOW, HIGH])
        .segment_bytes(12 << 20)
        .disk_reserve_bytes(1 << 20)
}

/// Keys in all three shards.
fn keys() -> impl Iterator<Item = String> {
    ["a", "m", "z"].into_iter().flat_map(|start| (0..50).map(move |n| format!("{start}{n}")))
}

fn value(key: &str) -> String {
    format!("the value of <{key}>")
}

async fn fill(db: &Engine) {
    for key in keys() {
        db.put(&key, value(&key)).await.unwrap();
    }
}

async fn assert_served(db: &Engine) {
    for key in keys() {
        assert_eq!(db.get(&key).await, Ok(Some(Bytes::from(value(&key)))), "{key}");
    }
}

/// Waits until every replica has its rows.
async fn rebuilt(db: &Engine) {
    let is_whole = |node: &Status| {
        node.shards.iter().all(|shard| !shard.needs_snapshot && shard.leader.is_some())
    };
    eventually_async("the rows are back", async || {
        such_that(db.statuses(), |nodes| nodes.iter().all(is_whole))
    })
    .await;
}

/// Damages every copy of `needle` in a file. Returns their number.
fn damage(file: &Path, needle: &[u8]) -> usize {
    let mut content = fs::read(file).unwrap();
    let mut count = 0;
    for at in 0..content.len().saturating_sub(needle.len()) {
        if content[at..].starts_with(needle) {
            content[at + needle.len() / 2] ^= 0x20;
            count += 1;
        }
    }
    fs::write(file, content).unwrap();
    count
}

fn store_file(directory: &Path) -> PathBuf {
    directory.join("store/store.redb")
}

/// Writes data to a cluster or a single node, and stops it after its logs were compacted, so that
/// the data is only in the store. Returns the nodes' directories.
async fn written(directory: &TempDir, replicas: u64) -> Vec<PathBuf> {
    let nodes: Vec<PathBuf> = match replicas {
        1 => vec![directory.path().to_owned()],
        _ => (1..=replicas).map(|n| directory.path().join(format!("node-{n}"))).collect(),
    };
    let is_cut = |node: &PathBuf| {
        let report = inspect("journal", node);
        let found: serde_json::Value = serde_json::from_slice(&report.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&report.stderr)));
        let groups = found["groups"].as_array().unwrap();
        groups.iter().all(|group| group["base_index"].as_u64() > Some(0))
    };
    eventually_async("the logs are compacted", async || {
        let build = builder(directory).replicas(replicas).log_retain_bytes(1);
        let db = build.checkpoint_age(Duration::from_millis(10)).start().await.unwrap();
        fill(&db).await;
        db.shutdown().await.unwrap();
        nodes.iter().all(is_cut)
    })
    .await;
    nodes
}

fn inspect(part: &str, directory: &Path) -> Output {
    flotilla(&["inspect", part, "--json"]).arg(directory).output().expect("the binary runs")
}

#[tokio::test]
async fn a_store_file_that_cannot_be_read_is_rebuilt_from_the_others() {
    let directory = directory();
    let node = written(&directory, 3).await.swap_remove(0);
    let mut content = fs::read(store_file(&node)).unwrap();
    // The database's header, after the checksums of its first pages.
    content[4096..4160].fill(0xaa);
    fs::write(store_file(&node), content).unwrap();
    assert_eq!(inspect("store", &node).status.code(), Some(1));

    let db = builder(&directory).replicas(3).start().await.unwrap();
    assert_served(&db).await;
    rebuilt(&db).await;
    db.put("a0", "new").await.unwrap();
    assert_eq!(db.get("a0").await, Ok(Some(Bytes::from("new"))));
    db.shutdown().await.unwrap();
    assert!(node.join("store/store.redb.damaged-1").exists(), "the old file is kept");
    assert_eq!(inspect("store", &node).status.code(), Some(0));
    let rebuilt: serde_json::Value =
        serde_json::from_slice(&inspect("store", &node).stdout).unwrap();
    // The meta group has a row too, if the cluster ran for long enough to create that group.
    let rows = rebuilt["shards"].as_array().unwrap().iter().filter(|shard| shard["group"] != 0);
    assert_eq!(rows.map(|shard| shard["rows_read"].as_u64().unwrap()).sum::<u64>(), 150);
}

#[tokio::test]
async fn records_that_cannot_be_read_are_rebuilt_from_the_others() {
    let directory = directory();
    let node = written(&directory, 3).await.swap_remove(1);
    assert!(damage(&store_file(&node), LOW.as_bytes()) > 0);
    assert_eq!(inspect("store", &node).status.code(), Some(1));

    let db = builder(&directory).replicas(3).start().await.unwrap();
    assert_served(&db).await;
    rebuilt(&db).await;
    db.shutdown().await.unwrap();
    assert_eq!(inspect("store", &node).status.code(), Some(0));
}

/// One flipped bit turns a shard's record into that of a shard that never existed, so no replica
/// could ever send its rows.
#[tokio::test]
async fn a_record_of_no_shard_is_forgotten() {
    let directory = directory();
    let node = written(&directory, 3).await.swap_remove(0);
    let mut content = fs::read(store_file(&node)).unwrap();
    let keys: Vec<u8> = [1u64, 2, 3].iter().flat_map(|group| group.to_le_bytes()).collect();
    let places: Vec<usize> =
        (0..content.len() - keys.len()).filter(|at| content[*at..].starts_with(&keys)).collect();
    assert!(!places.is_empty());
    places.iter().for_each(|at| content[at + 17] ^= 1);
    fs::write(store_file(&node), content).unwrap();

    for _ in 0..2 {
        let db = builder(&directory).replicas(3).start().await.unwrap();
        assert_served(&db).await;
        rebuilt(&db).await;
        db.put("a0", value("a0")).await.unwrap();
        db.shutdown().await.unwrap();
    }
    let found = inspect("store", &node);
    assert_eq!(found.status.code(), Some(0), "{}", String::from_utf8_lossy(&found.stdout));
}

#[tokio::test]
async fn a_damaged_row_is_never_served() {
    let directory = directory();
    let node = written(&directory, 3).await.swap_remove(2);
    assert!(damage(&store_file(&node), value("m7").as_bytes()) > 0);
    let found = inspect("store", &node);
    assert_eq!(found.status.code(), Some(1));

    let db = builder(&directory).replicas(3).start().await.unwrap();
    assert_served(&db).await;
    rebuilt(&db).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn replicas_that_a_damaged_journal_hits_are_replaced() {
    let directory = directory();
    let db = builder(&directory).replicas(3).start().await.unwrap();
    fill(&db).await;
    db.shutdown().await.unwrap();
    let node = directory.path().join("node-1");
    assert_eq!(inspect("journal", &node).status.code(), Some(0));
    let segment = fs::read_dir(node.join("journal"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "segment"))
        .min()
        .unwrap();
    let mut content = fs::read(&segment).unwrap();
    content[4096..32 << 10].fill(0xaa);
    fs::write(&segment, content).unwrap();
    assert_eq!(inspect("journal", &node).status.code(), Some(1));

    let db = builder(&directory).replicas(3).start().await.unwrap();
    assert_served(&db).await;

    let is_whole = |status: &Status| {
        status.shards.len() == 3
            && status.shards.iter().all(|shard| !shard.suspect && shard.nodes.len() == 3)
    };
    eventually_async("all replicas are sound", async || {
        such_that(db.statuses(), |nodes| nodes.iter().all(is_whole))
    })
    .await;
    // The membership has changed, which shows that the replicas on node 1 were replaced.
    assert!(db.status().shards.iter().any(|shard| shard.epoch.conf_version > 1));
    fill(&db).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_single_replica_names_what_it_lost_and_serves_the_rest_when_told_to() {
    let directory = directory();
    written(&directory, 1).await;
    assert!(damage(&store_file(directory.path()), LOW.as_bytes()) > 0);

    for _ in 0..2 {
        let Err(Error::DataLost { losses }) = builder(&directory).start().await else {
            panic!("the engine started without two of its shards");
        };
        assert_eq!(losses.len(), 2, "{losses:?}");
        assert!(losses[0].contains(&format!("below `{LOW}`")), "{losses:?}");
        assert!(losses[1].contains(&format!("from `{LOW}` to below `{HIGH}`")), "{losses:?}");
    }
    for accept in [true, false] {
        let build = builder(&directory).accept_data_loss(accept);
        let db = build.start().await.unwrap();
        assert_eq!(db.get("z7").await, Ok(Some(Bytes::from(value("z7")))));
        db.put("z7", value("z7")).await.unwrap();
        let impatient = db.with_timeout(Duration::from_millis(500));
        for key in ["a7", "m7"] {
            let refused = impatient.get(key).await.unwrap_err();
            assert!(!refused.maybe_committed(), "{refused}");
            let refused = impatient.put(key, "new").await.unwrap_err();
            assert!(!refused.maybe_committed(), "{refused}");
        }
        db.shutdown().await.unwrap();
    }
    // Accepting one loss does not cover another one.
    assert!(damage(&store_file(directory.path()), HIGH.as_bytes()) > 0);
    let Err(Error::DataLost { losses }) = builder(&directory).start().await else {
        panic!("the engine started without its last shard");
    };
    assert_eq!(losses.len(), 1, "{losses:?}");
    assert!(losses[0].contains(&format!("from `{HIGH}`")), "{losses:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_rows_of_a_single_replica_are_reported_and_healed_by_writing_them() {
    let directory = directory();
    written(&directory, 1).await;
    for key in ["a7", "m7"] {
        assert!(damage(&store_file(directory.path()), value(key).as_bytes()) > 0);
    }
    assert_eq!(inspect("store", directory.path()).status.code(), Some(1));

    // Damaged rows must not prevent the start, nor access to other rows.
    let db = builder(&directory).start().await.unwrap();
    let server = serve_redis(&db, 100);
    let ask = |command: &str| Client::connect(server.address()).ask_value(command);
    for key in ["a7", "m7"] {
        assert!(matches!(db.get(key).await, Err(Error::Corrupt(_))));
        for command in [format!("GET {key}"), format!("INCR {key}"), format!("DEL {key}")] {
            let answer = ask(&command);
            let told = answer.contains("damaged") || answer.contains("corrupt");
            assert!(answer.starts_with("-ERR ") && told, "{answer}");
        }
        assert!(matches!(db.get(key).await, Err(Error::Corrupt(_))), "refused, not applied");
    }
    assert_eq!(ask("EXISTS a8"), ":1");
    // A plain SET does not read the old row.
    assert_eq!(ask("SET a7 whole"), "+OK");
    assert_eq!(ask("STRLEN a7"), ":5");
    db.put("m7", value("m7")).await.unwrap();
    db.put("a7", value("a7")).await.unwrap();
    assert_served(&db).await;
    server.shutdown().await;
    db.shutdown().await.unwrap();

    let db = builder(&directory).start().await.unwrap();
    assert_served(&db).await;
    db.shutdown().await.unwrap();
    assert_eq!(inspect("store", directory.path()).status.code(), Some(0), "healed on the disk");
}

/// An empty store file looks like that of a new node. But this node has had data, so the file
/// counts as damaged, and nothing is written to it.
#[tokio::test]
async fn an_empty_store_of_a_node_that_had_one_is_a_damaged_one() {
    let directory = directory();
    written(&directory, 1).await;
    let file = store_file(directory.path());
    let rows = fs::read(&file).unwrap();
    fs::write(&file, []).unwrap();
    for _ in 0..2 {
        let Err(refused) = builder(&directory).start().await.map(drop) else {
            panic!("the engine started without its rows");
        };
        let words = refused.to_string();
        assert!(words.contains("no tables") && words.contains(LOW), "{words}");
    }
    fs::write(&file, rows).unwrap();
    let db = builder(&directory).start().await.unwrap();
    assert_served(&db).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn rows_that_the_log_still_holds_are_rebuilt() {
    let directory = directory();
    // No checkpoint is written before the copy, so the log is complete.
    let db = builder(&directory).checkpoint_age(Duration::from_secs(3600)).start().await.unwrap();
    fill(&db).await;
    let copy = self::directory();
    copy_directory(directory.path(), copy.path());
    db.shutdown().await.unwrap();
    fs::write(store_file(copy.path()), [0xaa; 8192]).unwrap();
    let db = builder(&copy).start().await.unwrap();
    assert_served(&db).await;
    db.shutdown().await.unwrap();
}

#[test]
fn an_inspection_of_nothing_is_a_wrong_command_line() {
    let directory = directory();
    for part in ["journal", "store"] {
        assert_eq!(inspect(part, directory.path()).status.code(), Some(2));
        assert_eq!(inspect(part, &directory.path().join("missing")).status.code(), Some(2));
    }
}

#[tokio::test]
async fn a_running_node_is_not_looked_into() {
    let directory = directory();
    let db = builder(&directory).start().await.unwrap();
    for part in ["journal", "store"] {
        let refused = inspect(part, directory.path());
        assert_eq!(refused.status.code(), Some(2), "it did not look, so it found no damage");
        let words = String::from_utf8_lossy(&refused.stderr).into_owned();
        let process = format!("process {} holds its lock", std::process::id());
        assert!(words.contains("is in use") && words.contains(&process), "{words}");
        assert!(words.contains("stop the node first"), "{words}");
    }
    db.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_loss_is_answered_as_corrupt_and_the_rest_served() {
    let directory = directory();
    written(&directory, 1).await;
    assert!(damage(&store_file(directory.path()), LOW.as_bytes()) > 0);
    let Err(refused) = builder(&directory).start().await.map(drop) else {
        panic!("the engine started without two of its shards");
    };
    let words = refused.to_string();
    assert!(words.contains(LOW) && words.contains("accept_data_loss"), "{words}");
    for accept in [true, false] {
        let build = builder(&directory).accept_data_loss(accept);
        let db = build.start().await.unwrap();
        let server = serve_redis(&db, 100);
        let ask = |command: &str| Client::connect(server.address()).ask_value(command);
        for command in ["GET a7", "SET a7 new", "DEL m7", "INCR m7"] {
            let answer = ask(command);
            assert!(answer.starts_with("-ERR corrupt data"), "{command}: {answer}");
        }
        assert_eq!(ask("SET z7 new"), "+OK");
        assert_eq!(ask("STRLEN z7"), ":3");
        server.shutdown().await;
        db.shutdown().await.unwrap();
    }
}
