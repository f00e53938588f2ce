//! Tests from the nodes' RPC responses, as JSON, to the views that operators read.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::admin::cluster::Gathered;

/// The one-second measurement of an idle node in a cluster of three. Node 1 leads the shards 1 (up
/// to `m`) and 2.
fn idle(node: u64) -> Value {
    let shard = |group: u64, start: &str, end: &str| {
        json!({
            "group": group, "start": start, "end": end, "epoch": { "version": 1, "conf_version": 1 },
            "role": if node == 1 { "leader" } else { "follower" }, "leader": 1, "term": 3,
            "last_index": 900, "commit_index": 900, "applied_index": 900, "keys_estimate": 5,
        })
    };
    let placed = |group| json!({ "group": group, "nodes": [1, 2, 3] });
    let nodes = [1, 2, 3].map(|node| json!({ "node_id": node, "connected": true }));
    json!({
        "report": {
            "node_id": node, "cluster": "a", "shards": [shard(1, "6d", ""), shard(2, "", "6d")], "nodes": nodes,
            "placement": [placed(1), placed(2)], "health": { "open": true, "copies": 3 },
        },
        "led": [], "hot_keys": [], "clients": [], "commands": 0.0, "steps": {}, "snapshots": [], "events": [],
        "replicas_to_move": 0, "of_a_later_release": true,
    })
}

fn gathered<T: DeserializeOwned>(bodies: &[Value]) -> Gathered<T> {
    let answers = (1..).zip(bodies).map(|(node, body)| json!({ "node_id": node, "body": body }));
    let silent =
        (bodies.len() + 1..=3).map(|id| json!({ "node_id": id, "reason": "not connected" }));
    let (answers, silent): (Vec<_>, Vec<_>) = (answers.collect(), silent.collect());
    serde_json::from_value(json!({ "answers": answers, "silent": silent })).expect("it is valid")
}

fn found(change: impl FnOnce(&mut Vec<Value>)) -> (Overview, Vec<String>) {
    let mut nodes = vec![idle(1), idle(2), idle(3)];
    change(&mut nodes);
    let overview = Diagnosis::of(gathered(&nodes)).shown(SeesKeys(true));
    (overview.clone(), overview.findings)
}

#[test]
fn an_idle_cluster_has_no_findings_and_its_shards_are_in_key_order() {
    let (overview, findings) = found(|_| ());
    assert_eq!((&*overview.verdict.level, findings), ("healthy", Vec::new()));
    let shards = overview.shards.iter().map(|it| (it.shard, &*it.start, it.end.as_deref()));
    assert_eq!(shards.collect::<Vec<_>>(), [(2, "", Some("m")), (1, "m", None)]);
}

#[test]
fn the_steps_of_all_nodes_make_one_write_and_name_the_slow_one() {
    let (overview, findings) = found(|nodes| {
        nodes[0]["steps"] = json!({ "queue": [40, 0.04], "sync": [40, 3.2], "total": [10, 0.9] });
        nodes[0]["sync_ms"] = json!(80.0);
        nodes[1]["steps"] = json!({ "admission": [30, 0.06], "total": [30, 2.7] });
    });
    let ms: Vec<f64> = overview.waterfall.iter().map(|step| step.ms).collect();
    assert_eq!(ms, [2.0, 0.0, 1.0, 0.0, 80.0, 0.0, 0.0, 7.0]);
    assert_eq!(findings[0], "The disk of node 1 is slow: a sync takes 80 ms.");
    assert!(findings[1].starts_with("A write takes 90 ms, 80 of them in `sync`"), "{findings:?}");
}

/// A lagging node does not know how far the other replicas have advanced.
#[test]
fn a_node_that_is_behind_is_measured_against_its_leader() {
    let (_, findings) = found(|nodes| {
        nodes[0]["report"]["health"]["followers_behind"] = json!([{ "group": 1, "nodes": [3] }]);
        nodes[0]["snapshots"] =
            json!([{ "node_id": 1, "to": 3, "shard": 1, "sent_bytes": 1 << 20, "bytes": 4 << 20 }]);
        nodes[2]["report"]["shards"][0]["commit_index"] = json!(100);
        nodes[2]["report"]["shards"][0]["applied_index"] = json!(100);
    });
    let how = "it has got 1.0 MiB of about 4.0 MiB of snapshots";
    assert_eq!(findings, [format!("Node 3 is behind in 1 shards, by 800 entries; {how}.")]);
}

#[test]
fn a_deposed_leader_that_does_not_know_it_yet_is_not_believed() {
    let (overview, _) = found(|nodes| {
        let shard = &mut nodes[1]["report"]["shards"][0];
        (shard["term"], shard["role"], shard["leader"]) = (json!(4), json!("leader"), json!(2));
    });
    assert_eq!(overview.shards[1].leader, Some(2));
}

#[test]
fn who_may_only_watch_reads_no_key_also_in_findings() {
    let mut nodes = [idle(1), idle(2)];
    nodes[0]["hot_keys"] = json!([["token:secret", 1, 900.0]]);
    let text = json!(Diagnosis::of(gathered(&nodes)).shown(SeesKeys(false))).to_string();
    assert!(text.contains("is hot") && !text.contains("secret"), "{text}");
}

