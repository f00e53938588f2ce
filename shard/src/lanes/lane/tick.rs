//! The one timer of a lane, and its periodic work: Raft ticks, choosing the memtables to freeze, log compaction, searches
//! for expired rows, and reads that have passed their deadline.
//!
//! On an idle node most of the cost is in waking the thread. So while no requests arrive, the lane skips the ticks at
//! which nothing is due.
//!
//! What is absent: when a round of freezes begins (`lanes::shared`), and freezing itself (`replica::compaction`).

use super::{GroupSlot, Lane};
use crate::lanes::lane::actor::EventBatch;
use crate::replica::Replica;
use crate::replica::effects::{self, Event, Now};
use crate::request::Refusal;
use flotilla_raft::{self as raft, Time};
use flotilla_storage::GroupId;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;

/// How often groups are asked to compact their logs while these are too large.
const TRIM_INTERVAL: Duration = Duration::from_millis(250);

/// After a request on any lane, no tick is skipped for this long, because ticks pace admission and
/// writes.
const REQUESTS_EXPECTED: Duration = Duration::from_millis(200);

/// When memtables are full, the largest are frozen until they cover at least the total size divided
/// by this.
const FREEZE_PARTS: u64 = 8;

/// Each memtable is frozen after this many rounds at the latest. Until then the journal keeps its commands.
pub(super) const FREEZE_ROUNDS_MAX: u64 = 16;

/// The work that one tick distributes to replicas.
struct TickWork {
    now: Now,
    /// The groups that can no longer rely on the heartbeats of lanes, in order.
    woken: Vec<GroupId>,
    freeze: FreezePlan,
    trim: bool,
    /// The group that searches for expired rows.
    reap: Option<GroupId>,
}

impl TickWork {
    fn concerns_all(&self) -> bool {
        self.trim || self.freeze.bytes_min.is_some()
    }
}

/// The memtables that a lane freezes now.
pub(super) struct FreezePlan {
    /// The number of the present round.
    pub(super) round: u64,
    /// Set in a new round: freeze the memtables with at least this checkpoint pressure.
    pub(super) bytes_min: Option<u64>,
    /// Freeze the memtables that are older than this.
    pub(super) age_max: Duration,
}

impl FreezePlan {
    /// True if a memtable with the checkpoint pressure `bytes` is to be frozen. One that is merely
    /// old waits while an earlier memtable of its shard is being merged: a full one may need the
    /// place among the frozen memtables, and its writes would stall.
    pub(super) fn takes(&self, bytes: u64, is_old: bool, is_merging: bool) -> bool {
        self.bytes_min.is_some_and(|min| bytes >= min) || is_old && !is_merging
    }
}

/// The size threshold that selects the largest `sizes`, which together make up one part in
/// [`FREEZE_PARTS`] of the total. At least 1.
pub(super) fn freeze_threshold_bytes(mut sizes: Vec<u64>) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let mut wanted = sizes.iter().sum::<u64>() / FREEZE_PARTS;
    let last = sizes.into_iter().find(|bytes| {
        let is_last = *bytes >= wanted;
        wanted = wanted.saturating_sub(*bytes);
        is_last
    });
    last.unwrap_or(0).max(1)
}

