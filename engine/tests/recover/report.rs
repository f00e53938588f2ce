//! What `flotilla recover --lost` prints.

use crate::kit::{TestCluster, eventually, run_with, such_that};
use serde_json::Value;

#[test]
fn shards_that_keep_their_majority_are_counted_and_not_listed() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    nodes.pop();
    nodes[0].await_disconnected(&[3]);
    let words = ["recover", "--lost", "3", "--admin-addr", &nodes[0].admin];
    let shown = eventually("all shards serve on", || {
        such_that(run_with(&words).stdout, |text| text.contains("All shards serve on"))
    });
    assert_eq!(shown.lines().count(), 1, "{shown}");
    let json = run_with(&[&words[..], &["-o", "json"]].concat()).stdout;
    assert!(serde_json::from_str::<Value>(&json).unwrap()["shards"].as_array().unwrap().len() >= 4);
}
