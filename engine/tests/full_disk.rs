//! Nodes with full disks: leadership, and which requests are served.

use crate::kit::{DEADLINE, builder_in, start_engine};
use crate::kit::{TestCluster, eventually_async, shut_down, start_together, such_that};
use bytes::Bytes;
use flotilla::{Engine, Error, GroupId, KeyRange};
use flotilla_engine::host::Host;
use flotilla_shard::{
    Answer, Consistency, Handover, HandoverOutcome, HandoverRole, HandoverStep, Operation, Origin,
    Reply, Request, Write, WriteOutcome,
};
use std::time::Instant;

const SHARDS: u8 = 8;

/// More than any disk has: a node that must keep this much free is full from its start.
const RESERVE_OF_A_FULL_DISK: u64 = 1 << 60;

const RESERVE: u64 = 1 << 20;

/// Starts one node for each reserve.
async fn start(cluster: &TestCluster, reserves: [u64; 3]) -> Vec<Engine> {
    let builders = (1..).zip(reserves).map(|(id, reserve)| {
        let node = cluster.builder(id).shards(u32::from(SHARDS));
        node.segment_bytes(12 << 20).disk_reserve_bytes(reserve)
    });
    start_together(builders).await
}

/// Waits until a node knows leaders of all shards, and `is_wanted` holds for each.
async fn wait_for_leaders(db: &Engine, is_wanted: impl Fn(u64) -> bool) {
    eventually_async("all shards have the wanted leaders", async || {
        such_that(db.status().shards, |shards| {
            shards.len() == usize::from(SHARDS)
                && shards.iter().all(|shard| shard.leader.is_some_and(|node| is_wanted(node.0)))
        })
    })
    .await;
}

/// A key in each shard.
fn keys() -> impl Iterator<Item = [u8; 2]> {
    (0..SHARDS).map(|shard| [shard * (255 / SHARDS + 1), 7])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_full_leaves_leadership_to_those_with_space() {
    let cluster = TestCluster::new(3);
    let nodes = start(&cluster, [RESERVE_OF_A_FULL_DISK, RESERVE, RESERVE]).await;
    for node in &nodes {
        wait_for_leaders(node, |leader| leader != 1).await;
    }
    for round in 0..20u8 {
        for (number, node) in nodes.iter().enumerate() {
            for key in keys() {
                let value = Bytes::from(vec![round, number as u8]);
                node.put(key, value.clone()).await.unwrap();
                assert_eq!(nodes[2 - number].get(key).await, Ok(Some(value)));
            }
        }
    }
    // The full node has all of the data too, but takes no leadership back.
    wait_for_leaders(&nodes[0], |leader| leader != 1).await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_disks_are_all_full_lead_and_refuse_only_what_needs_room() {
    let cluster = TestCluster::new(3);
    let nodes = start(&cluster, [RESERVE; 3]).await;
    for key in keys() {
        nodes[0].put(key, "before").await.unwrap();
    }
    shut_down(nodes).await;

    let nodes = start(&cluster, [RESERVE_OF_A_FULL_DISK; 3]).await;
    for node in &nodes {
        wait_for_leaders(node, |_| true).await;
        for key in keys() {
            assert_eq!(node.put(key, "new").await, Err(Error::DiskFull));
        }
    }
    for key in keys() {
        assert_eq!(nodes[1].get(key).await, Ok(Some(Bytes::from("before"))));
        nodes[2].delete(key).await.unwrap();
        assert_eq!(nodes[0].get(key).await, Ok(None));
    }
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_deletes_while_a_snapshot_holds_their_space() {
    let directory = tempfile::tempdir().unwrap();
    let db = start_engine(builder_in(&directory).disk_reserve_bytes(RESERVE)).await;
    let lanes = db.lanes().unwrap();
    lanes.set_disk_shared(true);
    db.put("key", "value").await.unwrap();
    lanes.set_disk_full(true);
    assert_eq!(db.delete("key").await.err(), Some(Error::DiskFull));
    assert_eq!(db.get("key").await, Ok(Some(Bytes::from("value"))));
    assert!(db.status().health.is_disk_shared);
    lanes.set_disk_shared(false);
    db.delete("key").await.unwrap();
    db.shutdown().await.unwrap();
}

/// Makes the source shard of a handover give up `keys`, as the destination shard's leader does
/// while it has free space.
async fn give(db: &Engine, handover: Handover, keys: KeyRange) {
    let ((sender, answer), now) = (tokio::sync::oneshot::channel(), Instant::now());
    db.lanes().unwrap().submit(Request {
        group: handover.giver.group,
        epoch: handover.giver.epoch,
        operation: Operation::Write(Write::Handover(Box::new(HandoverStep::Give(handover, keys)))),
        consistency: Consistency::Linearizable,
        origin: Origin::default(),
        deadline: now + DEADLINE,
        entered: now,
        sent: now,
        permit: db.router().budget().carry_on(None, 0),
        reply: Reply::Oneshot(sender),
    });
    let done = Answer::Written(WriteOutcome::Handover(HandoverOutcome::Done));
    assert_eq!(answer.await.unwrap(), Ok(done));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_that_runs_out_of_room_ends_and_leaves_each_key_in_a_shard() {
    let directory = tempfile::tempdir().unwrap();
    let db = start_engine(builder_in(&directory).split_at(["m"])).await;
    let (taker, giver, keys) = (GroupId(1), GroupId(2), ["a", "n", "x"]);
    for key in keys {
        db.put(key, key).await.unwrap();
    }
    db.lanes().unwrap().set_disk_scarce(true);
    let deadline = || Instant::now() + DEADLINE;
    let begin = async {
        let handover = eventually_async("the taker expects the keys", async || {
            match db.router().shard_state(taker, deadline()).await.ok()?.role {
                HandoverRole::Taking(handover) => Some(*handover),
                _ => None,
            }
        });
        give(&db, handover.await, KeyRange::new("m", Some("p".into()))).await;
    };
    let (merged, ()) = tokio::join!(db.router().merge(giver, taker, deadline()), begin);
    let refusal = merged.unwrap_err().to_string();
    assert!(refusal.contains("room"), "{refusal}");
    for key in keys {
        assert_eq!(db.get(key).await, Ok(Some(Bytes::from(key))));
        db.put(key, "later").await.unwrap();
    }

    db.lanes().unwrap().set_disk_scarce(false);
    db.router().merge(giver, taker, deadline()).await.unwrap();
    for key in keys {
        assert_eq!(db.get(key).await, Ok(Some(Bytes::from("later"))));
    }
    db.shutdown().await.unwrap();
}
