//! The feed of changed keys, which invalidates the caches of clients while any of them tracks keys.
//!
//! Invariant: whenever a change may be missed, or is late by seconds, the caches are invalidated
//! entirely.

use super::hub::{FeedKind, Hub};
use super::watch::{LINGER, PacedWatch, RETRY_PAUSE, TICK, while_needed};
use flotilla_router::Router;
use flotilla_router::route::watch::WatchError;
use flotilla_shard::Happened;
use std::time::{Duration, Instant};

/// Under load the feed reads changes at this interval, as long as they concern no client.
const PACE: Duration = Duration::from_millis(10);

/// Runs the feed whenever it is needed.
pub async fn run(router: &Router, hub: &Hub) {
    while_needed(router, hub, FeedKind::Keys, |changes| follow(hub, changes)).await;
}

/// Returns when the feed is no longer needed, or has missed changes.
async fn follow(hub: &Hub, mut changes: PacedWatch) {
    hub.set_complete(FeedKind::Keys, true);
    let mut needed_at = Instant::now();
    while needed_at.elapsed() < LINGER {
        let (now, mut was_tracked) = (Instant::now(), false);
        let invalidate = |change| match change {
            Happened::Put(key, _) | Happened::Deleted(key) => {
                was_tracked |= hub.tracked.invalidate(&[key]);
            }
            Happened::Cleared(_) => hub.tracked.invalidate_all(),
        };
        let taken = changes.take(now + TICK, invalidate).await;
        match taken {
            Ok(()) if was_tracked => tokio::task::yield_now().await,
            Ok(()) => changes.pause(PACE, now + TICK).await,
            // No change is lost, but changes may be delayed indefinitely.
            Err(WatchError::Route(_)) => {
                hub.tracked.invalidate_all();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(WatchError::Behind) => {
                return tracing::info!(
                    "changes of keys were missed: caches of Redis clients are emptied"
                );
            }
        }
        if hub.needs(FeedKind::Keys) {
            needed_at = now;
        }
    }
}
