//! Each write takes effect at most once, even if it is sent repeatedly, and errors truthfully
//! report whether it may have taken effect.

use crate::route::world::{BUDGET_BYTES, Fault, World, late, put, soon};
use flotilla_router::client::CLIENT;
use flotilla_router::{RouteError, RouterOptions};
use flotilla_shard::calls::{CallEnd, NO_INTERPRETER, RunCalls};
use flotilla_shard::machine::Overlay;
use flotilla_shard::{
    Answer, Call, CommandFailure, FORMAT_19, GroupId, NodeId, Operation, Origin, Refusal, Write,
    WriteOutcome,
};
use flotilla_testkit::{eventually_async, such_that};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::{Duration, Instant};

const IN_DOUBT: RouteError = RouteError::Timeout { maybe_committed: true };

fn written() -> Answer {
    Answer::Written(WriteOutcome::Put { version: 1, written: true, previous: None })
}

fn expired(watermark_ms: u64) -> Fault {
    Fault::Fail(CommandFailure::SessionExpired { watermark_ms })
}

/// The request ids of the writes that node 1 received, in order. Any nodes tried before redirected
/// to node 1.
fn origins(world: &World) -> Vec<Origin> {
    let shared = world.shared.lock();
    let here = shared.seen.iter().filter(|seen| seen.node == NodeId(1));
    here.map(|seen| seen.origin).collect()
}

#[tokio::test]
async fn all_threads_of_a_client_share_one_session() {
    let options = |node| RouterOptions::new(if node == NodeId(3) { CLIENT } else { node });
    let world = World::with_options(&[], options);
    let client = world.router(3);
    for _ in 0..8 {
        let start = || client.start(put("a", "1"), late());
        let write = std::thread::scope(|scope| scope.spawn(start).join().unwrap());
        write.await.unwrap();
    }
    let origins = origins(&world);
    assert!(origins.len() >= 8);
    assert!(origins.iter().all(|it| it.session == origins[0].session), "{origins:?}");
}

#[tokio::test]
async fn a_write_with_a_lost_reply_is_repeated_under_the_same_name() {
    let world = World::new(&[]);
    for fault in [Fault::Lose, Fault::Drop, Fault::Lose] {
        world.fault(1, fault);
    }
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Ok(written()));
    assert_eq!(world.effects_of("1"), 1);
    let origins = origins(&world);
    assert_eq!(origins.len(), 4);
    assert!(origins.iter().all(|origin| *origin == origins[0] && origin.session != 0));
    let node = &world.nodes[0];
    assert_eq!(node.metric("flotilla_router_doubts_total"), 1.0);
    assert_eq!(node.metric("flotilla_router_doubts_resolved_total"), 1.0);
    assert_eq!(node.metric("flotilla_router_in_doubt_total"), 0.0);
    assert_eq!(node.budget.used_bytes(), 0);
}

#[tokio::test]
async fn a_lost_forward_that_took_effect_after_all_is_not_doubled() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let pending = world.router(2).start(put("a", "1"), late());
    world.shared.lock().leaders.insert(GroupId(1), NodeId(3));
    world.network.cut(NodeId(1), NodeId(2));
    assert_eq!(pending.await, Ok(written()), "by the new leader");
    assert_eq!(world.effects_of("1"), 1);
    world.commit_held();
    assert_eq!(world.effects_of("1"), 1, "the first attempt was in the log too");
}

/// Starts `operation` at node 3, and kills nodes 1 and 2 while each holds the request. Node 1
/// leads, then `second`, then node 3.
async fn outlive_two(
    world: &World,
    operation: Operation,
    second: u64,
) -> Result<Answer, RouteError> {
    world.router(3).run_calls_with(Arc::new(Interpreter));
    world.fault(1, Fault::Hold);
    world.fault(2, Fault::Hold);
    let pending = tokio::spawn(world.router(3).start(operation, late()));
    for (node, leader) in [(1, second), (2, 3)] {
        let has_it = async || such_that(world.shared.lock().held.len(), |it| *it as u64 == node);
        eventually_async("the node has the request", has_it).await;
        world.shared.lock().leaders.insert(GroupId(1), NodeId(leader));
        world.network.leave(NodeId(node));
    }
    pending.await.unwrap()
}

