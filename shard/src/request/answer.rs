//! Answers and refusals, and their bytes for replies between nodes.
//!
//! The first byte is the kind: below 20 the outcome of a write, below 64 another answer, from 64 on
//! a refusal. What is absent: checksums and versions; the surrounding frame has those.

use super::cut::CutAnswer;
use super::handover::HandoverAnswer;
use super::wait::Standing;
use crate::codec::{DecodeError, Reader, Writer};
use crate::command::{Changes, Entry, Restores, WriteOutcome};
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
        /// Whether they fit those of other shards.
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
        /// The restores that it has seen.
        restores: Box<Restores>,
    },
    /// Of [`Operation::Handover`](super::Operation::Handover).
    Handover(HandoverAnswer),
    /// Of [`Operation::Changes`](super::Operation::Changes).
    Changes(Changes),
    /// Of [`Operation::Wait`](super::Operation::Wait).
    Standing(Standing),
}

/// What shows a reader of several shards that it has not seen half of a transaction.
///
/// If the shard had the version `written_at` before the read began, all transactions in these values had committed by
/// then. So other shards had their rows or their locks, for which reads wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// The shard.
    pub group: GroupId,
    /// Its version at the read.
    pub version: u64,
    /// No transaction has written one of the keys since it had this version.
    pub written_at: u64,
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
    /// A backup is being restored there. Nothing was proposed.
    #[error("{}", crate::command::CLOSED)]
    Restoring,
    /// Many requests wait for a transaction that does not end. Nothing was proposed.
    #[error("a transaction keeps the key locked")]
    Locked,
}

impl Refusal {
    /// True if the request may have taken effect, or still may.
    pub fn maybe_committed(&self) -> bool {
        matches!(self, Refusal::Timeout { maybe_committed: true })
    }

