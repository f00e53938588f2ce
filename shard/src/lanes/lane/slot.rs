//! The part of a replica's state that its lane caches, to read it without a message to the actor.

use crate::descriptor::{Epoch, NodeId};
use crate::format::Format;
use crate::lanes::LaneOptions;
use crate::lanes::lane::PostponedEvents;
use crate::lanes::lane::actor::{EventBatch, ReplicaActor};
use crate::lanes::lane::elections::Urgency;
use crate::lanes::lane::tick::{FREEZE_ROUNDS_MAX, FreezePlan};
use crate::lanes::load::ReplicaLoad;
use crate::replica::effects::{Conditions, Now};
use crate::replica::{LogBudget, Replica};
use crate::status::{PublishedStatus, Role};
use actix::Addr;
use flotilla_raft::Time;
use flotilla_storage::GroupId;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For this long after its start a preferred replica does not wait for its election timeout. It
/// does not disturb a group that has a leader already, which refuses the pre-vote.
const CAMPAIGN_EARLY_FOR: Duration = Duration::from_secs(2);

/// The interval between a preferred replica's early campaigns: connections to the other replicas
/// may not be up at first.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(50);

/// A lane's entry for one group.
pub(crate) struct GroupSlot {
    group: GroupId,
    pub(super) address: RefCell<Option<Addr<ReplicaActor>>>,
    pub(super) postponed: RefCell<PostponedEvents>,
    next_tick: Cell<Time>,
    /// See [`Replica::election`].
    election: Cell<Option<(Time, Time)>>,
    /// Set while the replica waits for the election rate limit. It gets no Raft ticks meanwhile.
    campaign_wait: Cell<Option<Urgency>>,
    is_preferred: bool,
    /// The node's eligibility to lead, as last sent to the replica.
    pub(super) may_lead: Cell<bool>,
    pub(super) is_reluctant: Cell<bool>,
    waiting_until: Cell<Option<Instant>>,
    held: Cell<ReplicaLoad>,
    /// See [`Replica::is_sending`].
    pub(super) is_sending: Cell<bool>,
    /// The leader's node and the shard's format, as last noted.
    leader: Cell<(Option<NodeId>, Format)>,
    wants_to_freeze: Cell<bool>,
    can_freeze: Cell<bool>,
    is_merging: Cell<bool>,
    /// The round by which the memtable must next be frozen, and the time of the last freeze.
    freeze_by: Cell<(u64, Instant)>,
    /// The group's index in the lane's schedule.
    pub(super) place: usize,
    status: Arc<PublishedStatus>,
    /// The epoch of the published descriptor.
    pub(super) epoch: Cell<Epoch>,
    /// When a preferred replica of a group without a leader campaigns next.
    campaign_at: Cell<Time>,
    campaign_early_until: Time,
}

impl GroupSlot {
    pub(super) fn new(replica: &Replica, now: &Now, freeze_round: u64, place: usize) -> GroupSlot {
        let campaign_at = if replica.is_preferred() { now.time } else { Time::NEVER };
        GroupSlot {
            group: replica.group(),
            address: RefCell::new(None),
            postponed: RefCell::new(PostponedEvents::new(replica.group())),
            next_tick: Cell::new(replica.next_tick()),
            election: Cell::new(None),
            campaign_wait: Cell::new(None),
            may_lead: Cell::new(true),
            is_reluctant: Cell::new(false),
            is_preferred: replica.is_preferred(),
            waiting_until: Cell::new(None),
            held: Cell::default(),
            is_sending: Cell::new(false),
            leader: Cell::default(),
            wants_to_freeze: Cell::new(false),
            can_freeze: Cell::new(false),
            is_merging: Cell::new(false),
            // Stagger the rounds, so that memtables that are never among the largest do not all
            // freeze together.
            freeze_by: Cell::new((
                freeze_round + FREEZE_ROUNDS_MAX + replica.group().0 % FREEZE_ROUNDS_MAX,
                now.instant,
            )),
            place,
            status: replica.status(),
            epoch: Cell::new(replica.descriptor().epoch),
            campaign_at: Cell::new(campaign_at),
            campaign_early_until: now.time + CAMPAIGN_EARLY_FOR,
        }
    }

    /// Copies the state that events change without a turn.
    pub(super) fn note_timers(&self, replica: &Replica, now: Time) {
        self.next_tick.set(replica.next_tick());
        self.election.set(replica.election());
        self.is_sending.set(replica.is_sending());
        if self.campaign_wait.get().is_some() && self.campaign_wait.get() != self.urgency(now) {
            self.campaign_wait.set(None);
        }
    }

