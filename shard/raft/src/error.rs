//! Errors: refused proposals and reads, undecodable bytes, and contradictory state on disk.

use thiserror::Error;

use crate::types::{Index, ReplicaId};

fn lead(leader: Option<ReplicaId>) -> String {
    match leader {
        Some(leader) => format!("replica {leader} does"),
        None => "no leader is known".to_owned(),
    }
}

/// Reason why a proposal was refused. Nothing was appended: the payload will certainly not be
/// committed by this call.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This replica does not lead. Retry at `leader` if it is known.
    #[error("this replica does not lead its group; {}", lead(*leader))]
    NotLeader {
        /// The leader of the current term, as far as this replica knows.
        leader: Option<ReplicaId>,
    },
    /// Entries that wait for a quorum or for the leader's own disk use up `uncommitted_bytes_max`.
    /// Retry once some of them are committed.
    #[error("too many bytes wait to be committed; retry later")]
    Busy,
    /// The payload is longer than `entry_bytes_max`. Retrying cannot help.
    #[error("a payload of {bytes} bytes exceeds the limit of {bytes_max} bytes; split it")]
    TooLarge {
        /// Length of the payload.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The payload has a configuration that may not follow the current one now.
    #[error("the members cannot be changed now: {0}")]
    Configuration(#[from] ConfigurationError),
    /// The payload is empty. Empty entries are reserved for the core.
    #[error("an empty payload cannot be proposed; give it at least one byte")]
    Empty,
}

impl ProposeError {
    /// True if the same call may succeed later, at this replica or at the leader.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. } | Self::Busy => true,
            Self::TooLarge { .. } | Self::Configuration(_) | Self::Empty => false,
        }
    }
}

/// Reason why a configuration is invalid, or why it may not follow the current one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigurationError {
    /// There are no voters.
    #[error("a group needs a voter")]
    NoVoters,
    /// There are more voters, or more learners, than
    /// [`Configuration::COUNT_MAX`](crate::Configuration::COUNT_MAX).
    #[error("{count} members of one kind are too many")]
    TooMany {
        /// The number of voters or learners.
        count: usize,
    },
    /// A replica id is 0.
    #[error("replica ids start at 1")]
    ZeroId,
    /// An id is listed twice.
    #[error("replica {id} is listed twice")]
    Repeated {
        /// The repeated id.
        id: ReplicaId,
    },
    /// The change from the current configuration to the proposed one is not allowed, or not yet.
    #[error("{problem}")]
    Step {
        /// The rule that the change violates.
        problem: &'static str,
    },
}

/// Reason why a read cannot be confirmed. Retrying, here or at the leader, is always safe.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// This replica does not lead, or lost its leadership before the read was confirmed.
    #[error("this replica does not lead its group; {}", lead(*leader))]
    NotLeader {
        /// The leader of the current term, as far as this replica knows.
        leader: Option<ReplicaId>,
    },
    /// `reads_pending_max` reads are pending already.
    #[error("too many reads wait to be confirmed; retry later")]
    Busy,
}

/// Reason why bytes cannot be decoded as a message or a hard state. The fault lies in the
/// connection or record that carried them.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The bytes end inside a field.
    #[error("{what} is cut off: it needs {needed} more bytes and {left} are left")]
    Truncated {
        /// The field that was being read.
        what: &'static str,
        /// Bytes that the field needs.
        needed: usize,
        /// Remaining bytes.
        left: usize,
    },
    /// The length does not match.
    #[error("{what} has {bytes} bytes instead of {expected}")]
    Length {
        /// The decoded item.
        what: &'static str,
        /// Actual length.
        bytes: usize,
        /// Expected length.
        expected: usize,
    },
    /// The number exceeds the limits of the core.
    #[error("{what} {value} is out of range")]
    Range {
        /// The field.
        what: &'static str,
        /// The value of the field that is out of range.
        value: u64,
    },
    /// A kind or flag byte unknown to this version.
    #[error("unknown {what} {value}")]
    Unknown {
        /// The field.
        what: &'static str,
        /// The value of the unknown kind or flag byte.
        value: u8,
    },
    /// There are bytes after the end of the message.
    #[error("{bytes} bytes follow after the end of the message")]
    Trailing {
        /// Number of extra bytes.
        bytes: usize,
    },
}

/// Reason why a restored log cannot be the log of a healthy replica. Open the replica as suspect
/// instead.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecoveryError {
    /// The log ends before an index that is known to be committed or applied.
    #[error("the log ends at {last} but {what} reaches {index}; open the replica as suspect")]
    LogTooShort {
        /// Name of that index.
        what: &'static str,
        /// The index that lies beyond the end of the log.
        index: Index,
        /// Last index of the log.
        last: Index,
    },
    /// The log begins after the applied index: entries in between are missing.
    #[error("the log begins after {base} but only {applied} is applied; restore a checkpoint")]
    Gap {
        /// Base of the log.
        base: Index,
        /// Applied index of the state machine.
        applied: Index,
    },
    /// The runs of equal terms contradict each other or the log.
    #[error("the runs of terms are not a log: {what}")]
    Terms {
        /// The contradiction.
        what: &'static str,
    },
}
