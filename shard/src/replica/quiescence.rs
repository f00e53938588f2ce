//! Quiescence: an idle replica relies on the heartbeats that its lane exchanges for all groups.
//!
//! Invariants:
//!
//! * Before a replica handles any event, and before it leaves its lane's generation, it takes in
//!   the heartbeats that its lane has received: it is bound by every reply that was sent on its
//!   behalf.
//! * A replica that has put a lane generation on a message departs when that no longer holds: a
//!   leader when it steps down or its members change, a follower when it stops following or has to
//!   exchange heartbeats with its leader directly.
//! * A replica does without a timer only while its lane would wake it.
//!
//! What is absent: the exchange between lanes, and why it is correct (`heartbeats`).

use super::Replica;
use crate::descriptor::NodeId;
use crate::heartbeats::{Cover, LaneGeneration, LaneGenerations, Liveness, Offer, PAUSE_MIN};
use crate::replica::effects::Now;
use flotilla_raft::{Index, Message, ReplicaId, Role, Term, Time};
use std::rc::Rc;
use std::time::Duration;

/// After a read with a staleness bound, a follower expects more of them for this long and needs
/// heartbeats from its leader: those of lanes carry no commit index.
const BOUNDED_READS_EXPECTED: Duration = Duration::from_secs(10);

/// A follower relies on lane heartbeats for this many pauses after the leader's last own heartbeat;
/// the leader waits two pauses at most. If the leader's node has more replicas, and so longer
/// pauses, the follower departs, which wakes the leader.
const PAUSES_TRUSTED: u32 = 5;

/// The longest pause between the heartbeats of a leader whose rows may expire. They carry the
/// shard's clock, and a clock correction covers at most twice this time.
const EXPIRING_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A group is busy for this long after a sign of use: longer than the pauses of a leader that is awake.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// A series of messages from the leader marks the group as busy once the series has lasted this
/// long.
const BUSY_AFTER: Duration = Duration::from_millis(1500);

/// A follower's leader, while lane heartbeats replace the Raft heartbeats between the two.
struct CoveredLeader {
    id: ReplicaId,
    term: Term,
    cover: Cover,
    received_at: Time,
    /// Lane heartbeats are trusted until this time, unless the leader sends a heartbeat of its own.
    trusted_until: Time,
}

/// A leader that has put its lane's generation on its heartbeats.
struct LeaderOffer {
    term: Term,
    /// The index of the configuration for which the offer was made.
    members: Index,
    _offer: Offer,
}

/// The lanes that exchange heartbeats on behalf of this replica.
#[derive(Default)]
pub(super) struct Quiescence {
    liveness: Option<Rc<Liveness>>,
    offered: Option<LeaderOffer>,
    /// A leader's covers: the followers whose replies come through lane heartbeats.
    followers: Vec<(ReplicaId, Cover)>,
    /// The generation on the heartbeats of this term's leader.
    leader_generation: Option<(ReplicaId, Term, LaneGeneration)>,
    leader: Option<CoveredLeader>,
    bounded_reads_until: Time,
    /// When the last request arrived.
    requested_at: Time,
    /// The times of the first and the last message in the latest series from leaders.
    messages_at: (Time, Time),
    busy_until: Time,
    /// This leader was quiescent after its last event.
    sleeps: bool,
}

impl Quiescence {
    /// Marks the group as busy: if its leader is lost now, its election must not wait behind those
    /// of idle groups.
    fn note_busy(&mut self, now: Time) {
        self.busy_until = now + BUSY_FOR;
        if let Some(leader) = &self.leader {
            leader.cover.set_busy_until(self.busy_until);
        }
    }

    /// Records an append or a heartbeat from the leader. A few of them are no sign of use: each
    /// election ends with some, and a quiescent leader sends one now and then.
    pub(super) fn note_leader_message(&mut self, now: Time) {
        let (first, last) = self.messages_at;
        let first = if now.since(last) < BUSY_FOR { first } else { now };
        self.messages_at = (first, now);
        if now.since(first) >= BUSY_AFTER {
            self.note_busy(now);
        }
    }
}

impl Replica {
    /// Attaches the heartbeats of the lane, which cover this replica while it is idle.
    pub fn attach_liveness(&mut self, liveness: Rc<Liveness>) {
        self.quiescence.liveness = Some(liveness);
    }

    /// Passes the heartbeats and replies that the lane has received on to Raft.
    pub(super) fn apply_lane_heartbeats(&mut self, now: Time) {
        if let Some(leader) = &mut self.quiescence.leader {
            let received_at = leader.cover.contact().received_at;
            if received_at > leader.received_at {
                leader.received_at = received_at;
                self.raft.record_leader_contact(leader.term, received_at);
            }
            if leader.cover.has_ended() || now >= leader.trusted_until {
                self.end_quiescence();
            }
        }
        let raft = &mut self.raft;
        self.quiescence.followers.retain(|(id, cover)| {
            // Record the contact even if the cover has ended. Otherwise a leader that was quiescent
            // for long would assume that it is partitioned, and step down.
            let contact = cover.contact();
            raft.record_follower_contact(*id, contact.sent_at, contact.received_at);
            if !cover.holds() {
                raft.set_covered(*id, false);
            }
            cover.holds()
        });
    }

