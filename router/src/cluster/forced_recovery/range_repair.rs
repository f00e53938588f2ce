//! Makes the key ranges of the shards fit together again after a forced recovery.
//!
//! A recovered shard may have lost steps of handovers on which its neighbours have relied. Some keys are then in two ranges
//! or in none, and other nodes know versions of its range that it has never had. The repair ends all handovers where they
//! are. It then assigns each shard the keys that [`divide`] computes for it, at a version higher than any node knows.
//!
//! Invariants:
//!
//! * Ranges are compared only if they were all current at one moment, at which no shard was taking keys.
//! * Each step carries the version of the range for which it was decided, so it takes effect at most once.
//! * A shard gains keys only after all other shards have lost them.
//! * Rows are set aside before a step deletes them.

use super::key_ownership::{HeldKeys, divide, ranges_outside};
use super::wire::RecoveryRequest;
use super::{Fate, ForcedRecoveryError, Plan, RecoveryAssessment, SetAsideRows, ShardPlan};
use crate::backup::restore::RestoreError;
use crate::cluster::handover::{group_ids, requests};
use crate::cluster::rpc::RpcError;
use crate::error::RouteError;
use crate::router::Router;
use flotilla_shard::forced_recovery::{Condition, SKIPPED};
use flotilla_shard::{
    Descriptor, GroupId, HandoverRole, HandoverState, HandoverStep, KeyRange, META_GROUP, NodeId,
    ReplicaDescriptor,
};
use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::time::Instant;

/// The result of a forced recovery.
#[derive(Clone, Debug)]
pub struct RecoveryOutcome {
    /// The outcome for each shard. If shards were to restart empty, the keys that the plan lists as
    /// missing are served again.
    pub plan: Plan,
    /// The rows that replicas had to give up, and where they were saved.
    pub set_aside: Vec<SetAsideRows>,
}

impl Router {
    /// Recovers all shards according to `remains`, and repairs their ranges. The meta group must
    /// have been recovered first. With `begins_empty`, keys for which no replica has rows are
    /// served again, as absent.
    ///
    /// # Errors
    ///
    /// [`ForcedRecoveryError`]. Some shards may have been recovered. The call may be retried after
    /// another preparation.
    pub async fn recover_shards(
        &self,
        remains: &RecoveryAssessment,
        begins_empty: bool,
        deadline: Instant,
    ) -> Result<RecoveryOutcome, ForcedRecoveryError> {
        let (lost, skipped_to, set_aside) = (&remains.plan.lost, None, Vec::new());
        let mut repair =
            RangeRepair { router: self, lost, begins_empty, deadline, skipped_to, set_aside };
        repair.set_aside_given(&remains.plan).await?;
        repair.begin(&remains.plan).await?;
        self.go_on(remains, |_| true, deadline).await?;
        if remains.plan.may_have_missed_merges() {
            group_ids::read_groups(&self.core, deadline).await?;
        }
        // The logs may have contained handover steps that no replica had applied when the inventory
        // was taken.
        let plan = repair.repair_ranges(false).await?;
        if begins_empty {
            plan.check_gaps(&remains.plan)?;
            for (group, shard) in plan.dead().filter(|(_, shard)| shard.fate.has_no_copy()) {
                repair.set_aside_unusable(group, shard).await?;
            }
            self.begin_anew(&plan, |_| true, deadline).await?;
            repair.repair_ranges(true).await?;
        }
        // A node that misses this request resumes handovers when its fence expires.
        let resume = |node| RecoveryRequest::ResumeHandovers { token: remains.token(node) };
        self.call_each(&plan.left, resume, deadline).await;
        Ok(RecoveryOutcome {
            plan: remains.plan.clone().corrected_by(plan),
            set_aside: repair.set_aside,
        })
    }

    /// Repairs the ranges of `groups` on a standalone node without clients, whose router [holds
    /// handovers](crate::RouterOptions::holds_handovers). Its replicas are leaders, and some may
    /// lag behind others.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if a shard does not respond.
    pub async fn mend_ranges_alone(
        &self,
        groups: &BTreeSet<GroupId>,
        deadline: Instant,
    ) -> Result<(), RouteError> {
        let core = &self.core;
        loop {
            let mut present = core.lanes.descriptors();
            present.retain(|it| it.group != META_GROUP && groups.contains(&it.group));
            let states =
                try_join_all(present.iter().map(|it| requests::state_of(core, it, deadline)))
                    .await?;
            let steps = next_steps(&states, 0, false);
            if steps.is_empty() {
                return Ok(());
            }
            let take = |(state, step)| requests::step(core, descriptor(state), step, deadline);
            try_join_all(steps.into_iter().map(take)).await?;
        }
    }
}

