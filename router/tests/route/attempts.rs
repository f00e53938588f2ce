//! The attempts for one request, and its result.

use crate::route::world::{BUDGET_BYTES, Fault, World, get, late, put, soon, value};
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::calls::{DEFERRED, DEFERRED_FOR_REPLY};
use flotilla_shard::{
    Answer, BatchChange, CutStep, Epoch, GroupId, KeyRange, NodeId, Operation, Part, Refusal,
    Reply, Write, WriteOutcome,
};
use flotilla_testkit::eventually_async;
use std::time::{Duration, Instant};

const IN_DOUBT: RouteError = RouteError::Timeout { maybe_committed: true };

fn written() -> Answer {
    Answer::Written(WriteOutcome::Put { version: 1, written: true, previous: None })
}

#[tokio::test]
async fn the_leader_here_and_the_leader_elsewhere() {
    let world = World::new(&["m"]);
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Ok(written()));
    assert_eq!(world.router(1).start(put("z", "2"), late()).await, Ok(written()));
    assert_eq!(world.router(3).start(get("a"), late()).await, Ok(value("1")));
    assert_eq!(world.router(2).start(get("z"), late()).await, Ok(value("2")));
    assert_eq!(world.targets(), [1, 2, 1, 2]);
    assert_eq!(world.nodes[0].metric("flotilla_router_forwarded_total"), 1.0);
    assert_eq!(world.nodes[0].metric("flotilla_router_served_forwards_total"), 1.0);
    assert!(world.nodes.iter().all(|node| node.budget.used_bytes() == 0));
}

#[tokio::test]
async fn the_first_attempt_is_made_by_the_call_in_order() {
    let world = World::new(&["m"]);
    let router = world.router(1);
    let one = router.start(put("a", "1"), late());
    let more = router.start_all(vec![put("z", "2"), put("b", "3"), put("c", "4")], late());
    let seen: Vec<Operation> =
        world.shared.lock().seen.iter().map(|seen| seen.operation.clone()).collect();
    // Node 1 leads the first shard. Its requests are sent in order, then those for node 2.
    assert_eq!(seen, [put("a", "1"), put("b", "3"), put("c", "4"), put("z", "2")]);
    assert_eq!(one.await, Ok(written()));
    for pending in more {
        assert_eq!(pending.await, Ok(written()));
    }
}

#[tokio::test]
async fn a_hint_is_followed_at_once() {
    let world = World::new(&[]);
    world.fault(1, Fault::Refuse(Refusal::NotLeader { leader: Some(NodeId(3)) }));
    world.fault(3, Fault::Refuse(Refusal::NotLeader { leader: Some(NodeId(1)) }));
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Ok(written()));
    assert_eq!(world.targets(), [1, 3, 1]);
}

#[tokio::test]
async fn without_a_leader_nothing_is_proposed_until_the_deadline() {
    let world = World::new(&[]);
    world.shared.lock().leaders.clear();
    let started = Instant::now();
    let error = world.router(1).start(put("a", "1"), soon()).await.unwrap_err();
    assert_eq!(error, RouteError::NoLeader { group: Some(GroupId(1)) });
    assert!(error.is_retryable() && !error.maybe_committed());
    assert!(started.elapsed() >= Duration::from_millis(100));
    assert!(world.shared.lock().rows.is_empty());
    assert_eq!(world.nodes[0].budget.used_bytes(), 0);
}

#[tokio::test]
async fn a_request_waits_for_a_leader() {
    let world = World::new(&[]);
    world.shared.lock().leaders.clear();
    let pending = tokio::spawn(world.router(1).start(put("a", "1"), late()));
    tokio::task::yield_now().await;
    world.shared.lock().leaders.insert(GroupId(1), NodeId(2));
    assert_eq!(pending.await.unwrap(), Ok(written()));
}

