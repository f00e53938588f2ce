//! Gathers the inputs of the placement planner, and pauses and resumes automatic placement.
//!
//! The switch is a row of the meta group. Without that row the bootstrap record decides: a cluster of an earlier
//! release is paused, a new one is not. From format 20 on, two more rows hold the cells and the preferred leaders.

use super::node_list::NodeChanges;
use crate::error::Error;
use bytes::Bytes;
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::cluster::meta_row::{MetaRow, MetaRowError};
use flotilla_router::cluster::planner::{
    Cell, Layout, LeaderPreference, LoadStats, PlanView, PlannerInput, Policy,
};
use flotilla_shard::{FORMAT_19, FORMAT_20, GroupId, Lanes, NodeId, Reader, ShardReport, codec};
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

const CELLS_ROW: &[u8] = b"cells";
const CELLS: MetaRow<Vec<Cell>> = MetaRow::new(CELLS_ROW, codec::to_bytes, Reader::take).internal();

const PREFERENCE_ROW: &[u8] = b"leaders";
const PREFERENCE: MetaRow<LeaderPreference> =
    MetaRow::new(PREFERENCE_ROW, codec::to_bytes, Reader::take);

/// The node's access to placement. Clones share everything.
#[derive(Clone)]
pub(crate) struct PlacementState {
    pub(crate) changes: NodeChanges,
    pub(in crate::node) lanes: Lanes,
    pub(in crate::node) policy: Policy,
    /// True if the plan uses [`Policy::grown`], and higher limits on few nodes.
    pub(in crate::node) split_bytes_grow: bool,
}

