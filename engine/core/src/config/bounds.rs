//! The supported range of each option in [`NodeOptions`](super::node_options::NodeOptions).
//!
//! A server refuses settings outside these bounds. The builder refuses only some such values, and warns
//! of the others, because programs of earlier releases may rely on them.

use super::node_options::LOAD_PERIODS;
use crate::options::VALUE_BYTES_LIMIT;
use flotilla_router::cluster::membership::COPIES_MAX;
use std::ops::RangeInclusive;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;

/// Formats and buffers limit the longest key.
pub const KEY_BYTES: RangeInclusive<u64> = 1..=64 << 10;
/// A log entry with the largest value must fit into one frame between peers, which holds 64 MiB.
pub const VALUE_BYTES: RangeInclusive<u64> = 1..=VALUE_BYTES_LIMIT;
pub const BUDGET_BYTES: RangeInclusive<u64> = MIB..=TIB;
pub const MEMTABLE_BYTES: RangeInclusive<u64> = MIB..=TIB;
pub const MERGED_MEMTABLE_BYTES: RangeInclusive<u64> = 0..=TIB;
pub const CACHE_BYTES: RangeInclusive<u64> = MIB..=TIB;
pub const SEGMENT_BYTES: RangeInclusive<u64> = MIB..=1024 * MIB;
pub const DISK_RESERVE_BYTES: RangeInclusive<u64> = 16 * MIB..=TIB;
pub const LOG_RETAIN_BYTES: RangeInclusive<u64> = 16 * MIB..=TIB;
/// Snapshots and comparisons of replicas have the same bounds for their rates.
pub const BYTES_PER_SECOND: RangeInclusive<u64> = MIB..=TIB;
pub const LANES_MAX: usize = 256;
pub const IDLE_PERCENT_MAX: u8 = 100;

pub const ELECTION_TIMEOUT: TimeBound =
    TimeBound { min: Duration::from_millis(50), max: Some(Duration::from_secs(60)) };
pub const LOAD_PERIOD: TimeBound = TimeBound { min: LOAD_PERIODS[0], max: Some(LOAD_PERIODS[1]) };
pub const REPLACE_AFTER: TimeBound = TimeBound { min: LOAD_PERIODS[0], max: None };
pub const CHECKPOINT_AGE: TimeBound = TimeBound { min: Duration::from_secs(1), max: None };
pub const DISK_STALL: TimeBound = TimeBound { min: Duration::from_millis(100), max: None };
pub const CLOCK_SKEW: TimeBound = TimeBound { min: Duration::from_millis(100), max: None };

/// With a longer interval, one late heartbeat starts an election.
pub fn heartbeat_interval_max(election_timeout: Duration) -> Duration {
    election_timeout / 5
}

/// With a smaller budget, one large value blocks all other requests.
pub fn budget_bytes_min(value_bytes_max: u64) -> u64 {
    value_bytes_max.saturating_mul(2)
}

/// An even number of copies survives no more failures than the odd number below it.
pub fn permits_copies(copies: u8) -> bool {
    !copies.is_multiple_of(2) && copies <= COPIES_MAX
}

/// The inclusive bounds of a duration.
#[derive(Clone, Copy, Debug)]
pub struct TimeBound {
    min: Duration,
    max: Option<Duration>,
}

impl TimeBound {
    /// Describes the problem if `time`, the value of the option `name`, is out of bounds.
    pub fn problem(self, name: &str, time: Duration) -> Option<String> {
        if (self.min..=self.max.unwrap_or(Duration::MAX)).contains(&time) {
            return None;
        }
        let [time, min] = [time, self.min].map(humantime::format_duration);
        Some(match self.max.map(humantime::format_duration) {
            Some(max) => format!("{name} {time} is out of range: {min} to {max}"),
            None => format!("{name} {time} is too short: at least {min}"),
        })
    }
}
