//! Tells the owner of a view when the first of the rows expires that another thread has scanned in it.

use std::sync::Arc;

use parking_lot::Mutex;

/// The earliest expiry time in the pages of a [noting](super::view::View::noting) view. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MetExpiries(Arc<Mutex<Option<u64>>>);

impl MetExpiries {
    pub(super) fn note(&self, times_ms: impl IntoIterator<Item = u64>) {
        let mut earliest = self.0.lock();
        *earliest = times_ms.into_iter().chain(*earliest).min();
    }

    /// The earliest time since the last call; 0 if some rows could not be read.
    pub fn take_earliest_ms(&self) -> Option<u64> {
        self.0.lock().take()
    }
}
