//! Changes of a node list: what operators, joining nodes and the planner can do to it.
//!
//! A change returns the next list, or `None` if the list already has the change, so changes are
//! idempotent. The meta group stores the new list with a compare-and-swap on the version that the
//! change started from.
//!
//! Invariants:
//!
//! * Ids are given in ascending order. Removed nodes stay in the list, so no id is given twice.
//! * A node that is lost or removed never returns.
//!
//! What is absent: moving replicas, which follows from the states ([`planner`](super::planner)).

mod error;
#[cfg(test)]
mod tests;

pub use crate::metadata::node_list::{ListedNode, META_GROUP, MemberState, NodeList};
pub use error::{COPIES_MAX, ChangeRefused};

use crate::metadata::abandoned::abandoned_shards;
use crate::metadata::bootstrap_record::BootstrapRecord;
use flotilla_shard::{GroupId, NodeId, ReplicaDescriptor, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// A forced recovery advances the node list's version to the next multiple of this, past all
/// versions that the lost nodes may have used.
const VERSIONS_SKIPPED: u64 = 1 << 32;

/// Node ids skipped by a forced recovery, because nodes unknown to the survivors may have joined
/// through the lost nodes.
const IDS_SKIPPED: u64 = 100;

/// The length of the longest name in the DNS, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 1 + 5;

/// The cluster state that decides whether a change of the node list is allowed, besides the list
/// itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeContext {
    /// The number of replicas on each node, learners included. Nodes without any may be absent.
    pub replicas_on: BTreeMap<NodeId, usize>,
    /// The nodes with a replica of the meta group, which `replicas_on` counts too.
    pub meta_on: BTreeSet<NodeId>,
    /// The nodes that respond.
    pub reachable: BTreeSet<NodeId>,
    /// The largest number of voters in any shard. The meta group, which adapts to the number of
    /// nodes, does not count.
    pub voters_max: usize,
    /// For each node, the number of its shards whose other responding voters are not a majority.
    pub majorities_with: BTreeMap<NodeId, usize>,
    /// True if all shards have reported, so that the other fields are complete.
    pub is_complete: bool,
    /// True if the operator accepts that shards without a majority are lost.
    pub accepts_loss: bool,
}

impl ChangeContext {
    /// Builds the context from the newest reports of all shards.
    pub fn of(
        nodes: &NodeList,
        shards: &BTreeMap<GroupId, ShardReport>,
        reachable: BTreeSet<NodeId>,
    ) -> ChangeContext {
        let mut facts = ChangeContext {
            reachable,
            is_complete: covers_all_keys(shards),
            ..ChangeContext::default()
        };
        let abandoned = abandoned_shards(shards, |node| facts.reachable.contains(&node));
        for (group, report) in shards.iter().filter(|(group, _)| !abandoned.contains(group)) {
            let members = &report.members;
            let all: BTreeSet<NodeId> = members.all().iter().map(|member| member.node).collect();
            if *group == META_GROUP {
                facts.meta_on.clone_from(&all);
            }
            // No key depends on a shard with an empty range, provided that the other shards cover
            // all keys. It ends soon, or has lost its first replica.
            let is_empty = *group != META_GROUP && report.descriptor.range.is_empty();
            let has_left =
                |node: &NodeId| nodes.nodes.get(node).is_some_and(|it| it.state.has_left());
            for node in all.into_iter().filter(|node| !(is_empty && has_left(node))) {
                *facts.replicas_on.entry(node).or_default() += 1;
            }
            if is_empty {
                continue;
            }
            if *group != META_GROUP {
                facts.voters_max = facts.voters_max.max(members.voters.len());
            }
            let mut needed = facts.needed_for_majority(nodes, &members.voters);
            needed.extend(facts.needed_for_majority(nodes, &members.outgoing));
            for node in needed {
                *facts.majorities_with.entry(node).or_default() += 1;
            }
        }
        facts
    }

    /// The number of replicas on `node`, learners included.
    pub fn replicas(&self, node: NodeId) -> usize {
        self.replicas_on.get(&node).copied().unwrap_or(0)
    }

