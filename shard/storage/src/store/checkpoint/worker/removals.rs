//! Removes shards and gifts, and ends all other work for them.

use std::collections::BTreeSet;

use super::Worker;
use super::imports::removed;
use crate::GroupId;
use crate::store::record::taker_of;

impl Worker {
    /// Drops the group's pending memtables and imports, and queues its removal for the next unit of
    /// work.
    pub(super) fn begin_removal(&mut self, lane: usize, group: GroupId, next_import: u64) {
        self.flushes.forget(group);
        for task in std::mem::take(&mut self.adoptions) {
            match task.taker == group {
                true => (task.done)(Err(removed(group))),
                false => self.adoptions.push_back(task),
            }
        }
        self.imports.forget(group, next_import);
        self.merges.forget(group);
        self.removals.insert((group, lane));
    }

    /// Removes the requested shards in one commit; false if the disk fails.
    pub(super) fn remove_shards(&mut self) -> bool {
        let mut groups: BTreeSet<_> = self.removals.iter().map(|(group, _)| *group).collect();
        // A gift stays until its pending adoption is done.
        groups
            .retain(|group| self.adoptions.iter().all(|task| Some(task.taker) != taker_of(*group)));
        if groups.is_empty() {
            return true;
        }
        if let Err(error) = self.store.remove_shards(&groups) {
            self.begin_outage(&error);
            return false;
        }
        self.report_new_damage();
        for (group, lane) in std::mem::take(&mut self.removals) {
            match taker_of(group) {
                _ if !groups.contains(&group) => drop(self.removals.insert((group, lane))),
                Some(taker) => self.completions[lane].gift_removed(taker),
                None => self.completions[lane].removed(group),
            }
        }
        self.begin_sweep();
        if !self.has_requests() {
            self.end_outage();
        }
        true
    }
}
