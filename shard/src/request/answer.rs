//! Answers and refusals, and their bytes for replies between nodes.
//!
//! The first byte is the kind: below 20 the outcome of a write, below 64 another answer, from 64 on
//! a refusal. What is absent: checksums and versions; the surrounding frame has those.

use super::backup::CutAnswer;
use super::handover::HandoverAnswer;
use super::wait::Standing;
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer, lossy_text};
use crate::command::{Changes, Entry, Restores, StepOutcome, WriteOutcome};
use crate::descriptor::{Descriptor, NodeId};
use crate::format::Format;
use bytes::Bytes;
use flotilla_storage::{GroupId, KeyRange};
use std::time::Duration;

/// The result of an operation that was carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Of [`Operation::Write`](super::Operation::Write).
    Written(WriteOutcome),
    /// Of [`Operation::Get`](super::Operation::Get).
    Value(Option<Entry>),
    /// Of [`Operation::GetMany`](super::Operation::GetMany), [`Operation::GetWithin`](super::Operation::GetWithin) and [`Operation::Watch`](super::Operation::Watch), in the order of the keys.
    Values(Vec<Option<Entry>>),
    /// Of [`Operation::GetMarked`](super::Operation::GetMarked).
    Marked {
        /// In the order of the keys.
        values: Vec<Option<Entry>>,
        /// Tells whether the values are consistent with those read from other shards.
        marks: Marks,
    },
    /// Of [`Operation::Page`](super::Operation::Page).
    Page {
        /// In key order, or in reverse order if requested.
        rows: Vec<(Bytes, Entry)>,
        /// The part of the requested range, clipped to this shard, that was not read; `None` if all
        /// of it was.
        rest: Option<KeyRange>,
    },
    /// Of [`Operation::Count`](super::Operation::Count).
    Count(u64),
    /// Of [`Operation::Cut`](super::Operation::Cut).
    Cut(CutAnswer),
    /// Of [`Operation::HasKeys`](super::Operation::HasKeys).
    HasKeys(bool),
    /// Of [`Operation::Restoring`](super::Operation::Restoring).
    Restoring {
        /// The shard's format.
        format: Format,
        /// The restores that the shard has seen.
        restores: Box<Restores>,
    },
    /// Of [`Operation::Handover`](super::Operation::Handover).
    Handover(HandoverAnswer),
    /// Of [`Operation::Changes`](super::Operation::Changes).
    Changes(Changes),
    /// Of [`Operation::Wait`](super::Operation::Wait).
    Standing(Standing),
}

codec! {
    enum Answer {
        [20] => Value(entry),
        [21] => Values(entries),
        [22] => Page { rows, rest },
        [23] => Count(count),
        [24] => Cut(answer),
        [25] => HasKeys(has_keys),
        [26] => Restoring { format, restores },
        [27] => Marked { values, marks },
        [28] => Handover(answer),
        [29] => Changes(changes),
        [30] => Standing(standing),
        [] => Written(outcome),
    }
}

/// The data by which a multi-shard read verifies that it has not seen half of a transaction.
///
/// If the shard had the version `written_at` before the read began, all transactions in these
/// values had committed by then. So the other shards had either their rows, or their locks, for
/// which reads wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// The shard.
    pub group: GroupId,
    /// The shard's version at the read.
    pub version: u64,
    /// No transaction has written any of the keys that were read since the shard had this version.
    pub written_at: u64,
}

codec! { struct Marks { group, version, written_at } }

impl StepOutcome {
    /// The answer that the step would have got as a request of its own.
    #[doc(hidden)]
    pub fn into_answer(self) -> Answer {
        match self {
            StepOutcome::Written(outcome) => Answer::Written(outcome),
            StepOutcome::Value(entry) => Answer::Value(entry),
        }
    }
}

impl Answer {
    /// Visits all entries in the answer.
    pub fn for_each_entry(&mut self, visit: &mut dyn FnMut(&mut Entry)) {
        match self {
            Answer::Written(outcome) => outcome.for_each_entry(visit),
            Answer::Value(entry) => entry.iter_mut().for_each(visit),
            Answer::Values(entries) | Answer::Marked { values: entries, .. } => {
                entries.iter_mut().flatten().for_each(visit)
            }
            Answer::Page { rows, .. } => rows.iter_mut().map(|(_, entry)| entry).for_each(visit),
            Answer::Changes(changes) => changes.for_each_entry(visit),
            Answer::Count(_)
            | Answer::Cut(_)
            | Answer::HasKeys(_)
            | Answer::Restoring { .. }
            | Answer::Standing(_)
            | Answer::Handover(_) => {}
        }
    }
}