#[tokio::test]
async fn what_was_certainly_not_proposed_is_tried_again() {
    let world = World::new(&[]);
    for refusal in [
        Refusal::NotLeader { leader: None },
        Refusal::GroupNotFound,
        Refusal::Suspect,
        Refusal::EpochMismatch { descriptors: Vec::new() },
        Refusal::Timeout { maybe_committed: false },
    ] {
        world.fault(1, Fault::Refuse(refusal));
    }
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Ok(written()));
    let seen = world.shared.lock().seen.clone();
    let first = seen[0].origin;
    assert!(seen.iter().all(|seen| seen.origin == first), "all attempts are one write");
    assert!(world.nodes[0].metric("flotilla_router_retries_total") >= 5.0);
}

#[tokio::test]
async fn a_read_that_was_lost_is_tried_again() {
    let world = World::new(&[]);
    world.shared.lock().rows.insert(Bytes::from("a"), Bytes::from("1"));
    world.fault(1, Fault::Drop);
    world.fault(1, Fault::Refuse(Refusal::Timeout { maybe_committed: true }));
    assert_eq!(world.router(1).start(get("a"), late()).await, Ok(value("1")));
}

#[tokio::test]
async fn a_lost_connection_moves_reads_and_writes() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    world.fault(1, Fault::Hold);
    let router = world.router(2);
    let write = router.start(put("a", "1"), late());
    let read = router.start(get("a"), late());
    assert_eq!(world.nodes[1].metric("flotilla_router_forwards_pending"), 2.0);
    world.shared.lock().leaders.insert(GroupId(1), NodeId(3));
    world.network.cut(NodeId(1), NodeId(2));
    assert_eq!(read.await, Ok(Answer::Value(None)));
    assert_eq!(write.await, Ok(written()));
    assert_eq!(world.targets(), [1, 1, 3, 3]);
    assert_eq!(world.nodes[1].metric("flotilla_router_forwards_pending"), 0.0);
    assert_eq!(world.nodes[1].budget.used_bytes(), 0);
}

#[tokio::test]
async fn a_late_answer_changes_nothing() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let pending = world.router(2).start(put("a", "1"), soon());
    let Reply::Peer { id, .. } = world.shared.lock().held.pop().unwrap().reply else {
        panic!("the request is from a peer");
    };
    world.network.cut(NodeId(1), NodeId(2));
    world.nodes[1].sink.receive(NodeId(1), vec![PeerMessage::Reply { id, result: Ok(written()) }]);
    assert_eq!(pending.await, Err(IN_DOUBT));
}

#[tokio::test]
async fn an_unreachable_leader_is_waited_for_and_asked_once() {
    let world = World::new(&[]);
    world.network.cut(NodeId(1), NodeId(2));
    let error = world.router(2).start(put("a", "1"), soon()).await.unwrap_err();
    assert_eq!(error, RouteError::NoLeader { group: Some(GroupId(1)) });
    // Node 3 was tried, and named the leader, which cannot be reached.
    assert!(world.targets().iter().all(|node| *node == 3));
    let pending = tokio::spawn(world.router(2).start(put("a", "1"), late()));
    tokio::task::yield_now().await;
    world.network.heal(NodeId(1), NodeId(2));
    assert_eq!(pending.await.unwrap(), Ok(written()));
    assert_eq!(world.targets().iter().filter(|node| **node == 1).count(), 1);
}

#[tokio::test]
async fn an_unsent_request_is_tried_again() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let pending = world.router(2).start(put("a", "1"), late());
    let held = world.shared.lock().held.pop().unwrap();
    let Reply::Peer { id, .. } = held.reply else { panic!("the request is from a peer") };
    // The local network changes ids on the way; a reply through it finds its request.
    let result = Err(Refusal::NotLeader { leader: None });
    let reply = vec![flotilla_shard::OutboundMessage::Reply { id, result }];
    world.nodes[0].outbox.send(NodeId(2), reply);
    assert_eq!(pending.await, Ok(written()));
}

