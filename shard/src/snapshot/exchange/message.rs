//! The messages between two nodes about a snapshot, and their encoding.
//!
//! `docs/internals/formats/peer-protocol.md` lists the bytes. Rows inside a chunk are opaque here: the store encodes
//! and decodes them.
//!
//! Invariants:
//!
//! * Every message names its transfer; messages of an unknown transfer change nothing.
//! * Decoding never panics and reserves no memory that the input does not back.

use crate::codec::{DecodeError, Reader, Writer};
use bytes::Bytes;
use flotilla_raft::{Index, Position, ReplicaId, Term};
use flotilla_storage::{GroupId, KeyRange};
use std::time::Duration;

/// Identifies one transfer: the run of the sending node, and a counter. Never reused by that node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId {
    /// The run of the sender's data directory.
    pub boot: u64,
    /// Counted by the sender from 1 in that run.
    pub number: u64,
}

impl std::fmt::Display for TransferId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.boot, self.number)
    }
}

/// The description of a snapshot that a sender offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The transfer's id.
    pub transfer: TransferId,
    /// The group.
    pub group: GroupId,
    /// The replica that is to install it; any other must decline.
    pub to: ReplicaId,
    /// The sender's term as leader.
    pub term: Term,
    /// The last log entry in the rows.
    pub position: Position,
    /// The shard's keys at that position.
    pub range: KeyRange,
    /// The approximate number of rows, for display only.
    pub rows: u64,
    /// The receiver has accepted this transfer before. If it does not know the transfer, it must
    /// not start it again: the chunks written before are gone.
    pub resumed: bool,
}

/// Why a receiver declines a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclineReason {
    /// It receives as many as it can already.
    Busy,
    /// Its replica does not need it.
    NotWanted,
    /// Its disk has no space for it.
    DiskFull,
    /// It cannot write now, or is stopping.
    Unavailable,
}

/// Why one end aborts a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortReason {
    /// The sender no longer leads, or the snapshot is no longer needed.
    Cancelled,
    /// A newer transfer for the same replica replaces it.
    Superseded,
    /// The transfer is not known here: it started before a restart.
    Unknown,
    /// The received data differs from the sent data.
    Corrupt,
    /// The sender cannot read its rows.
    Unreadable,
    /// The receiver cannot write or install.
    Unwritable,
    /// There was no progress for too long.
    TimedOut,
    /// A message arrived that is not allowed in this state: a bug at one of the ends.
    Protocol,
    /// The node is stopping.
    Shutdown,
}

/// The summary against which the receiver verifies the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Number of chunks.
    pub chunks: u64,
    /// Number of rows.
    pub rows: u64,
    /// Digest of all rows, as computed by the store.
    pub digest: u64,
    /// The shard's version at the position.
    pub version: u64,
    /// The metadata that the sender's replica stored with the rows.
    pub meta: Bytes,
}

/// A message about a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// From the sender: offers a snapshot. If repeated, requests the receiver's progress.
    Offer(Offer),
    /// From the receiver: accepts, and requests chunks from this one on, counted from 0.
    Accept {
        /// The transfer.
        transfer: TransferId,
        /// The first missing chunk.
        from_chunk: u64,
    },
    /// From the receiver: declines. The transfer is over.
    Decline {
        /// The transfer.
        transfer: TransferId,
        /// The reason.
        reason: DeclineReason,
        /// The earliest useful time for a retry.
        retry_after: Duration,
    },
    /// From the sender: some rows, in key order.
    Chunk {
        /// The transfer.
        transfer: TransferId,
        /// Counted from 0.
        number: u64,
        /// The rows as encoded by the store.
        rows: Bytes,
        /// CRC32C of `rows`.
        crc: u32,
    },
    /// From the receiver: this chunk and all before it are written.
    ChunkDone {
        /// The transfer.
        transfer: TransferId,
        /// The last written chunk.
        number: u64,
    },
    /// From the sender: all chunks were sent.
    End {
        /// The transfer.
        transfer: TransferId,
        /// The summary to verify against.
        summary: Summary,
    },
    /// From the receiver: the replica has installed the snapshot. The transfer is over.
    Installed {
        /// The transfer.
        transfer: TransferId,
    },
    /// From either end: the transfer is over without a result.
    Abort {
        /// The transfer.
        transfer: TransferId,
        /// Whether the end that sends the rows aborts. Needed because each end may know two
        /// transfers with the same id, one of its own and one of the other end.
        by_sender: bool,
        /// The reason.
        reason: AbortReason,
    },
}

