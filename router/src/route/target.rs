//! Chooses the replica that gets a request's next attempt.
//!
//! The replica on this node is the best source for the leader; next come the hints of other nodes; then
//! the other replicas are tried in turn. A node that just failed is skipped once, unless it holds the only
//! replica. A read that may be stale goes to the replica on this node, or without one to the leader, and to
//! any other that is connected when these cannot serve it.
//!
//! Invariant: with the leader on this node and a current map, the choice takes no lock and allocates nothing.
//!
//! What is absent: pauses and retries (see [`crate::route::pending`]).

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::Cause;
use crate::route::attempt::{Destination, RequestParams};
use crate::route::map::{Located, locate};
use flotilla_shard::{Consistency, Descriptor, GroupId, NodeId, Operation};
use std::sync::atomic::Ordering;

/// Number of attempts that wait until the local replica learns of a leader. Then other replicas are tried.
const OWN_REPLICA_ATTEMPTS: u32 = 3;

/// State that a request carries from one attempt to the next.
#[derive(Debug, Default)]
pub(crate) struct RetryState {
    /// Number of pauses so far.
    pub(crate) attempt: u32,
    /// Attempts without a pause since the last pause.
    pub(crate) follows: u32,
    /// The leader that the last reply named.
    pub(crate) next: Option<NodeId>,
    /// The node that failed the last attempt.
    pub(crate) avoid: Option<NodeId>,
    /// True if the node of the last attempt was a guess: it was tried in round-robin order, without
    /// any sign that it leads.
    pub(crate) is_guess: bool,
    /// The shard of the last attempt.
    pub(crate) group: Option<GroupId>,
    /// Reason for the latest retry; `None` before the first.
    pub(crate) cause: Option<Cause>,
    /// Set if the request is addressed to this shard instead of being routed by key.
    pub(crate) addressee: Option<Box<Descriptor>>,
}

/// Where the next attempt goes.
pub(crate) enum Target {
    /// The attempt goes to this replica.
    Replica(Destination),
    /// No replica can be tried now; a later attempt may find one.
    NoneNow(Cause),
    /// The request cannot succeed.
    Never(RouteError),
}

/// Chooses the target of the next attempt.
pub(crate) fn choose_target(
    core: &RouterCore,
    operation: &Operation,
    terms: &RequestParams,
    tries: &mut RetryState,
) -> Target {
    if core.closed.load(Ordering::Acquire) {
        return Target::Never(RouteError::Shutdown);
    }
    if terms.is_meta {
        return choose_meta(core, tries);
    }
    if let Some(shard) = tries.addressee.take() {
        return choose_in(core, shard, tries);
    }
    let mut map = core.map.load();
    let mut found = locate(&map, operation);
    if matches!(found, Located::Unknown) && core.refresh() {
        map = core.map.load();
        found = locate(&map, operation);
    }
    let descriptor = match found {
        Located::In(piece) => &*piece.descriptor,
        Located::Unknown => {
            tries.group = None;
            return Target::NoneNow(Cause::NoRoute);
        }
        Located::Across => return Target::Never(RouteError::CrossShard),
    };
    tries.group = Some(descriptor.group);
    let any = terms.consistency != Consistency::Linearizable && !operation.is_write();
    let node = match any.then(|| any_replica(core, descriptor, tries)).flatten() {
        Some(node) => Some(node),
        None => likely_leader(core, descriptor, tries),
    };
    let Some(node) = node else { return Target::NoneNow(Cause::NoLeader) };
    Target::Replica(Destination { node, group: descriptor.group, epoch: descriptor.epoch })
}

/// Chooses a replica of `shard`, using a newer descriptor of it if one is known.
fn choose_in(core: &RouterCore, mut shard: Box<Descriptor>, tries: &mut RetryState) -> Target {
    if let Some(newer) = core.cluster.descriptor_of(shard.group).filter(|it| it.epoch > shard.epoch)
    {
        // After a quorum loss, a report with a newer range may list only lost nodes. So take its
        // replicas only if its membership is newer too.
        let replicas = if newer.epoch.conf_version > shard.epoch.conf_version {
            &newer.replicas
        } else {
            &shard.replicas
        };
        *shard = Descriptor { replicas: replicas.clone(), ..newer };
    }
    let (group, epoch, leader) = (shard.group, shard.epoch, likely_leader(core, &shard, tries));
    (tries.group, tries.addressee) = (Some(group), Some(shard));
    leader.map_or(Target::NoneNow(Cause::NoLeader), |node| {
        Target::Replica(Destination { node, group, epoch })
    })
}