#[tokio::test]
async fn an_overdue_forward_is_swept() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let started = Instant::now();
    assert_eq!(world.router(2).start(put("a", "1"), soon()).await, Err(IN_DOUBT));
    assert!(started.elapsed() < Duration::from_secs(10));
    world.fault(1, Fault::Hold);
    let error = world.router(2).start(get("a"), soon()).await.unwrap_err();
    assert_eq!(error, RouteError::Timeout { maybe_committed: false });
}

/// A deposed leader may never respond: for example, its machine has lost its network, and the
/// connection stays open.
#[tokio::test]
async fn a_silent_deposed_leader_is_not_awaited() {
    let world = World::new(&[]);
    for operation in [put("a", "1"), get("a")] {
        world.shared.lock().leaders.insert(GroupId(1), NodeId(1));
        world.fault(1, Fault::Hold);
        let pending = world.router(2).start(operation, late());
        assert_eq!(world.targets().last(), Some(&1));
        world.shared.lock().leaders.insert(GroupId(1), NodeId(3));
        assert!(pending.await.is_ok());
        assert_eq!(world.targets().last(), Some(&3));
    }
    assert_eq!(world.effects_of("1"), 1);
    assert_eq!(world.nodes[1].metric("flotilla_router_forwards_pending"), 0.0);
}

/// A write that takes this many bytes of the budget.
fn batch(key: &'static str, bytes: u64) -> Operation {
    let value = Bytes::from(vec![0; bytes as usize]);
    let changes = vec![BatchChange::Put { key: Bytes::from(key), value }];
    Operation::Write(Write::Batch { changes, if_all_absent: false })
}

#[tokio::test]
async fn requests_without_room_wait_for_their_turn() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let router = world.router(1);
    let first = router.start(batch("a", BUDGET_BYTES), late());
    let mut waiting = router.start_all(vec![put("b", "1"), get("b"), put("c", "1")], late());
    for pending in &mut waiting {
        assert!(futures_util::poll!(pending).is_pending());
    }
    // The last request is abandoned, and must not block the other waiting requests.
    drop(waiting.pop());
    assert_eq!(world.targets(), [1], "they hold nothing of the shard");
    world.shared.lock().held.clear();
    let (read, write) = (waiting.pop().unwrap(), waiting.pop().unwrap());
    assert_eq!(write.await, Ok(written()));
    assert!(matches!(read.await, Ok(Answer::Value(_))));
    let done = Answer::Written(WriteOutcome::Batch { version: 1, written: true });
    assert_eq!(first.await, Ok(done), "its reply was dropped, and the write was repeated");
    assert_eq!((world.effects_of("1"), world.nodes[0].budget.used_bytes()), (1, 0));
}

#[tokio::test]
async fn busy_is_the_end_of_requests_that_waited_in_vain() {
    let world = World::new(&[]);
    let all = world.nodes[0].budget.acquire(BUDGET_BYTES).unwrap();
    for operation in [put("b", "1"), get("b")] {
        let error = world.router(1).start(operation, soon()).await.unwrap_err();
        assert!(matches!(error, RouteError::Busy { .. }) && error.is_retryable(), "{error}");
    }
    let stopped = world.router(1).start(put("b", "1"), late());
    world.router(1).shutdown();
    assert_eq!(stopped.await, Err(RouteError::Shutdown), "a node that stops ends them");
    assert!(world.targets().is_empty());
    drop(all);
    assert_eq!(world.nodes[0].budget.used_bytes(), 0);
}

