//! `flotilla shard`, and splits that a kill interrupts.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::process::{Ended, Node, Process, flotilla, free_addresses, run_with};
use super::start_nodes;

fn shard(node: &Node, words: &[&str]) -> Ended {
    run_with(&[&["shard"], words, &["--admin-addr", &node.admin]].concat())
}

fn says(node: &Node, words: &[&str], code: i32, text: &str) {
    let ended = shard(node, words);
    assert_eq!(ended.code, Some(code), "{words:?}: {ended:?}");
    assert!(ended.stdout.contains(text) || ended.stderr.contains(text), "{words:?}: {ended:?}");
}

fn listed(node: &Node) -> Vec<Value> {
    let list: Value = serde_json::from_str(&shard(node, &["list", "-o", "json"]).stdout).unwrap();
    list["shards"].as_array().unwrap().clone()
}

#[test]
fn an_operator_splits_and_merges_and_is_told_what_cannot_be_done() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &["--shards", "1"]);
    node.await_ready();
    says(&node, &["split", "1"], 1, "fewer than two keys");
    assert_eq!(node.redis("MSET a 1 b 2 c 3 d 4"), "+OK\r\n");
    says(&node, &["split", "1"], 0, "Shard 2 is new.");
    says(&node, &["split", "--at", "\\xff"], 0, "Shard 3 is new.");
    says(&node, &["split", "--at", "\\xFF"], 0, "Shard 3 begins there already.");
    let starts: Vec<Value> = listed(&node).iter().map(|shard| shard["start"].clone()).collect();
    assert_eq!(starts, ["", "c", "\\xff"]);
    says(&node, &["list"], 0, "(highest)");

    says(&node, &["merge", "1", "3"], 1, "no neighbours");
    says(&node, &["merge", "1", "9"], 1, "there is no shard 9");
    says(&node, &["split", "one"], 2, "a shard is a number");
    says(&node, &["split"], 2, "--at <KEY>");
    says(&node, &["merge", "3", "g2"], 0, "Shard 2 has the keys of both.");
    says(&node, &["split", "3"], 1, "there is no shard 3");
    assert_eq!(node.redis("DBSIZE"), ":4\r\n");
}

#[test]
fn a_split_goes_on_after_all_nodes_were_killed_in_its_middle() {
    const KEYS: usize = 60;
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c] = free_addresses();
    let peers = format!("1={a},2={b},3={c}");
    let start = || {
        let nodes = start_nodes(dir.path(), &["1", "2", "3"], &peers);
        nodes.iter().for_each(Node::await_ready);
        nodes
    };
    let nodes = start();
    for number in 0..KEYS {
        assert_eq!(nodes[0].redis(&format!("SETRANGE k{number:02} 499999 x")), ":500000\r\n");
    }
    let words = ["shard", "split", "--at", "k", "--admin-addr", &nodes[0].admin];
    let ordering = Process::start(&mut flotilla(&words));
    let until = Instant::now() + Duration::from_secs(120);
    let has_begun =
        |node: &Node| String::from_utf8_lossy(&node.get("/shards").body).contains(r#""start":"k"#);
    while !has_begun(&nodes[1]) {
        assert!(Instant::now() < until, "{:?}", listed(&nodes[1]));
    }
    nodes.iter().for_each(|node| node.process.signal(Signal::KILL));
    ordering.end_by(Signal::KILL);
    drop(nodes);

    let nodes = start();
    for number in 0..KEYS {
        assert_eq!(nodes[number % 3].redis(&format!("STRLEN k{number:02}")), ":500000\r\n");
    }
    let is_done = |shard: &Value| shard["start"] == "k" && shard["takes_from"].is_null();
    while !listed(&nodes[2]).iter().any(is_done) {
        assert!(Instant::now() < until, "{:?}", listed(&nodes[2]));
    }
    assert_eq!(nodes[2].redis("DBSIZE"), format!(":{KEYS}\r\n"));
}
