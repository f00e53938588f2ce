//! Creates the data directories that later versions must open, with the version under test.
//!
//! Every test run creates them, opens them once and deletes them, so that this is known to work
//! when a release is made. `RELEASE_DATA=NAME` keeps them, in the folder NAME.

use super::history::{self, Write};
use super::{Kind, archive, check, rows};
use crate::kit::{Node, free_addresses};
use crate::resp::script::{self, Server};
use flotilla::{Builder, Consistency, Engine, Error, PutOptions};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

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

/// The same for embedded engines.
pub fn small(builder: Builder) -> Builder {
    builder
        .value_bytes_max(1 << 20)
        .segment_bytes(3 << 20)
        .memtable_bytes(1 << 20)
        .checkpoint_age(Duration::from_secs(3600))
        .log_retain_bytes(16 << 20)
        .disk_reserve_bytes(16 << 20)
        .request_timeout(Duration::from_secs(20))
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// Polls until `holds`, because there is no notification for it.
fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::park_timeout(POLL);
    }
}

fn metric(node: &Node, name: &str) -> f64 {
    let text = String::from_utf8(node.get("/metrics").body).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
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

/// The last writes of servers: late ones, one that expires, and those with ids, whose script is
/// returned.
fn finish(node: &Node, done: &mut Vec<Write>) -> String {
    send(node, history::late(), done);
    let expires_at = now_ms() + 1000;
    send(node, vec![Write::Put("z/gone".into(), "soon".into(), Some(expires_at))], done);
    done.push(Write::Delete("z/gone".into()));
    await_that("the expiry of a row", || now_ms() > expires_at);
    // These advance the clock of the row's shard beyond its expiry: the row is expired wherever the
    // directory is opened, although it is not removed yet.
    let named = history::named();
    run(node, &named.replace("\n<", "\n<until"));
    send(node, history::after_named(), done);
    named
}

/// One server, killed.
fn serve_alone(directory: &Path, settings: &str) -> (Vec<Write>, String) {
    let mut done = Vec::new();
    let boundaries = history::BOUNDARIES.join(",");
    let node = Node::serve(directory, &["--config", settings, "--split-at", &boundaries]);
    send(&node, history::early(), &mut done);
    send(&node, history::bulk(4), &mut done);
    await_that("a checkpoint", || metric(&node, "flotilla_store_checkpoints_total") >= 1.0);
    let named = finish(&node, &mut done);
    drop(node);
    (done, named)
}

/// Three servers. The third was away while the others compacted their logs, and got a snapshot;
/// then the first was killed and restarted; in the end all are killed.
fn serve_together(directory: &Path, settings: &str) -> (Vec<Write>, String) {
    let mut done = Vec::new();
    let boundaries = history::BOUNDARIES.join(",");
    let [a, b, c] = free_addresses();
    let peers = format!("1={a},2={b},3={c}");
    let start = |id: &str| {
        let others = ["--config", settings, "--split-at", &boundaries, "--peers", &peers];
        let arguments = [&["--node-id", id], &others[..]].concat();
        Node::serve(&directory.join(format!("node{id}")), &arguments)
    };
    let [mut first, second, third] = std::thread::scope(|scope| {
        // Each node waits for the others to bootstrap the cluster.
        let starting = ["1", "2", "3"].map(|id| scope.spawn(move || start(id)));
        starting.map(|node| node.join().unwrap())
    });
    third.await_ready();
    send(&third, history::early(), &mut done);
    drop(third);

    send(&first, history::bulk(20), &mut done);
    for node in [&first, &second] {
        let log_bytes = || metric(node, "flotilla_shard_log_bytes");
        await_that("a compacted log", || log_bytes() < 18e6);
    }
    let third = start("3");
    let received = || metric(&third, "flotilla_snapshots_received_total");
    await_that("a snapshot", || received() >= 1.0);
    third.await_ready();

    drop(first);
    send(&second, vec![Write::Put("m/one-away".into(), "written-by-two".into(), None)], &mut done);
    first = start("1");
    first.await_ready();
    let named = finish(&third, &mut done);
    drop((first, second, third));
    (done, named)
}

async fn call(db: &Engine, write: &Write) -> Result<(), Error> {
    match write {
        Write::Put(key, value, None) => db.put(key, value).await.map(drop),
        Write::Put(key, value, Some(ms)) => {
            let options = PutOptions::new().expires_at(UNIX_EPOCH + Duration::from_millis(*ms));
            db.put_with(key, value, &options).await.map(drop)
        }
        Write::Delete(key) => db.delete(key).await.map(|was_there| assert!(was_there)),
    }
}

/// An embedded engine, shut down.
async fn embedded(builder: Builder) -> Vec<Write> {
    let mut done = Vec::new();
    let db = small(builder).split_at(history::BOUNDARIES).start().await.unwrap();
    for write in [history::early(), history::bulk(4), history::late()].into_iter().flatten() {
        while let Err(error) = call(&db, &write).await {
            // The node merges memtables. The write had no effect.
            let Error::Busy { retry_after } = error else { panic!("{error}") };
            std::thread::park_timeout(retry_after);
        }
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
    let settings = settings.to_str().unwrap();
    let directory = scratch.path().join("data");
    fs::create_dir(&directory).unwrap();
    let (done, named) = match kind {
        Kind::OneNode => serve_alone(&directory, settings),
        Kind::ThreeNodes => serve_together(&directory, settings),
        Kind::OneReplica => (embedded(Engine::builder(&directory)).await, String::new()),
        Kind::ThreeReplicas => {
            (embedded(Engine::builder(&directory).replicas(3)).await, String::new())
        }
    };
    archive::pack(&directory, &kind.file(release, "tar.gz"));
    if !named.is_empty() {
        fs::write(kind.file(release, "named"), named).unwrap();
    }

    // Versions are known only from a read. Everything else must be as it was written.
    let nodes = kind.open(&directory).await;
    let found = rows(&nodes[0], Consistency::Linearizable).await.unwrap();
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    let without_version = |row: &String| row.rsplit_once(' ').unwrap().0.to_owned();
    let written = history::left(&done);
    assert_eq!(found.iter().map(without_version).collect::<Vec<_>>(), written);
    fs::write(kind.file(release, "rows"), found.join("\n") + "\n").unwrap();
}

/// Writes and opens a directory; keeps it if it is for a release.
async fn write_and_check(kind: Kind) {
    let scratch = tempfile::tempdir().unwrap();
    let release = match std::env::var_os("RELEASE_DATA") {
        Some(name) => Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name),
        None => scratch.path().to_owned(),
    };
    fs::create_dir_all(&release).unwrap();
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
