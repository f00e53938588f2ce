//! Backups on a timer, and restores into clusters with more nodes than copies.

use bytes::Bytes;
use flotilla::backup::{RestoreTarget, Source};
use flotilla::server::admin::backup::RemoteSource;
use flotilla::server::admin::restore::RemoteTarget;
use rustix::process::Signal;
use serde_json::Value;

use super::backup::{create, restored};
use crate::kit::large_shard::load;
use crate::kit::relay::Relay;
use crate::kit::{
    Node, Process, REQUEST_TIMEOUT, TestCluster, await_success, eventually, flotilla,
    free_addresses, path_text, run_with,
};

pub fn listed(folder: &str, more: &[&str]) -> Vec<Value> {
    serde_json::from_str(
        &run_with(&[&["backup", "list", folder, "-o", "json"], more].concat()).stdout,
    )
    .unwrap()
}

#[test]
fn a_folder_keeps_its_newest_backups_and_tells_what_it_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let (node, folder) = (
        Node::serve(&dir.path().join("data"), &["--split-at", "m"]),
        format!("{}/backups/", dir.path().display()),
    );
    node.await_ready();
    for number in 0..4 {
        node.redis(&format!("SET key{number} value"));
        let ended = create(&node.admin, &folder, &["--full", "--keep-last", "3"]);
        assert!(
            ended.code == Some(0) && ended.stdout.contains("deleted") == (number == 3),
            "{ended:?}"
        );
    }
    let paths = Vec::from_iter(
        listed(&folder, &[]).iter().map(|it| it["file"].as_str().unwrap().to_owned()),
    );
    // A copy has no note of its keys.
    let copy = std::fs::read(&paths[1]).unwrap();
    std::fs::remove_file(&paths[1]).and_then(|()| std::fs::write(&paths[1], copy)).unwrap();
    let shown = listed(&folder, &["--keep-last", "2"])
        .into_iter()
        .map(|it| format!("{} {} {}", it["keys"], it["unneeded"], it["boundaries"][0]));
    assert_eq!(Vec::from_iter(shown), ["2 true \"m\"", "3 false \"m\"", "4 false \"m\""]);

    std::fs::remove_file(&paths[2])
        .and_then(|()| std::fs::write(format!("{}.gz", paths[2]), b"\x1f\x8b"))
        .unwrap();
    assert!(run_with(&["backup", "list", &folder]).stdout.contains("gzip"));
    let export = || run_with(&["backup", "export", &folder]);
    for (ended, code, words) in [
        (export(), 1, &*paths[1]),
        (create(&node.admin, &folder, &["--keep-last", "1"]), 1, "is stored"),
        (export(), 0, "warning"),
    ] {
        assert!(
            ended.code == Some(code)
                && ended.stderr.contains(words)
                && ended.stderr.contains(&paths[2]),
            "{ended:?}"
        );
    }
    assert_eq!(listed(&folder, &[]).len(), 4);
}

#[test]
fn a_base_that_is_damaged_in_its_last_shard_leads_to_a_full_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (node, folder) = (
        Node::serve(&dir.path().join("data"), &["--split-at", "m"]),
        format!("{}/backups/", dir.path().display()),
    );
    node.await_reply("MSET a 1 z 2", "+OK");
    create(&node.admin, &folder, &[]);
    let base = listed(&folder, &[])[0]["file"].as_str().unwrap().to_owned();
    let bytes = std::fs::read(&base).unwrap();
    std::fs::write(&base, &bytes[..bytes.len() - 1]).unwrap();
    let ended = create(&node.admin, &folder, &[]);
    assert!(ended.code == Some(0) && ended.stderr.contains("this backup is full"), "{ended:?}");
    assert_eq!(restored(&folder, &dir.path().join("new"), &[]).redis("DBSIZE"), ":2\r\n");
}

#[test]
fn a_backup_keeps_its_moment_after_a_release_and_never_takes_another() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &["--split-at", "m"]);
    node.await_reply("MSET a 5 z 5", "+OK");
    let mut source = RemoteSource::begin(&node.admin, REQUEST_TIMEOUT).unwrap().releasing_shards();
    let [_, pinned] = [0, 1].map(|at| source.chunk(at, None, 0).unwrap());
    eventually("the first shard is released", || source.chunk(0, None, 0).is_err());
    node.redis("MSET a 1 z 9");
    assert_eq!(source.chunk(1, None, 0).unwrap(), pinned);
    node.process.end_by(Signal::KILL);
    assert!(source.chunk(1, None, 0).unwrap_err().is_passing());
}

