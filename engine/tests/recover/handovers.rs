//! Forced recovery of replicas that have missed a split or a merge, or that stopped in the middle
//! of one.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;

use super::{apply, await_done, await_replicas, once_disconnected, recover, shards_of};
use crate::kit::{Node, TestCluster, eventually, http, path_text, run_with, such_that};

const KEYS: [&str; 5] = ["a", "b", "c", "n", "y"];

/// Starts `count` nodes with two shards, split at `m`, of three replicas each. All replicas have
/// applied the writes of [`KEYS`].
fn two_shards(count: u64) -> (TestCluster, BTreeMap<u64, Node>) {
    let flags = ["--split-at", "m", "--copies", "3", "--lanes", "1"];
    let cluster = TestCluster::new(count).short_waits().flags(&flags);
    let nodes = cluster.serve_all();
    nodes[0].await_body("/nodes", "\"unchangeable\":null");
    await_replicas(&nodes, 2 * 3);
    eventually("the placement is paused", || order(&nodes[0], &["placement", "pause"]));
    KEYS.iter().for_each(|key| await_done(&nodes[0], &format!("SET {key} old")));
    await_equal_copies(nodes.iter());
    (cluster, (1..).zip(nodes).collect())
}

/// Waits until the copies of each shard on these nodes have applied the same entries.
fn await_equal_copies<'a>(nodes: impl Iterator<Item = &'a Node> + Clone) {
    eventually("all copies have applied the same entries", || {
        let statuses = nodes.clone().map(|node| node.get("/status").json());
        let shards = statuses.flat_map(|status| status["shards"].as_array().unwrap().clone());
        let applied = shards.map(|it| (it["group"].as_u64(), it["applied_index"].as_u64()));
        such_that(applied.collect::<BTreeSet<_>>(), |applied| {
            BTreeSet::from_iter(applied.iter().map(|(group, _)| group)).len() == applied.len()
        })
    });
}

fn order(node: &Node, words: &[&str]) -> bool {
    run_with(&[words, &["--admin-addr", &node.admin]].concat()).code == Some(0)
}

/// A cluster of four nodes, one of which misses a `change` to the shards and then holds the last
/// replica of the shard `group`.
struct Loss {
    cluster: TestCluster,
    /// The node that has missed the change.
    stale: Node,
    /// The node that has no copy of the shard, and knows of the change.
    witness: Node,
    lost: String,
}

impl Loss {
    fn after(group: u64, change: impl FnOnce(&Node)) -> Loss {
        let (cluster, mut nodes) = two_shards(4);
        let find = |nodes: &BTreeMap<u64, Node>, is_it: &dyn Fn(BTreeSet<u64>) -> bool| {
            *nodes.iter().find(|(_, node)| is_it(shards_of(node))).unwrap().0
        };
        let stale = find(&nodes, &|shards| shards.len() == 2);
        let witness = nodes.remove(&find(&nodes, &|shards| !shards.contains(&group))).unwrap();
        nodes.remove(&stale).unwrap().process.end_by(Signal::KILL);
        KEYS.iter().for_each(|key| await_done(&witness, &format!("GET {key}")));
        change(&witness);
        await_equal_copies(nodes.values().chain([&witness]));
        let lost = Vec::from_iter(nodes.keys().map(u64::to_string)).join(",");
        nodes.into_values().for_each(|node| drop(node.process.end_by(Signal::KILL)));
        let stale = cluster.serve(stale);
        Loss { cluster, stale, witness, lost }
    }

    /// Returns the output of `recover` without `--apply`, once the two remaining nodes are
    /// connected.
    fn shown(&self) -> String {
        let shown = eventually("the nodes that are left answer", || {
            let shown = once_disconnected(&self.witness, &self.lost, &[]);
            such_that(shown, |shown| shown.stdout.contains("first key"))
        });
        assert_eq!(shown.code, Some(0), "{shown:?}");
        shown.stdout
    }

    fn apply(&self) -> String {
        let applied = apply(&self.witness, &self.lost, &[]);
        assert_eq!(applied.code, Some(0), "{applied:?}");
        applied.stdout
    }

    fn assert_backs_up(&self) {
        let file = self.cluster.path().join("after.backup");
        assert!(order(&self.stale, &["backup", "create", path_text(&file), "--same-disk"]));
    }
}

#[test]
fn a_copy_of_a_shard_that_has_ended_in_a_merge_goes_on_if_no_other_has_its_keys() {
    let loss = Loss::after(1, |node| assert!(order(node, &["shard", "merge", "1", "2"])));
    let shown = loss.shown();
    loss.apply();
    for key in KEYS {
        loss.stale.await_reply(&format!("GET {key}"), "$3\r\nold\r\n");
        loss.witness.await_reply(&format!("GET {key}"), "$3\r\nold\r\n");
    }
    assert!(shown.contains("return to shard 2"), "{shown}");
    loss.assert_backs_up();
    // The recovered shard behaves like any other again.
    eventually("the shards merge again", || order(&loss.stale, &["shard", "merge", "1", "2"]));
    loss.witness.await_reply("DBSIZE", ":5\r\n");
}

#[test]
fn rows_that_a_newer_shard_replaces_are_set_aside() {
    let loss = Loss::after(2, |node| {
        eventually("the shard splits", || order(node, &["shard", "split", "--at", "t"]));
        await_done(node, "SET y new");
    });
    let shown = loss.shown();
    let applied = loss.apply();
    loss.stale.await_reply("MGET n y", "*2\r\n$3\r\nold\r\n$3\r\nnew\r\n");
    loss.assert_backs_up();

    let file = applied.split_whitespace().find(|word| word.ends_with(".backup"));
    let exported = run_with(&["backup", "export", file.expect("a file is named")]);
    let [row] = exported.stdout.lines().collect::<Vec<_>>()[..] else { panic!("{exported:?}") };
    assert!(row.contains("\"y\"") && row.contains("\"old\""), "{row}");
    assert!(shown.contains("are set aside"), "{shown}");
}

/// The followers still have their replicas of the merge's source shard, although their meta group
/// lists it as ended.
#[test]
fn each_directory_has_all_keys_at_the_end_of_a_merge() {
    let (cluster, nodes) = two_shards(3);
    let merged =
        http::post_json(&nodes[&1].admin, "/shards", r#"{"order":"merge","shards":[1,2]}"#);
    nodes.values().for_each(|node| node.process.signal(Signal::KILL));
    assert_eq!(merged.unwrap().code, 200);
    nodes.into_values().for_each(|node| drop(node.process.wait()));
    for id in 1..=3 {
        let ended = recover(&cluster.dir(id), &cluster.path().join(format!("new-{id}")), &[]);
        assert!(ended.code == Some(0) && ended.stdout.contains("recovered 5 keys"), "{ended:?}");
    }
}
