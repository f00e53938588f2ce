//! The two kinds of time, as distinct types for the places where they meet.
//!
//! Rows and log entries carry the time of their shard's clock. After a wall clock was stepped, that clock may differ by
//! hours from the wall clocks and from the clocks of other shards. So a time is converted whenever it enters or leaves
//! a shard.
//!
//! What is absent: the clock itself (`replica::expiry`).

use flotilla_mutation::all::{Mutation, planted};

/// Clients get expiry times as they set them, unless the shard's clock and the wall clocks differ by more than this.
const UNSHIFTED_MAX_MS: u64 = 1_000;

/// A restart trusts a logged offset of the clock from the median up to this value. Beyond it, the
/// median was probably wrong then and is right now: computers without a clock battery start in
/// 1970. Keys then live longer, at most by the time that the shard was down.
pub(crate) const AHEAD_MAX_MS: i64 = 600_000;

/// The wall clock of a machine that reads a backup may be this much behind, and still counts as right.
const READER_BEHIND_MAX_MS: u64 = 60_000;

/// Milliseconds since the Unix epoch by the clock of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardTime(pub u64);

/// Milliseconds since the Unix epoch by the wall clocks, as clients give and get them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallTime(pub u64);

/// The milliseconds by which a shard's clock is ahead of the wall clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset(pub(crate) i64);

impl ClockOffset {
    /// The offset that conversions use for a measured one. The noise of measuring changes no time.
    pub fn measured(ahead_ms: i64) -> ClockOffset {
        ClockOffset(if ahead_ms.unsigned_abs() > UNSHIFTED_MAX_MS { ahead_ms } else { 0 })
    }

    /// The offset for a backup that is read at `now`, of a shard that had logged `ahead_ms` and the time `stamp`.
    ///
    /// If the shard's clock was far ahead, either it or the wall clocks were wrong. Blaming a right clock would drop
    /// living keys, so the shard's is blamed only while its time has still not come.
    pub fn of_backup(ahead_ms: i64, stamp: ShardTime, now: WallTime) -> ClockOffset {
        let offset = ClockOffset::measured(ahead_ms);
        let may_be_right = stamp.0 <= now.0.saturating_add(READER_BEHIND_MAX_MS)
            && !planted(Mutation::TrustBackupWallClocks);
        let is_ignored = may_be_right && !offset.survives_restart();
        if is_ignored || planted(Mutation::RestoreShardTimes) { ClockOffset(0) } else { offset }
    }

    /// True if a shard that starts with this offset in its record keeps it.
    pub fn survives_restart(self) -> bool {
        self.0 <= AHEAD_MAX_MS
    }

    /// Converts a time that leaves the shard.
    pub fn to_wall(self, time: ShardTime) -> WallTime {
        WallTime(time.0.saturating_add_signed(self.0.saturating_neg()))
    }

    /// Converts a time that enters the shard.
    pub fn to_shard(self, time: WallTime) -> ShardTime {
        ShardTime(time.0.saturating_add_signed(self.0))
    }
}
