//! Heartbeats between two lanes on behalf of all their groups, so that thousands of idle groups can
//! be quiescent.
//!
//! ```text
//!   lane of leaders   ── heartbeat: generation E, number n, departures ──────────> lane of followers
//!                     <── reply to n: generation E, by generation F, departures ──
//! ```
//!
//! | file | subject |
//! | --- | --- |
//! | `message` | what lanes send |
//! | `generations` | a lane's own generations |
//! | `link` | another lane, and the replicas that rely on it |
//!
//! A **generation** identifies a period of a lane in which no replica that the other side relies on
//! has **departed**: a leader by stepping down, a follower by no longer following. A lane has one
//! generation for its leaders, and one for each lane that it follows. Groups join without a
//! separate handshake: a leader puts E on its own heartbeats, and a follower of that leader and
//! term replies with E and F. From then on
//!
//! * every lane heartbeat of E counts for this follower as a heartbeat of its leader, and
//! * every reply by F counts for the leader as a heartbeat reply of this follower.
//!
//! After a departure the lane's next message names a new generation, and lists who has ended the
//! ones before. For all other groups the new one continues the old one. A lane that does not find
//! the generation that it knows in the list relies on the other one for no group any more.
//!
//! Why this is correct. F is handed out and retired on the followers' thread. A reply by F is sent
//! only after the heartbeat was recorded, and before any follower of F has departed. Every replica
//! reads that record before it handles anything else ([`Replica::handle`](crate::Replica::handle)):
//! it is bound by the reply before it could act against it. A heartbeat that F replied to before
//! the follower joined proves as much: the follower joined in the leader's term, so until then it
//! had voted for no candidate of a later term, and since then it is bound for longer. A leader
//! takes a follower's F only while that is the last generation that its lane knows, so it misses no
//! later departure.
//!
//! A covered replica needs no timer: the link has one. When it has been silent for too long, its
//! groups are woken, the busy ones first. Correctness does not depend on how soon that happens.
//!
//! What is absent: terms, votes and leases (`flotilla_raft`), and how a replica joins
//! (`replica::quiescence`).

mod generations;
mod link;
mod message;
#[cfg(test)]
mod tests;

pub use link::{Contact, Cover};
pub use message::{Departures, LaneGeneration, LaneGenerations, LaneHeartbeat};

use crate::descriptor::NodeId;
use flotilla_raft::Time;
use flotilla_storage::GroupId;
use generations::GenerationLog;
use link::Link;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Lane heartbeats to a node stop when no leader has offered that node a generation for this long,
/// unless a leader relies on the node or waits for its return.
const OFFER_MAX: Duration = Duration::from_secs(3);

/// Number of sent heartbeats whose send times are remembered.
const HEARTBEATS_MAX: usize = 64;

/// Maximum number of idle groups that are woken per tick because a link is silent or a node is
/// back. Their elections must leave time for the busy groups.
const WOKEN_PER_TICK: usize = 16;

/// Each replica on a node lengthens the pause between the heartbeats of all its idle leaders by
/// this, so that together they cost the same however many they are.
const PAUSE_PER_REPLICA: Duration = Duration::from_millis(100);

/// The limits of the pause between an idle leader's own heartbeats.
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(1800);

/// Timing of the heartbeats of a lane.
#[derive(Clone, Copy, Debug)]
pub struct LivenessOptions {
    /// The lane's number.
    pub lane: u16,
    /// Interval between two heartbeats.
    pub interval: Duration,
    /// A lane without a message for this long is silent. Less than an election timeout, so that
    /// leaders can send heartbeats of their own in time, and followers campaign on time.
    pub patience: Duration,
}

impl LivenessOptions {
    /// Options of lane `lane`, derived from the Raft timing of its groups.
    pub fn new(lane: usize, heartbeat_interval: Duration, election_timeout: Duration) -> Self {
        let lane = u16::try_from(lane).expect("the number of lanes fits a u16");
        LivenessOptions { lane, interval: heartbeat_interval, patience: election_timeout * 2 / 3 }
    }
}

/// A leader's announcement that its lane sends heartbeats on its behalf. The leader departs by
/// dropping its `Offer`.
#[derive(Debug)]
pub struct Offer {
    leading: Rc<RefCell<GenerationLog>>,
    group: GroupId,
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.leading.borrow_mut().depart(self.group);
    }
}

/// The heartbeats that one lane sends and receives. Lives on the lane's thread.
#[derive(Debug)]
pub struct Liveness {
    options: LivenessOptions,
    /// The generation that was handed out last.
    last: Cell<LaneGeneration>,
    leading: Rc<RefCell<GenerationLog>>,
    pause: Cell<Duration>,
    inner: RefCell<LivenessState>,
}

/// Links by node and lane.
type Links = BTreeMap<(NodeId, u16), Rc<Link>>;

