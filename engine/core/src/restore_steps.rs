//! The steps by which a backup gets into a running cluster.
//!
//! What is absent: their order, and reading the backup (`backup`).

use crate::backup_file::BackupError;
use crate::engine::Engine;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::{KeyRange, Row, pages};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Longest time for a step. The admin port closes connections after half a minute without data: the reason of
/// a failure must arrive before.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Clients may name sessions that begin up to a day after now.
const SESSIONS_AHEAD_MAX: Duration = Duration::from_secs(25 * 3600);

/// Versions are far below: they count writes.
const VERSION_MAX: u64 = 1 << 60;

/// The steps of a restore, as [`RestoreTarget`](crate::backup::RestoreTarget) has them, without blocking.
pub struct RestoreSteps<'a>(pub &'a Engine);

impl RestoreSteps<'_> {
    /// As [`RestoreTarget::cancel`](crate::backup::RestoreTarget::cancel).
    pub async fn cancel(&self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        self.0.node_for_backups()?;
        Ok(self.0.router().cancel_restore(only, step_deadline()).await?)
    }

    /// As [`RestoreTarget::begin`](crate::backup::RestoreTarget::begin).
    pub async fn begin(&self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError> {
        self.0.node_for_backups()?;
        let range = KeyRange::prefix(prefix.clone());
        Ok(self.0.router().begin_restore(backup, &range, step_deadline()).await?)
    }

    /// As [`RestoreTarget::add`](crate::backup::RestoreTarget::add).
    pub async fn add(&self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        for (key, row) in &rows {
            // The limit on values is for the items of a collection, of which a row may have several.
            let is_string = row.flags == 0 && !pages::is_name(key);
            let (key, value) = (pages::position(key), if is_string { &row.value[..] } else { &[] });
            let checked = self.0.check_key(key).and_then(|()| self.0.check_value(value));
            checked.map_err(|error| {
                let name = escape_key(&key[..key.len().min(40)]);
                let text =
                    format!("the limits of this cluster do not allow the key {name}…: {error}");
                BackupError::Refused(text)
            })?;
            if row.version > VERSION_MAX {
                return Err(BackupError::Damaged("a key has an impossible version".to_owned()));
            }
        }
        Ok(self.0.router().restore_rows(restore, &rows, step_deadline()).await?)
    }

    /// As [`RestoreTarget::finish`](crate::backup::RestoreTarget::finish).
    pub async fn finish(
        &self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError> {
        let (range, deadline) = (KeyRange::prefix(prefix.clone()), step_deadline());
        // No session begins later. If all were refused, there could be no writes any more.
        let latest = SystemTime::now() + SESSIONS_AHEAD_MAX;
        let latest_ms = latest.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
        let sessions_ms = sessions_ms.min(latest_ms);
        Ok(self.0.router().finish_restore(restore, &range, keys, sessions_ms, deadline).await?)
    }
}

fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}
