//! Finds the borders that slow contended transactions down, and the splits that were declined for that reason.

use std::collections::BTreeMap;

use super::overview::ShardOverview;
use crate::admin::problems::Problem;
use crate::admin::telemetry::activity::Activity;

/// A border is reported if so many writes a second wait for one key.
const WAITING_RATE_MIN: f64 = 20.0;

/// The findings in the measurements of `all` nodes. `shards` are in key order.
pub(super) fn problems(all: &[Activity], shards: &[ShardOverview]) -> Vec<Problem> {
    let declined = all.iter().flat_map(|it| it.declined_splits.iter().cloned());
    let declined = BTreeMap::from_iter(declined)
        .into_iter()
        .map(|(shard, key)| Problem::DeclinedSplit { shard, key });
    costliest(all, shards).into_iter().chain(declined).collect()
}

fn costliest(all: &[Activity], shards: &[ShardOverview]) -> Option<Problem> {
    let mut rates = BTreeMap::new();
    for (key, shard, other, rate) in all.iter().flat_map(|it| &it.crossings) {
        *rates.entry((key, *shard, *other)).or_insert(0.0) += rate;
    }
    let ((key, shard, other), rate) =
        rates.into_iter().max_by(|one, next| f64::total_cmp(&one.1, &next.1))?;
    let position = |id| shards.iter().position(|it| it.shard == id);
    let (own, far) = (position(shard)?, position(other)?);
    // The planner would split a larger shard again.
    let limit = all.iter().map(|it| it.split_bytes).max()?;
    let can_merge =
        own.abs_diff(far) == 1 && (limit == 0 || shards[own].bytes + shards[far].bytes < limit);
    let shards = [own.min(far), own.max(far)].map(|at| shards[at].shard);
    (rate >= WAITING_RATE_MIN).then(|| Problem::CostlyBorder {
        key: key.clone(),
        shards,
        rate,
        can_merge,
    })
}
