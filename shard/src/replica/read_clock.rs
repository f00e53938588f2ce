//! The times by which a read judges whether rows have expired.
//!
//! What is absent: clocks (`log_clock`), and the rows themselves.

use crate::command::{Entry, TransactionOutcome, WriteOutcome};
use crate::times::ClockOffset;
use flotilla_storage::store::Row;

/// The times that apply to one read.
#[derive(Clone, Copy, Debug)]
pub struct ReadClock {
    /// Rows that expire at this time or earlier have expired, according to the log.
    pub revealed_ms: u64,
    /// The log's clock; `None` while it is not known. Only an entry in the log can decide whether a
    /// row that expires between the two times still exists: it may have been renewed.
    pub clock_ms: Option<u64>,
    /// 1 if a fraction of the next millisecond has also elapsed, else 0: see
    /// `LogClock`.
    pub begun_ms: u64,
    /// The log alone decides expiry for this read, whatever the clock shows.
    pub is_final: bool,
    /// The offset of the log's clock from clients' wall clocks, if it is large enough to matter:
    /// see [`shift_ms`].
    pub shift_ms: i64,
}

impl ReadClock {
    /// True if `row` has expired according to the log.
    pub fn has_expired(&self, row: &Row) -> bool {
        row.is_expired(self.revealed_ms)
    }

    /// True if the expiry time of `row` has passed, and the log does not show yet whether it was
    /// renewed.
    pub fn is_expiry_unknown(&self, row: &Row) -> bool {
        !self.is_final
            && !self.has_expired(row)
            && row.expires_at_ms.is_some()
            && self.clock_ms.is_none_or(|clock_ms| row.is_expired(clock_ms))
    }

    /// True if the last timestamp in the log is more than `late_ms` old.
    pub fn is_late(&self, late_ms: u64) -> bool {
        !self.is_final
            && self
                .clock_ms
                .is_none_or(|clock_ms| clock_ms > self.revealed_ms.saturating_add(late_ms))
    }

    /// Converts the times of `entry` for clients: to their wall clocks, with the remaining time to
    /// live.
    pub fn convert_times(&self, entry: &mut Entry) {
        let clock_ms = self.clock_ms.map(|clock_ms| clock_ms.saturating_add(self.begun_ms));
        entry.convert_times(clock_ms, self.shift_ms);
    }

    /// Converts all times in the outcome of a write for clients.
    pub(crate) fn convert_outcome(&self, outcome: &mut WriteOutcome) {
        outcome.for_each_entry(&mut |entry| self.convert_times(entry));
        if let WriteOutcome::Transaction(TransactionOutcome::Locked(locked)) = outcome {
            locked.now_ms = locked.now_ms.saturating_add_signed(-self.shift_ms);
        }
    }
}

/// The offset to add to times from clients, and to subtract from times for clients, when the log's
/// clock is `ahead_ms` ahead of the wall clocks.
pub fn shift_ms(ahead_ms: i64) -> i64 {
    ClockOffset::measured(ahead_ms).0
}
