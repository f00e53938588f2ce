//! The calls of a leader: waiting, running, and in the log.

use crate::command::{Origin, WriteOutcome};
use crate::machine::sessions::{SessionLookup, SessionTable};
use crate::request::Request;
use bytes::Bytes;
use flotilla_raft::{Index, Term, Time};
use std::collections::{BTreeMap, VecDeque};

/// Longer replies are not kept. Scripts that lock or claim something have short ones.
const REPLY_BYTES_MAX: u64 = 1 << 10;

/// The replies that a leader has given without an entry in the log, in its present term.
#[derive(Default)]
pub struct Unlogged {
    pub term: Term,
    pub replies: SessionTable,
}

impl Unlogged {
    /// The call of `origin` was answered with `outcome`.
    pub fn record(&mut self, now: Time, term: Term, origin: &Origin, outcome: &WriteOutcome) {
        if self.term != term {
            *self = Unlogged { term, replies: SessionTable::default() };
        }
        let is_short = outcome.payload_bytes() <= REPLY_BYTES_MAX;
        if is_short && self.replies.look_up(origin) == SessionLookup::Never {
            self.replies.record(origin, now.0 / 1_000_000, outcome);
        }
    }

    /// The reply to an earlier attempt.
    pub fn find(&self, term: Term, origin: &Origin) -> Option<&WriteOutcome> {
        match self.replies.look_up(origin) {
            SessionLookup::Answered(outcome) if self.term == term => Some(outcome),
            _ => None,
        }
    }
}

/// The calls of this leader.
#[derive(Default)]
pub struct Calls {
    pub waiting: VecDeque<Request>,
    /// Those that take long, until some others have ended.
    pub long: VecDeque<Request>,
    pub running: BTreeMap<u64, Batch>,
    /// By the position of their entries. After a change of leader later ones may have lower indices.
    pub proposed: BTreeMap<(Index, Term), Proposed>,
    /// The number of batches so far.
    pub batches: u64,
    pub unlogged: Unlogged,
    /// Attempts in vain since the last success, of short and of long calls.
    pub conflicts: [u32; 2],
    /// Other writes wait until then; true: for a long call.
    pub held_until: Option<(Time, bool)>,
}

/// Calls that are being run.
pub struct Batch {
    pub requests: Vec<Request>,
    pub begun: Time,
    pub is_long: bool,
    /// The leadership, and the end of its log, when they were started.
    pub term: Term,
    pub last: Index,
    /// Everything in the log was applied then.
    pub is_exact: bool,
    /// There was a lease then.
    pub is_current: bool,
    /// Some were refused meanwhile: the others have to be run again.
    pub is_void: bool,
    /// Of the rows.
    pub generation: u64,
    /// The version of the range and the last restore. Rows that come back keep their versions, but collections get
    /// other numbers: no guard notices that.
    pub arrivals: (u64, u64),
}

/// Calls whose entry is in the log.
pub struct Proposed {
    pub begun: Time,
    pub is_long: bool,
    pub answers: Vec<(Request, Bytes)>,
}

impl Calls {
    /// True if a request waits for its reply.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
            || !self.long.is_empty()
            || !self.running.is_empty()
            || !self.proposed.is_empty()
    }

    /// True if the next batch has to wait for the last one, or until it is certain which calls took effect.
    pub fn is_busy(&self, term: Term) -> bool {
        self.running.values().any(|batch| !batch.is_long)
            || self.proposed.keys().any(|(_, of)| *of == term)
    }

    pub fn take_all(&mut self) -> Vec<Request> {
        let running = std::mem::take(&mut self.running).into_values();
        let running = running.flat_map(|batch| batch.requests);
        let all = self.waiting.drain(..).chain(self.long.drain(..)).chain(running).collect();
        self.held_until = None;
        all
    }
}
