//! Limits how much a leader reads in vain while it searches for expired rows.
//!
//! Rows have no index by expiry, so a pass reads the whole shard. Without a limit, one expiry a second would keep the disk
//! busy for ever. A late pass only frees space later: reads hide expired rows, and the store's merges drop them too.

use std::time::Duration;

/// Each expired row pays for reading so many rows.
const ROWS_PER_EXPIRED: u64 = 8;

/// So much is likely to come from a cache, and is free.
const FREE_BYTES: u64 = 8 << 20;

/// The mean rate at which a shard reads all other rows.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// The time between a pass and the next one, if `expired` of the `rows` that it read had expired.
pub(super) fn pause(rows: u64, row_bytes: u64, expired: u64) -> Duration {
    let wasted_bytes = rows.saturating_sub(expired * ROWS_PER_EXPIRED).saturating_mul(row_bytes);
    Duration::from_secs(wasted_bytes.saturating_sub(FREE_BYTES) / BYTES_PER_SECOND)
}
