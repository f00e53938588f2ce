//! The operator's help for a handover that waits for disk space below format 20.
//!
//! Such a handover cannot end early, and its giver keeps the moved rows until the end, even if clients
//! have deleted them at the taker. These rows alone can keep the disk nearly full. An upgrade would help,
//! but lost nodes cannot agree to one. So the operator enlarges the disk until the handover has ended,
//! and the recovery is judged at the original size.

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::{FORMAT_19, FORMAT_20, HandoverRole, Operation, Write};

use super::World;
use super::stage::{SHARDS, Stage};
use crate::sim::clients::lists;
use crate::sim::clock::nanos;
use crate::sim::judges::Violation;
use crate::sim::node::Incarnation;
use crate::sim::options::combined::{Ballast, CombinedOptions};
use crate::sim::state::Phase;

impl World {
    /// Enlarges the disks on which such handovers wait, and restores the size of all others. The cluster
    /// first gets half of the time for recovery without help.
    pub(super) fn lend_space(&mut self) {
        let is_late = self.sim.now - self.healed_at > nanos(self.sim.options.liveness_max()) / 2;
        let may_help = is_late && self.is_ballast_deleted();
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let is_needed = may_help
                && node.marks.risen < FORMAT_20
                && node.life.as_ref().is_some_and(|life| {
                    (life.room.is_scarce || life.room.is_enlarged()) && self.drives_handover(life)
                });
            let Some(life) = &mut self.nodes[at].life else { continue };
            if life.room.is_enlarged() != is_needed {
                life.room.set_enlarged(is_needed);
                self.sim.add("disks enlarged for a handover", is_needed.into());
            }
        }
    }

    /// True if the node leads the taker of a handover that has begun.
    fn drives_handover(&self, life: &Incarnation) -> bool {
        life.replicas.values().filter(|it| it.is_leader()).any(|taker| {
            let HandoverRole::Taking(handover) = taker.replica.handover_role() else {
                return false;
            };
            let givers = self.hosted(handover.giver.group);
            givers.iter().any(|(_, giver)| giver.replica.handover_role().gives(handover))
        })
    }
}

/// A run recovers although it ends at format 19 with a merge that waits for space.
///
/// # Errors
///
/// If a judge objects.
pub fn a_waiting_merge_ends_with_more_space() -> Result<(), Violation> {
    let mut stage = waiting_merge()?;
    stage.world.phase = Phase::Quiet;
    while stage.world.phase == Phase::Quiet {
        stage.wait(100)?;
        stage.world.review();
    }
    assert_eq!(stage.shards(), 1);
    assert!(lives(&mut stage).all(|life| !life.room.is_enlarged() && !life.room.is_scarce));
    stage.world.sim.judges.verdict()
}

/// An upgrade ends a merge that waits for space at format 19, and frees the space of the moved rows.
///
/// # Errors
///
/// If it does not, or a judge objects.
pub fn a_waiting_merge_ends_with_an_upgrade() -> Result<(), Violation> {
    let mut stage = waiting_merge()?;
    for node in &mut stage.world.nodes {
        node.marks = node.life.as_mut().expect("the node is up").upgrade.finish();
    }
    stage.until("the end of the merge", |it| it.world.unfinished_handover().is_none())?;
    assert_eq!(stage.shards(), 2);
    stage.until("free space", |it| it.world.lack_of_room().is_none())
}

/// A cluster that is held at format 19 amid a merge. A list has moved and is deleted, but the giver's copy
/// keeps all disks nearly full.
fn waiting_merge() -> Result<Stage, Violation> {
    let mut stage = Stage::unprepared(|options| {
        options.changes.starts_newest = false;
        options.checkpoint_age = Duration::from_secs(1);
        options.combined = Some(CombinedOptions {
            first_format: FORMAT_19,
            upgrade_at: Duration::ZERO,
            slow_programs: 0,
            saves_merges: false,
            ballast: Some(Ballast { disk_bytes: 1500 << 10, is_list: true }),
            has_harsh_day: false,
        });
    });
    // In this phase no operator upgrades the cluster, and no client fills the disks.
    stage.world.phase = Phase::Healed;
    for node in &mut stage.world.nodes {
        let life = node.life.as_mut().expect("the node is up");
        node.marks = life.upgrade.hold().expect("the format is not the newest");
        life.room.set_enlarged(true);
    }
    stage.prepare(FORMAT_19)?;

    let list = Bytes::from("01/q");
    for _ in 0..14 {
        write(&mut stage, lists::push(list.clone(), 10, 7000))?;
    }
    write(&mut stage, lists::push("01/r".into(), 1, 1))?;
    stage.wait(3000)?;
    stage.start(
        0,
        |it| async move { it.router.merge(SHARDS[1], SHARDS[0], it.deadline).await.ok() },
    );
    stage.until("the move of the list", |it| {
        it.world.led(SHARDS[0]).is_some_and(|(_, taker)| taker.descriptor.range.contains(&list))
    })?;
    lives(&mut stage).for_each(|life| life.room.set_enlarged(false));
    write(&mut stage, Write::Delete { keys: vec![list] })?;
    for _ in 0..20 {
        stage.wait(1000)?;
    }
    assert!(stage.world.lack_of_room().is_some() && stage.world.unfinished_handover().is_some());
    Ok(stage)
}

fn write(stage: &mut Stage, write: Write) -> Result<(), Violation> {
    stage.run(0, |it| async move {
        it.router.start(Operation::Write(write), it.deadline).await.ok().map(drop)
    })
}

fn lives(stage: &mut Stage) -> impl Iterator<Item = &mut Incarnation> {
    stage.world.nodes.iter_mut().filter_map(|node| node.life.as_mut())
}
