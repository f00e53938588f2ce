//! Frames: batches of messages with one length and one checksum.
//!
//! A frame is `length u32 | checksum u32 | count u32 | messages`. The length counts the bytes after the
//! checksum, which the checksum (CRC32C) covers. A frame without messages is a keepalive and contains the
//! sender's clock. A message that is longer than a frame is sent in pieces, each in a frame of its own, so
//! that other messages can be sent in between.
//!
//! Invariants:
//!
//! * Frames longer than `frame_bytes_max` are neither written nor read. A claimed length or count alone
//!   reserves no memory.
//! * A frame is at most [`FrameLimits::target_bytes`] long, as estimated before encoding, unless its only message
//!   is longer.

use super::message::{FRAGMENT, MESSAGE_BYTES_MIN, PeerMessage};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_shard::DecodeError;
use std::collections::VecDeque;

/// Length and checksum.
const PREFIX_BYTES: usize = 8;
/// All bytes of a frame besides messages.
const HEADER_BYTES: usize = PREFIX_BYTES + 4;
/// The bytes before a piece of a message: length, kind, and a flag for the last piece.
const FRAGMENT_HEADER_BYTES: usize = 4 + 1 + 1;
/// Limits the memory that decoding one frame reserves for message headers.
const MESSAGES_MAX: usize = 16_384;

/// Why received bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length exceeds the limit, or is too short for a frame.
    #[error("a frame claims {length} bytes (allowed: 4 to {length_max})")]
    Length {
        /// The claimed length.
        length: usize,
        /// The maximum length.
        length_max: usize,
    },
    /// The checksum does not match.
    #[error("a frame fails its checksum")]
    Checksum,
    /// The frame's message count exceeds the limit, or the frame is too short for that many
    /// messages.
    #[error("a frame claims {0} messages, more than its bytes can hold")]
    Count(usize),
    /// A message is invalid.
    #[error(transparent)]
    Message(#[from] DecodeError),
}

/// Length limits of frames.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// No further message is added to a frame that would then exceed this many bytes.
    pub target_bytes: usize,
    /// Maximum length of a frame.
    pub frame_bytes_max: usize,
}

/// Result of [`encode_frame`].
#[derive(Debug, Default)]
pub struct EncodeResult {
    /// Number of messages in the frame; 0: nothing was written.
    pub messages: usize,
    /// Memory cost of the messages in the outbox, including `oversized`.
    pub cost_bytes: usize,
    /// A message that is too long for any frame. It was next in the queue, and is not in the frame.
    pub oversized: Option<PeerMessage>,
}

/// Moves messages from the front of `queue` into one frame at the end of `buffer`. Calls `on_message` for
/// each.
pub fn encode_frame(
    queue: &mut VecDeque<PeerMessage>,
    cut: FrameLimits,
    buffer: &mut BytesMut,
    mut on_message: impl FnMut(&PeerMessage),
) -> EncodeResult {
    let frame = buffer.len();
    let mut encoded = EncodeResult::default();
    buffer.put_bytes(0, HEADER_BYTES);
    while let Some(message) = queue.front() {
        let cost = message.cost_bytes();
        let length = buffer.len() - frame;
        let is_full = length.saturating_add(message.wire_bytes()) > cut.target_bytes;
        if encoded.messages > 0 && (is_full || encoded.messages == MESSAGES_MAX) {
            break;
        }
        let start = buffer.len();
        message.encode(buffer);
        if buffer.len() - frame > cut.frame_bytes_max {
            buffer.truncate(start);
            if encoded.messages > 0 {
                break;
            }
            encoded.cost_bytes += cost;
            encoded.oversized = queue.pop_front();
            break;
        }
        on_message(message);
        encoded.messages += 1;
        encoded.cost_bytes += cost;
        queue.pop_front();
    }
    if encoded.messages == 0 {
        buffer.truncate(frame);
    } else {
        seal(buffer, frame, encoded.messages);
    }
    encoded
}

/// Content of a frame without messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keepalive {
    /// From a dialer: not 0, and the acceptor returns the same token. From an acceptor: 0 if it answers no
    /// keepalive.
    pub token: u64,
    /// The sender's wall clock, in microseconds since the Unix epoch.
    pub wall_us: u64,
}

