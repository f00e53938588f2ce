//! Runs on the leader of the meta group: computes the placement plan, and sends each step to its
//! shard's leader.
//!
//! Invariants:
//!
//! * While the plan is empty and nothing changes, the shards are visited only at long intervals.
//! * Computing empty plans takes a small fraction of a core, however many shards there are. A
//!   change of the nodes is never delayed by that throttling.
//!
//! What is absent: the plan itself ([`flotilla_router::cluster::planner`]).

use super::placement_state::{PlacementSnapshot, PlacementState};
use crate::background::wait;
use crate::error::Error;
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::cluster::planner::Order;
use flotilla_router::cluster::planner::OrderKind;
use flotilla_router::cluster::planner::Reason;
use flotilla_router::cluster::planner::{Action, Layout, Step};
use flotilla_router::cluster::verify::Disputes;
use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, META_GROUP, NodeId, Placement};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// An empty plan is recomputed after this time, even if nothing seems to have changed.
const REPEATED_AFTER: Duration = Duration::from_secs(60);

/// After an empty plan, shard changes trigger a new plan only after this time per shard: 500 times
/// as long as planning takes.
const REST_PER_SHARD: Duration = Duration::from_millis(2);

/// Makes and sends plans.
pub(super) struct Planner {
    placement_state: PlacementState,
    /// The last plan, if it was empty.
    idle: Option<EmptyPlan>,
    /// True if this node made the last plan, and placement was not paused.
    is_automatic: bool,
    /// The descriptions of the last plan's steps, so that each is announced only once. A step is
    /// planned again until it is done.
    planned: BTreeSet<(GroupId, String)>,
}

/// The inputs and time of a plan that had no steps, which decide when to plan again.
struct EmptyPlan {
    inputs: InputVersions,
    /// The change counter of shard reports and load statistics when the plan was made.
    changes: u64,
    at: Instant,
    rest: Duration,
}

impl EmptyPlan {
    fn stands(&self, inputs: &InputVersions, changes: u64) -> bool {
        let rest = if changes == self.changes { REPEATED_AFTER } else { self.rest };
        self.inputs == *inputs && self.at.elapsed() < rest.min(REPEATED_AFTER)
    }
}

/// The inputs of a plan other than the shards. Any difference triggers a new plan at once.
#[derive(PartialEq, Eq)]
struct InputVersions {
    /// The versions of the node list: in the meta group, and the newest known one.
    versions: (Option<u64>, u64),
    reachable: BTreeSet<NodeId>,
    dead: BTreeSet<NodeId>,
    is_paused: bool,
    disputes: Disputes,
}

impl Planner {
    pub(super) fn new(placement_state: PlacementState) -> Planner {
        Planner { placement_state, idle: None, is_automatic: false, planned: BTreeSet::new() }
    }

    /// True while this node plans automatic splits, merges and moves, not only repairs.
    pub(super) fn is_automatic(&self) -> bool {
        self.is_automatic
    }

    /// Resets the planner when this node does not lead the meta group.
    pub(super) fn resign(&mut self) {
        (self.idle, self.is_automatic) = (None, false);
    }