/// The leader's node has no memory for requests of other nodes, or its shard is busy.
#[tokio::test]
async fn a_busy_leader_is_asked_again() {
    let world = World::new(&[]);
    let full = world.nodes[0].budget.acquire_forwarded(BUDGET_BYTES / 4 * 3).unwrap();
    let mut write = world.router(3).start(put("b", "1"), late());
    eventually_async("the leader is asked again", async || {
        assert!(futures_util::poll!(&mut write).is_pending());
        world.nodes[2].metric("flotilla_router_retries_total") >= 2.0
    })
    .await;
    drop(full);
    assert_eq!(write.await, Ok(written()));
    let busy = || Fault::Refuse(Refusal::Busy { retry_after: Duration::from_millis(7) });
    world.fault(1, busy());
    assert_eq!(world.router(1).start(put("c", "1"), late()).await, Ok(written()));
    (0..10_000).for_each(|_| world.fault(1, busy()));
    let error = world.router(1).start(put("d", "1"), soon()).await.unwrap_err();
    assert!(matches!(error, RouteError::Busy { .. }), "{error}");
}

#[tokio::test]
async fn a_deferral_renews_the_deadline_of_a_patient_request_only() {
    for is_patient in [false, true] {
        let (world, deadline) = (World::new(&[]), late());
        world.fault(1, Fault::Refuse(DEFERRED));
        world.fault(1, Fault::Hold);
        let write = world.router(1).start(put("a", "1"), deadline);
        let mut write = if is_patient { write.patient() } else { write };
        eventually_async("the request is sent again", async || {
            assert!(futures_util::poll!(&mut write).is_pending());
            !world.shared.lock().held.is_empty()
        })
        .await;
        assert_eq!(world.shared.lock().held[0].deadline > deadline, is_patient);
    }
}

#[tokio::test]
async fn a_long_write_that_has_outlasted_its_id_leaves_its_busy_session() {
    let world = World::new(&[]);
    [Fault::Refuse(DEFERRED), Fault::Hold, Fault::Hold]
        .into_iter()
        .for_each(|it| world.fault(1, it));
    let (mut write, mut sessions) = (world.router(1).start(put("a", "1"), late()), Vec::new());
    for _ in 0..2 {
        eventually_async("the request is sent again", async || {
            assert!(futures_util::poll!(&mut write).is_pending());
            !world.shared.lock().held.is_empty()
        })
        .await;
        let request = world.shared.lock().held.remove(0);
        sessions.push(request.origin.session);
        let Reply::Oneshot(reply) = request.reply else { panic!("the request is local") };
        let dropped = WriteOutcome::Failed(flotilla_shard::CommandFailure::Acknowledged);
        reply.send(Ok(Answer::Written(dropped))).unwrap();
    }
    assert_ne!(sessions[0], sessions[1]);
    assert_eq!(write.await, Ok(written()));
}

#[tokio::test]
async fn a_large_reply_is_fetched_only_when_the_client_s_node_has_room() {
    let world = World::new(&[]);
    let unread = world.nodes[0].budget.account(Part::Replies);
    unread.add(BUDGET_BYTES / 2);
    world.fault(1, Fault::Refuse(DEFERRED_FOR_REPLY));
    let mut write = world.router(1).start(put("a", "1"), late());
    assert!(futures_util::poll!(&mut write).is_pending());
    assert_eq!((world.targets(), world.nodes[0].budget.used_bytes()), (vec![1], 0));
    unread.sub(BUDGET_BYTES / 2);
    assert_eq!(write.await, Ok(written()));
}

#[tokio::test]
async fn a_large_reply_that_is_being_fetched_has_reserved_its_room() {
    let world = World::new(&[]);
    world.nodes[0].budget.account(Part::Replies).add(BUDGET_BYTES / 2 - 1);
    for fault in [Fault::Refuse(DEFERRED_FOR_REPLY), Fault::Hold, Fault::Refuse(DEFERRED_FOR_REPLY)]
    {
        world.fault(1, fault);
    }
    let mut first = world.router(1).start(put("a", "1"), late());
    assert!(futures_util::poll!(&mut first).is_pending());
    let mut second = world.router(1).start(put("b", "1"), late());
    assert!(futures_util::poll!(&mut second).is_pending(), "both have got the last room");
    drop(first);
    assert_eq!(second.await, Ok(written()));
}

