//! The receiving end of one transfer: gets the replica's consent, writes chunks in order, and
//! verifies the whole before it reports the snapshot.
//!
//! Invariants:
//!
//! * A chunk is written once, in order, and only if its checksum is right. Repeated chunks and
//!   those out of order change nothing.
//! * A snapshot is reported to the replica only after the store has verified rows and digest
//!   against the sender's summary.
//! * Once the rows are verified, no message of a peer ends the transfer.
//!
//! What is absent: the disk and the clock.

use super::message::{AbortReason, DeclineReason, Offer, SnapshotMessage, Summary, TransferId};
use super::sender::{Bounds, LARGE_MESSAGE_TIMEOUTS};
use crate::descriptor::NodeId;
use bytes::Bytes;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// The replica is deciding about the offer.
    Asked,
    /// Chunks are arriving.
    Receiving,
    /// All chunks have arrived; not all are written.
    Writing(Summary),
    /// The store is verifying the rows.
    Verifying(Summary),
    /// The snapshot was reported to the replica, which has to decide.
    Ready(Summary),
    /// The store is replacing the rows.
    Installing(Summary),
}

/// An action that a receiver requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReceiverAction {
    /// Start an import.
    Begin,
    /// Write this chunk.
    Write { number: u64, rows: Bytes },
    /// Verify the import.
    Verify(Summary),
    /// Report to the replica that the snapshot is ready.
    NotifyReady,
    /// Replace the old rows.
    Swap,
    /// Send this message to the sender.
    Send(SnapshotMessage),
    /// The transfer is over: forget it, and drop the import if there is one.
    End(ReceiveOutcome),
}

/// How a transfer ended at this end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReceiveOutcome {
    Installed {
        meta: Bytes,
    },
    /// Replacing the rows failed.
    InstallFailed,
    Declined(DeclineReason),
    Aborted(AbortReason),
}

#[derive(Debug)]
pub(crate) struct Receiver {
    offer: Offer,
    from: NodeId,
    bounds: Bounds,
    phase: Phase,
    /// The number of the next chunk.
    next: u64,
    /// Number of written chunks.
    written: u64,
    began_at: Duration,
    contact_at: Duration,
    moved_at: Duration,
}

impl Receiver {
    /// Creates the receiver for an offer that this node can accept, provided that the replica needs
    /// the snapshot.
    pub(crate) fn new(offer: Offer, from: NodeId, bounds: Bounds, now: Duration) -> Receiver {
        Receiver {
            offer,
            from,
            bounds,
            phase: Phase::Asked,
            next: 0,
            written: 0,
            began_at: now,
            contact_at: now,
            moved_at: now,
        }
    }

    pub(crate) fn offer(&self) -> &Offer {
        &self.offer
    }

    pub(crate) fn from(&self) -> NodeId {
        self.from
    }

    pub(crate) fn began_at(&self) -> Duration {
        self.began_at
    }

    fn transfer(&self) -> TransferId {
        self.offer.transfer
    }

