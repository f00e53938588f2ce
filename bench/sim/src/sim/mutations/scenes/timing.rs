//! Scenes in which a read or write falls into a short gap: before a renewal commits, between
//! the pins of a backup, just after a split, and between two leaders.

use flotilla_router::cluster::handover::SplitAt;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::{Answer, Condition, CutStep, Expiry, Operation, Write};
use flotilla_storage::store::rows_of;

use super::read_points::operation;
use crate::sim::clients::embedded::Program;
use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{A, B, SHARDS, Stage};

async fn put(it: Program, row: usize, condition: Condition, expiry: Expiry) -> Option<Answer> {
    let (key, value) = (key_of(row), "1".into());
    let write = Write::Put { key, value, condition, return_previous: false, expiry };
    it.router.start(Operation::Write(write), it.deadline).await.ok()
}

async fn exists(it: Program, row: usize) -> Option<bool> {
    let found = it.router.get_many(vec![key_of(row)], it.deadline).await.ok()?;
    Some(found[0].is_some())
}

/// A key is renewed in time, but a read comes after its old expiry and before the renewal commits.
pub fn a_renewal_commits_late() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.run(0, |it| put(it, A, Condition::Always, Expiry::After(30)))?;
    stage.hold(|from, _, _| from == 0);
    let renewal = stage.start(0, |it| put(it, A, Condition::IfPresent, Expiry::Never));
    stage.wait(60)?;
    let read = stage.start(0, |it| exists(it, A));
    stage.wait(5)?;
    stage.release();
    stage.finish(&renewal)?;
    if !stage.finish(&read)? && stage.run(0, |it| exists(it, A))? {
        let text = "a key that was read as expired exists again".to_owned();
        return Err(Violation::new(Rule::Linearizability, text));
    }
    Ok(())
}

/// A client writes to a shard that a backup has pinned, and then to one that it has not pinned yet.
pub fn writes_fall_between_two_pins() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.hold(|_, to, message| {
        to == 1 && matches!(operation(message), Some(Operation::Cut { step: CutStep::Pin, .. }))
    });
    let backup = stage.start(2, |it| async move {
        let (point, mut keys) = (it.router.take_cut(it.deadline).await.ok()?, Vec::new());
        for at in 0..point.shards().len() {
            let chunk = point.chunk(at, None, 0, 1 << 20).await.ok()?;
            keys.extend(rows_of(&chunk.rows).ok()?.into_iter().map(|(key, _)| key));
        }
        Some(keys)
    });
    stage.await_held()?;
    // The first write should wait until the backup gives up this attempt.
    stage.put(0, A)?;
    stage.put(1, B)?;
    stage.release();
    let keys = stage.finish(&backup)?;
    if keys.contains(&key_of(B)) && !keys.contains(&key_of(A)) {
        let text = "a backup has a client's second write without its first".to_owned();
        return Err(Violation::new(Rule::OneMoment, text));
    }
    Ok(())
}

/// Reads of both halves of a shard are sent before its split, and arrive after it.
pub fn reads_arrive_after_a_split() -> Result<(), Violation> {
    let (mut stage, rows) = (Stage::new()?, [B, B + 2]);
    for row in rows {
        stage.put(1, row)?;
    }
    stage.hold(|from, _, message| from == 2 && matches!(message, PeerMessage::Request { .. }));
    let reads = rows.map(|row| stage.start(2, move |it| exists(it, row)));
    stage.await_held()?;
    stage.run(1, |it| async move {
        it.router.split(SHARDS[1], SplitAt::Key(key_of(B + 1)), it.deadline).await.ok()
    })?;
    stage.release();
    for read in &reads {
        if !stage.finish(read)? {
            let text = "a key that nobody has deleted is absent after a split".to_owned();
            return Err(Violation::new(Rule::Linearizability, text));
        }
    }
    Ok(())
}

/// A transaction reads expiring rows under two leaders, which convert their shard's times by different offsets.
pub fn a_transaction_outlasts_a_leader_and_its_wall_clock() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    let reading = stage.start(2, |program| program.use_cart_slowly(400));
    stage.wait(100)?;
    stage.set_wall_clocks(-60_000);
    stage.lead(SHARDS[0], 1)?;
    stage.finish(&reading)?.judge()
}
