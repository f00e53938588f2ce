//! `flotilla shard`, and splits that a kill interrupts.

use std::path::Path;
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

    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    third.process.end_by(Signal::TERM);
    [&first, &second].iter().for_each(|node| node.await_body("/status", r#""connected":false"#));
    says(&first, &["split", "--at", "k30"], 1, "only while 3 nodes respond");
}

/// Node 1 has the keys below `m`, and the only copy of the others is on node 2, which is lost. Node 1 is stopped.
fn lose_the_new_shard(dir: &Path, peer: &str) {
    let first =
        Node::serve(&dir.join("1"), &["--copies", "1", "--shards", "1", "--peer-addr", peer]);
    first.await_ready();
    let second = Node::serve(&dir.join("2"), &["--join", peer]);
    second.await_ready();
    assert_eq!(run_with(&["placement", "pause", "--admin-addr", &first.admin]).code, Some(0));
    assert_eq!(first.redis("MSET a 1 z 2"), "+OK\r\n");
    says(&second, &["split", "--at", "m"], 0, "Shard 2 is new.");
    second.process.end_by(Signal::KILL);
    first.process.end_by(Signal::TERM);
}

#[test]
fn keys_whose_shard_no_node_remembers_are_named_and_given_up_only_on_request() {
    let (dir, [peer]) = (tempfile::tempdir().unwrap(), free_addresses());
    lose_the_new_shard(dir.path(), &peer);
    let [old, new] = ["1", "new"].map(|name| dir.path().join(name).display().to_string());
    let recover = ["recover", "--data-dir", &old, "--into", &new];
    let refused = run_with(&recover);
    assert!(refused.stderr.contains("no copy of the keys from"), "{refused:?}");
    let partial = run_with(&[&recover[..], &["--partial"]].concat());
    assert_eq!(partial.code, Some(3), "{partial:?}");
    let alone = Node::serve(Path::new(&new), &[]);
    alone.await_ready();
    assert_eq!(alone.redis("EXISTS a z"), ":1\r\n");

    let node = Node::serve(Path::new(&old), &["--peer-addr", &peer]);
    node.await_body("/status", "\"unowned\"");
    let ask = |words: &[&str]| run_with(&[words, &["--admin-addr", &node.admin]].concat());
    assert!(ask(&["status"]).stdout.contains("UNAVAILABLE: no shard is known for the keys"));
    let closed = ask(&["recover", "--lost", "2", "--apply"]);
    assert!(closed.stdout.contains("They stay closed"), "{closed:?}");
    assert!(node.redis("GET z").starts_with('-'));
    let open = ask(&["recover", "--lost", "2", "--apply", "--begin-empty"]);
    assert!(open.stdout.contains("A neighbour serves them now"), "{open:?}");
    assert_eq!(node.redis("GET a") + &node.redis("GET z"), "$1\r\n1\r\n$-1\r\n");
}

#[test]
fn a_shard_that_was_merged_away_is_no_loss() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &["--shards", "2"]);
    node.await_ready();
    assert_eq!(node.redis("MSET a 1 b 2"), "+OK\r\n");
    says(&node, &["merge", "1", "2"], 0, "Shard 1 has the keys of both.");
    node.process.await_log("replica ends here");
    node.process.end_by(Signal::KILL);
    std::fs::write(dir.path().join("store/store.redb"), [7; 1 << 16]).unwrap();
    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    assert_eq!(node.redis("EXISTS a b"), ":2\r\n");
}

/// Whether the new shard has got its other copies by then or not.
#[test]
fn a_node_that_is_lost_as_it_begins_a_split_leaves_no_shard_without_keys() {
    let (dir, [a, b, c]) = (tempfile::tempdir().unwrap(), free_addresses());
    let mut nodes = start_nodes(dir.path(), &["1", "2", "3"], &format!("1={a},2={b},3={c}"));
    nodes.iter().for_each(Node::await_ready);
    assert_eq!(nodes[0].redis("MSET a 1 z 2"), "+OK\r\n");
    let third = nodes.pop().unwrap();
    let words = ["shard", "split", "--at", "m", "--admin-addr", &third.admin];
    let ordering = Process::start(&mut flotilla(&words));
    let until = Instant::now() + Duration::from_secs(120);
    let shards = || serde_json::from_slice::<Value>(&nodes[0].get("/shards").body).unwrap();
    while shards()["shards"][4].is_null() {
        assert!(Instant::now() < until, "{:?}", shards());
    }
    third.process.end_by(Signal::KILL);
    ordering.end_by(Signal::KILL);

    nodes[0].await_body("/status", r#""connected":false"#);
    let ask = |words: &[&str]| run_with(&[words, &["--admin-addr", &nodes[0].admin]].concat());
    let plan = ask(&["recover", "--lost", "3"]);
    assert!(!plan.stdout.contains("keys are lost"), "{plan:?}");
    let fourth = Node::serve(&dir.path().join("4"), &["--join", &a]);
    fourth.await_ready();
    // Refused if the new shard has a majority by now.
    if ask(&["recover", "--lost", "3", "--apply"]).code != Some(0) {
        let replaced = ask(&["node", "replace", "3"]);
        assert_eq!(replaced.code, Some(0), "{replaced:?}");
    }
    while listed(&nodes[0]).iter().any(|shard| shard["start"] == shard["end"]) {
        assert!(Instant::now() < until, "{:?}", listed(&nodes[0]));
    }
    assert_eq!(fourth.redis("EXISTS a z"), ":2\r\n");
}