/// Appends a keepalive.
pub fn encode_keepalive(buffer: &mut BytesMut, keepalive: Keepalive) {
    let frame = buffer.len();
    buffer.put_bytes(0, HEADER_BYTES);
    buffer.put_u64_le(keepalive.token);
    buffer.put_u64_le(keepalive.wall_us);
    seal(buffer, frame, 0);
}

/// Appends a frame with one piece of an encoded message.
pub fn encode_fragment(buffer: &mut BytesMut, piece: &[u8], is_last: bool) {
    let frame = buffer.len();
    buffer.put_bytes(0, HEADER_BYTES);
    let length = u32::try_from(piece.len() + 2).expect("pieces stay below 4 GiB");
    buffer.put_u32_le(length);
    buffer.put_u8(FRAGMENT);
    buffer.put_u8(u8::from(is_last));
    buffer.put_slice(piece);
    seal(buffer, frame, 1);
}

fn seal(buffer: &mut BytesMut, frame: usize, count: usize) {
    let frame = &mut buffer[frame..];
    let length = u32::try_from(frame.len() - PREFIX_BYTES).expect("frames stay below 4 GiB");
    frame[8..12].copy_from_slice(&(count as u32).to_le_bytes());
    let checksum = crc32c::crc32c(&frame[PREFIX_BYTES..]);
    frame[0..4].copy_from_slice(&length.to_le_bytes());
    frame[4..8].copy_from_slice(&checksum.to_le_bytes());
}

/// Result of [`parse`].
#[derive(Debug, PartialEq, Eq)]
pub enum ParseResult {
    /// A complete frame without its length and checksum; the checksum was correct.
    Frame(Bytes),
    /// The frame is incomplete: at least this many bytes are missing.
    Missing(usize),
}

/// Takes one frame from the front of `buffer`, without copying it.
///
/// # Errors
///
/// [`FrameError`] if the length or the checksum is wrong. The rest of the stream is then unusable.
pub fn parse(buffer: &mut BytesMut, frame_bytes_max: usize) -> Result<ParseResult, FrameError> {
    if buffer.len() < PREFIX_BYTES {
        // Check the frame's length as soon as the four length bytes have arrived.
        if buffer.len() >= 4 {
            check_length(buffer, frame_bytes_max)?;
        }
        return Ok(ParseResult::Missing(PREFIX_BYTES - buffer.len()));
    }
    let length = check_length(buffer, frame_bytes_max)?;
    let frame_bytes = PREFIX_BYTES + length;
    if buffer.len() < frame_bytes {
        return Ok(ParseResult::Missing(frame_bytes - buffer.len()));
    }
    let mut frame = buffer.split_to(frame_bytes).freeze();
    frame.advance(4);
    let checksum = frame.get_u32_le();
    if crc32c::crc32c(&frame) != checksum {
        return Err(FrameError::Checksum);
    }
    Ok(ParseResult::Frame(frame))
}

fn check_length(buffer: &[u8], frame_bytes_max: usize) -> Result<usize, FrameError> {
    let length = u32::from_le_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]) as usize;
    let length_max = frame_bytes_max.saturating_sub(PREFIX_BYTES);
    if length < 4 || length > length_max {
        return Err(FrameError::Length { length, length_max });
    }
    Ok(length)
}

/// The reassembly buffer for a message that is sent in pieces.
///
/// The message begins with its length. Space for all of it is reserved at once, so that each piece is
/// copied once on arrival and read buffers can be reused. Joining the pieces at the end would take twice
/// the memory, and delay other connections of the thread.
#[derive(Debug)]
pub struct Assembly {
    whole: BytesMut,
    bytes_max: usize,
}

impl Assembly {
    /// Creates an empty assembly for messages of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Assembly {
        Assembly { whole: BytesMut::new(), bytes_max }
    }

    fn add(&mut self, mut piece: Bytes) -> Result<Option<PeerMessage>, FrameError> {
        let is_last = match piece.get_u8() {
            0 => false,
            1 => true,
            _ => return Err(FrameError::Message(DecodeError("a flag is neither 0 nor 1"))),
        };
        let length = self.whole.len() + piece.len();
        if length > self.bytes_max {
            return Err(FrameError::Length { length, length_max: self.bytes_max });
        }
        if self.whole.is_empty() {
            // Reserved memory costs nothing until it is written, so that a false length does no harm.
            let announced = piece.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
            let announced = (announced as usize).saturating_add(size_of::<u32>());
            self.whole.reserve(announced.min(self.bytes_max).max(piece.len()));
        }
        self.whole.put_slice(&piece);
        if !is_last {
            return Ok(None);
        }
        let mut whole = std::mem::take(&mut self.whole).freeze();
        let message = PeerMessage::decode(&mut whole)?;
        if !whole.is_empty() {
            return Err(FrameError::Message(DecodeError(
                "bytes follow the last piece of a message",
            )));
        }
        Ok(Some(message))
    }
}

