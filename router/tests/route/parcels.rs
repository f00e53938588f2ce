//! Parcels meet an expired session, a shard without a majority, and a cluster that an older release may still join.

use crate::route::world::{Fault, World, late, put};
use flotilla_router::{Caller, RouteError};
use flotilla_shard::{CommandFailure, Consistency, FORMAT_20, FORMAT_21, GroupId, NodeId, Refusal};
use flotilla_testkit::eventually_async;
use futures_util::future::join_all;

const FIRST_SHARD: [&str; 3] = ["a", "b", "c"];
const SECOND_SHARD: [&str; 3] = ["x", "y", "z"];
const WRITTEN: [Result<(), RouteError>; 3] = [Ok(()), Ok(()), Ok(())];
const EXPIRED: CommandFailure = CommandFailure::SessionExpired { watermark_ms: u64::MAX / 2 };

/// Nodes 1 and 2 lead a shard each, and node 3 sends the parcels.
fn start() -> World {
    let world = World::new(&["m"]);
    world.router(3).cluster().note_risen(FORMAT_21);
    world
}

/// Puts each key, with itself as the value, in one parcel.
fn send(
    world: &World,
    keys: [&'static str; 3],
) -> impl Future<Output = Vec<Result<(), RouteError>>> + use<> {
    let deadline = late();
    let join =
        |key| world.router(3).join_parcel(put(key, key), Caller::Connection, 64, deadline).unwrap();
    join_all(keys.map(join).map(async |item| item.await.map(drop)))
}

fn effects(world: &World) -> [usize; 3] {
    FIRST_SHARD.map(|key| world.effects_of(key))
}

#[tokio::test]
async fn a_parcel_whose_session_has_expired_is_sent_whole_in_a_new_one() {
    let world = start();
    world.fault(1, Fault::Fail(EXPIRED));
    assert_eq!(send(&world, FIRST_SHARD).await, WRITTEN);
    assert_eq!(effects(&world), [1; 3]);
    let [refused, applied] = &world.shared.lock().seen.clone()[..] else { panic!("two attempts") };
    assert_ne!(refused.origin.session, applied.origin.session);
    assert_eq!(applied.consistency, Consistency::PARCEL);
}

#[tokio::test]
async fn a_session_that_expires_after_a_lost_reply_leaves_each_request_in_doubt() {
    let world = start();
    world.fault(1, Fault::Lose);
    world.fault(1, Fault::Fail(EXPIRED));
    let in_doubt = Err(RouteError::Timeout { maybe_committed: true });
    assert_eq!(send(&world, FIRST_SHARD).await, vec![in_doubt; 3]);
    assert_eq!(effects(&world), [1; 3]);
}

#[tokio::test]
async fn a_shard_that_cannot_commit_holds_up_no_other_and_keeps_only_its_own_memory() {
    let world = start();
    let budget = &world.nodes[2].budget;
    world.fault(1, Fault::Hold);
    let stuck = send(&world, FIRST_SHARD);
    eventually_async("the leader has it", async || world.shared.lock().held.len() == 1).await;
    let stuck_bytes = budget.used_bytes();
    assert!(stuck_bytes > 0);
    for _ in 0..100 {
        assert_eq!(send(&world, SECOND_SHARD).await, WRITTEN);
        assert_eq!(budget.used_bytes(), stuck_bytes);
    }

    // The next leader commits the entry.
    world.commit_held();
    world.shared.lock().leaders.insert(GroupId(1), NodeId(2));
    world.network.cut(NodeId(1), NodeId(3));
    assert_eq!(stuck.await, WRITTEN);
    assert_eq!((effects(&world), budget.used_bytes()), ([1; 3], 0));
}

#[tokio::test]
async fn requests_wait_for_an_election_alone() {
    let world = start();
    world.fault(1, Fault::Refuse(Refusal::NotLeader { leader: None }));
    assert_eq!(send(&world, FIRST_SHARD).await, WRITTEN);
    assert_eq!(effects(&world), [1; 3]);
    assert_eq!(world.nodes[2].metric("flotilla_router_parcels_dissolved_total"), 1.0);
}

/// Once the format has risen, the handshake refuses a peer that restarts as an older release.
#[tokio::test]
async fn no_parcel_opens_while_a_peer_may_restart_as_an_older_release() {
    let world = World::new(&[]);
    let router = world.router(3);
    let join = || router.join_parcel(put("a", "a"), Caller::Connection, 64, late()).ok();
    router.cluster().note_risen(FORMAT_20);
    router.cluster().note_rising(true);
    assert!(join().is_none());
    router.cluster().note_risen(FORMAT_21);
    join().unwrap().await.unwrap();
}
