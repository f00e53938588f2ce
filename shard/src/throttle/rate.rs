//! Computes the permitted write rate. It has no clock: the caller passes the elapsed time.

use std::time::Duration;

/// The lowest store throughput that is assumed, in bytes per second. If the store writes nothing at
/// all, the shrinking free memory stops writes instead.
const RATE_MIN: f64 = (8 << 20) as f64;

/// The store throughput per second that is assumed before the first measurement, which soon
/// outweighs it.
const FIRST_SECOND_BYTES: f64 = (64 << 20) as f64;

/// The half-life of throughput measurements, counted in the time that checkpoints are busy.
const HALF_LIFE_SECONDS: f64 = 5.0;

/// The remaining memory is spread over this time as a minimum write rate, whatever the store does,
/// so that shards that write little can continue.
const RESERVE_SECONDS: u64 = 10;

/// The fill level of a node's memtables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemtableFill {
    /// Writes are not throttled up to this size.
    pub(crate) limit_bytes: u64,
    /// Bytes of all memtables that still take memory.
    pub(crate) held_bytes: u64,
    /// The checkpoint pressure, which can exceed `held_bytes`: overwritten rows take no more
    /// memory, but the log grows.
    pub(crate) pressure_bytes: u64,
    /// Bytes that the running store commit has written.
    pub(crate) commit_written_bytes: u64,
    /// Bytes that the running store commit still has to write; 0 if there is none.
    pub(crate) commit_left_bytes: u64,
}

/// Measures checkpoints, and derives the rate of writes.
#[derive(Debug)]
pub(crate) struct Throttle {
    written_total: u64,
    /// Bytes that checkpoints have written lately, and the seconds that they took.
    written: f64,
    busy_seconds: f64,
}

impl Throttle {
    pub(crate) fn new() -> Throttle {
        Throttle { written_total: 0, written: FIRST_SECOND_BYTES, busy_seconds: 1.0 }
    }

    /// Records that checkpoints have written `total` bytes so far, and whether they were busy
    /// during the `elapsed` time.
    pub(crate) fn measure(&mut self, elapsed: Duration, is_busy: bool, total: u64) {
        let written = total.saturating_sub(std::mem::replace(&mut self.written_total, total));
        if is_busy || written > 0 {
            let kept = 0.5_f64.powf(elapsed.as_secs_f64() / HALF_LIFE_SECONDS);
            self.written = self.written * kept + written as f64;
            self.busy_seconds = self.busy_seconds * kept + elapsed.as_secs_f64();
        }
    }

    /// Bytes of memtables that the store writes per second.
    pub(crate) fn store_rate(&self) -> f64 {
        (self.written / self.busy_seconds.max(1e-3)).max(RATE_MIN)
    }

    /// Bytes per second that may be written now; `None`: no limit.
    pub(crate) fn writes(&self, fill: &MemtableFill) -> Option<u64> {
        let MemtableFill { limit_bytes, held_bytes, commit_left_bytes, .. } = *fill;
        let most_bytes = most_bytes(limit_bytes);
        let unwritten = held_bytes.saturating_sub(fill.commit_written_bytes);
        let unwritten = unwritten.max(fill.pressure_bytes);
        // `by_level` is 1 when the unwritten bytes are halfway between the memtable limit and the
        // maximum.
        let by_level =
            ratio(most_bytes.saturating_sub(unwritten), unwritten.saturating_sub(limit_bytes));
        let by_commit = ratio(most_bytes.saturating_sub(held_bytes), commit_left_bytes);
        let part = by_level.min(by_commit);
        let reserve = full_bytes(limit_bytes).saturating_sub(unwritten.max(held_bytes));
        let least = reserve / RESERVE_SECONDS;
        part.is_finite().then(|| ((self.store_rate() * part) as u64).max(least))
    }
}

/// The memtable size at which writes stop.
pub(crate) fn full_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_mul(3)
}

/// The memtable size from which writes get only the reserve rate.
fn most_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_mul(11) / 4
}

fn ratio(room: u64, need: u64) -> f64 {
    if need == 0 { f64::INFINITY } else { room as f64 / need as f64 }
}
