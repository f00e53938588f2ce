//! The feed of expiry times, while `expired` events are wanted or clients track keys.
//!
//! One task alternates between reading changes, checking keys whose timers are due, and scanning
//! for the expiry times of keys that were written earlier. A change may be older than a row that
//! was scanned or checked, but then the later changes follow. A write that removes an expiry is not
//! reported: the key keeps its timer, and the check finds that it is still there.
//!
//! Invariant: whenever an expiry may be missed, or is late by seconds, the clients'
//! caches are invalidated entirely.

use super::expiry::{KeyStatus, statuses};
use super::hub::{FeedKind, Hub};
use super::timers::Timers;
use super::watch::{LINGER, PacedWatch, RETRY_PAUSE, TICK, TIMEOUT, TURN_KEYS, while_needed};
use crate::pubsub::Subscriptions;
use flotilla_router::route::watch::WatchError;
use flotilla_router::{PageOptions, Router};
use flotilla_shard::{Entry, Happened, KeyRange};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Under load the feed reads changes at this interval.
const PACE: Duration = Duration::from_millis(25);

/// The pause between checks of keys whose expiry timers are due. Each check may cost the keys'
/// shards a Raft log entry.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// So many of the largest values are read within the timeout.
const CHECK_KEYS_MIN: usize = 32;

/// A scan for expiry times begins at least this long before the horizon of the timers.
const SCAN_LEAD: Duration = Duration::from_secs(10);

/// Times to live are capped at this value, so that adding them to a clock cannot overflow.
const LEFT_MS_MAX: u64 = 10 * 365 * 86_400_000;

const TIMERS_BYTES_MAX: usize = 64 << 20;

/// Runs the feed whenever it is needed.
pub async fn run(router: &Router, hub: &Hub, subscriptions: &Subscriptions) {
    let follow = |changes| Feed::new(router, hub, subscriptions, changes).follow();
    while_needed(router, hub, FeedKind::Expiries, follow).await;
}

struct Feed<'a> {
    router: &'a Router,
    hub: &'a Hub,
    subscriptions: &'a Subscriptions,
    changes: PacedWatch,
    timers: Timers,
    /// The earliest time for the next check of due keys.
    check_at: Instant,
    /// A check reads the values too, so it takes fewer keys after a timeout.
    check_keys: usize,
    /// The range that the current scan has not reached yet, and when the scan began.
    scan: Option<(KeyRange, Instant)>,
    /// The earliest time for the next scan.
    scan_at: Instant,
    scan_lead: Duration,
}

