//! The sending end of one transfer: offers the snapshot, sends chunks within a window, and repeats
//! lost ones.
//!
//! Chunks are kept until the receiver has written them, so that a lost connection costs a window
//! and not the transfer. The receiver determines where to continue.
//!
//! Invariants:
//!
//! * Chunks are sent in order, and again in order from the one that the receiver requests.
//! * A chunk is repeated only if the receiver lacks it when it answers a later offer. On a slow link,
//!   the answers to earlier offers arrive while the chunk is on its way.
//! * Unwritten chunks hold at most the window, or one chunk that is larger.
//! * A transfer ends if its receiver has not replied, or made no progress, for too long.
//!
//! What is absent: reading the rows, the rate, and the clock.

use super::message::{AbortReason, DeclineReason, Offer, SnapshotMessage, Summary, TransferId};
use crate::descriptor::NodeId;
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use std::collections::VecDeque;
use std::time::Duration;

/// A receiver without a reply for this long is asked for its progress.
pub(crate) const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Messages that are larger than the window multiply the contact timeout by this, since no
/// other message crosses the connection while they do.
pub(super) const LARGE_MESSAGE_TIMEOUTS: u32 = 4;

/// The bounds of one transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) chunk_bytes: usize,
    pub(crate) window_chunks: usize,
    /// The longest time without a message of the other end.
    pub(crate) contact_timeout: Duration,
    /// The longest time without progress.
    pub(crate) standstill_max: Duration,
}

/// How a transfer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    Installed,
    Declined { reason: DeclineReason, retry_after: Duration },
    Aborted(AbortReason),
}

#[derive(Debug)]
struct UnwrittenChunk {
    number: u64,
    rows: Bytes,
    crc: u32,
    /// The number of offers that went before the chunk's latest copy.
    offers_before: u64,
}

#[derive(Debug)]
pub(crate) struct Sender {
    offer: Offer,
    to: NodeId,
    bounds: Bounds,
    accepted: bool,
    /// Sent chunks that are not known to be written, in order.
    kept: VecDeque<UnwrittenChunk>,
    kept_bytes: usize,
    /// The number of the next chunk to be read.
    next: u64,
    is_reading: bool,
    summary: Option<Summary>,
    /// The number of offers that went before the summary's latest copy.
    offers_before_summary: u64,
    /// The numbers of repeated offers and of their answers, which come in order. After a loss, an
    /// answer is taken for that of an earlier offer, which only delays a repetition.
    offers: u64,
    answers: u64,
    began_at: Duration,
    offered_at: Duration,
    contact_at: Duration,
    moved_at: Duration,
}

/// The reaction of a sender to one message.
#[derive(Debug, Default)]
pub(crate) struct SenderStep {
    pub(crate) messages: Vec<SnapshotMessage>,
    pub(crate) ending: Option<SendOutcome>,
}

impl SenderStep {
    fn send(message: SnapshotMessage) -> SenderStep {
        SenderStep { messages: vec![message], ending: None }
    }

    fn end(ending: SendOutcome) -> SenderStep {
        SenderStep { messages: Vec::new(), ending: Some(ending) }
    }
}

impl Sender {
    /// A transfer to `to`, and its first offer.
    pub(crate) fn new(
        offer: Offer,
        to: NodeId,
        bounds: Bounds,
        now: Duration,
    ) -> (Sender, SnapshotMessage) {
        let sender = Sender {
            offer,
            to,
            bounds,
            accepted: false,
            kept: VecDeque::new(),
            kept_bytes: 0,
            next: 0,
            is_reading: false,
            summary: None,
            offers_before_summary: 0,
            offers: 0,
            answers: 0,
            began_at: now,
            offered_at: now,
            contact_at: now,
            moved_at: now,
        };
        let offer_message = sender.offer_message();
        (sender, offer_message)
    }

    pub(crate) fn offer(&self) -> &Offer {
        &self.offer
    }

    pub(crate) fn to(&self) -> NodeId {
        self.to
    }

