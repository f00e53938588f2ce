//! Decodes requests from a stream of bytes that may be split at any position.
//!
//! Accepts what Redis 7 accepts and reports errors with its texts. A protocol error ends the
//! connection, because the start of the next request is unknown. A well-formed request that exceeds
//! this server's limits is different: its bytes are dropped as they arrive, it is reported once,
//! and decoding continues.
//!
//! Invariants:
//!
//! * The first `position` bytes of the input are already parsed and belong to the unfinished
//!   request. Between two invocations of `decode` the caller only appends to the input.
//! * No bytes of a request that is too large remain in the input.

use super::{Arguments, Span, inline, parse_integer};
use bytes::{Buf, BytesMut};

/// An upper bound on the length of a command name.
const NAME_BYTES_MAX: usize = 32;

/// A larger request has made the receive buffer grow.
const ORDINARY_REQUEST_BYTES_MAX: usize = 64 << 10;

/// Limits of a request.
#[derive(Clone, Copy, Debug)]
pub struct DecoderLimits {
    /// The maximum announced length of one argument; more is a protocol error. Redis calls it
    /// `proto-max-bulk-len`. 512 MiB by default.
    pub bulk_bytes_max: u64,
    /// The maximum length of an argument. A longer one is dropped and its request reported as too
    /// large. 8 MiB by default, as for values.
    pub argument_bytes_max: usize,
    /// The maximum length of a request. A longer one is dropped and reported as too large. 32 MiB
    /// by default.
    pub request_bytes_max: usize,
    /// The maximum number of arguments; more are a protocol error. 1,048,576 by default.
    pub arguments_max: usize,
    /// The maximum length of an inline request or a length header; more is a protocol error. 64 KiB
    /// by default, as in Redis.
    pub line_bytes_max: usize,
}

impl Default for DecoderLimits {
    fn default() -> Self {
        DecoderLimits {
            bulk_bytes_max: 512 << 20,
            argument_bytes_max: 8 << 20,
            request_bytes_max: 32 << 20,
            arguments_max: 1 << 20,
            line_bytes_max: 64 << 10,
        }
    }
}

/// The bytes are not a valid request. Close the connection after sending this error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is not a number, or too large.
    #[error("Protocol error: invalid multibulk length")]
    InvalidArrayLength,
    /// The length of an argument is not a number, negative, or too large.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument does not begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*got))]
    ExpectedBulk {
        /// The byte found instead; a space if it is not printable.
        got: u8,
    },
    /// An inline request exceeds the maximum length.
    #[error("Protocol error: too big inline request")]
    InlineTooLong,
    /// The header with the number of arguments exceeds the maximum length.
    #[error("Protocol error: too big mbulk count string")]
    ArrayLengthTooLong,
    /// The header with the length of an argument exceeds the maximum length.
    #[error("Protocol error: too big bulk count string")]
    BulkLengthTooLong,
    /// An inline request has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// The result of [`Decoder::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// No complete request: more bytes are needed.
    Incomplete,
    /// A request, with at least one argument.
    Request,
    /// A request that exceeded a limit; its bytes were dropped.
    TooLarge(TooLarge),
}

/// Imports recognize a rejected size by these words, because such errors have no code of their own.
pub const EXCEEDS_LIMIT: &str = "exceeds the limit of";

/// The limit that a request exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    /// The length of one argument.
    #[error("an argument of {bytes} bytes {EXCEEDS_LIMIT} {bytes_max}")]
    Argument {
        /// The announced length.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The length of the whole request.
    #[error("the request {EXCEEDS_LIMIT} {bytes_max} bytes")]
    Request {
        /// The limit.
        bytes_max: u64,
    },
}

/// Decodes the requests of one connection.
#[derive(Debug)]
pub struct Decoder {
    limits: DecoderLimits,
    /// Bytes at the start of the input that are already parsed.
    position: usize,
    /// Bytes after `position` that are known to contain no line end.
    scanned: usize,
    /// Missing arguments of the current request; 0 between requests.
    remaining: usize,
    /// The announced length of the argument at `position`, once its header is parsed.
    bulk: Option<usize>,
    /// Set while the current request is being dropped.
    too_large: Option<TooLarge>,
    /// Bytes of the current argument that are still to be dropped.
    skip: u64,
    /// The command name of the last dropped request.
    dropped_name: Vec<u8>,
    spans: Vec<Span>,
}

fn check(limits: &DecoderLimits) {
    assert!(
        limits.request_bytes_max < u32::MAX as usize / 2,
        "offsets within a request must fit a u32"
    );
}

impl Decoder {
    /// Replaces the limits, for all requests after the present one.
    ///
    /// # Panics
    ///
    /// As [`Decoder::new`].
    pub fn limit(&mut self, limits: DecoderLimits) {
        check(&limits);
        self.limits = limits;
    }

