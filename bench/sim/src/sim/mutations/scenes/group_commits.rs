//! Scenes in which writes across shards wait for one counter and commit together, or a call reads without locks.

#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_router::cluster::handover::SplitAt;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::{
    Answer, Call, Guard, Happened, KeyRange, Operation, Step, TransactionStep, Write, WriteOutcome,
};
use futures_util::future::join_all;

use super::read_points::{is_release_of_locks, operation};
use crate::sim::clients::bank::number;
use crate::sim::clients::embedded::Program;
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{SHARDS, Stage};

/// Each write increments both. A group commits in the shard of the last, which then owes the rows of the counter.
const COUNTER: &str = "00/count";
const ANCHOR: &str = "01/anchor";

/// The first write gets the latch at once, and the others form one group.
const WRITES: i64 = 6;

/// Increments a row of its own and the shared keys.
fn order(at: i64, guards: Vec<Guard>) -> Operation {
    let add = |key: String| Step::Write(Write::Add { key: key.into(), delta: 1 });
    Operation::Write(Write::Atomic {
        guards,
        steps: vec![add(format!("00/row{at}")), add(COUNTER.into()), add(ANCHOR.into())],
    })
}

/// Starts all writes at once. The result of each is its version, or `None` if its guard has failed.
async fn place_orders(
    it: Program,
    guards: fn(i64) -> Vec<Guard>,
) -> Option<Vec<Result<Option<u64>, RouteError>>> {
    // Each has a little more time than the one before, so that it could run again after its group's deadline.
    let deadline = |at| it.deadline - Duration::from_millis(5000 - 300 * at as u64);
    let started =
        Vec::from_iter((0..WRITES).map(|at| it.router.start(order(at, guards(at)), deadline(at))));
    let version = |answer| match answer {
        Answer::Written(WriteOutcome::Atomic { version, outcomes }) => outcomes.map(|_| version),
        other => panic!("{other:?} is no outcome of an atomic write"),
    };
    Some(join_all(started).await.into_iter().map(|result| result.map(version)).collect())
}

fn is_group_commit(message: &PeerMessage) -> bool {
    let Some(Operation::Write(Write::Transaction { step, .. })) = operation(message) else {
        return false;
    };
    matches!(&**step, TransactionStep::Commit { rows, .. } if rows.len() > 2)
}

fn require(holds: bool, rule: Rule, text: String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(rule, text)) }
}

fn counter_must_be(stage: &mut Stage, expected: i64) -> Result<(), Violation> {
    stage.judge()?;
    let found = stage.run(1, |it| async move {
        it.router.get_many(vec![COUNTER.into()], it.deadline).await.ok()?.pop()?
    })?;
    let count = number(&found.value);
    require(
        count == expected,
        Rule::ExactlyOnce,
        format!("{expected} increments have counted {count} times"),
    )
}

/// The replies to a group's commit are lost: until its deadline, until its router has died, or until its anchor has split
/// and changed its leader.
pub fn the_reply_to_a_group_is_lost() -> Result<(), Violation> {
    let faults: [fn(&mut Stage) -> Result<(), Violation>; 3] = [
        |stage| stage.wait(7000),
        |stage| {
            stage.kill(2);
            Ok(())
        },
        |stage| {
            stage.run(0, |it| async move {
                it.router.split(SHARDS[1], SplitAt::Key("01/a".into()), it.deadline).await.ok()
            })?;
            stage.lead(SHARDS[1], 0)
        },
    ];
    for fault in faults {
        let (mut stage, mut commits) = (Stage::new()?, Vec::new());
        stage.hold(move |from, to, message| match message {
            PeerMessage::Request { id, .. } if from == 2 && is_group_commit(message) => {
                commits.push(*id);
                false
            }
            PeerMessage::Reply { id, .. } => to == 2 && commits.contains(id),
            _ => false,
        });
        stage.start(2, |it| place_orders(it, |_| Vec::new()));
        stage.await_held()?;
        fault(&mut stage)?;
        stage.lose_held();
        stage.wait(7000)?;
        counter_must_be(&mut stage, WRITES)?;
    }
    Ok(())
}

