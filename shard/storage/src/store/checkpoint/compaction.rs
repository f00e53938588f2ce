//! When the checkpoint thread compacts the file: after a time without requests.
//!
//! A request ends the attempt, whose work is lost. So each such attempt doubles the time, and a store that is
//! written all the time stops trying: its new rows use the space.
//!
//! What is absent: the copy (`maintenance::compact`), and clocks: the caller waits.

use std::time::Duration;

use crate::store::file::RedbFile;
use crate::store::maintenance::compact::Compacted;
use crate::store::maintenance::oversized::FileSize;

/// Time without requests before an attempt. The longest is more than the usual age of a checkpoint.
const QUIET_MIN: Duration = Duration::from_secs(2);
const QUIET_MAX: Duration = Duration::from_secs(256);

/// Interval of looking whether the readers of a replaced file have ended.
const READERS_PAUSE: Duration = Duration::from_millis(250);

/// What earlier attempts mean for the next.
pub(super) struct Compactions {
    quiet: Duration,
    /// The size that the last attempt left oversized, although it was not postponed: another would do the same.
    settled: Option<FileSize>,
}

impl Compactions {
    pub(super) fn new() -> Compactions {
        Compactions { quiet: QUIET_MIN, settled: None }
    }

    /// The time without requests after which [`Compactions::attempt`] is due; `None` if there is nothing to do.
    pub(super) fn pause(&self, redb: &RedbFile) -> Option<Duration> {
        match redb.close_replaced() {
            true => Some(READERS_PAUSE),
            false => self.due(redb).map(|_| self.quiet),
        }
    }

    fn due(&self, redb: &RedbFile) -> Option<FileSize> {
        redb.oversized()
            .filter(|size| self.settled.is_none_or(|settled| size.wastes_more_than(settled)))
    }

    /// Compacts the file while that `is_wanted`. `None` if it may not begin now.
    pub(super) fn attempt(
        &mut self,
        redb: &RedbFile,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<Compacted> {
        if redb.close_replaced() {
            return None;
        }
        let FileSize { taken_bytes, live_bytes } =
            self.due(redb).filter(|size| redb.may_compact(*size))?;
        let compacted = redb.compact(is_wanted);
        match compacted {
            Compacted::Postponed => self.quiet = (self.quiet * 2).min(QUIET_MAX),
            _ => (self.quiet, self.settled) = (QUIET_MIN, redb.oversized()),
        }
        if matches!(compacted, Compacted::Done) {
            tracing::info!(
                taken_bytes,
                live_bytes,
                "the store's file was much larger than its content and was compacted"
            );
        }
        Some(compacted)
    }
}
