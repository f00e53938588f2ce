//! `flotilla recover --lost`: the remaining nodes continue as the same cluster.

use super::{
    apply, await_done, await_replicas, await_shards, files_in, once_disconnected, recover,
    shards_of,
};
use crate::kit::{
    Node, Process, TestCluster, eventually, flotilla, free_addresses, http, open_blocking,
    path_text, promptly, run_with, such_that, within,
};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// Both lost nodes return at once: they are a majority of the old cluster, and must not serve.
#[test]
fn one_of_three_goes_on_and_the_others_never_return() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    for number in 0..64 {
        let reply = nodes[0].redis(&format!("SET \"\\x{:02x}key\" {number}", number * 4));
        assert_eq!(reply, "+OK\r\n");
    }
    let third = nodes.pop().unwrap();
    let asked = ["recover", "--lost", "3", "--admin-addr", &nodes[0].admin];
    let refused = run_with(&[&asked[..], &["--apply"]].concat());
    assert!(refused.stderr.contains("node 3 responds, so it is not lost"), "{refused:?}");
    third.process.end_by(Signal::KILL);
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    nodes[0].await_disconnected(&[2, 3]);
    let order =
        |lost| run_with(&["recover", "--lost", lost, "--apply", "--admin-addr", &nodes[0].admin]);
    let refused = order("3");
    assert!(refused.stderr.contains("node 2 does not respond, and is not named"), "{refused:?}");
    let recovered = order("2,3");
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
    // The log of group 0 may still have been empty.
    assert!(recovered.stdout.matches("node 1 continues").count() >= 4, "{recovered:?}");
    assert_eq!(recovered.stdout.matches(" in term ").count(), 5, "{recovered:?}");
    assert_eq!(order("2,3").code, Some(0), "the order is repeated");
    let key = |number| format!("\"\\x{:02x}key\"", number * 4);
    for number in 0..64 {
        assert!(
            nodes[0].redis(&format!("GET {}", key(number))).contains(&format!("\r\n{number}\r\n"))
        );
        assert_eq!(nodes[0].redis(&format!("SET {} new", key(number))), "+OK\r\n");
    }

    let returned = [cluster.spawn(2), cluster.spawn(3)].map(Process::wait);
    for ended in returned {
        assert!(ended.stderr.contains("was lost with others"), "{ended:?}");
        assert!(!ended.stdout.contains("ready"), "{ended:?}");
    }
    assert!(nodes[0].redis(&format!("GET {}", key(7))).contains("new"));

    // New nodes join, and each shard gets all its replicas again.
    nodes.extend([cluster.serve(4), cluster.serve(5)]);
    await_replicas(&nodes, 3 * 4);
    assert!(nodes[2].redis(&format!("GET {}", key(8))).contains("new"));
}

/// A node that has missed the join of another node must not decide a recovery without that node.
#[test]
fn who_lacks_the_newest_list_of_nodes_is_not_asked() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    nodes.remove(0).process.end_by(Signal::KILL);
    let fourth = Node::serve_with_short_waits(
        &cluster.dir(4),
        &["--join", cluster.address(2), "--peer-addr", cluster.address(4)],
    );
    fourth.await_ready();
    for node in nodes {
        node.process.end_by(Signal::KILL);
    }
    fourth.await_disconnected(&[2, 3]);
    let first = cluster.serve(1);
    let order = |node: &Node, lost| {
        run_with(&["recover", "--lost", lost, "--apply", "--admin-addr", &node.admin])
    };
    let refused = order(&first, "2,3");
    assert!(refused.stderr.contains("ask node 4 instead"), "{refused:?}");
    let refused = order(&fourth, "2,3");
    assert!(refused.stderr.contains("node 1 does not respond"), "{refused:?}");
    let ended = order(&fourth, "1,2,3");
    assert!(matches!(ended.code, Some(0 | 3)), "{ended:?}");
    assert!(ended.stdout.contains("continues without the nodes 1, 2, 3"), "{ended:?}");
}

