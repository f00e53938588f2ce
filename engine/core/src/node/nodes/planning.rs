//! The duties of the node that leads the meta group: it makes the plan, and sends each step to its shard's leader.
//!
//! Invariant: while the plan is empty and nothing changes, no shard is visited except at long intervals.
//!
//! What is absent: the plan itself ([`flotilla_router::nodes::placement`]).

use super::placing::{Placing, Situation};
use crate::background::wait;
use crate::error::Error;
use flotilla_router::nodes::NodeList;
use flotilla_router::nodes::order::Order;
use flotilla_router::nodes::placement::{Action, Step};
use flotilla_router::peer::{PeerMessage, Transport};
use flotilla_shard::effects::Event;
use flotilla_shard::{NodeId, Placement};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// An empty plan is made again after this time, although nothing seems to have changed.
const REPEATED_AFTER: Duration = Duration::from_secs(60);

/// Makes and sends plans.
pub(super) struct Planning {
    placing: Placing,
    /// What the last plan came from and when, if it was empty.
    idle: Option<(Inputs, Instant)>,
    /// This node has made the last plan, and placement was not paused.
    is_automatic: bool,
}

/// Changes with everything that a plan depends on.
#[derive(PartialEq, Eq)]
struct Inputs {
    /// The versions of the node list: in the meta group, and the newest known one.
    versions: (Option<u64>, u64),
    changes: u64,
    reachable: BTreeSet<NodeId>,
    is_paused: bool,
}

impl Planning {
    pub(super) fn new(placing: Placing) -> Planning {
        Planning { placing, idle: None, is_automatic: false }
    }

    /// True while this node plans more than repairs.
    pub(super) fn is_automatic(&self) -> bool {
        self.is_automatic
    }

    /// This node does not lead the meta group.
    pub(super) fn resign(&mut self) {
        (self.idle, self.is_automatic) = (None, false);
    }

    /// Makes the meta group's node list known, and sends the plan for a cluster in which these nodes are `reachable`.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the meta group cannot be reached.
    pub(super) fn lead(
        &mut self,
        reachable: BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (placing, changes) = (&self.placing, &self.placing.changes);
        let stored = wait(changes.read(deadline))?.0.map(|list| list.version);
        let is_paused = wait(placing.is_paused(deadline))?;
        self.is_automatic = !is_paused;
        let versions = (stored, changes.known().version);
        let inputs =
            Inputs { versions, changes: changes.router.cluster().changes(), reachable, is_paused };
        let is_same =
            |(last, at): &(Inputs, Instant)| *last == inputs && at.elapsed() < REPEATED_AFTER;
        if self.idle.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        let situation = placing.situation();
        let list = wait(changes.change(deadline, |list, facts| {
            match situation.outlook(list, &facts.reachable, is_paused).settled().first() {
                Some(node) => list.settled(*node),
                // The number of copies was given to this start, and must outlast it.
                None if list.version == 1 && list.copies.is_some() => {
                    Ok(Some(NodeList { version: 2, ..list.clone() }))
                }
                None => Ok(None),
            }
        }))?;
        let steps = situation.outlook(&list, &inputs.reachable, is_paused).steps();
        self.idle = steps.is_empty().then(|| (inputs, Instant::now()));
        send(placing, &situation, steps);
        Ok(())
    }
}

/// What is lost is sent again with the next plan.
fn send(placing: &Placing, situation: &Situation<'_>, steps: Vec<Step>) {
    let mut placements: BTreeMap<NodeId, Vec<Placement>> = BTreeMap::new();
    let mut orders: BTreeMap<NodeId, Vec<Order>> = BTreeMap::new();
    for Step { group, action, reason } in steps {
        let report = &situation.shards[&group];
        tracing::debug!(group = group.0, step = action.describe(report), %reason, "planned");
        match action {
            // The leader is one of the voters; the others ignore it.
            Action::Place(placement) => report.members.voters.iter().for_each(|voter| {
                placements.entry(voter.node).or_default().push(placement.clone());
            }),
            Action::Order(leader, order) => orders.entry(leader).or_default().push(order),
        }
    }
    let changes = &placing.changes;
    if let Some(own) = placements.remove(&changes.me) {
        let events = own.into_iter().map(|it| (it.group, Event::Place(it)));
        placing.lanes.tell_many(events.collect());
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
