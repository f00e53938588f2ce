//! Chores: the small steps in which a collection loses its litter and its stale items.
//!
//! The head holds all their state, so any leader of any shard can take the next step.
//!
//! Invariant: a chore changes nothing that a command can read, except for the version of the key.
//!
//! What is absent: running a step as a call (`calls::chore`), and when (`replica::chores`).

use super::head::{Head, Kind, LITTER, has_chores};
use super::tree::{Collection, Source};
use flotilla_storage::store::Row;

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Chore {
    /// It has deleted pages.
    Litter,
    /// It has rewritten pages without their stale items, which needs disk space at first.
    Filter,
}

/// True if `row` is the head of a collection for which a step would do something now.
pub fn has_due_chores(row: &Row, now_ms: u64) -> bool {
    let is_due = |head: Head| {
        !head.root(LITTER).is_empty()
            || !head.is_filter_postponed()
            || head.is_filter_due(Kind::of(row.flags), now_ms)
    };
    has_chores(row) && Head::read(&row.value).is_some_and(is_due)
}

impl<S: Source> Collection<S> {
    /// Takes the next step, which reads or writes about `bytes_max`; `None` if none is due. Save the collection in
    /// either case.
    pub fn do_chore(&mut self, now_ms: u64, bytes_max: usize) -> Result<Option<Chore>, S::Error> {
        if !self.head.root(LITTER).is_empty() {
            self.delete_litter(bytes_max)?;
            return Ok(Some(Chore::Litter));
        }
        if !self.head.is_filter_due(self.kind(), now_ms) {
            self.postpone_filter(now_ms);
            return Ok(None);
        }
        self.filter(self.scaled_for_key(bytes_max as u64) as usize)?;
        Ok(Some(Chore::Filter))
    }
}
