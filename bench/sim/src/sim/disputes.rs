//! Scenes in which a comparison finds a wrong value at a shard's leader. Each fails if the value spreads.

use flotilla_router::transport::PeerMessage;
use flotilla_shard::META_GROUP;

use super::judges::Violation;
use super::slow_snapshots::{delay_record, expect_one_record};
use super::world::forgery::FORGED;
use super::world::stage::{SHARDS, Stage};

/// The node that drives the comparisons, and has the right value.
const SOUND: usize = 0;

/// The node that misses the first comparison.
const ABSENT: usize = 1;

/// The node that has the wrong value, and leads.
const FAULTY: usize = 2;

const ALL: [usize; 3] = [SOUND, ABSENT, FAULTY];

fn stage(watched: &[usize]) -> Result<Stage, Violation> {
    // With this much log, a node that returns needs no snapshot.
    let mut stage = Stage::with(|options| options.log_share_bytes = 1 << 20)?;
    stage.lead(META_GROUP, SOUND)?;
    stage.forge(FAULTY)?;
    stage.lead(FORGED, FAULTY)?;
    stage.watch_forgery(watched);
    Ok(stage)
}

/// Runs a comparison, which must find a difference.
fn compare(stage: &mut Stage) -> Result<(), Violation> {
    stage.run(SOUND, |it| async move {
        let report = it.router.verify(u64::MAX, it.deadline, &mut |_| {}).await.ok()?;
        report.differences.first().map(|_| ())
    })
}

/// Runs a comparison that finds no majority.
fn dispute(stage: &mut Stage) -> Result<(), Violation> {
    stage.kill(ABSENT);
    stage.wait(100)?;
    compare(stage)
}

fn repair(stage: &mut Stage) -> Result<(), Violation> {
    compare(stage)?;
    stage.until("the end of the wrong value", |stage| stage.wrong_copies(&ALL).is_empty())
}

/// The finding arrives while a merge is about to move its first keys. The third voter then decides it.
///
/// # Errors
///
/// If the merge copies the wrong value, or the replica is not repaired.
pub fn a_merge_is_under_way() -> Result<(), Violation> {
    let mut stage = stage(&ALL)?;
    stage.hold(|_, _, message| {
        matches!(message, PeerMessage::Request { body, .. }
            if body.group == FORGED && body.operation.is_write())
    });
    let merge = stage.start(SOUND, |it| async move {
        it.router.merge(FORGED, SHARDS[0], it.deadline).await.err()
    });
    stage.await_held()?;
    dispute(&mut stage)?;
    stage.release();
    stage.finish(&merge)?;
    stage.bring_back(ABSENT)?;
    repair(&mut stage)
}

/// The only replica that contradicts the leader asks it for a snapshot, after a restart has emptied its node's cache.
///
/// # Errors
///
/// If it gets the leader's rows.
pub fn the_other_copy_needs_a_snapshot() -> Result<(), Violation> {
    let mut stage = stage(&ALL)?;
    dispute(&mut stage)?;
    stage.bring_back(ABSENT)?;
    stage.kill(SOUND);
    stage.bring_back(SOUND)?;
    stage.lead(FORGED, FAULTY)?;
    stage.request_snapshot(SOUND)?;
    stage.wait(5000)
}

/// The third voter returns and takes a snapshot, so that two of three replicas have the wrong value.
///
/// # Errors
///
/// If that majority rebuilds the last right copy.
pub fn the_absent_voter_needs_a_snapshot() -> Result<(), Violation> {
    let mut stage = stage(&[SOUND])?;
    dispute(&mut stage)?;
    stage.bring_back(ABSENT)?;
    stage.request_snapshot(ABSENT)?;
    stage.until("the snapshot", |stage| !stage.wrong_copies(&[ABSENT]).is_empty())?;
    compare(&mut stage)
}

/// As [`the_absent_voter_needs_a_snapshot`], over a slow link. The offers of a disputed shard are checked too.
///
/// # Errors
///
/// If the shard's record is repeated, or the last right copy is rebuilt.
pub fn the_absent_voter_has_a_slow_link() -> Result<(), Violation> {
    let mut stage = stage(&[SOUND])?;
    dispute(&mut stage)?;
    stage.bring_back(ABSENT)?;
    stage.run(ABSENT, |it| async move { it.router.read_disputes().await.remove(&FORGED) })?;
    delay_record(&mut stage, ABSENT)?;
    expect_one_record(&mut stage)?;
    compare(&mut stage)
}

/// A replica is rebuilt while the checkpoints of the others are older than its wrong entry.
///
/// # Errors
///
/// If it applies that entry again.
pub fn the_log_has_the_wrong_entry() -> Result<(), Violation> {
    repair(&mut stage(&ALL)?)
}
