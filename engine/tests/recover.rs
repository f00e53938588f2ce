//! What one node has left when its cluster has lost the others.

mod handovers;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla::backup::{BackupError, RestoreOptions, recover as recover_into};
use flotilla::server::admin::restore::RestoreOrder;
use rustix::process::Signal;

use crate::kit::{
    Ended, Node, Process, TestCluster, builder_in, eventually, flotilla, free_addresses, http,
    open_blocking, path_text, promptly, run_with, such_that, within,
};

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

/// Kills a recovery into `new` while the file `step` exists. It begins anew if the kill comes too late.
fn kill_recovery_at(step: &Path, data: &Path, new: &Path) {
    let words = ["recover", "--data-dir", path_text(data), "--into", path_text(new)];
    eventually(&format!("a recovery is killed at {}", step.display()), || {
        let mut recovery = Process::start(&mut flotilla(&words));
        promptly("the recovery reaches the step", || step.exists() || recovery.has_ended());
        drop(recovery);
        // Data without the mark must be complete: the next recovery would refuse the directory.
        let has_data = new.exists() && files_in(new).keys().any(|file| !file.ends_with("LOCK"));
        if has_data && !new.join("restoring").exists() {
            let node = Node::serve(new, &[]);
            node.await_ready();
            assert_eq!(node.redis("DBSIZE"), ":120\r\n");
            drop(node);
            std::fs::remove_dir_all(new).unwrap();
        }
        step.exists()
    });
}

#[test]
fn the_last_of_three_nodes_becomes_a_new_cluster() {
    let (cluster, mut nodes) = TestCluster::serve_three();
    nodes[0].redis("ACL SETUSER keeper on >secret ~* +@all");
    // Without the third node, the first one has every write that is acknowledged.
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    for number in 0..120 {
        let key = format!("\"\\x{:02x}key\"", number * 2);
        assert_eq!(nodes[0].redis(&format!("SET {key} value{number}")), "+OK\r\n");
    }
    let running = recover(&cluster.dir(1), &cluster.path().join("new"), &[]);
    assert_eq!(running.code, Some(1), "{running:?}");
    assert!(running.stderr.contains("stop that first"), "{running:?}");
    for node in nodes {
        node.process.end_by(Signal::KILL);
    }

    let (data, new) = (cluster.dir(1), cluster.path().join("new"));
    let before = files_in(&data);
    // It is killed at any step, and repeated. The first step leaves only the lock file.
    std::fs::create_dir(&new).unwrap();
    std::fs::write(new.join("LOCK"), "").unwrap();
    for step in [new.with_extension("copy"), new.join("restoring")] {
        kill_recovery_at(&step, &data, &new);
    }
    // It was killed between making the folder of its copy and marking it.
    std::fs::create_dir(cluster.path().join("none.copy")).unwrap();
    let tried = recover(&data, &cluster.path().join("none"), &["--dry-run"]);
    assert_eq!(tried.code, Some(0), "{tried:?}");
    assert!(tried.stdout.ends_with("has about 120 keys\n"), "{tried:?}");
    assert!(!cluster.path().join("none").exists());
    let ended = recover(&data, &new, &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stdout.contains("recovered 120 keys"), "{ended:?}");
    assert!(ended.stderr.contains("the newest write is of 20"), "{ended:?}");
    let backup = cluster.path().join("last.backup");
    let words =
        ["backup", "create", path_text(&backup), "--data-dir", path_text(&data), "--same-disk"];
    let saved = run_with(&words);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    assert!(saved.stdout.contains(": 120 keys in "), "{saved:?}");
    assert!(before == files_in(&data), "the directory was only read");
    let left = |path: &Path| path.with_extension("copy").exists();
    assert!(!left(&new) && !cluster.path().join("last.backup.copy").exists());

    // Part of its log is damaged: that is named, and accepted or not.
    for (path, content) in &before {
        let is_journal = path.parent().is_some_and(|folder| folder.ends_with("journal"));
        let place = content.windows(7).position(|bytes| bytes == b"value60");
        if let Some(place) = place.filter(|_| is_journal) {
            let mut damaged = content.clone();
            damaged[place] ^= 1;
            std::fs::write(path, damaged).unwrap();
        }
    }
    let other = cluster.path().join("other");
    let refused = recover(&data, &other, &[]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("add --partial") && !other.exists(), "{refused:?}");
    let accepted = recover(&data, &other, &["--partial"]);
    assert_eq!(accepted.code, Some(3), "{accepted:?}");
    assert!(accepted.stderr.contains("damaged: shard "), "{accepted:?}");
    std::fs::write(data.join("users"), "damaged").unwrap();
    let closed = cluster.path().join("closed");
    let accepted = recover(&data, &closed, &["--partial"]);
    assert!(accepted.stderr.contains("damaged: the list of users"), "{accepted:?}");
    assert!(Node::serve(&closed, &[]).redis("GET a").starts_with("-NOAUTH"));

    let node = Node::serve(&new, &[]);
    node.await_ready();
    assert_eq!(node.redis("DBSIZE"), ":120\r\n");
    assert_eq!(node.redis("GET \"\\x02key\""), "$6\r\nvalue1\r\n");
    assert!(node.redis("ACL LIST").contains("keeper"));
}

