//! Verdicts on clusters in all kinds of trouble.

use super::*;
use crate::admin::health::{
    FollowersView, HealthView, LagView, LeaderlessView, LinkView, MetaGroupView, NodeZoneView,
};
use crate::admin::view::{EpochView, NodeView, PeerView, PlacementView, Readiness, ShardView};

/// The report of node `me` in a cluster of `nodes` nodes. It is connected to those in
/// `connected`; all nodes host `shards`, given as (group, leader).
fn view(me: u64, nodes: u64, connected: &[u64], shards: &[(u64, Option<u64>)]) -> NodeReport {
    let shard = |&(group, leader): &(u64, Option<u64>)| ShardView {
        group,
        start: String::new(),
        end: String::new(),
        epoch: EpochView { version: 1, conf_version: 1 },
        role: "follower".to_owned(),
        leader,
        term: 1,
        last_index: 1,
        commit_index: 1,
        applied_index: 1,
        keys_estimate: 0,
    };
    let placed = |group| PlacementView { group, nodes: (1..=nodes).collect() };
    let view = NodeView {
        node_id: me,
        cluster: "test".to_owned(),
        shards: shards.iter().map(shard).collect(),
        version: String::new(),
        nodes: (1..=nodes)
            .map(|node_id| PeerView {
                node_id,
                connected: node_id == me || connected.contains(&node_id),
                state: None,
            })
            .collect(),
        left: Vec::new(),
        placement: shards.iter().map(|(group, _)| placed(*group)).collect(),
        unreached: Vec::new(),
        unowned: Vec::new(),
        suspect: Vec::new(),
        damaged: Vec::new(),
        installing: Vec::new(),
        leased: Vec::new(),
        hints: Vec::new(),
    };
    NodeReport::new(view, Some(HealthView::default()))
}

fn words(reports: &[NodeReport]) -> String {
    Verdict::of(reports).to_string()
}

/// An example is a node of an older release: the others refuse it, but its admin port still
/// responds.
#[test]
fn a_node_that_is_cut_off_does_not_count_because_it_answers() {
    let led = [(1, Some(1)), (2, Some(2))];
    let cut_off = view(3, 3, &[], &[(1, None), (2, None)]);
    let views = [view(1, 3, &[2], &led), view(2, 3, &[1], &led), cut_off];
    let said = "Degraded: serves, but does not survive the loss of any node; not reached: node 3";
    assert_eq!(words(&views), said);
}

#[test]
fn a_whole_cluster_survives_its_minority() {
    let led = [(1, Some(1)), (2, Some(2))];
    assert_eq!(words(&[view(1, 3, &[2, 3], &led)]), "Healthy: survives the loss of 1 node");
    let five = view(1, 5, &[2, 3, 4, 5], &led);
    assert_eq!(words(&[five]), "Healthy: survives the loss of 2 nodes");
    let alone = words(&[view(1, 1, &[], &led)]);
    assert_eq!(alone, "Healthy: serves, but does not survive the loss of any node");
}

/// If shards that still gain replicas did not count as degraded, a cluster would look ready before
/// it survives the loss of a node.
#[test]
fn shards_that_still_get_replicas_are_degraded() {
    let mut first = view(1, 3, &[2, 3], &[(1, Some(1)), (2, Some(1))]);
    first.view.placement[1].nodes = vec![1];
    let mut verdict = |copies| {
        first.health.as_mut().expect("it has one").copies = copies;
        words(std::slice::from_ref(&first))
    };
    let lone = "serves, but does not survive the loss of any node";
    assert_eq!(verdict(1), format!("Healthy: {lone}"));
    assert_eq!(verdict(3), format!("Degraded: {lone}; 1 of 2 shards still get replicas"));
    first.view.nodes.pop();
    // With two nodes, each shard has only one voter.
    let verdict = Verdict::of(&[first]);
    assert!(verdict.growing.is_empty() && verdict.is_healthy(), "{verdict}");
}

