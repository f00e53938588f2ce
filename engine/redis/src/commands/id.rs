//! The number of a command, for counters and queues.

/// The place of a command in the table of all commands, which is in the order of their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId(pub u16);
