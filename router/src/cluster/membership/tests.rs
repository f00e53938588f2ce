//! Tests of which changes to a node list are permitted and which are refused.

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
    let next = old.give_up(&lost, &ChangeContext::default(), &known).unwrap().unwrap();
    assert!(next.has_recovered() && !known.has_recovered());
    let states: Vec<_> = next.nodes.values().map(|node| node.state).collect();
    use MemberState::{Lost, Member};
    let expected = [Member, Lost, Lost, Member, Member, MemberState::Removed];
    assert_eq!(states, expected, "the newest known list counts");
    assert_eq!(next.admit(7, "host:1").unwrap().1, NodeId(106));
    assert_eq!(next.give_up(&lost, &ChangeContext::default(), &next), Ok(None));
    let again =
        next.give_up(&[NodeId(4)].into(), &ChangeContext::default(), &next).unwrap().unwrap();
    assert!(again.version > next.version + 1000 && again.nodes[&NodeId(2)].state == Lost);
    let facts = ChangeContext { reachable: lost.clone(), ..ChangeContext::default() };
    let responds = Err(ChangeRefused::Responds { node: NodeId(2) });
    assert_eq!(old.give_up(&lost, &facts, &known), responds);
}

/// A report of a shard with the keys from `start` to `end`.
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

/// The change context of a cluster in which all nodes respond except those in `down`.
fn facts(list: &NodeList, shards: &[(GroupId, ShardReport)], down: &[u64]) -> ChangeContext {
    let reachable = list.nodes.keys().copied().filter(|node| !down.contains(&node.0));
    ChangeContext::of(list, &shards.iter().cloned().collect(), reachable.collect())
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
    // A data directory that asks for admission again keeps its node id, even under another address.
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
    // Each case: founders, node states, configured copies, voters, and the expected numbers in the
    // refusal to drain node 1.
    type Case<'c> = (usize, &'c [MemberState], Option<u8>, &'c [u64], Option<(usize, usize)>);
    let cases: [Case<'_>; 8] = [
        (1, &[Member], None, &[1], Some((0, 1))),
        (1, &[Member, Joining], None, &[1], None),
        (1, &[Member, Lost], None, &[1], Some((0, 1))),
        (2, &[Member, Member], None, &[1, 2], Some((1, 2))),
        (3, &[Member, Member, Member], None, &[1, 2, 3], Some((2, 3))),
        (3, &[Member, Member, Member, Draining], None, &[1, 2, 3], Some((2, 3))),
        (3, &[Member, Member, Member, Joining], None, &[1, 2, 3], None),
        // With one copy configured, the extra replicas are about to be removed.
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
    assert_eq!(list.drain(NodeId(2), &ChangeContext::default()), Ok(None));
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
    assert_eq!(list.replace(NodeId(4), &ChangeContext::default()), Ok(None));
    assert!(list.replace(NodeId(5), &ChangeContext::default()).is_err());

    // Shard 1 has lost node 4, so its quorum needs both nodes 1 and 3. Shard 2 has a single
    // replica.
    let few = [
        report(0, "", None, &[1, 2, 3]),
        report(1, "", Some("m"), &[1, 3, 4]),
        report(2, "m", None, &[3]),
    ];
    let without = |node| list.replace(NodeId(node), &facts(&list, &few, &[node]));
    let majority = |node, shards| Err(ChangeRefused::MajorityLost { node: NodeId(node), shards });
    assert_eq!(without(3), majority(3, 2));
    assert_eq!(without(1), majority(1, 1));
    assert_eq!(state_of(without(2).expect("allowed"), 2), Lost);
    let facts_few = ChangeContext { accepts_loss: true, ..facts(&list, &few, &[3]) };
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
    // The new shard may have taken the keys that its source shard no longer has.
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
        assert_eq!(kept, Err(ChangeRefused::NotEmpty { node: NodeId(node), replicas: 1 }));
        assert_eq!(state_of(list.remove(NodeId(node), &of(&[1])).expect("empty"), node), Removed);
    }
    assert_eq!(list.remove(NodeId(4), &of(&[1])), Ok(None));
    let in_use = list.remove(NodeId(1), &of(&[2])).expect_err("in use").to_string();
    assert!(in_use.contains("no shards: run `flotilla node drain 1` first"), "{in_use}");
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
    use crate::metadata::bootstrap_record::{BootstrapNode, FORMAT_VERSION};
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

/// Node 4 is away too, so shard 1 has no majority now. Node 3 may have its only good copy.
#[test]
fn a_node_is_not_replaced_while_its_shards_have_no_majority_among_those_that_respond() {
    let list = list(5, &[MemberState::Member; 5]);
    let shards = [report(0, "", None, &[1, 2, 5]), report(1, "", None, &[2, 3, 4])];
    let refused = Err(ChangeRefused::MajorityLost { node: NodeId(3), shards: 1 });
    assert_eq!(list.replace(NodeId(3), &facts(&list, &shards, &[3, 4])), refused);
    assert!(list.replace(NodeId(3), &facts(&list, &shards, &[3, 5])).is_ok());
}

#[test]
fn a_node_takes_the_place_of_another_only_if_that_could_be_replaced() {
    let old = list(3, &[MemberState::Member; 3]);
    let shards = BTreeMap::from([report(0, "", None, &[1, 2, 3]), report(1, "", None, &[1, 2, 3])]);
    let facts =
        |up: &[u64]| ChangeContext::of(&old, &shards, up.iter().copied().map(NodeId).collect());
    let refusal = |up: &[u64]| old.admit_in_place(7, "host3:7", &facts(up)).unwrap_err();
    assert_eq!(refusal(&[1, 2, 3]), ChangeRefused::Responds { node: NodeId(3) });
    assert_eq!(refusal(&[1]), ChangeRefused::MajorityLost { node: NodeId(3), shards: 2 });
    let (next, node) = old.admit_in_place(7, "host3:7", &facts(&[1, 2])).unwrap();
    assert_eq!((node, next.nodes[&NodeId(3)].state), (NodeId(4), MemberState::Lost));
    // A retry after a lost response changes nothing.
    assert_eq!(next.admit_in_place(7, "host3:7", &facts(&[1, 2])), Ok((next.clone(), node)));
}
