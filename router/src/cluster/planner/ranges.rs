//! Chooses the shards to split and to merge.
//!
//! A shard splits above a limit, and two shards merge when together they are below a quarter of
//! that limit. So splits and merges do not undo each other unless size or load changes by a factor
//! of four.
//!
//! What is absent: the key at which a shard splits (its leader chooses it), and handing keys over.

use super::balance::{PlannerInput, StableShard};
use super::policy::{GROWN_BYTES_MAX, SizeLimits};
use super::state::Planner;
use super::step::{Action, Hold, Reason, Step};
use crate::metadata::load_stats::ShardStats;
use crate::metadata::order::{Order, OrderKind};
use flotilla_shard::{GroupId, META_GROUP, NodeId, ShardReport};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A shard is split by load only if it has more than this many tenths of the average load per lane.
/// Shards with less load can be spread evenly without splitting.
const LANE_TENTHS: u64 = 6;

/// Plans at most one split and one merge per node, among the shards that the node leads.
pub(super) fn plan(
    outlook: &PlannerInput<'_>,
    planner: &Planner<'_>,
    steady: &[StableShard<'_>],
) -> Vec<Step> {
    let mut due = due_splits(outlook, planner, steady);
    due.sort_by_key(|(shard, _)| Reverse((shard.figures.load, shard.figures.bytes)));
    let mut occupied: BTreeSet<NodeId> = BTreeSet::new();
    due.retain(|(shard, _)| occupied.insert(shard.leader));
    let splits = due.into_iter().map(|(shard, (duty, reason))| step(shard, duty, reason));
    splits.chain(merges(outlook, steady)).collect()
}

/// The shards that are due to split as soon as their leaders have time.
pub(super) fn waiting(
    outlook: &PlannerInput<'_>,
    planner: &Planner<'_>,
    steady: &[StableShard<'_>],
) -> BTreeSet<GroupId> {
    due_splits(outlook, planner, steady).iter().map(|(shard, _)| shard.figures.group).collect()
}

/// The shards above a limit that cannot split now.
pub(super) fn held(outlook: &PlannerInput<'_>, limits: &SizeLimits) -> Vec<(GroupId, Hold)> {
    let hold = |report: &ShardReport| {
        let figures = outlook.figures.shards.get(&report.descriptor.group)?;
        let (bytes, declined) = (figures.bytes, figures.declined);
        if figures.version != report.descriptor.epoch.version || declined.is_handing_over() {
            return None;
        }
        if !is_large(outlook, limits, figures) {
            let is_held =
                declined.split_by_load && (1..figures.load).contains(&outlook.policy.split_load);
            return is_held.then_some((figures.group, Hold::Indivisible(figures.load)));
        }
        let is_full =
            |node: &NodeId| outlook.figures.nodes.get(node).is_some_and(|it| !it.takes_replicas);
        let full = report.members.voters.iter().map(|voter| voter.node).find(is_full);
        let hold = match full {
            _ if declined.has_single_key() => Hold::SingleKey(bytes),
            Some(node) => Hold::NoRoom(node),
            None => declined.handover.then_some(Hold::Failed)?,
        };
        Some((figures.group, hold))
    };
    outlook.view.shards.values().filter_map(hold).collect()
}

/// The shards that get no further replica yet, because they have grown on a lone node and split
/// first. A snapshot is sent whole, and begins again after any failure.
pub(super) fn before_copies(outlook: &PlannerInput<'_>, planner: &Planner<'_>) -> Vec<GroupId> {
    let has_room = |node| outlook.figures.nodes.get(&node).is_some_and(|it| it.takes_replicas);
    let may_wait = |report: &&ShardReport| {
        let members = &report.members;
        matches!(members.voters[..], [only] if planner.is_ready(only.node) && has_room(only.node))
            && members.learners.is_empty()
            && !members.is_joint()
            && report.descriptor.group != META_GROUP
            && !planner.placed.contains(&report.descriptor.group)
            && !planner.is_at_rest(report)
            && !outlook.is_paused
    };
    let will_split = |figures: &ShardStats| {
        figures.bytes > GROWN_BYTES_MAX
            && is_large(outlook, &planner.size_limits, figures)
            && (!figures.declined.handover || figures.declined.is_handing_over())
    };
    let (mut large, mut unmeasured) = (Vec::new(), Vec::new());
    for group in outlook.view.shards.values().filter(may_wait).map(|it| it.descriptor.group) {
        match outlook.figures.shards.get(&group) {
            Some(figures) if will_split(figures) => large.push(group),
            Some(_) => {}
            None => unmeasured.push(group),
        }
    }
    // For one period after a split, the lower half has the size of the whole, and the upper has none.
    if !large.is_empty() {
        large.extend(unmeasured);
    }
    large
}

fn is_large(outlook: &PlannerInput<'_>, limits: &SizeLimits, figures: &ShardStats) -> bool {
    let limit = limits.get(&figures.group).unwrap_or(&outlook.policy.split_bytes);
    (1..figures.bytes).contains(limit)
}

fn due_splits<'s, 'v>(
    outlook: &PlannerInput<'_>,
    planner: &Planner<'_>,
    shards: &'s [StableShard<'v>],
) -> Vec<(&'s StableShard<'v>, (OrderKind, Reason))> {
    let (policy, nodes) = (outlook.policy, &outlook.figures.nodes);
    let lanes: u64 = planner.ready.iter().map(|node| u64::from(nodes[node].lanes)).sum();
    let known = outlook.figures.shards.values();
    let existing = known.filter(|figures| outlook.view.shards.contains_key(&figures.group));
    let total: u64 = existing.map(|figures| figures.load).sum();
    let has_spare = planner.ready.iter().any(|node| !nodes[node].is_saturated);
    let load_max = match lanes > 1 && has_spare && policy.split_load > 0 {
        true => policy.split_load.max(total / lanes * LANE_TENTHS / 10),
        false => u64::MAX,
    };
    let split = |shard: &StableShard<'_>| {
        let figures = shard.figures;
        if figures.load > load_max && !figures.declined.split_by_load {
            return Some((OrderKind::SplitByLoad, Reason::Hot(figures.load)));
        }
        is_large(outlook, &planner.size_limits, figures)
            .then_some((OrderKind::SplitBySize, Reason::Large(figures.bytes)))
    };
    let due = shards.iter().filter_map(|shard| Some((shard, split(shard)?)));
    // A split needs free space, because rows are copied before the originals are deleted.
    due.filter(|(shard, _)| !shard.figures.declined.handover && has_room(outlook, shard)).collect()
}