    /// A decoder at the start of a connection.
    ///
    /// # Panics
    ///
    /// If `limits` allow a request of 2 GiB or more: offsets within a request are u32.
    pub fn new(limits: DecoderLimits) -> Self {
        check(&limits);
        Decoder {
            limits,
            position: 0,
            scanned: 0,
            remaining: 0,
            bulk: None,
            too_large: None,
            skip: 0,
            dropped_name: Vec::new(),
            spans: Vec::new(),
        }
    }

    /// Creates a second decoder with other `limits` for the same stream. Pass it this decoder's
    /// input from the start of the buffer.
    pub fn fork(&self, limits: DecoderLimits) -> Self {
        let fork = Decoder::new(limits);
        if self.too_large.is_none() {
            return fork;
        }
        // The dropped part of the request is no longer in the input.
        Decoder {
            remaining: self.remaining,
            too_large: self.too_large,
            skip: self.skip,
            dropped_name: self.dropped_name.clone(),
            ..fork
        }
    }

    /// True while the current request is being dropped.
    pub fn is_dropping(&self) -> bool {
        self.too_large.is_some()
    }

    /// The command name of the last request that was [`Decoded::TooLarge`], at most 32 bytes of it;
    /// empty if the name itself was too large.
    pub fn dropped_name(&self) -> &[u8] {
        &self.dropped_name
    }

    /// Removes the next request from the front of `input` and stores it in `out`, which is
    /// unchanged if there is none.
    ///
    /// # Errors
    ///
    /// [`ProtocolError`]: the stream cannot be decoded further.
    pub fn decode(
        &mut self,
        input: &mut BytesMut,
        out: &mut Arguments,
    ) -> Result<Decoded, ProtocolError> {
        loop {
            if self.skip > 0 && !self.drop_bytes(input) {
                return Ok(Decoded::Incomplete);
            }
            if self.remaining > 0 {
                if !self.argument(input)? {
                    return Ok(Decoded::Incomplete);
                }
                if self.remaining == 0 && self.skip == 0 {
                    return Ok(self.finish(input, out));
                }
                continue;
            }
            if self.too_large.is_some() {
                return Ok(self.finish(input, out));
            }
            match input.first() {
                None => return Ok(Decoded::Incomplete),
                Some(b'*') => {
                    if !self.array(input)? {
                        return Ok(Decoded::Incomplete);
                    }
                }
                Some(_) => match self.inline(input, out)? {
                    Some(true) => return Ok(Decoded::Request),
                    Some(false) => {}
                    None => return Ok(Decoded::Incomplete),
                },
            }
        }
    }

    /// Number of bytes that the unfinished argument still needs, as far as known; a hint for the
    /// size of the next read, at least 1.
    pub fn missing_bytes(&self, input: &BytesMut) -> usize {
        let end = self.position + self.bulk.map_or(1, |length| length + 2);
        end.saturating_sub(input.len()).max(1)
    }

    #[cfg(test)]
    pub(super) fn spans_capacity(&self) -> usize {
        self.spans.capacity()
    }

