//! The async steps of a restore into a running cluster.
//!
//! What is absent: the order of the steps, and reading the backup (`file::live_restore`).

use crate::backup::file::BackupError;
use crate::engine::Engine;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::{KeyRange, Row, pages};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Timeout of one step. The admin port closes connections after half a minute without data, and the
/// reason for a failure must arrive before that.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Upper bound for how far in the future a session's creation time can be: clients may choose up to
/// a day.
const SESSIONS_AHEAD_MAX: Duration = Duration::from_secs(25 * 3600);

/// A row with a higher version is damaged. Versions count writes, and stay far below this.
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
            // The value limit applies to single items of a collection, and a row may hold several,
            // so check plain values only.
            let is_string = row.flags == 0 && !pages::is_name(key);
            let (key, value) = (pages::position(key), if is_string { &row.value[..] } else { &[] });
            let checked = self.0.check_key(key).and_then(|()| self.0.check_stored_value(value));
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
        // Cap the time at the latest possible session start. A later time would refuse all
        // sessions, and so all writes.
        let latest = SystemTime::now() + SESSIONS_AHEAD_MAX;
        let latest_ms = latest.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
        let sessions_ms = sessions_ms.min(latest_ms);
        Ok(self.0.router().finish_restore(restore, &range, keys, sessions_ms, deadline).await?)
    }
}

fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}
