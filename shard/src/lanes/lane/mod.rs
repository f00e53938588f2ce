//! A lane: one thread that hosts many groups and performs their effects together.
//!
//! Other threads put their messages (requests, frames, completions) into the lane's inbox in
//! batches; the lane sorts them into the mailboxes of its groups. The effects of all groups gather
//! in the lane's buffers, which are flushed when the lane has nothing more to run: one write to the
//! journal, one message to each peer, one job for the read pool, however many groups took part.
//!
//! | file | subject |
//! | --- | --- |
//! | `inbox` | messages from other threads |
//! | `actor` | the actix actor around a replica |
//! | `slot` | the lane's copy of a replica's state |
//! | `postponed` | events that do not wake their replica yet |
//! | `perform` | performing effects, and the services that this needs |
//! | `prefetch` | the keys that are read ahead for a job |
//! | `tick` | the lane's timer, and its periodic work |
//! | `schedule`, `elections` | when groups are due; the rate limit for campaigns |
//! | `eligibility` | telling replicas whether the node may lead |
//! | `lifecycle` | starting and removing replicas while the node runs |
//!
//! Invariants:
//!
//! * One timer per lane; a group that needs no tick gets none, and is not polled.
//! * After a halt no effect leaves the lane: no acknowledgement, no vote.
//!
//! What is absent: the logic of groups (`replica`), and the assignment of groups to lanes
//! (`lanes`).

mod actor;
mod elections;
mod eligibility;
mod inbox;
pub(crate) mod lifecycle;
pub(crate) mod perform;
mod postponed;
mod prefetch;
mod schedule;
mod slot;
mod tick;

pub(crate) use inbox::{Inbox, LaneEvent};
pub use perform::Wiring;
pub use postponed::PostponedEvents;
pub(crate) use slot::GroupSlot;

use elections::Elections;
use schedule::Schedule;

use crate::descriptor::NodeId;
use crate::heartbeats::{LaneHeartbeat, Liveness};
use crate::lanes::lane::actor::{Close, EventBatch, ReplicaActor};
use crate::lanes::load::LaneLoad;
use crate::lanes::pacing::Pacer;
use crate::lanes::shared::LanesShared;
use crate::outbox::OutboundMessage;
use crate::process::clock;
use crate::process::requeue::requeue;
use crate::process::supervise::supervise;
use crate::replica::effects::{self, Effects, Event, Now};
use crate::replica::reads::responses::LargeResponse;
use crate::replica::reads::{ColdRead, ReadRequest};
use crate::replica::{OrphanPins, Replica, ReplicaStart};
use crate::request::{Refusal, SharedReply};
use crate::status::SharedStatus;
use actix::Actor;
use flotilla_raft::{self as raft, Ticket, Time};
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// The most replies that are kept until the lane is opened; callers of older ones have given up.
const EARLY_MESSAGES_MAX: usize = 4096;

/// Events by their groups.
type Batches = BTreeMap<GroupId, Vec<Event>>;

/// The state of a lane that stays on its thread.
pub(crate) struct Lane {
    number: usize,
    inbox: Arc<Inbox>,
    shared: Arc<LanesShared>,
    wiring: RefCell<Option<Wiring>>,
    slots: RefCell<HashMap<GroupId, Rc<GroupSlot>>>,
    effects: RefCell<Effects>,
    dirty: Notify,
    /// When the groups were last asked to compact their logs.
    trimmed_at: Cell<Instant>,
    schedule: RefCell<Schedule>,
    elections: RefCell<Elections>,
    /// Replicas that may still have to be told whether the node may lead, each with whether it was
    /// a leader. Served from the end.
    eligibility_queue: RefCell<Vec<(bool, GroupId)>>,
    /// The lane skips ticks until this time, unless it is woken.
    idle_until: Cell<Time>,
    wake_timer: Notify,
    /// Requests have arrived since the last tick.
    has_requests: Cell<bool>,
    /// Shared with the hook that the runtime calls on this thread before it parks.
    pacer: Arc<Mutex<Pacer>>,
    /// The total load of the lane's replicas, as of their last turns.
    load: RefCell<LaneLoad>,
    /// The last round of freezes that this lane has carried out.
    frozen_round: Cell<u64>,
    /// Reads that wait until fewer replies are in flight.
    deferred_reads: RefCell<Vec<ColdRead>>,
    /// Reads that wait for the disk, with their deadlines.
    cold_replies: RefCell<Vec<(Instant, SharedReply)>>,
    /// The read pool is retrying deferred reads.
    is_retrying_reads: Cell<bool>,
    /// The node is stopping: requests are refused.
    closed: Cell<bool>,
    /// The replicas were notified that the node's data is an old copy. Replicas created later are
    /// not affected.
    notified_of_old_copy: Cell<bool>,
    /// Heartbeats on behalf of all groups.
    liveness: Rc<Liveness>,
    orphan_pins: OrphanPins,
}