    /// Departs from generations that no longer hold after an event or a turn.
    pub(super) fn end_lane_reliance(&mut self) {
        let (role, term) = (self.raft.role(), self.raft.term());
        if let Some(offered) = &self.quiescence.offered {
            // A suspect replica never leads, whatever its role was before.
            if role != Role::Leader || self.suspect || term != offered.term {
                self.quiescence.offered = None;
                self.quiescence.followers.clear();
            }
        }
        if let Some(offered) = &mut self.quiescence.offered
            && let Some(liveness) = &self.quiescence.liveness
            && offered.members != self.raft.configuration_index()
        {
            // A replica that was removed gets no more messages, and must notice that.
            let (members, _offer) = (self.raft.configuration_index(), liveness.lead(self.group));
            *offered = LeaderOffer { term, members, _offer };
        }
        if let Some(leader) = &self.quiescence.leader
            && (role != Role::Follower
                || self.suspect
                || term != leader.term
                || self.raft.leader() != Some(leader.id))
        {
            self.end_quiescence();
        }
        let Quiescence { offered, followers, leader, .. } = &self.quiescence;
        debug_assert!(offered.is_none() || leader.is_none(), "the lane covers one role at most");
        debug_assert!(
            offered.is_some() || followers.is_empty(),
            "only a leader relies on followers"
        );
    }

    /// Stops this follower's reliance on lane heartbeats: it exchanges heartbeats with its leader
    /// directly again.
    pub(super) fn end_quiescence(&mut self) {
        if let Some(leader) = self.quiescence.leader.take() {
            // The lane may have replied for this replica since the last event, and the leader
            // relies on that.
            self.raft.record_leader_contact(leader.term, leader.cover.contact().received_at);
        }
    }

    /// When Raft needs a tick. A covered follower has no election timer.
    pub(super) fn raft_tick(&self) -> Time {
        match &self.quiescence.leader {
            _ if self.suspect => Time::NEVER,
            Some(leader) if leader.cover.holds() => {
                self.raft.next_tick_while_led().min(leader.trusted_until)
            }
            _ => self.raft.next_tick(),
        }
    }

    /// Tells Raft how long this leader may pause between heartbeats.
    pub(super) fn set_pause(&mut self, now: Time) {
        let Some(liveness) = self.quiescence.liveness.as_ref().filter(|_| self.leads()) else {
            return;
        };
        let followers = &self.quiescence.followers;
        let is_older = followers.iter().any(|(_, cover)| !cover.lists_departures());
        let pause = if is_older || now < self.quiescence.busy_until {
            PAUSE_MIN
        } else if self.machine.may_expire_after(self.machine.stamp_ms()) {
            liveness.pause().min(EXPIRING_PAUSE_MAX)
        } else {
            liveness.pause()
        };
        self.raft.set_pause(pause);
    }

    /// Marks this leader's unresponsive followers as absent while their nodes are silent, so that
    /// they do not keep the leader awake.
    pub(super) fn note_absent(&mut self, now: Time) {
        let Some(liveness) = &self.quiescence.liveness else { return };
        for id in self.raft.unresponsive_followers(now) {
            let is_silent = |node| liveness.await_node(now, node, self.group);
            self.raft.set_absent(id, self.node_of(id).is_some_and(is_silent));
        }
    }

    /// Requests a turn when a leader becomes quiescent, because its published status must stay
    /// valid until it wakes.
    pub(super) fn note_sleep(&mut self) {
        let slept = std::mem::replace(&mut self.quiescence.sleeps, self.raft.is_asleep());
        self.needs_turn |= self.quiescence.sleeps && !slept;
    }

    /// True if this replica must be told of broken connections: it leads, and is not quiescent.
    pub fn is_sending(&self) -> bool {
        self.leads() && !self.raft.is_asleep()
    }

    /// Records that a request has arrived. Followers see nothing of lease reads, so a leader with
    /// more than an occasional request stays awake: its heartbeats show them that the group is
    /// busy.
    pub(super) fn note_request(&mut self, now: Time) {
        let before = std::mem::replace(&mut self.quiescence.requested_at, now);
        if !self.leads() || now.since(before) < PAUSE_MIN {
            self.quiescence.note_busy(now);
            if self.quiescence.sleeps {
                self.set_pause(now);
            }
        }
    }

    /// When this replica campaigns if it hears of no leader, and until when its group counts as
    /// busy. `None` for the only voter, whose election costs the others nothing.
    pub fn election(&self) -> Option<(Time, Time)> {
        let is_covered = self.quiescence.leader.as_ref().is_some_and(|it| it.cover.holds());
        let at = if self.leads() || is_covered { Time::NEVER } else { self.raft_tick() };
        (self.leads() || self.has_other_voters()).then_some((at, self.quiescence.busy_until))
    }

