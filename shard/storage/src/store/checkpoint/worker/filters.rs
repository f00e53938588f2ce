//! Rebuilds what is known about the tables in redb only while the file is open: counts of keys, and Bloom filters.

use super::Worker;
use crate::store::record::is_gift;
use crate::store::trees::filters::make_filter;

impl Worker {
    pub(super) fn rebuild_filters(&mut self) {
        if !self.count_keys() {
            self.make_filter();
        }
    }

    /// Counts the keys of the next shard with pages that was not counted since the file was opened;
    /// false if there is none.
    fn count_keys(&self) -> bool {
        let (redb, counts) = (self.store.redb(), self.store.key_counts());
        let snapshot = redb.snapshot();
        let mut groups = snapshot.states().map(|state| state.group).filter(|it| !is_gift(*it));
        groups.any(|group| !counts.has_seen(group) && counts.refresh(redb, group).is_some())
    }

    /// Builds the next Bloom filter that is missing since the file was opened. Reads work without
    /// filters, so a failure is only logged.
    fn make_filter(&mut self) {
        let snapshot = self.store.redb().snapshot();
        let levelled = snapshot.states_in_redb().filter(|state| state.has_levels());
        for group in levelled.map(|state| state.group) {
            match make_filter(self.store.redb(), &snapshot, group) {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::warn!(group = group.0, %error, "a filter cannot be made"),
            }
        }
        self.store.redb().known().set_complete();
        // The estimates of bytes that the levels hide are built with the filters, so check again
        // for merges now.
        self.merges.request_if(self.store.metrics().levels.above_max.get() > 0);
    }
}
