//! Keeps table files open, within a bound for the whole process. The other files are opened for each read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::RwLock;

use crate::fs::File;

static OPEN_FILES: AtomicU64 = AtomicU64::new(0);

/// The place for the open handle of one table file.
#[derive(Default)]
pub(super) struct Descriptor(RwLock<Option<Arc<dyn File>>>);

impl Descriptor {
    /// True if the process keeps fewer table files open than `open_max`.
    pub(super) fn is_available(open_max: u64) -> bool {
        OPEN_FILES.load(Relaxed) < open_max
    }

    pub(super) fn get(&self) -> Option<Arc<dyn File>> {
        self.0.read().clone()
    }

    /// Keeps `file` open, unless the process has reached `open_max`.
    pub(super) fn keep(&self, file: &Arc<dyn File>, open_max: u64) {
        let mut kept = self.0.write();
        let one_more = |open| (open < open_max).then(|| open + 1);
        if kept.is_none() && OPEN_FILES.fetch_update(Relaxed, Relaxed, one_more).is_ok() {
            *kept = Some(file.clone());
        }
    }

    pub(super) fn close(&self) {
        if self.0.write().take().is_some() {
            OPEN_FILES.fetch_sub(1, Relaxed);
        }
    }
}
