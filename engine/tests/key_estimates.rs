//! A large collection is reported as one key, but a merge still knows its size.
#![cfg(feature = "server")]

use crate::kit::{ServedCluster, eventually, such_that};

#[test]
fn a_large_list_is_one_key_and_its_shard_remains_in_a_merge() {
    let cluster = ServedCluster::start(&[]);
    let (mut client, db) = (cluster.client(0), &cluster.nodes[0]);
    let upper = cluster.runtime.block_on(db.split("m")).unwrap();
    assert_eq!(client.ask("MSET a 1 b 2 c 3"), "+OK\r\n");
    let items = vec!["e".repeat(1100); 40].join(" ");
    assert_eq!(client.ask(&format!("RPUSH queue {items}")), ":40\r\n");
    let shards = || cluster.runtime.block_on(db.shards()).unwrap();
    eventually("the shards report their keys", || {
        let keys: Vec<_> = shards().iter().map(|shard| shard.keys_estimate).collect();
        such_that(keys, |keys| *keys == [Some(3), Some(1)])
    });
    let lower = shards()[0].id;
    assert_eq!(cluster.runtime.block_on(db.merge(lower, upper)).unwrap(), upper);
    cluster.stop();
}
