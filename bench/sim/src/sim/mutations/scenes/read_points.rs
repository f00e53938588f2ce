//! Scenes in which writes, other read points and faults fall between the steps of a read point. Each
//! fails unless all operations end, and its history is strictly serializable.

use flotilla_router::transport::PeerMessage;
use flotilla_shard::request::Purpose;
use flotilla_shard::{Operation, ReadPointStep, TransactionStep, Write};

use crate::sim::clients::embedded::{Program, Reads};
use crate::sim::judges::Violation;
use crate::sim::world::stage::{A, B, SHARDS, Stage};

pub(super) fn operation(message: &PeerMessage) -> Option<&Operation> {
    let PeerMessage::Request { body, .. } = message else { return None };
    Some(&body.operation)
}

fn step(message: &PeerMessage) -> Option<&ReadPointStep> {
    let Purpose::ReadPoint { step, .. } = operation(message)?.purpose() else {
        return None;
    };
    Some(step)
}

fn is_mark(message: &PeerMessage) -> bool {
    matches!(step(message), Some(ReadPointStep::Mark { .. }))
}

fn is_confirmation(message: &PeerMessage) -> bool {
    matches!(step(message), Some(ReadPointStep::Confirm { .. }))
}

pub(super) fn is_release_of_locks(message: &PeerMessage) -> bool {
    let Some(Operation::Write(Write::Transaction { step, .. })) = operation(message) else {
        return false;
    };
    matches!(**step, TransactionStep::Release { .. })
}

async fn read_both(program: Program) -> Option<()> {
    program.snapshot(Reads::of(&[A, B])).await
}

/// The mark of the first shard lapses, which its slow router does not notice. A client writes to
/// that shard and then to the second, before the second is marked.
pub fn writes_fall_between_two_marks() -> Result<(), Violation> {
    let mut stage = Stage::with(|options| options.lease_reads = false)?;
    stage.hold(|_, to, message| to == 1 && is_mark(message));
    let snapshot = stage.start(2, read_both);
    stage.await_held()?;
    stage.slow_clock(2, true);
    stage.put(0, A)?;
    stage.put(1, B)?;
    stage.slow_clock(2, false);
    stage.release();
    stage.finish(&snapshot)?;
    stage.judge()
}

/// As [`writes_fall_between_two_marks`], but the first leader is deposed without noticing it, and its
/// successor takes the write.
pub fn a_leader_is_deposed() -> Result<(), Violation> {
    let mut stage = Stage::with(|options| options.lease_reads = false)?;
    stage.hold(|_, _, message| is_mark(message));
    let snapshot = stage.start(0, read_both);
    stage.await_held()?;
    stage.slow_clock(0, true);
    stage.hold(|from, to, _| from == 0 || to == 0);
    stage.lead(SHARDS[0], 2)?;
    stage.put(2, A)?;
    stage.put(1, B)?;
    stage.release();
    stage.hold(|_, to, message| to == 0 && !matches!(message, PeerMessage::Reply { .. }));
    stage.wait(20)?;
    stage.slow_clock(0, false);
    stage.release();
    stage.finish(&snapshot)?;
    stage.judge()
}

/// Each of two routers has marked the shard that its node leads, where a write then waits, when the
/// other's mark arrives. The second time, one of the routers dies before it confirms.
pub fn two_routers_mark_in_opposite_orders() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for (router, dies) in [(0, false), (2, true)] {
        stage.hold(|from, to, message| (from == 1 || to == 1) && is_mark(message));
        let [one, other] = [router, 1].map(|at| stage.start(at, read_both));
        stage.await_held()?;
        let writes = [A, B].map(|row| stage.start(0, |it| it.begin().put(row).commit()));
        stage.wait(5)?;
        stage.release();
        match dies {
            true => stage.kill(router),
            false => stage.finish(&one)?,
        }
        stage.finish(&other)?;
        for write in &writes {
            stage.finish(write)?;
        }
    }
    stage.judge()
}

/// A transaction has committed, but the second shard still has its locks when a read point takes only
/// keys of that shard. Then the same happens during a merge in either direction.
pub fn a_commit_is_not_released_yet() -> Result<(), Violation> {
    for [giver, taker] in [SHARDS, [SHARDS[1], SHARDS[0]]] {
        let mut stage = Stage::new()?;
        let reads = |reverse| Reads { span: B..B + 3, reverse, ..Reads::of(&[B]) };
        stage.run(1, |it| it.begin().put(B + 1).put(B + 2).commit())?;
        stage.hold(|_, _, message| is_release_of_locks(message));
        stage.run(2, |it| it.begin().put(A).put(B).delete(B + 1).commit())?;
        stage.await_held()?;
        stage.run(1, |it| it.snapshot(reads(false)))?;
        let merge = stage
            .start(0, |it| async move { it.router.merge(giver, taker, it.deadline).await.ok() });
        for round in 0..16 {
            if round == 8 {
                stage.release();
            }
            stage.run(round % 3, |it| it.snapshot(reads(round % 2 == 0)))?;
        }
        stage.finish(&merge)?;
        stage.judge()?;
    }
    Ok(())
}

/// A router still waits for one confirmation when the other shard acknowledges a write, and a second
/// caller asks for the same shards.
pub fn a_caller_comes_during_an_attempt() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.hold(|_, to, message| to == 1 && is_confirmation(message));
    let first = stage.start(2, read_both);
    stage.await_held()?;
    stage.put(0, A)?;
    let second = stage.start(2, read_both);
    stage.wait(5)?;
    stage.release();
    stage.finish(&first)?;
    stage.finish(&second)?;
    stage.judge()
}
