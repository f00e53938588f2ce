//! Schedules the compaction of the store's file: the checkpoint thread runs it in steps, whenever
//! it has no other work.
//!
//! A request to the thread waits for one step at most, and the copying continues afterwards. Each
//! abandoned copy doubles the delay before the next attempt.
//!
//! What is absent: the copying itself (`maintenance::compact`), and clocks: the caller does the
//! waiting.

use std::time::{Duration, Instant};

use crate::store::catalog::RedbFile;
use crate::store::catalog::compact::Compacted;
use crate::store::catalog::oversized::FileSize;

/// Minimum time for which the file must stay oversized before a compaction begins.
const DELAY_MIN: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(1024);

/// Time for which the file must stay oversized after a compaction before the next one begins, so
/// that a file whose live size swings with each checkpoint is not copied each time.
const DELAY_AFTER_COPY: Duration = Duration::from_secs(64);

/// Interval of polling whether the readers or imports that hold up a compaction have ended.
const READERS_PAUSE: Duration = Duration::from_millis(250);

/// Backoff state of the file's compaction.
pub(super) struct Compactions {
    /// When the pause ends. Other work does not postpone this deadline.
    pub(super) due_at: Option<Instant>,
    /// The pause has ended, and no request is waiting.
    pub(super) is_due: bool,
    delay: Duration,
    /// The file's size after the last attempt, if that attempt ran to its end and still left the
    /// file oversized. Another attempt is pointless until the file wastes clearly more.
    settled: Option<FileSize>,
}

impl Compactions {
    pub(super) fn new() -> Compactions {
        Compactions { due_at: None, is_due: false, delay: DELAY_MIN, settled: None }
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

    /// Closes a replaced file that has no readers left, and discards a copy that should not
    /// continue, to free their space. Returns true if no new copy may begin now.
    pub(super) fn release(&mut self, redb: &RedbFile) -> bool {
        self.settled.take_if(|_| redb.oversized().is_none());
        let Some(reason) = redb.compaction_obstacle() else { return redb.close_replaced() };
        tracing::info!(reason, "compacting the store's file was given up for now");
        redb.discard_copy();
        self.delay = (self.delay * 2).min(DELAY_MAX);
        true
    }

    /// Runs the first or the next step of a compaction. Returns `None` if no step may run now.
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

/// True if compaction must pause: an import has rows in the file that no record refers to yet,
/// pinned rows would keep the old file on the disk, or the store is shutting down.
fn must_wait(redb: &RedbFile, has_imports: bool) -> bool {
    has_imports || redb.is_pinned() || redb.is_stopping()
}