struct RangeRepair<'a> {
    router: &'a Router,
    lost: &'a BTreeSet<NodeId>,
    /// True if the operator accepts the loss of damaged data.
    begins_empty: bool,
    deadline: Instant,
    /// The minimum range version after the repair. `None` until a handover is known to have
    /// happened.
    skipped_to: Option<u64>,
    set_aside: Vec<SetAsideRows>,
}

impl RangeRepair<'_> {
    /// Revives the ended groups that are to continue, and tells all nodes which replicas are the
    /// newest. Otherwise they would route requests to an older replica, which still serves keys
    /// that it is about to lose. Returns the minimum range version after the repair, or `None` if
    /// no range has ever changed.
    async fn begin(&mut self, plan: &Plan) -> Result<Option<u64>, ForcedRecoveryError> {
        if self.skipped_to.is_some() || !plan.has_handovers() {
            return Ok(self.skipped_to);
        }
        let shards: Vec<Descriptor> = plan.stored().cloned().collect();
        let living: Vec<GroupId> = plan.shards.keys().copied().collect();
        let core = &self.router.core;
        let groups = group_ids::renew_groups(core, plan.next_group, &living, self.deadline).await?;
        let request = RecoveryRequest::Learn { groups, shards };
        let answers = self.router.call_each(&plan.left, |_| request.clone(), self.deadline).await;
        let is_silent = |error: RpcError| error != RpcError::Unserved;
        if let Some((node, _)) =
            answers.iter().find(|(_, it)| it.as_ref().is_err_and(|it| is_silent(*it)))
        {
            return Err(ForcedRecoveryError::Silent(*node));
        }
        self.skipped_to = Some(plan.highest_version + SKIPPED);
        Ok(self.skipped_to)
    }

    /// Applies repair steps until the ranges fit together, and returns a plan of the resulting
    /// state.
    async fn repair_ranges(&mut self, fills_gaps: bool) -> Result<Plan, ForcedRecoveryError> {
        let (router, deadline, mut before) = (self.router, self.deadline, None);
        loop {
            let plan = router.look_at_remains(self.lost, false, deadline).await?.plan;
            let Some(skipped_to) = self.begin(&plan).await? else { return Ok(plan) };
            // A group that has ended is now needed for some keys, and has to be revived.
            if plan.shards.keys().any(|group| router.cluster().has_ended(*group)) {
                return Err(ForcedRecoveryError::Changed);
            }
            let states = self.states(&plan).await;
            let versions = states.as_ref().map(|states| {
                Vec::from_iter(states.iter().map(descriptor).map(|it| (it.group, it.epoch.version)))
            });
            let is_still = std::mem::replace(&mut before, versions) == before;
            let Some(states) = states.filter(|_| is_still) else {
                router.pause(deadline).await?;
                continue;
            };
            let fills_gaps = fills_gaps && plan.dead().all(|(_, it)| !it.fate.has_no_copy());
            let steps = next_steps(&states, skipped_to, fills_gaps);
            if steps.is_empty() {
                self.end_stray_restores(&states).await?;
                self.end_groups_without_keys(&plan, &states).await?;
                return Ok(plan);
            }
            for (state, step) in &steps {
                self.set_aside_before(&plan, state, step).await?;
            }
            let take =
                |(state, step)| requests::step(&router.core, descriptor(state), step, deadline);
            try_join_all(steps.into_iter().map(take)).await?;
        }
    }

    /// The handover states of all shards with a usable replica, from their leaders. `None` unless
    /// all respond in time.
    async fn states(&self, plan: &Plan) -> Option<Vec<HandoverState>> {
        let core = &self.router.core;
        let deadline = requests::step_deadline(core).min(self.deadline);
        let asked = plan.stored().map(async |stored| {
            let copies = plan.shards[&stored.group].copies.iter();
            let replicas =
                copies.map(|it| ReplicaDescriptor { node: it.node, replica: it.replica });
            let epoch = plan.shards[&stored.group].epoch;
            let shard = Descriptor { replicas: replicas.collect(), epoch, ..stored.clone() };
            requests::state_of(core, &shard, deadline).await
        });
        try_join_all(asked.collect::<Vec<_>>()).await.ok()
    }

    /// Has the leader of a shard set the rows aside that `step` deletes.
    async fn set_aside_before(
        &mut self,
        plan: &Plan,
        state: &HandoverState,
        step: &HandoverStep,
    ) -> Result<(), ForcedRecoveryError> {
        let HandoverStep::Assign { range, .. } = step else { return Ok(()) };
        let (group, keys) = (descriptor(state).group, ranges_outside(&stored(state).range, range));
        let copies = plan.shards[&group].copies.iter();
        let newest = copies.max_by_key(|copy| (copy.descriptor.epoch.version, copy.leads));
        match newest {
            Some(copy) => self.set_aside(copy.node, group, keys).await,
            None => Ok(()),
        }
    }

    /// Sets aside the rows of keys that return to a handover's source shard. Recovery commits the
    /// tail of the chosen log, which may contain the step that deletes these rows, and no replica
    /// of the destination has them.
    async fn set_aside_given(&mut self, plan: &Plan) -> Result<(), ForcedRecoveryError> {
        // Skip ended groups: the source shard of a merge never takes the step that deletes its
        // rows.
        let router = self.router;
        for (group, shard) in plan.dead().filter(|(group, _)| !router.cluster().has_ended(*group)) {
            if let Some(copy) = shard.chosen().filter(|copy| copy.commit < copy.last.index) {
                self.set_aside(copy.node, group, shard.returning.clone()).await?;
            }
        }
        Ok(())
    }

    /// Sets aside the rows of all replicas of a shard that has no usable replica.
    async fn set_aside_unusable(
        &mut self,
        group: GroupId,
        shard: &ShardPlan,
    ) -> Result<(), ForcedRecoveryError> {
        for copy in shard.copies.iter().filter(|_| group != META_GROUP) {
            if !copy.is_newborn() && copy.condition != Condition::Installing {
                self.set_aside(copy.node, group, vec![copy.stored().range.clone()]).await?;
            }
        }
        Ok(())
    }

    async fn set_aside(
        &mut self,
        node: NodeId,
        group: GroupId,
        mut keys: Vec<KeyRange>,
    ) -> Result<(), ForcedRecoveryError> {
        keys.retain(|range| !range.is_empty());
        if keys.is_empty() {
            return Ok(());
        }
        let done = self.router.set_aside(node, group, keys, self.deadline).await?;
        if done.as_ref().is_some_and(|done| done.file.is_none()) && !self.begins_empty {
            return Err(ForcedRecoveryError::Damaged { node, group });
        }
        let done = done.filter(|done| !self.set_aside.contains(done));
        self.set_aside.extend(done);
        Ok(())
    }

    /// Ends restores in shards that no longer own any of the keys being restored.
    async fn end_stray_restores(
        &self,
        states: &[HandoverState],
    ) -> Result<(), ForcedRecoveryError> {
        let restoring = states.iter().filter(|state| state.is_restoring);
        for range in restoring.map(|it| &descriptor(it).range).filter(|range| !range.is_empty()) {
            match self.router.end_stray_restore(range, self.deadline).await {
                Ok(()) => {}
                Err(RestoreError::Route(error)) => return Err(error.into()),
                Err(_) => return Err(ForcedRecoveryError::Changed),
            }
        }
        Ok(())
    }

    async fn end_groups_without_keys(
        &mut self,
        plan: &Plan,
        states: &[HandoverState],
    ) -> Result<(), ForcedRecoveryError> {
        let emptied = states.iter().filter(|state| state.role == HandoverRole::Ended);
        let mut groups: Vec<GroupId> = emptied.map(|state| descriptor(state).group).collect();
        groups.extend(&plan.stillborn);
        for (group, shard) in &plan.superseded {
            // The logs of unusable replicas may have writes that no other replica has.
            let has_ended = self.router.cluster().has_ended(*group);
            if shard.fate == Fate::Lost || has_ended || self.begins_empty {
                self.set_aside_unusable(*group, shard).await?;
                groups.push(*group);
            }
        }
        for group in groups {
            group_ids::end_group(&self.router.core, group).await?;
        }
        Ok(())
    }
}

