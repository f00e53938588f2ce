//! The problems that one node states in its report.

use super::Problem;
use crate::admin::health::{HealthView, NodeReport};

/// Returns the problems that `report` states. Notes and shard labels are shown in the order of this
/// list.
pub(super) fn detect(report: &NodeReport) -> Vec<Problem> {
    let (view, node) = (&report.view, report.view.node_id);
    // Nodes of early releases send no health.
    let unknown = HealthView::default();
    let health = report.health.as_ref().unwrap_or(&unknown);
    let some = |shards: &[u64]| (!shards.is_empty()).then(|| shards.to_vec());
    let entries: u64 = health.behind.iter().map(|lag| lag.entries).sum();
    let single = [
        health.opening.then_some(Problem::Opening { node }),
        health.joining.then_some(Problem::AwaitsAdmission),
        (health.open && view.shards.is_empty()).then_some(Problem::NoReplicas { node }),
        health.stopping.then_some(Problem::Stopping { node }),
        health.claimed.is_some().then_some(Problem::Claimed { node }),
        health.lost_file.clone().map(|file| Problem::FileLost { node, file }),
        health.disk_full.then_some(Problem::DiskFull {
            node,
            free_bytes: None,
            reserve_bytes: None,
            is_shared: health.disk_shared,
        }),
        health.disk_slow.then_some(Problem::DiskSlow { node }),
        (entries > 0).then_some(Problem::Unapplied { node, entries }),
        some(&view.suspect).map(|shards| Problem::Suspect { node, shards }),
        some(&view.damaged).map(|shards| Problem::Damaged { node, shards }),
        some(&health.bad_blocks).map(|shards| Problem::BadBlock { node, shards }),
        health.conversion_obstacle.clone().map(|obstacle| Problem::Unconverted { node, obstacle }),
        some(&view.installing).map(|shards| Problem::Installing { node, shards }),
        some(&health.stalled).map(|shards| Problem::Stalled { node, shards }),
        health.oldest_lock.map(Problem::OldLock),
    ];
    // A shard that waits has to be dealt with before its bad block.
    let damage = health.damage.iter().cloned().map(|damage| Problem::Unrepairable { node, damage });
    let mut problems: Vec<Problem> = damage.chain(single.into_iter().flatten()).collect();
    for reason in health.leads_nothing.iter().cloned() {
        problems.push(Problem::LeadsNothing { node, reason });
    }
    for reason in health.rather_follows.iter().cloned() {
        problems.push(Problem::AvoidsLeading { node, reason });
    }
    let own = health.behind.iter().map(|lag| (lag.group, node));
    let followers = health.followers_behind.iter();
    let followers = followers.flat_map(|lag| lag.nodes.iter().map(|node| (lag.group, *node)));
    problems
        .extend(own.chain(followers).map(|(shard, node)| Problem::ReplicaBehind { shard, node }));
    problems
}

/// The differences between replicas that any of the reports states, each once.
pub(super) fn differences(reports: &[NodeReport]) -> Vec<Problem> {
    let mut problems = Vec::new();
    let healths = reports.iter().filter_map(|report| report.health.as_ref());
    for problem in healths.flat_map(|health| &health.differences).cloned().map(Problem::Difference)
    {
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    problems
}
