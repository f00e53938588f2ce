//! An operation on one key as recorded in the history file, before it is converted to a transition
//! of the model.

use crate::judge::history::Action;

/// One operation as recorded in the file.
#[derive(Clone, Debug)]
pub struct RecordedCall {
    /// Time of the call.
    pub call: u64,
    /// Time of the return, or when the client stopped waiting.
    pub ret: u64,
    /// True if the outcome is unknown.
    pub unknown: bool,
    /// The client.
    pub client: u64,
    /// The line in the file.
    pub line: usize,
    /// Minimum time to live of the written value, if it expires.
    pub ttl: Option<u64>,
    /// The operation's effect and result.
    pub action: Action,
}