    /// True if `node` does not respond and certainly has no replica, not even one of the meta group.
    pub fn is_away_and_empty(&self, node: NodeId) -> bool {
        self.is_complete && !self.reachable.contains(&node) && self.replicas(node) == 0
    }

    /// The nodes of `voters` without which the other responding voters are not a majority.
    /// Unresponsive voters do not count, since they may never return either.
    fn needed_for_majority(
        &self,
        nodes: &NodeList,
        voters: &[ReplicaDescriptor],
    ) -> BTreeSet<NodeId> {
        let is_admitted = |node: &NodeId| nodes.nodes.get(node).is_none_or(|n| !n.state.has_left());
        let left = || voters.iter().map(|voter| voter.node).filter(is_admitted);
        let responding =
            |but| left().filter(|it| *it != but && self.reachable.contains(it)).count();
        left().filter(|node| responding(*node) <= voters.len() / 2).collect()
    }
}

/// True if `shards` contains the meta group and covers all keys.
pub(super) fn covers_all_keys(shards: &BTreeMap<GroupId, ShardReport>) -> bool {
    let users = shards.iter().filter(|(group, _)| **group != META_GROUP);
    let mut ranges: Vec<_> = users.map(|(_, report)| &report.descriptor.range).collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    let mut covered: Option<&[u8]> = Some(&[]);
    for range in ranges {
        match covered {
            Some(end) if range.start[..] <= *end => {
                covered = range.end.as_deref().map(|range_end| range_end.max(end));
            }
            _ => break,
        }
    }
    covered.is_none() && shards.contains_key(&META_GROUP)
}

impl NodeList {
    /// The list of a cluster that has just been bootstrapped.
    pub fn of_bootstrap(record: &BootstrapRecord) -> NodeList {
        let listed = |incarnation, address: &String| ListedNode {
            incarnation,
            address: address.clone(),
            state: MemberState::Member,
            is_founder: true,
        };
        let nodes = record.nodes.iter();
        let nodes = nodes.map(|(node, known)| (*node, listed(known.incarnation, &known.address)));
        let copies = record.cells().first().and_then(|cell| u8::try_from(cell.len()).ok());
        NodeList { version: 1, nodes: nodes.collect(), copies }
    }

    /// Adds the node with the data directory `incarnation`, and returns its id. If that directory
    /// is already in the list, only its address is updated. If the address is the same too, the
    /// list is unchanged.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the directory's node was declared lost or removed, or if the address is
    /// invalid or in use.
    pub fn admit(
        &self,
        incarnation: u64,
        address: &str,
    ) -> Result<(NodeList, NodeId), ChangeRefused> {
        let known = self.nodes.iter().find(|(_, listed)| listed.incarnation == incarnation);
        if let Some((node, _)) = known {
            let changed = self.announce(*node, address)?;
            return Ok((changed.unwrap_or_else(|| self.clone()), *node));
        }
        check_address(address)?;
        if let Some(node) = self.occupant(incarnation, address) {
            return Err(ChangeRefused::AddressTaken { address: address.to_owned(), node });
        }
        let last = self.nodes.last_key_value().map_or(NodeId(0), |(node, _)| *node);
        let node = NodeId(last.0.checked_add(1).ok_or(ChangeRefused::NoIdLeft(last))?);
        let address = address.to_owned();
        let state = MemberState::Joining;
        let listed = ListedNode { incarnation, address, state, is_founder: false };
        Ok((self.with(node, listed), node))
    }

    /// The node that has `address`, if the data directory `incarnation` is new to the cluster.
    pub fn occupant(&self, incarnation: u64, address: &str) -> Option<NodeId> {
        let is_new = self.nodes.values().all(|listed| listed.incarnation != incarnation);
        let mut present =
            self.nodes.iter().filter(|(_, listed)| is_new && !listed.state.has_left());
        present.find(|(_, listed)| listed.address == address).map(|(node, _)| *node)
    }

    /// Declares the [occupant](NodeList::occupant) of `address` lost, if there is one, and admits
    /// the new node in the same change.
    ///
    /// # Errors
    ///
    /// The errors of [`NodeList::replace`] and [`NodeList::admit`].
    pub fn admit_in_place(
        &self,
        incarnation: u64,
        address: &str,
        facts: &ChangeContext,
    ) -> Result<(NodeList, NodeId), ChangeRefused> {
        let vacated = match self.occupant(incarnation, address) {
            Some(occupant) => self.replace(occupant, facts)?,
            None => None,
        };
        vacated.as_ref().unwrap_or(self).admit(incarnation, address)
    }

