//! Creates the data directories that later versions must open, with the version under test.
//!
//! Every test run creates them, opens them once and deletes them, so that this is known to work
//! when a release is made. `RELEASE_DATA=NAME` keeps them, in the folder NAME.

use super::history::{self, Write};
use super::{Kind, archive, check, folder, rows};
use crate::kit::{
    Node, Process, TestCluster, builder_in, eventually, eventually_async, path_text, shut_down,
    such_that,
};
use crate::resp::script::{self, Server};
use flotilla::{Builder, Consistency, Engine, Error, PutOptions};
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

/// Server settings that keep files small, and that write a checkpoint only after the bulk.
const SETTINGS: &str = r#"
[limits]
value_bytes_max = "1MiB"
[storage]
segment_bytes = "3MiB"
memtable_bytes = "1MiB"
checkpoint_age = "1h"
log_retain = "16MiB"
disk_reserve = "16MiB"
"#;

/// Applies settings like `SETTINGS` to an embedded engine.
pub fn small(builder: Builder) -> Builder {
    builder
        .value_bytes_max(1 << 20)
        .segment_bytes(3 << 20)
        .memtable_bytes(1 << 20)
        .checkpoint_age(Duration::from_secs(3600))
        .log_retain_bytes(16 << 20)
        .disk_reserve_bytes(16 << 20)
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn metric(node: &Node, name: &str) -> f64 {
    node.metric(name).unwrap_or_else(|| panic!("no {name}"))
}

/// Runs a script of requests through `node`.
fn run(node: &Node, script: &str) {
    let server = Server { address: node.resp.parse().unwrap(), is_flotilla: true };
    let (_, problems) = script::run("write", script, &server);
    // The request may be long; its reply is at the end.
    let ends = problems.iter().map(|problem| &problem[problem.len().saturating_sub(200)..]);
    assert!(problems.is_empty(), "{:#?}", ends.collect::<Vec<_>>());
}

/// Writes through `node`, and records it in `done`. Requests are retried: a node that merges its
/// memtables may be busy for a moment, and a busy error guarantees that nothing happened.
fn send(node: &Node, writes: Vec<Write>, done: &mut Vec<Write>) {
    let mut script = "connect 2\n".to_owned();
    for write in &writes {
        script += &match write {
            Write::Put(key, value, expiry) => {
                let expiry = expiry.map_or(String::new(), |ms| format!(" PXAT {ms}"));
                let (key, value) = (history::word(key), history::word(value));
                format!("> SET {key} {value}{expiry}\n<until +OK\\r\\n\n")
            }
            Write::Delete(key) => format!("> DEL {}\n<until :1\\r\\n\n", history::word(key)),
        };
    }
    run(node, &script);
    done.extend(writes);
}

/// Sends a server's last writes: the late ones, one that expires, and those with request ids.
/// Returns the script of the latter.
fn finish(node: &Node, done: &mut Vec<Write>) -> String {
    send(node, history::late(), done);
    let expires_at = now_ms() + 1000;
    send(node, vec![Write::Put("z/gone".into(), "soon".into(), Some(expires_at))], done);
    done.push(Write::Delete("z/gone".into()));
    eventually("the row has expired", || now_ms() > expires_at);
    // These writes advance the shard's clock beyond the row's expiry. So the row is expired
    // wherever the directory is opened, although it is not removed yet.
    let named = history::named();
    run(node, &named.replace("\n<", "\n<until"));
    send(node, history::after_named(), done);
    named
}

/// Writes a directory with one server, and kills it.
fn serve_alone(directory: &Path, settings: &str) -> (Vec<Write>, String) {
    let mut done = Vec::new();
    let boundaries = history::BOUNDARIES.join(",");
    let node = Node::serve(directory, &["--config", settings, "--split-at", &boundaries]);
    send(&node, history::early(), &mut done);
    send(&node, history::bulk(4), &mut done);
    eventually("a checkpoint is complete", || {
        metric(&node, "flotilla_store_checkpoints_total") >= 1.0
    });
    let named = finish(&node, &mut done);
    drop(node);
    (done, named)
}

/// Writes directories with three servers. The third is down while the others compact their logs,
/// and gets a snapshot. Then the first is killed and restarted, and in the end all are killed.
fn serve_together(cluster: &TestCluster, settings: &str) -> (Vec<Write>, String) {
    let mut done = Vec::new();
    let boundaries = history::BOUNDARIES.join(",");
    let flags = ["--config", settings, "--split-at", &boundaries];
    let spawn = |id| Process::start(&mut cluster.command(id, &flags));
    let start = |id| Node::of(spawn(id));
    // Each node waits for the others to bootstrap the cluster.
    let [mut first, second, third] = [1, 2, 3].map(spawn).map(Node::of);
    third.await_ready();
    send(&third, history::early(), &mut done);
    drop(third);

    send(&first, history::bulk(20), &mut done);
    for node in [&first, &second] {
        let log_bytes = || metric(node, "flotilla_shard_log_bytes");
        eventually("the log is compacted", || such_that(log_bytes(), |bytes| *bytes < 18e6));
    }
    let third = start(3);
    let received = || metric(&third, "flotilla_snapshots_received_total");
    eventually("a snapshot has arrived", || received() >= 1.0);
    third.await_ready();

    drop(first);
    send(&second, vec![Write::Put("m/one-away".into(), "written-by-two".into(), None)], &mut done);
    first = start(1);
    first.await_ready();
    let named = finish(&third, &mut done);
    drop((first, second, third));
    (done, named)
}

pub async fn call(db: &Engine, write: &Write) -> Result<(), Error> {
    match write {
        Write::Put(key, value, None) => db.put(key, value).await.map(drop),
        Write::Put(key, value, Some(ms)) => {
            let options = PutOptions::new().expires_at(UNIX_EPOCH + Duration::from_millis(*ms));
            db.put_with(key, value, &options).await.map(drop)
        }
        Write::Delete(key) => db.delete(key).await.map(|was_there| assert!(was_there)),
    }
}

/// Writes a directory with an embedded engine, and shuts it down.
async fn embedded(builder: Builder) -> Vec<Write> {
    let mut done = Vec::new();
    let db = small(builder).split_at(history::BOUNDARIES).start().await.unwrap();
    for write in [history::early(), history::bulk(4), history::late()].into_iter().flatten() {
        eventually_async("the write is admitted", async || match call(&db, &write).await {
            // A write is refused as busy, without effect, while the node merges memtables: retry.
            Err(busy @ Error::Busy { .. }) => Err(busy),
            result => Ok(result),
        })
        .await
        .unwrap();
        done.push(write);
    }
    db.shutdown().await.unwrap();
    done
}

/// Writes a directory of `kind`, and packs it into the folder `release` with its rows.
async fn write(kind: Kind, release: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let settings = scratch.path().join("flotilla.toml");
    fs::write(&settings, SETTINGS).unwrap();
    let (settings, cluster) = (path_text(&settings), TestCluster::new(3));
    let directory = cluster.path();
    let (done, named) = match kind {
        Kind::OneNode => serve_alone(directory, settings),
        Kind::ThreeNodes => serve_together(&cluster, settings),
        Kind::OneReplica => (embedded(builder_in(directory)).await, String::new()),
        Kind::ThreeReplicas => (embedded(builder_in(directory).replicas(3)).await, String::new()),
    };
    archive::pack(directory, &kind.file(release, "tar.gz"));
    if !named.is_empty() {
        fs::write(kind.file(release, "named"), named).unwrap();
    }

    // Versions are known only from a read. Everything else must be as it was written.
    let nodes = kind.open(&cluster).await;
    let found = rows(&nodes[0], Consistency::Linearizable).await.unwrap();
    shut_down(nodes).await;
    let without_version = |row: &String| row.rsplit_once(' ').unwrap().0.to_owned();
    let written = history::left(&done);
    assert_eq!(found.iter().map(without_version).collect::<Vec<_>>(), written);
    fs::write(kind.file(release, "rows"), found.join("\n") + "\n").unwrap();
}

/// The folder that a writer fills: that of the release in `RELEASE_DATA`, else a temporary one.
pub struct Folder {
    path: PathBuf,
    _scratch: TempDir,
}

impl Folder {
    pub fn new() -> Folder {
        let scratch = tempfile::tempdir().unwrap();
        let path =
            std::env::var("RELEASE_DATA").map_or(scratch.path().to_owned(), |it| folder(&it));
        fs::create_dir_all(&path).unwrap();
        Folder { path, _scratch: scratch }
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// Writes and opens a directory; keeps it if it is for a release.
async fn write_and_check(kind: Kind) {
    let release = Folder::new();
    write(kind, &release).await;
    check(kind, &release, false).await;
}

#[tokio::test]
async fn one_node_is_written_and_opens() {
    write_and_check(Kind::OneNode).await;
}

#[tokio::test]
async fn three_nodes_is_written_and_opens() {
    write_and_check(Kind::ThreeNodes).await;
}

#[tokio::test]
async fn one_replica_is_written_and_opens() {
    write_and_check(Kind::OneReplica).await;
}

#[tokio::test]
async fn three_replicas_is_written_and_opens() {
    write_and_check(Kind::ThreeReplicas).await;
}
