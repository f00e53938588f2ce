//! Clusters that keep their shards on cells, and spread or gather their leaders.

use crate::kit::{
    TestCluster, eventually_async, runs_with_short_waits, shut_down, start_engine, start_together,
    such_that,
};
use flotilla::{Builder, Engine, Error, LeaderPreference, NodeId, NodeOrder, Role};
use std::collections::BTreeSet;
use std::time::Duration;

/// Avoids needless elections on a busy machine, after each of which a node waits longer for its share.
fn calm(node: Builder) -> Builder {
    node.election_timeout(Duration::from_secs(3)).heartbeat_interval(Duration::from_millis(300))
}

/// Waits until each of the `shards` has a leader, and the numbers that the nodes lead are as wanted.
async fn await_led(nodes: &[Engine], shards: usize, is_wanted: impl Fn(&[usize]) -> bool) {
    let led =
        |node: &Engine| node.status().shards.iter().filter(|it| it.role == Role::Leader).count();
    eventually_async("the leaders are where they belong", async || {
        such_that(Vec::from_iter(nodes.iter().map(led)), |led| {
            led.iter().sum::<usize>() == shards && is_wanted(led)
        })
    })
    .await;
}

/// The sets of nodes on which the shards of `nodes` are.
fn places(nodes: &[Engine]) -> BTreeSet<BTreeSet<u64>> {
    let shards = nodes.iter().flat_map(|node| node.status().shards);
    shards.map(|shard| shard.nodes.iter().map(|node| node.0).collect()).collect()
}

async fn await_places(nodes: &[Engine], cells: &[[u64; 3]]) {
    let cells = cells.iter().copied().map(BTreeSet::from).collect();
    eventually_async("the shards are on their cells", async || {
        such_that(places(nodes), |it| *it == cells)
    })
    .await;
}

fn snapshots_received(node: &Engine) -> f64 {
    let families = node.registry().gather();
    let family = families.iter().find(|it| it.name() == "flotilla_snapshots_received_total");
    family.unwrap().get_metric()[0].get_counter().get_value()
}

fn keys() -> impl Iterator<Item = [u8; 2]> {
    (0..=255).step_by(15).map(|first| [first, 7])
}

async fn write_keys(node: &Engine) {
    for key in keys() {
        node.put(key, "kept").await.unwrap();
    }
}

