//! The moments that backups have asked for.

use crate::request::PinnedShard;
use bytes::Bytes;
use flotilla_raft::{Index, Term, Time};
use flotilla_storage::KeyRange;
use flotilla_storage::store::PinnedRows;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the room for kept rows is checked.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The moments that backups have asked for, by their numbers.
#[derive(Default)]
pub struct Cuts {
    pub drain: Option<Drain>,
    pub hold: Option<Hold>,
    pub pins: BTreeMap<u64, Pin>,
    pub checked_at: Time,
}

/// New locks are refused for this moment.
pub struct Drain {
    pub cut: u64,
    pub until: Time,
    /// See [`CutStep::Drain`](crate::CutStep::Drain).
    pub lost: Vec<KeyRange>,
}

/// Writes are held back for this moment.
pub struct Hold {
    pub cut: u64,
    /// The leadership in which it began.
    pub term: Term,
    /// Everything that was proposed before it.
    pub index: Index,
    pub until: Time,
}

pub struct Pin {
    pub rows: Arc<PinnedRows>,
    pub record: Bytes,
    pub pinned: PinnedShard,
    pub asked_at: Time,
}

impl Cuts {
    /// When the replica needs a tick for this; never if nothing is kept.
    pub fn next_tick(&self) -> Option<Time> {
        let held = self.hold.as_ref().map(|hold| hold.until);
        let kept = (!self.pins.is_empty()).then(|| self.checked_at + CHECK_INTERVAL);
        held.into_iter().chain(kept).min()
    }
}