/// Paused machines are taken for lost, and resume after the other nodes have recovered without
/// them.
#[test]
fn paused_nodes_end_when_they_resume() {
    let (_cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    // A new cluster upgrades to the newest format in its first seconds.
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    let paused = nodes.split_off(1);
    paused.iter().for_each(|node| node.process.signal(Signal::STOP));
    let ended = apply(&nodes[0], "2,3", &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(nodes[0].redis("SET key value"), "+OK\r\n");
    paused.iter().for_each(|node| node.process.signal(Signal::CONT));
    for node in paused {
        let ended = node.process.wait();
        assert!(ended.stderr.contains("was lost with others"), "{ended:?}");
    }
}

/// Three nodes with one copy of each of eight shards. The third node has shards.
fn single_copies(three: TestCluster) -> (TestCluster, Vec<Node>) {
    let cluster = three.flags(&["--shards", "8", "--copies", "1"]);
    let nodes = cluster.serve_all();
    for number in (0..=255).step_by(8) {
        assert_eq!(nodes[0].redis(&format!("SET {} {number}", key(number))), "+OK\r\n");
    }
    await_shards(&nodes, |hosted| {
        let counts = || hosted.iter().map(BTreeSet::len);
        counts().sum::<usize>() == 8 && counts().all(|count| (2..=3).contains(&count))
    });
    (cluster, nodes)
}

fn key(first: u8) -> String {
    format!("\"\\x{first:02x}key\"")
}

/// A key in shard `group`, of eight shards.
fn key_in(group: u64) -> String {
    key((group as u8 - 1) * 32)
}

/// No remaining replica can tell how long the shards of the restarting node have had no leader.
#[test]
fn a_node_that_restarts_meanwhile_is_not_given_up() {
    // The node must restart while the recovery waits, so this test does not shorten the waits.
    let (cluster, mut nodes) = single_copies(TestCluster::new(3));
    let group = shards_of(&nodes[2]).pop_first().unwrap();
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    once_disconnected(&nodes[0], "3", &[]);
    let words = ["recover", "--lost", "3", "--apply", "--begin-empty", "--admin-addr"];
    let order = Process::start(&mut flotilla(&[&words[..], &[&nodes[0].admin]].concat()));
    nodes[0].process.await_log("going on without lost nodes");
    nodes.push(cluster.serve(3));
    let refused = order.wait();
    assert!(refused.stderr.contains("node 3 responds"), "{refused:?}");
    let reply = nodes[0].redis(&format!("GET {}", key_in(group)));
    assert!(reply.ends_with(&format!("\r\n{}\r\n", (group - 1) * 32)), "{reply}");
}

/// The lost node needs no other node for its shards, and its clients' requests arrive before it
/// hears from any other node.
#[test]
fn a_lost_node_that_resumes_serves_nothing() {
    let (_cluster, mut nodes) = single_copies(TestCluster::new(3).short_waits());
    let paused = nodes.pop().unwrap();
    let group = shards_of(&paused).pop_first().unwrap();
    let mut clients = [(); 2].map(|()| {
        let mut client = paused.client();
        client.check("PING", "+PONG\r\n");
        client
    });
    // `None` once the node exits: a refusal may have been in flight when the other nodes were
    // stopped.
    let applied = |node: &Node| {
        let status = http::get(&node.admin, "/status").ok()?.json();
        let mut shards = status["shards"].as_array()?.iter();
        shards.find(|shard| shard["group"] == group)?["applied_index"].as_u64()
    };
    let before = Some(applied(&paused).unwrap());
    paused.process.signal(Signal::STOP);
    let ended = apply(&nodes[0], "3", &["--begin-empty"]);
    assert_eq!(ended.code, Some(3), "{ended:?}");
    clients[0].send_inline(&format!("GET {}", key_in(group)));
    clients[1].send_inline(&format!("SET {} late", key_in(group)));
    // Pause the other nodes, so that the lost node handles the requests before it hears from them.
    nodes.iter().for_each(|node| node.process.signal(Signal::STOP));
    paused.process.signal(Signal::CONT);
    promptly("the lost node applies the write", || applied(&paused) != before);
    nodes.iter().for_each(|node| node.process.signal(Signal::CONT));
    let ended = paused.process.wait();
    assert!(ended.stderr.contains("was lost with others"), "{ended:?}");
    for mut client in clients {
        // The connection may have been reset.
        while let Some(reply) = client.try_line() {
            assert!(reply.starts_with('-'), "{reply}");
        }
    }
}

/// The only copies of some shards are lost.
#[test]
fn shards_without_a_copy_begin_empty_on_request() {
    let (cluster, mut nodes) = single_copies(TestCluster::new(3).short_waits());
    let gone = shards_of(&nodes[2]);
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    let admin = nodes[0].admin.clone();
    let recover = |more: &[&str]| {
        let words = ["recover", "--lost", "3", "--admin-addr", &admin];
        run_with(&[&words[..], more].concat())
    };
    let status = |node: &Node| {
        node.await_body("/status", "\"unreached\"");
        let status = run_with(&["status", "--admin-addr", &node.admin]);
        assert!(status.code == Some(1) && status.stdout.starts_with("UNAVAILABLE"), "{status:?}");
        status
    };
    assert!(status(&nodes[0]).stderr.contains("start the nodes that are not reached"));
    let plan = recover(&[]);
    assert_eq!(plan.code, Some(3), "{plan:?}");
    assert_eq!(plan.stdout.matches("stays closed: all its keys are lost").count(), gone.len());
    let applied = recover(&["--apply"]);
    assert_eq!(applied.code, Some(3), "{applied:?}");
    assert!(applied.stdout.contains("--begin-empty") && applied.stderr.contains("waiting until"));
    let closed = status(&nodes[0]);
    assert!(closed.stderr.contains("--lost 3`") && closed.stderr.contains("--begin-empty"));
    // After a restart, no node remembers which nodes held the lost shards.
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    nodes.push(cluster.serve(2));
    nodes[1].await_ready();
    let admins = format!("{},{}", nodes[1].admin, nodes[0].admin);
    let closed = run_with(&["status", "--wait", "2s", "--admin-addr", &admins]);
    let lost = gone.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let said = format!("of 8 shards cannot serve: {lost}; lost with nodes that are given up");
    assert!(closed.stdout.contains(&said), "{closed:?}");
    assert!(status(&nodes[1]).stdout.contains(&format!("given up: shard {lost};")));
    // The node that coordinates the recovery is killed in the middle of it.
    let words = ["recover", "--lost", "3", "--apply", "--begin-empty", "--admin-addr"];
    let interrupted = Process::start(&mut flotilla(&[&words[..], &[&nodes[0].admin]].concat()));
    nodes[0].process.await_log("a replica begins here");
    nodes.remove(0).process.end_by(Signal::KILL);
    interrupted.wait();
    nodes.insert(0, cluster.serve(1));
    let begun = run_with(&[&words[..], &[&nodes[0].admin]].concat());
    assert!(matches!(begun.code, Some(0 | 3)), "{begun:?}");
    for number in (0..=255).step_by(8) {
        let is_gone = gone.contains(&(u64::from(number) / 32 + 1));
        let expected = if is_gone { "$-1\r\n".to_owned() } else { format!("\r\n{number}\r\n") };
        let reply = nodes[0].redis(&format!("GET {}", key(number)));
        assert!(reply.contains(&expected), "{number}: {reply}");
        assert_eq!(nodes[1].redis(&format!("SET {} new", key(number))), "+OK\r\n");
    }
    let after = run_with(&["recover", "--lost", "3", "--admin-addr", &nodes[0].admin]);
    assert_eq!(after.code, Some(0), "nothing is lost any more: {after:?}");
}

/// The node whose replicas were chosen by the first recovery is killed before the other node has
/// become a voter.
#[test]
fn a_second_recovery_goes_on_with_the_other_copy_and_keeps_the_lost_out() {
    let cluster = TestCluster::new(5)
        .short_waits()
        .flags(&["--shards", "2", "--copies", "5", "--lanes", "1"]);
    let mut nodes = cluster.serve_all();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    // With nodes 4 and 5 down, each of the other three has every acknowledged write.
    nodes.drain(3..).for_each(|node| drop(node.process.end_by(Signal::KILL)));
    for first in [1, 255] {
        nodes[0].await_reply(&format!("SET {} kept", key(first)), "+OK\r\n");
    }
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    let first = apply(&nodes[1], "3,4,5", &[]);
    assert_eq!(first.code, Some(0), "{first:?}");
    let chosen = if first.stdout.contains("node 1 continues") { 1 } else { 2 };
    nodes.remove(chosen - 1).process.end_by(Signal::KILL);

    let second = apply(&nodes[0], &chosen.to_string(), &[]);
    assert_eq!(second.code, Some(0), "{second:?}");
    for first in [1, 255] {
        assert_eq!(nodes[0].redis(&format!("GETSET {} new", key(first))), "$4\r\nkept\r\n");
    }
    for id in [3, chosen as u64] {
        let ended = cluster.spawn(id).wait();
        assert!(ended.stderr.contains("was lost with others"), "{ended:?}");
    }
}

/// The folder's newest backup has writes that the surviving replica never got.
#[test]
fn a_backup_into_the_old_folder_has_what_the_recovered_cluster_has() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");

    let folder = format!("{}/", path_text(&cluster.path().join("backups")));
    let back_up = |node: &Node| {
        let words = ["backup", "create", &folder, "--same-disk", "--admin-addr", &node.admin];
        let saved = run_with(&words);
        assert_eq!(saved.code, Some(0), "{saved:?}");
    };
    // With the third node down, the first node has every acknowledged write.
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    await_done(&nodes[0], "MSET changed old deleted old");
    nodes.remove(0).process.end_by(Signal::KILL);
    nodes.push(cluster.serve(3));
    await_done(&nodes[0], "MSET changed lost added lost");
    await_done(&nodes[0], "DEL deleted");
    back_up(&nodes[0]);
    nodes.drain(..).for_each(|node| drop(node.process.end_by(Signal::KILL)));

    let left = cluster.serve(1);
    let recovered = apply(&left, "2,3", &[]);
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
    assert!(!recovered.stdout.contains("1970-"), "{recovered:?}");
    await_done(&left, "SET after new");
    back_up(&left);
    let new = cluster.path().join("new");
    let restored = run_with(&["backup", "restore", &folder, "--data-dir", path_text(&new)]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let db = open_blocking(&new);
    let found = ["added", "after", "changed", "deleted"].map(|key| db.get(key).unwrap());
    assert_eq!(found, [None, Some("new".into()), Some("old".into()), Some("old".into())]);
    db.shutdown().unwrap();
}

/// The journal of the surviving node is damaged.
#[test]
fn a_shard_whose_copy_is_unusable_begins_empty_on_request_and_gets_new_copies() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    // With the third node down, the first node has every acknowledged write.
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    for number in 0..100 {
        nodes[0].await_reply(&format!("SET key value{number}"), "+OK\r\n");
    }
    nodes.drain(..).for_each(|node| drop(node.process.end_by(Signal::KILL)));
    damage_journal(&cluster.dir(1));

    nodes.push(cluster.serve(1));
    let shown = run_with(&["recover", "--lost", "2,3", "--admin-addr", &nodes[0].admin]);
    assert!(shown.stdout.contains("(suspect)"), "{shown:?}");
    let begun = apply(&nodes[0], "2,3", &["--begin-empty"]);
    assert_eq!(begun.code, Some(3), "{begun:?}");
    assert!(begun.stdout.contains("begins empty: what is left is damaged"), "{begun:?}");
    assert_eq!(nodes[0].redis("GETSET key new"), "$-1\r\n");

    nodes.extend([cluster.serve(4), cluster.serve(5)]);
    await_shards(&nodes, |hosted| hosted.iter().all(|shards| shards.len() == 4));
    assert_eq!(nodes[2].redis("GET key"), "$3\r\nnew\r\n");
}

#[test]
fn flags_of_the_other_way_are_refused() {
    let [nobody] = free_addresses();
    let flags: [&[&str]; 4] =
        [&["--dry-run"], &["--partial"], &["--into", "new"], &["--cluster-name", "other"]];
    for flag in flags {
        let words = ["recover", "--lost", "2,3", "--apply", "--admin-addr", &nobody];
        let refused = run_with(&[&words[..], flag].concat());
        assert_eq!(refused.code, Some(2), "{refused:?}");
        let said = format!("{} goes with --data-dir, not with --lost", flag[0]);
        assert!(refused.stderr.contains(&said), "{refused:?}");
    }
    let dir = tempfile::tempdir().unwrap();
    let refused = recover(&dir.path().join("old"), &dir.path().join("new"), &["--apply"]);
    assert!(refused.code == Some(2) && refused.stderr.contains("--lost"), "{refused:?}");
}

/// The operator interrupts the command while it waits, and a node returns after that wait.
#[test]
fn an_interrupted_order_gives_up_nobody_and_the_lost_are_heard_again() {
    // The signal must arrive while the recovery waits, so this test does not shorten the waits.
    let (cluster, mut nodes) = TestCluster::serve_three();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    nodes.drain(1..).for_each(|node| drop(node.process.end_by(Signal::KILL)));
    once_disconnected(&nodes[0], "2,3", &[]);
    let words = ["recover", "--lost", "2,3", "--apply", "--admin-addr", &nodes[0].admin];
    let order = Process::start(&mut flotilla(&words));
    nodes[0].process.await_log("going on without lost nodes");
    order.end_by(Signal::INT);
    nodes[0].process.await_log("not going on without lost nodes");
    // A recovery that was not withdrawn would fence off node 2 for 30 seconds.
    let withdrawn = Instant::now();
    nodes.push(cluster.serve(2));
    within(
        Duration::from_secs(25).saturating_sub(withdrawn.elapsed()),
        "node 2 is listened to",
        || such_that(nodes[0].redis("SET key value"), |reply| reply == "+OK\r\n"),
    );
}

/// Two of three nodes respond, but the replica on the second one cannot vote.
#[test]
fn a_node_is_not_replaced_while_it_may_have_the_only_good_copy() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    for number in 0..100 {
        nodes[0].await_reply(&format!("SET key value{number}"), "+OK\r\n");
    }
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    damage_journal(&cluster.dir(2));
    nodes.push(cluster.serve(2));
    nodes[0].await_body("/status", r#"{"node_id":2,"connected":true}"#);
    let refused = run_with(&["node", "replace", "3", "--admin-addr", &nodes[0].admin]);
    assert!(refused.code == Some(1) && refused.stderr.contains("majority"), "{refused:?}");
}

/// Damages the entry with `value60`.
fn damage_journal(directory: &Path) {
    for (path, mut content) in files_in(&directory.join("journal")) {
        let used = crate::kit::without_trailing_zeros(&content);
        if let Some(place) = used.windows(7).position(|bytes| bytes == b"value60") {
            content[place] ^= 1;
            std::fs::write(path, content).unwrap();
        }
    }
}

#[test]
fn shards_that_keep_their_majority_are_counted_and_not_listed() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    nodes.pop();
    nodes[0].await_disconnected(&[3]);
    let words = ["recover", "--lost", "3", "--admin-addr", &nodes[0].admin];
    let shown = eventually("all shards stay available", || {
        such_that(run_with(&words).stdout, |text| text.contains("All shards stay available"))
    });
    assert_eq!(shown.lines().count(), 1, "{shown}");
    let json = run_with(&[&words[..], &["-o", "json"]].concat()).stdout;
    assert!(serde_json::from_str::<Value>(&json).unwrap()["shards"].as_array().unwrap().len() >= 4);
}

/// The survivors have never had a replica of the lost cell's shards.
#[test]
fn a_cluster_that_was_founded_on_cells_goes_on_without_a_whole_cell() {
    let cluster = TestCluster::new(6).short_waits().flags(&["--copies", "3", "--shards", "2"]);
    let mut nodes = cluster.serve_all();
    await_done(&nodes[0], "SET a kept");
    nodes.iter().for_each(|node| node.await_body("/placement", "[4,5,6]"));
    for lost in nodes.split_off(3) {
        lost.process.end_by(Signal::KILL);
    }
    let recovered = apply(&nodes[0], "4,5,6", &["--begin-empty"]);
    assert_eq!(recovered.code, Some(3), "keys are lost: {recovered:?}");
    await_replicas(&nodes, 2 * 3);
    await_done(&nodes[1], "SET \"\\xf0\" new");
    nodes[2].await_reply("GET a", "kept");
}
