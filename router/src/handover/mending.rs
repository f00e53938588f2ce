//! After a lost majority a shard may have forgotten steps of handovers on which its neighbours have relied. Then some keys
//! are in two ranges, or in none, and other nodes know versions of its range that it has never had.
//!
//! Of two shards with the same keys, the one with the higher version keeps them: it has got them later. Keys without a shard
//! return to a giver that still has their rows, or else go to a neighbour if the operator says so.
//!
//! Invariants:
//!
//! * Ranges are compared only if they were all true at one moment, at which no handover could go on.
//! * Each step names the version that it was decided for, so nothing is decided twice.

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::recovering::{Plan, RecoveringError};
use crate::route::map::RangeMap;
use crate::router::Router;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_WITH_SPLITS, GroupId, HandoverRole, HandoverState, HandoverStep,
    KeyRange, META_GROUP, NodeId, ReplicaDescriptor,
};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Versions of ranges and rows jump by so much, and numbers of groups by its root: lost nodes may have used the next ones.
const SKIPPED: u64 = 1 << 32;

const PAUSE: Duration = Duration::from_millis(100);

impl Router {
    /// Makes the ranges of all shards fit together again, once those without a majority have gone on without the `lost`
    /// nodes. All get versions that no node knows yet. A shard without a copy keeps the range that is known of it. Returns the
    /// keys of which nothing is left; with `begins_empty` they go to a neighbour instead.
    ///
    /// # Errors
    ///
    /// [`RecoveringError`] if a node or a shard cannot be reached; the call may be repeated.
    pub async fn mend_ranges(
        &self,
        lost: &BTreeSet<NodeId>,
        begins_empty: bool,
        deadline: Instant,
    ) -> Result<Vec<KeyRange>, RecoveringError> {
        let core = &self.core;
        if core.cluster.risen() < FORMAT_WITH_SPLITS {
            return Ok(Vec::new());
        }
        let (mut before, mut skipped_to) = (Vec::new(), None);
        loop {
            let plan = self.look_at_remains(lost, false, deadline).await?.plan;
            for group in &plan.stillborn {
                core.end_group(*group).await?;
            }
            let highest = plan.shards.values().map(|it| it.epoch.version).max().unwrap_or(0);
            if highest <= Epoch::FIRST.version {
                return Ok(Vec::new());
            }
            if skipped_to.is_none() {
                core.reserve_groups(SKIPPED.isqrt(), deadline).await?;
            }
            let skipped_to = *skipped_to.get_or_insert(highest + SKIPPED);
            let shards = core.left_shards(&plan, core.soon().min(deadline)).await;
            let versions = shards
                .iter()
                .flatten()
                .map(|it| (it.descriptor.group, it.descriptor.epoch.version));
            let is_still = std::mem::replace(&mut before, versions.collect()) == before;
            if let Some(shards) =
                shards.filter(|shards| is_still && !shards.iter().any(|it| goes_on(it, shards)))
            {
                let steps = next_steps(&shards, skipped_to, begins_empty);
                if steps.is_empty() {
                    return Ok(KeyRange::gaps_between(
                        shards.iter().map(|it| &it.descriptor.range),
                    ));
                }
                try_join_all(
                    steps.into_iter().map(|(shard, step)| core.step(shard, step, deadline)),
                )
                .await?;
            } else if core.environment.now() >= deadline {
                return Err(RecoveringError::Changed);
            } else {
                core.pause(PAUSE).await?;
            }
        }
    }

    /// As [`Router::mend_ranges`], on a node without others and without clients, whose replicas of `groups` lead. One of them may
    /// lag behind its neighbour.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if one does not answer.
    pub async fn mend_ranges_alone(
        &self,
        groups: &BTreeSet<GroupId>,
        deadline: Instant,
    ) -> Result<(), RouteError> {
        let core = &self.core;
        loop {
            let mut present = core.lanes.descriptors();
            present.retain(|it| it.group != META_GROUP && groups.contains(&it.group));
            let states = try_join_all(present.iter().map(|it| core.state_of(it, deadline))).await?;
            let left = |state: HandoverState| Left {
                descriptor: state.report.descriptor.clone(),
                state: Some(state),
            };
            let shards: Vec<Left> = states.into_iter().map(left).collect();
            let steps = next_steps(&shards, 0, false);
            if steps.is_empty() {
                return Ok(());
            }
            try_join_all(steps.into_iter().map(|(it, step)| core.step(it, step, deadline))).await?;
        }
    }
}