fn call() -> Operation {
    call_of("script")
}

fn call_of(body: &'static str) -> Operation {
    let call = Call { keys: vec!["a".into()], guards: Vec::new(), body: body.into() };
    Operation::Write(Write::Call(Box::new(call)))
}

#[tokio::test]
async fn a_call_that_two_leaders_have_not_survived_goes_to_no_third() {
    let world = World::new(&[]);
    world.fault(3, Fault::Fail(CommandFailure::WrongType));
    assert_eq!(outlive_two(&world, call(), 2).await, Err(IN_DOUBT));
    assert_eq!(world.targets(), [1, 2]);
    assert_eq!(world.nodes[2].budget.used_bytes(), 0);

    let world = World::new(&[]);
    assert_eq!(outlive_two(&world, put("a", "1"), 2).await, Ok(written()), "it runs no code");
}

#[tokio::test]
async fn a_call_without_a_script_outlives_two_leaders() {
    let world = World::new(&[]);
    world.fault(3, Fault::Fail(CommandFailure::WrongType));
    let outcome = WriteOutcome::Failed(CommandFailure::WrongType);
    assert_eq!(outlive_two(&world, call_of("pop"), 2).await, Ok(Answer::Written(outcome)));
}

#[tokio::test]
async fn a_script_outlives_a_leader_and_a_follower() {
    let world = World::new(&[]);
    world.fault(3, Fault::Fail(CommandFailure::WrongType));
    let outcome = WriteOutcome::Failed(CommandFailure::WrongType);
    assert_eq!(outlive_two(&world, call(), 1).await, Ok(Answer::Written(outcome)));
}

#[tokio::test]
async fn a_call_is_repeated_as_long_as_its_leaders_reply() {
    let world = World::new(&[]);
    for node in [1, 2] {
        world.fault(node, Fault::Refuse(Refusal::Timeout { maybe_committed: true }));
        world.fault(node, Fault::Refuse(Refusal::NotLeader { leader: Some(NodeId(node + 1)) }));
    }
    for node in [1, 2, 3] {
        world.fault(node, Fault::Fail(CommandFailure::WrongType));
    }
    let outcome = WriteOutcome::Failed(CommandFailure::WrongType);
    assert_eq!(world.router(3).start(call(), late()).await, Ok(Answer::Written(outcome)));
}

struct Interpreter;

impl RunCalls for Interpreter {
    fn spawn(&self, _: Box<dyn FnOnce() + Send>) {}

    fn has_script(&self, call: &Call) -> bool {
        call.body == "script"
    }

    fn run(&self, _: &Call, _: &mut Overlay, _: Option<Instant>) -> CallEnd {
        CallEnd::TooLong
    }
}

#[tokio::test]
async fn a_call_becomes_a_transaction_if_only_its_own_node_can_run_it() {
    let world = World::new(&[]);
    let refuse = |why: &str| world.fault(1, Fault::Refuse(Refusal::Storage(why.to_owned())));
    world.router(2).cluster().note_risen(FORMAT_19);
    refuse(NO_INTERPRETER);
    let refused = world.router(2).start(call(), late()).await;
    assert_eq!(refused, Err(RouteError::Storage(NO_INTERPRETER.to_owned())));

    world.router(2).run_calls_with(Arc::new(Interpreter));
    [NO_INTERPRETER, "no locks"].into_iter().for_each(refuse);
    // Hold the request that releases the transaction's locks.
    world.fault(1, Fault::Hold);
    let refused = world.router(2).start(call(), late()).await;
    assert_eq!(refused, Err(RouteError::Storage("no locks".to_owned())));
    let step = world.shared.lock().seen[2].operation.clone();
    assert!(matches!(step, Operation::Write(write) if write.as_lock().is_some()));
}

