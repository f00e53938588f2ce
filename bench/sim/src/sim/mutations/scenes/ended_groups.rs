//! Scenes at the end of a merge, when the source's group is listed as ended.

use std::collections::BTreeSet;

use flotilla_router::transport::PeerMessage;
use flotilla_shard::META_GROUP;

use crate::sim::clients::embedded::Program;
use crate::sim::judges::{Rule, Violation};
use crate::sim::state::name;
use crate::sim::world::stage::{B, SHARDS, Stage};

async fn merge(it: Program) -> Option<()> {
    it.router.merge(SHARDS[1], SHARDS[0], it.deadline).await.ok()
}

/// Waits until the node `at` knows that the source's group has ended.
fn await_end(stage: &mut Stage, at: usize) -> Result<(), Violation> {
    let router = stage.program(at).router;
    stage.until("the end of the merged group", |_| router.cluster().has_ended(SHARDS[1]))
}

/// The replicas of node 2 miss a merge, of which its router learns. Then the other nodes are lost,
/// so the replica of the ended group has the last copy of its rows.
pub fn the_survivor_has_missed_a_merge() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.put(1, B)?;
    stage.wait(100)?;
    stage.hold(|_, to, message| {
        to == 2 && matches!(message, PeerMessage::Raft(it) if it.group != META_GROUP)
    });
    stage.run(0, merge)?;
    stage.put(2, B + 1)?;
    await_end(&mut stage, 2)?;
    stage.wait(100)?;
    stage.kill(0);
    stage.kill(1);
    stage.wait(100)?;
    let missing = stage.run(2, |it| async move {
        let lost = BTreeSet::from([name(0), name(1)]);
        Some(it.router.look_at_remains(&lost, false, it.deadline).await.ok()?.plan.missing())
    })?;
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!("a recovery gives up {missing:?}, although the survivor had all keys");
    Err(Violation::new(Rule::KeysLast, text))
}

/// The disks fill up just before the end of a merge, which would free the source's replicas.
pub fn a_merge_ends_on_a_full_disk() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.lead(SHARDS[1], 0)?;
    stage.lead(META_GROUP, 2)?;
    stage.start(0, merge);
    stage.until("the move of the last keys", |stage| stage.shards() == 1)?;
    stage.hold(|_, _, message| {
        matches!(message, PeerMessage::Request { body, .. }
            if body.group == META_GROUP && body.operation.is_write())
    });
    stage.await_held()?;
    stage.fill_disks();
    stage.release();
    await_end(&mut stage, 0)
}
