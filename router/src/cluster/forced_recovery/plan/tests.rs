//! Plans for replicas with various logs, members and key ranges.

use super::orders::EMPTY_RESTART_VERSION_BASE;
use super::*;
use crate::cluster::forced_recovery::key_ownership::tests::{range, shard, steps_of_adoption};
use crate::metadata::node_list::{ListedNode, MemberState, NodeList};
use flotilla_shard::ReplicaNews;
use flotilla_shard::forced_recovery::{Condition, SKIPPED};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{Index, Position, Term};

/// A replica of shard 1 whose replica id is its node id. `runs` lists the index at which each term
/// begins, and the log ends at `last`.
fn copy(node: u64, runs: &[(u64, u64)], last: u64, commit: u64, voters: &[u64]) -> Survivor {
    let members = members(voters, &[]);
    let term = runs.last().map_or(0, |run| run.1);
    Survivor {
        node: NodeId(node),
        before_giving: None,
        replica: ReplicaId(node),
        descriptor: descriptor(&members),
        format: 10,
        members,
        conf_version: 1,
        term: Term(term),
        base: Position::default(),
        runs: runs.iter().map(|(index, term)| Position::new(*index, *term)).collect(),
        last: Position::new(last, term),
        commit: Index(commit),
        version: 3,
        condition: Condition::Whole,
        leads: false,
        leaderless_ms: 20_000,
        complete_until_ms: 1,
    }
}

fn members(voters: &[u64], outgoing: &[u64]) -> Members {
    let at = |node: &u64| ReplicaDescriptor { node: NodeId(*node), replica: ReplicaId(*node) };
    let outgoing = outgoing.iter().map(at).collect();
    Members { outgoing, ..Members::of_voters(voters.iter().map(at).collect()) }
}

fn descriptor(members: &Members) -> Descriptor {
    let (group, range, epoch) = (GroupId(1), KeyRange::whole(), Epoch::FIRST);
    Descriptor { group, range, epoch, replicas: members.voters.clone() }
}

fn plan(lost: &[u64], copies: Vec<Survivor>) -> Plan {
    plan_knowing(lost, copies, &[], &[])
}

/// All nodes have these `reports`, and know that these groups have `ended`.
fn plan_knowing(
    lost: &[u64],
    copies: Vec<Survivor>,
    reports: &[ShardReport],
    ended: &[u64],
) -> Plan {
    let lost: BTreeSet<NodeId> = lost.iter().copied().map(NodeId).collect();
    let inventory = |node: NodeId| NodeInventory {
        token: 1,
        nodes: None,
        stored: 0,
        risen: 19,
        connected: Vec::new(),
        silent_ms: 3000,
        reports: reports.to_vec(),
        next_group: Some(0),
        survivors: copies.iter().filter(|copy| copy.node == node).cloned().collect(),
    };
    let left = (1..=5).map(NodeId).filter(|node| !lost.contains(node));
    Plan::of(&lost, left.map(|node| (node, inventory(node))).collect(), |group| {
        ended.contains(&group.0)
    })
}

fn fate_of(lost: &[u64], copies: Vec<Survivor>) -> Fate {
    plan(lost, copies).shards[&GroupId(1)].fate
}

fn goes_on(node: u64, is_complete: bool) -> Fate {
    Fate::GoesOn { node: NodeId(node), is_complete }
}

/// Replica 1 ends with an uncommitted entry of term 3 at index 5. Replica 2 has an entry of term 2
/// at that index, and knows that a leader of term 4 committed it together with the lost nodes.
#[test]
fn the_newest_log_may_lack_what_is_committed() {
    let voters = [1, 2, 3, 4, 5];
    let one = copy(1, &[(1, 1), (5, 3)], 5, 4, &voters);
    let two = copy(2, &[(1, 1), (5, 2)], 5, 5, &voters);
    assert_eq!(fate_of(&[3, 4, 5], vec![one.clone(), two]), goes_on(2, false));
    let two = copy(2, &[(1, 1), (5, 2)], 5, 4, &voters);
    assert_eq!(fate_of(&[3, 4, 5], vec![one, two]), goes_on(1, false), "nobody knows better");
}

