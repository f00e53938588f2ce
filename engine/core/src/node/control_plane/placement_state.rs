//! Gathers the inputs of the placement planner, and pauses and resumes automatic placement.
//!
//! The switch is a row of the meta group. Without that row the bootstrap record decides: a cluster of an earlier
//! release is paused, a new one is not.

use super::node_list::NodeChanges;
use crate::error::Error;
use bytes::Bytes;
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::cluster::meta_row::{MetaRow, MetaRowError};
use flotilla_router::cluster::planner::{LoadStats, PlanView, PlannerInput, Policy};
use flotilla_shard::{FORMAT_19, GroupId, Lanes, NodeId, ShardReport};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::Continue;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The key of the meta group's row that says whether placement is paused, and the row's two values.
const ROW: &[u8] = b"placement";
const PAUSED: &[u8] = b"paused";
const AUTOMATIC: &[u8] = b"automatic";

/// True if placement is paused.
const SWITCH: MetaRow<bool> = MetaRow::new(
    ROW,
    |paused| Bytes::from_static(if *paused { PAUSED } else { AUTOMATIC }),
    |input| Ok(input.take_rest() != AUTOMATIC),
);

/// The node's access to placement. Clones share everything.
#[derive(Clone)]
pub(crate) struct PlacementState {
    pub(crate) changes: NodeChanges,
    pub(in crate::node) lanes: Lanes,
    pub(in crate::node) policy: Policy,
    /// True if the plan uses [`Policy::grown`].
    pub(in crate::node) split_bytes_grow: bool,
}

/// A copy of all that the plan depends on, except for the node list.
pub(crate) struct PlacementSnapshot<'p> {
    placement_state: &'p PlacementState,
    pub(crate) shards: BTreeMap<GroupId, ShardReport>,
    leaders: BTreeMap<GroupId, NodeId>,
    figures: LoadStats,
    dead: BTreeSet<NodeId>,
    policy: Policy,
}

impl PlacementState {
    /// A snapshot of the planner's inputs, as this node knows them now. Linear in the number of
    /// shards.
    pub(crate) fn situation(&self) -> PlacementSnapshot<'_> {
        let cluster = self.changes.router.cluster();
        let mut leaders = cluster.leaders();
        // Local replicas know their leaders more reliably than the reports do.
        let here = self.lanes.leaderships().into_iter();
        leaders.extend(here.filter_map(|shard| Some((shard.group, shard.leader?))));
        let (figures, dead) = (cluster.survey().figures(), cluster.survey().dead());
        let shards = cluster.shards();
        let policy = match self.split_bytes_grow {
            true => self.policy.grown(&self.changes.known(), &shards, &figures),
            false => self.policy,
        };
        PlacementSnapshot { placement_state: self, shards, leaders, figures, dead, policy }
    }

    /// True once the cluster is upgraded to the data format that automatic placement needs.
    pub(crate) fn is_possible(&self) -> bool {
        self.changes.risen.load(Relaxed) >= FORMAT_19
    }

    /// True if automatic placement is paused or not yet possible, so that only repairs are planned.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the meta group cannot be reached.
    pub(crate) async fn is_paused(&self, deadline: Instant) -> Result<bool, Error> {
        if !self.is_possible() {
            return Ok(true);
        }
        let row = SWITCH.read(&self.changes.router, deadline).await.map_err(unreachable)?;
        Ok(row.map_or(!self.changes.record.begins_automatic(), |row| row.value))
    }

    /// Pauses or resumes automatic placement in the whole cluster.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the meta group cannot be reached, or the cluster's data format is not
    /// upgraded yet.
    pub(crate) async fn set_paused(&self, paused: bool, deadline: Instant) -> Result<(), Error> {
        self.changes.await_first_upgrade(deadline).await?;
        if !self.is_possible() {
            return Err(Error::Cluster(
                flotilla_shard::until_upgraded!("placement cannot be paused or resumed").to_owned(),
            ));
        }
        let change = |_| Continue::<(), _>(paused);
        let _written =
            SWITCH.update(&self.changes.router, deadline, change).await.map_err(unreachable)?;
        tracing::info!(paused, "an operator decides about automatic placement");
        Ok(())
    }
}

impl PlacementSnapshot<'_> {
    /// The input of the plan.
    pub(crate) fn outlook<'v>(
        &'v self,
        nodes: &'v NodeList,
        reachable: &'v BTreeSet<NodeId>,
        is_paused: bool,
    ) -> PlannerInput<'v> {
        PlannerInput {
            view: PlanView { nodes, shards: &self.shards, reachable, catching_up: 0 },
            leaders: &self.leaders,
            figures: &self.figures,
            dead: &self.dead,
            borders: &self.placement_state.changes.record.split_keys,
            policy: &self.policy,
            is_paused,
        }
    }
}

fn unreachable(error: MetaRowError) -> Error {
    Error::Cluster(format!(
        "the state of placement cannot be reached: {error}. It needs a majority of the nodes that hold the list of \
         nodes, and no shard moves, splits or merges without it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, WriteBatch};
    use flotilla_testkit::{DEADLINE, eventually_async, such_that};
    use std::time::Duration;

    #[test]
    fn the_row_of_the_placement_keeps_its_bytes() {
        assert_eq!([ROW, PAUSED, AUTOMATIC], [&b"placement"[..], b"paused", b"automatic"]);
    }

    /// One lane should have two shards, so the limit is half of the data.
    #[tokio::test]
    async fn the_plan_uses_a_limit_that_grows_with_the_data() {
        let builder = Builder::temporary().lanes(1).load_period(Duration::from_secs(1));
        let mut builder = builder.request_timeout(DEADLINE);
        // The setter would also end the growth.
        builder.options.placement.split_bytes = 1000;
        let engine = builder.start().await.unwrap();
        engine.pause_placement().await.unwrap();
        let limit = async || engine.placement_plan().await.unwrap().split_bytes;
        assert_eq!(limit().await, 1000);
        let mut rows = WriteBatch::new();
        for key in 0..100_u8 {
            rows.put([key], vec![key; 1000]);
        }
        engine.write(rows).await.unwrap();
        eventually_async("the limit has grown", async || {
            such_that(limit().await, |bytes| (25_000..100_000).contains(bytes))
        })
        .await;
        engine.shutdown().await.unwrap();
    }
}
