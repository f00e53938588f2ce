//! An embedded engine without an admin port, as a member of a cluster of servers.
#![cfg(feature = "server")]

use crate::kit::{Node, TestCluster, await_success, eventually, run_with, such_that};
use flotilla::server::admin::cluster::Gathered;
use flotilla::server::admin::health::{HealthView, NodeReport};
use flotilla::server::admin::view::NodeView;
use flotilla::{Engine, NodeId};
use flotilla_engine::host::Host;

/// Waits until `server` gets the report from `member` that an admin server would have made.
fn await_same_report(server: &Node, member: &Engine) {
    eventually("the reports are equal", || {
        let body = server.get("/cluster/status").body;
        let all: Gathered<NodeReport> = serde_json::from_slice(&body).unwrap();
        let (status, own) = (member.status(), all.answers[0].body.health.clone().unwrap());
        let mut health = HealthView::from(&status.health);
        (health.open, health.copies, health.meta_group) = (true, 3, own.meta_group);
        let expected = NodeReport::new(NodeView::of(&status), Some(health));
        such_that((all, Box::new(expected)), |(all, it)| {
            all.answers.iter().any(|one| one.body == **it)
        })
    });
}

#[tokio::test]
async fn status_and_node_check_know_the_health_of_an_embedded_member() {
    let cluster = TestCluster::new(3).flags(&["--shards", "2"]);
    let processes = [1, 2].map(|id| cluster.spawn(id));
    let member = cluster.builder(3).shards(2).start().await.unwrap();
    let [first, second] = processes.map(Node::of);
    let check = ["node", "check", "2", "--admin-addr", &first.admin];
    await_success(&["status", "--wait", "5s", "--admin-addr", &first.admin]);
    await_success(&check);
    await_same_report(&first, &member);

    member.lanes().unwrap().set_disk_full(true);
    eventually("the full disk is known", || {
        let ended = run_with(&["status", "--output", "json", "--admin-addr", &first.admin]);
        let result: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
        such_that(result, |result| result["full_nodes"][0] == 3)
    });
    drop(second);
    eventually("a node is missed", || !member.status().connected.contains(&NodeId(2)));
    await_same_report(&first, &member);
    member.shutdown().await.unwrap();
}
