//! Scripted forced recoveries on a node that has restarted after a merge. It knows the shards only
//! as they were founded, and the merge shows only in the meta group's list of ended groups.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_router::cluster::handover::SplitAt;
use flotilla_router::transport::PeerMessage;
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, META_GROUP, Reader};

use super::loss_during_faults;
use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Rule, Violation};
use crate::sim::state::{SimEvent, name};
use crate::sim::world::Death;
use crate::sim::world::stage::{A, B, SHARDS, Stage};

const SURVIVOR: usize = 2;

/// The survivor's replicas have missed the merge.
///
/// # Errors
///
/// If keys are not served after the recovery, or by a shard that is listed as ended.
pub fn stale_copies_are_left() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.hold(|_, to, message| {
        to == SURVIVOR && matches!(message, PeerMessage::Raft(it) if it.group != META_GROUP)
    });
    merge(&mut stage, SHARDS[1], SHARDS[0])?;
    recover_without(stage, &[])
}

/// The survivor has no replica of the merged shard.
///
/// # Errors
///
/// As [`stale_copies_are_left`].
pub fn no_copy_is_left() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    merge(&mut stage, SHARDS[1], SHARDS[0])?;
    recover_without(stage, &[SHARDS[0]])
}

/// All keys have moved to a new shard, of which the survivor has no replica.
///
/// # Errors
///
/// As [`stale_copies_are_left`].
pub fn all_known_shards_have_ended() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    let taker = stage.run(0, |it| async move {
        it.router.split(SHARDS[0], SplitAt::Key(key_of(A)), it.deadline).await.ok()
    })?;
    stage.wait(2000)?;
    SHARDS.into_iter().try_for_each(|giver| merge(&mut stage, giver, taker))?;
    recover_without(stage, &[taker])
}

fn merge(stage: &mut Stage, giver: GroupId, taker: GroupId) -> Result<(), Violation> {
    stage.run(0, |it| async move { it.router.merge(giver, taker, it.deadline).await.ok() })?;
    stage.wait(3000)
}

/// Loses the other nodes, and deletes the survivor's replicas of `moved`, as if they had been
/// elsewhere. Then restarts the survivor, and recovers the cluster.
fn recover_without(mut stage: Stage, moved: &[GroupId]) -> Result<(), Violation> {
    stage.world.sim.judges.most_are_lost();
    stage.world.sim.judges.history_is_lost();
    stage.kill(0);
    stage.kill(1);
    stage.world.with_incarnation(SURVIVOR, None, |life, _, _| {
        moved.iter().for_each(|group| life.mailbox.put(*group, Event::GroupEnded));
        true
    });
    stage.wait(1000)?;
    stage.world.die(SURVIVOR, Death::Kill);
    stage.world.sim.after(Duration::ZERO, SimEvent::Reopen(SURVIVOR));
    (0..3).try_for_each(|_| stage.wait(5000))?;
    let outcome = stage.run(SURVIVOR, |it| async move {
        Some(loss_during_faults::recover(it.router, BTreeSet::from([name(0), name(1)]), true).await)
    })?;
    outcome.map_err(|error| Violation::new(Rule::Liveness, error.to_string()))?;
    stage.wait(2000)?;
    stage.put(SURVIVOR, A)?;
    stage.put(SURVIVOR, B)?;
    let replicas = SHARDS.into_iter().flat_map(|group| stage.world.hosted(group));
    let mut shards = replicas.map(|(_, hosted)| hosted.replica.descriptor());
    match shards.find(|shard| is_listed_as_ended(&stage, shard.group)) {
        Some(shard) => Err(Violation::new(Rule::Liveness, format!("{shard:?} is listed as ended"))),
        None => Ok(()),
    }
}

/// Decodes the stored group list, because the router may never have read it.
fn is_listed_as_ended(stage: &Stage, group: GroupId) -> bool {
    stage.world.hosted(META_GROUP).into_iter().any(|(_, meta)| {
        let row = meta.replica.view().get(b"groups").ok().flatten().expect("a group has ended");
        let mut input = Reader::new(row.value);
        let runs = input.u64().and_then(|_next| input.list(16, |it| Ok(it.u64()?..=it.u64()?)));
        runs.expect("the list is intact").iter().any(|run| run.contains(&group.0))
    })
}