    /// Changes the address of `node`. Two nodes may swap addresses, so another node may still be
    /// listed under `address` until it announces its new one.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node is unknown, lost or removed, or if the address is invalid.
    pub fn announce(&self, node: NodeId, address: &str) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.admitted(node)?;
        if listed.address == address {
            return Ok(None);
        }
        check_address(address)?;
        Ok(Some(self.with(node, ListedNode { address: address.to_owned(), ..listed.clone() })))
    }

    /// Orders that all replicas move away from `node`.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if too few nodes would remain to hold all replicas of a shard.
    pub fn drain(
        &self,
        node: NodeId,
        facts: &ChangeContext,
    ) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.admitted(node)?;
        if listed.state == MemberState::Draining {
            return Ok(None);
        }
        let copies = match self.copies {
            Some(copies) if usize::from(copies) <= self.usable().count() => usize::from(copies),
            // Shards have fewer replicas than configured until more nodes join, so use their actual
            // number of voters.
            _ if !facts.is_complete => return Err(ChangeRefused::ReportsMissing),
            _ => facts.voters_max.max(1),
        };
        let left = self.usable().filter(|other| *other != node).count();
        if left < copies {
            return Err(ChangeRefused::TooFewNodes { node, left, copies });
        }
        Ok(Some(self.with_state(node, listed, MemberState::Draining)))
    }

    /// Ends a drain. The node counts as joining, so that it gets its share of the replicas again.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node is unknown, lost or removed.
    pub fn undrain(&self, node: NodeId) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.admitted(node)?;
        let is_draining = listed.state == MemberState::Draining;
        Ok(is_draining.then(|| self.with_state(node, listed, MemberState::Joining)))
    }

    /// Declares `node` lost, because its machine or disk is gone for good. Its replicas are
    /// replaced on other nodes.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node responds, or if shards have no majority without it and the operator
    /// has not accepted their loss.
    pub fn replace(
        &self,
        node: NodeId,
        facts: &ChangeContext,
    ) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.listed(node)?;
        match listed.state {
            MemberState::Lost => return Ok(None),
            state @ MemberState::Removed => {
                return Err(ChangeRefused::NeverReturns { node, state });
            }
            _ => {}
        }
        if facts.reachable.contains(&node) {
            return Err(ChangeRefused::Responds { node });
        }
        if !facts.accepts_loss {
            if !facts.is_complete {
                return Err(ChangeRefused::ReportsMissing);
            }
            if let Some(shards) = facts.majorities_with.get(&node).copied() {
                return Err(ChangeRefused::MajorityLost { node, shards });
            }
        }
        Ok(Some(self.with_state(node, listed, MemberState::Lost)))
    }

    /// Removes `node` from the cluster. It must hold no replicas: it was drained or declared lost,
    /// or it stayed unreachable and the planner has replaced its replicas.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node is in use, or still holds replicas.
    pub fn remove(
        &self,
        node: NodeId,
        facts: &ChangeContext,
    ) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.listed(node)?;
        // Operators compare this number with the node list, which counts shards.
        let replicas = facts.replicas(node) - usize::from(facts.meta_on.contains(&node));
        match listed.state {
            MemberState::Removed => Ok(None),
            _ if facts.is_away_and_empty(node) => {
                Ok(Some(self.with_state(node, listed, MemberState::Removed)))
            }
            MemberState::Joining | MemberState::Member => {
                Err(ChangeRefused::InUse { node, replicas })
            }
            MemberState::Draining | MemberState::Lost if facts.replicas(node) > 0 => {
                Err(ChangeRefused::NotEmpty { node, replicas })
            }
            _ if !facts.is_complete => Err(ChangeRefused::ReportsMissing),
            _ => Ok(Some(self.with_state(node, listed, MemberState::Removed))),
        }
    }

    /// Declares the `lost` nodes lost for a forced recovery. They may have changed the list beyond
    /// `known`, the newest list of the survivors, so the version jumps past any they could have
    /// used. `None` if this was done already.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if there is no such node, or one responds.
    pub fn give_up(
        &self,
        lost: &BTreeSet<NodeId>,
        facts: &ChangeContext,
        known: &NodeList,
    ) -> Result<Option<NodeList>, ChangeRefused> {
        let newest = if known.version > self.version { known } else { self };
        if let Some(node) = lost.intersection(&facts.reachable).next() {
            return Err(ChangeRefused::Responds { node: *node });
        }
        let mut next = newest.clone();
        for node in lost {
            let listed = newest.listed(*node)?;
            if !listed.state.has_left() {
                next.nodes.insert(*node, ListedNode { state: MemberState::Lost, ..listed.clone() });
            }
        }
        if next.nodes == self.nodes && self.has_recovered() {
            return Ok(None);
        }
        next.version = ((newest.version / VERSIONS_SKIPPED) + 1) * VERSIONS_SKIPPED;
        // Skip ids, so that the id of a node that joined through the lost nodes is not reused.
        let last = next.nodes.last_key_value().map_or(0, |(node, _)| node.0);
        let state = MemberState::Removed;
        let skipped =
            ListedNode { incarnation: 0, address: String::new(), state, is_founder: false };
        next.nodes.insert(NodeId(last.saturating_add(IDS_SKIPPED)), skipped);
        Ok(Some(next))
    }

    /// True if the cluster has been through a forced recovery.
    pub fn has_recovered(&self) -> bool {
        self.version >= VERSIONS_SKIPPED
    }

    /// Notes that `node`, which has joined, has its share of the replicas.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused::UnknownNode`].
    pub fn settled(&self, node: NodeId) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.listed(node)?;
        let is_joining = listed.state == MemberState::Joining;
        Ok(is_joining.then(|| self.with_state(node, listed, MemberState::Member)))
    }

    /// Sets the number of voters that each shard gets as soon as there are enough nodes.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the number is even, zero or too high.
    pub fn set_copies(&self, copies: u8) -> Result<Option<NodeList>, ChangeRefused> {
        if copies.is_multiple_of(2) || copies > COPIES_MAX {
            return Err(ChangeRefused::BadCopies { copies });
        }
        if self.copies == Some(copies) {
            return Ok(None);
        }
        Ok(Some(NodeList { copies: Some(copies), ..self.next() }))
    }

    fn listed(&self, node: NodeId) -> Result<&ListedNode, ChangeRefused> {
        self.nodes.get(&node).ok_or_else(|| {
            let known = self.nodes.iter().filter(|(_, n)| n.state != MemberState::Removed);
            let known: Vec<String> = known.map(|(known, _)| known.to_string()).collect();
            ChangeRefused::UnknownNode { node, known: known.join(", ") }
        })
    }

    fn admitted(&self, node: NodeId) -> Result<&ListedNode, ChangeRefused> {
        let listed = self.listed(node)?;
        let state = listed.state;
        if !state.has_left() {
            Ok(listed)
        } else {
            Err(ChangeRefused::NeverReturns { node, state })
        }
    }

    fn next(&self) -> NodeList {
        NodeList { version: self.version + 1, ..self.clone() }
    }

    fn with(&self, node: NodeId, listed: ListedNode) -> NodeList {
        let mut next = self.next();
        next.nodes.insert(node, listed);
        next
    }

    fn with_state(&self, node: NodeId, listed: &ListedNode, state: MemberState) -> NodeList {
        self.with(node, ListedNode { state, ..listed.clone() })
    }
}

/// Refuses addresses to which no other node can connect, such as those for listening on all interfaces.
fn check_address(address: &str) -> Result<(), ChangeRefused> {
    let is_good = address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        address.len() <= ADDRESS_BYTES_MAX
            && !host.contains(|c: char| c.is_whitespace() || c.is_control() || c == '/')
            && (is_bracketed || !host.contains(':'))
            && !matches!(host, "" | "0.0.0.0" | "[::]" | "[]")
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_good { Ok(()) } else { Err(ChangeRefused::BadAddress { address: address.to_owned() }) }
}
