//! The router's periodic task. It times out forwarded requests and RPCs, renews read points, and resumes transactions and handovers.
//!
//! Callers would hang without this task, so its panic halts the node. On an idle node most of its
//! cost is waking the thread, so it runs less often until new work rings the [`Alarm`].

use crate::cluster::handover::driver;
use crate::core::RouterCore;
use crate::route::read_point;
use crate::route::transaction::resolution;
use flotilla_shard::supervise;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

/// After this many sweeps without work, the sweep task switches to its idle interval.
const IDLE_SWEEPS: u32 = 10;

/// The interval between sweeps on an idle node. Overdue transactions and handovers that leaders
/// report may wait this long.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the router is dropped.
pub(crate) async fn run(core: Weak<RouterCore>, interval: Duration) {
    let halting = core.clone();
    let halt = move || {
        if let Some(core) = halting.upgrade() {
            core.lanes.halt("the router panicked");
        }
    };
    supervise(sweep_periodically(core, interval), halt).await;
}

async fn sweep_periodically(core: Weak<RouterCore>, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let Some(alarm) = core.upgrade().map(|core| Arc::clone(&core.alarm)) else { return };
    let mut idle_sweeps = 0;
    loop {
        if idle_sweeps < IDLE_SWEEPS {
            ticks.tick().await;
        } else {
            // Sweep after the alarm or the timeout, whichever comes first.
            let _ = tokio::time::timeout(IDLE_INTERVAL, alarm.bell.notified()).await;
            ticks.reset();
        }
        let Some(core) = core.upgrade().filter(|core| !core.closed.load(Ordering::Acquire)) else {
            return;
        };
        let has_rung = alarm.has_rung.swap(false, Ordering::Relaxed);
        sweep(&core);
        let is_needed = has_rung || !core.in_flight.is_none() || !core.rpc.is_idle();
        idle_sweeps = if is_needed { 0 } else { IDLE_SWEEPS.min(idle_sweeps + 1) };
    }
}

/// Does the periodic work once.
pub(crate) fn sweep(core: &Arc<RouterCore>) {
    let now = core.environment.now();
    core.budget.tend(now);
    core.forwards.sweep(now);
    core.rpc.sweep(now);
    core.forwards.fail_requests_to_deposed_leaders(now, |group| core.known_leader(group));
    resolution::sweep_transactions(core, now);
    driver::sweep_handovers(core, now);
    read_point::sweep(core, now);
}

/// Wakes the sweep task from its idle interval.
#[derive(Debug, Default)]
pub(crate) struct Alarm {
    has_rung: AtomicBool,
    bell: Notify,
}

impl Alarm {
    /// Signals that some work may depend on the next sweep. Costs one atomic load, except for the
    /// first call between two sweeps.
    pub(crate) fn ring(&self) {
        if !self.has_rung.load(Ordering::Relaxed) {
            self.has_rung.store(true, Ordering::Relaxed);
            self.bell.notify_one();
        }
    }
}