#[test]
fn a_node_that_asks_for_admission_is_joining() {
    let mut asking = NodeReport::new(NodeView::unborn(0, "test"), Some(HealthView::default()));
    asking.health.as_mut().expect("it has one").joining = true;
    assert!(words(&[asking]).starts_with("Joining: "));
}

#[test]
fn a_lone_node_that_others_miss_is_not_healthy() {
    let mut alone = view(1, 1, &[], &[(1, Some(1))]);
    alone.health.as_mut().expect("it has one").claimed = Some("call".to_owned());
    assert!(!Readiness::judge(&alone, None, &[]).ready);
    assert!(words(&[alone]).ends_with("has lost its data directory?: node 1"));
}

#[test]
fn a_lost_node_degrades_and_a_lost_quorum_ends_service() {
    let led = [(1, Some(1)), (2, Some(2))];
    let one_lost = words(&[view(1, 3, &[2], &led)]);
    assert_eq!(
        one_lost,
        "Degraded: serves, but does not survive the loss of any node; not reached: node 3"
    );
    let two_lost = words(&[view(1, 3, &[], &led)]);
    assert_eq!(two_lost, "UNAVAILABLE: 2 of 2 shards cannot serve: 1, 2; not reached: node 2, 3");
    let leaderless = words(&[view(1, 3, &[2, 3], &[(1, Some(1)), (2, None)])]);
    assert_eq!(leaderless, "UNAVAILABLE: 1 of 2 shards cannot serve: 2");
}

#[test]
fn a_node_may_be_stopped_if_every_shard_serves_without_it() {
    let led = [(1, Some(1)), (2, Some(2))];
    let waits = |report: &NodeReport, node| Verdict::waits_for(std::slice::from_ref(report), node);
    let whole = view(1, 3, &[2, 3], &led);
    assert_eq!(waits(&whole, 2), Some(vec![]));
    assert_eq!(waits(&whole, 4), None);
    let one_lost = view(1, 3, &[2], &led);
    assert_eq!(waits(&one_lost, 2), Some(vec![1, 2]));
    // Node 3 has already stopped.
    assert_eq!(waits(&one_lost, 3), Some(vec![]));
    assert_eq!(waits(&view(1, 1, &[], &led), 1), Some(vec![1, 2]));
    let mut fetching = view(2, 3, &[1, 3], &led);
    fetching.view.suspect = vec![1];
    assert_eq!(waits(&fetching, 3), Some(vec![1]));
    let mut full = view(2, 3, &[1, 3], &led);
    full.health = Some(HealthView { disk_full: true, ..HealthView::default() });
    let space = view(1, 3, &[2], &led);
    assert_eq!(Verdict::waits_for(&[full, space], 1), Some(vec![1, 2]), "only node 1 has space");
}

#[test]
fn a_suspect_replica_counts_as_lost() {
    let mut view = view(1, 3, &[2, 3], &[(1, Some(2)), (2, Some(2))]);
    view.view.suspect = vec![2];
    let verdict = Verdict::of(&[view]);
    assert_eq!(verdict.survives_losses, Some(0));
    assert_eq!(verdict.degraded, [2]);
}

#[test]
fn a_replica_without_rows_votes_and_holds_nothing() {
    let whole = view(1, 3, &[2, 3], &[(1, Some(1)), (2, Some(1))]);
    let mut fetching = view(2, 3, &[1, 3], &[(1, Some(1)), (2, Some(1))]);
    fetching.view.damaged = vec![1];
    let verdict = Verdict::of(&[whole.clone(), fetching.clone()]);
    assert_eq!(
        verdict.to_string(),
        "Degraded: survives the loss of 1 node; still without some rows: node 2"
    );
    assert_eq!(verdict.degraded, [1]);

    let mut installing = view(3, 3, &[1, 2], &[(1, Some(1)), (2, Some(1))]);
    installing.view.installing = vec![1];
    // Without node 1 there would be a majority, but no rows.
    let verdict = Verdict::of(&[whole.clone(), fetching.clone(), installing.clone()]);
    assert_eq!(verdict.survives_losses, Some(0));

    let mut lost = whole;
    lost.view.damaged = vec![1];
    let verdict = Verdict::of(&[lost, fetching, installing]);
    assert_eq!(verdict.unavailable, [1]);
}

