//! How far a leader is in its search for dead pages.

use flotilla_raft::{Index, Time};

/// See the module's documentation.
#[derive(Default)]
pub struct Sweeping {
    pub is_searching: bool,
    /// The round that is under way.
    pub round: Option<Round>,
    /// The shard's version and time when the last round began: nothing dies while both stay the same.
    pub searched: Option<(u64, u64)>,
    /// The log index of the last proposed removal.
    pub removed_at: Index,
    /// The end of the pause after a round.
    pub search_at: Option<Time>,
}

/// One pass through all collections that have pages.
#[derive(Clone, Copy, Default)]
pub struct Round {
    /// The number of the next one.
    pub next: u128,
    /// The shard's version and time when it began.
    pub begun: (u64, u64),
    pub has_met_pages: bool,
    pub has_met_dead: bool,
    /// It has met keys of an earlier release that can be renamed.
    pub has_met_keys: bool,
}

impl Sweeping {
    /// Resets the state of a leadership that has changed. A search that is under way finds no round, and is dropped.
    pub fn restart(&mut self) {
        *self = Sweeping { is_searching: self.is_searching, ..Sweeping::default() };
    }
}