#[derive(Debug, Default)]
struct LivenessState {
    number: u64,
    sent: VecDeque<(u64, Time)>,
    next_at: Time,
    /// When each node was last offered a generation.
    offered: BTreeMap<NodeId, Time>,
    follower_lanes: Links,
    followed: Links,
    /// By node: the groups whose leaders wait for that node to come back, and do without its
    /// follower until then.
    awaiting: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// The groups whose awaited node is back, and which are still to be woken.
    returned: BTreeSet<GroupId>,
    /// The groups that need a tick at once.
    woken: Vec<GroupId>,
}

fn links_to(links: &Links, node: NodeId) -> impl Iterator<Item = &Rc<Link>> {
    links.range((node, 0)..=(node, u16::MAX)).map(|(_, link)| link)
}

impl Liveness {
    /// A lane without any contact so far. `seed` is drawn at random for each run of a lane:
    /// generations count up from it.
    pub fn new(options: LivenessOptions, seed: u64) -> Liveness {
        let first = LaneGeneration(seed.wrapping_add(1).max(1));
        Liveness {
            options,
            last: Cell::new(first),
            leading: Rc::new(RefCell::new(GenerationLog::new(first))),
            pause: Cell::new(PAUSE_MIN),
            inner: RefCell::default(),
        }
    }

    fn next_generation(&self) -> LaneGeneration {
        self.last.set(LaneGeneration(self.last.get().0.wrapping_add(1).max(1)));
        self.last.get()
    }

    /// Sets the number of replicas on the node, on which [`Liveness::pause`] depends.
    pub fn set_replicas(&self, count: usize) {
        let pause = PAUSE_PER_REPLICA * u32::try_from(count).unwrap_or(u32::MAX);
        self.pause.set(pause.clamp(PAUSE_MIN, PAUSE_MAX));
    }

    /// The shortest time between two heartbeats of an idle leader; the longest is twice that.
    pub fn pause(&self) -> Duration {
        self.pause.get()
    }

    /// The heartbeats to send at `now`, with their destinations. Empty until the interval has
    /// passed.
    pub fn heartbeats_due(&self, now: Time) -> Vec<(NodeId, LaneHeartbeat)> {
        let inner = &mut *self.inner.borrow_mut();
        if now < inner.next_at {
            return Vec::new();
        }
        inner.next_at = now + self.options.interval;
        inner.offered.retain(|node, offered_at| {
            // Leaders repeat their offers after two pauses at most. If none does, the node has left.
            let is_awaited = inner.awaiting.contains_key(node);
            now.since(*offered_at) <= if is_awaited { PAUSE_MAX * 3 } else { OFFER_MAX }
                || links_to(&inner.follower_lanes, *node).any(|link| link.is_used())
        });
        inner.awaiting.retain(|node, _| inner.offered.contains_key(node));
        if inner.offered.is_empty() {
            return Vec::new();
        }
        inner.number += 1;
        if inner.sent.len() == HEARTBEATS_MAX {
            inner.sent.pop_front();
        }
        inner.sent.push_back((inner.number, now));
        let mut leading = self.leading.borrow_mut();
        let departures = Some(leading.announce(|| self.next_generation()));
        let generations =
            LaneGenerations { leader: leading.present(), follower: LaneGeneration::NONE };
        let (lane, number) = (self.options.lane, inner.number);
        let heartbeat = LaneHeartbeat { lane, number, generations, departures };
        inner.offered.keys().map(|node| (*node, heartbeat.clone())).collect()
    }

    /// When the lane needs a tick next: for heartbeats, to find a link silent, or at once while groups
    /// wait to be woken.
    pub fn next_tick(&self) -> Time {
        let inner = self.inner.borrow();
        if !inner.woken.is_empty() || !inner.returned.is_empty() {
            return Time(0);
        }
        let links = inner.followed.values().chain(inner.follower_lanes.values());
        let watched = links.filter(|it| !it.is_silent.get() || !it.unwoken.borrow().is_empty());
        let silent_at = |link: &Rc<Link>| link.contact.get().received_at + self.options.patience;
        watched.map(silent_at).fold(inner.next_at, Time::min)
    }

    /// Returns the groups whose replicas need a tick at `now`, each once. Call it at every tick of
    /// the lane. If the tick `is_late`, only one idle group is woken.
    pub fn take_woken(&self, now: Time, is_late: bool) -> Vec<GroupId> {
        let inner = &mut *self.inner.borrow_mut();
        let mut room = if is_late { 1 } else { WOKEN_PER_TICK };
        // Elections are more urgent than the heartbeats of leaders.
        for link in inner.followed.values().chain(inner.follower_lanes.values()) {
            if now.since(link.contact.get().received_at) > self.options.patience {
                link.mark_silent(now, self.last.get().0, &mut inner.woken);
                let mut unwoken = link.unwoken.borrow_mut();
                let count = room.min(unwoken.len());
                let rest = unwoken.len() - count;
                inner.woken.extend(unwoken.drain(rest..));
                room -= count;
            }
        }
        inner.woken.extend(std::iter::from_fn(|| inner.returned.pop_first()).take(room));
        let mut woken = std::mem::take(&mut inner.woken);
        woken.sort_unstable();
        woken.dedup();
        woken
    }