#[tokio::test]
async fn refusals_say_nothing_about_the_attempt_before() {
    for refusal in [
        Refusal::Busy { retry_after: Duration::from_millis(1) },
        Refusal::DiskFull,
        Refusal::Storage("down".to_owned()),
        Refusal::NotLeader { leader: None },
        Refusal::Timeout { maybe_committed: false },
        Refusal::Damaged,
    ] {
        let world = World::new(&[]);
        world.fault(1, Fault::Lose);
        world.fault(1, Fault::Refuse(refusal.clone()));
        let result = world.router(1).start(put("a", "1"), late()).await;
        assert_eq!(result, Ok(written()), "after {refusal}");
        assert_eq!(world.effects_of("1"), 1);
    }
    for refusal in [Refusal::TooLarge { bytes: 2, bytes_max: 1 }, Refusal::Shutdown] {
        let world = World::new(&[]);
        world.fault(1, Fault::Lose);
        world.fault(1, Fault::Refuse(refusal.clone()));
        let result = world.router(1).start(put("a", "1"), late()).await;
        assert_eq!(result, Err(IN_DOUBT), "after {refusal}");
    }
}

#[tokio::test]
async fn a_write_that_fits_the_next_format_waits_while_the_cluster_rises() {
    let world = World::new(&[]);
    let bytes_max = 9 << 20;
    for (is_rising, bytes, is_made) in
        [(false, 24 << 20, false), (true, 34 << 20, false), (true, 24 << 20, true)]
    {
        world.router(1).cluster().note_rising(is_rising);
        world.fault(1, Fault::Refuse(Refusal::TooLarge { bytes, bytes_max }));
        let expected =
            if is_made { Ok(written()) } else { Err(RouteError::TooLarge { bytes, bytes_max }) };
        assert_eq!(world.router(1).start(put("a", "1"), late()).await, expected);
    }
}

#[tokio::test]
async fn an_unknown_outcome_is_reported_at_the_deadline() {
    let world = World::new(&[]);
    world.fault(1, Fault::Lose);
    let pending = world.router(1).start(put("a", "1"), soon());
    // Remove the leader. Without the lost reply, that would give an error which promises that the
    // write had no effect.
    world.shared.lock().leaders.clear();
    assert_eq!(pending.await, Err(IN_DOUBT));
    assert_eq!(world.effects_of("1"), 1, "it took effect");
    assert_eq!(world.nodes[0].metric("flotilla_router_in_doubt_total"), 1.0);
}

#[tokio::test]
async fn a_forgotten_session_is_replaced_before_anything_happened() {
    let world = World::new(&[]);
    world.fault(1, Fault::Refuse(Refusal::NotLeader { leader: Some(NodeId(1)) }));
    let watermark_ms = u64::MAX / 2;
    world.fault(1, expired(watermark_ms));
    assert_eq!(world.router(1).start(put("a", "1"), late()).await, Ok(written()));
    assert_eq!(world.router(1).start(put("a", "2"), late()).await, Ok(written()));
    let names = origins(&world);
    assert_eq!(names[0], names[1]);
    assert_ne!(names[1].session, names[2].session);
    assert!(names[2].session_born_ms > watermark_ms);
    assert_eq!(names[3].session, names[2].session, "later writes use the new one");
    assert_eq!(world.nodes[0].metric("flotilla_router_sessions_renewed_total"), 1.0);

    world.fault(1, Fault::Fail(CommandFailure::Acknowledged));
    assert_eq!(world.router(1).start(put("a", "3"), late()).await, Ok(written()));
    let names = origins(&world);
    let (refused, taken) = (names[names.len() - 2], names[names.len() - 1]);
    assert!(taken.sequence > refused.sequence);
}

#[tokio::test]
async fn a_session_forgotten_after_doubt_leaves_the_doubt() {
    for failure in [
        CommandFailure::SessionExpired { watermark_ms: u64::MAX / 2 },
        CommandFailure::Acknowledged,
    ] {
        let world = World::new(&[]);
        world.fault(1, Fault::Lose);
        world.fault(1, Fault::Fail(failure));
        let result = world.router(1).start(put("a", "1"), late()).await;
        assert_eq!(result, Err(IN_DOUBT));
        assert_eq!((world.effects_of("1"), origins(&world).len()), (1, 2));
    }
}