    /// Parses the number of arguments; false if its header is incomplete.
    fn array(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(line) = self.line(input, b'\r', ProtocolError::ArrayLengthTooLong)? else {
            return Ok(false);
        };
        let count = parse_integer(&input[1..line]).ok_or(ProtocolError::InvalidArrayLength)?;
        if count <= 0 {
            // Redis treats an array length of zero or less as an empty request, and skips it.
            input.advance(line + 2);
            return Ok(true);
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if count > self.limits.arguments_max {
            return Err(ProtocolError::InvalidArrayLength);
        }
        self.remaining = count;
        self.position = line + 2;
        self.dropped_name.clear();
        Ok(true)
    }

    /// Parses one argument; false if it is incomplete.
    fn argument(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let length = match self.bulk {
            Some(length) => length,
            None => {
                let Some(line) = self.line(input, b'\r', ProtocolError::BulkLengthTooLong)? else {
                    return Ok(false);
                };
                let header = &input[self.position..self.position + line];
                if header.first() != Some(&b'$') {
                    // An empty header is a lone line end, and the error names that byte.
                    let got = header.first().copied().unwrap_or(b'\r');
                    let shown = if got.is_ascii_graphic() { got } else { b' ' };
                    return Err(ProtocolError::ExpectedBulk { got: shown });
                }
                let length = parse_integer(&header[1..])
                    .and_then(|length| u64::try_from(length).ok())
                    .filter(|length| *length <= self.limits.bulk_bytes_max)
                    .ok_or(ProtocolError::InvalidBulkLength)?;
                self.position += line + 2;
                match self.admit(input, length) {
                    Some(length) => length,
                    None => {
                        self.start_dropping(input, length);
                        return Ok(true);
                    }
                }
            }
        };
        let end = self.position + length;
        // As in Redis, the two bytes after an argument are skipped without a check.
        if input.len() < end + 2 {
            self.bulk = Some(length);
            return Ok(false);
        }
        self.spans.push(Span { start: self.position as u32, end: end as u32 });
        self.bulk = None;
        self.position = end + 2;
        self.remaining -= 1;
        Ok(true)
    }

    /// The length of an argument that is kept, or `None` if it must be dropped.
    fn admit(&mut self, input: &[u8], length: u64) -> Option<usize> {
        if self.too_large.is_some() {
            return None;
        }
        if length > self.limits.argument_bytes_max as u64 && !self.is_at_payload(input) {
            let bytes_max = self.limits.argument_bytes_max as u64;
            self.too_large = Some(TooLarge::Argument { bytes: length, bytes_max });
            return None;
        }
        if self.position as u64 + length + 2 > self.limits.request_bytes_max as u64 {
            let bytes_max = self.limits.request_bytes_max as u64;
            self.too_large = Some(TooLarge::Request { bytes_max });
            return None;
        }
        Some(length as usize)
    }

    /// True if the next argument is the payload of `RESTORE`. It holds many values, so only the
    /// limit of a request applies to it.
    fn is_at_payload(&self, input: &[u8]) -> bool {
        let [name, _key, _ttl] = &self.spans[..] else { return false };
        let name = &input[name.start as usize..name.end as usize];
        name.eq_ignore_ascii_case(b"restore") || name.eq_ignore_ascii_case(b"restore-asking")
    }

    /// Drops the received part of the request, and marks the next argument of `length` bytes to be
    /// dropped.
    fn start_dropping(&mut self, input: &mut BytesMut, length: u64) {
        if let Some(name) = self.spans.first() {
            let name = &input[name.start as usize..name.end as usize];
            self.dropped_name.extend_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
        }
        self.take_parsed(input);
        self.spans = Vec::new();
        self.remaining -= 1;
        self.skip = length + 2;
    }

    /// Drops received bytes of an argument; false if more are to come.
    fn drop_bytes(&mut self, input: &mut BytesMut) -> bool {
        let here = self.skip.min(input.len() as u64);
        input.advance(here as usize);
        self.skip -= here;
        self.skip == 0
    }

    fn finish(&mut self, input: &mut BytesMut, out: &mut Arguments) -> Decoded {
        if let Some(too_large) = self.too_large.take() {
            assert!(self.position == 0, "bytes of a dropped request remain in the input");
            return Decoded::TooLarge(too_large);
        }
        out.frame = self.take_parsed(input).freeze();
        out.spans.clear();
        std::mem::swap(&mut out.spans, &mut self.spans);
        Decoded::Request
    }

    /// Removes the parsed bytes from `input`. If they are many, they take the buffer with them: otherwise each
    /// connection of a pool would keep the memory of its largest request, which no budget counts.
    fn take_parsed(&mut self, input: &mut BytesMut) -> BytesMut {
        let parsed = input.split_to(std::mem::take(&mut self.position));
        if parsed.len() > ORDINARY_REQUEST_BYTES_MAX.max(input.len()) {
            *input = BytesMut::from(&input[..]);
        }
        parsed
    }

    /// Parses an inline request: whether it had any words, or `None` if the line is incomplete.
    fn inline(
        &mut self,
        input: &mut BytesMut,
        out: &mut Arguments,
    ) -> Result<Option<bool>, ProtocolError> {
        let Some(line) = self.line(input, b'\n', ProtocolError::InlineTooLong)? else {
            return Ok(None);
        };
        let words = input[..line].strip_suffix(b"\r").unwrap_or(&input[..line]);
        inline::split(words, out).map_err(|_| ProtocolError::UnbalancedQuotes)?;
        input.advance(line + 1);
        Ok(Some(!out.is_empty()))
    }

    /// The length of the line at `position`, up to `end`. A line that ends with a carriage return
    /// is complete only with the byte after it.
    fn line(
        &mut self,
        input: &BytesMut,
        end: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let rest = &input[self.position..];
        let window = &rest[..rest.len().min(self.limits.line_bytes_max + 1)];
        // The limit may have been lowered in the middle of the line.
        self.scanned = self.scanned.min(window.len());
        match window[self.scanned..].iter().position(|byte| *byte == end) {
            Some(offset) => {
                let line = self.scanned + offset;
                if end == b'\r' && rest.len() < line + 2 {
                    self.scanned = line;
                    return Ok(None);
                }
                self.scanned = 0;
                Ok(Some(line))
            }
            None if window.len() > self.limits.line_bytes_max => Err(too_long),
            None => {
                self.scanned = window.len();
                Ok(None)
            }
        }
    }
}
