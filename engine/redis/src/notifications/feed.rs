//! The feed of a node: a watch of all keys, while `expired` events are wanted or clients track keys.
//!
//! One task alternates between reading changes, checking keys whose timers are due, and scanning
//! for the expiry times of keys that were written earlier. A change may be older than a row that
//! was scanned or checked, but then the later changes follow.
//!
//! Invariant: whenever a change or an expiry may be missed, or is late by seconds, the clients'
//! caches are invalidated entirely.

use super::expiry::{KeyStatus, statuses};
use super::hub::Hub;
use super::timers::Timers;
use crate::pubsub::Subscriptions;
use flotilla_router::route::watch::{WatchError, Watcher};
use flotilla_router::{PageOptions, Router};
use flotilla_shard::{Entry, Happened, KeyRange};
use futures_util::FutureExt;
use std::future::poll_fn;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout_at};

/// A shard that does not answer within this time counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How often client caches are invalidated while the feed is incomplete, and the longest time that
/// an idle feed sleeps.
const TICK: Duration = Duration::from_secs(1);

/// The feed keeps running this long after its last use, so that clients that reconnect cause no new
/// scan.
const LINGER: Duration = Duration::from_secs(60);

/// The pause between checks of keys whose expiry timers are due. Each check may cost the keys'
/// shards a Raft log entry.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// A scan for expiry times begins at least this long before the horizon of the timers.
const SCAN_LEAD: Duration = Duration::from_secs(10);

/// Times to live are capped at this value, so that adding them to a clock cannot overflow.
const LEFT_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// Maximum number of changes, keys or rows that one step of the feed handles.
const TURN_KEYS: usize = 2048;

const TIMERS_BYTES_MAX: usize = 64 << 20;

/// Runs the feed whenever it is needed.
pub async fn run(router: &Router, hub: &Hub, subscriptions: &Subscriptions) {
    loop {
        hub.feed_needed().await;
        let following = async {
            while hub.needs_feed() {
                match router.watch_range(KeyRange::whole(), TIMEOUT).await {
                    Ok(watcher) => Feed::new(router, hub, subscriptions, watcher).follow().await,
                    Err(error) => {
                        tracing::debug!(%error, "cannot watch the keys for Redis clients")
                    }
                }
                hub.set_complete(false);
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = following => {}
            () = empty_caches_while_incomplete(hub) => {}
        }
    }
}

async fn empty_caches_while_incomplete(hub: &Hub) {
    loop {
        sleep(TICK).await;
        if !hub.is_complete() {
            hub.tracked.invalidate_all();
        }
    }
}

struct Feed<'a> {
    router: &'a Router,
    hub: &'a Hub,
    subscriptions: &'a Subscriptions,
    watcher: Watcher,
    timers: Timers,
    /// The earliest time for the next check of due keys.
    check_at: Instant,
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
        watcher: Watcher,
    ) -> Feed<'a> {
        let now = Instant::now();
        let timers = Timers::new(now, TIMERS_BYTES_MAX);
        let (check_at, scan, scan_at, scan_lead) = (now, None, now, SCAN_LEAD);
        Feed { router, hub, subscriptions, watcher, timers, check_at, scan, scan_at, scan_lead }
    }

    /// Returns when the feed is no longer needed, or has missed changes.
    async fn follow(mut self) {
        let mut needed_at = Instant::now();
        while needed_at.elapsed() < LINGER {
            self.scan_page().await;
            self.check_due().await;
            let now = Instant::now();
            let is_late = self.timers.next_due().is_some_and(|due| due + TIMEOUT < now);
            self.hub.set_complete(!is_late && self.timers.horizon().is_none_or(|end| now < end));
            match self.take_changes(self.idle_until(now)).await {
                Ok(()) => tokio::task::yield_now().await,
                Err(WatchError::Route(_)) => self.note_failure().await,
                Err(WatchError::Behind) => {
                    return tracing::info!(
                        "changes of keys were missed: caches of Redis clients are emptied, and `expired` events may be lost"
                    );
                }
            }
            if self.hub.needs_feed() {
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

    /// Handles the available changes, waiting for the first one until `until`.
    async fn take_changes(&mut self, until: Instant) -> Result<(), WatchError> {
        let first = poll_fn(|context| self.watcher.poll_next(context));
        let mut next = timeout_at(until.into(), first).await.ok();
        let (now, mut keys) = (Instant::now(), Vec::new());
        while let Some(Ok(change)) = next.take_if(|next| next.is_ok()) {
            match change.what {
                Happened::Put(key, entry) => {
                    self.timers.set(&key, due(&entry, now));
                    keys.push(key);
                }
                Happened::Deleted(key) => {
                    self.timers.set(&key, None);
                    keys.push(key);
                }
                Happened::Cleared(range) => {
                    self.timers.clear(&range);
                    self.hub.tracked.invalidate_all();
                }
            }
            if keys.len() < TURN_KEYS {
                next = poll_fn(|context| self.watcher.poll_next(context)).now_or_never();
            }
        }
        self.hub.tracked.invalidate(&keys);
        next.transpose().map(drop)
    }

    /// Checks keys whose timers are due.
    async fn check_due(&mut self) {
        let now = Instant::now();
        if now < self.check_at || self.timers.next_due().is_none_or(|due| now < due) {
            return;
        }
        let keys = self.timers.take_due(now, TURN_KEYS);
        self.check_at = if keys.len() < TURN_KEYS { now + CHECK_PAUSE } else { now };
        let seen = self.watcher.seen();
        let statuses = statuses(self.router, keys, &seen, now + TIMEOUT).await;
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
                self.hub.set_complete(false);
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
