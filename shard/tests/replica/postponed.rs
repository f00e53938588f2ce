//! Postponed events: a lane delivers them to a replica later, because they have no effect yet.

use crate::common::{GROUP, Group, arrived};
use flotilla_shard::effects::{Effects, Event};
use flotilla_shard::raft::{AppendOutcome, Message, Ticket};
use flotilla_shard::*;
use std::time::Duration;

const HEARTBEAT: Duration = Duration::from_millis(50);

/// Starts a write. Returns the group, its leader's node, the ticket of the leader's journal write,
/// and the appends in flight.
fn writing() -> (Group, u64, u64, Vec<(NodeId, GroupMessage)>) {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.pass(Duration::from_secs(3));
    group.network_held = true;
    let _waiter = group.put(leader, "a", "1");
    let ticket = group.member(leader).journal.sync().expect("the entry is being written");
    let appends = group.network.drain(..).collect();
    (group, leader, ticket, appends)
}

/// Completes a follower's journal write, as its lane would. Returns the messages that the lane sent
/// on its behalf, or `None` if the event could not be postponed.
fn write(
    group: &mut Group,
    follower: NodeId,
    interrupts: bool,
) -> Option<Vec<(NodeId, OutboundMessage)>> {
    let now = group.now();
    let member = group.member(follower.0);
    let ticket = member.journal.sync().expect("the append is being written");
    let mut postponed = Postponed::new(GROUP);
    postponed.note(&member.replica);
    if interrupts {
        postponed.interrupt();
    }
    let (mut effects, persisted) =
        (Effects::default(), [Event::Raft(raft::Event::Persisted(Ticket(ticket)))]);
    let sent = postponed.postpone(now.time, &persisted, &mut effects).then_some(effects.outbound);

    // The replica must not repeat the acknowledgement that its lane has sent.
    let mut later = Effects::default();
    postponed.interrupt();
    postponed.deliver(&mut member.replica, &now, &mut later);
    member.replica.turn(&now, &mut later);
    assert!(sent.is_none() || later.outbound.is_empty(), "{:?}", later.outbound);
    sent
}

#[test]
fn a_lane_acknowledges_for_a_follower_unless_something_has_reached_it() {
    for interrupts in [false, true] {
        let (mut group, leader, _, appends) = writing();
        let (follower, append) = appends.into_iter().next().expect("both followers get it");
        group.event(follower.0, arrived(append));
        let sent = write(&mut group, follower, interrupts);
        assert_eq!(sent.is_none(), interrupts, "then the replica decides");
        let Some(sent) = sent else { continue };
        let [(to, OutboundMessage::Raft(message))] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(*to, NodeId(leader));
        assert!(matches!(
            message.message,
            Message::AppendReply { outcome: AppendOutcome::Accepted { .. }, .. }
        ));
    }
}

#[test]
fn a_leader_is_woken_by_the_acknowledgement_that_commits() {
    let (mut group, leader, ticket, appends) = writing();
    let mut replies = Vec::new();
    for (follower, append) in appends {
        group.event(follower.0, arrived(append));
        let ticket = group.member(follower.0).journal.sync().expect("an append");
        group.event(follower.0, Event::Raft(raft::Event::Persisted(Ticket(ticket))));
        replies.extend(group.network.drain(..).map(|(_, message)| [arrived(message)]));
    }
    let [first, second] = &replies[..] else { panic!("{} replies", replies.len()) };

    let now = group.now();
    let replica = &mut group.member(leader).replica;
    let (mut postponed, mut effects) = (Postponed::new(GROUP), Effects::default());
    postponed.note(replica);
    let own = [Event::Raft(raft::Event::Persisted(Ticket(ticket)))];
    assert!(postponed.postpone(now.time, &own, &mut effects), "one of three commits nothing");
    assert_eq!(postponed.due_at(HEARTBEAT), Some(now.time + HEARTBEAT));
    assert!(!postponed.postpone(now.time, first, &mut effects), "two of three commit");

    postponed.interrupt();
    postponed.deliver(replica, &now, &mut effects);
    let Event::Message(node, message) = &first[0] else { unreachable!("made above") };
    replica.handle(&now, Event::Message(*node, message.clone()), &mut effects);
    replica.turn(&now, &mut effects);
    assert_eq!(effects.observed.len(), 1, "the write is applied");
    assert_eq!(postponed.due_at(HEARTBEAT), None);

    postponed.note(replica);
    assert!(postponed.postpone(now.time, second, &mut effects), "the third changes nothing");
}