#[test]
fn only_shards_without_a_majority_are_touched() {
    let three = |node| copy(node, &[(1, 1)], 9, 9, &[1, 2, 3]);
    assert_eq!(fate_of(&[3], vec![three(1), three(2)]), Fate::Serves);
    assert_eq!(fate_of(&[2, 3], vec![three(1)]), goes_on(1, false));
    // With two voters, each committed entry is on both; with four, it is on three.
    assert_eq!(fate_of(&[2], vec![copy(1, &[(1, 1)], 9, 9, &[1, 2])]), goes_on(1, true));
}

/// A majority of the incoming voters survives. But the lost nodes are a majority of the outgoing
/// voters, and may never have heard of the joint configuration.
#[test]
fn the_outgoing_voters_may_have_gone_on() {
    let joint = |node| {
        let copy = copy(node, &[(1, 1)], 9, 9, &[1, 2, 4]);
        Survivor { members: members(&[1, 2, 4], &[1, 2, 3]), conf_version: 2, ..copy }
    };
    assert_eq!(fate_of(&[2, 3], vec![joint(1), joint(4)]), goes_on(1, false));
}

#[test]
fn copies_that_lack_something_do_not_go_on() {
    let voters = [1, 2, 3, 4, 5];
    let whole = copy(1, &[(1, 1)], 7, 6, &voters);
    let longer = copy(2, &[(1, 1)], 9, 6, &voters);
    for condition in [Condition::Suspect, Condition::LacksRows, Condition::Installing] {
        let worse = Survivor { condition, ..longer.clone() };
        assert_eq!(fate_of(&[3, 4, 5], vec![worse.clone()]), Fate::Unusable);
        let goes_on_alone = if condition == Condition::LacksRows { 2 } else { 1 };
        let fate = fate_of(&[3, 4, 5], vec![worse.clone(), whole.clone()]);
        assert_eq!(fate, goes_on(goes_on_alone, false), "{condition:?}");
        // This replica's log is compacted beyond the end of the other replica's log.
        let compacted = Survivor { base: Position::new(8, 1), ..worse };
        assert_eq!(fate_of(&[3, 4, 5], vec![compacted, whole.clone()]), goes_on(1, false));
    }
    let newborn = copy(1, &[], 0, 0, &voters);
    assert_eq!(fate_of(&[3, 4, 5], vec![newborn]), Fate::Lost);
}

#[test]
fn a_sound_copy_goes_on_if_only_unusable_ones_know_more() {
    let voters = [1, 2, 3, 4];
    let whole = copy(1, &[(1, 1)], 7, 6, &voters);
    let ahead = Survivor { base: Position::new(8, 1), ..copy(2, &[(9, 1)], 9, 9, &voters) };
    for condition in [Condition::Suspect, Condition::LacksRows, Condition::Installing] {
        let plan = plan(&[3, 4], vec![whole.clone(), Survivor { condition, ..ahead.clone() }]);
        assert_eq!(plan.shards[&GroupId(1)].fate, goes_on(1, false), "{condition:?}");
        let learners = &plan.orders(5, |_| true)[&NodeId(1)][0].1.learners;
        assert!(learners.is_empty(), "its committed entries would be replaced");
    }
}