#[tokio::test]
async fn a_name_given_by_the_caller_is_kept() {
    let world = World::new(&[]);
    let origin = Origin { session: 7, session_born_ms: 1, sequence: 3, lowest_unacknowledged: 2 };
    let start = |deadline| world.router(2).start_as(origin, put("a", "1"), deadline);
    world.fault(1, Fault::Lose);
    assert_eq!(start(late()).await, Ok(written()));
    assert_eq!(start(late()).await, Ok(written()), "the same call from another node");
    assert_eq!(world.effects_of("1"), 1);
    assert!(world.shared.lock().seen.iter().all(|seen| seen.origin == origin));

    let failure = CommandFailure::SessionExpired { watermark_ms: 5 };
    world.fault(1, Fault::Fail(failure));
    let told = Answer::Written(WriteOutcome::Failed(failure));
    assert_eq!(start(late()).await, Ok(told), "never replaced by another session");
    world.fault(1, Fault::Lose);
    world.fault(1, Fault::Fail(failure));
    assert_eq!(start(late()).await, Err(IN_DOUBT));
}

/// A reused request id must be reported immediately, since every retry would give the same result.
#[tokio::test]
async fn a_name_that_another_kind_of_write_has_is_taken() {
    let world = World::new(&[]);
    let origin = Origin { session: 7, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
    let start = |operation| world.router(1).start_as(origin, operation, late());
    assert_eq!(start(put("a", "1")).await, Ok(written()));
    let delete = || Operation::Write(Write::Delete { keys: vec!["a".into()] });
    assert_eq!(start(delete()).await, Err(RouteError::NameTaken));
    // Even a lost attempt cannot have had an effect.
    world.fault(1, Fault::Lose);
    assert_eq!(start(delete()).await, Err(RouteError::NameTaken));
    assert_eq!(origins(&world).len(), 4, "asked once, and once more after the loss");
}

/// If a shard evicted a session from the future, it would refuse all sessions that started before
/// that time.
#[tokio::test]
async fn a_session_from_the_future_is_refused() {
    let world = World::new(&[]);
    let now_ms = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let born_us = u64::try_from(now_ms.as_micros()).unwrap();
    let origin =
        Origin { session: 7, session_born_ms: born_us, sequence: 1, lowest_unacknowledged: 1 };
    let refused = world.router(1).start_as(origin, put("a", "1"), late()).await;
    assert!(matches!(refused, Err(RouteError::FutureSession { .. })), "{refused:?}");
    assert_eq!(world.effects_of("1"), 0);
}

#[tokio::test]
async fn a_dropped_future_is_finished_and_never_sent_again() {
    let world = World::new(&[]);
    world.fault(1, Fault::Drop);
    let router = world.router(1);
    let dropped = router.start(put("a", "1"), late());
    let sequence = origins(&world)[0].sequence;
    drop(dropped);
    router.start(put("b", "2"), late()).await.unwrap();
    let seen = origins(&world);
    assert_eq!(seen.len(), 2);
    assert!(seen[1].lowest_unacknowledged > sequence);
    assert_eq!(world.nodes[0].budget.used_bytes(), 0);
}

/// The budget is exhausted while the outcome of a write is unknown.
#[tokio::test]
async fn a_write_in_doubt_is_admitted_again_beyond_the_budget() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let write = world.router(1).start(put("a", "1"), late());
    world.shared.lock().held.clear();
    let full = world.nodes[0].budget.acquire(BUDGET_BYTES).expect("the budget is not used");
    assert_eq!(write.await, Ok(written()));
    let refused = world.router(1).start(put("b", "2"), soon()).await;
    assert!(matches!(refused, Err(RouteError::Busy { .. })), "{refused:?}");
    drop(full);
    assert_eq!(world.nodes[0].budget.used_bytes(), 0);
}