/// Writes that a backup holds back may fill the memory budget. And if two backups retried their
/// steps, they would deadlock.
#[tokio::test]
async fn a_step_of_a_backup_waits_for_nothing() {
    let world = World::new(&[]);
    let _all = world.nodes[0].budget.acquire(BUDGET_BYTES).unwrap();
    world.fault(1, Fault::Refuse(Refusal::Busy { retry_after: Duration::from_millis(7) }));
    let step = CutStep::Confirm;
    let step = Operation::Cut { cut: 1, range: KeyRange::whole(), step };
    let error = world.router(1).start(step, late()).await.unwrap_err();
    assert!(matches!(error, RouteError::Busy { .. }), "{error}");
    assert_eq!(world.targets(), [1]);
}

#[tokio::test]
async fn a_node_that_stops_refuses_requests_for_good() {
    let world = World::new(&[]);
    let router = world.router(1);
    router.set_unfit(Some("why".to_owned()));
    let unfit = router.start(get("a"), late()).await;
    assert_eq!(unfit, Err(RouteError::Unfit("why".to_owned())));
    router.set_unfit(None);
    assert!(router.start(get("a"), late()).await.is_ok());
    router.refuse_new();
    router.set_unfit(None);
    assert_eq!(router.start(get("a"), late()).await, Err(RouteError::Shutdown));
}

#[tokio::test]
async fn requests_that_wait_for_a_leader_use_the_budget() {
    let world = World::new(&[]);
    world.shared.lock().leaders.clear();
    let router = world.router(1);
    let first = tokio::spawn(router.start(batch("a", BUDGET_BYTES / 2), late()));
    let mut second = router.start(batch("b", BUDGET_BYTES / 2), late());
    assert!(futures_util::poll!(&mut second).is_pending() && world.nodes[0].budget.is_crowded());
    world.shared.lock().leaders.insert(GroupId(1), NodeId(2));
    assert!(first.await.unwrap().is_ok() && second.await.is_ok());
    assert_eq!(world.nodes[0].budget.used_bytes(), 0);
}

#[tokio::test]
async fn replies_update_the_map() {
    let world = World::new(&[]);
    world.split("m", 2);
    assert_eq!(world.router(1).start(put("z", "1"), late()).await, Ok(written()));
    let groups: Vec<u64> = world.shared.lock().seen.iter().map(|seen| seen.group.0).collect();
    assert_eq!(groups, [1, 2], "one epoch mismatch, then the child shard");
    let map = world.router(1).map();
    let epoch = Epoch { version: 2, conf_version: 1 };
    assert_eq!(map.lookup(b"a").unwrap().descriptor.epoch, epoch);
    // A forwarded request updates the map too.
    assert_eq!(world.router(3).start(get("z"), late()).await, Ok(value("1")));
}

#[tokio::test]
async fn keys_of_two_shards_are_refused() {
    let world = World::new(&["m"]);
    let change = |key: &'static str| BatchChange::Delete { key: Bytes::from(key) };
    let batch = |keys: [&'static str; 2]| {
        Operation::Write(Write::Batch { changes: keys.map(change).to_vec(), if_all_absent: false })
    };
    let router = world.router(1);
    assert_eq!(router.start(batch(["a", "z"]), late()).await, Err(RouteError::CrossShard));
    let answer = router.start(batch(["a", "b"]), late()).await;
    assert_eq!(answer, Ok(Answer::Written(WriteOutcome::Batch { version: 1, written: true })));
    // The map learns of the split from the first reply.
    world.split("g", 3);
    assert_eq!(router.start(batch(["a", "h"]), late()).await, Err(RouteError::CrossShard));
}

