//! Replicas that lag behind, as reported by leaders and followers.

use crate::common::{Group, put};
use crate::replica::snapshots::{FIRST, checkpoint_all};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

fn lag(group: &mut Group, n: u64) -> ShardLag {
    let now = group.now().time;
    let replica = &group.member(n).replica;
    replica.status().lag(now, replica.descriptor())
}

#[test]
fn a_replica_that_was_disconnected_lags_until_it_has_applied_all_committed_entries() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let (away, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    group.pass(Duration::from_secs(3));
    for n in 1..=3 {
        let lag = lag(&mut group, n);
        assert_eq!((lag.entries, lag.nodes_behind, lag.leaderless_for), (0, vec![], None));
    }

    group.cut = vec![NodeId(away)];
    for n in 0..50 {
        let written = group.answer(leader, Operation::Write(put(&format!("k{n}"), "v")));
        assert!(written.is_ok());
    }
    group.pass(Duration::from_secs(3));
    assert_eq!(lag(&mut group, leader).nodes_behind, [NodeId(away)]);
    assert_eq!(lag(&mut group, other).nodes_behind, [], "only the leader knows");
    let alone = lag(&mut group, away);
    assert!(alone.leaderless_for.is_some_and(|time| time > Duration::from_secs(1)), "{alone:?}");

    // The replica reconnects to the leader, but cannot apply anything until a snapshot has arrived.
    group.orders_held = true;
    group.event(away, Event::RowsLost { generation: FIRST });
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    let back = lag(&mut group, away);
    assert!(back.entries >= 50, "{back:?}");
    assert_eq!(back.leaderless_for, None);

    group.orders_held = false;
    checkpoint_all(&mut group);
    group.pass(Duration::from_secs(3));
    assert_eq!(lag(&mut group, away).entries, 0);
    assert_eq!(lag(&mut group, leader).nodes_behind, []);
}