impl<'a> Feed<'a> {
    fn new(
        router: &'a Router,
        hub: &'a Hub,
        subscriptions: &'a Subscriptions,
        changes: PacedWatch,
    ) -> Feed<'a> {
        let now = Instant::now();
        let timers = Timers::new(now, TIMERS_BYTES_MAX);
        let (check_at, scan, scan_at, scan_lead) = (now, None, now, SCAN_LEAD);
        Feed {
            router,
            hub,
            subscriptions,
            changes,
            timers,
            check_at,
            check_keys: TURN_KEYS,
            scan,
            scan_at,
            scan_lead,
        }
    }

    /// Returns when the feed is no longer needed, or has missed changes.
    async fn follow(mut self) {
        let mut needed_at = Instant::now();
        while needed_at.elapsed() < LINGER {
            self.scan_page().await;
            self.check_due().await;
            let now = Instant::now();
            let is_late = self.timers.next_due().is_some_and(|due| due + TIMEOUT < now);
            self.hub.set_complete(
                FeedKind::Expiries,
                !is_late && self.timers.horizon().is_none_or(|end| now < end),
            );
            match self.take_changes(self.idle_until(now)).await {
                Ok(()) => {
                    let until = self.idle_until(now);
                    self.changes.pause(PACE, until).await;
                }
                Err(WatchError::Route(_)) => self.note_failure().await,
                Err(WatchError::Behind) => {
                    return tracing::info!(
                        "changes of keys were missed: caches of Redis clients are emptied, and `expired` events may be lost"
                    );
                }
            }
            if self.hub.needs(FeedKind::Expiries) {
                needed_at = now;
            }
        }
    }

    fn idle_until(&self, now: Instant) -> Instant {
        let check_at = self.timers.next_due().map(|due| due.max(self.check_at));
        let scan_at = self.scan.as_ref().map(|_| now);
        check_at.into_iter().chain(scan_at).fold(now + TICK, Instant::min)
    }

    /// Invalidates all client caches and pauses, after a shard failed to answer. No change is lost,
    /// but changes may be delayed indefinitely.
    async fn note_failure(&mut self) {
        self.hub.tracked.invalidate_all();
        sleep(RETRY_PAUSE).await;
    }

    /// Sets the timers for the available changes, waiting for the first one until `until`.
    async fn take_changes(&mut self, until: Instant) -> Result<(), WatchError> {
        let (timers, mut now) = (&mut self.timers, None);
        let set_timer = |change| match change {
            Happened::Put(key, entry) => {
                timers.set(&key, due(&entry, *now.get_or_insert_with(Instant::now)));
            }
            Happened::Deleted(key) => timers.set(&key, None),
            Happened::Cleared(range) => timers.clear(&range),
        };
        self.changes.take(until, set_timer).await
    }

    /// Checks keys whose timers are due.
    async fn check_due(&mut self) {
        let now = Instant::now();
        if now < self.check_at || self.timers.next_due().is_none_or(|due| now < due) {
            return;
        }
        let keys = self.timers.take_due(now, self.check_keys);
        self.check_at = if keys.len() < self.check_keys { now + CHECK_PAUSE } else { now };
        let seen = self.changes.seen();
        let statuses = statuses(self.router, keys, &seen, now + TIMEOUT).await;
        let keys = match now.elapsed() {
            took if took >= TIMEOUT => self.check_keys / 4,
            took if took < TIMEOUT / 4 => self.check_keys * 2,
            _ => self.check_keys,
        };
        self.check_keys = keys.clamp(CHECK_KEYS_MIN, TURN_KEYS);
        let (now, mut gone) = (Instant::now(), Vec::new());
        let classes = self.hub.setting.classes();
        for (key, status) in statuses {
            match status {
                KeyStatus::Present(entry) => {
                    self.timers.set(&key, due(&entry, now));
                    continue;
                }
                // Deliver locally only: each node detects the expiry for its own subscribers.
                KeyStatus::Expired => classes.messages(b'x', "expired", &key).for_each(|message| {
                    self.subscriptions.deliver(&message);
                }),
                KeyStatus::Changed => {}
                KeyStatus::Absent => self.timers.set(&key, Some(now + RETRY_PAUSE)),
                KeyStatus::Unknown => self.timers.set(&key, Some(now + TICK)),
            }
            gone.push(key);
        }
        self.hub.tracked.invalidate(&gone);
    }

    /// Scans one page of keys and sets their timers, if a scan is in progress or due.
    async fn scan_page(&mut self) {
        let now = Instant::now();
        let is_due = self.timers.horizon().is_some_and(|end| end <= now + self.scan_lead);
        if self.scan.is_none() && is_due && self.scan_at <= now {
            self.timers.begin_scan();
            self.scan = Some((KeyRange::whole(), now));
        }
        let Some((range, begun)) = self.scan.clone() else { return };
        let rows_max = TURN_KEYS as u32;
        let options = PageOptions { rows_max, bytes_max: 1 << 20, reverse: false, keys_only: true };
        let Ok(page) = self.router.page(range, options, now + TIMEOUT).await else {
            return self.note_failure().await;
        };
        let now = Instant::now();
        page.rows.iter().for_each(|(key, entry)| self.timers.set(key, due(entry, now)));
        self.scan = page.rest.map(|rest| (rest, begun));
        if self.scan.is_none() {
            // Keys may have expired before the scan reached them.
            if self.timers.horizon().is_some_and(|end| end <= now) {
                self.hub.set_complete(FeedKind::Expiries, false);
            }
            self.timers.end_scan();
            let took = now - begun;
            (self.scan_at, self.scan_lead) = (now + took.max(TICK), SCAN_LEAD.max(2 * took));
        }
    }
}

/// The time by which a row that was received `now` will have expired; `None` if it has no expiry.
fn due(entry: &Entry, now: Instant) -> Option<Instant> {
    let left_ms = entry.expires_at_ms.map(|_| entry.left_ms.unwrap_or(0))?;
    Some(now + Duration::from_millis(left_ms.min(LEFT_MS_MAX) + 1))
}
