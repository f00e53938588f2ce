//! The snapshot protocol, IO-free: sending and receiving for one node. Messages, requests and
//! reports go in; actions come out.
//!
//! | file | subject |
//! | --- | --- |
//! | `message` | the messages between two nodes, and their encoding |
//! | `outgoing`, `sender` | all transfers that a node sends, and one of them |
//! | `incoming`, `receiver` | all transfers that a node receives, and one of them |
//! | `rate` | the limit on sent bytes |

mod incoming;
pub mod message;
pub(super) mod outgoing;
mod rate;
mod receiver;
mod sender;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;

use super::SnapshotOptions;
use crate::descriptor::NodeId;
use crate::snapshot::event::SnapshotEvent;
use crate::snapshot::handle::Command;
use crate::snapshot::metrics::SnapshotMetrics;
use bytes::Bytes;
use flotilla_raft::Position;
use flotilla_storage::{GroupId, KeyRange};
use incoming::IncomingTransfers;
use message::{AbortReason, SnapshotMessage, Summary, TransferId};
use outgoing::{ExportChunk, ExportError, Order, OutgoingTransfers, PinnedExport};
use sender::Bounds;
use std::time::Duration;

pub(crate) struct Exchange {
    outgoing: OutgoingTransfers,
    incoming: IncomingTransfers,
}

/// Identifies an incoming transfer: each sender counts its own.
pub(crate) type IncomingId = (NodeId, TransferId);

/// An action of the service. Actions are performed in the order of the list.
pub(crate) enum Action {
    /// Send this message.
    Send(NodeId, SnapshotMessage),
    /// Report this event to the replica.
    Notify(SnapshotEvent),
    /// Pin the rows of a group; answered by `OutgoingTransfers::pinned`.
    Pin { transfer: TransferId, group: GroupId },
    /// Read the next rows of a pinned export; answered by `OutgoingTransfers::read`.
    Read { transfer: TransferId, bytes_max: usize },
    /// Release a pinned export.
    Unpin { transfer: TransferId },
    /// Start an import.
    Begin { key: IncomingId, group: GroupId, range: KeyRange },
    /// Write a chunk; answered by `IncomingTransfers::written`.
    Write { key: IncomingId, number: u64, rows: Bytes },
    /// Verify the import; answered by `IncomingTransfers::verified`.
    Verify { key: IncomingId, position: Position, summary: Summary },
    /// Replace the rows with the import; answered by `IncomingTransfers::swapped`.
    Swap { key: IncomingId },
    /// Drop an import.
    Drop { key: IncomingId },
    /// Report the result of the last swap to the replica.
    NotifyInstalled { key: IncomingId, group: GroupId, position: Position, meta: Bytes },
}

impl Exchange {
    pub(crate) fn new(options: &SnapshotOptions, metrics: SnapshotMetrics) -> Exchange {
        let bounds = Bounds {
            chunk_bytes: options.chunk_bytes,
            window_chunks: options.window_chunks,
            contact_timeout: options.resume_timeout,
            standstill_max: options.standstill_max,
        };
        let outgoing = OutgoingTransfers::new(
            options.boot,
            options.outgoing_max,
            options.bytes_per_second,
            bounds,
            metrics.clone(),
        );
        let incoming = IncomingTransfers::new(
            options.incoming_max,
            options.retry_after,
            bounds,
            options.free_disk.clone(),
            metrics,
        );
        Exchange { outgoing, incoming }
    }

    /// True while [`Exchange::tick`] must be called.
    pub(crate) fn is_active(&self) -> bool {
        self.outgoing.is_active() || self.incoming.is_active()
    }

    /// The snapshots that are being sent: their groups, their receivers, and the bytes so far.
    pub(crate) fn sent(&self) -> Vec<(GroupId, NodeId, u64)> {
        self.outgoing.sent()
    }

    pub(crate) fn command(&mut self, now: Duration, command: Command, out: &mut Vec<Action>) {
        match command {
            Command::Send { group, node, to, term } => {
                self.outgoing.send(now, Order { group, node, to, term }, out);
            }
            Command::Cancel { group } => self.outgoing.cancel(now, group, out),
            Command::OfferAnswer { from, transfer, wanted } => {
                self.incoming.offer_answer(now, (from, transfer), wanted, out);
            }
            Command::Install { group, from, transfer } => {
                self.incoming.install(now, group, (from, transfer), out);
            }
            Command::Discard { from, transfer } => {
                self.incoming.discard(now, (from, transfer), out);
            }
            Command::Receive { from, messages } => {
                for message in messages {
                    if message.is_from_sender() {
                        self.incoming.receive(now, from, message, out);
                    } else {
                        self.outgoing.receive(now, from, message, out);
                    }
                }
            }
            Command::Connected(node) => {
                self.outgoing.connected(now, node, out);
                self.incoming.connected(now, node, out);
            }
            Command::Shutdown => {
                self.outgoing.shutdown(out);
                self.incoming.shutdown(now, out);
            }
        }
    }

    pub(crate) fn pinned(
        &mut self,
        now: Duration,
        transfer: TransferId,
        result: Result<PinnedExport, ExportError>,
        out: &mut Vec<Action>,
    ) {
        self.outgoing.pinned(now, transfer, result, out);
    }

    pub(crate) fn read(
        &mut self,
        now: Duration,
        transfer: TransferId,
        result: Result<ExportChunk, ExportError>,
        out: &mut Vec<Action>,
    ) {
        self.outgoing.read(now, transfer, result, out);
    }

    pub(crate) fn written(
        &mut self,
        now: Duration,
        key: IncomingId,
        number: u64,
        problem: Option<AbortReason>,
        out: &mut Vec<Action>,
    ) {
        self.incoming.written(now, key, number, problem, out);
    }

    pub(crate) fn verified(
        &mut self,
        now: Duration,
        key: IncomingId,
        problem: Option<AbortReason>,
        out: &mut Vec<Action>,
    ) {
        self.incoming.verified(now, key, problem, out);
    }

    pub(crate) fn swapped(
        &mut self,
        now: Duration,
        key: IncomingId,
        is_ok: bool,
        out: &mut Vec<Action>,
    ) {
        self.incoming.swapped(now, key, is_ok, out);
    }

    pub(crate) fn tick(&mut self, now: Duration, out: &mut Vec<Action>) {
        self.outgoing.tick(now, out);
        self.incoming.tick(now, out);
    }
}