#[test]
fn a_suspect_replica_does_not_judge_its_shard() {
    let mut own = view(1, 3, &[2, 3], &[(1, Some(2)), (2, None)]);
    own.view.suspect = vec![2];
    assert_eq!(
        words(&[own.clone()]),
        "Degraded: serves, but does not survive the loss of any node"
    );
    let other = view(2, 3, &[1, 3], &[(1, Some(2)), (2, None)]);
    assert_eq!(words(&[own.clone(), other]), "UNAVAILABLE: 1 of 2 shards cannot serve: 2");
    // Two of three replicas are needed, and only one works.
    let mut cut_off = view(1, 3, &[2], &[(1, Some(2)), (2, None)]);
    cut_off.view.suspect = vec![2];
    assert!(words(&[cut_off]).starts_with("UNAVAILABLE: 1 of 2 shards cannot serve: 2"));
}

#[test]
fn what_one_node_does_not_see_another_may() {
    let led = [(1, Some(2))];
    let views = [view(1, 3, &[3], &[(1, None)]), view(2, 3, &[3], &led)];
    assert_eq!(words(&views), "Healthy: survives the loss of 1 node");
    assert!(words(&[view(1, 3, &[], &[])]).starts_with("Not bootstrapped yet"));
}

/// Three nodes that are connected and know the leaders.
fn three() -> [NodeReport; 3] {
    let led = [(1, Some(1)), (2, Some(2))];
    [view(1, 3, &[2, 3], &led), view(2, 3, &[1, 3], &led), view(3, 3, &[1, 2], &led)]
}

fn health(report: &mut NodeReport) -> &mut HealthView {
    report.health.as_mut().expect("a node of this release")
}

fn link(node_id: u64, reached: bool, heard: bool) -> LinkView {
    let mut link = LinkView::default();
    (link.node_id, link.reached, link.heard) = (node_id, reached, heard);
    link
}

/// If another node were stopped, writes would wait until the lagging node has caught up.
#[test]
fn a_node_that_is_behind_cannot_stand_in_for_another() {
    let said = "Degraded: serves, but does not survive the loss of any node; still behind: node 3";
    let mut reports = three();
    let mut lag = LagView::default();
    (lag.group, lag.entries) = (2, 340_000);
    health(&mut reports[2]).behind = vec![lag];
    assert_eq!(words(&reports), said);
    // The leader's report alone says so, too.
    let [_, mut leader, _] = three();
    let mut lag = FollowersView::default();
    (lag.group, lag.nodes) = (2, vec![3]);
    health(&mut leader).followers_behind = vec![lag];
    assert_eq!(words(&[leader]), said);
}

/// For example, a node was restarted on another port that its peers do not know, so only its
/// outgoing connections work.
#[test]
fn a_node_that_only_calls_others_does_not_count() {
    let said = "Degraded: serves, but does not survive the loss of any node; \
                connected in one direction only: node 3";
    let mut reports = three();
    health(&mut reports[0]).links = vec![link(3, false, true)];
    health(&mut reports[1]).links = vec![link(3, false, true)];
    health(&mut reports[2]).links = vec![link(1, true, false), link(2, true, false)];
    assert_eq!(words(&reports), said);
    assert_eq!(words(&reports[2..]), said);
    // In a cluster of five, the link between two nodes is broken. If either of them is lost, the
    // remaining nodes are still connected.
    let five = |me| view(me, 5, &[1, 2, 3, 4, 5], &[(1, Some(1))]);
    let mut reports = [five(1), five(2), five(3), five(4), five(5)];
    health(&mut reports[0]).links = vec![link(4, false, true)];
    let verdict = Verdict::of(&reports);
    assert_eq!((verdict.survives_losses, verdict.unlinked_nodes), (Some(1), vec![4]));
}

