//! The steps of imports, which replace the rows of a shard.

use std::collections::{BTreeMap, VecDeque};

use super::Worker;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::transfer::import::{ImportStep, ImportTask};

#[derive(Default)]
pub(super) struct Imports {
    pub(super) tasks: BTreeMap<u64, ImportTask>,
    /// Queued steps, in order.
    pub(super) steps: VecDeque<(u64, GroupId, KeyRange, ImportStep)>,
    /// For each group that this process has removed, the lowest import id that is still accepted.
    first_ids: BTreeMap<GroupId, u64>,
}

impl Imports {
    pub(super) fn is_due(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(super) fn accept(&mut self, id: u64, group: GroupId, range: KeyRange, step: ImportStep) {
        match self.first_ids.get(&group).is_some_and(|first| id < *first) {
            true => step.refuse(removed(group)),
            false => self.steps.push_back((id, group, range, step)),
        }
    }

    /// Ends the imports of a shard that is removed.
    pub(super) fn forget(&mut self, group: GroupId, next_id: u64) {
        self.first_ids.insert(group, next_id);
        self.tasks.retain(|_, import| import.group() != group);
        for (id, of, range, step) in std::mem::take(&mut self.steps) {
            match of == group {
                true => step.refuse(removed(group)),
                false => self.steps.push_back((id, of, range, step)),
            }
        }
    }
}

impl Worker {
    pub(super) fn import(&mut self) {
        let Some((id, group, range, step)) = self.imports.steps.pop_front() else { return };
        let loading = self
            .imports
            .tasks
            .entry(id)
            .or_insert_with(|| ImportTask::new(&self.store, group, range.clone()));
        let failed = match step {
            ImportStep::Write(chunk, done) => {
                let result = loading.write(&self.store, &chunk);
                let failed = result.clone().err();
                done(result);
                failed
            }
            ImportStep::Verify(end, done) => {
                let result = loading.verify(&self.store, end);
                let failed = result.clone().err();
                done(result);
                failed
            }
            ImportStep::Swap(done) => match loading.swap(&self.store) {
                Ok(shard) => {
                    done(Ok(shard));
                    self.imports.tasks.remove(&id);
                    self.begin_sweep();
                    None
                }
                Err(error @ StoreError::Import { .. }) => {
                    done(Err(error));
                    None
                }
                Err(error) => {
                    // The outcome of the swap is unknown: retry it after the file has been
                    // reopened.
                    self.imports.steps.push_front((id, group, range, ImportStep::Swap(done)));
                    Some(error)
                }
            },
            ImportStep::Drop => {
                if self
                    .imports
                    .tasks
                    .remove(&id)
                    .is_some_and(|loading| loading.tables().next().is_some())
                {
                    self.begin_sweep();
                }
                None
            }
        };
        // Damaged chunks are not a disk failure.
        if let Some(error) = failed.filter(|error| !matches!(error, StoreError::Import { .. })) {
            self.begin_outage(&error);
        } else {
            self.end_outage();
        }
    }
}

/// The error for steps of an import whose shard was removed.
pub(super) fn removed(group: GroupId) -> StoreError {
    StoreError::Import { group, what: "the shard was removed from this node".to_owned() }
}
