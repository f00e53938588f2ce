//! A view of the state machine between any two entries, for the simulator's checks. Servers attach no inspector.
//!
//! What is absent: the checks, which share no code with the product.

use super::Replica;
use crate::command::WriteOutcome;
use crate::replica::state::inspector::Inspector;
use flotilla_raft::Position;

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