    /// Handles a heartbeat or a reply of another node's lane. Returns the reply to a heartbeat.
    pub fn receive(
        &self,
        now: Time,
        from: NodeId,
        heartbeat: LaneHeartbeat,
    ) -> Option<LaneHeartbeat> {
        if heartbeat.generations.follower == LaneGeneration::NONE {
            return Some(self.reply(now, from, &heartbeat));
        }
        self.receive_reply(now, from, &heartbeat);
        None
    }

    fn reply(&self, now: Time, from: NodeId, heartbeat: &LaneHeartbeat) -> LaneHeartbeat {
        let inner = &mut *self.inner.borrow_mut();
        let (place, leader) = ((from, heartbeat.lane), heartbeat.generations.leader);
        let contact = Contact { sent_at: now, received_at: now };
        let known = inner.followed.get(&place);
        if !known.is_some_and(|link| link.advance_generation(leader, heartbeat, &mut inner.woken)) {
            let own = GenerationLog::new(self.next_generation());
            inner.followed.insert(place, Rc::new(Link::new(leader, Some(own), contact)));
        }
        let link = &inner.followed[&place];
        link.record(contact, heartbeat);
        let mut own = link.own.as_ref().expect("followers have generations").borrow_mut();
        let departures = own.announce(|| self.next_generation());
        LaneHeartbeat {
            lane: self.options.lane,
            number: heartbeat.number,
            generations: LaneGenerations { leader, follower: own.present() },
            departures: heartbeat.departures.as_ref().map(|_| departures),
        }
    }

    fn receive_reply(&self, now: Time, from: NodeId, reply: &LaneHeartbeat) {
        let inner = &mut *self.inner.borrow_mut();
        let LaneGenerations { leader, follower } = reply.generations;
        // Heartbeat numbers are not unique: other lanes of this node, and earlier process runs, use
        // the same ones.
        if !self.leading.borrow().includes(leader) {
            return;
        }
        let sent = inner.sent.binary_search_by_key(&reply.number, |(number, _)| *number);
        let Ok(sent) = sent else { return };
        let contact = Contact { sent_at: inner.sent[sent].1, received_at: now };
        let place = (from, reply.lane);
        let known = inner.follower_lanes.get(&place);
        // A reordered, older reply may carry a generation that has ended.
        if known.is_some_and(|link| contact.sent_at < link.contact.get().sent_at) {
            return;
        }
        if !known.is_some_and(|link| link.advance_generation(follower, reply, &mut inner.woken)) {
            inner.follower_lanes.insert(place, Rc::new(Link::new(follower, None, contact)));
        }
        inner.follower_lanes[&place].record(contact, reply);
        inner.returned.extend(inner.awaiting.remove(&from).into_iter().flatten());
    }

    /// Registers the leader of `group`, before it puts generations on its heartbeats. The leader
    /// keeps the returned `Offer` as long as it leads the same members.
    pub fn lead(&self, group: GroupId) -> Offer {
        Offer { leading: self.leading.clone(), group }
    }

    /// Returns the generation that a leader puts on its heartbeats to a follower on `node`.
    pub fn offer(&self, now: Time, node: NodeId) -> LaneGeneration {
        self.inner.borrow_mut().offered.insert(node, now);
        self.leading.borrow().present()
    }

    /// Covers the leader of `group` by the lane of `node` that replies with the generation
    /// `follower`, if there is one.
    pub fn rely_on(&self, node: NodeId, follower: LaneGeneration, group: GroupId) -> Option<Cover> {
        let inner = self.inner.borrow();
        let mut links = links_to(&inner.follower_lanes, node);
        let link = links.find(|link| link.remote.get() == follower && !link.is_silent.get());
        link.map(|link| link.cover(group))
    }

    /// Covers the follower of `group` by the lane of `node` that sends heartbeats of the generation
    /// `leader`, if one has arrived.
    pub fn follow(&self, node: NodeId, leader: LaneGeneration, group: GroupId) -> Option<Cover> {
        let inner = self.inner.borrow();
        let link = links_to(&inner.followed, node).find(|link| link.remote.get() == leader);
        link.map(|link| link.cover(group))
    }

    /// True if no lane of `node` replies. Then `group` is woken when one does.
    pub fn await_node(&self, now: Time, node: NodeId, group: GroupId) -> bool {
        let inner = &mut *self.inner.borrow_mut();
        let is_silent = links_to(&inner.follower_lanes, node).all(|link| link.is_silent.get());
        if is_silent {
            inner.offered.insert(node, now);
            inner.awaiting.entry(node).or_default().insert(group);
        }
        is_silent
    }
}