async fn check_keys(node: &Engine) {
    for key in keys() {
        assert_eq!(node.get(key).await.unwrap().as_deref(), Some(&b"kept"[..]));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn nine_founders_begin_on_three_cells_and_lead_equally_many_shards() {
    let name = "cells::nine_founders_begin_on_three_cells_and_lead_equally_many_shards";
    if !runs_with_short_waits(name) {
        return;
    }
    let cluster = TestCluster::new(9);
    let mut nodes = cluster.start_all(|node| calm(node).copies(3).shards(72)).await;
    let cells = [[1, 2, 3], [4, 5, 6], [7, 8, 9]];
    assert_eq!(places(&nodes), cells.map(BTreeSet::from).into());
    nodes.pop().unwrap().shutdown().await.unwrap();
    write_keys(&nodes[0]).await;
    // The node finds its shards and their copies in the bootstrap record.
    nodes.push(start_engine(calm(cluster.builder(9))).await);
    await_led(&nodes, 72, |led| led == [8; 9]).await;
    assert_eq!(nodes.iter().map(snapshots_received).sum::<f64>(), 0.0);

    for second in 1..=3 {
        nodes[8].split([0, second]).await.unwrap();
    }
    let shards = nodes[0].shards().await.unwrap();
    nodes[0].merge(shards[40].id, shards[41].id).await.unwrap();
    let is_even = |cell: &[usize]| cell.iter().all(|a| cell.iter().all(|b| a.abs_diff(*b) <= 1));
    await_led(&nodes, 74, |led| led.chunks(3).all(is_even)).await;
    shut_down(nodes).await;
    let nodes = cluster.start_all(calm).await;
    await_led(&nodes, 74, |led| led.chunks(3).all(is_even)).await;
    await_places(&nodes, &cells).await;
    check_keys(&nodes[4]).await;
    shut_down(nodes).await;
}

#[tokio::test]
async fn shards_move_to_the_cell_of_new_nodes_and_a_replacement_inherits_its_place() {
    let cluster = TestCluster::new(3);
    let quick = |node: Builder| calm(node).load_period(Duration::from_secs(1));
    let mut nodes = cluster.start_all(|node| quick(node).shards(6)).await;
    write_keys(&nodes[0]).await;
    for id in 4..=6 {
        nodes.push(start_engine(quick(cluster.builder(id))).await);
    }
    let await_two_cells = async |nodes: &[Engine]| {
        eventually_async("the shards are on two disjoint cells", async || {
            such_that(places(nodes), |places| {
                let mut used = Vec::from_iter(places.iter().flatten().copied().map(NodeId));
                used.sort_unstable();
                places.len() == 2 && used.into_iter().eq(nodes.iter().map(|it| it.status().node_id))
            })
        })
        .await;
    };
    await_two_cells(&nodes).await;
    nodes.remove(1).shutdown().await.unwrap();
    eventually_async("the founder is given up", async || {
        let order = NodeOrder::Replace { node: NodeId(2), accept_data_loss: false };
        such_that(nodes[0].order_node(order).await, Result::is_ok)
    })
    .await
    .unwrap();
    nodes.push(start_engine(quick(cluster.builder(7))).await);
    await_two_cells(&nodes).await;
    check_keys(&nodes[5]).await;
    shut_down(nodes).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn leaders_gather_in_the_preferred_zone_also_after_it_has_failed_under_load() {
    let name = "cells::leaders_gather_in_the_preferred_zone_also_after_it_has_failed_under_load";
    if !runs_with_short_waits(name) {
        return;
    }
    let cluster = TestCluster::new(4);
    let builder = |id: u64| {
        calm(cluster.builder(id)).copies(3).shards(4).zone(["b", "c", "a", "a"][id as usize - 1])
    };
    let mut nodes = start_together((1..=4).map(builder)).await;
    assert_eq!(places(&nodes), [[1, 2, 3], [1, 2, 4]].map(BTreeSet::from).into());
    let (first, zone) = (nodes[0].clone(), |name: &str| LeaderPreference::Zone(name.to_owned()));
    eventually_async("the zone is preferred", async || {
        first.prefer_leaders(zone("a")).await.is_ok()
    })
    .await;
    for unknown in [zone("d"), zone(""), LeaderPreference::Node(NodeId(5))] {
        let refused = first.prefer_leaders(unknown).await;
        assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{refused:?}");
    }
    let load = async {
        let mut pace = tokio::time::interval(Duration::from_millis(200));
        loop {
            pace.tick().await;
            write_keys(&first).await;
        }
    };
    let failure = async {
        await_led(&nodes, 4, |led| led == [0, 0, 2, 2]).await;
        shut_down(nodes.split_off(2)).await;
        await_led(&nodes, 4, |led| led == [2, 2]).await;
        nodes.extend(start_together((3..=4).map(builder)).await);
        await_led(&nodes, 4, |led| led == [0, 0, 2, 2]).await;
    };
    tokio::select! {
        () = load => {}
        () = failure => {}
    }
    assert_eq!(nodes[3].placement_plan().await.unwrap().preference, zone("a"));
    first.pause_placement().await.unwrap();
    first.prefer_leaders(LeaderPreference::Node(NodeId(2))).await.unwrap();
    await_led(&nodes, 4, |led| led == [0, 4, 0, 0]).await;
    first.prefer_leaders(LeaderPreference::None).await.unwrap();
    await_led(&nodes, 4, |led| led[1] <= 2).await;
    shut_down(nodes).await;
}

#[tokio::test]
async fn a_draining_node_is_given_no_leaderships() {
    if !runs_with_short_waits("cells::a_draining_node_is_given_no_leaderships") {
        return;
    }
    let cluster = TestCluster::new(3);
    let builder = |id: u64| calm(cluster.builder(id)).zone(id.to_string());
    let nodes = start_together((1..=3).map(|id| builder(id).copies(3).shards(6))).await;
    // The drain cannot end: the only node that could take the replicas stays empty, and stops.
    nodes[0].pause_placement().await.unwrap();
    nodes[0].prefer_leaders(LeaderPreference::Node(NodeId(1))).await.unwrap();
    start_engine(builder(4)).await.shutdown().await.unwrap();
    await_led(&nodes, 6, |led| led == [6, 0, 0]).await;
    nodes[0].order_node(NodeOrder::Drain(NodeId(3))).await.unwrap();
    nodes[0].prefer_leaders(LeaderPreference::None).await.unwrap();
    await_led(&nodes, 6, |led| led == [3, 3, 0]).await;
    shut_down(nodes).await;
}

#[cfg(feature = "server")]
#[test]
fn the_plan_says_why_a_preference_is_unmet() {
    use crate::kit::{await_success, eventually};
    let cluster = TestCluster::new(4).flags(&["--copies", "3", "--shards", "1"]);
    let cluster = cluster.variable("FLOTILLA_RAFT__BALANCE_LEADERS", "false");
    let mut nodes = cluster.serve_all();
    let admin = nodes[0].admin.clone();
    let prefer = |node: &str| {
        await_success(&["placement", "prefer", "--node", node, "--admin-addr", &admin]).stdout
    };
    let says = |shown: &str, why: &str| shown.contains(why) && !shown.contains("nothing to do");
    eventually("only the leader meets the preference", || {
        such_that(["1", "2", "3", "4"].map(prefer), |shown| {
            shown.iter().filter(|it| says(it, "raft.balance_leaders")).count() == 2
                && shown.iter().any(|it| it.contains("nothing to do"))
                && says(&shown[3], "no preferred node has a voter")
        })
    });
    drop(nodes.remove(2));
    eventually("the preferred node is missed", || {
        such_that(prefer("3"), |shown| says(shown, "away or draining"))
    });
}

#[cfg(feature = "server")]
#[test]
fn founders_without_a_shard_serve_and_the_command_sets_and_shows_the_preference() {
    use crate::kit::{await_success, http, run_with};
    let cluster = TestCluster::new(6).flags(&["--copies", "3", "--shards", "1"]);
    let cluster = cluster.zones(&["a", "a", "b", "b", "c", "c"]);
    let nodes = cluster.serve_all();
    nodes[5].await_reply("SET key 1", "+OK");
    let admin = &nodes[5].admin;
    let words = |more: &[&'static str]| [&["placement", "--admin-addr", admin], more].concat();
    await_success(&words(&["prefer", "--zone", "b"]));
    let shown = await_success(&words(&[])).stdout;
    assert!(shown.contains("in zone b") && shown.contains("[1, 3, 5], [2, 4, 6]"), "{shown}");
    assert!(await_success(&words(&["prefer", "--node", "3"])).stdout.contains("on node 3"));
    for (more, code, reason) in [
        (&["prefer", "--zone", "d"][..], 1, "no zone \"d\"; the zones are"),
        (&["prefer", "--node", "7"], 1, "node 7 is unknown"),
        (&["prefer"], 2, "needs one of"),
        (&["pause", "--none"], 2, "no other action"),
        (&["prefer", "--none", "--node", "1"], 2, "cannot be used with"),
    ] {
        let ended = run_with(&words(more));
        assert!(ended.code == Some(code) && ended.stderr.contains(reason), "{ended:?}");
    }
    for (body, code) in [(r#"{"zone":"a","node":1}"#, 400), (r#"{"zones":"a"}"#, 422)] {
        assert_eq!(http::post_json(admin, "/placement/prefer", body).unwrap().code, code);
    }
    assert!(!await_success(&words(&["prefer", "--none"])).stdout.contains("preferred"));
    await_success(&["status", "--admin-addr", admin]);
}

#[cfg(feature = "server")]
#[test]
fn six_founders_without_copies_keep_six_and_are_told_the_cost() {
    let cluster = TestCluster::new(6);
    let nodes = cluster.serve_all();
    nodes[0].process.await_log("each shard has 6 copies");
}
