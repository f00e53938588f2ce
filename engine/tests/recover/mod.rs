//! Recovery from the loss of most nodes: the tests and their shared helpers.

mod copies;
mod handovers;
mod in_place;
mod new_cluster;
mod partial_backup;

use crate::kit::{Ended, Node, eventually, path_text, run_with, such_that};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn recover(data: &Path, into: &Path, more: &[&str]) -> Ended {
    run_with(
        &[&["recover", "--data-dir", path_text(data), "--into", path_text(into)], more].concat(),
    )
}

/// All files of a directory with their content.
fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in directory.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else if path.is_file() {
            files.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    files
}

fn shards_of(node: &Node) -> BTreeSet<u64> {
    let status = node.get("/status").json();
    let shards = status["shards"].as_array().unwrap().iter();
    shards.filter_map(|shard| shard["group"].as_u64()).collect()
}

/// Waits until the shards of the nodes are as wanted.
#[track_caller]
fn await_shards(nodes: &[Node], is_wanted: impl Fn(&[BTreeSet<u64>]) -> bool) {
    eventually("the shards are placed", || {
        such_that(Vec::from_iter(nodes.iter().map(shards_of)), |hosted| is_wanted(hosted))
    });
}

/// Waits until the nodes have `count` replicas in all.
#[track_caller]
fn await_replicas(nodes: &[Node], count: usize) {
    await_shards(nodes, |hosted| hosted.iter().map(BTreeSet::len).sum::<usize>() == count);
}

/// Repeats a request until its reply is no error.
#[track_caller]
fn await_done(node: &Node, request: &str) {
    eventually(&format!("{request} succeeds"), || {
        such_that(node.redis(request), |reply| !reply.starts_with('-'))
    });
}

/// Runs `recover --apply`, and retries until the node's connections to the lost nodes have ended.
fn apply(node: &Node, lost: &str, more: &[&str]) -> Ended {
    once_disconnected(node, lost, &[&["--apply"], more].concat())
}

/// Repeats `recover` until the node has noticed that the lost nodes are gone. Until then it
/// refuses.
fn once_disconnected(node: &Node, lost: &str, more: &[&str]) -> Ended {
    let words = [&["recover", "--lost", lost, "--admin-addr", &node.admin], more];
    eventually("the lost nodes do not respond", || {
        such_that(run_with(&words.concat()), |ended| {
            !ended.stderr.contains("responds, so it is not lost")
        })
    })
}