#[test]
#[ignore = "slow"]
fn a_sum_holds_if_the_leader_restarts_after_the_first_shard_is_released() {
    let (cluster, [admin]) = (TestCluster::new(1).flags(&["--split-at", "m"]), free_addresses());
    let start = || Node::of(Process::start(&mut cluster.command(1, &["--admin-addr", &admin])));
    let (node, folder) = (start(), cluster.path().join("backups/"));
    load(&node, &["MSET"], b"padding", 5000);
    node.await_reply("MSET a 5 z 5", "+OK");
    // The backup cannot get the chunk with `z` before the restart.
    let relay = Relay::to(&admin);
    node.redis("SET zz marker");
    relay.cut_at(Some(b"marker"));
    let backup = Process::start(&mut flotilla(&[
        "backup",
        "create",
        path_text(&folder),
        "--same-disk",
        "--admin-addr",
        &relay.address,
    ]));
    eventually("the backup reads the second shard", || relay.has_met_marker());
    backup.signal(Signal::STOP);
    node.await_reply("MSET a 1 z 9", "+OK");
    node.process.end_by(Signal::KILL);
    let node = start();
    node.await_ready();
    relay.cut_at(None);
    backup.signal(Signal::CONT);
    let ended = backup.wait();
    assert_eq!((ended.code, listed(path_text(&folder), &[]).len()), (Some(0), 1), "{ended:?}");
    let copy = restored(path_text(&folder), &cluster.path().join("new"), &[]);
    assert_eq!(copy.redis("MGET a z"), "*2\r\n$1\r\n1\r\n$1\r\n9\r\n");
}

#[test]
#[ignore = "slow"]
fn a_restore_spreads_the_shards_first_and_loads_also_if_it_cannot() {
    let cluster = TestCluster::new(3)
        .flags(&["--copies", "1"])
        .variable("FLOTILLA_PLACEMENT__LOAD_PERIOD", "1s");
    let (old, file) = (
        Node::serve(&cluster.path().join("old"), &["--split-at", "b,c,d,e,f"]),
        cluster.path().join("all.backup"),
    );
    old.await_reply("MSET a 1 b 2 c 3 d 4 e 5 f 6", "+OK");
    assert_eq!(create(&old.admin, path_text(&file), &[]).code, Some(0));
    let nodes = cluster.serve_all();
    let admin = ["--admin-addr", &nodes[0].admin];
    let restore = |more: &[&str], code| {
        let ended =
            run_with(&[&["backup", "restore", path_text(&file)], &admin[..], more].concat());
        assert_eq!((ended.code, &*nodes[1].redis("DBSIZE")), (Some(code), ":6\r\n"), "{ended:?}");
        let view: Value = serde_json::from_str(&nodes[0].get("/shards").text()).unwrap();
        let mut hosts = Vec::from_iter(
            view["shards"].as_array().unwrap().iter().map(|it| it["voters"][0].as_u64().unwrap()),
        );
        hosts.sort_unstable();
        (hosts, ended.stderr)
    };
    await_success(&[&["placement", "pause"][..], &admin].concat());
    let (hosts, said) = restore(&[], 0);
    assert!(
        hosts.len() == 1 && said.contains("placement is paused") && said.contains("users"),
        "{said}"
    );
    await_success(&[&["placement", "resume"][..], &admin].concat());
    assert_eq!(restore(&[], 1).0.len(), 1, "a cluster with keys is left alone");
    nodes[0].redis("FLUSHALL");
    assert_eq!(restore(&["--keep-shards"], 0).0.len(), 1);
    nodes[0].redis("FLUSHALL");

    // A restore is killed after a split, with the keys closed.
    await_success(&[&["shard", "split", "--at", "c"][..], &admin].concat());
    RemoteTarget::new(vec![nodes[0].admin.clone()], REQUEST_TIMEOUT)
        .begin(1, &Bytes::new())
        .unwrap();
    let (hosts, said) = restore(&[], 0);
    assert_eq!(hosts, [1, 1, 2, 2, 3, 3], "{said}");
}

#[test]
#[ignore = "slow"]
fn a_restore_goes_on_without_a_node_that_is_down() {
    let cluster = TestCluster::new(4)
        .flags(&["--copies", "3"])
        .variable("FLOTILLA_PLACEMENT__LOAD_PERIOD", "1s");
    let (old, file) = (
        Node::serve(&cluster.path().join("old"), &["--split-at", "b,c"]),
        cluster.path().join("all.backup"),
    );
    old.await_reply("MSET a 1 b 2 c 3", "+OK");
    assert_eq!(create(&old.admin, path_text(&file), &[]).code, Some(0));
    let mut nodes = cluster.serve_all();
    nodes[0].await_reply("RPUSH ready 1", ":1");
    nodes[0].redis("DEL ready");
    nodes.pop();
    nodes[0].await_disconnected(&[4]);
    // The restore may wait a minute for moves, which is longer than other commands get.
    let ended = flotilla(&["backup", "restore", path_text(&file), "--admin-addr", &nodes[0].admin])
        .output()
        .unwrap();
    assert!(
        ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("node 4 is down"),
        "{ended:?}"
    );
    assert_eq!(nodes[1].redis("MGET a b c"), old.redis("MGET a b c"));
}
