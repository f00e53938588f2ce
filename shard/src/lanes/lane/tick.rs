//! What a lane does from time to time: ticks, freezes and other events for replicas that need them, reads
//! past their deadline, and an old copy of the node's data.

use super::freeze::{Freeze, least_of_largest};
use super::{GroupSlot, Lane};
use crate::lane::actor::Events;
use crate::replica::Replica;
use crate::replica::effects::{self, Event, Now};
use crate::request::Refusal;
use flotilla_raft as raft;
use flotilla_storage::GroupId;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often groups are asked to compact their logs while these are too large.
const TRIM_INTERVAL: Duration = Duration::from_millis(500);

/// What the replicas get at a tick.
struct Visit {
    now: Now,
    /// The groups that can no longer rely on the heartbeats of lanes, in order.
    woken: Vec<GroupId>,
    freeze: Freeze,
    trim: bool,
    /// The group that searches for expired rows.
    reap: Option<GroupId>,
}

impl Visit {
    fn concerns_all(&self) -> bool {
        self.trim || self.freeze.bytes_min.is_some()
    }
}

impl Lane {
    /// Does what is due. A lane that `is_late` for its tick is overloaded, and puts off what idle groups
    /// need.
    pub(super) fn tick(self: &Rc<Self>, is_late: bool) {
        if self.is_halted() && !self.closed.get() {
            // Callers in this process get a reply; nothing is sent to other nodes.
            self.close(oneshot::channel().0);
            return;
        }
        self.retry_deferred();
        self.refuse_late_reads();
        self.mark_old_copy();
        let now = self.now();
        self.send_heartbeats(now.time);
        self.tell_untold(&now, is_late);
        let woken = self.liveness.take_woken(now.time, is_late);
        let freeze = self.next_to_freeze();
        let trim = self.shared.must_trim() && self.trimmed_at.get().elapsed() >= TRIM_INTERVAL;
        if trim {
            self.trimmed_at.set(Instant::now());
        }
        let visit =
            Visit { now, woken, freeze, trim, reap: self.schedule.borrow_mut().next_to_reap() };
        let slots = self.slots.borrow();
        self.liveness.set_replicas(slots.len() * self.shared.options.lanes);
        let mut load = *self.load.borrow();
        for group in self.to_visit(&visit, is_late) {
            let frozen = slots.get(&group).map_or(0, |slot| self.visit(group, slot, &visit));
            load.pressure_bytes -= frozen;
        }
        self.shared.report(self.number, load);
    }

    /// The groups that may need something at this tick, each once.
    fn to_visit(&self, visit: &Visit, is_late: bool) -> Vec<GroupId> {
        let mut groups = self.schedule.borrow_mut().due(visit.now.time);
        groups.extend(visit.woken.iter().chain(&visit.reap));
        let (slots, now) = (self.slots.borrow(), visit.now.time);
        if visit.concerns_all() {
            let holding = slots.iter().filter(|(_, slot)| slot.holds_any(&visit.now.conditions));
            groups.extend(holding.map(|(group, _)| *group));
        }
        let mut elections = self.elections.borrow_mut();
        for group in &groups {
            if let Some(urgency) = slots.get(group).and_then(|slot| slot.begin_wait(now)) {
                elections.wait(*group, urgency, now);
            }
        }
        elections.tick(is_late, |group| {
            let waited = slots.get(&group).is_some_and(|slot| slot.end_wait());
            groups.extend(waited.then_some(group));
            waited
        });
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// The memtables to freeze. A round takes only the largest, a part of all, while the others grow: so
    /// each checkpoint has more changes for each row that it writes again, and less to do at once.
    fn next_to_freeze(&self) -> Freeze {
        let round = self.shared.freeze_round();
        let is_new = self.frozen_round.replace(round) != round;
        let slots = self.slots.borrow();
        let sizes = || slots.values().map(|it| it.freezable_bytes()).filter(|it| *it > 0).collect();
        let bytes_min = is_new.then(|| least_of_largest(sizes()));
        Freeze { round, bytes_min, age_max: self.shared.options.checkpoint_age_max }
    }

    /// Gives the replica what it needs at this tick. Returns the need for a checkpoint that ends, because
    /// its memtable is frozen now.
    fn visit(&self, group: GroupId, slot: &GroupSlot, visit: &Visit) -> u64 {
        let heartbeat = self.shared.options.heartbeat_interval;
        let now = visit.now;
        let freezes = slot.must_freeze(&now, &visit.freeze);
        let is_untold = !self.untold.borrow().is_empty();
        let mut events = if is_untold { self.eligibility_events(slot) } else { Vec::new() };
        let mut push = |wanted, event| {
            if wanted {
                events.push(event);
            }
        };
        push(slot.should_campaign(now.time), Event::Raft(raft::Event::Campaign));
        push(slot.is_due(&now) || visit.woken.binary_search(&group).is_ok(), Event::Tick);
        push(freezes, Event::Freeze);
        push(visit.trim && slot.must_trim(&now.conditions), Event::Trim);
        push(visit.reap == Some(group), Event::Reap);
        if events.is_empty() && !slot.is_late(now.time, heartbeat) {
            self.schedule(slot, &now);
        } else {
            slot.send(Events { events, now });
        }
        if freezes { slot.pressure_bytes() } else { 0 }
    }

    /// Notes when `slot` needs the lane's clock next.
    pub(super) fn schedule(&self, slot: &GroupSlot, now: &Now) {
        let at = slot.due_at(now, &self.shared.options);
        self.schedule.borrow_mut().set(slot.place, at);
        self.rouse(at);
    }

    /// Copies the state of `replica` after its turn, and adds the difference to the lane's load.
    pub(super) fn note_turn(&self, slot: &GroupSlot, replica: &Replica, now: &Now) {
        let mut load = self.load.borrow_mut();
        load.exclude(&slot.held());
        slot.note(replica, now, self.shared.options.checkpoint_age_max);
        load.include(&slot.held());
        if slot.note_leader() {
            self.shared.note_change();
        }
    }

    pub(super) fn note_reaping(&self, group: GroupId, wants: bool) {
        self.schedule.borrow_mut().wants_to_reap(group, wants);
    }

    /// Notifies all replicas once it is known that the node runs on an old copy of its data:
    /// replicas that have not noticed have lost as much as the others.
    pub(super) fn mark_old_copy(&self) {
        let is_open = self.wiring.borrow().is_some();
        if !self.shared.is_old_copy() || !is_open || self.notified_of_old_copy.replace(true) {
            return;
        }
        let now = self.now();
        for slot in self.slots.borrow().values() {
            slot.send(Events { events: vec![Event::OldCopy], now });
        }
    }

    /// Refuses reads that have waited for the disk until their deadline.
    pub(super) fn refuse_late_reads(&self) {
        let mut reads = self.cold_replies.borrow_mut();
        if reads.is_empty() {
            return;
        }
        let now = Instant::now();
        reads.retain(|(deadline, reply)| {
            if reply.is_over() || *deadline > now {
                return !reply.is_over();
            }
            if let Some(reply) = reply.take() {
                let refusal = Refusal::Timeout { maybe_committed: false };
                self.with_effects(|effects| effects::answer(reply, Err(refusal), effects));
            }
            false
        });
    }
}