#[test]
fn a_shard_begins_empty_on_the_same_node_whatever_is_there() {
    let groups = BTreeSet::from([GroupId(1)]);
    let on = |node, condition| Survivor { condition, ..copy(node, &[], 0, 0, &[3, 4, 5]) };
    let told = |copies| {
        let births = plan(&[3, 4, 5], copies).births(70, &groups);
        assert!(births.keys().all(|node| *node == NodeId(2)), "{births:?}");
        births.into_values().flatten().next()
    };
    let birth = told(vec![on(1, Condition::Whole)]).unwrap();
    assert_eq!(birth.replica, ReplicaId(6 + SKIPPED + 70));
    let ReplicaNews::Birth { meta } = birth.news else { panic!("{birth:?}") };
    let meta = ShardMeta::decode(meta).unwrap();
    assert_eq!(meta, ShardMeta::new(descriptor(&members(&[3, 4, 5], &[]))), "as any learner");
    assert_eq!(told(vec![on(2, Condition::Suspect)]).unwrap().news, ReplicaNews::Gone);

    let newborn = Survivor { replica: birth.replica, ..on(2, Condition::Whole) };
    let plan = plan(&[3, 4, 5], vec![on(1, Condition::Whole), newborn]);
    assert!(plan.births(80, &groups).is_empty() && plan.orders(5, |_| true).is_empty());
    let orders = plan.orders_to_restart_empty(5, 80, &groups);
    let (_, order) = &orders[&NodeId(2)][0];
    assert!(orders.len() == 1 && order.next_replica > birth.replica);
    assert!(order.version > EMPTY_RESTART_VERSION_BASE);
}

#[test]
fn nodes_must_have_been_silent_also_if_no_copy_is_left() {
    let plan = plan(&[3, 4, 5], vec![copy(1, &[], 0, 0, &[3, 4, 5])]);
    assert_eq!(plan.silence(), Some(Duration::from_secs(3)));
}

#[test]
fn a_shard_that_was_founded_on_a_lost_node_and_has_no_keys_is_no_loss() {
    let mut newborn = copy(1, &[], 0, 0, &[3]);
    newborn.descriptor.range = KeyRange::empty();
    let plan = plan(&[3], vec![newborn]);
    assert_eq!((plan.dead().count(), plan.stillborn), (0, vec![GroupId(1)]));
}

#[test]
fn the_meta_group_is_lost_if_no_node_that_is_left_has_heard_of_it() {
    let (address, state) = (String::new(), MemberState::Member);
    let listed = ListedNode { incarnation: 1, address, state, is_founder: true };
    let nodes = (1..=4).map(|node| (NodeId(node), listed.clone())).collect();
    let inventory = NodeInventory {
        token: 1,
        nodes: Some(NodeList { version: 1, nodes, copies: Some(3) }),
        stored: 1,
        risen: 19,
        connected: Vec::new(),
        silent_ms: 3000,
        reports: Vec::new(),
        next_group: Some(0),
        survivors: vec![copy(1, &[(1, 1)], 9, 9, &[1, 3, 4])],
    };
    let plan = Plan::of(&[2, 3, 4].map(NodeId).into(), [(NodeId(1), inventory)].into(), |_| false);
    assert_eq!(plan.shards.get(&META_GROUP).map(|meta| meta.fate), Some(Fate::Lost));
}

/// The last surviving replica of a shard, on node 1.
fn last_copy(descriptor: Descriptor) -> Survivor {
    Survivor { descriptor, ..copy(1, &[(1, 1)], 9, 9, &[1, 4, 5]) }
}

fn report(descriptor: Descriptor, voters: &[u64]) -> ShardReport {
    ShardReport { descriptor, members: members(voters, &[]) }
}

#[test]
fn an_ended_shard_goes_on_only_with_keys_that_no_newer_copy_has() {
    let merged = [report(shard(1, 9, range("", "")), &[1, 4, 5])];
    let with_taker = |taker| {
        let copies = vec![last_copy(taker), last_copy(shard(2, 1, range("m", "")))];
        plan_knowing(&[4, 5], copies, &merged, &[2])
    };
    let plan = with_taker(shard(1, 5, range("", "t")));
    let [taker, giver] = [1, 2].map(|group| &plan.shards[&GroupId(group)]);
    assert_eq!([&taker.range, &giver.range], [&range("", "t"), &range("t", "")]);
    assert_eq!([&giver.returning, &giver.set_aside], [&[range("t", "")], &[range("m", "t")]]);
    assert_eq!((taker.returning.len(), plan.missing().len()), (0, 0));
    assert_eq!(with_taker(shard(1, 9, range("", ""))).shards.len(), 1);
}

