//! The shard's clock, and the search for expired rows.

use crate::replica::expiry::log_clock::LogClock;
use flotilla_raft::{Index, Time};
use flotilla_storage::KeyRange;

/// The clock and the search of a replica.
#[derive(Default)]
pub struct Expiring {
    pub clock: LogClock,
    /// Since when this leader has been waiting for the clock.
    pub waiting_since: Option<Time>,
    /// When the offset from the wall clocks was last checked.
    pub looked_at: Time,
    /// The offset that this leader has proposed last.
    pub ahead_ms: Option<i64>,
    /// A search is in progress.
    pub is_searching: bool,
    /// The keys that the next search starts with; `None`: the whole shard.
    pub rest: Option<KeyRange>,
    pub found: usize,
    /// The log index of the last proposed removal.
    pub removed_at: Index,
    /// The end of the pause after a search; `None`: there is no pause.
    pub search_at: Option<Time>,
}

impl Expiring {
    /// Resets the state of a leadership that has changed.
    pub fn restart(&mut self) {
        self.waiting_since = None;
        self.ahead_ms = None;
        self.rest = None;
        self.search_at = None;
        self.removed_at = Index(0);
    }

    /// True if the shard's clock is known.
    pub fn knows_time(&self) -> bool {
        self.clock.is_set()
    }
}