    pub(crate) fn began_at(&self) -> Duration {
        self.began_at
    }

    fn transfer(&self) -> TransferId {
        self.offer.transfer
    }

    fn offer_message(&self) -> SnapshotMessage {
        SnapshotMessage::Offer(Offer { resumed: self.accepted, ..self.offer.clone() })
    }

    fn abort(&self, reason: AbortReason) -> SenderStep {
        let message = SnapshotMessage::Abort { transfer: self.transfer(), by_sender: true, reason };
        SenderStep { messages: vec![message], ending: Some(SendOutcome::Aborted(reason)) }
    }

    /// True if another chunk should be read now: the window has room, and rows are left.
    pub(crate) fn needs_rows(&self) -> bool {
        let window_bytes = self.bounds.chunk_bytes * self.bounds.window_chunks;
        let fits = self.kept.is_empty()
            || (self.kept.len() < self.bounds.window_chunks
                && self.kept_bytes + self.bounds.chunk_bytes <= window_bytes);
        self.accepted && self.summary.is_none() && !self.is_reading && fits
    }

    /// Rows are being read; [`Sender::rows`] or [`Sender::end_of_rows`] takes the result.
    pub(crate) fn reading(&mut self) {
        debug_assert!(self.needs_rows(), "rows are read when there is room for them");
        self.is_reading = true;
    }

    /// The message with the next chunk.
    pub(crate) fn rows(&mut self, rows: Bytes) -> SnapshotMessage {
        assert!(self.is_reading, "rows arrived that were not requested");
        self.is_reading = false;
        self.add_chunk(rows)
    }

    fn add_chunk(&mut self, rows: Bytes) -> SnapshotMessage {
        let kept = UnwrittenChunk {
            number: self.next,
            crc: crc32c::crc32c(&rows),
            rows,
            offers_before: self.offers,
        };
        self.next += 1;
        self.kept_bytes += kept.rows.len();
        let message = self.chunk(&kept);
        self.kept.push_back(kept);
        debug_assert!(self.kept.len() <= self.bounds.window_chunks.max(1), "chunks fit the window");
        message
    }

    /// All rows have been read. Returns the last messages.
    pub(crate) fn end_of_rows(
        &mut self,
        rows: u64,
        digest: u64,
        version: u64,
        meta: Bytes,
    ) -> Vec<SnapshotMessage> {
        assert!(self.is_reading, "the end of rows was reported without a request");
        self.is_reading = false;
        let mut messages = Vec::new();
        if self.next == 0 {
            // A receiver that has the summary shows that it is alive by acknowledging a chunk.
            messages.push(self.add_chunk(Bytes::new()));
        }
        let summary = Summary { chunks: self.next, rows, digest, version, meta };
        self.summary = Some(summary.clone());
        self.offers_before_summary = self.offers;
        messages.push(SnapshotMessage::End { transfer: self.transfer(), summary });
        messages
    }

    fn chunk(&self, kept: &UnwrittenChunk) -> SnapshotMessage {
        SnapshotMessage::Chunk {
            transfer: self.transfer(),
            number: kept.number,
            rows: kept.rows.clone(),
            crc: kept.crc,
        }
    }

    /// Handles a message of the receiver.
    pub(crate) fn receive(&mut self, now: Duration, message: SnapshotMessage) -> SenderStep {
        self.contact_at = now;
        match message {
            SnapshotMessage::Accept { from_chunk, .. } => self.go_on(now, from_chunk),
            SnapshotMessage::ChunkDone { number, .. } => self.written(now, number),
            SnapshotMessage::Decline { reason, retry_after, .. } => {
                SenderStep::end(SendOutcome::Declined { reason, retry_after })
            }
            SnapshotMessage::Installed { .. } if self.summary.is_some() => {
                SenderStep::end(SendOutcome::Installed)
            }
            SnapshotMessage::Abort { reason, .. } => SenderStep::end(SendOutcome::Aborted(reason)),
            SnapshotMessage::Installed { .. }
            | SnapshotMessage::Offer(_)
            | SnapshotMessage::Chunk { .. }
            | SnapshotMessage::End { .. } => self.abort(AbortReason::Protocol),
        }
    }

