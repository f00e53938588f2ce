//! Scenes with parcels: increments of several callers travel together, and lose their reply, their leader or their shard, or
//! meet a lock.

use bytes::Bytes;
use flotilla_router::Caller;
use flotilla_router::cluster::handover::SplitAt;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::{Answer, Operation, Write, WriteOutcome};
use futures_util::future::try_join_all;

use super::read_points::operation;
use crate::sim::clients::embedded::Program;
use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{A, B, SHARDS, Stage};

/// Increments `keys` in one parcel for each shard, and returns the answers for the first `awaited` of them.
async fn increment(it: Program, keys: Vec<Bytes>, awaited: usize) -> Option<Vec<Answer>> {
    let join = |key| {
        let add = Operation::Write(Write::Add { key, delta: 1 });
        it.router.join_parcel(add, Caller::Program, 64, it.deadline).ok()
    };
    let mut items = keys.into_iter().map(join).collect::<Option<Vec<_>>>()?;
    try_join_all(&mut items[..awaited]).await.ok()
}

/// A counter beside each of `rows`.
fn counters(rows: &[usize]) -> Vec<Bytes> {
    rows.iter().map(|row| [&key_of(*row)[..], b"+"].concat().into()).collect()
}

fn must_be_first(sums: &[Answer]) -> Result<(), Violation> {
    if sums.iter().all(|sum| *sum == Answer::Written(WriteOutcome::Number(1))) {
        return Ok(());
    }
    Err(Violation::new(Rule::ExactlyOnce, format!("the first increments gave {sums:?}")))
}

/// The shard of a parcel splits between its keys and gets a new leader: before the parcel arrives, or after its reply is lost.
/// Meanwhile the other shard answers its parcel.
pub fn a_shard_splits_under_a_parcel() -> Result<(), Violation> {
    for loses_reply in [false, true] {
        let mut stage = Stage::new()?;
        stage.put(2, B)?;
        stage.wait(50)?;
        let mut parcel = None;
        stage.hold(move |from, to, message| match message {
            PeerMessage::Request { id, body }
                if (from, to) == (2, 1)
                    && matches!(body.operation, Operation::Write(Write::Atomic { .. })) =>
            {
                parcel = Some(*id);
                !loses_reply
            }
            PeerMessage::Reply { id, .. } => parcel == Some(*id),
            _ => false,
        });
        let held = stage.start(2, |it| increment(it, counters(&[B, B + 2]), 2));
        stage.await_held()?;
        must_be_first(&stage.run(2, |it| increment(it, counters(&[A, A + 1]), 2))?)?;
        stage.run(1, |it| async move {
            it.router.split(SHARDS[1], SplitAt::Key(key_of(B + 1)), it.deadline).await.ok()
        })?;
        if loses_reply {
            stage.lose_held()
        } else {
            stage.release()
        }
        stage.lead(SHARDS[1], 0)?;
        must_be_first(&stage.finish(&held)?)?;
    }
    Ok(())
}

/// A transaction keeps one key of a parcel locked.
pub fn a_parcel_meets_a_lock() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.hold(|from, _, message| {
        from == 2 && matches!(operation(message), Some(Operation::Write(it)) if it.is_commit())
    });
    stage.start(2, |it| it.begin().put(A).put(B).commit());
    stage.await_held()?;
    let keys = [counters(&[A]), vec![key_of(A)]].concat();
    let neighbour = stage.start(1, |it| increment(it, keys, 1));
    stage.wait(100)?;
    if !neighbour.has_ended() {
        return Err(Violation::new(
            Rule::Liveness,
            "a write waits for the lock on another key".to_owned(),
        ));
    }
    must_be_first(&stage.finish(&neighbour)?)
}
