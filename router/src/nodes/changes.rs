//! Changes of a node list: what operators, joining nodes and the planner can do to it.
//!
//! A change returns the next list, or `None` if the list already says so: repeating a change does no
//! harm. Group 0 stores the new list only if its own still has the version that the change began with.
//!
//! Invariants:
//!
//! * Ids are given in ascending order. Removed nodes stay in the list, so no id is given twice.
//! * A node that is lost or removed never returns.
//!
//! What is absent: moving replicas, which follows from the states (`placement`).

use super::{ListedNode, META_GROUP, MemberState, NodeList};
use crate::bootstrap::BootstrapRecord;
use flotilla_shard::{GroupId, NodeId, ReplicaDescriptor, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// The most voters that a shard can be given.
pub const COPIES_MAX: u8 = 7;

/// Lost nodes may have used as many versions of the list.
const VERSIONS_SKIPPED: u64 = 1 << 32;

/// Nodes that may have joined through lost ones, and are not known to the others.
const IDS_SKIPPED: u64 = 100;

/// The length of the longest name in the DNS, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 1 + 5;

/// What decides whether a change is allowed, besides the list itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The number of replicas on each node, learners included. Nodes without any may be absent.
    pub replicas_on: BTreeMap<NodeId, usize>,
    /// The nodes that respond.
    pub reachable: BTreeSet<NodeId>,
    /// The most voters that a shard has; group 0, which adapts to the number of nodes, does not count.
    pub voters_max: usize,
    /// For each node the number of shards that could never elect a leader again if it did not return.
    pub majorities_with: BTreeMap<NodeId, usize>,
    /// True if the reports that the other facts come from are those of all shards.
    pub is_complete: bool,
    /// True if the operator accepts that shards without a majority are lost.
    pub accepts_loss: bool,
}

