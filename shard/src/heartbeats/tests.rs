//! Two lanes without replicas: which covers a message ends, and which groups are woken.

use super::*;

const MS: Duration = Duration::from_millis(1);

const LEADERS: NodeId = NodeId(1);
const FOLLOWERS: NodeId = NodeId(2);

/// Two lanes on different nodes, and the time.
struct Pair {
    leaders: Liveness,
    followers: Liveness,
    now: Time,
    /// Whether heartbeats list departures. False simulates followers of an older release.
    lists: bool,
}

/// The offer and covers held by the leader and the follower of one group.
struct Joined {
    offer: Option<Offer>,
    leader: Cover,
    follower: Option<Cover>,
}

impl Pair {
    fn new() -> Pair {
        let lane = |seed| Liveness::new(LivenessOptions::new(0, MS * 60, MS * 300), seed);
        let (leaders, followers) = (lane(1 << 32), lane(u64::MAX - 1));
        let mut pair = Pair { leaders, followers, now: Time(1), lists: true };
        pair.leaders.offer(pair.now, FOLLOWERS);
        pair.beat();
        pair
    }

    /// After a heartbeat interval, the leaders' lane sends a heartbeat. Returns the reply.
    fn send(&mut self) -> LaneHeartbeat {
        self.now = self.now + MS * 60;
        let (_, mut heartbeat) = self.leaders.heartbeats_due(self.now).pop().expect("a heartbeat");
        heartbeat.departures.take_if(|_| !self.lists);
        self.followers.receive(self.now, LEADERS, heartbeat).expect("a reply")
    }

    fn beat(&mut self) {
        let reply = self.send();
        assert_eq!(self.leaders.receive(self.now, FOLLOWERS, reply), None);
    }

    fn join(&self, group: u64) -> Joined {
        let group = GroupId(group);
        let offer = Some(self.leaders.lead(group));
        let offered = self.leaders.offer(self.now, FOLLOWERS);
        let follower = self.followers.follow(LEADERS, offered, group).expect("a heartbeat came");
        let leader = self.leaders.rely_on(FOLLOWERS, follower.generations().follower, group);
        Joined { offer, leader: leader.expect("a reply came"), follower: Some(follower) }
    }

    fn join_all(&self, count: u64) -> Vec<Joined> {
        (0..count).map(|group| self.join(group)).collect()
    }

    /// The groups that are woken now: among the leaders, and among the followers.
    fn woken(&self) -> [Vec<u64>; 2] {
        let of = |lane: &Liveness| lane.take_woken(self.now, false).iter().map(|it| it.0).collect();
        [of(&self.leaders), of(&self.followers)]
    }
}

const NONE: [Vec<u64>; 2] = [vec![], vec![]];

#[test]
fn a_reply_proves_contact_at_the_time_its_heartbeat_was_sent() {
    let mut pair = Pair::new();
    let joined = pair.join(7);
    let (reply, late) = (pair.send(), pair.now + MS * 50);
    pair.leaders.receive(late, FOLLOWERS, reply);
    assert_eq!(joined.leader.contact(), Contact { sent_at: pair.now, received_at: late });
    assert_eq!(joined.follower.map(|it| it.contact().received_at), Some(pair.now));
}

#[test]
fn a_follower_that_departs_wakes_its_leader_alone_and_later_replies_do_not_count_for_it() {
    let mut pair = Pair::new();
    let mut groups = pair.join_all(4096);
    let (before, named) = (pair.now, groups[7].follower.take().map(|it| it.generations()));
    pair.beat();
    assert_eq!(pair.woken(), [vec![7], vec![]]);
    assert!(groups[7].leader.has_ended() && groups[8].leader.holds());
    assert_eq!([7, 8].map(|at| groups[at].leader.contact().sent_at), [before, pair.now]);
    let late = pair.leaders.rely_on(FOLLOWERS, named.expect("joined").follower, GroupId(7));
    assert!(late.is_none(), "the departure has overtaken the reply with which it joined");
}

