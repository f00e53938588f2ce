//! Shards without keys that have lost their quorum in a split or merge.

use crate::kit::{TestCluster, await_three_copies, eventually_async, shut_down, such_that};
use flotilla::{GroupId, KeyRange, MemberState, NodeId, NodeOrder};
use flotilla_engine::host::Host;
use flotilla_shard::effects::Event;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{
    Descriptor, Epoch, Members, ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote, ShardReport,
};

fn keyless(group: u64, voters: &[u64]) -> ShardReport {
    let replica = |id: &u64| ReplicaDescriptor { node: NodeId(*id), replica: ReplicaId(*id) };
    let replicas: Vec<_> = voters.iter().map(replica).collect();
    let (group, members) = (GroupId(group), Members::of_voters(replicas.clone()));
    let descriptor = Descriptor { group, range: KeyRange::empty(), epoch: Epoch::FIRST, replicas };
    ShardReport { descriptor, members }
}

#[tokio::test]
async fn an_abandoned_shard_blocks_nothing_and_ends_when_its_node_is_given_up() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.start_all(|it| it).await;
    await_three_copies(&nodes).await;
    nodes[0].put("key", "value").await.unwrap();
    assert!(nodes[0].verify().await.unwrap().differences.is_empty());
    shut_down(nodes.pop()).await;
    // One shard had only its first replica, and the other has left one on a survivor.
    let abandoned = vec![keyless(50, &[3]), keyless(51, &[1, 3])];
    let news =
        ReplicaNews::Birth { meta: ShardMeta::new(abandoned[1].descriptor.clone()).encode() };
    let birth = ReplicaNote { group: GroupId(51), replica: ReplicaId(1), news };
    nodes[0].lanes().unwrap().tell(birth.group, Event::Note(NodeId(3), birth));
    let has_replica = || nodes[0].lanes().unwrap().present().iter().any(|it| it.0 == GroupId(51));
    eventually_async("the replica exists", async || has_replica()).await;
    nodes.iter().for_each(|it| Host::router(it).cluster().receive_shards(abandoned.clone()));
    let report = nodes[0].verify().await.unwrap();
    assert!(report.uncompared.iter().all(|it| it.shard < GroupId(50)), "{report:?}");
    assert_eq!(nodes[0].nodes().await.unwrap().nodes[2].replicas, 1);
    assert!(has_replica(), "node 3 may still return");

    let replace = NodeOrder::Replace { node: NodeId(3), accept_data_loss: false };
    eventually_async("node 3 is given up", async || nodes[0].order_node(replace).await).await;
    let fourth = cluster.start(4).await;
    eventually_async("node 4 has taken over", async || {
        such_that(nodes[0].nodes().await.unwrap().nodes, |all| {
            all[2].left_to_move == 0 && all[3].state == MemberState::Member
        })
    })
    .await;
    eventually_async("the shards have ended", async || {
        !has_replica() && nodes[1].shards().await.unwrap().len() == 1
    })
    .await;
    assert_eq!(fourth.get("key").await.unwrap().unwrap(), "value");
    shut_down(nodes.into_iter().chain([fourth])).await;
}