impl Facts {
    /// The facts that follow from the newest reports of all shards.
    pub fn of(
        nodes: &NodeList,
        shards: &BTreeMap<GroupId, ShardReport>,
        reachable: BTreeSet<NodeId>,
    ) -> Facts {
        let mut facts =
            Facts { reachable, is_complete: covers_all_keys(shards), ..Facts::default() };
        for (group, report) in shards {
            let members = &report.members;
            let all: BTreeSet<NodeId> = members.all().iter().map(|member| member.node).collect();
            // No key depends on such a shard, unless the others do not cover all. It ends soon, or has lost its first replica.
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
            let mut needed = needed_for_majority(nodes, &members.voters);
            needed.extend(needed_for_majority(nodes, &members.outgoing));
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
}

/// The nodes among those of `voters` without any one of which the others are no majority.
fn needed_for_majority(nodes: &NodeList, voters: &[ReplicaDescriptor]) -> BTreeSet<NodeId> {
    let is_admitted = |node: &NodeId| nodes.nodes.get(node).is_none_or(|n| !n.state.has_left());
    let left: BTreeSet<NodeId> =
        voters.iter().map(|voter| voter.node).filter(is_admitted).collect();
    if left.len() > voters.len() / 2 + 1 { BTreeSet::new() } else { left }
}

/// True if `shards` contains group 0 and shards for all keys.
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

/// Why a node list was not changed. The texts say what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefused {
    /// The list has no such node.
    #[error("there is no node {node}; the nodes are {known}")]
    UnknownNode {
        /// The id that was given.
        node: NodeId,
        /// The ids of all nodes that are not removed.
        known: String,
    },
    /// The node was given up, and cannot be used again.
    #[error(
        "node {node} is {}, and its data directory can never return to the cluster: to use its \
         machine again, start it with an empty directory and --join",
        state.as_str()
    )]
    NeverReturns {
        /// The node.
        node: NodeId,
        /// Lost or removed.
        state: MemberState,
    },
    /// Other nodes could not connect to the address.
    #[error(
        "other nodes cannot connect to the address {address:?}: give the node one of the form \
         host:port that they can reach"
    )]
    BadAddress {
        /// The address that was given.
        address: String,
    },
    /// Another node of the cluster has the address.
    #[error(
        "{address} is the address of node {node}: give the new node another one. If it is to take \
         the place of node {node}, whose data are lost, first run `flotilla node replace {node}`"
    )]
    AddressTaken {
        /// The address that was given.
        address: String,
        /// The node that has it.
        node: NodeId,
    },
    /// A node already has the greatest id.
    #[error("no node can join: node {0} has the greatest id that there is")]
    NoIdLeft(NodeId),
    /// The node responds, so its data are not lost.
    #[error(
        "node {node} responds, so its replicas need not be given up: run `flotilla node drain \
         {node}` to move them to other nodes. If its data are lost all the same, stop it first"
    )]
    Responds {
        /// The node.
        node: NodeId,
    },
    /// Some shards have no majority without the node.
    #[error(
        "{shards} {} no majority without node {node}, and could not serve without help: start the \
         node again if its disk can be read. If not, `flotilla recover --lost {node}` has them go on with the copies that \
         are left",
        if *shards == 1 { "shard has" } else { "shards have" }
    )]
    MajorityLost {
        /// The node.
        node: NodeId,
        /// The number of those shards.
        shards: usize,
    },
    /// The remaining nodes could not hold all copies of a shard.
    #[error(
        "without node {node} there {} for {}",
        match left { 1 => "is 1 node".to_owned(), left => format!("are {left} nodes") },
        match copies {
            1 => "its replicas: let another node join first".to_owned(),
            copies => format!(
                "the {copies} copies of each shard: let another node join first, or lower the number \
                 of copies"
            ),
        }
    )]
    TooFewNodes {
        /// The node to be drained.
        node: NodeId,
        /// The number of other nodes that may hold replicas.
        left: usize,
        /// The number of nodes that each shard needs.
        copies: usize,
    },
    /// The node keeps its replicas, or could get some at any time.
    #[error(
        "node {node} is in use and holds {}: run `flotilla node drain {node}` first, or `flotilla \
         node replace {node}` if its data are lost",
        replicas_text(*replicas)
    )]
    InUse {
        /// The node.
        node: NodeId,
        /// The number of its replicas.
        replicas: usize,
    },
    /// The node's replicas have not all been moved or replaced yet.
    #[error(
        "node {node} still holds {}: wait until they are on other nodes; `flotilla node list` shows \
         how many are left, and what they wait for",
        replicas_text(*replicas)
    )]
    NotEmpty {
        /// The node.
        node: NodeId,
        /// The number of its replicas.
        replicas: usize,
    },
    /// Not all shards have reported their members.
    #[error(
        "not all shards have reported yet where their replicas are: try again in a few seconds. If \
         this stays, `flotilla status` shows which shards have no leader"
    )]
    ReportsMissing,
    /// The number of copies is even, zero or too high.
    #[error(
        "a shard cannot have {copies} copies: choose an odd number up to {COPIES_MAX}. One more than \
         an odd number would not survive the failure of more nodes"
    )]
    BadCopies {
        /// The number that was given.
        copies: u8,
    },
}

