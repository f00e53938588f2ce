//! The state that a node's connections share with its feed of key changes.

use super::setting::Setting;
use crate::tracking::table::Table;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a request that starts the feed waits for it. With many keys, the start takes longer
/// than this.
const START_WAIT: Duration = Duration::from_secs(2);

/// The state that a node's connections share with its feed of key changes.
#[derive(Debug, Default)]
pub struct Hub {
    pub setting: Setting,
    /// The keys that clients of this node have cached.
    pub tracked: Arc<Table>,
    /// True while the feed notices every change and expiry.
    is_complete: watch::Sender<bool>,
}

impl Hub {
    /// True if the feed has to run.
    pub(super) fn needs_feed(&self) -> bool {
        self.setting.classes().wants(b'x') || self.tracked.has_clients()
    }

    /// Waits until the feed has to run.
    pub(super) async fn feed_needed(&self) {
        let mut setting = self.setting.subscribe();
        while !self.needs_feed() {
            tokio::select! {
                _ = setting.changed() => {}
                () = self.tracked.joined() => {}
            }
        }
    }

    /// If the feed is needed, waits until it notices every change and expiry, but at most for
    /// [`START_WAIT`].
    pub async fn feed_started(&self) {
        if self.needs_feed() {
            let mut is_complete = self.is_complete.subscribe();
            let _ = tokio::time::timeout(START_WAIT, is_complete.wait_for(|it| *it)).await;
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        *self.is_complete.borrow()
    }

    /// Records whether the feed is complete. Client caches are invalidated at both ends of a period
    /// in which changes may be missed.
    pub(super) fn set_complete(&self, is_complete: bool) {
        if is_complete != self.is_complete() {
            self.tracked.invalidate_all();
            self.is_complete.send_replace(is_complete);
        }
    }
}
