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

use crate::codec::{Arguments, Decoded, Decoder, DecoderLimits, is_http};
use crate::commands::table;
use crate::error::CommandError;
use crate::options::RespOptions;
use bytes::BytesMut;

/// Longer arguments of a dropped request are not buffered.
const ARGUMENT_BYTES_MAX: usize = 256;

/// Dropped requests longer than this are not buffered.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The dropped requests of one connection.
pub(super) struct DroppedRequests {
    pub(super) decoder: Decoder,
    /// The start of a request whose end has not arrived.
    pub(super) buffer: BytesMut,
    arguments: Arguments,
    /// Number of stored bytes that have been searched for ends of requests; `None` when the search
    /// is complete.
    pub(super) searched: Option<usize>,
    /// Number of complete requests in the stored bytes that are still to be executed.
    pub(super) kept: usize,
    /// Number of dropped requests that are not answered yet.
    pub(super) dropped: u64,
    /// Number of further bytes to drop after the client has begun to read: it may have sent them
    /// before.
    pub(super) in_transit: usize,
    /// An `EXEC` or a `DISCARD` was dropped.
    pub(super) ends_transaction: bool,
    /// The connection ends with this error, after all other replies.
    pub(super) last: Option<CommandError>,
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
    pub(super) fn new(decoder: &Decoder, options: &RespOptions) -> DroppedRequests {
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
    pub(super) fn search(&mut self, searched: usize, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
        while self.next().is_some() {
            self.kept += 1;
        }
        let is_over = piece.is_empty() || self.last.is_some();
        self.searched = (!is_over).then_some(searched + piece.len());
    }

    /// Drops all complete requests in the buffer, or only the first.
    pub(super) fn drop_requests(&mut self, only_first: bool) {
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
