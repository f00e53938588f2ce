//! Basic types: ids, positions and entries.
//!
//! Every number is a newtype, so that an index is never taken for a term. All of them are plain
//! data: copying one says nothing about whether it is durable, committed or current.
//!
//! What is absent: group ids, node addresses and wall clocks. The caller knows those.

use std::{fmt, ops::Add, time::Duration};

use bytes::Bytes;

/// One member of a group. Never reused: a replica that is removed and added again gets a new id.
/// 0 is not a valid id (it encodes "no vote" in [`HardState`](crate::HardState)).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u64);

/// A Raft term. 0 is the term before any election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A log index. The first entry has index 1; 0 means "before the log".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// Identifies a write of a [`Ready`](crate::Ready). Tickets increase by one during the lifetime of
/// a [`Raft`](crate::Raft) value and start again at 1 after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a linearizable read. Unique during the lifetime of a [`Raft`](crate::Raft) value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// Number of a round of heartbeats. Responses name their round: a response to round `r` proves that
/// its sender still followed the leader after every read of a round `<= r` began. Ascends within a
/// leader's term, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round(pub u64);

/// Nanoseconds on a monotonic clock of the caller. Only differences have a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// A timer that is not armed: later than any other time.
    pub const NEVER: Self = Self(u64::MAX);

    /// The time from `earlier` to `self`; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Term {
    /// The largest valid term. Messages beyond it are rejected, so that counting up never
    /// overflows.
    pub const MAX: Self = Self(u64::MAX >> 1);

    /// The term after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// The largest valid index; see [`Term::MAX`].
    pub const MAX: Self = Self(u64::MAX >> 1);

    /// The index after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before this one; 0 stays 0.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// Position of an entry: its index and the term that created it. Two logs that have an entry with
/// the same position agree on everything up to it (the log matching property).
///
/// Has no order on purpose: "is this log as up to date as that one" compares terms first, "is this
/// entry before that one" compares indexes. The default, `(0, 0)`, is before the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// Index of the entry.
    pub index: Index,
    /// Term of the leader that appended the entry.
    pub term: Term,
}

impl Position {
    /// Creates a position from plain numbers.
    pub fn new(index: u64, term: u64) -> Self {
        Self { index: Index(index), term: Term(term) }
    }

    /// The up-to-date rule (Raft paper, 5.4.1): true if a candidate whose log ends here may get the
    /// vote of a voter whose log ends at `other`.
    pub fn is_up_to_date_with(self, other: Self) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// One log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Index in the log, from 1.
    pub index: Index,
    /// Term of the leader that appended the entry.
    pub term: Term,
    /// The command, opaque to the core. Empty for the entry with which a leader opens its term.
    pub payload: Bytes,
}

impl Entry {
    /// Overhead of an entry in every byte limit of [`Limits`](crate::Limits).
    pub const OVERHEAD_BYTES: usize = 32;

    /// Payload plus a flat overhead, as counted by byte limits.
    pub fn bytes(&self) -> usize {
        self.payload.len() + Self::OVERHEAD_BYTES
    }

    /// Index and term.
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }
}

/// Role of a replica in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests pre-votes to find out whether an election could succeed, without starting a new
    /// term.
    PreCandidate,
    /// Requests votes in its own term.
    Candidate,
    /// Leads its term.
    Leader,
}

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

display_number!(ReplicaId, Term, Index, Ticket, ReadId, Round);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_date_compares_terms_before_lengths() {
        assert!(Position::new(1, 3).is_up_to_date_with(Position::new(9, 2)));
        assert!(!Position::new(9, 2).is_up_to_date_with(Position::new(1, 3)));
        assert!(Position::new(4, 2).is_up_to_date_with(Position::new(4, 2)));
        assert!(!Position::new(3, 2).is_up_to_date_with(Position::new(4, 2)));
    }
}
