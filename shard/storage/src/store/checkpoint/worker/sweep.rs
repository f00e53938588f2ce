//! The sweep drops orphaned tables of redb, and then removes unused rows from the tables that stay.

use std::collections::BTreeSet;

use super::Worker;
use crate::store::transfer::import::ImportTask;
use crate::store::trees::orphans::OrphanSweep;
use crate::store::trees::unused_rows::UnusedRows;

/// If the orphan sweep must run before a checkpoint, it runs this many slices, plus one for every
/// `SWEPT_SLICE_BYTES` that the previous checkpoint wrote.
const SWEPT_SLICES_MIN: u64 = 16;
const SWEPT_SLICE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Sweep {
    /// `Some` while there may be orphaned tables.
    pub(super) orphans: Option<OrphanSweep>,
    pub(super) unused_rows: UnusedRows,
    /// The sweep has found the disk full, and waits for the next attempt at a checkpoint, a gift or an adoption.
    pub(super) waits: bool,
}

impl Sweep {
    pub(super) fn is_due(&self) -> bool {
        (self.orphans.is_some() || self.unused_rows.is_pending()) && !self.waits
    }

    pub(super) fn begin(&mut self) {
        self.unused_rows.request();
        (self.orphans, self.waits) = (Some(OrphanSweep::default()), false);
    }
}

impl Worker {
    pub(super) fn begin_sweep(&mut self) {
        // Files with unused rows are rewritten by merge steps.
        self.merges.request_if(self.store.redb().files.store_id().is_some());
        self.sweep.begin();
    }

    /// Frees at least as much as the last checkpoint has left; false if the disk fails.
    pub(super) fn sweep_for_space(&mut self) -> bool {
        let slices = SWEPT_SLICES_MIN + self.flushes.last_written / SWEPT_SLICE_BYTES;
        (0..slices).all(|_| self.sweep())
    }

    /// Runs the next slice of the sweep, if there is one; false if the disk fails.
    pub(super) fn sweep(&mut self) -> bool {
        self.must_yield() || self.drop_orphans() && self.remove_unused_rows()
    }

    /// Removes the next slice of unused rows once no orphaned table is left; false if the disk fails.
    fn remove_unused_rows(&mut self) -> bool {
        if self.sweep.orphans.is_some() || self.sweep.waits || !self.sweep.unused_rows.is_pending()
        {
            return true;
        }
        let Err(error) = self.sweep.unused_rows.step(self.store.redb()) else { return true };
        tracing::warn!(%error, "removing unused rows failed");
        if error.is_disk_full() {
            self.sweep.unused_rows.request();
            self.sweep.waits = true;
        }
        self.store.reopen().inspect_err(|error| self.begin_outage(error)).is_ok()
    }

    /// Runs the next slice of the orphan sweep, if there is one; false if the disk fails.
    fn drop_orphans(&mut self) -> bool {
        let Some(mut sweep) = self.sweep.orphans.take_if(|_| !self.sweep.waits) else {
            return true;
        };
        let used: BTreeSet<_> = self.imports.tasks.values().flat_map(ImportTask::tables).collect();
        match sweep.step(self.store.redb(), &used) {
            Ok(is_under_way) => {
                self.sweep.orphans = is_under_way.then_some(sweep);
                true
            }
            Err(error) => {
                self.sweep.waits = error.is_disk_full();
                let goes_on = sweep.can_continue();
                self.sweep.orphans = goes_on.then_some(sweep);
                // After reopening, an unreadable table does not affect other work.
                let reopened = match goes_on && !self.sweep.waits {
                    true => self.store.reopen(),
                    false => Err(error),
                };
                if let Err(error) = &reopened {
                    self.begin_outage(error);
                }
                reopened.is_ok()
            }
        }
    }
}