/// A watch begins between the locks and the commit of a group, and a read point is taken before its release.
pub fn a_group_is_watched_and_read() -> Result<(), Violation> {
    let (mut stage, counter) = (Stage::new()?, || KeyRange::only(&Bytes::from(COUNTER)));
    stage.hold(|_, _, message| is_group_commit(message));
    let orders = stage.start(2, |it| place_orders(it, |_| Vec::new()));
    stage.await_held()?;
    let mut watcher = stage.run(1, |it| async move {
        it.router.watch_range(counter(), Duration::from_secs(5)).await.ok()
    })?;
    stage.release();
    stage.hold(|_, _, message| is_release_of_locks(message));
    let versions = stage.finish(&orders)?.into_iter().map(|it| it.ok().flatten().unwrap_or(0));
    let written = Vec::from_iter((1..=WRITES).zip(versions).skip(1));
    let owed = stage.run(1, |it| async move {
        let point = it.router.read_point(vec![counter()], it.deadline).await.ok()?;
        point.get_many(vec![COUNTER.into()], it.deadline).await.ok()?.pop()?
    })?;
    let read = (number(&owed.value), owed.version);
    require(
        written.last() == Some(&read),
        Rule::Serializability,
        format!("a read point shows {read:?} after {written:?}"),
    )?;
    stage.release();
    let seen = stage.run(1, |_| async move {
        let mut seen = Vec::new();
        while seen.last().is_none_or(|(count, _)| *count < WRITES) {
            let Happened::Put(_, entry) =
                poll_fn(|context| watcher.poll_next(context)).await.ok()?.what
            else {
                return None;
            };
            seen.push((number(&entry.value), entry.version));
        }
        Some(seen)
    })?;
    let is_right = seen == written && seen.is_sorted_by(|one, next| one.1 < next.1);
    require(
        is_right,
        Rule::ExactlyOnce,
        format!("a watcher got the values and versions {seen:?} of {written:?}"),
    )
}

/// In one group, one guard holds, one is broken by an earlier member, and one was broken before.
pub fn the_guards_of_a_group_differ() -> Result<(), Violation> {
    let guards = |at| match at {
        1 | 2 => vec![Guard { key: "00/row1".into(), version: 0 }],
        4 => vec![Guard { key: "00/row0".into(), version: 0 }],
        _ => Vec::new(),
    };
    let mut stage = Stage::new()?;
    let results = stage.run(2, |it| place_orders(it, guards))?;
    let refused = Vec::from_iter((0..results.len()).filter(|at| results[*at] == Ok(None)));
    require(
        refused == [2, 4],
        Rule::Serializability,
        format!("the guarded writes gave {results:?}"),
    )?;
    counter_must_be(&mut stage, WRITES - 2)
}

/// A transaction commits between the two reads of a call. Its keys are absent at first, and exist the second time.
pub fn a_write_falls_between_the_reads_of_a_call() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for expected in ["1 1", "2 2"] {
        stage.hold(|from, to, message| {
            (from, to) == (2, 1) && matches!(operation(message), Some(Operation::GetWithin { .. }))
        });
        let read = stage.start(2, |it| async move {
            let (keys, body) =
                (vec!["00/row0".into(), ANCHOR.into()], format!("00/row0=0 {ANCHOR}=0").into());
            let call = Write::Call(Box::new(Call { keys, guards: Vec::new(), body }));
            it.router.start(Operation::Write(call), it.deadline).await.ok()
        });
        stage.await_held()?;
        stage.run(0, |it| async move {
            it.router.start(order(0, Vec::new()), it.deadline).await.ok()
        })?;
        stage.release();
        let answer = stage.finish(&read)?;
        let is_whole = answer == Answer::Written(WriteOutcome::Called { reply: expected.into() });
        require(
            is_whole,
            Rule::Serializability,
            format!("a call has read half of a transaction: {answer:?}"),
        )?;
    }
    Ok(())
}