    /// True if the same request, here or at another node, may succeed later: it had no effect.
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

/// The bytes of `Result<Answer, Refusal>`, for a reply between nodes.
pub fn encode_result(result: &Result<Answer, Refusal>, out: &mut Writer<'_>) {
    match result {
        Ok(answer) => encode_answer(answer, out),
        Err(refusal) => encode_refusal(refusal, out),
    }
}

/// Reads the bytes that [`encode_result`] wrote.
///
/// # Errors
///
/// [`DecodeError`] when bytes are missing or invalid.
pub fn decode_result(input: &mut Reader) -> Result<Result<Answer, Refusal>, DecodeError> {
    match input.peek() {
        Some(kind) if kind < 20 => Ok(Ok(Answer::Written(WriteOutcome::decode(input)?))),
        Some(kind) if kind < 64 => decode_answer(input).map(Ok),
        _ => decode_refusal(input).map(Err),
    }
}

fn encode_answer(answer: &Answer, out: &mut Writer<'_>) {
    match answer {
        Answer::Written(outcome) => outcome.encode(out),
        Answer::Value(entry) => {
            out.u8(20);
            Entry::encode(entry.as_ref(), out);
        }
        Answer::Values(entries) => {
            out.u8(21);
            out.list(entries, |entry, out| Entry::encode(entry.as_ref(), out));
        }
        Answer::Marked { values, marks } => {
            out.u8(27);
            out.list(values, |entry, out| Entry::encode(entry.as_ref(), out));
            [marks.group.0, marks.version, marks.written_at].into_iter().for_each(|it| out.u64(it));
        }
        Answer::Page { rows, rest } => {
            out.u8(22);
            out.u32(rows.len() as u32);
            for (key, entry) in rows {
                out.bytes(key);
                Entry::encode(Some(entry), out);
            }
            out.bool(rest.is_some());
            if let Some(rest) = rest {
                out.range(rest);
            }
        }
        Answer::Count(count) => {
            out.u8(23);
            out.u64(*count);
        }
        Answer::Cut(answer) => {
            out.u8(24);
            answer.encode(out);
        }
        Answer::HasKeys(has_keys) => {
            out.u8(25);
            out.bool(*has_keys);
        }
        Answer::Restoring { format, restores } => {
            out.u8(26);
            out.u8(*format);
            restores.encode(out);
        }
        Answer::Handover(answer) => {
            out.u8(28);
            answer.encode(out);
        }
        Answer::Changes(changes) => {
            out.u8(29);
            changes.encode(out);
        }
        Answer::Standing(standing) => {
            out.u8(30);
            standing.encode(out);
        }
    }
}

fn decode_answer(input: &mut Reader) -> Result<Answer, DecodeError> {
    Ok(match input.u8()? {
        20 => Answer::Value(Entry::decode(input)?),
        21 => Answer::Values(input.list(1, Entry::decode)?),
        27 => Answer::Marked {
            values: input.list(1, Entry::decode)?,
            marks: Marks {
                group: GroupId(input.u64()?),
                version: input.u64()?,
                written_at: input.u64()?,
            },
        },
        22 => {
            let count = input.count(16)?;
            let mut rows = Vec::with_capacity(count);
            for _ in 0..count {
                let key = input.bytes()?;
                let entry = Entry::decode(input)?.ok_or(DecodeError("a row without an entry"))?;
                rows.push((key, entry));
            }
            let rest = if input.bool()? { Some(input.range()?) } else { None };
            Answer::Page { rows, rest }
        }
        23 => Answer::Count(input.u64()?),
        24 => Answer::Cut(CutAnswer::decode(input)?),
        25 => Answer::HasKeys(input.bool()?),
        26 => {
            Answer::Restoring { format: input.u8()?, restores: Box::new(Restores::decode(input)?) }
        }
        28 => Answer::Handover(HandoverAnswer::decode(input)?),
        29 => Answer::Changes(Changes::decode(input)?),
        30 => Answer::Standing(Standing::decode(input)?),
        _ => return Err(DecodeError("unknown answer")),
    })
}

fn encode_refusal(refusal: &Refusal, out: &mut Writer<'_>) {
    match refusal {
        Refusal::NotLeader { leader } => {
            out.u8(64);
            out.bool(leader.is_some());
            if let Some(leader) = leader {
                out.u64(leader.0);
            }
        }
        Refusal::EpochMismatch { descriptors } => {
            out.u8(65);
            out.u32(descriptors.len() as u32);
            descriptors.iter().for_each(|descriptor| descriptor.encode(out));
        }
        Refusal::GroupNotFound => out.u8(66),
        Refusal::OutOfRange { descriptor } => {
            out.u8(67);
            descriptor.encode(out);
        }
        Refusal::Busy { retry_after } => {
            out.u8(68);
            out.u64(retry_after.as_nanos().min(u128::from(u64::MAX)) as u64);
        }
        Refusal::Timeout { maybe_committed } => {
            out.u8(69);
            out.bool(*maybe_committed);
        }
        Refusal::TooLarge { bytes, bytes_max } => {
            out.u8(70);
            out.u64(*bytes);
            out.u64(*bytes_max);
        }
        Refusal::Storage(text) => {
            out.u8(71);
            out.bytes(text.as_bytes());
        }
        Refusal::Corrupt(text) => {
            out.u8(72);
            out.bytes(text.as_bytes());
        }
        Refusal::Suspect => out.u8(73),
        Refusal::Shutdown => out.u8(74),
        Refusal::DiskFull => out.u8(75),
        Refusal::Damaged => out.u8(76),
        Refusal::Restoring => out.u8(77),
        Refusal::Locked => out.u8(78),
    }
}

fn decode_refusal(input: &mut Reader) -> Result<Refusal, DecodeError> {
    Ok(match input.u8()? {
        64 => Refusal::NotLeader {
            leader: if input.bool()? { Some(NodeId(input.u64()?)) } else { None },
        },
        65 => {
            let count = input.count(Descriptor::ENCODED_BYTES_MIN)?;
            let mut descriptors = Vec::with_capacity(count);
            for _ in 0..count {
                descriptors.push(Descriptor::decode(input)?);
            }
            Refusal::EpochMismatch { descriptors }
        }
        66 => Refusal::GroupNotFound,
        67 => Refusal::OutOfRange { descriptor: Descriptor::decode(input)? },
        68 => Refusal::Busy { retry_after: Duration::from_nanos(input.u64()?) },
        69 => Refusal::Timeout { maybe_committed: input.bool()? },
        70 => Refusal::TooLarge { bytes: input.u64()?, bytes_max: input.u64()? },
        71 => Refusal::Storage(String::from_utf8_lossy(&input.bytes()?).into_owned()),
        72 => Refusal::Corrupt(String::from_utf8_lossy(&input.bytes()?).into_owned()),
        73 => Refusal::Suspect,
        74 => Refusal::Shutdown,
        75 => Refusal::DiskFull,
        76 => Refusal::Damaged,
        77 => Refusal::Restoring,
        78 => Refusal::Locked,
        _ => return Err(DecodeError("unknown refusal")),
    })
}