/// Why a request was not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This replica does not lead; the one on `leader` may.
    #[error("this replica does not lead its group")]
    NotLeader {
        /// The node of the leader, if known.
        leader: Option<NodeId>,
    },
    /// The request was routed with an older or newer descriptor.
    #[error("the shard has changed since the request was routed")]
    EpochMismatch {
        /// The group's current descriptor and, after a split, those of its siblings.
        descriptors: Vec<Descriptor>,
    },
    /// This node does not host the group.
    #[error("this node hosts no replica of the group")]
    GroupNotFound,
    /// A key does not lie in the shard.
    #[error("a key lies outside the shard")]
    OutOfRange {
        /// The shard's current descriptor.
        descriptor: Descriptor,
    },
    /// Too many requests are in flight.
    #[error("busy: retry after {retry_after:?}")]
    Busy {
        /// An estimate of when a retry may succeed.
        retry_after: Duration,
    },
    /// The deadline passed, or the connection for the reply was lost.
    #[error("timed out{}", if *maybe_committed { "; the write may or may not have taken effect" } else { "" })]
    Timeout {
        /// False: certainly without effect. True: the outcome is unknown.
        maybe_committed: bool,
    },
    /// The request is larger than the limits allow.
    #[error("{bytes} bytes are more than the {bytes_max} allowed")]
    TooLarge {
        /// The size of the request.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The node's store cannot be read at present.
    #[error("storage: {0}")]
    Storage(String),
    /// Stored bytes fail their checksum.
    #[error("corrupt data: {0}")]
    Corrupt(String),
    /// The replica lost journal content and serves no requests.
    #[error("this replica lost part of its journal and must be replaced")]
    Suspect,
    /// The node is stopping.
    #[error("the node is shutting down")]
    Shutdown,
    /// The leader's disk is full. Reads, and writes that only delete, are still served. Nothing was
    /// proposed.
    #[error("the disk of the shard's leader is full: only reads and deletes are served")]
    DiskFull,
    /// The replica's rows cannot be read and are waiting to be replaced from another replica, which
    /// may serve.
    #[error("the rows of this replica are damaged: another replica may serve")]
    Damaged,
    /// A backup is being restored into the requested keys. Nothing was proposed.
    #[error("{}", crate::command::RESTORING_MESSAGE)]
    Restoring,
    /// Too many requests already wait for an overdue transaction that locks the key. Nothing was
    /// proposed.
    #[error("a transaction keeps the key locked")]
    Locked,
}

codec! {
    enum Refusal, unknown "unknown refusal" {
        [64] => NotLeader { leader },
        [65] => EpochMismatch { descriptors },
        [66] => GroupNotFound,
        [67] => OutOfRange { descriptor },
        [68] => Busy { retry_after via nanoseconds },
        [69] => Timeout { maybe_committed },
        [70] => TooLarge { bytes, bytes_max },
        [71] => Storage(text via lossy_text),
        [72] => Corrupt(text via lossy_text),
        [73] => Suspect,
        [74] => Shutdown,
        [75] => DiskFull,
        [76] => Damaged,
        [77] => Restoring,
        [78] => Locked,
    }
}

/// A duration in nanoseconds, at most `u64::MAX`.
mod nanoseconds {
    use crate::codec::{DecodeError, Reader, Writer};
    use std::time::Duration;

    pub(super) fn encode(duration: &Duration, out: &mut Writer<'_>) {
        out.u64(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Duration, DecodeError> {
        input.u64().map(Duration::from_nanos)
    }
}

impl Refusal {
    /// True if the request may have taken effect, or still may.
    pub fn maybe_committed(&self) -> bool {
        matches!(self, Refusal::Timeout { maybe_committed: true })
    }

    /// True if the request had no effect and a retry, on this node or another, may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Refusal::NotLeader { .. }
            | Refusal::EpochMismatch { .. }
            | Refusal::GroupNotFound
            | Refusal::OutOfRange { .. }
            | Refusal::Busy { .. }
            | Refusal::Suspect
            | Refusal::Damaged
            | Refusal::Restoring
            | Refusal::Locked
            | Refusal::Shutdown => true,
            Refusal::Timeout { maybe_committed } => !maybe_committed,
            Refusal::TooLarge { .. }
            | Refusal::Storage(_)
            | Refusal::Corrupt(_)
            | Refusal::DiskFull => false,
        }
    }
}

/// There is no tag for `Ok` or `Err`: the tags of answers and of refusals do not overlap.
impl Codec for Result<Answer, Refusal> {
    fn encode(&self, out: &mut Writer<'_>) {
        match self {
            Ok(answer) => out.put(answer),
            Err(refusal) => out.put(refusal),
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.peek() {
            Some(..64) => input.take().map(Ok),
            _ => input.take().map(Err),
        }
    }

    fn payload_len(&self) -> usize {
        self.as_ref().map_or_else(Refusal::payload_len, Answer::payload_len)
    }
}

/// The bytes of `Result<Answer, Refusal>`, for a reply between nodes.
pub fn encode_result(result: &Result<Answer, Refusal>, out: &mut Writer<'_>) {
    out.put(result);
}

/// Reads the bytes that [`encode_result`] wrote.
///
/// # Errors
///
/// [`DecodeError`] when bytes are missing or invalid.
pub fn decode_result(input: &mut Reader) -> Result<Result<Answer, Refusal>, DecodeError> {
    input.take()
}