/// A copy of all that the plan depends on, except for the node list.
pub(crate) struct PlacementSnapshot<'p> {
    placement_state: &'p PlacementState,
    pub(crate) shards: BTreeMap<GroupId, ShardReport>,
    leaders: BTreeMap<GroupId, NodeId>,
    figures: LoadStats,
    dead: BTreeSet<NodeId>,
    pub(crate) policy: Policy,
    /// The shards that split at another size than that of the policy.
    pub(crate) size_limits: BTreeMap<GroupId, u64>,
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
        let mut policy = match self.split_bytes_grow {
            true => self.policy.grown(&self.changes.known(), &shards, &figures),
            false => self.policy,
        };
        let mut size_limits = BTreeMap::new();
        let nodes = self.changes.known();
        let members = nodes.nodes.values().filter(|it| !it.state.has_left()).count();
        if self.split_bytes_grow && members <= nodes.copies_wanted() + 1 {
            policy = policy.unspread();
        }
        if self.split_bytes_grow && members == 1 {
            // A split sweeps half of a shard's pages twice.
            let with_pages = self.lanes.with_pages(self.policy.split_bytes).into_iter();
            size_limits.extend(with_pages.map(|group| (group, policy.split_bytes)));
            policy = policy.alone();
        }
        PlacementSnapshot {
            placement_state: self,
            shards,
            leaders,
            figures,
            dead,
            policy,
            size_limits,
        }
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

    /// True once no node of a release without cells and preferences can take part, which would undo both.
    pub(crate) fn has_layout(&self) -> bool {
        self.changes.risen.load(Relaxed) >= FORMAT_20
    }

    /// The stored cells, or else those of the bootstrap, and the preferred leaders. `None` until the
    /// cluster is upgraded.
    pub(crate) async fn layout(&self, deadline: Instant) -> Result<Option<Layout>, Error> {
        if !self.has_layout() {
            return Ok(None);
        }
        let row = CELLS.read(&self.changes.router, deadline).await.map_err(unreachable)?;
        let cells = row.map_or_else(|| self.changes.record.cells(), |row| row.value);
        Ok(Some(Layout { cells, preference: self.preference(deadline).await? }))
    }

    /// Stores the cells, so that the next planner goes on with the same ones.
    pub(super) async fn store_cells(&self, cells: &[Cell], deadline: Instant) -> Result<(), Error> {
        let change = |_| Continue::<(), _>(cells.to_vec());
        CELLS.update(&self.changes.router, deadline, change).await.map(drop).map_err(unreachable)
    }

    /// The nodes that should lead.
    pub(crate) async fn preference(&self, deadline: Instant) -> Result<LeaderPreference, Error> {
        let row = PREFERENCE.internal().read(&self.changes.router, deadline).await;
        Ok(row.map_err(unreachable)?.map(|row| row.value).unwrap_or_default())
    }

    /// See [`Engine::prefer_leaders`](crate::Engine::prefer_leaders).
    pub(crate) async fn prefer(
        &self,
        preference: LeaderPreference,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.changes.await_first_upgrade(deadline).await?;
        if !self.has_layout() {
            return Err(Error::Cluster(
                flotilla_shard::until_upgraded!("no leaders can be preferred").to_owned(),
            ));
        }
        if let LeaderPreference::Zone(_) = preference {
            // A node that has just started has not heard of all zones yet.
            let knows_zones = |changes: &NodeChanges| {
                let (stats, away) = (changes.survey().nodes(), changes.away());
                changes.known().usable().all(|it| stats.contains_key(&it) || away.contains(&it))
            };
            self.changes.await_start(deadline, knows_zones).await?;
        }
        self.check_preference(&preference)?;
        let change = |_| Continue::<(), _>(preference.clone());
        let _written =
            PREFERENCE.update(&self.changes.router, deadline, change).await.map_err(unreachable)?;
        tracing::info!(?preference, "an operator decides where shards are led");
        Ok(())
    }

    /// Refuses a preference that names no node on which replicas may stay.
    fn check_preference(&self, preference: &LeaderPreference) -> Result<(), Error> {
        let (list, zones) = (self.changes.known(), self.changes.survey().zones());
        let zones: BTreeSet<&String> = list.usable().filter_map(|node| zones.get(&node)).collect();
        Err(Error::InvalidArgument(match preference {
            LeaderPreference::Zone(zone) if zones.is_empty() => {
                format!("there is no zone {zone:?}: no node has reported a placement.zone")
            }
            LeaderPreference::Zone(zone) if !zones.contains(zone) => {
                let known: Vec<String> = zones.iter().map(|zone| format!("{zone:?}")).collect();
                format!("there is no zone {zone:?}; the zones are {}", known.join(", "))
            }
            LeaderPreference::Node(node) if !list.usable().any(|usable| usable == *node) => {
                let known: Vec<String> = list.usable().map(|node| node.to_string()).collect();
                let state = list.nodes.get(node).map_or("unknown", |listed| listed.state.as_str());
                format!("node {node} is {state}; the nodes that can lead are {}", known.join(", "))
            }
            _ => return Ok(()),
        }))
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
            borders: self.placement_state.changes.record.borders(),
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

    #[test]
    fn each_row_of_the_layout_keeps_its_bytes() {
        assert_eq!([CELLS_ROW, PREFERENCE_ROW], [&b"cells"[..], b"leaders"]);
        let cells = codec::to_bytes(&vec![vec![NodeId(7)]]);
        assert_eq!(cells[..], [1, 0, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0]);
        for (preference, bytes) in [
            (LeaderPreference::None, &[0][..]),
            (LeaderPreference::Zone("a".to_owned()), &[1, 1, 0, 0, 0, b'a']),
            (LeaderPreference::Node(NodeId(7)), &[2, 7, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            assert_eq!(codec::to_bytes(&preference), bytes);
            assert_eq!(codec::from_bytes(Bytes::copy_from_slice(bytes)), Ok(preference));
        }
    }

    #[tokio::test]
    async fn few_nodes_have_a_higher_limit_unless_one_is_set() {
        for (builder, limit) in [
            (Builder::temporary(), 32 << 30),
            (Builder::temporary().replicas(3), 2 << 30),
            (Builder::temporary().split_bytes(1000), 1000),
        ] {
            let engine = builder.request_timeout(DEADLINE).start().await.unwrap();
            assert_eq!(engine.placement_plan().await.unwrap().split_bytes, limit);
            engine.shutdown().await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_lone_node_splits_only_shards_with_many_pages_early() {
        use flotilla_shard::{Called, CalledRow, Kind, Operation, Write, pages};
        let builder =
            Builder::temporary().split_at(["m"]).cache_bytes(4 << 20).memtable_bytes(4 << 20);
        let mut builder = builder.request_timeout(DEADLINE);
        builder.options.placement.split_bytes = 8 << 20;
        let engine = builder.start().await.unwrap();
        let value = Bytes::from(vec![0; 1 << 20]);
        // Without an owner page, the sweep leaves these alone.
        let store_page = async |key: &[u8], page| {
            let row =
                CalledRow::Put { value: value.clone(), expires_at_ms: None, kind: Kind::String };
            let called =
                Called { rows: vec![(pages::name(key, 7, page), row)], ..Called::default() };
            let write = Operation::Write(Write::Called(Box::new(called)));
            engine.router().start(write, Instant::now() + DEADLINE).await.unwrap();
        };
        store_page(b"a", 1).await;
        for number in 1..=50 {
            engine.put([b'a', number], &value).await.unwrap();
            store_page(b"z", number.into()).await;
        }
        let (state, shards) = (
            engine.node("test").unwrap().placement_state().unwrap(),
            engine.shards().await.unwrap(),
        );
        let situation = state.situation();
        assert_eq!(situation.size_limits, [(shards[1].id, 2 << 30)].into());
        assert_eq!(situation.policy.split_bytes, 32 << 30);
        engine.shutdown().await.unwrap();
    }

    /// Three lanes should have six shards, so the limit is a sixth of the data.
    #[tokio::test]
    async fn the_plan_uses_a_limit_that_grows_with_the_data() {
        let builder = Builder::temporary().replicas(3).lanes(1).load_period(Duration::from_secs(1));
        let mut builder = builder.copies(1).request_timeout(DEADLINE);
        // The setter would also end the growth.
        builder.options.placement.split_bytes = 1000;
        let engine = builder.start().await.unwrap();
        engine.pause_placement().await.unwrap();
        let limit = async || engine.placement_plan().await.unwrap().split_bytes;
        eventually_async("the number of copies is known", async || limit().await == 1000).await;
        let mut rows = WriteBatch::new();
        for key in 0..100_u8 {
            rows.put([key], vec![key; 1000]);
        }
        engine.write(rows).await.unwrap();
        eventually_async("the limit has grown", async || {
            such_that(limit().await, |bytes| (8_000..33_000).contains(bytes))
        })
        .await;
        engine.shutdown().await.unwrap();
    }
}
