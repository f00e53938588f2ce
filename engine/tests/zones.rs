//! Zones and absent nodes: all commands, the JSON output and the metrics agree.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::kit::{Ended, Node, TestCluster, eventually, run_with, such_that};

/// A cluster with three copies of six shards, and a founder in each of `zones`. Its planner runs
/// five times a second.
pub fn cluster_in(zones: &[&str]) -> TestCluster {
    let cluster = TestCluster::new(zones.len() as u64).flags(&["--shards", "6", "--copies", "3"]);
    cluster.zones(zones).variable("FLOTILLA_PLACEMENT__LOAD_PERIOD", "1s").short_waits()
}

fn ask(node: &Node, command: &str) -> Ended {
    run_with(&command.split(' ').chain(["--admin-addr", &node.admin]).collect::<Vec<_>>())
}

fn ask_json(node: &Node, command: &str) -> Value {
    serde_json::from_str(&ask(node, &format!("{command} -o json")).stdout).unwrap()
}

/// Repeats `command` until its output has `words`.
#[track_caller]
fn await_output(node: &Node, command: &str, words: &str) -> Ended {
    eventually(&format!("`{command}` says {words:?}"), || {
        such_that(ask(node, command), |ended| ended.stdout.contains(words))
    })
}

/// Waits until the six shards have three voters each, and the plan is empty.
pub fn await_rest(node: &Node) {
    eventually("placement is at rest", || {
        let state = (node.get("/nodes").json(), node.get("/placement").json());
        such_that(state, |(list, plan)| {
            let nodes = list["nodes"].as_array().into_iter().flatten();
            nodes.filter_map(|node| node["replicas"].as_u64()).sum::<u64>() == 18
                && plan["steps"] == json!([])
                && plan["waits_for"].is_null()
        })
    });
}

pub fn kill(nodes: impl IntoIterator<Item = Node>) {
    nodes.into_iter().for_each(|node| drop(node.process.end_by(Signal::KILL)));
}

/// The lines of an output that are not part of a table, without the verdict.
fn findings(ended: &Ended) -> Vec<&str> {
    ended.stdout.lines().skip(1).filter(|line| line.starts_with(char::is_alphabetic)).collect()
}

#[test]
fn zones_are_shown_everywhere_and_a_lost_one_is_one_finding() {
    let cluster = cluster_in(&["north", "north", "west", "south", "south"]);
    let mut nodes = cluster.serve_all();
    await_rest(&nodes[0]);
    let status = await_output(
        &nodes[0],
        "status",
        "Healthy: survives the loss of 1 node, or of any one zone\n",
    );
    for ended in [status, ask(&nodes[0], "node list"), ask(&nodes[0], "top")] {
        assert_eq!(ended.stdout.matches(" south ").count(), 2, "{ended:?}");
    }
    assert_eq!(ask_json(&nodes[0], "node list")["nodes"][2]["zone"], "west");
    nodes[0].await_body("/metrics", "\nflotilla_zone_info{zone=\"north\"} 1\n");
    nodes[0].await_body("/metrics", "\nflotilla_zone_loss_survived{zone=\"south\"} 1\n");

    kill(nodes.drain(3..));
    let verdict = "Degraded: serves, but does not survive the loss of any node; zone south is down; not reached: node 4, 5";
    let finding = "Zone south is down: no answer from node 4, 5 (";
    eventually("the zone is the only finding", || {
        such_that(ask(&nodes[0], "status"), |status| {
            status.stdout.starts_with(verdict)
                && matches!(findings(status)[..], [only] if only.starts_with(finding))
        })
    });
    let explained = await_output(&nodes[0], "explain", finding).stdout;
    assert!(!explained.contains("Node 4") && !explained.contains("Node 5"), "{explained}");
    let south = json!({ "name": "south", "nodes": [4, 5], "is_down": true, "survives_loss": true });
    eventually("the JSON says so", || {
        such_that(ask_json(&nodes[0], "status"), |it| it["zones"][1] == south)
    });
    nodes[0].await_body("/metrics", "\nflotilla_zone_up{zone=\"south\"} 0\n");
    nodes[0].await_body("/metrics", "\nflotilla_zone_loss_survived{zone=\"west\"} 0\n");
}