/// Chooses the replica of the meta group for the next attempt.
fn choose_meta(core: &RouterCore, tries: &mut RetryState) -> Target {
    if core.cluster.meta().is_none() {
        core.refresh();
    }
    let Some(descriptor) = core.cluster.meta() else {
        tries.group = None;
        return Target::NoneNow(Cause::NoRoute);
    };
    tries.group = Some(descriptor.group);
    match likely_leader(core, &descriptor, tries) {
        Some(node) => {
            Target::Replica(Destination { node, group: descriptor.group, epoch: descriptor.epoch })
        }
        None => Target::NoneNow(Cause::NoLeader),
    }
}

/// True if `node` has the only replica of `group`, according to the map.
pub(crate) fn is_only_replica(core: &RouterCore, group: GroupId, node: NodeId) -> bool {
    let map = core.map.load();
    let piece = map.pieces().iter().find(|piece| piece.descriptor.group == group);
    piece.is_some_and(|piece| match &piece.descriptor.replicas[..] {
        [only] => only.node == node,
        _ => false,
    })
}

/// The replica for a read that may be stale: the local one or else the leader, then each connected one in turn.
/// `None` once a reply named the leader, or after all replicas were tried.
fn any_replica(core: &RouterCore, descriptor: &Descriptor, tries: &RetryState) -> Option<NodeId> {
    let me = core.options.node;
    if tries.next.is_some() {
        return None;
    }
    let has_own = descriptor.replica_on(me).is_some();
    if has_own && tries.cause.is_none() {
        return Some(me);
    }
    // Prefer the leader: if it stops responding, its successor's report ends the attempt. Nothing
    // reports an unresponsive follower.
    if !has_own
        && let Some(leader) = core.known_leader(descriptor.group)
        && Some(leader) != tries.avoid
        && core.transport.is_connected(leader)
    {
        return Some(leader);
    }
    let others = descriptor.replicas.iter().map(|replica| replica.node);
    let mut others = others.filter(|node| *node != me && core.transport.is_connected(*node));
    // Each replica that was tried took one retry pause, except the local replica.
    let tried = tries.attempt.saturating_sub(u32::from(has_own));
    others.nth(tried as usize).filter(|node| Some(*node) != tries.avoid)
}

/// The node that most likely leads the shard. `None`: wait for the local replica to learn of a leader, or no
/// other replica is connected.
fn likely_leader(
    core: &RouterCore,
    descriptor: &Descriptor,
    tries: &mut RetryState,
) -> Option<NodeId> {
    tries.is_guess = false;
    if let Some(next) = tries.next.take() {
        return Some(next);
    }
    let avoid = tries.avoid.take();
    let group = descriptor.group;
    if let Some(leader) = core.lanes.leader(group)
        && Some(leader) != avoid
    {
        return Some(leader);
    }
    if let Some(leader) = core.hints.get(group)
        && Some(leader) != avoid
    {
        return Some(leader);
    }
    let me = core.options.node;
    let has_own = descriptor.replica_on(me).is_some();
    if has_own && avoid.is_none() && tries.attempt < OWN_REPLICA_ATTEMPTS {
        return None;
    }
    let others = || {
        descriptor.replicas.iter().map(|replica| replica.node).filter(|node| {
            *node != me && Some(*node) != avoid && core.transport.is_connected(*node)
        })
    };
    tries.is_guess = true;
    let count = others().count();
    let other = others().nth(tries.attempt as usize % count.max(1));
    // A group's only replica is tried even if it does not lead: its refusal tells the router why.
    other.or_else(|| is_only_replica(core, group, me).then_some(me))
}
