//! Load shedding for a client that sends without reading its replies.
//!
//! Once the read-ahead buffer is full, the client would block in its send, and both sides would
//! deadlock. So the connection keeps reading, but only finds the ends of requests, and drops and
//! counts them. When the client reads again, it gets the replies to the stored requests, then one
//! `BUSY` for each dropped request.
//!
//! Invariants:
//!
//! * Requests are dropped only after the client has read no reply for some time. Once it reads, the
//!   requests that it sent before are dropped too, and the connection stops reading until all
//!   dropped requests are answered.
//! * Memory for dropped requests is constant: a counter and a part of one request.
//! * A dropped request has no effect, and no later one is executed as if it had one: an open
//!   transaction fails, and the connection ends with an error where a dropped request would have
//!   changed how later ones are executed or answered.

use super::Connection;
use super::socket::Socket;
use crate::backend::Backend;
use crate::codec::{Arguments, Decoded, Decoder, DecoderLimits, is_http};
use crate::commands::table;
use crate::error::{CommandError, ErrorKind};
use crate::options::RespOptions;
use bytes::BytesMut;
use std::pin::pin;
use std::task::{Context, Poll};
use tokio::io::AsyncReadExt;

/// Longer arguments of a dropped request are not buffered.
const ARGUMENT_BYTES_MAX: usize = 256;

/// Dropped requests longer than this are not buffered.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Bytes per turn that load shedding scans for request boundaries: some tenths of a millisecond of
/// work for small requests.
const PIECE_BYTES: usize = 64 * 1024;

/// Bytes that a client may have sent before it began to read its replies: the capacity of the
/// socket buffers on both sides.
const IN_TRANSIT_BYTES_MAX: usize = 16 << 20;

/// Number of replies to dropped requests that count as one request towards a connection's limit per
/// turn.
const REPLIES_PER_REQUEST: u64 = 64;

/// The dropped requests of one connection.
pub(super) struct DroppedRequests {
    decoder: Decoder,
    /// The start of a request whose end has not arrived.
    buffer: BytesMut,
    arguments: Arguments,
    /// Number of stored bytes that have been searched for ends of requests; `None` when the search
    /// is complete.
    searched: Option<usize>,
    /// Number of complete requests in the stored bytes that are still to be executed.
    kept: usize,
    /// Number of dropped requests that are not answered yet.
    dropped: u64,
    /// Number of further bytes to drop after the client has begun to read: it may have sent them
    /// before.
    in_transit: usize,
    /// An `EXEC` or a `DISCARD` was dropped.
    ends_transaction: bool,
    /// The connection ends with this error, after all other replies.
    last: Option<CommandError>,
}

/// The effect of a request on later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    None,
    EndsTransaction,
    /// Later requests would be executed or answered differently.
    ChangesLaterOnes,
}

impl DroppedRequests {
    /// For a connection whose input is decoded by `decoder`.
    fn new(decoder: &Decoder, options: &RespOptions) -> DroppedRequests {
        let limits = DecoderLimits {
            argument_bytes_max: ARGUMENT_BYTES_MAX,
            request_bytes_max: REQUEST_BYTES_MAX,
            ..options.decoder_limits(false)
        };
        DroppedRequests {
            decoder: decoder.fork(limits),
            buffer: BytesMut::new(),
            arguments: Arguments::default(),
            searched: Some(0),
            kept: 0,
            dropped: 0,
            in_transit: 0,
            ends_transaction: false,
            last: None,
        }
    }

    /// True until the end of the last complete stored request is found; until then nothing is
    /// dropped.
    pub(super) fn is_searching(&self) -> bool {
        self.searched.is_some()
    }

    /// True if the next reply belongs to a dropped request.
    pub(super) fn is_next(&self) -> bool {
        self.searched.is_none() && self.kept == 0
    }

    /// Called when one of the stored requests has been executed.
    pub(super) fn note_taken(&mut self) {
        self.kept -= 1;
    }

    /// Counts the requests that end in `piece`, which follows the `searched` bytes already scanned.
    /// An empty piece ends the search.
    fn search(&mut self, searched: usize, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
        while self.next().is_some() {
            self.kept += 1;
        }
        let is_over = piece.is_empty() || self.last.is_some();
        self.searched = (!is_over).then_some(searched + piece.len());
    }

    /// Drops all complete requests in the buffer, or only the first.
    fn drop_requests(&mut self, only_first: bool) {
        while let Some(effect) = self.next() {
            if effect == Effect::ChangesLaterOnes {
                self.last = Some(CommandError::SHED_LAST);
                break;
            }
            self.dropped += 1;
            self.ends_transaction |= effect == Effect::EndsTransaction;
            if only_first {
                break;
            }
        }
        if self.last.is_some() {
            self.buffer.clear();
        }
    }

    /// Removes the next complete request from the buffer.
    fn next(&mut self) -> Option<Effect> {
        if self.last.is_some() {
            return None;
        }
        match self.decoder.decode(&mut self.buffer, &mut self.arguments) {
            Ok(Decoded::Incomplete) => None,
            Ok(Decoded::Request) => {
                let effect = effect(self.arguments.get(0), self.arguments.iter_from(1).next());
                self.arguments.clear();
                Some(effect)
            }
            Ok(Decoded::TooLarge(_)) => Some(effect(self.decoder.dropped_name(), None)),
            Err(error) => {
                self.last = Some(CommandError::request(format!("ERR {error}")));
                None
            }
        }
    }
}