#[test]
fn a_leader_that_departs_wakes_its_follower_alone() {
    let mut pair = Pair::new();
    let mut groups = pair.join_all(4096);
    let before = pair.now;
    groups[7].offer = None;
    pair.beat();
    // The replica may lead again by now, and the reply has not bound its follower.
    assert_eq!(pair.woken(), [vec![7], vec![7]]);
    let contact = |at: usize| groups[at].follower.as_ref().map(|it| it.contact().received_at);
    assert_eq!([7, 8].map(contact), [Some(before), Some(pair.now)]);
}

#[test]
fn a_departure_outlasts_some_lost_replies_and_after_more_nothing_is_relied_on() {
    for (lost, woken) in [(15, vec![1]), (16, vec![0, 1, 2])] {
        let mut pair = Pair::new();
        let mut groups = pair.join_all(3);
        groups[1].follower = None;
        (0..lost).for_each(|_| drop(pair.send()));
        pair.beat();
        assert_eq!(pair.woken(), [woken, vec![]]);
    }
}

#[test]
fn a_reply_that_was_overtaken_changes_nothing() {
    let mut pair = Pair::new();
    let mut groups = pair.join_all(2);
    let late = pair.send();
    groups[1].follower = None;
    pair.beat();
    pair.leaders.receive(pair.now, FOLLOWERS, late);
    assert_eq!(pair.woken(), [vec![1], vec![]]);
}

#[test]
fn too_many_departures_for_a_message_end_all_covers() {
    let mut pair = Pair::new();
    let mut groups = pair.join_all(5000);
    groups[1..].iter_mut().for_each(|joined| joined.follower = None);
    pair.beat();
    assert!(groups.iter().all(|joined| joined.leader.has_ended()));
}

#[test]
fn with_an_older_release_any_departure_ends_all_covers() {
    let mut pair = Pair { lists: false, ..Pair::new() };
    let mut groups = pair.join_all(2);
    groups[0].offer = None;
    pair.beat();
    assert_eq!(pair.woken(), [vec![0, 1], vec![0, 1]]);
    assert!(!pair.join(0).leader.lists_departures());
}

#[test]
fn a_silent_link_wakes_busy_groups_at_once_and_the_others_in_turns() {
    let mut pair = Pair::new();
    let groups = pair.join_all(1000);
    groups[..100].iter().flat_map(|it| &it.follower).for_each(|it| it.set_busy_until(Time::NEVER));
    pair.now = pair.now + MS * 200;
    assert_eq!(pair.woken(), NONE);
    pair.now = pair.now + MS;
    let [_, mut woken] = pair.woken();
    assert!(woken.len() == 100 + WOKEN_PER_TICK && woken[99] == 99 && !groups[0].leader.holds());
    for _ in 0..1000 / WOKEN_PER_TICK {
        woken.extend(&pair.woken()[1]);
    }
    woken.sort_unstable();
    assert_eq!(woken, Vec::from_iter(0..1000));
}

#[test]
fn groups_sleep_through_a_short_silence() {
    let mut pair = Pair::new();
    let groups = pair.join_all(1000);
    pair.now = pair.now + MS * 201;
    assert_ne!(pair.woken(), NONE);
    pair.beat();
    assert_eq!(pair.woken(), NONE);
    assert!(groups.iter().all(|joined| joined.leader.holds()));
}

#[test]
fn a_node_that_is_back_wakes_the_leaders_that_did_without_it() {
    let mut pair = Pair::new();
    assert!(!pair.leaders.await_node(pair.now, FOLLOWERS, GroupId(7)), "it replies");
    pair.now = pair.now + MS * 201;
    assert_eq!(pair.woken(), NONE);
    assert!(pair.leaders.await_node(pair.now, FOLLOWERS, GroupId(7)));
    pair.now = pair.now + PAUSE_MAX * 2;
    pair.beat();
    assert_eq!(pair.woken(), [vec![7], vec![]]);
}

#[test]
fn only_nodes_with_followers_get_heartbeats() {
    let pair = Pair::new();
    let joined = pair.join(7);
    assert_eq!(pair.leaders.heartbeats_due(pair.now + MS * 4000).len(), 1);
    drop(joined);
    assert_eq!(pair.leaders.heartbeats_due(pair.now + MS * 5000), []);
}
