//! Tells the owner of a view when the first of the rows expires that another thread has scanned in it.

use std::sync::Arc;

use parking_lot::Mutex;

/// The earliest expiry time in the pages of a [noting](super::view::View::noting) view. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MetExpiries(Arc<Mutex<Met>>);

#[derive(Debug, Default)]
struct Met {
    earliest_ms: Option<u64>,
    rows: u64,
}

impl MetExpiries {
    pub(super) fn note(&self, rows: usize, times_ms: impl IntoIterator<Item = u64>) {
        let mut met = self.0.lock();
        met.earliest_ms = times_ms.into_iter().chain(met.earliest_ms).min();
        met.rows += rows as u64;
    }

    /// The earliest time since the last call; 0 if some rows could not be read.
    pub fn take_earliest_ms(&self) -> Option<u64> {
        self.0.lock().earliest_ms.take()
    }

    /// The number of rows since the last call, with or without an expiry.
    pub fn take_rows(&self) -> u64 {
        std::mem::take(&mut self.0.lock().rows)
    }
}
