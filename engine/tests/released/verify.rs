//! Replicas are not compared before the upgrade.

use super::{Kind, folder};
use crate::kit::{Node, run_with};

#[test]
fn a_refused_comparison_prints_its_reason_as_json() {
    let cluster = Kind::OneNode.unpack(&folder("631e5e29"));
    let node = Node::serve(cluster.path(), &[]);
    node.await_ready();
    let ended = run_with(&["verify", "-o", "json", "--admin-addr", &node.admin]);
    let view: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
    let reason = view["error"].as_str().unwrap_or_default();
    assert!(ended.code == Some(1) && reason.contains("upgrade finish"), "{ended:?}");
}