#[test]
fn keys_that_the_taker_has_got_only_in_a_report_are_shown_as_missing() {
    let merged = [report(shard(1, 9, range("", "")), &[1, 4, 5])];
    let with_taker =
        |range| plan_knowing(&[4, 5], vec![last_copy(shard(1, 1, range))], &merged, &[2]);
    let (before, after) = (with_taker(range("", "m")), with_taker(range("", "")));
    assert_eq!(before.missing(), [range("m", "")]);
    assert_eq!(
        (before.check_gaps(&after), after.check_gaps(&before)),
        (Err(ForcedRecoveryError::MoreMissing), Ok(()))
    );
}

#[test]
fn a_giver_serves_the_keys_of_a_lost_taker_again_while_it_has_their_rows() {
    let before_giving = Some(shard(1, 1, range("", "")));
    let giver = Survivor { before_giving, ..last_copy(shard(1, 3, range("", "m"))) };
    let taker = [report(shard(2, 4, range("t", "")), &[3, 4, 5])];
    let plan = plan_knowing(&[3, 4, 5], vec![giver], &taker, &[]);
    let giver = &plan.shards[&GroupId(1)];
    assert_eq!((&giver.range, &giver.returning[..]), (&range("", ""), &[range("m", "")][..]));
    assert!(plan.superseded.contains_key(&GroupId(2)) && plan.missing().is_empty());
}

#[test]
fn a_plan_is_worse_if_it_keeps_less_of_a_log() {
    let with = |last, condition| {
        let copy = Survivor { condition, ..copy(1, &[(1, 1)], last, 6, &[1, 2, 3]) };
        plan(&[2, 3], vec![copy])
    };
    let serving = plan(&[2, 3], vec![copy(1, &[(1, 1)], 9, 9, &[1])]);
    let (long, short) = (with(9, Condition::Whole), with(7, Condition::Whole));
    let descending = [serving, long, short, with(9, Condition::Suspect)];
    for (at, plan) in descending.iter().enumerate() {
        for (other, earlier) in descending.iter().enumerate() {
            assert_eq!(plan.worse_than(earlier).is_some(), at > other, "{at} after {other}");
        }
    }
}

#[test]
fn numbers_that_the_lost_may_have_used_are_skipped() {
    let plan = plan(&[2, 3], vec![copy(1, &[(1, 8)], 7, 6, &[1, 2, 3])]);
    let orders = plan.orders(5, |_| true);
    let (group, order) = &orders[&NodeId(1)][0];
    assert_eq!((*group, order.last), (GroupId(1), Position::new(7, 8)));
    assert_eq!(order.term, Term(8 + SKIPPED + 5));
    assert_eq!(order.conf_version, 1 + SKIPPED);
    assert_eq!(order.next_replica, ReplicaId(4 + SKIPPED));
    assert!(order.learners.is_empty() && plan.orders(5, |_| false).is_empty());
}

#[test]
fn the_plan_shows_what_the_repair_makes_of_each_step_of_an_adoption() {
    for (giver, is_giving, taker, expected) in steps_of_adoption() {
        let before_giving = is_giving.then(|| shard(1, 1, range("", "")));
        let copies = vec![Survivor { before_giving, ..last_copy(giver) }, last_copy(taker)];
        let plan = plan(&[4, 5], copies);
        let ranges = plan.shards.values().map(|it| it.range.clone()).filter(|it| !it.is_empty());
        assert_eq!(Vec::from_iter(ranges), expected, "{plan:?}");
        assert!(plan.missing().is_empty(), "{plan:?}");
    }
}