/// Content of a decoded frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameContent {
    /// Number of messages and pieces.
    Messages(usize),
    /// The frame was a keepalive.
    Keepalive(Keepalive),
}

/// Decodes the messages of a frame that [`parse`] returned, and appends them to `out`. Pieces are collected
/// in `assembly`; their message is appended once it is complete.
///
/// # Errors
///
/// [`FrameError`] if a message is invalid; `out` may then contain some of the others.
pub fn decode_frame(
    mut frame: Bytes,
    assembly: &mut Assembly,
    out: &mut Vec<PeerMessage>,
) -> Result<FrameContent, FrameError> {
    if frame.len() < 4 {
        return Err(FrameError::Message(DecodeError("a frame ends early")));
    }
    let count = frame.get_u32_le() as usize;
    if count > MESSAGES_MAX || count.saturating_mul(MESSAGE_BYTES_MIN) > frame.len() {
        return Err(FrameError::Count(count));
    }
    if count == 0 {
        if frame.len() != 16 {
            return Err(FrameError::Message(DecodeError("a keepalive has the wrong length")));
        }
        let keepalive = Keepalive { token: frame.get_u64_le(), wall_us: frame.get_u64_le() };
        return Ok(FrameContent::Keepalive(keepalive));
    }
    out.reserve(count);
    for _ in 0..count {
        if let Some(piece) = take_fragment(&mut frame)? {
            out.extend(assembly.add(piece)?);
        } else {
            out.push(PeerMessage::decode(&mut frame)?);
        }
    }
    if !frame.is_empty() {
        return Err(FrameError::Message(DecodeError("bytes follow the last message of a frame")));
    }
    Ok(FrameContent::Messages(count))
}

/// Takes a piece with its flag from the front of `frame`, if there is one.
fn take_fragment(frame: &mut Bytes) -> Result<Option<Bytes>, FrameError> {
    if frame.len() < FRAGMENT_HEADER_BYTES || frame[4] != FRAGMENT {
        return Ok(None);
    }
    let length = u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
    if length < 2 || length > frame.len() - 4 {
        return Err(FrameError::Message(DecodeError("a message reaches beyond its frame")));
    }
    frame.advance(5);
    Ok(Some(frame.split_to(length - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::{Answer, Entry};

    /// After the first piece, the bytes of a message are not moved.
    #[test]
    fn a_message_of_pieces_is_copied_once() {
        let value = Bytes::from(vec![7; 1 << 20]);
        let entry = Some(Entry {
            value,
            version: 1,
            expires_at_ms: None,
            left_ms: None,
            kind: flotilla_shard::Kind::String,
        });
        let reply = PeerMessage::Reply { id: 1, result: Ok(Answer::Value(entry)) };
        let mut encoded = BytesMut::new();
        reply.encode(&mut encoded);
        let mut assembly = Assembly::new(8 << 20);
        let mut place = None;
        let last = encoded.len().div_ceil(64 << 10) - 1;
        for (at, part) in encoded.chunks(64 << 10).enumerate() {
            let mut piece = BytesMut::new();
            piece.put_u8(u8::from(at == last));
            piece.put_slice(part);
            let message = assembly.add(piece.freeze()).unwrap();
            assert_eq!(message.is_some(), at == last);
            if at == last {
                assert_eq!(message, Some(reply.clone()));
                continue;
            }
            let now = (assembly.whole.as_ptr(), assembly.whole.capacity());
            assert_eq!(now, *place.get_or_insert(now), "piece {at}");
            assert!(now.1 >= encoded.len());
        }
    }

    /// An announced length alone reserves no more than the maximum message size.
    #[test]
    fn what_is_announced_is_bounded() {
        let mut assembly = Assembly::new(1 << 20);
        let piece = [&[0][..], &[255; 4][..], &[1; 100][..]].concat();
        assert_eq!(assembly.add(piece.into()), Ok(None));
        assert!(assembly.whole.capacity() <= 2 << 20, "{}", assembly.whole.capacity());
    }
}
