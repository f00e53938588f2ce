//! The golden bytes of the RPC requests and responses of a forced recovery.

use super::SetAsideOutcome;
use super::wire::{NodeInventory, RecoveryRequest};
use crate::cluster::rpc::Topic;
use crate::metadata::group_list::GroupList;
use crate::transport::golden::{NUMBER, node_list, replica, shard_report};
use flotilla_shard::forced_recovery::{Condition, ForcedReconfiguration, Survivor};
use flotilla_shard::raft::{Index, Position, Term};
use flotilla_shard::{GroupId, NodeId, ReplicaId, ReplicaNews, ReplicaNote};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::{self, Samples};

fn questions() -> Samples<RecoveryRequest> {
    let inventory = |prepares, with_handovers| RecoveryRequest::Inventory {
        lost: [NodeId(1), NodeId(2)].into(),
        prepares,
        with_handovers,
    };
    let (mut groups, shard) = (GroupList::default(), shard_report().descriptor);
    groups.end(GroupId(3));
    groups.next = 12;
    let order = ForcedReconfiguration {
        voter: replica(3),
        last: Position::new(5, 2),
        format: 10,
        learners: vec![replica(6)],
        term: Term(9),
        conf_version: 4,
        next_replica: ReplicaId(8),
        version: 7,
    };
    let news = ReplicaNews::Birth { meta: "meta".into() };
    let birth = ReplicaNote { group: GroupId(1), replica: ReplicaId(7), news };
    let samples = Samples::of([
        ("look", inventory(false, false)),
        ("look.preparing", inventory(true, false)),
        ("look.with_handovers", inventory(true, true)),
        ("learn", RecoveryRequest::Learn { groups, shards: vec![shard.clone()] }),
        ("set_aside", RecoveryRequest::SetAside { group: GroupId(11), keys: vec![shard.range] }),
        ("resume_handovers", RecoveryRequest::ResumeHandovers { token: NUMBER }),
        ("go_on", RecoveryRequest::GoOn { token: NUMBER, orders: vec![(GroupId(11), order)] }),
        ("begin", RecoveryRequest::Begin { token: NUMBER, notes: vec![birth] }),
        ("withdraw", RecoveryRequest::Withdraw { token: NUMBER }),
    ]);
    every_variant!(
        samples,
        RecoveryRequest,
        [Inventory, GoOn, Begin, Withdraw, Learn, SetAside, ResumeHandovers]
    )
}

fn inventories() -> Samples<NodeInventory> {
    let survivor = Survivor {
        node: NodeId(1),
        before_giving: None,
        replica: ReplicaId(2),
        descriptor: shard_report().descriptor,
        format: 17,
        members: shard_report().members,
        conf_version: 3,
        term: Term(8),
        base: Position::new(10, 4),
        runs: vec![Position::new(11, 5)],
        last: Position::new(14, 7),
        commit: Index(13),
        version: 15,
        condition: Condition::LacksRows,
        leads: false,
        leaderless_ms: 16,
        complete_until_ms: 18,
    };
    let inventory = |nodes| NodeInventory {
        token: NUMBER,
        nodes,
        stored: 20,
        risen: 19,
        connected: vec![NodeId(21), NodeId(22)],
        silent_ms: 23,
        reports: vec![shard_report()],
        survivors: vec![survivor.clone()],
        next_group: None,
    };
    let giver = Survivor { before_giving: Some(shard_report().descriptor), ..survivor.clone() };
    let survivors = vec![survivor.clone(), giver];
    Samples::of([
        ("with_nodes", inventory(Some(node_list()))),
        ("without_nodes", inventory(None)),
        ("with_handovers", NodeInventory { survivors, next_group: Some(24), ..inventory(None) }),
    ])
}

fn aside_outcomes() -> Samples<SetAsideOutcome> {
    let samples = Samples::of([
        ("empty", SetAsideOutcome::Empty),
        ("written", SetAsideOutcome::Written("file".to_owned())),
        ("damaged", SetAsideOutcome::Damaged),
        ("failed", SetAsideOutcome::Failed("reason".to_owned())),
    ]);
    every_variant!(samples, SetAsideOutcome, [Empty, Written, Damaged, Failed])
}

#[test]
fn questions_and_answers_keep_their_bytes() {
    assert!(
        questions().values().all(|request| Topic::unframe(request.encode()).0 == Topic::Recovery)
    );
    golden::check(
        flotilla_testkit::REPOSITORY,
        "router/src/cluster/forced_recovery/golden.txt",
        |file| {
            file.codec("question", questions(), RecoveryRequest::encode, RecoveryRequest::decode)
                .tag_at(0);
            file.codec("look", inventories(), NodeInventory::encode, NodeInventory::decode);
            file.codec("aside", aside_outcomes(), SetAsideOutcome::encode, SetAsideOutcome::decode)
                .tag_at(0);
        },
    );
}