#[tokio::test]
async fn draining_waits_for_all_requests() {
    let world = World::new(&[]);
    world.fault(1, Fault::Hold);
    let router = world.router(2).clone();
    let pending = tokio::spawn(router.start(put("a", "1"), late()));
    router.refuse_new();
    let refused = router.start(put("b", "2"), late()).await;
    assert_eq!(refused, Err(RouteError::Shutdown), "certainly without effect");
    let mut drained = Box::pin(router.drained());
    assert!(futures_util::poll!(&mut drained).is_pending());
    // The old leader is gone. The write is repeated on the new one although the node is stopping.
    world.shared.lock().leaders.insert(GroupId(1), NodeId(3));
    world.network.cut(NodeId(1), NodeId(2));
    drained.await;
    assert_eq!(pending.await.unwrap(), Ok(written()));
    assert_eq!(world.effects_of("1"), 1);
}

/// Sends writes through all nodes while replies are lost, requests are held back and committed late,
/// connections break and leaders change. Returns the number of writes that took effect more than once.
async fn storm(world: &World, seed: u64) -> usize {
    const WRITES: usize = 300;
    let mut rng = StdRng::seed_from_u64(seed);
    let mut results = Vec::new();
    for n in 0..WRITES {
        let node = rng.random_range(1..=3);
        let leader = world.shared.lock().leaders[&GroupId(1)];
        let fault = match rng.random_range(0..6) {
            0 => Some(Fault::Lose),
            1 => Some(Fault::Drop),
            2 => Some(Fault::Hold),
            3 => Some(Fault::Refuse(Refusal::NotLeader { leader: None })),
            _ => None,
        };
        if let Some(fault) = fault {
            world.fault(leader.0, fault);
        }
        let key = if rng.random() { "a" } else { "z" };
        let value: &'static str = Box::leak(n.to_string().into_boxed_str());
        results.push(tokio::spawn(world.router(node).start(put(key, value), late())));
        disturb(world, &mut rng).await;
    }
    // Break and restore every link, so that senders stop waiting for the held requests. Those
    // requests are then committed late.
    for from in 1..=3 {
        for to in from + 1..=3 {
            world.network.cut(NodeId(from), NodeId(to));
            world.network.heal(NodeId(from), NodeId(to));
        }
    }
    world.shared.lock().faults.clear();
    world.commit_held();
    let mut doubled = 0;
    for (n, result) in results.into_iter().enumerate() {
        assert_eq!(result.await.unwrap(), Ok(written()), "write {n} had time enough");
        world.commit_held();
        let effects = world.effects_of(&n.to_string());
        assert!(effects >= 1, "write {n} was acknowledged without an effect");
        doubled += usize::from(effects > 1);
    }
    doubled
}

async fn disturb(world: &World, rng: &mut impl RngExt) {
    tokio::task::yield_now().await;
    match rng.random_range(0..20) {
        0 => {
            let leader = NodeId(rng.random_range(1..=3));
            world.shared.lock().leaders.insert(GroupId(1), leader);
        }
        1 => {
            let (from, to) = (rng.random_range(1..=2), 3);
            world.network.cut(NodeId(from), NodeId(to));
            world.network.heal(NodeId(from), NodeId(to));
        }
        2 => world.commit_held(),
        _ => {}
    }
}

#[tokio::test]
async fn no_write_takes_effect_twice_in_a_storm() {
    for seed in 0..10 {
        let world = World::new(&[]);
        assert_eq!(storm(&world, seed).await, 0, "seed {seed}");
        let mut resolved = 0.0;
        for node in &world.nodes {
            assert_eq!(node.budget.used_bytes(), 0);
            assert_eq!(node.metric("flotilla_router_forwards_pending"), 0.0);
            resolved += node.metric("flotilla_router_doubts_resolved_total");
        }
        assert!(resolved >= 20.0, "too few faults: {resolved} writes were in doubt");
    }
}

/// The storm's faults do cause duplicate writes if writes have no request ids.
#[tokio::test]
async fn without_sessions_the_storm_doubles_writes() {
    let world = World::with_options(&[], |node| {
        let mut options = flotilla_router::RouterOptions::new(node);
        options.without_sessions = true;
        options
    });
    assert!(storm(&world, 0).await > 0);
    let operation = |seen: &crate::route::world::SeenRequest| {
        matches!(seen.operation, flotilla_shard::Operation::Write(_))
    };
    let shared = world.shared.lock();
    assert!(shared.seen.iter().filter(|seen| operation(seen)).all(|seen| seen.origin.session == 0));
}