/// The effect that the command `name` with the first argument `first` would have had.
fn effect(name: &[u8], first: Option<&[u8]>) -> Effect {
    match table::find(name).map(|command| command.name) {
        Some("exec" | "discard") => Effect::EndsTransaction,
        Some("hello" | "multi" | "quit" | "reset" | "select" | "watch") => Effect::ChangesLaterOnes,
        Some("client") if first.is_some_and(|it| it.eq_ignore_ascii_case(b"reply")) => {
            Effect::ChangesLaterOnes
        }
        None if is_http(name) => Effect::ChangesLaterOnes,
        _ => Effect::None,
    }
}

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Starts to drop requests if the client has read no reply for long enough; returns true if so.
    pub(super) fn start_shedding(&mut self) -> bool {
        let options = &self.context.server.options;
        if !self.accounting.is_blocked(options.shed_after) {
            return false;
        }
        tracing::info!(
            address = %self.state.client.address, unread_bytes = self.unsent(),
            "a Redis client sends requests without reading its replies; further requests get BUSY errors"
        );
        self.shedding = Some(DroppedRequests::new(&self.decoder, options));
        true
    }

    /// Searches the stored bytes for the end of the last complete request, then drops the requests
    /// that arrive while the client reads no replies. Returns true if there was progress.
    pub(super) fn poll_shed(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        let Some(shedding) = &mut self.shedding else { return Ok(false) };
        if let Some(searched) = shedding.searched {
            let rest = match searched.checked_sub(self.input.len()) {
                None => &self.input[searched..],
                Some(searched) => self.read_ahead.rest(searched),
            };
            shedding.search(searched, &rest[..rest.len().min(PIECE_BYTES)]);
            self.turn.bytes = 0;
            return Ok(true);
        }
        let is_blocked = self.accounting.is_blocked(self.context.server.options.shed_after);
        if is_blocked {
            shedding.in_transit = IN_TRANSIT_BYTES_MAX;
        } else if shedding.in_transit > 0
            && shedding.is_next()
            && shedding.dropped == 0
            && self.output.unsent().is_empty()
        {
            // The client may have read all replies and sent the following requests afterwards.
            shedding.in_transit = 0;
            return Ok(true);
        }
        // The rest of a partially dropped request must be dropped too.
        let only_first = shedding.in_transit == 0;
        if self.ended || only_first && !shedding.decoder.is_dropping() {
            return Ok(false);
        }
        shedding.buffer.reserve(PIECE_BYTES);
        let read = pin!(self.stream.read_buf(&mut shedding.buffer)).poll(context);
        let Poll::Ready(result) = read else {
            // The requests that were in transit have arrived while the client read the replies to
            // earlier ones.
            let has_ended = !is_blocked && shedding.kept == 0 && shedding.in_transit > 0;
            if has_ended {
                shedding.in_transit = 0;
            }
            return Ok(has_ended);
        };
        let bytes = result?;
        shedding.in_transit = shedding.in_transit.saturating_sub(bytes);
        shedding.drop_requests(only_first);
        self.note_read(bytes, usize::MAX);
        self.turn.bytes = 0;
        Ok(true)
    }

    /// Answers some dropped requests, and then continues with the requests after them; false if it
    /// must wait.
    pub(super) fn answer_dropped(&mut self) -> bool {
        // Earlier requests may still change the state of the connection.
        if !self.pipeline.is_empty() {
            return false;
        }
        let is_blocked = self.accounting.is_blocked(self.context.server.options.shed_after);
        // First, all requests that were sent before the client began to read must have arrived.
        let is_complete = |it: &mut DroppedRequests| it.in_transit == 0 || self.ended || is_blocked;
        let Some(mut shedding) = self.shedding.take_if(is_complete) else { return false };
        // The remaining bytes are the start of the first dropped request.
        self.input.clear();
        self.read_ahead = Default::default();
        if shedding.dropped > 0 {
            self.state.note_dropped(shedding.ends_transaction);
        }
        let answered = shedding.dropped.min(REPLIES_PER_REQUEST);
        for _ in 0..answered {
            let format = self.format();
            self.refuse(CommandError::SHED, format);
        }
        shedding.dropped -= answered;
        if shedding.dropped == 0 {
            if let Some(error) = shedding.last {
                if error.kind == ErrorKind::Request {
                    self.context.server.metrics.protocol_errors.inc();
                }
                let format = self.format();
                self.refuse(error, format);
                self.closing = true;
                self.linger = true;
                return true;
            }
            if !shedding.decoder.is_dropping() && (shedding.in_transit == 0 || self.ended) {
                self.decoder = Decoder::new(
                    self.context.server.options.decoder_limits(self.state.needs_login),
                );
                self.input = shedding.buffer;
                return true;
            }
            self.closing |= self.ended;
        }
        self.shedding = Some(shedding);
        answered > 0
    }
}