    /// A read with a staleness bound has arrived. `knows` is false if this follower did not know
    /// how current it is.
    pub(super) fn note_bounded_read(&mut self, now: Time, knows: bool) {
        if !knows {
            self.end_quiescence();
        }
        if !knows || now < self.quiescence.bounded_reads_until {
            self.quiescence.bounded_reads_until = now + BOUNDED_READS_EXPECTED;
        }
    }

    /// The lane generations to put on a message that is sent now.
    pub(super) fn generations(
        &mut self,
        now: &Now,
        to: ReplicaId,
        message: &Message,
    ) -> LaneGenerations {
        let Some(liveness) = self.quiescence.liveness.clone() else {
            return LaneGenerations::default();
        };
        let Some(node) = self.node_of(to) else {
            return LaneGenerations::default();
        };
        match message {
            Message::Heartbeat { term, .. }
                if self.raft.role() == Role::Leader && self.raft.term() == *term =>
            {
                let (term, members) = (*term, self.raft.configuration_index());
                let offered = || LeaderOffer { term, members, _offer: liveness.lead(self.group) };
                self.quiescence.offered.get_or_insert_with(offered);
                let leader = liveness.offer(now.time, node);
                LaneGenerations { leader, follower: LaneGeneration::NONE }
            }
            Message::HeartbeatReply { term, .. } => self.join(now, to, *term, &liveness, node),
            _ => LaneGenerations::default(),
        }
    }

    fn join(
        &mut self,
        now: &Now,
        to: ReplicaId,
        term: Term,
        liveness: &Liveness,
        node: NodeId,
    ) -> LaneGenerations {
        let needs_direct =
            now.time < self.quiescence.bounded_reads_until || self.is_replacing_rows();
        let generation = match self.quiescence.leader_generation {
            Some((leader, of, generation)) if (leader, of) == (to, term) && !needs_direct => {
                generation
            }
            _ => return LaneGenerations::default(),
        };
        let follows = self.raft.role() == Role::Follower
            && self.raft.term() == term
            && self.raft.leader() == Some(to);
        if !follows {
            return LaneGenerations::default();
        }
        if let Some(known) = self.quiescence.leader.as_ref().filter(|it| it.cover.is_of(generation))
        {
            return known.cover.generations();
        }
        let Some(cover) = liveness.follow(node, generation, self.group) else {
            return LaneGenerations::default();
        };
        self.end_quiescence();
        cover.set_busy_until(self.quiescence.busy_until);
        let generations = cover.generations();
        let trusted_until = now.time + liveness.pause() * PAUSES_TRUSTED;
        // `received_at` starts at 0 so that everything that the lane has recorded counts, from
        // before this moment too: its reply may prove more than the heartbeat that is replied to
        // here.
        self.quiescence.leader =
            Some(CoveredLeader { id: to, term, cover, received_at: Time(0), trusted_until });
        generations
    }

    /// Handles the lane generations on another replica's message, after Raft has handled the
    /// message.
    pub(super) fn receive_generations(
        &mut self,
        now: Time,
        from: ReplicaId,
        named: ReceivedGenerations,
    ) {
        let ReceivedGenerations { is_reply, term, generations } = named;
        if term != self.raft.term() {
            return;
        }
        let Some(liveness) = &self.quiescence.liveness else { return };
        match self.raft.role() {
            Role::Follower if !is_reply && self.raft.leader() == Some(from) => {
                self.quiescence.leader_generation = Some((from, term, generations.leader));
                if let Some(leader) = &mut self.quiescence.leader {
                    leader.trusted_until = now + liveness.pause() * PAUSES_TRUSTED;
                }
            }
            Role::Leader if is_reply => {
                let Some(node) = self.node_of(from) else { return };
                let followers = &mut self.quiescence.followers;
                let named = generations.follower;
                if followers.iter().any(|(id, cover)| *id == from && cover.is_of(named)) {
                    return;
                }
                followers.retain(|(id, _)| *id != from);
                let is_offered = self.quiescence.offered.as_ref().is_some_and(|it| it.term == term);
                let cover = is_offered.then(|| liveness.rely_on(node, named, self.group)).flatten();
                self.raft.set_covered(from, cover.is_some());
                followers.extend(cover.map(|cover| (from, cover)));
            }
            _ => {}
        }
    }
}

/// The lane generations on a received message.
#[derive(Clone, Copy)]
pub(super) struct ReceivedGenerations {
    is_reply: bool,
    term: Term,
    generations: LaneGenerations,
}

impl ReceivedGenerations {
    /// The generations of a heartbeat or its reply; `None` for other messages.
    pub(super) fn of(
        message: &Message,
        generations: LaneGenerations,
    ) -> Option<ReceivedGenerations> {
        match message {
            Message::Heartbeat { term, .. } => {
                Some(ReceivedGenerations { is_reply: false, term: *term, generations })
            }
            Message::HeartbeatReply { term, .. } => {
                Some(ReceivedGenerations { is_reply: true, term: *term, generations })
            }
            _ => None,
        }
    }
}