fn replicas_text(replicas: usize) -> String {
    match replicas {
        0 => "no replicas yet".to_owned(),
        1 => "1 replica".to_owned(),
        _ => format!("{replicas} replicas"),
    }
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
        NodeList { version: 1, nodes: nodes.collect(), copies: None }
    }

    /// Adds the node with the data directory `incarnation`, and returns its id. If it is a node of the
    /// cluster already, only its address changes; if that is the same too, so is the list.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the directory was given up, or if the address is invalid or in use.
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
        let same = |listed: &ListedNode| !listed.state.has_left() && listed.address == address;
        if let Some((node, _)) = self.nodes.iter().find(|(_, listed)| same(listed)) {
            return Err(ChangeRefused::AddressTaken { address: address.to_owned(), node: *node });
        }
        let last = self.nodes.last_key_value().map_or(NodeId(0), |(node, _)| *node);
        let node = NodeId(last.0.checked_add(1).ok_or(ChangeRefused::NoIdLeft(last))?);
        let address = address.to_owned();
        let state = MemberState::Joining;
        let listed = ListedNode { incarnation, address, state, is_founder: false };
        Ok((self.with(node, listed), node))
    }

    /// Changes the address of `node`. Two nodes may exchange theirs, so another one may still be listed
    /// under it until that node announces its own.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node is unknown or was given up, or if the address is invalid.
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
    /// [`ChangeRefused`] if the other nodes are too few for the copies of each shard.
    pub fn drain(&self, node: NodeId, facts: &Facts) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.admitted(node)?;
        if listed.state == MemberState::Draining {
            return Ok(None);
        }
        let copies = match self.copies {
            Some(copies) if usize::from(copies) <= self.usable().count() => usize::from(copies),
            // The shards have fewer until more nodes join.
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
    /// [`ChangeRefused`] if the node is unknown or was given up.
    pub fn undrain(&self, node: NodeId) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.admitted(node)?;
        let is_draining = listed.state == MemberState::Draining;
        Ok(is_draining.then(|| self.with_state(node, listed, MemberState::Joining)))
    }

    /// Gives up the data of `node`, whose machine or disk is lost for good: its replicas are replaced on
    /// other nodes.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node responds, or if shards have no majority without it and the operator
    /// has not accepted their loss.
    pub fn replace(&self, node: NodeId, facts: &Facts) -> Result<Option<NodeList>, ChangeRefused> {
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

    /// Ends the membership of `node`, which was drained or replaced and holds no replica any more.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if the node is in use, or still holds replicas.
    pub fn remove(&self, node: NodeId, facts: &Facts) -> Result<Option<NodeList>, ChangeRefused> {
        let listed = self.listed(node)?;
        let replicas = facts.replicas(node);
        match listed.state {
            MemberState::Removed => Ok(None),
            MemberState::Joining | MemberState::Member => {
                Err(ChangeRefused::InUse { node, replicas })
            }
            MemberState::Draining | MemberState::Lost if replicas > 0 => {
                Err(ChangeRefused::NotEmpty { node, replicas })
            }
            _ if !facts.is_complete => Err(ChangeRefused::ReportsMissing),
            _ => Ok(Some(self.with_state(node, listed, MemberState::Removed))),
        }
    }

    /// Gives up all the `lost` nodes, without which shards have no majority. They may have changed the list since it was
    /// `known` to the others: its version jumps over theirs. `None` if they are given up already.
    ///
    /// # Errors
    ///
    /// [`ChangeRefused`] if there is no such node, or one responds.
    pub fn give_up(
        &self,
        lost: &BTreeSet<NodeId>,
        facts: &Facts,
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
        // Ids are never given again, also those of nodes that have joined through the lost ones.
        let last = next.nodes.last_key_value().map_or(0, |(node, _)| node.0);
        let state = MemberState::Removed;
        let skipped =
            ListedNode { incarnation: 0, address: String::new(), state, is_founder: false };
        next.nodes.insert(NodeId(last.saturating_add(IDS_SKIPPED)), skipped);
        Ok(Some(next))
    }

    /// True if the cluster has lost most voters of a shard once, and has gone on.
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

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_shard::{Descriptor, Epoch, KeyRange, Members, ReplicaId};

    /// Nodes with the ids from 1 on; those up to `founders` bootstrapped the cluster.
    fn list(founders: usize, states: &[MemberState]) -> NodeList {
        let listed = |(at, state): (usize, &MemberState)| {
            let id = at as u64 + 1;
            let (incarnation, address) = (100 + id, format!("host{id}:7"));
            let is_founder = at < founders;
            (NodeId(id), ListedNode { incarnation, address, state: *state, is_founder })
        };
        let nodes = states.iter().enumerate().map(listed).collect();
        NodeList { version: 5, nodes, copies: None }
    }

    #[test]
    fn lost_nodes_are_given_up_whatever_list_they_return_with() {
        let (old, known) = (list(4, &[MemberState::Member; 4]), list(5, &[MemberState::Member; 5]));
        let known = NodeList { version: 9, ..known };
        let lost = BTreeSet::from([NodeId(2), NodeId(3)]);
        let next = old.give_up(&lost, &Facts::default(), &known).unwrap().unwrap();
        assert!(next.has_recovered() && !known.has_recovered());
        let states: Vec<_> = next.nodes.values().map(|node| node.state).collect();
        use MemberState::{Lost, Member};
        let expected = [Member, Lost, Lost, Member, Member, MemberState::Removed];
        assert_eq!(states, expected, "the newest known list counts");
        assert_eq!(next.admit(7, "host:1").unwrap().1, NodeId(106));
        assert_eq!(next.give_up(&lost, &Facts::default(), &next), Ok(None));
        let again = next.give_up(&[NodeId(4)].into(), &Facts::default(), &next).unwrap().unwrap();
        assert!(again.version > next.version + 1000 && again.nodes[&NodeId(2)].state == Lost);
        let facts = Facts { reachable: lost.clone(), ..Facts::default() };
        let responds = Err(ChangeRefused::Responds { node: NodeId(2) });
        assert_eq!(old.give_up(&lost, &facts, &known), responds);
    }

    /// A report of a shard for the keys from `start` to `end`.
    fn report(group: u64, start: &str, end: Option<&str>, nodes: &[u64]) -> (GroupId, ShardReport) {
        let at = |node: &u64| ReplicaDescriptor { node: NodeId(*node), replica: ReplicaId(*node) };
        let members = Members::of_voters(nodes.iter().map(at).collect());
        let range = KeyRange {
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: end.map(|end| Bytes::copy_from_slice(end.as_bytes())),
        };
        let replicas = members.voters.clone();
        let descriptor = Descriptor { group: GroupId(group), range, epoch: Epoch::FIRST, replicas };
        (GroupId(group), ShardReport { descriptor, members })
    }

    /// The facts of a cluster whose nodes all respond but `down`.
    fn facts(list: &NodeList, shards: &[(GroupId, ShardReport)], down: &[u64]) -> Facts {
        let reachable = list.nodes.keys().copied().filter(|node| !down.contains(&node.0));
        Facts::of(list, &shards.iter().cloned().collect(), reachable.collect())
    }

    fn state_of(list: Option<NodeList>, node: u64) -> MemberState {
        let list = list.expect("the list changes");
        assert_eq!(list.version, 6);
        list.nodes[&NodeId(node)].state
    }

    use MemberState::{Draining, Joining, Lost, Member, Removed};

    #[test]
    fn a_new_node_gets_an_id_that_was_never_given() {
        let list = list(2, &[Member, Member, Removed]);
        let (next, node) = list.admit(7, "new:1").expect("admitted");
        assert_eq!((next.version, node), (6, NodeId(4)));
        let listed = &next.nodes[&node];
        assert_eq!((listed.state, listed.is_founder), (Joining, false));
        // The directory keeps its id, also under another address.
        assert_eq!(next.admit(7, "new:1"), Ok((next.clone(), node)));
        let (moved, same) = next.admit(7, "new:2").expect("admitted");
        assert_eq!((moved.version, same), (7, node));
        assert_eq!(moved.nodes[&node].address, "new:2");
        assert_eq!(moved.nodes.len(), 4);
    }

    #[test]
    fn a_node_that_cannot_join_learns_what_to_do() {
        let mut list = list(3, &[Member, Draining, Lost, Removed]);
        let refused = |list: &NodeList, incarnation, address: &str| {
            list.admit(incarnation, address).expect_err("refused").to_string()
        };
        assert!(refused(&list, 103, "new:1").contains("node 3 is lost"));
        assert!(refused(&list, 104, "new:1").contains("start it with an empty directory"));
        assert!(refused(&list, 7, "host1:7").contains("flotilla node replace 1"));
        assert!(refused(&list, 7, "host2:7").contains("is the address of node 2"));
        assert!(list.admit(7, "host3:7").is_ok() && list.admit(7, "host4:7").is_ok());
        for bad in ["", "a", "a:", ":1", "a:0", "a:65536", "0.0.0.0:1", "[::]:1", "::1", "a b:1"] {
            assert!(refused(&list, 7, bad).contains("host:port"), "{bad}");
        }
        assert!(list.admit(7, &format!("{}:1", "a".repeat(260))).is_err());
        assert!(list.admit(7, "[2001:db8::1]:65535").is_ok());
        let listed = list.nodes[&NodeId(1)].clone();
        list.nodes.insert(NodeId(u64::MAX), ListedNode { incarnation: 9, ..listed });
        assert!(refused(&list, 7, "new:1").contains("no node can join"));
    }

    #[test]
    fn nodes_announce_their_addresses_and_may_exchange_them() {
        let first = list(2, &[Member, Member, Removed]);
        assert_eq!(first.announce(NodeId(1), "host1:7"), Ok(None));
        let second = first.announce(NodeId(1), "host2:7").expect("allowed").expect("changes");
        let third = second.announce(NodeId(2), "host1:7").expect("allowed").expect("changes");
        let addresses: Vec<&str> = third.nodes.values().map(|node| &node.address[..]).collect();
        assert_eq!((third.version, addresses), (7, vec!["host2:7", "host1:7", "host3:7"]));
        assert!(first.announce(NodeId(3), "new:1").is_err());
        assert!(first.announce(NodeId(1), "0.0.0.0:1").is_err());
        let unknown = first.announce(NodeId(9), "new:1").expect_err("unknown").to_string();
        assert_eq!(unknown, "there is no node 9; the nodes are 1, 2");
    }

    #[test]
    fn a_drain_needs_a_node_for_each_copy() {
        // Founders, states, copies that were set, voters; the numbers of the refusal to drain node 1.
        type Case<'c> = (usize, &'c [MemberState], Option<u8>, &'c [u64], Option<(usize, usize)>);
        let cases: [Case<'_>; 8] = [
            (1, &[Member], None, &[1], Some((0, 1))),
            (1, &[Member, Joining], None, &[1], None),
            (1, &[Member, Lost], None, &[1], Some((0, 1))),
            (2, &[Member, Member], None, &[1, 2], Some((1, 2))),
            (3, &[Member, Member, Member], None, &[1, 2, 3], Some((2, 3))),
            (3, &[Member, Member, Member, Draining], None, &[1, 2, 3], Some((2, 3))),
            (3, &[Member, Member, Member, Joining], None, &[1, 2, 3], None),
            // The other replicas are about to go.
            (3, &[Member, Member, Member], Some(1), &[1, 2, 3], None),
        ];
        for (founders, states, copies, voters, refusal) in cases {
            let list = NodeList { copies, ..list(founders, states) };
            let shards = [report(0, "", None, voters), report(1, "", None, voters)];
            let drained = list.drain(NodeId(1), &facts(&list, &shards, &[]));
            match refusal {
                None => assert_eq!(state_of(drained.expect("allowed"), 1), Draining),
                Some((left, copies)) => {
                    let node = NodeId(1);
                    assert_eq!(drained, Err(ChangeRefused::TooFewNodes { node, left, copies }));
                }
            }
        }
        let text =
            |copies, left| ChangeRefused::TooFewNodes { node: NodeId(1), left, copies }.to_string();
        assert!(text(3, 2).starts_with("without node 1 there are 2 nodes for the 3 copies"));
        assert!(!text(1, 0).contains("lower"));
    }

    #[test]
    fn a_drained_node_that_stays_gets_its_share_again() {
        let list = list(3, &[Member, Draining, Joining, Removed]);
        assert_eq!(state_of(list.undrain(NodeId(2)).expect("allowed"), 2), Joining);
        assert_eq!(list.undrain(NodeId(1)), Ok(None));
        assert_eq!(list.drain(NodeId(2), &Facts::default()), Ok(None));
        assert!(list.undrain(NodeId(4)).is_err());
        assert_eq!(state_of(list.settled(NodeId(3)).expect("allowed"), 3), Member);
        assert_eq!(list.settled(NodeId(2)), Ok(None));
    }

    #[test]
    fn only_a_silent_node_is_given_up_and_only_if_the_shards_survive_it() {
        let list = list(3, &[Member, Member, Member, Lost, Removed]);
        let all = [report(0, "", None, &[1, 2, 3]), report(1, "", None, &[1, 2, 3])];
        let replaced = list.replace(NodeId(3), &facts(&list, &all, &[3]));
        assert_eq!(state_of(replaced.expect("allowed"), 3), Lost);
        let responds = list.replace(NodeId(3), &facts(&list, &all, &[])).expect_err("responds");
        assert!(responds.to_string().contains("flotilla node drain 3"));
        assert_eq!(list.replace(NodeId(4), &Facts::default()), Ok(None));
        assert!(list.replace(NodeId(5), &Facts::default()).is_err());

        // Shard 1 has lost node 4, so it needs both others; shard 2 has a single copy.
        let few = [
            report(0, "", None, &[1, 2, 3]),
            report(1, "", Some("m"), &[1, 3, 4]),
            report(2, "m", None, &[3]),
        ];
        let mut facts_few = facts(&list, &few, &[1, 2, 3]);
        let majority =
            |node, shards| Err(ChangeRefused::MajorityLost { node: NodeId(node), shards });
        assert_eq!(list.replace(NodeId(3), &facts_few), majority(3, 2));
        assert_eq!(list.replace(NodeId(1), &facts_few), majority(1, 1));
        assert_eq!(state_of(list.replace(NodeId(2), &facts_few).expect("allowed"), 2), Lost);
        facts_few.accepts_loss = true;
        assert_eq!(state_of(list.replace(NodeId(3), &facts_few).expect("accepted"), 3), Lost);
    }

    #[test]
    fn a_new_shard_without_keys_keeps_no_node_from_being_given_up() {
        let list = list(3, &[Member, Member, Member]);
        let shards = |end| {
            let newborn = report(2, "", Some(""), &[3]);
            [report(0, "", None, &[1, 2]), report(1, "", end, &[1]), newborn]
        };
        let replaced = list.replace(NodeId(3), &facts(&list, &shards(None), &[3]));
        let replaced = replaced.expect("allowed").expect("a change");
        assert!(replaced.remove(NodeId(3), &facts(&replaced, &shards(None), &[3])).is_ok());
        // It may have taken the keys that its giver lacks.
        let refused = list.replace(NodeId(3), &facts(&list, &shards(Some("m")), &[3]));
        assert_eq!(refused, Err(ChangeRefused::ReportsMissing));
    }

    #[test]
    fn a_node_is_removed_once_it_holds_nothing() {
        let list = list(3, &[Member, Draining, Lost, Removed]);
        let of = |voters: &[u64]| {
            facts(&list, &[report(0, "", None, voters), report(1, "", None, voters)], &[])
        };
        for node in [2, 3] {
            let kept = list.remove(NodeId(node), &of(&[1, 2, 3]));
            assert_eq!(kept, Err(ChangeRefused::NotEmpty { node: NodeId(node), replicas: 2 }));
            assert_eq!(
                state_of(list.remove(NodeId(node), &of(&[1])).expect("empty"), node),
                Removed
            );
        }
        assert_eq!(list.remove(NodeId(4), &of(&[1])), Ok(None));
        let in_use = list.remove(NodeId(1), &of(&[2])).expect_err("in use").to_string();
        assert!(in_use.contains("no replicas yet: run `flotilla node drain 1` first"), "{in_use}");
    }

    #[test]
    fn nothing_is_given_up_before_all_shards_have_reported() {
        let list = list(3, &[Member, Member, Draining, Member]);
        let (meta, whole) = (report(0, "", None, &[1]), report(1, "", None, &[1]));
        let (left, right) = (report(1, "", Some("m"), &[1]), report(2, "m", None, &[1]));
        let late = report(2, "n", None, &[1]);
        for (shards, is_complete) in [
            (vec![meta.clone(), whole.clone()], true),
            (vec![meta.clone(), left.clone(), right.clone()], true),
            (vec![whole], false),
            (vec![meta.clone(), left.clone()], false),
            (vec![meta.clone(), right], false),
            (vec![meta.clone(), left, late], false),
            (vec![meta], false),
        ] {
            let facts = facts(&list, &shards, &[2]);
            assert_eq!(facts.is_complete, is_complete);
            assert_eq!(list.remove(NodeId(3), &facts).is_ok(), is_complete);
            assert_eq!(list.replace(NodeId(2), &facts).is_ok(), is_complete);
            assert_eq!(list.drain(NodeId(1), &facts).is_ok(), is_complete);
        }
    }

    #[test]
    fn copies_are_odd_and_may_wait_for_nodes() {
        let list = list(3, &[Member, Member, Joining, Draining, Lost]);
        for copies in [0, 2, 4, 9] {
            assert_eq!(list.set_copies(copies), Err(ChangeRefused::BadCopies { copies }));
        }
        let early = list.set_copies(5).expect("allowed").expect("changes");
        assert_eq!(early.copies, Some(5));
        let next = list.set_copies(3).expect("allowed").expect("changes");
        assert_eq!((next.version, next.copies, next.set_copies(3)), (6, Some(3), Ok(None)));
    }

    #[test]
    fn a_bootstrapped_cluster_has_its_founders() {
        use crate::bootstrap::{BootstrapNode, FORMAT_VERSION};
        let node = |id: u64| BootstrapNode { incarnation: id, address: format!("host{id}:7") };
        let record = BootstrapRecord {
            format_version: FORMAT_VERSION,
            cluster_name: "c".to_owned(),
            cluster_id: 1,
            nodes: (1..=4).map(|id| (NodeId(id), node(id))).collect(),
            split_keys: Vec::new(),
        };
        let list = NodeList::of_bootstrap(&record);
        assert_eq!((list.version, list.copies_wanted(), list.nodes.len()), (1, 4, 4));
        assert!(list.nodes.values().all(|node| node.is_founder && node.state == Member));
        assert_eq!(list.nodes[&NodeId(2)].address, "host2:7");
    }
}