#[test]
fn full_disks_are_reported_and_end_new_data_when_no_other_has_room() {
    let mut reports = three();
    health(&mut reports[0]).disk_full = true;
    assert_eq!(words(&reports), "Degraded: survives the loss of 1 node; disk full: node 1");
    reports.iter_mut().for_each(|report| health(report).disk_full = true);
    let said = "READ-ONLY: 2 of 2 shards take no new data; disk full: node 1, 2, 3";
    assert_eq!(words(&reports), said);
}

/// Writes continue at the pace of the other disks, until a quorum needs the slow one.
#[test]
fn a_slow_disk_is_named_and_no_other_node_may_be_stopped() {
    let mut reports = three();
    health(&mut reports[2]).disk_slow = true;
    assert_eq!(words(&reports), "Degraded: survives the loss of 1 node; disk slow: node 3");
    assert_eq!(Verdict::waits_for(&reports, 1), Some(vec![1, 2]));
    assert_eq!(Verdict::waits_for(&reports, 3), Some(vec![]), "it is the one to repair");
    // Writes wait for slow disks already, with or without this node.
    health(&mut reports[1]).disk_slow = true;
    assert_eq!(Verdict::waits_for(&reports, 1), Some(vec![]));
}

#[test]
fn a_node_that_may_not_lead_is_no_successor() {
    let mut reports = three();
    let off = || vec!["its clock is off".to_owned()];
    health(&mut reports[2]).leads_nothing = off();
    assert_eq!(words(&reports), "Healthy: survives the loss of 1 node");
    health(&mut reports[1]).leads_nothing = off();
    let said = "Degraded: serves, but does not survive the loss of any node";
    assert_eq!(words(&reports), said, "no node could take over from node 1");
}

#[test]
fn a_stopping_node_does_not_count() {
    let mut reports = three();
    health(&mut reports[2]).stopping = true;
    let said = "Degraded: serves, but does not survive the loss of any node; stopping: node 3";
    assert_eq!(words(&reports), said);
    let mut alone = view(1, 1, &[], &[(1, Some(1))]);
    health(&mut alone).stopping = true;
    assert!(!Verdict::of(&[alone]).is_healthy());
}

/// A node responds as soon as its admin port is open. Nodes of earlier releases do not report
/// connections in both directions.
#[test]
fn a_node_that_opens_its_data_does_not_count_because_it_answers() {
    let said = "Degraded: serves, but does not survive the loss of any node; not reached: node 3";
    for connected in [&[2][..], &[2, 3]] {
        let led = [(1, Some(1)), (2, Some(2))];
        let mut reports = vec![view(1, 3, connected, &led), view(2, 3, connected, &led)];
        reports.iter_mut().for_each(|report| report.health = None);
        reports.push(NodeReport::new(NodeView::unborn(3, "test"), None));
        assert_eq!(words(&reports), said);
    }
}

#[test]
fn a_node_that_is_asked_alone_while_it_opens_its_data_says_so() {
    let mut report = NodeReport::new(NodeView::unborn(3, "test"), Some(HealthView::default()));
    assert!(words(&[report.clone()]).starts_with("Not bootstrapped yet"));
    health(&mut report).opening = true;
    assert_eq!(words(&[report]), "Starting: node 3 is opening its data");
}

/// This happens in an upgrade: the node has just returned, and a leader of an earlier release
/// does not report what it lacks.
#[test]
fn a_node_that_has_not_found_its_leader_yet_may_lack_anything() {
    let mut reports = three();
    reports[2].view.shards[0].leader = None;
    let mut shard = LeaderlessView::default();
    (shard.group, shard.for_ms) = (1, 50);
    health(&mut reports[2]).leaderless = vec![shard];
    assert!(Verdict::of(&reports).is_healthy(), "its leader sees that it has all");
    reports[0].health = None;
    let said = "Degraded: serves, but does not survive the loss of any node; still behind: node 3";
    assert_eq!(words(&reports), said);
}