const OFFER: u8 = 1;
const ACCEPT: u8 = 2;
const DECLINE: u8 = 3;
const CHUNK: u8 = 4;
const CHUNK_DONE: u8 = 5;
const END: u8 = 6;
const INSTALLED: u8 = 7;
const ABORT: u8 = 8;

/// The longest accepted retry delay: keeps a hostile number out of time arithmetic.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

impl SnapshotMessage {
    /// The transfer that the message belongs to.
    pub fn transfer(&self) -> TransferId {
        match self {
            SnapshotMessage::Offer(offer) => offer.transfer,
            SnapshotMessage::Accept { transfer, .. }
            | SnapshotMessage::Decline { transfer, .. }
            | SnapshotMessage::Chunk { transfer, .. }
            | SnapshotMessage::ChunkDone { transfer, .. }
            | SnapshotMessage::End { transfer, .. }
            | SnapshotMessage::Installed { transfer }
            | SnapshotMessage::Abort { transfer, .. } => *transfer,
        }
    }

    /// True for messages from the end that sends the rows.
    pub fn is_from_sender(&self) -> bool {
        match self {
            SnapshotMessage::Offer(_)
            | SnapshotMessage::Chunk { .. }
            | SnapshotMessage::End { .. } => true,
            SnapshotMessage::Abort { by_sender, .. } => *by_sender,
            _ => false,
        }
    }

    /// Bytes of opaque payload: rows and metadata.
    pub fn payload_bytes(&self) -> usize {
        match self {
            SnapshotMessage::Offer(offer) => {
                offer.range.start.len() + offer.range.end.as_ref().map_or(0, Bytes::len)
            }
            SnapshotMessage::Chunk { rows, .. } => rows.len(),
            SnapshotMessage::End { summary, .. } => summary.meta.len(),
            _ => 0,
        }
    }

