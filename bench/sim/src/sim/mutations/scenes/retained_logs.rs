//! What leaders keep for absent followers when their node's logs reach the limit.

use std::sync::Arc;

use flotilla_shard::effects::Event;
use flotilla_shard::replica::LogBudget;
use flotilla_shard::snapshot::SnapshotEvent;
use flotilla_shard::{Expiry, GroupId, ReplicaId};

use super::small_group::{SmallGroup, require};
use crate::sim::judges::Violation;

fn write(group: &mut SmallGroup, rows: u64) -> flotilla_shard::raft::Position {
    (0..rows).for_each(|_| group.put("key", Expiry::Never));
    group.checkpoint()
}

/// About how many rows the leader's log holds.
fn kept_rows(group: &SmallGroup) -> u64 {
    group.replicas[0].log_bytes() / 1000
}

/// Gives the leaders a common budget, which is this percentage of what they hold.
fn limit(groups: &mut [SmallGroup], percent: u64) {
    let total =
        |groups: &[SmallGroup]| groups.iter().map(|it| it.replicas[0].log_bytes()).sum::<u64>();
    let (budget, bytes) = (Arc::new(LogBudget::default()), total(groups) * percent / 100);
    groups.iter_mut().for_each(|it| it.replicas[0].attach_log_budget(budget.clone()));
    for _ in 0..4 {
        // Lanes act one after the other, and report their totals later.
        let stale = total(groups);
        for at in 0..groups.len() {
            budget.review([stale, 0], groups.len() as u64, [bytes, u64::MAX]);
            groups[at].handle(Event::Trim);
        }
    }
}

/// A group whose last replica has missed so many rows.
fn after_an_absence(number: u64, size: usize, rows: u64) -> SmallGroup {
    let mut group = SmallGroup::start(number, size as u64);
    // Too few for a compaction by themselves.
    write(&mut group, 7);
    group.absent = vec![size - 1];
    write(&mut group, rows);
    group
}

fn snapshots_on_return(group: &mut SmallGroup) -> Vec<ReplicaId> {
    group.absent.clear();
    group.pass(10);
    group.snapshots.clone()
}

/// Eight logs have one size. First unneeded entries go, and then only some of the logs.
pub(crate) fn a_node_misses_more_than_fits() -> Result<(), Violation> {
    for (percent, due, is_full) in [(95, 0, false), (45, 4, false), (45, 4, true)] {
        let mut groups = Vec::from_iter((1..=8).map(|number| after_an_absence(number, 3, 20)));
        groups.iter_mut().for_each(|it| it.now.conditions.is_disk_full = is_full);
        limit(&mut groups, percent);
        let count = groups.iter_mut().flat_map(snapshots_on_return).count();
        require(count == due, &format!("{count} of 8 shards get a snapshot instead of {due}"))?;
    }
    Ok(())
}

/// Of five copies one is dead, and one is slow or has died a moment later.
pub(crate) fn two_followers_are_behind() -> Result<(), Violation> {
    for (between, due) in [(60, 1), (1, 2)] {
        let mut groups = [after_an_absence(1, 5, between)];
        groups[0].absent.push(3);
        write(&mut groups[0], 20);
        limit(&mut groups, 50);
        let [mut group] = groups;
        write(&mut group, 20);
        require(
            (kept_rows(&group) == 0) == (due == 2),
            "the log is not that of the followers which it reaches",
        )?;
        require(snapshots_on_return(&mut group).len() == due, "a slow follower gets a snapshot")?;
    }
    Ok(())
}

/// A snapshot waits behind others for a hundred checkpoints. One more falls between its export and its pin.
pub(crate) fn a_snapshot_is_queued() -> Result<(), Violation> {
    let mut groups = [after_an_absence(1, 3, 20)];
    limit(&mut groups, 0);
    let [mut group] = groups;
    assert_eq!(snapshots_on_return(&mut group), [ReplicaId(3)]);
    for _ in 0..100 {
        write(&mut group, 10);
        require(kept_rows(&group) < 20, "the log grows while a snapshot is queued")?;
    }
    let position = write(&mut group, 10);
    write(&mut group, 10);
    group.handle(Event::Snapshot(Box::new(SnapshotEvent::Pinned { group: GroupId(1), position })));
    (0..3).for_each(|_| _ = write(&mut group, 10));
    require(kept_rows(&group) >= 40, "the log behind a snapshot is compacted")
}
