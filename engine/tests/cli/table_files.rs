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
    assert!(node.redis("DBSIZE").contains("corrupt"));
    let status = says(ask(&node, &["status"]), 0, "node 1 has a bad block in shard 1");
    assert!(status.contains("Degraded") && status.contains("flotilla inspect store"), "{status}");

    let report = says(inspect(node, &dir), 1, "flotilla shard discard 1 --from='");
    let command = report.lines().find(|line| line.contains("shard discard")).unwrap();
    let [_, from, _, to, ""] = command.split('\'').collect::<Vec<_>>()[..] else {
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
    says(discard("1", "", to, &apply), 1, "no bad block");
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
fn a_bad_block_with_pages_is_not_given_up_and_other_keys_are_exported() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir);
    assert_eq!(node.redis("SET other value"), "+OK\r\n");
    load(&node, &["HSET", "hash"], b"field", 2000);
    let report = says(inspect(damage(node, &dir), &dir), 1, "pages of large collections");
    assert!(!report.contains("shard discard"), "{report}");
    let words: Vec<&str> =
        report.split("the keys from `").nth(1).unwrap().split("` to below `").collect();
    let node = start(&dir);
    let discard =
        ["shard", "discard", "1", "--from", words[0], "--to", "\\xff\\xff\\xff", "--apply"];
    says(ask(&node, &discard), 1, "pages of large collections");
    let reply = node.redis("HGETALL hash");
    assert!(reply.contains("ERR corrupt data"), "{reply}");
    await_status(&node, "bad block");
    says(run_with(&["export", "--prefix", "o", "--addr", &node.resp]), 0, "value");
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
