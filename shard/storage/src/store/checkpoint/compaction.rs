//! When the checkpoint thread compacts the file: in steps, whenever it has no other work.
//!
//! A request waits for one step at most, and the copy goes on afterwards. Each copy that has to be given up doubles
//! the pause before the next.
//!
//! What is absent: the copy (`maintenance::compact`), and clocks: the caller waits.

use std::time::Duration;

use crate::store::file::RedbFile;
use crate::store::maintenance::compact::Compacted;
use crate::store::maintenance::oversized::FileSize;

/// Time for which the file must stay oversized before the first step.
const DELAY_MIN: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(1024);

/// The same after a compaction, so that a file whose content swings with each checkpoint is not copied each time.
const DELAY_AFTER_COPY: Duration = Duration::from_secs(64);

/// Interval of looking whether readers or imports have ended.
const READERS_PAUSE: Duration = Duration::from_millis(250);

/// What earlier attempts mean for the next.
pub(super) struct Compactions {
    delay: Duration,
    /// The size that the last attempt left oversized, although it was not given up: another would do the same.
    settled: Option<FileSize>,
}

impl Compactions {
    pub(super) fn new() -> Compactions {
        Compactions { delay: DELAY_MIN, settled: None }
    }

    /// The time after which [`Compactions::step`] is due; `None` if there is nothing to do.
    pub(super) fn pause(&self, redb: &RedbFile, has_imports: bool) -> Option<Duration> {
        if redb.is_compacting() {
            return Some(if must_wait(redb, has_imports) { READERS_PAUSE } else { Duration::ZERO });
        }
        match redb.close_replaced() {
            true => Some(READERS_PAUSE),
            false => self.due(redb).map(|_| self.delay),
        }
    }

    fn due(&self, redb: &RedbFile) -> Option<FileSize> {
        redb.oversized()
            .filter(|size| self.settled.is_none_or(|settled| size.wastes_more_than(settled)))
    }

    /// Returns the space of a replaced file without readers, and of a copy that should not go on. True if no new
    /// copy may begin now.
    pub(super) fn release(&mut self, redb: &RedbFile) -> bool {
        self.settled.take_if(|_| redb.oversized().is_none());
        let Some(reason) = redb.compaction_obstacle() else { return redb.close_replaced() };
        tracing::info!(reason, "compacting the store's file was given up for now");
        redb.discard_copy();
        self.delay = (self.delay * 2).min(DELAY_MAX);
        true
    }

    /// Makes the first or the next step of a compaction. `None` if there may be none now.
    pub(super) fn step(&mut self, redb: &RedbFile, has_imports: bool) -> Option<Compacted> {
        if self.release(redb) || must_wait(redb, has_imports) {
            return None;
        }
        if !redb.is_compacting() {
            let FileSize { taken_bytes, live_bytes } =
                self.due(redb).filter(|size| redb.has_space_for(size.live_bytes))?;
            tracing::info!(
                taken_bytes,
                live_bytes,
                "the store's file is much larger than its content and is being compacted"
            );
        }
        let compacted = redb.compact();
        match compacted {
            Compacted::Partly => {}
            Compacted::Postponed => self.delay = (self.delay * 2).min(DELAY_MAX),
            _ => (self.delay, self.settled) = (DELAY_AFTER_COPY, redb.oversized()),
        }
        if matches!(compacted, Compacted::Done) {
            tracing::info!(file_bytes = redb.file_bytes(), "the store's file was compacted");
        }
        Some(compacted)
    }
}

/// An import has rows in the file that no record refers to yet, and pinned rows would keep the old file on the disk.
fn must_wait(redb: &RedbFile, has_imports: bool) -> bool {
    has_imports || redb.is_pinned() || redb.is_stopping()
}
