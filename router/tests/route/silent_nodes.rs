//! Requests from a node that has no replica of their shard, while another node is unresponsive but
//! its connection stays open.

use crate::route::world::{Fault, World, get, late, put, value};
use bytes::Bytes;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::{
    Consistency, GroupId, Members, NodeId, OutboundMessage, Refusal, Reply, ShardReport,
};

const SHARD: GroupId = GroupId(1);

/// One shard with a row, on the nodes 1 and 2. Node 3 has no replica.
fn world() -> World {
    let world = World::new(&[]);
    let mut shared = world.shared.lock();
    shared.rows.insert(Bytes::from("a"), Bytes::from("1"));
    shared.descriptors[0].replicas.retain(|replica| replica.node != NodeId(3));
    shared.descriptors[0].epoch.conf_version += 1;
    let descriptors = shared.descriptors.clone();
    drop(shared);
    world.router(3).learn(descriptors);
    world
}

/// Makes `node` the leader, and delivers its report to node 3.
fn elect(world: &World, node: u64) {
    world.shared.lock().leaders.insert(SHARD, NodeId(node));
    let descriptor = world.shared.lock().descriptors[0].clone();
    let members = Members::of_voters(descriptor.replicas.clone());
    let report = PeerMessage::Shards(vec![ShardReport { descriptor, members }]);
    world.nodes[2].sink.receive(NodeId(node), vec![report]);
}

#[tokio::test]
async fn requests_leave_a_silent_leader_when_its_successor_reports() {
    let world = world();
    let reads = [Consistency::Linearizable, Consistency::Local].map(|it| (get("a"), it));
    for (operation, consistency) in
        reads.into_iter().chain([(put("b", "2"), Consistency::Linearizable)])
    {
        elect(&world, 1);
        world.fault(1, Fault::Hold);
        let pending = world.router(3).start_read(operation, consistency, late());
        assert_eq!(world.targets().last(), Some(&1));
        elect(&world, 2);
        assert!(pending.await.is_ok());
        assert_eq!(world.targets().last(), Some(&2));
    }
    world.commit_held();
    assert_eq!(world.effects_of("2"), 1);
}

/// An unresponsive follower causes no election, so nothing would end a request that was sent to
/// that follower.
#[tokio::test]
async fn requests_go_to_the_reported_leader_and_not_to_a_follower() {
    for consistency in [Consistency::Linearizable, Consistency::Local] {
        let world = world();
        elect(&world, 2);
        assert_eq!(world.router(3).start_read(get("a"), consistency, late()).await, Ok(value("1")));
        assert_eq!(world.targets(), [2]);
    }
}

/// The successor reports only once. A request that followed the older hint would wait for its deadline.
#[tokio::test]
async fn a_late_hint_does_not_replace_the_report_of_the_new_leader() {
    let world = world();
    world.fault(1, Fault::Hold);
    let pending = world.router(3).start(get("a"), late());
    elect(&world, 1);
    let Reply::Peer { id, .. } = world.shared.lock().held.remove(0).reply else { panic!() };
    let result = Err(Refusal::NotLeader { leader: Some(NodeId(2)) });
    world.nodes[0].outbox.send(NodeId(3), vec![OutboundMessage::Reply { id, result }]);
    assert_eq!(pending.await, Ok(value("1")));
    assert_eq!(world.targets(), [1, 1]);
}