    /// True if the replica was in use a moment ago, or is the only voter.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        self.election.get().is_none_or(|(_, busy_until)| now < busy_until)
    }

    pub(super) fn leads(&self) -> bool {
        self.status.role() == Role::Leader
    }

    /// The priority of the replica's campaign; `None` unless a campaign is due.
    fn urgency(&self, now: Time) -> Option<Urgency> {
        let (at, busy_until) = self.election.get()?;
        let is_early = self.campaign_at.get() <= now && self.status.leader_node().is_none();
        let idle = if self.is_preferred { Urgency::Preferred } else { Urgency::Idle };
        (at <= now || is_early).then_some(if now < busy_until { Urgency::Busy } else { idle })
    }

    /// Starts waiting for the election rate limit, if a campaign is due and the replica is not
    /// waiting yet.
    pub(super) fn begin_wait(&self, now: Time) -> Option<Urgency> {
        if self.campaign_wait.get().is_some() {
            return None;
        }
        self.campaign_wait.set(self.urgency(now));
        self.campaign_wait.get()
    }

    /// Ends the wait for the election rate limit. True if the replica was waiting.
    pub(super) fn end_wait(&self) -> bool {
        self.campaign_wait.take().is_some()
    }

    /// Copies the state from the replica, after its turn.
    pub(super) fn note(&self, replica: &Replica, now: &Now, age_max: Duration) {
        self.note_timers(replica, now.time);
        self.waiting_until.set(replica.waiting_until(now.instant));
        self.can_freeze.set(replica.can_freeze());
        self.is_merging.set(replica.is_merging());
        self.held.set(ReplicaLoad {
            pressure_bytes: replica.checkpoint_pressure_bytes(),
            memtable_bytes: self.status.memory_bytes(),
            log_bytes: replica.log_bytes(),
            log_records: replica.log_records(),
            log_cache_bytes: replica.log_cache_bytes(),
            is_stalled: self.status.is_stalled(),
        });
        if !self.wants_to_freeze.replace(replica.wants_to_freeze()) && self.wants_to_freeze.get() {
            // Set the memtable's age as if it had been frozen at every age limit while empty:
            // shards that are rarely written to stay in step, and share their checkpoints.
            let (round, at) = self.freeze_by.get();
            let age = now.instant.duration_since(at).as_nanos() % age_max.as_nanos().max(1);
            let age = Duration::from_nanos(u64::try_from(age).unwrap_or(0));
            self.freeze_by.set((round, now.instant - age));
        }
    }

    /// True if the leader or the format has changed since the last call.
    pub(super) fn note_leader(&self) -> bool {
        let leader = (self.status.leader_node(), self.status.format());
        self.leader.replace(leader) != leader
    }

    /// Passes `events` to the replica, unless it has stopped.
    pub(super) fn send(&self, events: EventBatch) {
        if let Some(address) = &*self.address.borrow() {
            self.postponed.borrow_mut().interrupt();
            address.do_send(events);
        }
    }

    /// True if the replica needs a tick.
    pub(super) fn is_due(&self, now: &Now) -> bool {
        self.next_tick.get() <= now.time && self.campaign_wait.get().is_none()
            || self.waiting_until.get().is_some_and(|until| until <= now.instant)
    }

    /// True if postponed events are due for delivery.
    pub(super) fn is_late(&self, now: Time, heartbeat: Duration) -> bool {
        self.postponed.borrow().due_at(heartbeat).is_some_and(|at| at <= now)
    }

    /// When the lane has to check this group next, as far as is known now.
    pub(super) fn due_at(&self, now: &Now, options: &LaneOptions) -> Time {
        let waiting = self.waiting_until.get();
        let waiting = waiting.map(|at| now.time + at.saturating_duration_since(now.instant));
        let late = self.postponed.borrow().due_at(options.heartbeat_interval);
        let freezes = self.wants_to_freeze.get() && self.can_freeze.get() && !self.is_merging.get();
        let old = freezes.then(|| {
            let age = now.instant.duration_since(self.freeze_by.get().1);
            now.time + options.checkpoint_age_max.saturating_sub(age)
        });
        let own = self.next_tick.get().min(self.campaign_at.get());
        let own = if self.campaign_wait.get().is_some() { Time::NEVER } else { own };
        waiting.into_iter().chain(late).chain(old).fold(own, Time::min)
    }

    /// The need for a checkpoint: see [`Replica::checkpoint_pressure_bytes`].
    pub(super) fn pressure_bytes(&self) -> u64 {
        self.held().pressure_bytes
    }

    /// Like `pressure_bytes`, but 0 if the memtable cannot be frozen now.
    pub(super) fn freezable_bytes(&self) -> u64 {
        if self.can_freeze.get() { self.pressure_bytes() } else { 0 }
    }

    /// The resources that the replica holds.
    pub(super) fn held(&self) -> ReplicaLoad {
        self.held.get()
    }

    /// True if the replica has a memtable to freeze or a log over the limits. Other replicas are
    /// skipped by rounds of freezes and by log trimming.
    pub(super) fn needs_freeze_or_trim(&self, conditions: &Conditions, budget: &LogBudget) -> bool {
        self.wants_to_freeze.get() || self.must_trim(conditions, budget)
    }

    /// Decides whether the replica freezes its memtable now, and if so records the time of the
    /// freeze.
    pub(super) fn must_freeze(&self, now: &Now, freeze: &FreezePlan) -> bool {
        let (latest_round, at) = self.freeze_by.get();
        let is_old =
            freeze.round >= latest_round || now.instant.duration_since(at) >= freeze.age_max;
        let freezes = self.wants_to_freeze.get()
            && self.can_freeze.get()
            && freeze.takes(self.pressure_bytes(), is_old, self.is_merging.get());
        if freezes {
            self.freeze_by.set((freeze.round + FREEZE_ROUNDS_MAX, now.instant));
        }
        freezes
    }

    /// True if the replica may hold more log than the node can afford, in the journal or in memory.
    pub(super) fn must_trim(&self, conditions: &Conditions, budget: &LogBudget) -> bool {
        budget.awaits(self.group, self.held().log_bytes)
            || self.held().log_cache_bytes > conditions.log_cache_bytes_max
    }

    /// True if the replica should campaign at once.
    pub(super) fn should_campaign(&self, now: Time) -> bool {
        if now < self.campaign_at.get() || self.campaign_wait.get().is_some() {
            return false;
        }
        if now > self.campaign_early_until || self.status.leader_node().is_some() {
            self.campaign_at.set(Time::NEVER);
            return false;
        }
        self.campaign_at.set(now + CAMPAIGN_INTERVAL);
        true
    }
}
