//! What an operator sees of table files on a lone node, and the steps of `docs/operate/repair.md#a-bad-block`.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::kit::large_shard::{SETTINGS, await_store, load};
use crate::kit::{Ended, Node, eventually, path_text, run_with, such_that};

fn start(dir: &TempDir) -> Node {
    let config = dir.path().join("flotilla.toml");
    fs::write(&config, SETTINGS).unwrap();
    let node =
        Node::serve(&dir.path().join("data"), &["--shards", "1", "--config", path_text(&config)]);
    node.await_ready();
    node
}

fn ask(node: &Node, words: &[&str]) -> Ended {
    run_with(&[words, &["--admin-addr", &node.admin]].concat())
}

#[track_caller]
fn says(ended: Ended, code: i32, text: &str) -> String {
    let has_text = ended.stdout.contains(text) || ended.stderr.contains(text);
    assert!(ended.code == Some(code) && has_text, "{ended:?}");
    ended.stdout
}

fn await_status(node: &Node, text: &str) -> String {
    eventually(text, || such_that(ask(node, &["status"]).stdout, |status| status.contains(text)))
}

fn inspect(node: Node, dir: &TempDir) -> Ended {
    node.process.end_by(Signal::TERM);
    run_with(&["inspect", "store", path_text(&dir.path().join("data"))])
}

/// Flips a bit in the middle of the largest table file, and starts the node again.
fn damage(node: Node, dir: &TempDir) -> Node {
    await_store(&node, "table_file_bytes", 2e6);
    node.process.end_by(Signal::TERM);
    let list = |dir: &Path| -> Vec<PathBuf> {
        fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect()
    };
    let folder = list(&dir.path().join("data/store")).into_iter().find(|it| it.is_dir()).unwrap();
    let file = list(&folder).into_iter().max_by_key(|it| it.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[700_000] ^= 1;
    fs::write(file, bytes).unwrap();
    start(dir)
}

#[test]
fn an_operator_gives_up_exactly_the_keys_of_a_bad_block() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir);
    load(&node, &["MSET"], b"-'\"\\\n\xfe $,", 2000);
    let node = damage(node, &dir);
    says(ask(&node, &["verify"]), 1, "cannot read its rows");
    assert_eq!(node.metric("flotilla_shards_unrepairable"), Some(1.0));
    let status = says(ask(&node, &["status"]), 0, "node 1 has a bad block in shard 1");
    assert!(status.contains("Degraded") && status.contains("flotilla shard discard"), "{status}");

    let report = says(inspect(node, &dir), 1, "flotilla shard discard 1 --from='");
    let command = report.lines().find(|line| line.contains("shard discard")).unwrap();
    let [_, from, _, to, _] = command.split('\'').collect::<Vec<_>>()[..] else {
        panic!("{command}")
    };
    let node = start(&dir);
    let discard = |shard: &str, from: &str, to: &str, more: &[&str]| {
        let (from, to) = (format!("--from={from}"), format!("--to={to}"));
        ask(&node, &[&["shard", "discard", shard, from.as_str(), to.as_str()], more].concat())
    };
    let (inside, apply) = (format!("{from}1"), ["--apply"]);
    for (from, to) in [(from, inside.as_str()), (inside.as_str(), to), (from, "z"), (from, "")] {
        says(discard("1", from, to, &apply), 1, "name exactly these; nothing was deleted");
    }
    says(discard("1", from, to, &["--rows=1", "--apply"]), 1, "nothing was deleted");
    says(ask(&node, &["shard", "discard", "1", "--apply"]), 2, "--from");
    says(ask(&node, &["shard", "discard", "1"]), 0, command.trim());
    says(discard("9", from, to, &apply), 1, "does not lead");
    says(discard("1", "\\xz", to, &apply), 2, "escape");
    says(discard("1", from, to, &[]), 0, "Nothing was changed");
    assert!(node.redis("DBSIZE").contains("corrupt"));
    await_status(&node, "bad block");

    says(discard("1", from, to, &apply), 0, "are deleted");
    assert!(!await_status(&node, "Healthy").contains("bad block"));
    says(discard("1", from, to, &apply), 1, "no bad block");
    let left: u32 = node.redis("DBSIZE")[1..].trim().parse().unwrap();
    assert!((1990..2000).contains(&left), "{left} keys are left");
    says(
        ask(&node, &["backup", "create", path_text(&dir.path().join("backup")), "--same-disk"]),
        0,
        "",
    );
    says(inspect(node, &dir), 0, "sound");
}

#[test]
fn a_collection_that_has_lost_a_page_is_deleted_and_named() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir);
    assert_eq!(node.redis("SET other value"), "+OK\r\n");
    load(&node, &["HSET", "sound"], b"field", 100);
    load(&node, &["HSET", "hash"], b"field", 2000);
    let node = damage(node, &dir);
    for (request, cause) in [("HGETALL hash", "corrupt data"), ("COPY hash copy", "is damaged")] {
        let reply = node.redis(request);
        assert!(reply.contains(cause), "{request}: {reply}");
    }
    says(run_with(&["export", "--prefix", "o", "--addr", &node.resp]), 0, "value");
    let report = says(ask(&node, &["shard", "discard", "1"]), 0, "(1): \"hash\"");
    let words: Vec<&str> = report.lines().last().unwrap().split('\'').collect();
    says(
        ask(&node, &["shard", "discard", "1", "--from", words[1], "--to", words[3], "--apply"]),
        0,
        "are deleted",
    );
    assert_eq!(node.redis("DBSIZE"), ":2\r\n");
    assert_eq!(node.redis("COPY sound copy"), ":1\r\n");
    eventually("the other pages are freed", || {
        such_that(node.metric("flotilla_store_table_file_bytes"), |bytes| *bytes < Some(1e6))
    });
    says(inspect(node, &dir), 0, "sound");
}

#[test]
fn the_status_says_why_a_store_is_not_converted() {
    let dir = tempfile::tempdir().unwrap();
    start(&dir).process.end_by(Signal::TERM);
    let (link, file) = (dir.path().join("data/store/store.redb"), dir.path().join("elsewhere"));
    fs::rename(&link, &file).unwrap();
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let node = start(&dir);
    load(&node, &["MSET"], b"key", 2000);
    await_status(&node, "store.redb is a link: stop the node");
    await_status(&node, "Healthy");

    node.process.end_by(Signal::TERM);
    fs::rename(file, link).unwrap();
    let node = start(&dir);
    await_store(&node, "table_file_bytes", 2e6);
    assert!(!await_status(&node, "Healthy").contains("store.redb"));
}
