//! Removing shards from the store, while the node runs.
//!
//! Invariants:
//!
//! * A removal begins a new generation of the group, also if the file has no record of it. So
//!   memtables, reads and reports of damage that belong to the removed shard cannot reach a later
//!   shard of the same group.
//! * Handles and views of the removed shard keep the snapshot from before the removal.
//!
//! What is absent: dropping the shard's tables, which are orphaned now (`orphans`), and when to
//! remove a shard (`worker`).

use std::collections::BTreeSet;

use super::ATTEMPTS_MAX;
use crate::GroupId;
use crate::store::Store;
use crate::store::catalog::contents::remove_record;
use crate::store::error::StoreError;
use crate::store::snapshot::Committed;

impl Store {
    /// Removes the records of `groups` in one durable commit. Groups without a record in the file
    /// are no error.
    ///
    /// # Errors
    ///
    /// If the disk fails. The outcome is unknown then; call this again.
    pub(crate) fn remove_shards(&self, groups: &BTreeSet<GroupId>) -> Result<(), StoreError> {
        groups.iter().for_each(|group| self.redb().expect_record(*group, None));
        let mut removed = self.commit_removal(groups);
        for attempt in 1..ATTEMPTS_MAX {
            let Err(error) = &removed else { break };
            tracing::error!(%error, attempt, "removing shards failed; reopening the store");
            if let Err(refused) = self.reopen() {
                return Err(if error.is_consequence() { refused } else { error.clone() });
            }
            removed = self.commit_removal(groups);
        }
        removed?;
        for group in groups {
            self.redb().forget_expected(*group);
            self.merged().release(*group);
            self.unregister(*group);
        }
        Ok(())
    }

    fn commit_removal(&self, groups: &BTreeSet<GroupId>) -> Result<(), StoreError> {
        let before = self.redb().snapshot();
        for old in groups.iter().filter_map(|group| self.registered(*group)) {
            // If the shard's generation differs from the snapshot's, an earlier removal attempt has
            // taken effect, and the shard's handles already have their snapshot.
            if old.generation == before.generation(old.group) {
                old.keep_snapshot(before.clone());
            }
        }
        drop(before);
        self.redb().commit(|transaction, current| {
            groups.iter().try_for_each(|group| remove_record(transaction, *group))?;
            let removed: Vec<_> = groups.iter().copied().collect();
            let replaced = removed.clone();
            Ok(Committed { removed, replaced, ..Committed::unchanged(current) })
        })
    }

    /// Removes a group whose record is damaged, and with it all its rows. For a node that has no
    /// other copy and continues without these rows; if other replicas exist, use an import.
    ///
    /// The group's generation does not change, so a shard that was created on top of the damaged
    /// rows remains in use.
    ///
    /// # Errors
    ///
    /// If the disk fails. The outcome is unknown then; call this again.
    pub fn abandon(&self, group: GroupId) -> Result<(), StoreError> {
        let remove = || {
            self.redb().commit(|transaction, current| {
                remove_record(transaction, group)?;
                Ok(Committed { removed: vec![group], ..Committed::unchanged(current) })
            })
        };
        let mut removed = remove();
        for _ in 0..ATTEMPTS_MAX {
            let Err(error) = &removed else { break };
            let is_damage = error.is_of_whole_file() || matches!(error, StoreError::Reopened);
            let reopened = self.reopen();
            if !is_damage {
                reopened?;
                break;
            }
            // Retry: the page that holds the record may be damaged as well, and then the file is
            // soon rewritten.
            removed = reopened.and_then(|()| remove());
        }
        removed
    }
}
