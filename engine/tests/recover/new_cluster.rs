//! `flotilla recover --data-dir`: the directory of the last node becomes a new cluster.

use super::{files_in, recover};
use crate::kit::{
    Node, Process, TestCluster, builder_in, eventually, flotilla, http, open_blocking, path_text,
    promptly, run_with, such_that,
};
use flotilla::backup::{BackupError, RestoreOptions, recover as recover_into};
use flotilla::server::admin::restore::RestoreOrder;
use rustix::process::Signal;
use std::path::Path;

/// Kills a recovery into `new` while the file `step` exists. Tries again if the kill comes too
/// late.
fn kill_recovery_at(step: &Path, data: &Path, new: &Path) {
    let words = ["recover", "--data-dir", path_text(data), "--into", path_text(new)];
    eventually(&format!("a recovery is killed at {}", step.display()), || {
        let mut recovery = Process::start(&mut flotilla(&words));
        promptly("the recovery reaches the step", || step.exists() || recovery.has_ended());
        drop(recovery);
        // Data without the `restoring` marker must be complete, because the next recovery would
        // refuse the directory.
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
    // With the third node down, the first node has every acknowledged write.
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
    // Kill the recovery at each step, and repeat it. The first step leaves only the lock file.
    std::fs::create_dir(&new).unwrap();
    std::fs::write(new.join("LOCK"), "").unwrap();
    for step in [new.with_extension("copy"), new.join("restoring")] {
        kill_recovery_at(&step, &data, &new);
    }
    // Simulate a kill between creating the folder of the working copy and marking it.
    std::fs::create_dir(cluster.path().join("none.copy")).unwrap();
    let tried = recover(&data, &cluster.path().join("none"), &["--dry-run"]);
    assert_eq!(tried.code, Some(0), "{tried:?}");
    assert!(tried.stdout.ends_with("has about 120 keys\n"), "{tried:?}");
    assert!(!cluster.path().join("none").exists());
    let ended = recover(&data, &new, &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stdout.contains("recovered 120 keys"), "{ended:?}");
    assert!(ended.stderr.contains("the newest write was at 20"), "{ended:?}");
    let backup = cluster.path().join("last.backup");
    let words =
        ["backup", "create", path_text(&backup), "--data-dir", path_text(&data), "--same-disk"];
    let saved = run_with(&words);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    assert!(saved.stdout.contains(": 120 keys in "), "{saved:?}");
    assert!(before == files_in(&data), "the directory was only read");
    let left = |path: &Path| path.with_extension("copy").exists();
    assert!(!left(&new) && !cluster.path().join("last.backup.copy").exists());

    // Part of the node's log is damaged: the recovery reports that, and the operator may accept the
    // loss.
    for (path, content) in &before {
        let is_journal = path.parent().is_some_and(|folder| folder.ends_with("journal"));
        let used = crate::kit::without_trailing_zeros(content);
        let place = used.windows(7).position(|bytes| bytes == b"value60");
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

/// The keys of an unfinished restore were never served, so their absence is no loss.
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