    /// One planning round: refreshes the node list from the meta group, then computes and sends the
    /// plan for a cluster in which the `reachable` nodes are up.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the meta group cannot be reached.
    pub(super) fn lead(
        &mut self,
        reachable: BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (placement_state, changes) = (&self.placement_state, &self.placement_state.changes);
        let stored = wait(changes.read(deadline))?.map(|list| list.version);
        let is_paused = wait(placement_state.is_paused(deadline))?;
        self.is_automatic = !is_paused;
        let versions = (stored, changes.known().version);
        let (cluster, counted) = (changes.router.cluster(), changes.router.cluster().changes());
        let disputes = wait(changes.router.read_disputes());
        let inputs = InputVersions {
            versions,
            reachable,
            dead: cluster.survey().dead(),
            is_paused,
            disputes,
        };
        if self.idle.as_ref().is_some_and(|idle| idle.stands(&inputs, counted)) {
            return Ok(());
        }
        let situation = placement_state.situation();
        let list = wait(changes.change(deadline, |list, facts| {
            match situation.outlook(list, &facts.reachable, is_paused).settled().first() {
                Some(node) => list.settled(*node),
                // Store the list: the number of copies came from this start's options, and must
                // survive a restart.
                None if list.version == 1 && list.copies.is_some() => {
                    Ok(Some(NodeList { version: 2, ..list.clone() }))
                }
                None => Ok(None),
            }
        }))?;
        let outlook = situation.outlook(&list, &inputs.reachable, is_paused);
        let mut layout = Layout::default();
        if let Some(stored) = wait(placement_state.layout(deadline))? {
            layout = Layout { cells: outlook.cells(&stored.cells), preference: stored.preference };
            // Repairs must go on while a full disk refuses the row. The next plan tries again.
            if layout.cells != stored.cells
                && let Err(error) = wait(placement_state.store_cells(&layout.cells, deadline))
            {
                tracing::debug!(%error, "the cells cannot be stored now");
            }
        }
        let steps = outlook.steps_around(&layout, &inputs.disputes, &situation.size_limits);
        let (at, rest) = (Instant::now(), REST_PER_SHARD * situation.shards.len() as u32);
        self.idle = steps.is_empty().then_some(EmptyPlan { inputs, changes: counted, at, rest });
        self.planned = announce(placement_state, &situation, &steps, &self.planned);
        send(placement_state, &situation, steps);
        Ok(())
    }
}

/// Records a diagnosis event for each of the `steps` that was not planned `before`. Returns the
/// descriptions of all steps.
fn announce(
    placement_state: &PlacementState,
    situation: &PlacementSnapshot<'_>,
    steps: &[Step],
    before: &BTreeSet<(GroupId, String)>,
) -> BTreeSet<(GroupId, String)> {
    let announce = |Step { group, action, reason }: &Step| {
        let step = (*group, action.describe(&situation.shards[group]));
        // The reason for an unfinished step was already announced when it began.
        if !before.contains(&step) && *reason != Reason::Unfinished && *group != META_GROUP {
            let kind = match action {
                Action::Place(_) => EventKind::Move,
                Action::Order(_, Order { duty: OrderKind::Transfer(_), .. }) => EventKind::Leader,
                Action::Order(_, Order { duty: OrderKind::Merge(_), .. }) => EventKind::Merge,
                Action::Order(..) => EventKind::Split,
            };
            let text = format!("plans for shard {}: {}, since {reason}", group.0, step.1);
            placement_state.lanes.diagnosis().events.announce(kind, Some(*group), text);
        }
        step
    };
    steps.iter().map(announce).collect()
}

/// Sends each step to the nodes that must execute it. Lost messages are resent with the next plan.
fn send(placement_state: &PlacementState, situation: &PlacementSnapshot<'_>, steps: Vec<Step>) {
    let mut placements: BTreeMap<NodeId, Vec<Placement>> = BTreeMap::new();
    let mut orders: BTreeMap<NodeId, Vec<Order>> = BTreeMap::new();
    for Step { group, action, .. } in steps {
        let report = &situation.shards[&group];
        match action {
            // Send to all voters: one of them is the leader, and the others ignore the placement.
            Action::Place(placement) => report.members.voters.iter().for_each(|voter| {
                placements.entry(voter.node).or_default().push(placement.clone());
            }),
            Action::Order(leader, order) => orders.entry(leader).or_default().push(order),
        }
    }
    let changes = &placement_state.changes;
    if let Some(own) = placements.remove(&changes.me) {
        let events = own.into_iter().map(|it| (it.group, Event::Place(it)));
        placement_state.lanes.tell_many(events.collect());
    }
    if let Some(own) = orders.remove(&changes.me) {
        changes.router.cluster().survey().receive_orders(own);
    }
    let placements = placements.into_iter().map(|(node, it)| (node, PeerMessage::Placements(it)));
    let orders = orders.into_iter().map(|(node, it)| (node, PeerMessage::Orders(it)));
    for (node, message) in placements.chain(orders) {
        let _ = changes.transport.send(node, vec![message]);
    }
}