/// The report of node `me` of a cluster whose nodes have `states`, with the voters of each shard.
fn elastic(me: u64, states: &[&str], voters: &[&[u64]]) -> NodeReport {
    let all: Vec<u64> = (1..=states.len() as u64).collect();
    let led: Vec<(u64, Option<u64>)> =
        (1..).zip(voters).map(|(group, nodes)| (group, Some(nodes[0]))).collect();
    let mut report = view(me, all.len() as u64, &all, &led);
    let state = |node: u64| states[node as usize - 1];
    for (shard, nodes) in report.view.placement.iter_mut().zip(voters) {
        shard.nodes = nodes.to_vec();
    }
    report.view.left = all.into_iter().filter(|node| state(*node) == "lost").collect();
    for node in &mut report.view.nodes {
        let state = state(node.node_id);
        node.connected = state != "lost";
        node.state = (state != "member").then(|| state.to_owned());
    }
    health(&mut report).open = true;
    report
}

#[test]
fn nodes_that_join_and_drain_are_mentioned_and_are_no_problem() {
    let states = ["member", "member", "member", "joining"];
    let reports = [elastic(1, &states, &[&[1, 2, 3]]), elastic(4, &states, &[&[1, 2, 3]])];
    assert_eq!(words(&reports), "Healthy: survives the loss of 1 node; joining: node 4");
    let states = ["member", "member", "member", "draining"];
    let mut report = elastic(1, &states, &[&[1, 2, 3]]);
    report.view.nodes[3].connected = false;
    let said = "Healthy: survives the loss of 1 node; draining: node 4";
    assert_eq!(words(&[report]), said, "it was stopped after it had moved everything");
}

/// The replicas on a cluster's second node do not vote until a third node joins.
#[test]
fn replicas_that_do_not_vote_do_not_count() {
    let states = ["member", "member"];
    let mut first = elastic(1, &states, &[&[1]]);
    let said = "Healthy: serves, but does not survive the loss of any node";
    assert_eq!(words(&[first.clone(), elastic(2, &states, &[&[1]])]), said);
    assert_eq!(Verdict::waits_for(std::slice::from_ref(&first), 2), Some(vec![]));
    first.view.nodes[1].connected = false;
    assert!(Verdict::of(&[first]).is_available(), "the first node needs no other");
}

#[test]
fn a_lost_node_counts_until_its_replicas_are_replaced() {
    let states = ["member", "member", "lost", "member"];
    let said = "Degraded: serves, but does not survive the loss of any node; \
                lost, and not replaced everywhere yet: node 3";
    assert_eq!(words(&[elastic(1, &states, &[&[1, 2, 4], &[1, 2, 3]])]), said);
    let mut replaced = elastic(1, &states, &[&[1, 2, 4], &[1, 2, 4]]);
    assert_eq!(words(&[replaced.clone()]), "Healthy: survives the loss of 1 node");
    // An older report of another node does not count, nor does the lost node itself.
    replaced.view.shards.iter_mut().for_each(|shard| shard.epoch.conf_version = 3);
    let older = elastic(2, &states, &[&[1, 2, 3], &[1, 2, 3]]);
    let mut lost = elastic(3, &["member"; 4], &[&[1, 2, 3]]);
    lost.view.nodes.iter_mut().for_each(|node| node.connected = node.node_id == 3);
    let reports = [older, replaced, lost];
    assert_eq!(words(&reports), "Healthy: survives the loss of 1 node");
}

#[test]
fn a_node_without_replicas_does_not_judge_the_others() {
    let states = ["member", "member", "member", "joining"];
    let mut idle = elastic(4, &states, &[]);
    assert_eq!(words(&[idle.clone()]), "No replicas on node 4: the other nodes know the state");
    health(&mut idle).open = false;
    assert!(words(&[idle]).starts_with("Not bootstrapped yet"));
}

#[test]
fn a_lock_that_stays_is_named_and_the_cluster_is_not_healthy() {
    let with_lock = |age_ms, stuck| {
        let oldest_lock = Some(LockView { group: 1, age_ms, stuck });
        let health = Some(HealthView { oldest_lock, ..HealthView::default() });
        words(&[NodeReport { health, ..view(1, 1, &[], &[(1, Some(1))]) }])
    };
    let (young, stuck) = (with_lock(3_000, false), with_lock(45_000, true));
    assert!(young.starts_with("Healthy") && young.ends_with("in shard 1, is 3 s old"), "{young}");
    assert!(stuck.starts_with("Degraded") && stuck.ends_with("is 45 s old"), "{stuck}");
}

