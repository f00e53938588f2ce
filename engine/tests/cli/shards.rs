//! `flotilla shard`, and splits that a kill interrupts.

use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::kit::{
    Ended, Node, Process, TestCluster, eventually, flotilla, promptly, run_with, such_that,
};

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

    says(&node, &["merge", "1", "3"], 1, "not neighbours");
    says(&node, &["merge", "1", "9"], 1, "there is no shard 9");
    says(&node, &["split", "one"], 2, "a shard is a number");
    says(&node, &["split"], 2, "--at <KEY>");
    says(&node, &["merge", "3", "g2"], 0, "Shard 2 has the keys of both.");
    says(&node, &["split", "3"], 1, "there is no shard 3");
    assert_eq!(node.redis("DBSIZE"), ":4\r\n");
}

#[test]
#[ignore = "slow"]
fn a_split_goes_on_after_all_nodes_were_killed_in_its_middle() {
    const KEYS: usize = 60;
    let (cluster, nodes) = TestCluster::serve_three();
    for number in 0..KEYS {
        assert_eq!(nodes[0].redis(&format!("SETRANGE k{number:02} 499999 x")), ":500000\r\n");
    }
    let words = ["shard", "split", "--at", "k", "--admin-addr", &nodes[0].admin];
    let ordering = Process::start(&mut flotilla(&words));
    promptly("the split has begun", || nodes[1].get("/shards").text().contains(r#""start":"k"#));
    nodes.iter().for_each(|node| node.process.signal(Signal::KILL));
    ordering.end_by(Signal::KILL);
    drop(nodes);

    let nodes = cluster.serve_all();
    for number in 0..KEYS {
        assert_eq!(nodes[number % 3].redis(&format!("STRLEN k{number:02}")), ":500000\r\n");
    }
    let is_done = |shard: &Value| shard["start"] == "k" && shard["takes_from"].is_null();
    eventually("the split is done", || {
        such_that(listed(&nodes[2]), |shards| shards.iter().any(is_done))
    });
    assert_eq!(nodes[2].redis("DBSIZE"), format!(":{KEYS}\r\n"));

    let [first, second, third] = <[Node; 3]>::try_from(nodes).ok().unwrap();
    third.process.end_by(Signal::TERM);
    [&first, &second].iter().for_each(|node| node.await_disconnected(&[3]));
    says(&first, &["split", "--at", "k30"], 1, "only while 3 nodes respond");
}

/// Leaves node 1 stopped, with the keys below `m`. The only copy of the other keys is on node 2,
/// which is lost.
fn lose_the_new_shard(cluster: &TestCluster) {
    let first = cluster.serve(1);
    first.await_ready();
    let second = cluster.serve(2);
    second.await_ready();
    assert_eq!(run_with(&["placement", "pause", "--admin-addr", &first.admin]).code, Some(0));
    assert_eq!(first.redis("MSET a 1 z 2"), "+OK\r\n");
    says(&second, &["split", "--at", "m"], 0, "Shard 2 is new.");
    second.process.end_by(Signal::KILL);
    first.process.end_by(Signal::TERM);
}

#[test]
fn keys_whose_shard_no_node_remembers_are_named_and_given_up_only_on_request() {
    let cluster = TestCluster::new(1).flags(&["--copies", "1", "--shards", "1"]);
    lose_the_new_shard(&cluster);
    let [old, new] =
        [cluster.dir(1), cluster.path().join("new")].map(|it| it.display().to_string());
    let recover = ["recover", "--data-dir", &old, "--into", &new];
    let refused = run_with(&recover);
    assert!(refused.stderr.contains("no copy of the keys from"), "{refused:?}");
    let partial = run_with(&[&recover[..], &["--partial"]].concat());
    assert_eq!(partial.code, Some(3), "{partial:?}");
    let alone = Node::serve(Path::new(&new), &[]);
    alone.await_ready();
    assert_eq!(alone.redis("EXISTS a z"), ":1\r\n");

    let node = Node::serve_with_short_waits(Path::new(&old), &["--peer-addr", cluster.address(1)]);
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

/// No keys may be lost and no shard may stay empty, whether or not the split's new shard already
/// has its other replicas when the node is lost.
#[test]
fn a_node_that_is_lost_as_it_begins_a_split_leaves_no_shard_without_keys() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    assert_eq!(nodes[0].redis("MSET a 1 z 2"), "+OK\r\n");
    let third = nodes.pop().unwrap();
    let words = ["shard", "split", "--at", "m", "--admin-addr", &third.admin];
    let ordering = Process::start(&mut flotilla(&words));
    promptly("the new shard exists", || !nodes[0].get("/shards").json()["shards"][4].is_null());
    third.process.end_by(Signal::KILL);
    ordering.end_by(Signal::KILL);

    nodes.iter().for_each(|node| node.await_disconnected(&[3]));
    let ask = |words: &[&str]| run_with(&[words, &["--admin-addr", &nodes[0].admin]].concat());
    let plan = ask(&["recover", "--lost", "3"]);
    assert!(!plan.stdout.contains("keys are lost"), "{plan:?}");
    let fourth = cluster.serve(4);
    fourth.await_ready();
    // `recover` is refused if the new shard has a majority by now.
    if ask(&["recover", "--lost", "3", "--apply"]).code != Some(0) {
        let replaced = ask(&["node", "replace", "3"]);
        assert_eq!(replaced.code, Some(0), "{replaced:?}");
    }
    eventually("every shard has keys", || {
        such_that(listed(&nodes[0]), |shards| {
            shards.iter().all(|shard| shard["start"] != shard["end"])
        })
    });
    assert_eq!(fourth.redis("EXISTS a z"), ":2\r\n");
}
