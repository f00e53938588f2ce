//! Fuzzes the decoder of peer frames, with valid checksums and the stream split at any byte.
//!
//! Properties: the decoded messages do not depend on where the stream is split; an accepted message
//! survives a round trip, and its encoding is then stable, byte for byte; claimed lengths and
//! counts reserve no memory beyond the bytes received; errors are typed.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use flotilla_router::transport::PeerMessage;
use flotilla_router::transport::frame::{
    Assembly, FrameContent, FrameError, FrameLimits, ParseResult, decode_frame, encode_fragment,
    encode_frame, encode_keepalive, parse,
};

use crate::choices::{Choices, pieces};
use crate::memory::bounded;

const FRAME_BYTES_MAX: usize = 16 << 10;
/// Frame limit for re-encoding: a message that arrived in fragments may need extra bytes for a
/// frame header.
const REENCODED_BYTES_MAX: usize = FRAME_BYTES_MAX + 64;
/// No request waits longer than a year; longer timeouts are shortened when they are forwarded.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The result of decoding a stream.
#[derive(Debug, Default, PartialEq)]
struct Found {
    messages: Vec<PeerMessage>,
    refused: Option<FrameError>,
}

/// The first byte selects the format of the rest (a stream, or contents of frames, each with its
/// length), the second the number of piece lengths that follow.
pub fn run(input: &[u8]) {
    let mut choices = Choices::new(input);
    let is_raw = choices.byte().is_multiple_of(4);
    let count = usize::from(choices.byte() % 16);
    let lengths = choices.bytes(count);
    let stream = if is_raw { choices.rest().to_vec() } else { framed(choices) };
    let whole = decode(&stream, &[], FRAME_BYTES_MAX);
    assert_eq!(decode(&stream, lengths, FRAME_BYTES_MAX), whole, "in pieces of {lengths:?}");
    if let Some(refused) = &whole.refused {
        assert!(!refused.to_string().is_empty());
    }
    for message in &whole.messages {
        check(message);
    }
}

/// Builds a stream of frames with valid lengths and checksums around contents from the input.
fn framed(mut choices: Choices<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    while !choices.is_over() {
        let length = usize::from(choices.short());
        let body = choices.bytes(length);
        stream.put_u32_le(body.len() as u32);
        stream.put_u32_le(crc32c::crc32c(body));
        stream.put_slice(body);
    }
    stream
}

fn decode(stream: &[u8], lengths: &[u8], frame_bytes_max: usize) -> Found {
    let mut found = Found::default();
    let mut assembly = Assembly::new(frame_bytes_max);
    let mut buffer = BytesMut::new();
    for piece in pieces(stream, lengths) {
        buffer.extend_from_slice(piece);
        loop {
            let frame = match bounded(1024, || parse(&mut buffer, frame_bytes_max)) {
                Ok(ParseResult::Frame(frame)) => frame,
                Ok(ParseResult::Missing(bytes)) => {
                    assert!(bytes > 0 && buffer.len() + bytes <= frame_bytes_max);
                    break;
                }
                Err(refused) => return Found { refused: Some(refused), ..found },
            };
            if let Err(refused) = decode_one(frame, &mut assembly, &mut found.messages) {
                return Found { refused: Some(refused), ..found };
            }
        }
    }
    found
}

fn decode_one(
    frame: Bytes,
    assembly: &mut Assembly,
    messages: &mut Vec<PeerMessage>,
) -> Result<(), FrameError> {
    let before = messages.len();
    // An encoded message takes at least five bytes, and an element of a list in a message at least
    // four.
    let bytes_max = frame.len().div_ceil(4) * size_of::<PeerMessage>().max(128)
        + messages.len() * 2 * size_of::<PeerMessage>()
        + 4 * FRAME_BYTES_MAX;
    match bounded(bytes_max, || decode_frame(frame.clone(), assembly, messages))? {
        FrameContent::Messages(count) => assert!(messages.len() - before <= count && count > 0),
        FrameContent::Keepalive(sign) => {
            let mut anew = BytesMut::new();
            encode_keepalive(&mut anew, sign);
            assert_eq!(anew[8..], frame, "a sign of life has one form");
        }
    }
    Ok(())
}

/// An accepted message must survive forwarding.
fn check(message: &PeerMessage) {
    assert!(message.cost_bytes() > 0);
    let _ = message.class();
    let mut expected = message.clone();
    if let PeerMessage::Request { body, .. } = &mut expected {
        body.timeout = body.timeout.min(TIMEOUT_MAX);
    }
    let bytes = encode(message);
    let anew = decode(&bytes, &[], REENCODED_BYTES_MAX);
    assert_eq!(anew, Found { messages: vec![expected], refused: None }, "written anew");
    assert_eq!(encode(&anew.messages[0]), bytes, "one form");

    // Sent in fragments, the message decodes the same, and only once the last fragment arrives.
    let body = &bytes[12..];
    let mut stream = BytesMut::new();
    let (head, tail) = body.split_at(body.len() / 2);
    encode_fragment(&mut stream, head, false);
    assert_eq!(decode(&stream, &[], REENCODED_BYTES_MAX), Found::default());
    encode_fragment(&mut stream, tail, true);
    assert_eq!(decode(&stream, &[], REENCODED_BYTES_MAX), anew);
}

fn encode(message: &PeerMessage) -> BytesMut {
    let mut queue = VecDeque::from([message.clone()]);
    let mut buffer = BytesMut::new();
    let cut = FrameLimits { target_bytes: 1, frame_bytes_max: REENCODED_BYTES_MAX };
    let encoded = encode_frame(&mut queue, cut, &mut buffer, |_| {});
    assert_eq!(encoded.messages, 1, "it came in a frame, and fits one");
    buffer
}