/// Some shards have no copy on the one node whose directory is left.
#[test]
fn missing_shards_are_named_and_begin_empty_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = || {
        let builder = builder_in(dir.path().join("old")).replicas(5).copies(3).shards(8);
        builder.start_blocking().unwrap()
    };
    let db = cluster();
    for number in 0..=255u8 {
        db.put([number, b'k'], [number]).unwrap();
    }
    // Each shard moves to three of the five nodes.
    eventually("node 1 has only some of the shards", || {
        such_that(db.status().shards, |shards| {
            shards.len() != 8 && shards.iter().all(|shard| shard.nodes.len() == 3)
        })
    });
    db.shutdown().unwrap();
    let data = dir.path().join("old/node-1");
    let new = dir.path().join("new");
    let options = RestoreOptions::default();
    let refused = recover_into(&data, &new, false, &options, &mut |_| {});
    let refused = refused.unwrap_err();
    assert!(matches!(refused.cause(), BackupError::Incomplete(_)), "{refused}");
    assert!(!new.exists());
    let recovered = recover_into(&data, &new, true, &options, &mut |_| {}).unwrap();
    let missing = &recovered.info.missing;
    assert!(!missing.is_empty() && missing.len() < 8, "{recovered:?}");

    let db = open_blocking(&new);
    for number in 0..=255u8 {
        let key = [number, b'k'];
        let is_missing = missing.iter().any(|range| range.contains(&key));
        let expected = (!is_missing).then(|| vec![number]);
        assert_eq!(db.get(key).unwrap().map(|value| value.to_vec()), expected, "{number}");
        db.put(key, "new").unwrap();
    }
    db.shutdown().unwrap();
}

/// Two of five nodes die, and with them the majorities of some shards.
#[test]
fn what_still_has_a_majority_is_backed_up() {
    let cluster = TestCluster::new(5)
        .short_waits()
        .flags(&["--shards", "8", "--copies", "3", "--lanes", "1"]);
    let mut nodes = cluster.serve_all();
    for number in 0..=255u8 {
        let reply = nodes[0].redis(&format!("SET \"\\x{number:02x}k\" {number}"));
        assert_eq!(reply, "+OK\r\n");
    }
    // Each shard moves to three of the nodes.
    await_replicas(&nodes, 3 * 8);
    // The two with the most shards in common.
    let shards: Vec<BTreeSet<u64>> = nodes.iter().map(shards_of).collect();
    let pairs = (0..5).flat_map(|one| (one + 1..5).map(move |other| (one, other)));
    let (one, other) =
        pairs.max_by_key(|(one, other)| (&shards[*one] & &shards[*other]).len()).unwrap();
    let dead = (&shards[one] & &shards[other]).len();
    assert!(dead > 0);
    nodes.remove(other).process.end_by(Signal::KILL);
    nodes.remove(one).process.end_by(Signal::KILL);
    let (one_id, other_id) = (one as u64 + 1, other as u64 + 1);
    nodes.iter().for_each(|node| node.await_disconnected(&[one_id, other_id]));

    // The others elect new leaders.
    let has_majority =
        |group: &u64| !(shards[one].contains(group) && shards[other].contains(group));
    for group in (1..=8).filter(has_majority) {
        let key = format!("GET \"\\x{:02x}k\"", (group - 1) * 32);
        await_done(&nodes[0], &key);
    }
    let lost = format!("{one_id},{other_id}");
    let recovering = ["recover", "--lost", &lost, "--admin-addr", &nodes[0].admin];
    let plan = run_with(&recovering);
    assert_eq!(plan.code, Some(0), "{plan:?}");
    assert_eq!(plan.stdout.matches(" goes on, complete until 20").count(), dead, "{plan:?}");
    assert!(plan.stdout.contains(&format!("{dead} of 9 have no majority")), "{plan:?}");

    let file = cluster.path().join("rest.backup");
    check_partial_reads(&nodes[0], dead, &file);
    let new = cluster.path().join("new");
    let restored =
        run_with(&["backup", "restore", path_text(&file), "--data-dir", path_text(&new)]);
    assert_eq!(restored.code, Some(3), "{restored:?}");
    let db = open_blocking(&new);
    let found = (0..=255u8).filter(|number| db.get([*number, b'k']).unwrap().is_some());
    assert_eq!(found.count(), 32 * (8 - dead));
    db.shutdown().unwrap();

    // The three that are left go on with the last copies of the others.
    let recovered = run_with(&[&recovering[..], &["--apply"]].concat());
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
    for number in 0..=255u8 {
        let reply = nodes[1].redis(&format!("GET \"\\x{number:02x}k\""));
        assert!(reply.contains(&format!("\r\n{number}\r\n")), "{number}: {reply}");
        assert_eq!(nodes[2].redis(&format!("SET \"\\x{number:02x}k\" new")), "+OK\r\n");
    }
    // They get their copies again.
    await_replicas(&nodes, 3 * 8);
    // A lost node returns: it learns that, and keeps its data.
    let returned = cluster.spawn(one_id).wait();
    assert!(returned.stderr.contains("was lost with others"), "{returned:?}");
    let old = cluster.dir(one_id);
    let saved = cluster.path().join("old.backup");
    let words =
        ["backup", "create", path_text(&saved), "--same-disk", "--data-dir", path_text(&old)];
    let saved = run_with(&[&words[..], &["--partial"]].concat());
    assert!(saved.stdout.contains(" keys in "), "{saved:?}");
}

