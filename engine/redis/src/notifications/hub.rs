//! The state that a node's connections share with its feeds.

use super::setting::Setting;
use crate::tracking::table::Table;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a request that starts a feed waits for it. With many keys, the start takes longer
/// than this.
const START_WAIT: Duration = Duration::from_secs(2);

/// The state that a node's connections share with its feeds.
#[derive(Debug, Default)]
pub struct Hub {
    pub setting: Setting,
    /// The keys that clients of this node have cached.
    pub tracked: Arc<Table>,
    /// For each feed, true while it misses nothing.
    is_complete: [watch::Sender<bool>; 2],
}

/// The feeds of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedKind {
    Expiries,
    Keys,
}

impl Hub {
    /// True if `feed` has to run.
    pub(super) fn needs(&self, feed: FeedKind) -> bool {
        self.tracked.has_clients()
            || feed == FeedKind::Expiries && self.setting.classes().wants(b'x')
    }

    /// Waits until `feed` has to run.
    pub(super) async fn needed(&self, feed: FeedKind) {
        let (mut setting, mut joins) = (self.setting.subscribe(), self.tracked.joins());
        while !self.needs(feed) {
            tokio::select! {
                _ = setting.changed() => {}
                _ = joins.changed() => {}
            }
        }
    }

    /// Waits until the feeds that are needed miss nothing, but at most for [`START_WAIT`].
    pub async fn feeds_started(&self) {
        let deadline = tokio::time::Instant::now() + START_WAIT;
        for feed in [FeedKind::Expiries, FeedKind::Keys] {
            if self.needs(feed) {
                let mut is_complete = self.is_complete[feed as usize].subscribe();
                let _ = tokio::time::timeout_at(deadline, is_complete.wait_for(|it| *it)).await;
            }
        }
    }

    pub(super) fn is_complete(&self, feed: FeedKind) -> bool {
        *self.is_complete[feed as usize].borrow()
    }

    /// Records whether `feed` is complete. Client caches are invalidated at both ends of a period
    /// in which changes may be missed.
    pub(super) fn set_complete(&self, feed: FeedKind, is_complete: bool) {
        if is_complete != self.is_complete(feed) {
            self.tracked.invalidate_all();
            self.is_complete[feed as usize].send_replace(is_complete);
        }
    }
}
