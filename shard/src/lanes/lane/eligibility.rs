//! Tells the replicas of a lane whether their node may lead, and whether it prefers other nodes as
//! leaders (is reluctant).
//!
//! On such a change each leader transfers its leadership, and each follower wakes its leader.
//! Thousands of these at once would overload the lanes of all nodes, so idle replicas are notified
//! a few per tick, leaders first.
//!
//! Invariant: a replica is notified before its next tick, at which it could campaign.

use super::{Batches, GroupSlot, Lane};
use crate::lanes::lane::actor::EventBatch;
use crate::replica::effects::{Event, Now};

/// Number of idle replicas that are notified at once when the node's eligibility changes.
const NOTIFIED_AT_ONCE: usize = 256;

/// Number of idle replicas that are notified at each later tick. Followers are not urgent, and
/// their leaders stay awake.
const LEADERS_PER_TICK: usize = 24;
const FOLLOWERS_PER_TICK: usize = 1;

impl Lane {
    /// Handles a change of the node's reasons not to lead, after delivering the `earlier` events.
    pub(super) fn eligibility_changed(&self, earlier: &mut Batches) {
        self.deliver(earlier, self.now());
        let (now, slots) = (self.now(), self.slots.borrow());
        let mut idle = Vec::new();
        for (group, slot) in slots.iter() {
            match slot.is_busy(now.time) {
                true => self.tell_eligibility(slot, &now),
                false => idle.push((slot.leads(), *group)),
            }
        }
        idle.sort_unstable();
        *self.eligibility_queue.borrow_mut() = idle;
        self.tell_next(NOTIFIED_AT_ONCE, &now);
        self.tick_by(now.time);
    }

    /// Notifies the next idle replicas in the queue, at a tick.
    pub(super) fn drain_eligibility_queue(&self, now: &Now, is_late: bool) {
        let Some((leads, _)) = self.eligibility_queue.borrow().last().copied() else { return };
        self.tell_next(if leads && !is_late { LEADERS_PER_TICK } else { FOLLOWERS_PER_TICK }, now);
    }

    fn tell_next(&self, count: usize, now: &Now) {
        let (slots, mut eligibility_queue) =
            (self.slots.borrow(), self.eligibility_queue.borrow_mut());
        let groups = std::iter::from_fn(|| eligibility_queue.pop()).take(count);
        let next = groups.filter_map(|(_, group)| slots.get(&group));
        next.for_each(|slot| self.tell_eligibility(slot, now));
    }

    fn tell_eligibility(&self, slot: &GroupSlot, now: &Now) {
        let events = self.eligibility_events(slot);
        if !events.is_empty() {
            slot.send(EventBatch { events, now: *now });
        }
    }

    /// The eligibility events that the replica of `slot` has not received. They are marked as sent,
    /// so the caller must deliver them.
    pub(super) fn eligibility_events(&self, slot: &GroupSlot) -> Vec<Event> {
        let (may_lead, is_reluctant) = (self.shared.may_lead(), self.shared.is_reluctant());
        let may = (slot.may_lead.replace(may_lead) != may_lead).then_some(Event::MayLead(may_lead));
        let is_new = slot.is_reluctant.replace(is_reluctant) != is_reluctant;
        may.into_iter().chain(is_new.then_some(Event::Reluctant(is_reluctant))).collect()
    }
}