/// Reads all keys in every way while `dead` of eight shards have no majority, and backs up the others into `file`. Each
/// way waits for the dead shards until its timeout, so all run at the same time.
fn check_partial_reads(node: &Node, dead: usize, file: &Path) {
    let start = |words: &[&str]| Process::start(flotilla(words).arg("--partial"));
    let backup =
        start(&["backup", "create", path_text(file), "--same-disk", "--admin-addr", &node.admin]);
    let export = start(&["export", "--addr", &node.resp]);
    let requests = ["DBSIZE", "SCAN 0 COUNT 1000", "FLOTILLA.RANGE \"\" \"\" COUNT PARTIAL"];
    let clients = requests.map(|request| {
        let mut client = node.client();
        client.send_inline(request);
        client
    });
    let [size, scan, count] =
        clients.map(|mut it| String::from_utf8_lossy(&it.reply()).into_owned());
    assert!(size.starts_with("-TRYAGAIN") && size.contains("PARTIAL"), "{size}");
    assert_eq!(size.matches("from \"").count(), dead, "{size}");
    assert!(scan.contains("Missing are the keys from"), "{scan}");
    assert!(count.starts_with(&format!("*{}\r\n:{}\r\n", 1 + dead, 32 * (8 - dead))), "{count}");

    let [backup, export] = [backup, export].map(Process::wait);
    for partial in [&backup, &export] {
        assert_eq!(partial.code, Some(3), "{partial:?}");
        assert_eq!(partial.stderr.matches("missing: the keys from").count(), dead, "{partial:?}");
    }
    assert_eq!(export.stdout.lines().count(), 32 * (8 - dead));
}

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
    assert!(recovered.stdout.matches("node 1 goes on").count() >= 4, "{recovered:?}");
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

    // New ones join, and each shard gets its copies again.
    nodes.extend([cluster.serve(4), cluster.serve(5)]);
    await_replicas(&nodes, 3 * 4);
    assert!(nodes[2].redis(&format!("GET {}", key(8))).contains("new"));
}

fn shards_of(node: &Node) -> BTreeSet<u64> {
    let status = node.get("/status").json();
    let shards = status["shards"].as_array().unwrap().iter();
    shards.filter_map(|shard| shard["group"].as_u64()).collect()
}

/// A node has missed that another one joined: it must not decide without that.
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
    assert!(ended.stdout.contains("goes on without the nodes 1, 2, 3"), "{ended:?}");
}

