//! A lane's heartbeat state for one lane of another node, and the replicas that rely on those
//! heartbeats.
//!
//! Invariants:
//!
//! * A cover (a replica's reliance on a link) that has ended keeps the last contact that counted
//!   for it.
//! * A follower's cover cannot end without a departure, which the next reply lists.
//! * Every replica whose cover the other side ends is woken, and so is every replica of a link that
//!   stays silent.

use super::generations::GenerationLog;
use super::message::{LaneGeneration, LaneGenerations, LaneHeartbeat};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Time;
use flotilla_storage::GroupId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The latest exchange between two lanes, by this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// When this lane sent its message of the exchange: the heartbeat that was replied to, or the
    /// reply.
    pub sent_at: Time,
    /// When the other lane's heartbeat or reply arrived.
    pub received_at: Time,
}

/// The state that a link and a [`Cover`] share.
#[derive(Debug, Default)]
struct CoverState {
    /// Set when the cover ends, to the last contact between the lanes that counts for the covered
    /// replica.
    ended: Cell<Option<Contact>>,
    busy_until: Cell<Time>,
}

/// The heartbeat state for one lane of another node, whose replicas either follow or lead those of
/// this lane.
#[derive(Debug)]
pub(super) struct Link {
    /// The other lane's generation.
    pub(super) remote: Cell<LaneGeneration>,
    /// The generations of this lane's replies. Only set on the followers' side.
    pub(super) own: Option<RefCell<GenerationLog>>,
    pub(super) contact: Cell<Contact>,
    pub(super) is_silent: Cell<bool>,
    /// True if the remote lane's messages list the replicas that have departed from its
    /// generations.
    lists: Cell<bool>,
    covered: RefCell<BTreeMap<GroupId, Rc<CoverState>>>,
    /// Groups that are still to be woken because the link is silent.
    pub(super) unwoken: RefCell<Vec<GroupId>>,
}

impl Link {
    pub(super) fn new(
        remote: LaneGeneration,
        own: Option<GenerationLog>,
        contact: Contact,
    ) -> Link {
        Link {
            remote: Cell::new(remote),
            own: own.map(RefCell::new),
            contact: Cell::new(contact),
            is_silent: Cell::new(false),
            lists: Cell::new(false),
            covered: RefCell::default(),
            unwoken: RefCell::default(),
        }
    }

    /// Advances the link to the generation `remote` of `message`, and adds the groups whose covers
    /// end to `woken`. Returns false if the message does not continue the known generation, which
    /// ends the link.
    pub(super) fn advance_generation(
        &self,
        remote: LaneGeneration,
        message: &LaneHeartbeat,
        woken: &mut Vec<GroupId>,
    ) -> bool {
        let known = self.remote.replace(remote);
        if known == remote {
            return true;
        }
        let departed: Option<Vec<_>> = message.departed_since(known).map(Iterator::collect);
        let goes_on = departed.is_some();
        let ended = departed.unwrap_or_else(|| self.covered.borrow().keys().copied().collect());
        woken.extend(ended.into_iter().filter(|group| self.uncover(*group)));
        goes_on
    }

    /// Records the `contact` that `message` proves. If the link was silent, groups that were not
    /// woken yet can stay asleep.
    pub(super) fn record(&self, contact: Contact, message: &LaneHeartbeat) {
        self.contact.set(contact);
        self.lists.set(message.departures.is_some());
        if self.is_silent.replace(false) {
            self.unwoken.take();
        }
    }

    /// Marks the link as silent, and adds its busy groups to `woken`. Idle groups are woken later,
    /// in an order that depends on `seed`: two followers of a group that woke together would split
    /// the vote.
    pub(super) fn mark_silent(&self, now: Time, seed: u64, woken: &mut Vec<GroupId>) {
        if self.is_silent.replace(true) || planted(Mutation::SleepThroughSilence) {
            return;
        }
        let mut unwoken = self.unwoken.borrow_mut();
        for (group, covered) in &*self.covered.borrow() {
            let list = if now < covered.busy_until.get() { &mut *woken } else { &mut *unwoken };
            list.push(*group);
        }
        unwoken.sort_by_key(|group| (group.0 ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    }

    /// True if a replica relies on the link.
    pub(super) fn is_used(&self) -> bool {
        !self.covered.borrow().is_empty()
    }

    /// Makes later contacts on this link count as heartbeats for the replica of `group`.
    pub(super) fn cover(self: &Rc<Link>, group: GroupId) -> Cover {
        self.uncover(group);
        let covered = Rc::new(CoverState::default());
        self.covered.borrow_mut().insert(group, covered.clone());
        Cover { link: self.clone(), group, covered }
    }

    /// Ends the cover of `group`, so that later contacts do not count for its replica. False if it
    /// had no cover.
    fn uncover(&self, group: GroupId) -> bool {
        let Some(covered) = self.covered.borrow_mut().remove(&group) else { return false };
        debug_assert!(covered.ended.get().is_none(), "an ended cover keeps its last contact");
        covered.ended.set(Some(self.contact.get()));
        if let Some(own) = self.own.as_ref().filter(|_| !planted(Mutation::KeepGenerationOnLeave)) {
            own.borrow_mut().depart(group);
        }
        true
    }
}

/// One replica's reliance on the heartbeats between its lane and a remote lane. A follower departs
/// by dropping its `Cover`.
#[derive(Debug)]
pub struct Cover {
    link: Rc<Link>,
    group: GroupId,
    covered: Rc<CoverState>,
}

impl Cover {
    /// The latest contact that counts for the replica. It stays valid after the cover has ended.
    pub fn contact(&self) -> Contact {
        self.covered.ended.get().unwrap_or(self.link.contact.get())
    }

    /// True once later contacts do not count for the replica.
    pub fn has_ended(&self) -> bool {
        self.covered.ended.get().is_some()
    }

    /// True while the replica needs no timer of its own: the lane wakes it if the remote replica
    /// disappears.
    pub fn holds(&self) -> bool {
        !self.has_ended() && !self.link.is_silent.get()
    }

    /// True if the other lane lists its departures. Older releases, which do not, also expect a
    /// heartbeat of each leader every few seconds.
    pub fn lists_departures(&self) -> bool {
        self.link.lists.get()
    }

    /// The generations that a follower puts on its heartbeat replies.
    pub fn generations(&self) -> LaneGenerations {
        let follower = self.link.own.as_ref().map(|own| own.borrow().present());
        LaneGenerations { leader: self.link.remote.get(), follower: follower.unwrap_or_default() }
    }

    /// True if the cover has not ended, and the other lane has this generation.
    pub fn is_of(&self, generation: LaneGeneration) -> bool {
        !self.has_ended() && self.link.remote.get() == generation
    }

    /// Until `until` the replica is woken as soon as the link is silent, because clients would
    /// notice a late election.
    pub fn set_busy_until(&self, until: Time) {
        self.covered.busy_until.set(until);
    }
}

impl Drop for Cover {
    fn drop(&mut self) {
        if !self.has_ended() {
            self.link.uncover(self.group);
        }
    }
}