    fn go_on(&mut self, now: Duration, from_chunk: u64) -> SenderStep {
        if from_chunk > self.next {
            return self.abort(AbortReason::Protocol);
        }
        if !self.accepted {
            self.accepted = true;
            self.moved_at = now;
            // A receiver does not answer offers while its replica decides.
            self.answers = self.offers;
        }
        self.answers = self.offers.min(self.answers + 1);
        let written = self.kept.front().map_or(self.next, |kept| kept.number);
        if from_chunk < written {
            // A stale message, sent before the receiver wrote the latest chunks.
            return SenderStep::default();
        }
        let wanted = self.kept.iter().find(|kept| kept.number == from_chunk);
        let offers_before = wanted.map_or(self.offers_before_summary, |kept| kept.offers_before);
        if self.answers <= offers_before && !planted(Mutation::RepeatChunksInFlight) {
            return SenderStep::default();
        }
        self.kept.iter_mut().for_each(|kept| kept.offers_before = self.offers);
        self.offers_before_summary = self.offers;
        let missing = self.kept.iter().filter(|kept| kept.number >= from_chunk);
        let mut messages: Vec<SnapshotMessage> = missing.map(|kept| self.chunk(kept)).collect();
        if let Some(summary) = &self.summary {
            let (transfer, summary) = (self.transfer(), summary.clone());
            messages.push(SnapshotMessage::End { transfer, summary });
        }
        SenderStep { messages, ending: None }
    }

    fn written(&mut self, now: Duration, number: u64) -> SenderStep {
        if number >= self.next {
            return self.abort(AbortReason::Protocol);
        }
        while self.kept.front().is_some_and(|kept| kept.number <= number) {
            let kept = self.kept.pop_front().expect("seen just now");
            self.kept_bytes -= kept.rows.len();
            self.moved_at = now;
        }
        SenderStep::default()
    }

    /// The connection is up again: requests the receiver's progress.
    pub(crate) fn connected(&mut self, now: Duration) -> SnapshotMessage {
        // Earlier offers were lost with the connection.
        self.answers = self.offers;
        self.repeat_offer(now)
    }

    fn repeat_offer(&mut self, now: Duration) -> SnapshotMessage {
        self.offered_at = now;
        self.offers += 1;
        self.offer_message()
    }

    /// True if a row or the shard's record is in flight, and is larger than the window.
    pub(crate) fn sends_large_message(&self) -> bool {
        let record = self.summary.iter().map(|summary| &summary.meta);
        let mut payloads = self.kept.iter().map(|chunk| &chunk.rows).chain(record);
        payloads.any(|it| it.len() > self.bounds.chunk_bytes * self.bounds.window_chunks)
    }

    /// Checks the timeouts. `is_link_busy`: some transfer sends a large message to the same node.
    pub(crate) fn tick(&mut self, now: Duration, is_link_busy: bool) -> SenderStep {
        let timeouts = if is_link_busy { LARGE_MESSAGE_TIMEOUTS } else { 1 };
        let silent = now.saturating_sub(self.contact_at);
        let still = now.saturating_sub(self.moved_at);
        if silent >= self.bounds.contact_timeout * timeouts || still >= self.bounds.standstill_max {
            return self.abort(AbortReason::TimedOut);
        }
        if now.saturating_sub(self.offered_at.max(self.contact_at)) >= REPEAT_AFTER {
            return SenderStep::send(self.repeat_offer(now));
        }
        SenderStep::default()
    }

    /// Ends the transfer; returns the message for the receiver.
    pub(crate) fn end(&self, reason: AbortReason) -> SnapshotMessage {
        SnapshotMessage::Abort { transfer: self.transfer(), by_sender: true, reason }
    }
}