/// Machines that stood still are taken for lost, and resume after the others have gone on.
#[test]
fn paused_nodes_end_when_they_resume() {
    let (_cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    // A new cluster rises to the newest format in its first seconds.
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

/// A key in this one of eight shards.
fn key_in(group: u64) -> String {
    key((group as u8 - 1) * 32)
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

/// Gives the order until the connections to the lost nodes have ended.
fn apply(node: &Node, lost: &str, more: &[&str]) -> Ended {
    once_disconnected(node, lost, &[&["--apply"], more].concat())
}

/// Runs `recover` until the node has noticed that the lost ones are gone: before, it refuses.
fn once_disconnected(node: &Node, lost: &str, more: &[&str]) -> Ended {
    let words = [&["recover", "--lost", lost, "--admin-addr", &node.admin], more];
    eventually("the lost nodes do not respond", || {
        such_that(run_with(&words.concat()), |ended| {
            !ended.stderr.contains("responds, so it is not lost")
        })
    })
}

/// No copy that is left can say how long the shards of that node have had no leader.
#[test]
fn a_node_that_restarts_meanwhile_is_not_given_up() {
    // The node must restart within the wait of the order, so that is not shortened.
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

/// It needs no other node for its shards, and the requests are there before it hears of any.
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
    // `None` once it ends: a refusal may have been on its way when the others were stopped.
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
    // The others are a little slower than it is.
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
    // After a restart no node knows where these shards were.
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    nodes.push(cluster.serve(2));
    nodes[1].await_ready();
    let admins = format!("{},{}", nodes[1].admin, nodes[0].admin);
    let closed = run_with(&["status", "--wait", "2s", "--admin-addr", &admins]);
    let lost = gone.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let said = format!("of 8 shards cannot serve: {lost}; lost with nodes that are given up");
    assert!(closed.stdout.contains(&said), "{closed:?}");
    assert!(status(&nodes[1]).stdout.contains(&format!("given up: shard {lost};")));
    // The node that carries out the order dies in the middle of it.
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

/// The node whose copies went on dies before the other one has become a voter.
#[test]
fn a_second_recovery_goes_on_with_the_other_copy_and_keeps_the_lost_out() {
    let cluster = TestCluster::new(5)
        .short_waits()
        .flags(&["--shards", "2", "--copies", "5", "--lanes", "1"]);
    let mut nodes = cluster.serve_all();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    // Without these two, all others have every write that is acknowledged.
    nodes.drain(3..).for_each(|node| drop(node.process.end_by(Signal::KILL)));
    for first in [1, 255] {
        nodes[0].await_reply(&format!("SET {} kept", key(first)), "+OK\r\n");
    }
    nodes.pop().unwrap().process.end_by(Signal::KILL);
    let first = apply(&nodes[1], "3,4,5", &[]);
    assert_eq!(first.code, Some(0), "{first:?}");
    let chosen = if first.stdout.contains("node 1 goes on") { 1 } else { 2 };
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

/// The folder's newest backup has writes that the copy which goes on never got.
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
    // Without the third node, the first one has every write that is acknowledged.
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

/// The journal of the node that is left is damaged.
#[test]
fn a_shard_whose_copy_is_unusable_begins_empty_on_request_and_gets_new_copies() {
    let (cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    // Without the third node, the first one has every write that is acknowledged.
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

/// The operator thinks better of it while the command waits, and a node returns after that wait.
#[test]
fn an_interrupted_order_gives_up_nobody_and_the_lost_are_heard_again() {
    // The signal must arrive within the wait of the order, so that is not shortened.
    let (cluster, mut nodes) = TestCluster::serve_three();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    nodes.drain(1..).for_each(|node| drop(node.process.end_by(Signal::KILL)));
    once_disconnected(&nodes[0], "2,3", &[]);
    let words = ["recover", "--lost", "2,3", "--apply", "--admin-addr", &nodes[0].admin];
    let order = Process::start(&mut flotilla(&words));
    nodes[0].process.await_log("going on without lost nodes");
    order.end_by(Signal::INT);
    nodes[0].process.await_log("not going on without lost nodes");
    // An order that was not withdrawn would keep node 2 out for 30 seconds.
    let withdrawn = Instant::now();
    nodes.push(cluster.serve(2));
    within(
        Duration::from_secs(25).saturating_sub(withdrawn.elapsed()),
        "node 2 is listened to",
        || such_that(nodes[0].redis("SET key value"), |reply| reply == "+OK\r\n"),
    );
}

/// The keys of the restore were never served, so nothing is missing without them.
#[test]
fn a_directory_that_stopped_during_a_restore_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    let node = Node::serve(&old, &["--shards", "4"]);
    node.await_reply("SET key value", "+OK\r\n");
    let begin = RestoreOrder::Begin { backup: "1".to_owned(), prefix: "old/".to_owned() };
    let begun = http::post_json(&node.admin, "/restore", &serde_json::to_string(&begin).unwrap());
    assert_eq!(begun.unwrap().code, 200);
    node.process.end_by(Signal::KILL);
    let ended = recover(&old, &new, &[]);
    assert!(ended.code == Some(0) && ended.stdout.contains("recovered 1 key"), "{ended:?}");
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
        if let Some(place) = content.windows(7).position(|bytes| bytes == b"value60") {
            content[place] ^= 1;
            std::fs::write(path, content).unwrap();
        }
    }
}
