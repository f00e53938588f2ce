//! Chooses the address at which each other node is dialed.
//!
//! The order of preference is: the address that a node reports itself, the one configured for this
//! start, the one in the node list. Any may be outdated, so a node that has connected to this one
//! but cannot be reached is tried at its other addresses in rotation. A node that has not connected
//! is not: if this node runs on a copy of a data directory, it would disturb the original cluster.
//!
//! What is absent: addresses that are not tied to a node id (see [`seek`](super::discovery)).

use flotilla_router::cluster::membership::ListedNode;
use flotilla_router::transport::PeerStatus;
use flotilla_shard::NodeId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// If a node with an inbound connection cannot be reached for this long, its next address is tried.
const TURN: Duration = Duration::from_secs(1);

/// Chooses the address at which each other node is dialed.
pub(super) struct Addresses {
    /// The addresses that the operator has configured for this start.
    configured: BTreeMap<NodeId, String>,
    /// Nodes with an inbound but no outbound connection, and since when.
    unreached: BTreeMap<NodeId, Instant>,
    /// For each node: the address that it last reported, and the number of address rotations since
    /// then.
    turns: BTreeMap<NodeId, (Option<String>, usize)>,
}

impl Addresses {
    pub(super) fn new(configured: BTreeMap<NodeId, String>) -> Addresses {
        Addresses { configured, unreached: BTreeMap::new(), turns: BTreeMap::new() }
    }

    /// The address at which to dial `node`. `reported` has the addresses that nodes have reported
    /// themselves.
    pub(super) fn of(
        &mut self,
        node: NodeId,
        listed: &ListedNode,
        reported: &BTreeMap<NodeId, String>,
    ) -> String {
        let reported = reported.get(&node);
        let (report, turn) = self.turns.entry(node).or_default();
        if report.as_ref() != reported {
            (*report, *turn) = (reported.cloned(), 0);
        }
        let mut known: Vec<&String> = Vec::new();
        for address in
            reported.into_iter().chain(self.configured.get(&node)).chain([&listed.address])
        {
            if !known.contains(&address) {
                known.push(address);
            }
        }
        known[*turn % known.len()].clone()
    }

    /// Updates the state from the peers' connection status. True if a node is now to be dialed at
    /// another address.
    pub(super) fn note(&mut self, peers: &[PeerStatus], now: Instant) -> bool {
        let mut changes = false;
        for peer in peers {
            if peer.connected.contains(&true) || !peer.inbound.contains(&true) {
                self.unreached.remove(&peer.node);
                continue;
            }
            let since = self.unreached.entry(peer.node).or_insert(now);
            if now.duration_since(*since) >= TURN {
                *since = now;
                self.turns.entry(peer.node).or_default().1 += 1;
                changes = true;
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_router::cluster::membership::MemberState;

    const TWO: NodeId = NodeId(2);

    fn status(is_reached: bool, is_heard: bool) -> PeerStatus {
        PeerStatus {
            node: TWO,
            address: String::new(),
            connected: [is_reached; 3],
            inbound: [is_heard; 3],
            boot: None,
            clock_offset_us: None,
            last_error: None,
            last_refusal: None,
        }
    }

    #[test]
    fn a_node_that_calls_from_elsewhere_is_tried_at_each_address() {
        let listed = ListedNode {
            incarnation: 7,
            address: "listed:1".to_owned(),
            state: MemberState::Member,
            is_founder: false,
        };
        let none = BTreeMap::new();
        let reported = BTreeMap::from([(TWO, "reported:1".to_owned())]);
        let mut addresses = Addresses::new([(TWO, "given:1".to_owned())].into());
        assert_eq!(addresses.of(TWO, &listed, &none), "given:1");
        assert_eq!(Addresses::new(none.clone()).of(TWO, &listed, &none), "listed:1");

        let begun = Instant::now();
        // A node that is down, or connected, keeps its address.
        for (is_reached, is_heard) in [(false, false), (true, true), (true, false)] {
            for at in [begun, begun + 9 * TURN] {
                assert!(!addresses.note(&[status(is_reached, is_heard)], at));
            }
        }
        let mut turns = Vec::new();
        for at in 0..5 {
            addresses.note(&[status(false, true)], begun + at * TURN);
            turns.push(addresses.of(TWO, &listed, &reported));
        }
        assert_eq!(turns, ["reported:1", "given:1", "listed:1", "reported:1", "given:1"]);
        assert!(!addresses.note(&[status(true, true)], begun + 9 * TURN));
        assert_eq!(addresses.of(TWO, &listed, &reported), "given:1", "it is reached there");
        let moved = BTreeMap::from([(TWO, "new:1".to_owned())]);
        assert_eq!(addresses.of(TWO, &listed, &moved), "new:1", "it says so itself");
    }
}
