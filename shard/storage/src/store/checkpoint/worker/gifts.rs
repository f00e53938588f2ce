//! Gifts and adoptions, for which the requests of a splitting shard wait.

use flotilla_mutation::{Mutation, planted};

use super::Worker;
use crate::store::error::StoreError;

impl Worker {
    pub(super) fn has_gifts(&self) -> bool {
        !self.adoptions.is_empty()
            || self.flushes.pending.iter().any(|(_, frozen)| frozen.gift.is_some())
    }

    /// True if a gift or an adoption waits to be received, so that other work has to pause.
    pub(super) fn must_yield(&self) -> bool {
        self.store.redb().awaited.any() && !self.stop
    }

    /// Makes all pending gifts and adoptions, each in a commit of its own; false if the disk fails.
    pub(super) fn give_and_adopt(&mut self) -> bool {
        while let Some(source) =
            self.flushes.pending.iter().position(|(_, frozen)| frozen.gift.is_some())
        {
            let giver = self.flushes.pending[source].1.group();
            let end = if planted(Mutation::GiveNewerRows) {
                self.flushes.pending.len()
            } else {
                source + 1
            };
            let slice =
                self.flushes.pending.extract_if(..end, |(_, frozen)| frozen.group() == giver);
            let slice = slice.collect();
            // Even if this fails, the sweep gets another try: it may free the space for the retry.
            self.sweep.waits = false;
            if !self.checkpoint_slice(slice) {
                return false;
            }
            self.store.metrics().checkpoints_total.inc();
            self.merges.is_due = true;
        }
        // At a shutdown the file may not have been reopened after a failure.
        while !self.stop
            && let Some(mut task) = self.adoptions.pop_front()
        {
            self.sweep.waits = false;
            match task.run(&self.store) {
                Err(error) if !matches!(error, StoreError::Import { .. }) => {
                    // The outcome is unknown: retry after the file has been reopened.
                    self.adoptions.push_front(task);
                    self.begin_outage(&error);
                    return false;
                }
                result => {
                    self.merges.plan.forget(task.taker);
                    (task.done)(result);
                    self.store.key_counts().refresh(self.store.redb(), task.taker);
                }
            }
            self.merges.is_due = true;
            self.begin_sweep();
            self.end_outage();
        }
        true
    }
}