/// A shard that is left, or the last that is known of one without a copy.
struct Left {
    descriptor: Descriptor,
    /// `None` without a copy.
    state: Option<HandoverState>,
}

impl RouterCore {
    /// `None` unless all that have a copy answer in time.
    async fn left_shards(self: &Arc<Self>, plan: &Plan, deadline: Instant) -> Option<Vec<Left>> {
        self.read_groups(deadline).await.ok()?;
        let shards = plan
            .shards
            .iter()
            .filter(|(group, _)| **group != META_GROUP && !self.cluster.has_ended(**group));
        let asked = shards.map(|(group, shard)| async move {
            let (range, replicas) = (shard.range.clone(), shard.copies.iter());
            let replicas = replicas
                .map(|it| ReplicaDescriptor { node: it.node, replica: it.replica })
                .collect();
            let descriptor = Descriptor { group: *group, range, epoch: shard.epoch, replicas };
            if !shard.fate.has_no_copy() {
                let state = self.state_of(&descriptor, deadline).await?;
                return Ok(Left {
                    descriptor: state.report.descriptor.clone(),
                    state: Some(state),
                });
            }
            Ok::<_, RouteError>(Left { descriptor, state: None })
        });
        try_join_all(asked).await.ok()
    }
}

/// True for a taker that will take more keys, or finish.
fn goes_on(shard: &Left, all: &[Left]) -> bool {
    let Some(HandoverRole::Taking(handover)) = shard.state.as_ref().map(|it| &it.role) else {
        return false;
    };
    all.iter().any(|other| other.descriptor.group == handover.giver.group && other.state.is_some())
}