    /// Appends the message's bytes to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        let mut open = |kind, transfer: &TransferId| {
            out.u8(kind);
            out.u64(transfer.boot);
            out.u64(transfer.number);
        };
        match self {
            SnapshotMessage::Offer(offer) => {
                open(OFFER, &offer.transfer);
                out.u64(offer.group.0);
                out.u64(offer.to.0);
                out.u64(offer.term.0);
                out.u64(offer.position.index.0);
                out.u64(offer.position.term.0);
                out.range(&offer.range);
                out.u64(offer.rows);
                out.bool(offer.resumed);
            }
            SnapshotMessage::Accept { transfer, from_chunk } => {
                open(ACCEPT, transfer);
                out.u64(*from_chunk);
            }
            SnapshotMessage::Decline { transfer, reason, retry_after } => {
                open(DECLINE, transfer);
                out.u8(reason.code());
                let retry_after = retry_after.min(&RETRY_AFTER_MAX);
                out.u64(u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX));
            }
            SnapshotMessage::Chunk { transfer, number, rows, crc } => {
                open(CHUNK, transfer);
                out.u64(*number);
                out.u32(*crc);
                out.bytes(rows);
            }
            SnapshotMessage::ChunkDone { transfer, number } => {
                open(CHUNK_DONE, transfer);
                out.u64(*number);
            }
            SnapshotMessage::End { transfer, summary } => {
                open(END, transfer);
                out.u64(summary.chunks);
                out.u64(summary.rows);
                out.u64(summary.digest);
                out.u64(summary.version);
                out.bytes(&summary.meta);
            }
            SnapshotMessage::Installed { transfer } => open(INSTALLED, transfer),
            SnapshotMessage::Abort { transfer, by_sender, reason } => {
                open(ABORT, transfer);
                out.bool(*by_sender);
                out.u8(reason.code());
            }
        }
    }

    /// Reads the bytes that [`SnapshotMessage::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<SnapshotMessage, DecodeError> {
        let kind = input.u8()?;
        let transfer = TransferId { boot: input.u64()?, number: input.u64()? };
        Ok(match kind {
            OFFER => SnapshotMessage::Offer(Offer {
                transfer,
                group: GroupId(input.u64()?),
                to: ReplicaId(input.u64()?),
                term: Term(input.u64()?),
                position: Position { index: Index(input.u64()?), term: Term(input.u64()?) },
                range: input.range()?,
                rows: input.u64()?,
                resumed: input.bool()?,
            }),
            ACCEPT => SnapshotMessage::Accept { transfer, from_chunk: input.u64()? },
            DECLINE => SnapshotMessage::Decline {
                transfer,
                reason: DeclineReason::from_code(input.u8()?)?,
                retry_after: Duration::from_millis(input.u64()?).min(RETRY_AFTER_MAX),
            },
            CHUNK => SnapshotMessage::Chunk {
                transfer,
                number: input.u64()?,
                crc: input.u32()?,
                rows: input.bytes()?,
            },
            CHUNK_DONE => SnapshotMessage::ChunkDone { transfer, number: input.u64()? },
            END => SnapshotMessage::End {
                transfer,
                summary: Summary {
                    chunks: input.u64()?,
                    rows: input.u64()?,
                    digest: input.u64()?,
                    version: input.u64()?,
                    meta: input.bytes()?,
                },
            },
            INSTALLED => SnapshotMessage::Installed { transfer },
            ABORT => SnapshotMessage::Abort {
                transfer,
                by_sender: input.bool()?,
                reason: AbortReason::from_code(input.u8()?)?,
            },
            _ => return Err(DecodeError("a snapshot message of an unknown kind")),
        })
    }
}

impl DeclineReason {
    /// All, in the order of their codes.
    pub const ALL: [DeclineReason; 4] = [
        DeclineReason::Busy,
        DeclineReason::NotWanted,
        DeclineReason::DiskFull,
        DeclineReason::Unavailable,
    ];

    /// The name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            DeclineReason::Busy => "busy",
            DeclineReason::NotWanted => "not_wanted",
            DeclineReason::DiskFull => "disk_full",
            DeclineReason::Unavailable => "unavailable",
        }
    }

    fn code(self) -> u8 {
        self as u8 + 1
    }

    fn from_code(code: u8) -> Result<DeclineReason, DecodeError> {
        let index = usize::from(code).checked_sub(1);
        let reason = index.and_then(|index| DeclineReason::ALL.get(index));
        reason.copied().ok_or(DecodeError("a snapshot was declined for an unknown reason"))
    }
}

impl AbortReason {
    /// All, in the order of their codes.
    pub const ALL: [AbortReason; 9] = [
        AbortReason::Cancelled,
        AbortReason::Superseded,
        AbortReason::Unknown,
        AbortReason::Corrupt,
        AbortReason::Unreadable,
        AbortReason::Unwritable,
        AbortReason::TimedOut,
        AbortReason::Protocol,
        AbortReason::Shutdown,
    ];

    /// The name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            AbortReason::Cancelled => "cancelled",
            AbortReason::Superseded => "superseded",
            AbortReason::Unknown => "unknown_transfer",
            AbortReason::Corrupt => "corrupt",
            AbortReason::Unreadable => "unreadable",
            AbortReason::Unwritable => "unwritable",
            AbortReason::TimedOut => "timed_out",
            AbortReason::Protocol => "protocol",
            AbortReason::Shutdown => "shutdown",
        }
    }

    fn code(self) -> u8 {
        self as u8 + 1
    }

    fn from_code(code: u8) -> Result<AbortReason, DecodeError> {
        let index = usize::from(code).checked_sub(1);
        let reason = index.and_then(|index| AbortReason::ALL.get(index));
        reason.copied().ok_or(DecodeError("a snapshot was aborted for an unknown reason"))
    }
}
