//! The messages between two nodes about a snapshot, and their encoding.
//!
//! `docs/internals/formats/peer-protocol.md` lists the bytes. Rows inside a chunk are opaque here: the store encodes
//! and decodes them.
//!
//! Invariants:
//!
//! * Every message names its transfer; messages of an unknown transfer change nothing.
//! * Decoding never panics and reserves no memory that the input does not back.

use crate::codec;
use crate::codec::Codec;
use bytes::Bytes;
use flotilla_raft::{Position, ReplicaId, Term};
use flotilla_storage::{GroupId, KeyRange};
use std::time::Duration;

/// Identifies one transfer by the sending node's process run and a counter. Never reused by that
/// node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId {
    /// The number of the sender's process run on its data directory.
    pub boot: u64,
    /// Counted by the sender from 1 in that run.
    pub number: u64,
}

codec! { struct TransferId { boot, number } }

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
    /// The replica that is to install the snapshot; any other must decline.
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

codec! { struct Offer { transfer, group, to, term, position, range, rows, resumed } }

/// Why a receiver declines a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclineReason {
    /// The receiver already has its maximum number of incoming transfers.
    Busy,
    /// The receiver's replica does not need the snapshot.
    NotWanted,
    /// The receiver's disk has no space for the snapshot.
    DiskFull,
    /// The receiver cannot write now, or is stopping.
    Unavailable,
}

codec! {
    enum DeclineReason, unknown "a snapshot was declined for an unknown reason" {
        [1] => Busy,
        [2] => NotWanted,
        [3] => DiskFull,
        [4] => Unavailable,
    }
}

/// Why one end aborts a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortReason {
    /// The sender no longer leads, or the snapshot is no longer needed.
    Cancelled,
    /// A newer transfer for the same replica replaces this transfer.
    Superseded,
    /// The node has no record of the transfer, which started before a restart.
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

codec! {
    enum AbortReason, unknown "a snapshot was aborted for an unknown reason" {
        [1] => Cancelled,
        [2] => Superseded,
        [3] => Unknown,
        [4] => Corrupt,
        [5] => Unreadable,
        [6] => Unwritable,
        [7] => TimedOut,
        [8] => Protocol,
        [9] => Shutdown,
    }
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

codec! { struct Summary { chunks, rows, digest, version, meta } }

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
    /// From the receiver: this chunk and all before it are written. After the `End`, the first
    /// chunk may be acknowledged earlier.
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

codec! {
    pub enum SnapshotMessage, unknown "a snapshot message of an unknown kind" {
        [1] => Offer(offer),
        [2] => Accept { transfer, from_chunk },
        [3] => Decline { transfer, reason, retry_after via retry_delay },
        [4] => Chunk { transfer, number, crc, rows },
        [5] => ChunkDone { transfer, number },
        [6] => End { transfer, summary },
        [7] => Installed { transfer },
        [8] => Abort { transfer, by_sender, reason },
    }
}

/// A delay in milliseconds, limited to an hour at both ends: time arithmetic with a larger one could overflow.
mod retry_delay {
    use crate::codec::{DecodeError, Reader, Writer};
    use std::time::Duration;

    const MAX: Duration = Duration::from_secs(3600);

    pub(super) fn encode(delay: &Duration, out: &mut Writer<'_>) {
        out.u64(MAX.min(*delay).as_millis() as u64);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Duration, DecodeError> {
        Ok(Duration::from_millis(input.u64()?).min(MAX))
    }
}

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
        self.payload_len()
    }
}

impl DeclineReason {
    /// All reasons, in the order of their codes.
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
}

impl AbortReason {
    /// All reasons, in the order of their codes.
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
}