/// The report of node 1 of a cluster whose members are in `zones`, with the voters of the meta group and of each shard.
fn zoned(zones: &[&str], meta: &[u64], voters: &[&[u64]]) -> NodeReport {
    let mut report = elastic(1, &vec!["member"; zones.len()], voters);
    let zones = (1..).zip(zones).filter(|(_, zone)| !zone.is_empty());
    health(&mut report).zones =
        zones.map(|(node_id, zone)| NodeZoneView { node_id, zone: (*zone).to_owned() }).collect();
    health(&mut report).meta_group = Some(MetaGroupView { conf_version: 1, nodes: meta.to_vec() });
    report
}

#[test]
fn fewer_than_two_zones_are_not_mentioned() {
    for zones in [["", "", ""], ["a", "a", "a"], ["a", "a", ""]] {
        let verdict = Verdict::of(&[zoned(&zones, &[1, 2, 3], &[&[1, 2, 3]])]);
        assert_eq!(verdict.to_string(), "Healthy: survives the loss of 1 node");
        assert_eq!((verdict.survives_zone_loss(), verdict.zone_advice), (None, None));
    }
}

#[test]
fn a_zone_is_needed_if_any_group_has_no_majority_without_it() {
    let (all, spread) = ([1, 2, 3, 4, 5], ["a", "a", "b", "b", "c"]);
    for (zones, voters, ending, advice) in [
        (spread, [1, 3, 5], "or of any one zone", ""),
        (
            spread,
            [1, 2, 5],
            "but not of zone a",
            "1 of 1 shards without a majority. Replicas move apart",
        ),
        (
            ["a", "a", "a", "b", "c"],
            [1, 4, 5],
            "but not of zone a",
            "leave the lists of nodes and users without a majority. The other zones",
        ),
        (["a", "a", "a", "b", "b"], [1, 4, 5], "but not of zone a or b", "Two zones are too few"),
        (["a", "a", "b", "b", ""], [1, 3, 5], "or of any one zone", ""),
    ] {
        let verdict = Verdict::of(&[zoned(&zones, &all, &[&voters])]);
        assert_eq!(verdict.to_string(), format!("Healthy: survives the loss of 1 node, {ending}"));
        let given = verdict.zone_advice.unwrap_or_default();
        assert!(given.contains(advice) && given.is_empty() == advice.is_empty(), "{given}");
    }
}

#[test]
fn a_node_that_stays_away_is_missed_while_any_group_counts_on_it() {
    let verdict = |meta: &[u64], voters: &[u64], vacated: &[u64]| {
        let mut report = zoned(&[""; 4], meta, &[voters]);
        report.view.nodes[3].connected = false;
        health(&mut report).vacated = vacated.to_vec();
        Verdict::of(&[report])
    };
    let unneeded = verdict(&[1, 2, 3], &[1, 2, 3], &[4]);
    assert!(unneeded.is_healthy() && unneeded.vacated_nodes == [4], "{unneeded}");
    assert!(!verdict(&[1, 2, 3], &[1, 2, 3], &[]).is_healthy(), "it may only be restarting");
    assert!(!verdict(&[1, 2, 4], &[1, 2, 3], &[4]).is_healthy());
    assert!(!verdict(&[1, 2, 3], &[1, 2, 4], &[4]).is_healthy());
}

#[test]
fn a_lost_node_that_holds_only_the_list_of_nodes_is_not_replaced_everywhere() {
    let mut report = elastic(1, &["member", "member", "lost"], &[&[1]]);
    health(&mut report).meta_group = Some(MetaGroupView { conf_version: 1, nodes: vec![1, 2, 3] });
    assert_eq!(Verdict::of(&[report]).replaced_nodes, [3]);
}
