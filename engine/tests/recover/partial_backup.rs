//! Backups and exports of the shards that still have a majority.

use super::{await_done, await_replicas, shards_of};
use crate::kit::{
    Node, Process, TestCluster, eventually, flotilla, open_blocking, path_text, run_with, such_that,
};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::path::Path;

/// Two of five nodes are killed, so some shards lose their quorum.
#[test]
#[ignore = "slow"]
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
    // Choose the two nodes with the most shards in common.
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

    // The shards that keep their majority elect new leaders.
    let has_majority =
        |group: &u64| !(shards[one].contains(group) && shards[other].contains(group));
    for group in (1..=8).filter(has_majority) {
        let key = format!("GET \"\\x{:02x}k\"", (group - 1) * 32);
        await_done(&nodes[0], &key);
    }
    // The leader of a shard that has lost its majority still serves reads until its lease ends.
    eventually("only the shards with a majority have a leader", || {
        let led = Vec::from_iter(nodes.iter().flat_map(shards_led_by));
        such_that(led, |led| led.len() == 8 - dead && led.iter().all(has_majority))
    });
    let lost = format!("{one_id},{other_id}");
    let recovering = ["recover", "--lost", &lost, "--admin-addr", &nodes[0].admin];
    let plan = run_with(&recovering);
    assert_eq!(plan.code, Some(0), "{plan:?}");
    assert_eq!(plan.stdout.matches(" continues, complete until 20").count(), dead, "{plan:?}");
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

    // The three remaining nodes recover the other shards from their last replicas.
    let recovered = run_with(&[&recovering[..], &["--apply"]].concat());
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
    for number in 0..=255u8 {
        let reply = nodes[1].redis(&format!("GET \"\\x{number:02x}k\""));
        assert!(reply.contains(&format!("\r\n{number}\r\n")), "{number}: {reply}");
        assert_eq!(nodes[2].redis(&format!("SET \"\\x{number:02x}k\" new")), "+OK\r\n");
    }
    // The recovered shards get all their replicas again.
    await_replicas(&nodes, 3 * 8);
    // A lost node returns: it learns that it was given up, exits, and keeps its data.
    let returned = cluster.spawn(one_id).wait();
    assert!(returned.stderr.contains("was lost with others"), "{returned:?}");
    let old = cluster.dir(one_id);
    let saved = cluster.path().join("old.backup");
    let words =
        ["backup", "create", path_text(&saved), "--same-disk", "--data-dir", path_text(&old)];
    let saved = run_with(&[&words[..], &["--partial"]].concat());
    assert!(saved.stdout.contains(" keys in "), "{saved:?}");
}

fn shards_led_by(node: &Node) -> Vec<u64> {
    let status = node.get("/status").json();
    let led = status["shards"].as_array().unwrap().iter().filter(|it| it["role"] == "leader");
    led.filter_map(|shard| shard["group"].as_u64()).collect()
}

/// Reads all keys in every way while `dead` of eight shards have no majority, and backs up the
/// other shards into `file`. Each read waits for the dead shards until its timeout, so all run
/// concurrently.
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
