//! What both feeds share: starting their watch of all keys, and pacing it under load.

use super::hub::{FeedKind, Hub};
use flotilla_router::Router;
use flotilla_router::route::watch::{WatchError, Watcher};
use flotilla_shard::{Happened, KeyRange, Seen, WatchKind};
use futures_util::FutureExt;
use std::future::poll_fn;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until, timeout_at};

/// A shard that does not answer within this time counts as unreachable.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failure.
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How often client caches are invalidated while a feed is incomplete, and the longest time that
/// an idle feed sleeps.
pub const TICK: Duration = Duration::from_secs(1);

/// A feed keeps running this long after its last use, so that clients that reconnect cause no new
/// start.
pub const LINGER: Duration = Duration::from_secs(60);

/// Maximum number of changes, keys or rows that one step of a feed handles.
pub const TURN_KEYS: usize = 2048;

/// After a quiet time a feed may skip this much of its pauses, so that only steady load delays it.
const BURST: Duration = Duration::from_secs(1);

/// Whenever `feed` is needed, starts its watch and runs `follow`, which returns when it has missed
/// changes or is no longer needed.
pub async fn while_needed<F: Future<Output = ()>>(
    router: &Router,
    hub: &Hub,
    feed: FeedKind,
    follow: impl Fn(PacedWatch) -> F,
) {
    let kind = match feed {
        FeedKind::Expiries => WatchKind::Expiries,
        FeedKind::Keys => WatchKind::Keys,
    };
    loop {
        hub.needed(feed).await;
        let following = async {
            while hub.needs(feed) {
                match router.watch_for(kind, KeyRange::whole(), TIMEOUT).await {
                    Ok(watcher) => follow(PacedWatch::new(watcher)).await,
                    Err(error) => {
                        tracing::debug!(%error, "cannot watch the keys for Redis clients")
                    }
                }
                hub.set_complete(feed, false);
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = following => {}
            () = empty_caches_while_incomplete(hub, feed) => {}
        }
    }
}

async fn empty_caches_while_incomplete(hub: &Hub, feed: FeedKind) {
    loop {
        sleep(TICK).await;
        if !hub.is_complete(feed) {
            hub.tracked.invalidate_all();
        }
    }
}

/// A watch that lets changes gather. Asking a busy shard at once would cost a request for each of
/// its log entries.
pub struct PacedWatch {
    watcher: Watcher,
    /// True if the last step has found changes, and left none.
    has_caught_up: bool,
    /// When the pauses so far would have ended, if none had been skipped.
    paused_until: Instant,
}

impl PacedWatch {
    fn new(watcher: Watcher) -> PacedWatch {
        PacedWatch { watcher, has_caught_up: false, paused_until: Instant::now() }
    }

    /// The position behind the changes that were taken.
    pub fn seen(&self) -> Seen {
        self.watcher.seen()
    }

    /// Passes the available changes to `handle`, waiting for the first one until `until`.
    pub async fn take(
        &mut self,
        until: Instant,
        mut handle: impl FnMut(Happened),
    ) -> Result<(), WatchError> {
        self.has_caught_up = false;
        let first = poll_fn(|context| self.watcher.poll_next(context));
        let Ok(first) = timeout_at(until.into(), first).await else { return Ok(()) };
        handle(first?.what);
        for _ in 1..TURN_KEYS {
            let Some(next) = poll_fn(|context| self.watcher.poll_next(context)).now_or_never()
            else {
                self.has_caught_up = !self.watcher.take_backlog();
                break;
            };
            handle(next?.what);
        }
        Ok(())
    }

    /// Keeps steps that catch up `pace` apart on average, but waits no longer than `until`.
    pub async fn pause(&mut self, pace: Duration, until: Instant) {
        let now = Instant::now();
        if self.has_caught_up {
            self.paused_until = self.paused_until.clamp(now, now + BURST) + pace;
            let end = until.min(now + (self.paused_until - now).saturating_sub(BURST));
            if now < end {
                return sleep_until(end.into()).await;
            }
        }
        tokio::task::yield_now().await;
    }
}
