//! What the simulator attaches to a replica, to see its state machine between any two entries.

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