/// First for the shards that have keys of another one, which they must not outrank meanwhile. Then for all others, until
/// each has the version `skipped_to` at least.
fn next_steps(
    shards: &[Left],
    skipped_to: u64,
    begins_empty: bool,
) -> Vec<(&Descriptor, HandoverStep)> {
    let owners =
        RangeMap::new().learn(shards.iter().map(|it| it.descriptor.clone())).unwrap_or_default();
    let mut ranges: BTreeMap<GroupId, KeyRange> = BTreeMap::new();
    for piece in owners.pieces() {
        ranges.entry(piece.descriptor.group).or_insert_with(|| piece.range.clone());
    }
    let living = shards.iter().filter_map(|it| Some((&it.descriptor, it.state.as_ref()?)));
    let own = |shard: &Descriptor| ranges.remove(&shard.group).unwrap_or_else(KeyRange::empty);
    let mut living: Vec<_> = living.clone().zip(living.map(|(shard, _)| shard).map(own)).collect();
    let rows_version =
        living.iter().map(|((_, state), _)| state.rows_version).max().unwrap_or(0) + SKIPPED;
    let assign = |shard: &Descriptor, range: &KeyRange, next_version| HandoverStep::Assign {
        version: shard.epoch.version,
        next_version,
        range: range.clone(),
        rows_version,
    };
    let shrinking = living.iter().filter(|((shard, _), range)| !range.covers(&shard.range));
    let shrinking: Vec<_> = shrinking
        .map(|((shard, _), range)| (*shard, assign(shard, range, shard.epoch.version + 1)))
        .collect();
    if !shrinking.is_empty() {
        return shrinking;
    }
    for gap in &KeyRange::gaps_between(shards.iter().map(|it| &it.descriptor.range)) {
        let has_rows = |state: &HandoverState| matches!(&state.role, HandoverRole::Giving(it) if it.range.clip(gap).is_some());
        let heirs = living
            .iter_mut()
            .filter(|((_, state), range)| has_rows(state) || begins_empty && !range.is_empty());
        let heirs = heirs
            .filter_map(|((_, state), range)| Some((has_rows(state), range.adjoin(gap)?, range)));
        if let Some((_, grown, range)) = heirs.max_by_key(|(has_rows, ..)| *has_rows) {
            *range = grown;
        }
    }
    let next_version =
        shards.iter().map(|it| it.descriptor.epoch.version + 1).fold(skipped_to, u64::max);
    let changed = living.iter().filter(|((shard, state), range)| {
        let is_stuck = matches!(state.role, HandoverRole::Giving(_) | HandoverRole::Taking(_));
        is_stuck || !range.is_empty() && (*range != shard.range || shard.epoch.version < skipped_to)
    });
    changed.map(|((shard, _), range)| (*shard, assign(shard, range, next_version))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_shard::{Handover, Members, ShardReport};

    const SKIPPED_TO: u64 = 1000;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, (!end.is_empty()).then(|| Bytes::from(end)))
    }

    fn left(group: u64, version: u64, range: KeyRange, role: HandoverRole) -> Left {
        let epoch = Epoch { version, ..Epoch::FIRST };
        let descriptor = Descriptor { group: GroupId(group), range, epoch, replicas: Vec::new() };
        let members = Members::of_voters(Vec::new());
        let state = HandoverState {
            report: ShardReport { descriptor: descriptor.clone(), members },
            role,
            keys_estimate: 0,
            rows_version: group,
            has_room: true,
            is_pinned: false,
            is_restoring: false,
        };
        Left { descriptor, state: Some(state) }
    }

    /// The ranges after all steps.
    fn mended(mut shards: Vec<Left>, begins_empty: bool) -> Vec<KeyRange> {
        for _ in 0..3 {
            let steps = next_steps(&shards, SKIPPED_TO, begins_empty);
            let steps: Vec<_> = steps.into_iter().map(|(it, step)| (it.group, step)).collect();
            for (group, step) in steps {
                let HandoverStep::Assign { next_version, range, .. } = step else { unreachable!() };
                let at = shards.iter().position(|it| it.descriptor.group == group).unwrap();
                shards[at] = left(group.0, next_version, range, HandoverRole::Idle);
            }
        }
        assert!(next_steps(&shards, SKIPPED_TO, begins_empty).is_empty());
        let with_keys = shards.iter().map(|it| &it.descriptor).filter(|it| !it.range.is_empty());
        assert!(with_keys.clone().all(|shard| shard.epoch.version >= SKIPPED_TO));
        with_keys.map(|shard| shard.range.clone()).collect()
    }

    #[test]
    fn a_giver_that_has_forgotten_its_steps_loses_the_keys_again() {
        let giver = left(1, 1, range("", ""), HandoverRole::Idle);
        let taker = left(2, 3, range("m", ""), HandoverRole::Idle);
        assert_eq!(mended(vec![giver, taker], false), [range("", "m"), range("m", "")]);
    }

    #[test]
    fn keys_that_a_taker_has_forgotten_return_to_the_giver_that_has_their_rows() {
        let was = left(2, 1, range("f", ""), HandoverRole::Idle).descriptor;
        let handover = Handover {
            range: was.range.clone(),
            giver: was,
            taker: GroupId(1),
            is_downward: false,
        };
        let taker = left(1, 1, range("", "f"), HandoverRole::Idle);
        let giver = left(2, 2, range("m", ""), HandoverRole::Giving(Box::new(handover)));
        assert_eq!(mended(vec![taker, giver], false), [range("", "f"), range("f", "")]);
    }

    #[test]
    fn keys_without_any_rows_go_to_a_neighbour_if_the_operator_says_so() {
        let shards = || {
            let giver = left(1, 2, range("", "m"), HandoverRole::Idle);
            vec![giver, left(2, 1, KeyRange::empty(), HandoverRole::Idle)]
        };
        assert_eq!(mended(shards(), false), [range("", "m")]);
        assert_eq!(mended(shards(), true), [range("", "")]);
    }
}