#[test]
fn two_zones_are_healthy_and_the_verdict_names_the_one_that_is_needed() {
    let cluster = cluster_in(&["north", "north", "south"]);
    let nodes = cluster.serve_all();
    let status = await_output(
        &nodes[0],
        "status --wait 60s",
        "Healthy: survives the loss of 1 node, but not of zone north\n",
    );
    assert_eq!(status.code, Some(0), "{status:?}");
    assert!(status.stdout.contains("let a node join with a third `placement.zone`"), "{status:?}");
    assert_eq!(ask_json(&nodes[0], "status")["survives_zone_loss"], false);
    nodes[2].await_body("/metrics", "\nflotilla_zone_loss_survived{zone=\"north\"} 0\n");
}

#[test]
#[ignore = "slow"]
fn a_node_whose_replicas_were_rebuilt_elsewhere_is_no_problem_for_any_command() {
    let cluster = cluster_in(&[""; 5]).variable("FLOTILLA_PLACEMENT__REPLACE_AFTER", "5s");
    let mut nodes = cluster.serve_all();
    await_rest(&nodes[0]);
    kill(nodes.pop());
    let verdict = "Healthy: survives the loss of 1 node; away, and without replicas: node 5\n";
    let status = await_output(&nodes[0], "status", verdict);
    assert!(
        matches!(findings(&status)[..], [only] if only.ends_with("`flotilla node remove 5`.")),
        "{status:?}"
    );
    await_output(&nodes[0], "node list", "`flotilla node remove 5`");

    // Restarted nodes have not seen node 5 go down, but a rolling restart must still succeed.
    for id in 1..=4 {
        nodes.remove(0).process.end_by(Signal::TERM);
        nodes.push(cluster.serve(id));
        let waited = ask(&nodes[3], "status --wait 100s");
        assert_eq!(waited.code, Some(0), "{waited:?}");
    }
    await_output(&nodes[0], "node check 2", "node 2 may be stopped");
    await_output(&nodes[0], "node remove 5", "node 5 is removed");
    await_output(&nodes[0], "status", "Healthy: survives the loss of 1 node\n");
}

#[test]
fn dead_nodes_lead_nothing_and_each_is_one_finding() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    eventually("the other nodes lead shards", || {
        such_that(ask_json(&nodes[0], "node list"), |list| {
            list["nodes"][1]["leaders"] != 0 && list["nodes"][2]["leaders"] != 0
        })
    });
    kill(nodes.drain(1..));
    nodes[0].await_disconnected(&[2, 3]);
    let list = ask_json(&nodes[0], "node list");
    assert_eq!([&list["nodes"][1]["leaders"], &list["nodes"][2]["leaders"]], [0, 0], "{list}");
    let status = ask(&nodes[0], "status");
    assert_eq!(findings(&status).len(), 2, "{status:?}");
    assert!(!status.stdout.contains("zone"), "{status:?}");
    await_output(&nodes[0], "explain", "4 shards have no majority: start node 2, 3.");
}

/// The replica of the node list has to move too, but does not count as a shard.
#[test]
fn what_is_left_to_move_agrees_with_the_replicas_that_are_listed() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    // Nodes can change only after the first format upgrade, which needs every founder.
    await_output(&nodes[0], "placement prefer --none", "Shards split");
    kill(nodes.pop());
    await_output(&nodes[0], "node replace 3 --no-wait", "node 3 is given up");
    let list = ask(&nodes[0], "node list");
    assert!(
        list.stdout.contains("4 replicas and the list of nodes; no node is free for 5 groups"),
        "{list:?}"
    );
    let refused = ask(&nodes[0], "node remove 3");
    assert!(refused.stderr.contains("node 3 still holds 4 replicas"), "{refused:?}");
    await_output(&nodes[0], "status", "`flotilla node list` says what they wait for");
}

#[test]
fn node_check_says_when_only_the_list_of_nodes_needs_a_node() {
    let cluster = TestCluster::new(3).flags(&["--copies", "1"]);
    let mut nodes = cluster.serve_all();
    let holder = eventually("the shard has one copy", || {
        let shards = nodes[0].get("/shards").json();
        let voters = shards["shards"][0]["voters"].as_array().cloned().unwrap_or_default();
        such_that(voters, |voters| voters.len() == 1)
    });
    let holder = nodes.remove(holder[0].as_u64().unwrap() as usize - 1);
    let other = nodes[0].get("/status").json()["node_id"].as_u64().unwrap();
    let check = format!("node check {other}");
    assert!(!await_output(&holder, &check, "may be stopped").stdout.contains("But the list"));
    kill(nodes.pop());
    await_output(&holder, &check, "But the list of nodes has no majority without it");
}
