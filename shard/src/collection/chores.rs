//! Chores: the small steps in which a collection loses its litter and its stale items.
//!
//! The head holds all their state, so any leader of any shard can take the next step.
//!
//! Invariant: a chore changes nothing that a command can read, except for the version of the key.
//!
//! What is absent: running a step as a call (`calls::chore`), and when (`replica::chores`).

use super::head::LITTER;
use super::node::NODE_BYTES_MAX;
use super::tree::{Collection, Source};
use flotilla_storage::pages::SUFFIX_BYTES;

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Chore {
    /// It has deleted pages.
    Litter,
    /// It has rewritten pages without their stale items, which needs disk space at first.
    Filter,
}

impl<S: Source> Collection<S> {
    /// Takes the next step, which reads or writes about `bytes_max`; `None` if none is due. Save the collection in
    /// either case.
    pub fn do_chore(&mut self, now_ms: u64, bytes_max: usize) -> Result<Option<Chore>, S::Error> {
        let name_bytes = self.key.len() + SUFFIX_BYTES;
        if !self.head.root(LITTER).is_empty() {
            self.delete_litter(bytes_max / name_bytes + 1)?;
            return Ok(Some(Chore::Litter));
        }
        if !self.is_filter_due(now_ms) {
            return Ok(None);
        }
        self.filter(bytes_max / name_bytes.div_ceil(NODE_BYTES_MAX))?;
        Ok(Some(Chore::Filter))
    }
}