impl Lane {
    pub(super) fn new(
        number: usize,
        inbox: Arc<Inbox>,
        shared: Arc<LanesShared>,
        pacer: Arc<Mutex<Pacer>>,
    ) -> Rc<Lane> {
        let options = &shared.options;
        let liveness = Rc::new(Liveness::new(options.liveness(number), rand::random()));
        Rc::new(Lane {
            number,
            inbox,
            shared,
            wiring: RefCell::new(None),
            slots: RefCell::default(),
            effects: RefCell::default(),
            dirty: Notify::new(),
            trimmed_at: Cell::new(Instant::now()),
            schedule: RefCell::default(),
            elections: RefCell::new(Elections::new()),
            eligibility_queue: RefCell::default(),
            idle_until: Cell::new(Time(0)),
            wake_timer: Notify::new(),
            has_requests: Cell::new(false),
            pacer,
            load: RefCell::default(),
            frozen_round: Cell::new(0),
            deferred_reads: RefCell::default(),
            cold_replies: RefCell::default(),
            is_retrying_reads: Cell::new(false),
            closed: Cell::new(false),
            notified_of_old_copy: Cell::new(false),
            liveness,
            orphan_pins: OrphanPins::default(),
        })
    }

    /// Spawns the lane's own tasks on the current thread.
    pub(crate) fn spawn(self: Rc<Self>, tick_interval: Duration) {
        let (flushing, ticking) = (self.clone(), self.clone());
        let shared = self.shared.clone();
        let watch = |what: &'static str| {
            let shared = shared.clone();
            move || shared.halt(&format!("{what} of a lane panicked"))
        };
        // After a panic no request that arrives would get a reply.
        let (inbox, halt) = (self.inbox.clone(), watch("the task for messages"));
        let panicked = move || {
            halt();
            inbox.close();
        };
        actix::spawn(supervise(async move { self.dispatch_events().await }, panicked));
        actix::spawn(supervise(
            async move { flushing.flush_when_dirty().await },
            watch("the task for effects"),
        ));
        let ticking = async move { ticking.tick_forever(tick_interval).await };
        actix::spawn(supervise(ticking, watch("the task for ticks")));
    }

    /// The current time, by all clocks, and the state of the node.
    pub(crate) fn now(&self) -> Now {
        let instant = Instant::now();
        let (time, wall_ms) = (clock::now(), clock::wall_ms());
        Now { time, instant, wall_ms, conditions: self.shared.conditions(time, wall_ms) }
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.shared.is_halted()
    }

    pub(crate) fn halt(&self, reason: &str) {
        self.shared.halt(reason);
    }

    /// Runs `work` with the lane's buffers, which are flushed once the lane has nothing more to
    /// run.
    pub(crate) fn with_effects(&self, work: impl FnOnce(&mut Effects)) {
        work(&mut self.effects.borrow_mut());
        self.dirty.notify_one();
    }

    async fn dispatch_events(self: Rc<Self>) {
        let mut batches = Batches::new();
        let mut arrived = Vec::new();
        loop {
            self.inbox.arrived.notified().await;
            self.inbox.take(&mut arrived);
            let count = arrived.len();
            for event in arrived.drain(..) {
                if event.requests() > 0 {
                    self.note_requests();
                    self.pacer.lock().note_batch(event.requests());
                }
                self.sort(event, count, &mut batches);
            }
            // Read the clock once for the whole batch: after these events arrived, and before their
            // effects.
            self.deliver(&mut batches, self.now());
        }
    }

    /// Adds `event`, one of `count` that have arrived, to the batches of its groups.
    fn sort(self: &Rc<Self>, event: LaneEvent, count: usize, batches: &mut Batches) {
        // With many groups most get one event at a time, and events are large, so reserve no spare
        // capacity. The first group may be the only one, so it gets capacity for all events.
        let room = if batches.is_empty() { count } else { 1 };
        let mut add = |group, event| {
            if let Event::Request(request) = &event {
                self.shared.diagnosis.keys.note(request);
            }
            batches.entry(group).or_insert_with(|| Vec::with_capacity(room)).push(event);
        };
        match event {
            LaneEvent::Replica(group, event) => add(group, event),
            LaneEvent::Replicas(events) => {
                events.into_iter().for_each(|(group, event)| add(group, event));
            }
            LaneEvent::AllReplicas(event) => {
                self.slots.borrow().keys().for_each(|group| add(*group, event()));
            }
            LaneEvent::Eligibility => self.eligibility_changed(batches),
            LaneEvent::Unreachable(node) => {
                self.sending().into_iter().for_each(|group| add(group, Event::Unreachable(node)));
            }
            LaneEvent::Requests(requests) => {
                for request in requests {
                    add(request.group, Event::Request(request));
                }
            }
            LaneEvent::Messages(from, messages) => {
                for message in messages {
                    add(message.group, Event::Message(from, message));
                }
            }
            LaneEvent::Durable(done) => {
                // Ticket 0 belongs to records that need no report.
                for (group, ticket) in done.into_iter().filter(|(_, ticket)| *ticket != 0) {
                    match ticket {
                        inbox::REMOVAL_TICKET => self.journal_has_removed(group),
                        ticket => {
                            add(group, Event::Raft(raft::Event::Persisted(Ticket(ticket))));
                        }
                    }
                }
            }
            LaneEvent::StartReplica(record, start) => self.start_replica(record, *start),
            LaneEvent::RemoveReplica(group) => self.remove_replica(group),
            LaneEvent::RowsRemoved(group) => self.store_has_removed(group),
            LaneEvent::Visit(group, visit) => {
                if let Some(address) =
                    self.slots.borrow().get(&group).and_then(|it| it.address.borrow().clone())
                {
                    address.do_send(actor::Visit(visit));
                }
            }
            LaneEvent::LaneHeartbeats(from, all) => self.receive_heartbeats(from, all),
            LaneEvent::ReadDeferred(read) => self.deferred_reads.borrow_mut().push(*read),
            LaneEvent::DeferredReadsTried => self.is_retrying_reads.set(false),
            LaneEvent::Open(wiring, replicas, opened) => {
                self.open(*wiring, replicas);
                // The caller may have given up; the replicas run all the same.
                let _ = opened.send(());
            }
            LaneEvent::Close(closed) => {
                self.deliver(batches, self.now());
                self.close(closed);
            }
        }
    }

    /// The groups whose replicas must be told of a broken connection.
    fn sending(&self) -> Vec<GroupId> {
        let slots = self.slots.borrow();
        slots.iter().filter(|(_, slot)| slot.is_sending.get()).map(|(group, _)| *group).collect()
    }

    fn receive_heartbeats(&self, from: NodeId, heartbeats: Vec<LaneHeartbeat>) {
        let now = self.now().time;
        for heartbeat in heartbeats {
            if let Some(answer) = self.liveness.receive(now, from, heartbeat) {
                self.with_effects(|effects| {
                    effects.outbound.push((from, OutboundMessage::LaneHeartbeat(answer)));
                });
            }
        }
        self.tick_by(self.liveness.next_tick());
    }

    fn deliver(&self, batches: &mut Batches, now: Now) {
        let slots = self.slots.borrow();
        while let Some((group, events)) = batches.pop_first() {
            let slot = slots.get(&group).filter(|slot| slot.address.borrow().is_some());
            match slot {
                Some(slot) if !self.is_halted() => {
                    if !self.postpone(slot, &events, &now) {
                        slot.send(EventBatch { events, now });
                    }
                }
                _ => self.refuse(&now, events),
            }
        }
    }

    /// Holds `events` back if the replica does not need them yet. True if they were held back.
    fn postpone(&self, slot: &GroupSlot, events: &[Event], now: &Now) -> bool {
        let mut postponed = slot.postponed.borrow_mut();
        let mut is_postponed = false;
        self.with_effects(|effects| {
            is_postponed = postponed.postpone(now.time, events, effects);
        });
        if let Some(at) = postponed.due_at(self.shared.options.heartbeat_interval) {
            self.schedule.borrow_mut().set_no_later(slot.place, at);
            self.tick_by(at);
        }
        is_postponed
    }

    /// Refuses requests for groups that this lane does not host (any more), except for reads of their pins.
    fn refuse(&self, now: &Now, events: Vec<Event>) {
        let stopping = self.is_halted() || self.closed.get();
        for event in events {
            if let Some(lifecycle_events) = self.shared.lifecycle_events().filter(|_| !stopping) {
                match event {
                    Event::Message(from, message) => {
                        lifecycle_events.addressed(from, message.group, message.to);
                        continue;
                    }
                    Event::Note(from, note) => {
                        lifecycle_events.noted(from, note);
                        continue;
                    }
                    _ => {}
                }
            }
            let refusal = if stopping { Refusal::Shutdown } else { Refusal::GroupNotFound };
            self.with_effects(|effects| match event {
                Event::Request(request) => {
                    let unserved = if stopping {
                        Some(request)
                    } else {
                        self.orphan_pins.serve(now, request, effects)
                    };
                    if let Some(request) = unserved {
                        effects::refuse(request.reply, request.permit, refusal, effects);
                    }
                }
                Event::ReadDamaged { reply, .. } => effects::answer(reply, Err(refusal), effects),
                Event::ReadUnresolved(read) => {
                    effects::refuse(read.reply, read.permit, refusal, effects);
                }
                _ => {}
            });
        }
    }

    fn open(self: &Rc<Self>, wiring: Wiring, replicas: Vec<ReplicaStart>) {
        self.pacer.lock().attach_metric(wiring.metrics.paused_seconds.clone());
        *self.wiring.borrow_mut() = Some(wiring);
        self.dirty.notify_one();
        self.host(replicas);
    }

    /// Publishes a replica's descriptor, which has changed.
    pub(super) fn publish(&self, replica: &Replica) {
        // A replica that is being removed is no longer published.
        if self.slots.borrow().contains_key(&replica.group()) {
            self.shared.publish(&[SharedStatus::new(replica.report(), replica.status())]);
        }
    }

    /// Starts replicas on this lane.
    fn host(self: &Rc<Self>, starts: Vec<ReplicaStart>) {
        let statuses: Vec<_> = starts.into_iter().map(|start| self.start(start)).collect();
        self.shared.publish(&statuses);
    }

    fn start(self: &Rc<Self>, start: ReplicaStart) -> SharedStatus {
        let mut replica = Replica::new(start, self.now());
        replica.attach_liveness(self.liveness.clone());
        replica.attach_history_usage(self.shared.history_usage.clone());
        replica.attach_log_budget(self.shared.log_budget.clone());
        replica.attach_orphan_pins(self.orphan_pins.clone());
        replica.attach_account(self.shared.write_account());
        replica.attach_disk(self.shared.file_losses.clone(), self.shared.is_disk_shared.clone());
        replica
            .limit_read_pins(crate::throttle::full_bytes(self.shared.options.memtable_bytes_max));
        if self.shared.accepts_data_loss.load(std::sync::atomic::Ordering::Relaxed) {
            replica.accept_data_loss();
        }
        let group = replica.group();
        if let Some(records) = self.wiring.borrow().as_ref().and_then(|it| it.reader.records(group))
        {
            replica.set_recovered_records(records);
        }
        debug_assert!(
            !self.slots.borrow().contains_key(&group),
            "a node has one replica of a group"
        );
        let place = self.schedule.borrow_mut().add(group);
        let now = self.now();
        let slot = Rc::new(GroupSlot::new(&replica, &now, self.shared.freeze_round(), place));
        for event in self.eligibility_events(&slot) {
            replica.handle(&now, event, &mut self.effects.borrow_mut());
        }
        self.load.borrow_mut().include(&slot.held());
        self.note_turn(&slot, &replica, &now);
        self.schedule(&slot, &now);
        let status = SharedStatus::new(replica.report(), replica.status());
        let address = ReplicaActor::new(replica, self.clone(), slot.clone()).start();
        *slot.address.borrow_mut() = Some(address);
        self.slots.borrow_mut().insert(group, slot);
        status
    }

    /// Removes a stopped replica from the lane's schedule and load.
    fn forget(&self, slot: &GroupSlot) {
        self.schedule.borrow_mut().remove(slot.place);
        self.load.borrow_mut().exclude(&slot.held());
    }

    fn close(self: &Rc<Self>, closed: oneshot::Sender<()>) {
        self.closed.set(true);
        for read in self.deferred_reads.take() {
            self.with_effects(|effects| {
                let ReadRequest { reply, permit, .. } = read.request;
                effects::refuse(reply, permit, Refusal::Shutdown, effects);
            });
        }
        let slots: Vec<_> = self.slots.borrow_mut().drain().map(|(_, slot)| slot).collect();
        let lane = self.clone();
        actix::spawn(async move {
            for slot in slots {
                let address = slot.address.borrow_mut().take();
                if let Some(address) = address {
                    // Fails only if the actor died, which has halted the node already.
                    let _ = address.send(Close).await;
                }
                lane.forget(&slot);
            }
            lane.orphan_pins.clear();
            lane.flush();
            let _ = closed.send(());
        });
    }

    async fn flush_when_dirty(self: Rc<Self>) {
        loop {
            self.dirty.notified().await;
            // The tasks that are ready run first, then the replicas that they have woken, so that all
            // effects join this flush.
            requeue().await;
            requeue().await;
            self.flush();
        }
    }

    fn flush(&self) {
        let wiring = self.wiring.borrow();
        if wiring.is_none() && !self.is_halted() {
            // Replies to requests that arrived before the lane was opened are kept until the lane
            // is open.
            let early = &mut self.effects.borrow_mut().outbound;
            let excess = early.len().saturating_sub(EARLY_MESSAGES_MAX);
            early.drain(..excess);
            return;
        }
        let mut effects = self.effects.borrow_mut().take();
        if !effects.overdue.is_empty() {
            self.shared.overdue.lock().append(&mut effects.overdue);
        }
        if !effects.handovers.is_empty() {
            self.shared.handovers.lock().append(&mut effects.handovers);
        }
        if effects.is_old_copy {
            self.shared.mark_old_copy("a replica has acknowledged more than its log holds");
        }
        if let Some(wiring) = wiring.as_ref().filter(|_| !self.is_halted()) {
            let reads = effects.cold_reads.iter_mut();
            let shared = reads.map(|read| (read.request.deadline, read.share_reply()));
            self.cold_replies.borrow_mut().extend(shared);
            if let Some(lifecycle_events) = self.shared.lifecycle_events() {
                for (group, replica) in std::mem::take(&mut effects.died) {
                    lifecycle_events.removed(group, replica);
                }
            }
            perform::perform(self.number, &self.inbox, wiring, &self.shared, effects);
        }
    }

    /// Sends the heartbeats that are due to other nodes' lanes.
    fn send_heartbeats(&self, now: Time) {
        let heartbeats =
            if self.closed.get() { Vec::new() } else { self.liveness.heartbeats_due(now) };
        if !heartbeats.is_empty() {
            self.with_effects(|effects| {
                let outbound = heartbeats
                    .into_iter()
                    .map(|(node, heartbeat)| (node, OutboundMessage::LaneHeartbeat(heartbeat)));
                effects.outbound.extend(outbound);
            });
        }
    }

    /// Returns the deferred reads to the read pool if at least one of them may be served: the
    /// earliest first, and no others until all of these have been tried.
    fn retry_deferred(&self) {
        let mut later = self.deferred_reads.borrow_mut();
        let wiring = self.wiring.borrow();
        let (Some(wiring), false) = (wiring.as_ref(), later.is_empty()) else { return };
        let decide = |read: &ColdRead| {
            LargeResponse::decide(&wiring.budget, read.request.entered.elapsed(), true)
        };
        if self.is_retrying_reads.get()
            || later.iter().all(|read| decide(read) == LargeResponse::Deferred)
        {
            return;
        }
        let mut reads = std::mem::take(&mut *later);
        reads.sort_by_key(|read| read.request.entered);
        self.is_retrying_reads.set(true);
        perform::retry_deferred(&self.inbox, wiring, reads);
    }
}
