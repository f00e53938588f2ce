//! A view of the state machine between any two entries, for the simulator's checks. Servers attach no inspector.
//!
//! What is absent: the checks, which share no code with the product.

use super::Replica;
use crate::command::{Write, WriteOutcome};
use crate::machine::Machine;
use flotilla_raft::Position;

/// Sees each write that a replica applies, and cannot change it.
pub trait Inspector {
    /// `write` is applied next. Called again if the write has had to wait for its rows.
    fn before(&mut self, machine: &Machine, write: &Write);

    /// The write of the last call of [`Inspector::before`] was applied, as a part of the entry at `position`.
    fn after(&mut self, machine: &Machine, position: Position, outcome: &WriteOutcome);
}

impl Replica {
    /// Shows all further writes to `inspector`.
    pub fn attach_inspector(&mut self, inspector: Box<dyn Inspector>) {
        self.inspector = Some(inspector);
    }

    pub(super) fn inspect_next_write(&mut self) {
        if let Some(inspector) = &mut self.inspector
            && let Some(write) = self.apply_queue.next_write()
        {
            inspector.before(&self.machine, write);
        }
    }

    pub(super) fn inspect_applied(&mut self, position: Position, outcome: Option<&WriteOutcome>) {
        if let (Some(inspector), Some(outcome)) = (&mut self.inspector, outcome) {
            inspector.after(&self.machine, position, outcome);
        }
    }
}
