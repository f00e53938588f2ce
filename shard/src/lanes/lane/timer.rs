//! The one timer of a lane.
//!
//! On an idle node, waking the thread is most of the cost. So while no requests arrive, the lane
//! leaves out the ticks at which nothing is due.

use super::Lane;
use flotilla_raft::Time;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// After a request on any lane, all ticks take place for this long: they pace admission and writes.
const REQUESTS_EXPECTED: Duration = Duration::from_millis(200);

impl Lane {
    pub(super) async fn tick_forever(self: Rc<Self>, tick_interval: Duration) {
        let mut interval = tokio::time::interval(tick_interval);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_late = interval.tick().await.elapsed() > tick_interval;
            let now = crate::clock::now();
            self.tick(is_late);
            let until = self.next_work(now);
            if until > now + tick_interval {
                self.dozes_until.set(until);
                // Elapsed or not, the next tick follows.
                let _ = tokio::time::timeout(until.since(now), self.roused.notified()).await;
                self.dozes_until.set(Time(0));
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
            || !self.untold.borrow().is_empty()
            || !self.deferred_reads.borrow().is_empty()
            || !self.cold_replies.borrow().is_empty();
        if needs_ticks { now } else { schedule.earliest().min(self.liveness.next_tick()) }
    }

    /// A tick is needed at `at`.
    pub(super) fn rouse(&self, at: Time) {
        if at < self.dozes_until.get() {
            self.dozes_until.set(Time(0));
            self.roused.notify_one();
        }
    }

    /// Requests have arrived.
    pub(super) fn note_requests(&self) {
        self.has_requests.set(true);
        self.rouse(Time(0));
    }
}
