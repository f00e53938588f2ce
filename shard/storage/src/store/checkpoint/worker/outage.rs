//! A failing or full disk does not stop the thread. It reports the outage, keeps all submitted memtables, and retries for
//! ever. After a pause it reopens the file, which is the only way to learn the outcome of a failed commit.

use std::time::Duration;

use super::Worker;
use crate::GroupId;
use crate::store::error::StoreError;

/// Retry backoff while the disk fails: the pause doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Outage {
    /// While the disk fails: the pause before the next attempt.
    pub(super) pause: Option<Duration>,
    is_full: bool,
    /// The file was reopened for readers since the last failure, so the next attempt need not do that.
    pub(super) is_reopened: bool,
}

impl Outage {
    pub(super) fn is_on(&self) -> bool {
        self.pause.is_some()
    }

    pub(super) fn lacks_space(&self) -> bool {
        self.is_on() && self.is_full
    }
}

impl Worker {
    pub(super) fn reopen_for_readers(&mut self) {
        tracing::warn!("a read failed; reopening the store");
        let reopened = self.store.reopen();
        if self.outage.is_on() {
            self.outage.is_reopened = reopened.is_ok();
        } else if let Err(error) = reopened {
            self.begin_outage(&error);
        }
        self.report_new_damage();
    }

    /// Reopens the file after the retry pause, unless it was already reopened before the pause.
    /// Returns true if the disk seems to have recovered.
    pub(super) fn try_reopen(&mut self) -> bool {
        let is_reopened = std::mem::take(&mut self.outage.is_reopened);
        match if is_reopened { Ok(()) } else { self.store.reopen() } {
            Ok(()) => {
                self.report_new_damage();
                // If work is pending, the outage ends only when that work first succeeds.
                if !self.has_requests() {
                    self.end_outage();
                }
                true
            }
            Err(error) => {
                self.begin_outage(&error);
                false
            }
        }
    }

    pub(super) fn begin_outage(&mut self, error: &StoreError) {
        match &mut self.outage.pause {
            Some(pause) => {
                *pause = (*pause * 2).min(PAUSE_MAX);
                tracing::warn!(%error, "the store is still unavailable");
                if !error.is_consequence() && self.outage.is_full != error.is_disk_full() {
                    self.outage.is_full = !self.outage.is_full;
                    self.completions.iter().for_each(|lane| lane.unavailable(error));
                }
            }
            None => {
                self.outage.pause = Some(PAUSE_MIN);
                self.outage.is_full = error.is_disk_full();
                self.store.metrics().unavailable.set(1);
                tracing::error!(%error, "the store is unavailable; retrying until it recovers");
                self.completions.iter().for_each(|lane| lane.unavailable(error));
            }
        }
    }

    pub(super) fn end_outage(&mut self) {
        if self.outage.pause.take().is_some() {
            self.store.metrics().unavailable.set(0);
            tracing::info!("the store is available again");
            self.completions.iter().for_each(|lane| lane.available());
        }
    }

    /// Reports shards whose damage was found since the last report.
    pub(super) fn report_new_damage(&self) {
        let damaged = self.store.redb().health().take_unreported();
        if !damaged.is_empty() {
            self.completions.iter().for_each(|lane| lane.damaged(&damaged));
        }
    }

    /// Reports shards whose rows this thread found damaged.
    pub(super) fn report_damaged(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.begin_sweep();
        // Only this thread replaces a shard's rows, so the damaged rows belong to the current
        // generation.
        let snapshot = self.store.redb().snapshot();
        let of_generation = |group| (group, snapshot.generation(group));
        let damaged: Vec<_> = groups.into_iter().map(of_generation).collect();
        self.completions.iter().for_each(|lane| lane.damaged(&damaged));
    }
}