impl Lane {
    /// Does the lane's periodic work. If the tick `is_late`, the lane is overloaded, and defers
    /// work for idle groups.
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
        self.orphan_pins.expire(&now);
        self.send_heartbeats(now.time);
        self.drain_eligibility_queue(&now, is_late);
        let woken = self.liveness.take_woken(now.time, is_late);
        let freeze = self.next_to_freeze();
        let trim = self.shared.must_trim() && self.trimmed_at.get().elapsed() >= TRIM_INTERVAL;
        if trim {
            self.trimmed_at.set(Instant::now());
        }
        let visit =
            TickWork { now, woken, freeze, trim, reap: self.schedule.borrow_mut().next_to_reap() };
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
    fn to_visit(&self, visit: &TickWork, is_late: bool) -> Vec<GroupId> {
        let mut groups = self.schedule.borrow_mut().due(visit.now.time);
        groups.extend(visit.woken.iter().chain(&visit.reap));
        let (slots, now) = (self.slots.borrow(), visit.now.time);
        if visit.concerns_all() {
            let holding = slots.iter().filter(|(_, slot)| {
                slot.needs_freeze_or_trim(&visit.now.conditions, &self.shared.log_budget)
            });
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

    /// Chooses the memtables to freeze. A round takes only the largest, while the others keep
    /// growing. That lowers write amplification, and keeps each checkpoint short.
    fn next_to_freeze(&self) -> FreezePlan {
        let round = self.shared.freeze_round();
        let is_new = self.frozen_round.replace(round) != round;
        let slots = self.slots.borrow();
        let sizes = || slots.values().map(|it| it.freezable_bytes()).filter(|it| *it > 0).collect();
        let bytes_min = is_new.then(|| freeze_threshold_bytes(sizes()));
        FreezePlan { round, bytes_min, age_max: self.shared.options.checkpoint_age_max }
    }

    /// Sends the replica its events for this tick. Returns the checkpoint pressure that is relieved
    /// because its memtable is frozen now.
    fn visit(&self, group: GroupId, slot: &GroupSlot, visit: &TickWork) -> u64 {
        let heartbeat = self.shared.options.heartbeat_interval;
        let now = visit.now;
        let freezes = slot.must_freeze(&now, &visit.freeze);
        let is_eligibility_pending = !self.eligibility_queue.borrow().is_empty();
        let mut events =
            if is_eligibility_pending { self.eligibility_events(slot) } else { Vec::new() };
        let mut push = |wanted, event| {
            if wanted {
                events.push(event);
            }
        };
        push(slot.should_campaign(now.time), Event::Raft(raft::Event::Campaign));
        push(slot.is_due(&now) || visit.woken.binary_search(&group).is_ok(), Event::Tick);
        push(freezes, Event::Freeze);
        push(visit.trim && slot.must_trim(&now.conditions, &self.shared.log_budget), Event::Trim);
        push(visit.reap == Some(group), Event::Reap);
        if events.is_empty() && !slot.is_late(now.time, heartbeat) {
            self.schedule(slot, &now);
        } else {
            slot.send(EventBatch { events, now });
        }
        if freezes { slot.pressure_bytes() } else { 0 }
    }

    /// Schedules the next tick for `slot`.
    pub(super) fn schedule(&self, slot: &GroupSlot, now: &Now) {
        let at = slot.due_at(now, &self.shared.options);
        self.schedule.borrow_mut().set(slot.place, at);
        self.tick_by(at);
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

    /// Notifies all replicas once the node is known to run on an old copy of its data. Replicas
    /// that have not detected this themselves are affected too.
    pub(super) fn mark_old_copy(&self) {
        let is_open = self.wiring.borrow().is_some();
        if !self.shared.is_old_copy() || !is_open || self.notified_of_old_copy.replace(true) {
            return;
        }
        let now = self.now();
        for slot in self.slots.borrow().values() {
            slot.send(EventBatch { events: vec![Event::OldCopy], now });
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

    pub(super) async fn tick_forever(self: Rc<Self>, tick_interval: Duration) {
        let mut interval = tokio::time::interval(tick_interval);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_late = interval.tick().await.elapsed() > tick_interval;
            let now = crate::process::clock::now();
            self.tick(is_late);
            let until = self.next_work(now);
            if until > now + tick_interval {
                self.idle_until.set(until);
                // The next tick follows whether the timeout elapsed or the timer was woken.
                let _ = tokio::time::timeout(until.since(now), self.wake_timer.notified()).await;
                self.idle_until.set(Time(0));
                interval.reset_immediately();
            }
        }
    }

    /// When the next tick is needed unless something happens; a heartbeat interval from `now` at most.
    fn next_work(&self, now: Time) -> Time {
        if self.has_requests.take() {
            self.shared.expect_requests(now + REQUESTS_EXPECTED);
        }
        let schedule = self.schedule.borrow();
        let needs_ticks = self.shared.expects_requests(now)
            || schedule.is_reaping()
            || self.elections.borrow().has_waiting()
            || !self.eligibility_queue.borrow().is_empty()
            || !self.deferred_reads.borrow().is_empty()
            || !self.cold_replies.borrow().is_empty();
        if needs_ticks { now } else { schedule.earliest().min(self.liveness.next_tick()) }
    }

    /// Wakes the lane's timer if it would sleep past `at`.
    pub(super) fn tick_by(&self, at: Time) {
        if at < self.idle_until.get() {
            self.idle_until.set(Time(0));
            self.wake_timer.notify_one();
        }
    }

    /// Records that requests have arrived, and resumes regular ticks.
    pub(super) fn note_requests(&self) {
        self.has_requests.set(true);
        self.tick_by(Time(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memtable_is_frozen_beside_another_one_for_its_size_and_not_for_its_age() {
        let freeze =
            |bytes_min| FreezePlan { round: 1, bytes_min, age_max: Duration::from_secs(60) };
        for (bytes_min, is_old, is_merging, takes) in [
            (None, false, false, false),
            (None, true, false, true),
            (None, true, true, false),
            (Some(11), true, true, false),
            (Some(10), false, true, true),
        ] {
            let taken = freeze(bytes_min).takes(10, is_old, is_merging);
            assert_eq!(taken, takes, "{bytes_min:?}, old: {is_old}, merging: {is_merging}");
        }
    }

    #[test]
    fn the_largest_memtables_are_frozen_first() {
        assert_eq!(freeze_threshold_bytes(vec![]), 1);
        assert_eq!(freeze_threshold_bytes(vec![0, 0]), 1, "those without changes never are");
        assert_eq!(freeze_threshold_bytes(vec![5]), 5);
        assert_eq!(freeze_threshold_bytes(vec![10, 80, 10]), 80);
        assert_eq!(freeze_threshold_bytes((1..=100).collect()), 94, "94 to 100 are 679 of 5,050");
    }
}
