//! The replies to calls that have written nothing. They are not in the log, so only their leader can repeat them.

use crate::command::{Origin, WriteOutcome};
use crate::machine::sessions::{SessionLookup, SessionTable};
use flotilla_raft::{Term, Time};

/// Maximum size of an unlogged reply that is kept for retries. Scripts that lock or claim something
/// have short replies.
const REPLY_BYTES_MAX: u64 = 1 << 10;

/// The replies that a leader has given without an entry in the log, in its present term.
#[derive(Default)]
pub(super) struct UnloggedReplies {
    term: Term,
    replies: SessionTable,
}

impl UnloggedReplies {
    /// Records that the call of `origin` was answered with `outcome`, unless the reply is too
    /// large.
    pub(super) fn record(
        &mut self,
        now: Time,
        term: Term,
        origin: &Origin,
        outcome: &WriteOutcome,
    ) {
        if self.term != term {
            *self = UnloggedReplies { term, replies: SessionTable::default() };
        }
        let is_short = outcome.payload_bytes() <= REPLY_BYTES_MAX;
        if is_short && self.replies.look_up(origin) == SessionLookup::Never {
            self.replies.record(origin, now.0 / 1_000_000, outcome);
        }
    }

    /// The reply to an earlier attempt.
    pub(super) fn find(&self, term: Term, origin: &Origin) -> Option<&WriteOutcome> {
        match self.replies.look_up(origin) {
            SessionLookup::Answered(outcome) if self.term == term => Some(outcome),
            _ => None,
        }
    }
}
