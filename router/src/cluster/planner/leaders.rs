//! Spreads the leaders of busy shards by their load.
//!
//! A leadership moves only if the new leader's node then has less load than the old node had, by a
//! margin larger than ordinary fluctuations. Each transfer reduces the sum of the squares of the
//! nodes' loads, so the transfers converge.
//!
//! What is absent: shards that are not busy. Nodes even out their numbers, and hand all shards to
//! the nodes that an operator prefers, without a plan.

use super::LeaderPreference;
use super::balance::{PlannerInput, StableShard};
use super::state::Planner;
use super::step::{Action, Reason, Step};
use super::voter_sets::voters;
use crate::metadata::order::{Order, OrderKind};
use flotilla_shard::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The margin for a leader transfer is the combined load of both nodes divided by this, so that
/// measurement noise causes no transfer.
const MARGIN_PART: u64 = 10;

/// Plans leader transfers, at most one from each node.
pub(super) fn plan(
    outlook: &PlannerInput<'_>,
    planner: &Planner<'_>,
    steady: &[StableShard<'_>],
    preference: &LeaderPreference,
) -> Vec<Step> {
    let mut loads: BTreeMap<NodeId, u64> = planner.ready.iter().map(|node| (*node, 0)).collect();
    let busy = outlook.figures.shards.values().filter(|figures| figures.is_busy);
    for figures in busy.filter(|figures| outlook.view.shards.contains_key(&figures.group)) {
        let leader = outlook.leaders.get(&figures.group);
        if let Some(load) = leader.and_then(|leader| loads.get_mut(leader)) {
            *load += figures.load;
        }
    }
    let mut led: BTreeMap<NodeId, Vec<&StableShard<'_>>> = BTreeMap::new();
    for shard in steady.iter().filter(|it| it.figures.is_busy && !it.figures.declined.transfer) {
        if loads.contains_key(&shard.leader) {
            led.entry(shard.leader).or_default().push(shard);
        }
    }
    let mut led: Vec<_> = led.into_iter().collect();
    led.sort_by_key(|(node, _)| Reverse(loads[node]));
    let mut steps = Vec::new();
    for (from, shards) in led {
        let choices = shards.into_iter().flat_map(|shard| {
            let voters = voters(shard.report).collect();
            let voters = preference.candidates(voters, &outlook.figures.nodes).into_iter();
            let able = voters.filter(|node| outlook.figures.nodes[node].takes_leaderships);
            able.map(move |to| (shard, to))
        });
        let gains = choices.filter_map(|(shard, to)| {
            let load = shard.figures.load;
            let ahead = loads[&from].checked_sub(loads[&to] + load)?;
            let gain = u128::from(ahead) * u128::from(load);
            (ahead > (loads[&from] + loads[&to]) / MARGIN_PART).then_some((gain, shard, to))
        });
        let Some((_, shard, to)) = gains.max_by_key(|(gain, ..)| *gain) else { continue };
        let (group, version) = (shard.figures.group, shard.figures.version);
        let action = Action::Order(from, Order { group, version, duty: OrderKind::Transfer(to) });
        steps.push(Step { group, action, reason: Reason::Leads(loads[&from], loads[&to]) });
        loads.entry(from).and_modify(|load| *load -= shard.figures.load);
        loads.entry(to).and_modify(|load| *load += shard.figures.load);
    }
    steps
}
