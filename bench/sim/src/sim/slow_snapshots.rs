//! Scenes in which the `End` of a snapshot is slow to arrive, so that its sender's repeated offers follow right behind it.
//! No message is lost, so the shard's record must be sent only once.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use flotilla_router::transport::PeerMessage;
use flotilla_shard::{META_GROUP, SnapshotMessage};

use super::judges::{Rule, Violation};
use super::world::stage::{B, Stage};

/// The node that takes the snapshot. It leads no group, so it has to ask another node for the findings.
const FOLLOWER: usize = 2;

/// The offers arrive while the follower reads the findings.
///
/// # Errors
///
/// If the record is repeated, or the snapshot is not installed.
pub fn the_findings_are_being_read() -> Result<(), Violation> {
    let mut stage = stage()?;
    stage.put(0, B)?;
    delay_record(&mut stage, FOLLOWER)?;
    expect_one_record(&mut stage)
}

/// The meta group's leader dies, so that the follower waits long for the findings.
///
/// # Errors
///
/// If the record is repeated, or the snapshot is not installed.
pub fn the_meta_group_has_no_leader() -> Result<(), Violation> {
    let mut stage = stage()?;
    stage.put(0, B)?;
    delay_record(&mut stage, FOLLOWER)?;
    stage.kill(0);
    expect_one_record(&mut stage)
}

/// The shard has no rows, and the follower's disk is slow.
///
/// # Errors
///
/// If the record is repeated, or the snapshot is not installed.
pub fn the_shard_is_empty() -> Result<(), Violation> {
    let mut stage = stage()?;
    delay_record(&mut stage, FOLLOWER)?;
    stage.set_sync_max(Duration::from_millis(100));
    expect_one_record(&mut stage)
}

fn stage() -> Result<Stage, Violation> {
    let mut stage = Stage::new()?;
    stage.lead(META_GROUP, 0)?;
    Ok(stage)
}

/// Makes the node `at` ask for a snapshot, and holds its `End` and the next two offers.
pub(super) fn delay_record(stage: &mut Stage, at: usize) -> Result<(), Violation> {
    stage.request_snapshot(at)?;
    let offers = Rc::new(Cell::new(0));
    let (counter, mut has_ended) = (offers.clone(), false);
    stage.hold(move |_, _, message| match message {
        PeerMessage::Snapshot(SnapshotMessage::End { .. }) => {
            has_ended = true;
            true
        }
        PeerMessage::Snapshot(SnapshotMessage::Offer(_)) if has_ended => {
            counter.set(counter.get() + 1);
            true
        }
        _ => false,
    });
    stage.until("two offers behind the record", |_| offers.get() == 2)
}

/// Delivers the held messages, and counts the records until the snapshot is installed.
pub(super) fn expect_one_record(stage: &mut Stage) -> Result<(), Violation> {
    let (records, is_installed) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
    let (counter, flag) = (records.clone(), is_installed.clone());
    stage.release();
    stage.hold(move |_, _, message| {
        match message {
            PeerMessage::Snapshot(SnapshotMessage::End { .. }) => counter.set(counter.get() + 1),
            PeerMessage::Snapshot(SnapshotMessage::Installed { .. }) => flag.set(true),
            _ => {}
        }
        false
    });
    stage.until("the installation", |_| is_installed.get())?;
    // A repetition may still be on its way.
    stage.wait(100)?;
    match records.get() {
        1 => Ok(()),
        count => {
            let text = format!("a snapshot's record was sent {count} times, and none was lost");
            Err(Violation::new(Rule::Liveness, text))
        }
    }
}