fn descriptor(state: &HandoverState) -> &Descriptor {
    &state.report.descriptor
}

/// The descriptor of the range whose rows the shard stores.
fn stored(state: &HandoverState) -> &Descriptor {
    state.role.before_giving().unwrap_or(descriptor(state))
}

type Steps<'a> = Vec<(&'a HandoverState, HandoverStep)>;

/// The next repair steps, in three phases. First, destination shards finish their handovers where
/// they are. Then shards drop keys that belong to other shards. Last, all shards get their ranges
/// at version `skipped_to` or higher, and shards without keys end.
fn next_steps(states: &[HandoverState], skipped_to: u64, fills_gaps: bool) -> Steps<'_> {
    let finish = |role: &HandoverRole| match role {
        HandoverRole::Taking(handover) => Some(HandoverStep::Finish((**handover).clone())),
        _ => None,
    };
    let takers: Steps<'_> = states.iter().filter_map(|it| Some((it, finish(&it.role)?))).collect();
    if !takers.is_empty() {
        return takers;
    }
    let mut shards = with_ranges(states);
    let own = |state| &descriptor(state).range;
    if shards.iter().any(|(state, range)| !range.covers(own(state))) {
        shards.retain(|(state, range)| !range.covers(own(state)));
        // A source shard may get keys back in the same step. Shards that still own these keys must
        // drop them first, so go in the order of range versions, lowest first.
        let oldest = shards.iter().map(|(state, _)| stored(state).epoch.version).min();
        shards.retain(|(it, range)| {
            own(it).covers(range) || Some(stored(it).epoch.version) == oldest
        });
    } else if fills_gaps {
        fill_gaps(&mut shards);
    }
    let versions = states.iter().map(|state| descriptor(state).epoch.version + 1);
    let next_version = versions.fold(skipped_to, u64::max);
    let rows_version = states.iter().map(|it| it.rows_version).max().unwrap_or(0) + SKIPPED;
    let step = |state: &HandoverState, range: KeyRange| {
        let (shard, is_idle) = (descriptor(state), state.role == HandoverRole::Idle);
        let version = shard.epoch.version;
        let assign = |range| HandoverStep::Assign { version, next_version, range, rows_version };
        match (stored(state).range.is_empty(), is_idle) {
            (true, true) => Some(HandoverStep::Retire),
            (true, false) => None,
            _ => (!is_idle || range != shard.range || version < skipped_to).then(|| assign(range)),
        }
    };
    shards.into_iter().filter_map(|(state, range)| Some((state, step(state, range)?))).collect()
}

