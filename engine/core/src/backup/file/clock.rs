//! Converts the times in a backup, which are those of each shard's own clock, to wall time.
//!
//! The files keep the rows as stored, because incremental backups compare them byte by byte. The record in the newest
//! backup of a chain has the offset for all rows of its shard.

use super::BackupError;
use bytes::Bytes;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::times::{ClockOffset, ShardTime, WallTime};
use flotilla_storage::store::{Row, row_of, stored_form};

/// The clock of one shard in a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupClock {
    offset: ClockOffset,
    /// The time of the shard's last log entry.
    stamp: ShardTime,
    /// The time of the backup, or the present if that is earlier.
    made: WallTime,
}

impl BackupClock {
    /// The clock of the shard with the record `meta`, in a backup that is read at `now`.
    pub(crate) fn new(meta: &ShardMeta, created: WallTime, now: WallTime) -> BackupClock {
        let stamp = ShardTime(meta.stamp_ms);
        let offset = ClockOffset::of_backup(meta.ahead_ms, stamp, now);
        BackupClock { offset, stamp, made: created.min(now) }
    }

    /// True if a shard that starts with the backup's record and rows shows the right expiry times.
    pub(crate) fn can_go_on(&self) -> bool {
        self.offset.survives_restart()
    }

    fn to_wall(self, time: ShardTime) -> WallTime {
        let converted = self.offset.to_wall(time);
        // What had passed must stay in the past. Earlier releases recorded an outdated offset if no row was left to expire.
        if time <= self.stamp { converted.min(self.made) } else { converted }
    }

    /// Decodes a row, with its expiry in wall time.
    pub(crate) fn row(&self, key: &[u8], stored: &[u8]) -> Result<Row, BackupError> {
        let row = row_of(key, stored).map_err(BackupError::Damaged)?;
        Ok(Row { expires_at_ms: row.expires_at_ms.map(|ms| self.to_wall(ShardTime(ms)).0), ..row })
    }

    /// As [`BackupClock::row`], in the stored form again.
    pub(crate) fn stored(&self, key: &[u8], stored: &Bytes) -> Result<Bytes, BackupError> {
        let row = self.row(key, stored)?;
        Ok(if row.expires_at_ms.is_some() { stored_form(key, &row) } else { stored.clone() })
    }

    /// The record for a shard that has the converted rows, and whose clock shows wall time.
    pub(crate) fn record(&self, mut meta: ShardMeta) -> ShardMeta {
        let times = [&mut meta.stamp_ms, &mut meta.ceiling_ms, &mut meta.expiring_until_ms];
        // Zero stands for no time.
        for ms in times.into_iter().filter(|ms| **ms > 0) {
            *ms = self.to_wall(ShardTime(*ms)).0.max(1);
        }
        ShardMeta { ahead_ms: 0, ..meta }
    }
}