fn merges(outlook: &PlannerInput<'_>, shards: &[StableShard<'_>]) -> Vec<Step> {
    let small = shards.iter().filter(|it| it.figures.is_small && !it.figures.declined.handover);
    let mut small: Vec<&StableShard<'_>> = small.collect();
    small.sort_unstable_by_key(|shard| &shard.report.descriptor.range.start);
    let mut occupied: BTreeSet<NodeId> = BTreeSet::new();
    let (mut steps, mut rest) = (Vec::new(), &small[..]);
    while let [left, right, ..] = rest {
        let border = &right.report.descriptor.range.start;
        let bytes = left.figures.bytes + right.figures.bytes;
        // The smaller shard is merged into the larger.
        let (giver, taker) =
            if left.figures.bytes < right.figures.bytes { (left, right) } else { (right, left) };
        let merges = left.report.descriptor.range.end.as_ref() == Some(border)
            && outlook.borders.binary_search(border).is_err()
            && outlook.policy.is_small(bytes, left.figures.load + right.figures.load)
            && has_room(outlook, taker)
            && occupied.insert(giver.leader);
        if merges {
            steps.push(step(giver, OrderKind::Merge(taker.figures.group), Reason::Small(bytes)));
        }
        rest = &rest[1 + usize::from(merges)..];
    }
    steps
}

fn has_room(outlook: &PlannerInput<'_>, shard: &StableShard<'_>) -> bool {
    let mut voters = shard.report.members.voters.iter();
    voters.all(|voter| outlook.figures.nodes[&voter.node].takes_replicas)
}

fn step(shard: &StableShard<'_>, duty: OrderKind, reason: Reason) -> Step {
    let (group, version) = (shard.figures.group, shard.figures.version);
    Step { group, action: Action::Order(shard.leader, Order { group, version, duty }), reason }
}