    /// True once the rows are verified: a newer offer has to wait, and the transfer no longer
    /// depends on the sender.
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Ready(_) | Phase::Installing(_))
    }

    /// True while the replica may still request the installation.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready(_))
    }

    /// True while the store verifies or installs the import.
    pub(crate) fn is_settling(&self) -> bool {
        matches!(self.phase, Phase::Verifying(_) | Phase::Installing(_))
    }

    /// True if this chunk would be written.
    pub(crate) fn awaits(&self, number: u64) -> bool {
        self.phase == Phase::Receiving && number == self.next
    }

    /// Ends the transfer and sends the reason to the sender.
    pub(crate) fn abort(&self, reason: AbortReason) -> Vec<ReceiverAction> {
        let message =
            SnapshotMessage::Abort { transfer: self.transfer(), by_sender: false, reason };
        vec![ReceiverAction::Send(message), ReceiverAction::End(ReceiveOutcome::Aborted(reason))]
    }

    fn decline(&self, reason: DeclineReason, retry_after: Duration) -> Vec<ReceiverAction> {
        let transfer = self.transfer();
        let message = SnapshotMessage::Decline { transfer, reason, retry_after };
        vec![ReceiverAction::Send(message), ReceiverAction::End(ReceiveOutcome::Declined(reason))]
    }

    /// Handles the replica's decision about the offer.
    pub(crate) fn answered(
        &mut self,
        now: Duration,
        wanted: bool,
        retry_after: Duration,
    ) -> Vec<ReceiverAction> {
        if self.phase != Phase::Asked {
            return Vec::new();
        }
        if !wanted {
            return self.decline(DeclineReason::NotWanted, retry_after);
        }
        self.phase = Phase::Receiving;
        self.moved_at = now;
        vec![ReceiverAction::Begin, self.accept_message()]
    }

    fn accept_message(&self) -> ReceiverAction {
        let (transfer, from_chunk) = (self.transfer(), self.next);
        ReceiverAction::Send(SnapshotMessage::Accept { transfer, from_chunk })
    }

    /// The acknowledgement of the first `chunks` chunks, if there are any.
    fn done_message(&self, chunks: u64) -> Option<ReceiverAction> {
        let (transfer, number) = (self.transfer(), chunks.checked_sub(1)?);
        Some(ReceiverAction::Send(SnapshotMessage::ChunkDone { transfer, number }))
    }

    /// Handles a message of the sender.
    pub(crate) fn receive(
        &mut self,
        now: Duration,
        message: SnapshotMessage,
    ) -> Vec<ReceiverAction> {
        self.contact_at = now;
        match message {
            SnapshotMessage::Offer(offer) if !self.is_same(&offer) => {
                self.fail(AbortReason::Protocol)
            }
            SnapshotMessage::Offer(_) => self.progress(),
            SnapshotMessage::Chunk { number, rows, crc, .. } => self.chunk(now, number, rows, crc),
            SnapshotMessage::End { summary, .. } => self.receive_summary(now, summary),
            SnapshotMessage::Abort { reason, .. } => match self.phase {
                Phase::Ready(_) | Phase::Installing(_) => Vec::new(),
                _ => vec![ReceiverAction::End(ReceiveOutcome::Aborted(reason))],
            },
            SnapshotMessage::Accept { .. }
            | SnapshotMessage::Decline { .. }
            | SnapshotMessage::ChunkDone { .. }
            | SnapshotMessage::Installed { .. } => Vec::new(),
        }
    }

    /// Sends the receiver's progress to the sender, which may have missed earlier reports.
    pub(crate) fn progress(&self) -> Vec<ReceiverAction> {
        match self.phase {
            Phase::Asked => Vec::new(),
            // First the message that frees the sender's window, then the one that requests chunks
            // again.
            Phase::Receiving => {
                self.done_message(self.written).into_iter().chain([self.accept_message()]).collect()
            }
            // Only a sender before 0.2.3 sends no chunk, and nothing else keeps it from timing out.
            _ if self.next == 0 => vec![self.accept_message()],
            // An accept would request the summary again, whose record can be large. No chunk
            // follows, so the first may leave the window before it is written.
            _ => self.done_message(self.written.max(1)).into_iter().collect(),
        }
    }

    /// True if `offer` is a repeat of this transfer's offer.
    fn is_same(&self, offer: &Offer) -> bool {
        let resumed = self.offer.resumed;
        Offer { resumed, ..offer.clone() } == self.offer
    }

    /// Handles an error of the sender; verified rows are kept all the same.
    fn fail(&mut self, reason: AbortReason) -> Vec<ReceiverAction> {
        if self.is_complete() { Vec::new() } else { self.abort(reason) }
    }

    fn chunk(&mut self, now: Duration, number: u64, rows: Bytes, crc: u32) -> Vec<ReceiverAction> {
        if !self.awaits(number) {
            // Repeated, or after a lost chunk: the sender will ask where to continue.
            return Vec::new();
        }
        if self.next - self.written >= self.bounds.window_chunks as u64 {
            return self.fail(AbortReason::Protocol);
        }
        if crc32c::crc32c(&rows) != crc {
            return self.fail(AbortReason::Corrupt);
        }
        self.next += 1;
        self.moved_at = now;
        vec![ReceiverAction::Write { number, rows }]
    }

    fn receive_summary(&mut self, now: Duration, summary: Summary) -> Vec<ReceiverAction> {
        if self.phase != Phase::Receiving || summary.chunks > self.next {
            return Vec::new();
        }
        if summary.chunks < self.next {
            return self.fail(AbortReason::Protocol);
        }
        self.phase = Phase::Writing(summary);
        self.moved_at = now;
        self.verify_if_written()
    }

    fn verify_if_written(&mut self) -> Vec<ReceiverAction> {
        let Phase::Writing(summary) = &self.phase else { return Vec::new() };
        if self.written < summary.chunks {
            return Vec::new();
        }
        debug_assert_eq!(self.next, summary.chunks, "all chunks have arrived");
        let summary = summary.clone();
        self.phase = Phase::Verifying(summary.clone());
        vec![ReceiverAction::Verify(summary)]
    }

    /// The store has written a chunk, or failed to.
    pub(crate) fn written(
        &mut self,
        now: Duration,
        number: u64,
        problem: Option<AbortReason>,
    ) -> Vec<ReceiverAction> {
        if let Some(reason) = problem {
            return self.fail(reason);
        }
        assert_eq!(number, self.written, "chunks are written in order");
        self.written += 1;
        self.moved_at = now;
        let mut actions: Vec<ReceiverAction> =
            self.done_message(self.written).into_iter().collect();
        actions.extend(self.verify_if_written());
        actions
    }

    /// The store has verified rows and digest. `problem`: they differ from what was sent, or the
    /// disk failed.
    pub(crate) fn verified(
        &mut self,
        now: Duration,
        problem: Option<AbortReason>,
    ) -> Vec<ReceiverAction> {
        let Phase::Verifying(summary) = &self.phase else { return Vec::new() };
        if let Some(reason) = problem {
            return self.abort(reason);
        }
        self.phase = Phase::Ready(summary.clone());
        self.moved_at = now;
        vec![ReceiverAction::NotifyReady]
    }

    /// The replica requests the installation.
    pub(crate) fn install(&mut self) -> Vec<ReceiverAction> {
        let Phase::Ready(summary) = &self.phase else { return Vec::new() };
        self.phase = Phase::Installing(summary.clone());
        vec![ReceiverAction::Swap]
    }

    /// The replica no longer needs the snapshot.
    pub(crate) fn discard(&self) -> Vec<ReceiverAction> {
        match self.phase {
            Phase::Installing(_) => Vec::new(),
            _ => self.abort(AbortReason::Cancelled),
        }
    }

    /// The store has replaced the rows, or failed to.
    pub(crate) fn swapped(&mut self, is_ok: bool) -> Vec<ReceiverAction> {
        let Phase::Installing(summary) = &self.phase else {
            unreachable!("a swap was reported that was never requested")
        };
        if is_ok {
            let message = SnapshotMessage::Installed { transfer: self.transfer() };
            let meta = summary.meta.clone();
            return vec![
                ReceiverAction::End(ReceiveOutcome::Installed { meta }),
                ReceiverAction::Send(message),
            ];
        }
        let reason = AbortReason::Unwritable;
        let message =
            SnapshotMessage::Abort { transfer: self.transfer(), by_sender: false, reason };
        vec![ReceiverAction::End(ReceiveOutcome::InstallFailed), ReceiverAction::Send(message)]
    }

    /// Checks the timeouts.
    pub(crate) fn tick(&mut self, now: Duration, retry_after: Duration) -> Vec<ReceiverAction> {
        // This end cannot know whether a large message is on its way.
        let silence_max = self.bounds.contact_timeout * LARGE_MESSAGE_TIMEOUTS;
        let silent = now.saturating_sub(self.contact_at) >= silence_max;
        let still = now.saturating_sub(self.moved_at) >= self.bounds.standstill_max;
        match self.phase {
            Phase::Asked => {
                let waited = now.saturating_sub(self.began_at);
                if waited < self.bounds.contact_timeout {
                    return Vec::new();
                }
                self.decline(DeclineReason::Busy, retry_after)
            }
            Phase::Receiving | Phase::Writing(_) if silent || still => {
                self.abort(AbortReason::TimedOut)
            }
            Phase::Ready(_) if still => self.abort(AbortReason::TimedOut),
            // No timeout while the store works: it always reports back.
            _ => Vec::new(),
        }
    }
}
