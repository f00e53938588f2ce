//! The keys that commands have changed, noted only while clients wait at this replica.
//!
//! What is absent: any influence on the outcome of a command, and the clients (`replica::waiters`).

use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::RowChange;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    pub(crate) is_on: bool,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) ranges: Vec<KeyRange>,
}

impl Touched {
    pub(super) fn note(&mut self, changes: &[RowChange]) {
        if !self.is_on {
            return;
        }
        for change in changes {
            match change {
                RowChange::Put { key, .. }
                | RowChange::Restore { key, .. }
                | RowChange::Delete { key } => self.keys.push(key.clone()),
                RowChange::DeleteRange(range) => self.note_range(range),
            }
        }
    }

    pub(super) fn note_range(&mut self, range: &KeyRange) {
        if self.is_on {
            self.ranges.push(range.clone());
        }
    }
}