/// This happens in every rolling upgrade from a release that lacks the admin RPCs.
#[test]
fn a_leader_that_runs_is_not_missed_because_it_gives_no_figures() {
    let led_by_3 = |is_connected: bool| {
        let change = |nodes: &mut Vec<Value>| {
            nodes.pop();
            for report in nodes.iter_mut().map(|node| &mut node["report"]) {
                (report["shards"][0]["role"], report["shards"][0]["leader"]) =
                    (json!("follower"), json!(3));
                report["nodes"][2]["connected"] = json!(is_connected);
            }
        };
        found(change).1
    };
    assert!(matches!(&led_by_3(true)[..], [only] if only.starts_with("Node 3 is connected, but")));
    let findings = led_by_3(false);
    assert!(findings[0].starts_with("Shard 1 has no leader"), "{findings:?}");
    assert!(findings[1].starts_with("Node 3 does not answer (not connected)"), "{findings:?}");
}

#[test]
fn a_slow_request_gets_the_steps_that_its_leader_on_another_node_has_measured() {
    let request = |sequence: u64| {
        json!({
            "at_ms": sequence, "operation": "put", "key": "k", "name": [7, sequence], "outcome": "ok",
            "steps": { "admission": 1000, "leader": 200_000 },
        })
    };
    let entry = json!({ "requests": [request(2), request(1)], "writes": [] });
    let leader = json!({ "requests": [], "writes": [[[7, 1], { "sync": 190_000 }]] });
    let slow = SlowView::of(gathered(&[entry, leader]), SeesKeys(false));
    let steps =
        |at: usize| slow.requests[at].steps.iter().map(|it| (&*it.step, it.ms)).collect::<Vec<_>>();
    assert_eq!(steps(0), [("admission", 1.0), ("sync", 190.0), ("reply", 10.0)]);
    assert_eq!(steps(1), [("admission", 1.0), ("leader", 200.0)]);
    assert!(slow.requests[0].key.starts_with('#') && slow.requests[0].ms == 201.0);
}

#[test]
fn the_elections_after_a_failure_do_not_push_it_out_of_the_overview() {
    let (overview, _) = found(|nodes| {
        let event = |at: u64| json!({ "at_ms": at, "kind": "leader", "shard": at, "text": "" });
        nodes[0]["events"] = json!([{ "at_ms": 1, "kind": "node", "text": "has lost" }]);
        nodes[1]["events"] = (2..500).map(event).collect();
    });
    let times: Vec<u64> = overview.events.iter().map(|event| event.at_ms).collect();
    assert_eq!(times, [1].into_iter().chain(465..500).collect::<Vec<_>>());
}

#[test]
fn a_node_that_was_drained_and_stopped_does_not_run() {
    let (overview, _) = found(|nodes| {
        nodes.pop();
        for report in nodes.iter_mut().map(|node| &mut node["report"]) {
            report["nodes"][2] = json!({ "node_id": 3, "connected": false, "state": "draining" });
            (0..2).for_each(|shard| report["placement"][shard]["nodes"] = json!([1, 2]));
        }
    });
    assert!(overview.runs(2) && !overview.runs(3));
}

#[test]
fn the_shares_of_keys_add_up_and_retries_at_a_shard_without_a_leader_are_no_load() {
    let (overview, _) = found(|nodes| {
        nodes[0]["hot_keys"] = json!([["a", 2, 30.0], ["b", 2, 10.0], ["x", 1, 500.0]]);
        for shard in nodes.iter_mut().map(|node| &mut node["report"]["shards"][0]) {
            (shard["role"], shard["leader"]) = (json!("candidate"), json!(null));
        }
    });
    let shares: Vec<_> = overview.hot_keys.iter().map(|hot| (&*hot.key, hot.share)).collect();
    assert_eq!(shares, [("a", 0.75), ("b", 0.25)]);
}

#[test]
fn refused_commands_of_all_nodes_are_one_finding() {
    let (_, findings) = found(|nodes| {
        nodes[0]["refused"] = json!({ "busy": 30.0, "try_again": 40.0 });
        nodes[1]["refused"] = json!({ "busy": 30.0 });
    });
    assert!(
        matches!(&findings[..], [only] if only.contains("100 a second, mostly with `BUSY`")),
        "{findings:?}"
    );
}

#[test]
fn a_shard_whose_replicas_are_all_away_keeps_its_place() {
    let (overview, findings) = found(|nodes| {
        nodes.pop();
        for node in nodes {
            node["report"]["nodes"][2]["connected"] = json!(false);
            node["unreached"] = json!([{ "shard": 7, "start": "61", "end": "6d", "nodes": [3] }]);
        }
    });
    assert_eq!(overview.shards.iter().map(|it| it.shard).collect::<Vec<_>>(), [2, 7, 1]);
    assert!(findings[0].starts_with("Shard 7 has no majority: start node 3."), "{findings:?}");
}
