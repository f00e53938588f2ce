//! A violated rule, with a sentence that names replica, position and cause.
//!
//! What is absent: the reaction to a violation, which the simulation decides.

use std::fmt;

/// The rules, by the names that tables show. The enum is released and exhaustive, so a new check joins the nearest rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// At most one leader in a term of a group, and its lease has ended when the next one is elected.
    OneLeader,
    /// Two logs that share a position agree on everything up to it, and have no gaps.
    LogMatching,
    /// A leader counts replicas only for entries of its own term; entries of earlier terms are
    /// committed along with those entries.
    OwnTerm,
    /// A leader has every entry that was committed in earlier terms.
    LeaderCompleteness,
    /// All replicas have the same command at an index, and apply each once, in order, after it is
    /// committed.
    StateMachineSafety,
    /// Every quorum that could elect a leader contains a replica with all committed entries.
    CommittedIsKept,
    /// Any two quorums have a common replica, and each decision has the consent of a quorum of the
    /// configuration in the deciding replica's log.
    Quorums,
    /// A replica id is created only once, on a disk that lists it, and after the previous replica
    /// on that node is gone.
    OneLife,
    /// A replica ends only when a final configuration without it is committed and one of the voters
    /// has the rows. From then on it neither votes nor acknowledges.
    Removal,
    /// Term and vote on a disk never go back, and a vote never changes in its term.
    HardState,
    /// A message is sent only after the state that it promises is on disk, and only by a replica
    /// that is entitled to make the promise.
    Promises,
    /// A disk that was not damaged returns everything that it had synced.
    DurableLog,
    /// At most one group owns a key at an epoch.
    OneOwner,
    /// No lock lies outside its shard's range.
    LocksInRange,
    /// A commit that takes effect has the lock of its anchor key.
    AnchorLock,
    /// The head of every existing collection has all its pages, and no others.
    WholeCollections,
    /// A key that no client deletes exists for as long as a replica has its row.
    KeysLast,
    /// Replicas that applied the same entries have the same rows.
    ///
    /// A wrong value that a comparison has found reaches no other shard, replaces no compared copy, and does not
    /// return to a rebuilt replica.
    SameContents,
    /// An increment counts once if it was acknowledged, at most once if its outcome is unknown, and
    /// not at all if it was refused.
    ExactlyOnce,
    /// A backup shows the data as of one point in time.
    OneMoment,
    /// The keys of a restored backup are seen all at once, or not at all.
    WholeRestores,
    /// One order of operations explains all responses.
    Linearizability,
    /// One serial order of whole transactions explains the values that all transactions and readers
    /// saw.
    Serializability,
    /// Every request ends, and every replica catches up: also under load, and it is sent little more than it lacked.
    /// A store finishes its background work.
    Liveness,
}

impl Rule {
    /// The rule's name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Rule::OneLeader => "one leader",
            Rule::LogMatching => "log matching",
            Rule::OwnTerm => "own term",
            Rule::LeaderCompleteness => "leader completeness",
            Rule::StateMachineSafety => "state machine safety",
            Rule::CommittedIsKept => "committed is kept",
            Rule::Quorums => "quorums",
            Rule::OneLife => "one life",
            Rule::Removal => "removal",
            Rule::HardState => "hard state",
            Rule::Promises => "promises",
            Rule::DurableLog => "durable log",
            Rule::OneOwner => "one owner",
            Rule::LocksInRange => "locks in range",
            Rule::AnchorLock => "anchor lock",
            Rule::WholeCollections => "whole collections",
            Rule::KeysLast => "keys last",
            Rule::SameContents => "same contents",
            Rule::ExactlyOnce => "exactly once",
            Rule::OneMoment => "one moment",
            Rule::WholeRestores => "whole restores",
            Rule::Linearizability => "linearizability",
            Rule::Serializability => "serializability",
            Rule::Liveness => "liveness",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A violated rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{rule}: {text}")]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// Replica, position and cause, in one sentence.
    pub text: String,
}

impl Violation {
    /// A violation of `rule`.
    pub fn new(rule: Rule, text: impl Into<String>) -> Violation {
        Violation { rule, text: text.into() }
    }
}
