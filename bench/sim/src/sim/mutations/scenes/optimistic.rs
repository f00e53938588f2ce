//! Scenes in which rows change between the reads of an optimistic transaction and its commit, or the
//! commit is interrupted. Each fails unless its history is strictly serializable.

use flotilla_router::cluster::handover::SplitAt;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::{Answer, Operation, TransactionOutcome, WriteOutcome};

use crate::sim::clients::embedded::Reads;
use crate::sim::clients::embedded::table::{SCANNED, key_of};
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{A, B, SHARDS, Stage};

fn must_commit(has_committed: bool) -> Result<(), Violation> {
    let refused = || Violation::new(Rule::Liveness, "a conflict, although nothing has changed");
    has_committed.then_some(()).ok_or_else(refused)
}

/// Two transactions scan an empty span and each insert into it, at various stages of its split.
pub fn two_insert_into_an_empty_span() -> Result<(), Violation> {
    for head_start_ms in [0, 10, 100] {
        let mut stage = Stage::new()?;
        let one = stage.run(1, |it| it.begin().scan(A..B, false))?;
        let other = stage.run(2, |it| it.begin().scan(A..B, true))?;
        let split = stage.start(0, |it| async move {
            it.router.split(SHARDS[0], SplitAt::Key(key_of(A + 1)), it.deadline).await.ok()
        });
        stage.wait(head_start_ms)?;
        let one = stage.start(1, |_| one.put(A).commit());
        let other = stage.start(2, |_| other.put(A + 2).commit());
        must_commit(stage.finish(&one)? | stage.finish(&other)?)?;
        stage.finish(&split)?;
        stage.judge()?;
    }
    Ok(())
}

/// A key that a transaction has read expires, or is deleted and written again, before the transaction
/// writes another key in the same shard or in the other.
pub fn a_key_that_was_read_changes() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for written in [A + 1, B] {
        stage.run(0, |it| it.begin().put(A).expiring(100).commit())?;
        let by_key = stage.run(2, |it| it.begin().get(vec![A]))?;
        let by_scan = stage.run(2, |it| it.begin().scan(A..B, false))?;
        stage.wait(300)?;
        stage.run(1, |it| it.snapshot(Reads::of(&[A])))?;
        stage.run(2, |_| by_scan.put(written).commit())?;
        stage.run(2, |_| by_key.put(written).commit())?;

        stage.put(0, A)?;
        let open = stage.run(2, |it| it.begin().get(vec![A]))?;
        stage.run(0, |it| it.begin().delete(A).commit())?;
        stage.put(0, A)?;
        stage.run(2, |_| open.put(written).commit())?;
    }
    stage.judge()
}

/// Both rows change between the two reads of a transaction that writes nothing, such as a closure
/// that returns its own error. The rows are absent the first time, and exist the second.
pub fn reads_are_torn() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for _ in 0..2 {
        let by_key = stage.run(2, |it| it.begin().get(vec![A]))?;
        let by_scan = stage.run(2, |it| it.begin().scan(A..B, false))?;
        stage.run(0, |it| it.begin().put(A).put(B).commit())?;
        for open in [by_key, by_scan] {
            stage.run(2, |_| async move { open.get(vec![B]).await?.commit().await })?;
        }
    }
    let open = stage.run(2, |it| it.begin().scan(SCANNED, false))?;
    must_commit(stage.run(2, |_| open.commit())?)?;
    stage.judge()
}

/// A commit over two shards is dropped at each of its awaits, with and without a span.
pub fn a_commit_is_dropped() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for span in [SCANNED, A..A] {
        for waits in 0.. {
            let open = stage.run(2, |it| it.begin().scan(span.clone(), false))?;
            let is_dropped = stage.run(2, |_| open.put(A).put(B).abandon_commit(waits))?;
            stage.wait(10)?;
            stage.judge()?;
            if !is_dropped {
                break;
            }
        }
    }
    Ok(())
}

/// The reply to a commit is lost, and the anchor changes its leader. The first time the coordinator
/// retries, and the second time it dies.
pub fn the_reply_to_a_commit_is_lost() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for (next_leader, dies) in [(1, false), (0, true)] {
        let open = stage.run(2, |it| it.begin().scan(SCANNED, false))?;
        stage.hold(|_, _, message| {
            let committed = WriteOutcome::Transaction(TransactionOutcome::Committed);
            matches!(message, PeerMessage::Reply { result: Ok(Answer::Written(it)), .. } if *it == committed)
        });
        let commit = stage.start(2, |_| open.put(A).put(B).commit());
        stage.await_held()?;
        stage.lose_held();
        if dies {
            stage.kill(2);
        }
        stage.lead(SHARDS[0], next_leader)?;
        if !dies {
            must_commit(stage.finish(&commit)?)?;
        }
        stage.judge()?;
    }
    Ok(())
}

/// A commit is delayed while its transaction has a shared lock in another shard. A second reader of that row commits
/// meanwhile, and a writer must wait: a snapshot would show its row without the delayed one.
pub fn a_writer_meets_a_shared_lock() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    for scans in [false, true] {
        let [slow, fast] = [2, 0].map(|at| match scans {
            true => stage.run(at, |it| it.begin().scan(B..B + 1, false)),
            false => stage.run(at, |it| it.begin().get(vec![B])),
        });
        let (slow, fast) = (slow?, fast?);
        stage.hold(|from, _, message| {
            from == 2
                && matches!(message, PeerMessage::Request { body, .. }
                    if matches!(&body.operation, Operation::Write(write) if write.is_commit()))
        });
        let slow = stage.start(2, |_| slow.put(A).commit());
        stage.await_held()?;
        must_commit(stage.run(0, |_| fast.put(A + 1).commit())?)?;
        let writer = stage.start(1, |it| it.begin().put(B).commit());
        stage.wait(100)?;
        stage.run(1, |it| it.snapshot(Reads::of(&[A, B])))?;
        stage.release();
        must_commit(stage.finish(&slow)? & stage.finish(&writer)?)?;
        stage.judge()?;
    }
    Ok(())
}