/// Each shard with the range that it is to have.
fn with_ranges(states: &[HandoverState]) -> Vec<(&HandoverState, KeyRange)> {
    let holding = |state| HeldKeys { stored: stored(state), served: &descriptor(state).range };
    let mut ranges = divide(&Vec::from_iter(states.iter().map(holding)), Vec::new());
    let mut range_of = |state| ranges.remove(&descriptor(state).group);
    states.iter().map(|it| (it, range_of(it).unwrap_or_else(KeyRange::empty))).collect()
}

/// Assigns each range for which no shard has rows to a neighbouring shard.
fn fill_gaps(shards: &mut [(&HandoverState, KeyRange)]) {
    for gap in KeyRange::gaps_between(shards.iter().map(|(_, range)| range)) {
        let ranges = shards.iter_mut().map(|(_, range)| range).filter(|range| !range.is_empty());
        if let Some((grown, range)) = ranges.filter_map(|it| Some((it.adjoin(&gap)?, it))).last() {
            *range = grown;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::forced_recovery::key_ownership::tests::{range, shard, steps_of_adoption};
    use flotilla_shard::{Handover, Members, ShardReport};

    const SKIPPED_TO: u64 = 1000;

    fn left(group: u64, version: u64, range: KeyRange, role: HandoverRole) -> HandoverState {
        let (descriptor, members) = (shard(group, version, range), Members::of_voters(Vec::new()));
        HandoverState {
            report: ShardReport { descriptor, members },
            role,
            keys_estimate: 0,
            rows_version: group,
            has_room: true,
            is_pinned: false,
            is_restoring: false,
        }
    }

    /// The handover of the upper part of `giver`, from `start` on.
    fn split(giver: Descriptor, start: &'static str, taker: u64) -> Box<Handover> {
        let range = KeyRange::new(start, giver.range.end.clone());
        Box::new(Handover { giver, range, taker: GroupId(taker), is_downward: true })
    }

    /// The ranges after all steps. No step may give a shard keys that another one has.
    fn mended(mut states: Vec<HandoverState>, fills_gaps: bool) -> Vec<KeyRange> {
        for _ in 0..5 {
            let before = states.clone();
            for (state, step) in next_steps(&before, SKIPPED_TO, fills_gaps) {
                let Descriptor { group, range, epoch, .. } = descriptor(state).clone();
                let (version, next, role) = match step {
                    HandoverStep::Assign { next_version, range, .. } => {
                        (next_version, range, HandoverRole::Idle)
                    }
                    _ if range.is_empty() => {
                        (epoch.version + 1, range.clone(), HandoverRole::Ended)
                    }
                    _ => (epoch.version + 1, range.clone(), HandoverRole::Idle),
                };
                for gained in ranges_outside(&next, &range) {
                    assert!(before.iter().all(|it| descriptor(it).range.clip(&gained).is_none()));
                }
                let at = before.iter().position(|it| it == state).unwrap();
                states[at] = left(group.0, version, next, role);
            }
        }
        assert!(next_steps(&states, SKIPPED_TO, fills_gaps).is_empty());
        states.retain(|state| state.role != HandoverRole::Ended);
        assert!(states.iter().all(|state| descriptor(state).epoch.version >= SKIPPED_TO));
        states.iter().map(|state| descriptor(state).range.clone()).collect()
    }

    #[test]
    fn each_step_of_an_adoption_is_mended_without_a_gap() {
        let handover = split(shard(1, 1, range("", "")), "m", 2);
        for (giver, is_giving, taker, expected) in steps_of_adoption() {
            let gives =
                if is_giving { HandoverRole::Giving(handover.clone()) } else { HandoverRole::Idle };
            let is_taking = taker.epoch.version < 4;
            let takes =
                if is_taking { HandoverRole::Taking(handover.clone()) } else { HandoverRole::Idle };
            let states = [(giver, gives), (taker, takes)]
                .map(|(it, role)| left(it.group.0, it.epoch.version, it.range, role));
            assert_eq!(mended(states.to_vec(), false), expected, "{states:?}");
        }
    }

    #[test]
    fn a_giver_that_has_forgotten_its_steps_loses_the_keys_again() {
        let giver = left(1, 1, range("", ""), HandoverRole::Idle);
        let taker = left(2, 3, range("m", ""), HandoverRole::Idle);
        assert_eq!(mended(vec![giver, taker], false), [range("", "m"), range("m", "")]);
    }

    #[test]
    fn a_handover_ends_at_the_border_of_the_taker_and_the_rest_returns() {
        let handover = split(shard(1, 1, range("", "")), "f", 2);
        let giver = left(1, 3, range("", "m"), HandoverRole::Giving(handover.clone()));
        let taker = |range| left(2, 3, range, HandoverRole::Taking(handover.clone()));
        let both = vec![giver.clone(), taker(range("t", ""))];
        assert_eq!(mended(both, false), [range("", "t"), range("t", "")]);
        assert_eq!(mended(vec![giver, taker(KeyRange::empty())], false), [range("", "")]);
    }

    /// Shard 1 has missed that it handed keys to shard 2, which has since begun to hand them to a
    /// lost shard. Shard 3 received the lowest keys of shard 2 later.
    #[test]
    fn keys_return_to_a_giver_only_after_an_older_copy_has_lost_them() {
        let oldest = left(1, 1, range("", ""), HandoverRole::Idle);
        let role = HandoverRole::Giving(split(shard(2, 5, range("f", "")), "m", 9));
        let giver = left(2, 6, range("f", "t"), role);
        let newest = left(3, 20, range("f", "h"), HandoverRole::Idle);
        let ranges = mended(vec![oldest, giver, newest], false);
        assert_eq!(ranges, [range("", "f"), range("h", ""), range("f", "h")]);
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