#[tokio::test]
async fn finished_writes_are_reported_finished() {
    let world = World::new(&[]);
    let router = world.router(1);
    world.fault(1, Fault::Hold);
    let stuck = router.start(put("a", "1"), late());
    world.fault(1, Fault::Lose);
    assert_eq!(router.start(put("b", "1"), late()).await, Ok(written()));
    router.start(put("c", "1"), late()).await.unwrap();
    let last = |world: &World| world.shared.lock().seen.last().unwrap().origin;
    let stuck_sequence = world.shared.lock().seen[0].origin.sequence;
    assert_eq!(last(&world).lowest_unacknowledged, stuck_sequence);
    drop(stuck);
    router.start(put("d", "1"), late()).await.unwrap();
    assert_eq!(last(&world).lowest_unacknowledged, last(&world).sequence);
    router.start(get("d"), late()).await.unwrap();
    assert_eq!(last(&world), flotilla_shard::Origin::default(), "reads have no sequence");
}

#[tokio::test]
async fn shutdown_ends_everything() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let forwarded = world.router(2).start(put("a", "1"), late());
    world.router(2).shutdown();
    assert_eq!(forwarded.await, Err(IN_DOUBT));
    assert_eq!(world.router(2).start(get("a"), late()).await, Err(RouteError::Shutdown));
    // If a leader is stopping, other nodes wait for the next leader.
    world.fault(1, Fault::Refuse(Refusal::Shutdown));
    assert_eq!(world.router(3).start(put("a", "1"), late()).await, Ok(written()));
    world.fault(1, Fault::Refuse(Refusal::Shutdown));
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Err(RouteError::Shutdown));
}

#[tokio::test]
async fn a_caller_needs_no_runtime() {
    let world = World::new(&[]);
    world.fault(1, Fault::Refuse(Refusal::NotLeader { leader: None }));
    let router = world.router(1).clone();
    let pending = router.start(put("a", "1"), late());
    let (done, answered) = tokio::sync::oneshot::channel();
    // A thread with an executor of its own, without timers.
    let thread = std::thread::spawn(move || {
        let _ = done.send(block_on(pending));
    });
    assert_eq!(answered.await, Ok(Ok(written())));
    thread.join().unwrap();
}

fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut future = std::pin::pin!(future);
    let waker = std::sync::Arc::new(Unpark(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    loop {
        match future.as_mut().poll(&mut context) {
            std::task::Poll::Ready(output) => return output,
            std::task::Poll::Pending => std::thread::park(),
        }
    }
}

/// No other replica can serve the request, so waiting for the deadline would only hide the problem.
#[tokio::test]
async fn damage_of_the_only_replica_is_reported_at_once() {
    for refusal in [Refusal::Damaged, Refusal::Suspect] {
        let world = World::new(&[]);
        for shard in &mut world.shared.lock().descriptors {
            shard.replicas.retain(|replica| replica.node == NodeId(1));
            shard.epoch.conf_version += 1;
        }
        let descriptors = world.shared.lock().descriptors.clone();
        world.router(1).learn(descriptors);
        world.fault(1, Fault::Refuse(refusal.clone()));
        let error = world.router(1).start(put("a", "1"), late()).await.unwrap_err();
        assert!(matches!(&error, RouteError::Corrupt(text) if text.contains('1')), "{error}");
        assert!(!error.is_retryable() && !error.maybe_committed());
        assert_eq!(world.targets(), [1], "once");
        assert!(world.shared.lock().rows.is_empty());

        // The write is in doubt instead if an earlier attempt may have taken effect.
        world.fault(1, Fault::Refuse(Refusal::Timeout { maybe_committed: true }));
        world.fault(1, Fault::Refuse(refusal.clone()));
        assert_eq!(world.router(1).start(put("a", "1"), late()).await, Err(IN_DOUBT));

        // The damaged replica never leads, so no node names it as leader. It is tried nevertheless.
        world.shared.lock().leaders.clear();
        let before = world.targets().len();
        world.fault(1, Fault::Refuse(refusal));
        let error = world.router(1).start(put("a", "1"), late()).await.unwrap_err();
        assert!(matches!(error, RouteError::Corrupt(_)), "{error}");
        assert_eq!(world.targets()[before..], [1], "once");
    }
}
