//! The Redis wire protocol (RESP): requests in, replies out.
//!
//! Requests are arrays of bulk strings, or lines of words ("inline"); the rest of the server sees
//! both as [`Arguments`]. Replies are written in the protocol version that the connection has
//! negotiated.
//!
//! Invariants:
//!
//! * The decoded requests do not depend on how the network splits the stream.
//! * An announced length reserves no memory: buffers grow with received bytes, and no request is
//!   kept beyond [`DecoderLimits`].
//!
//! What is absent: the meaning of commands, and sockets.

mod decoder;
#[cfg(test)]
mod decoder_tests;
mod inline;
mod reply;

pub use decoder::{Decoded, Decoder, DecoderLimits, EXCEEDS_LIMIT, ProtocolError, TooLarge};
pub(crate) use reply::elements_of;
pub use reply::{Protocol, Replies};

use bytes::Bytes;

/// One request: the command's name and its arguments, as slices of the received bytes.
///
/// Reused for successive requests, so that decoding allocates nothing.
#[derive(Clone, Debug, Default)]
pub struct Arguments {
    frame: Bytes,
    spans: Vec<Span>,
}

/// Requests are equal if their arguments are, however these were framed.
impl PartialEq for Arguments {
    fn eq(&self, other: &Arguments) -> bool {
        self.iter_from(0).eq(other.iter_from(0))
    }
}

impl Eq for Arguments {}

/// The position of an argument in its frame.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: u32,
    end: u32,
}

impl Arguments {
    /// The request with these arguments.
    ///
    /// # Panics
    ///
    /// If the arguments total more than 4 GiB.
    pub fn of(arguments: &[impl AsRef<[u8]>]) -> Arguments {
        let mut frame = Vec::with_capacity(arguments.iter().map(|it| it.as_ref().len()).sum());
        let mut spans = Vec::with_capacity(arguments.len());
        let place = |frame: &Vec<u8>| u32::try_from(frame.len()).expect("requests are shorter");
        for argument in arguments {
            let start = place(&frame);
            frame.extend_from_slice(argument.as_ref());
            spans.push(Span { start, end: place(&frame) });
        }
        Arguments { frame: frame.into(), spans }
    }

    /// Takes `count` arguments from the front of `input` without copying them. Each follows its length, a little-endian
    /// u32. Returns `None` if the input ends early.
    pub fn take_length_prefixed(input: &mut Bytes, count: usize) -> Option<Arguments> {
        let (mut spans, mut end) = (Vec::with_capacity(count.min(input.len() / 4)), 0u32);
        for _ in 0..count {
            let length = u32::from_le_bytes(*input.get(end as usize..)?.first_chunk::<4>()?);
            let start = end.checked_add(4)?;
            end = start.checked_add(length)?;
            spans.push(Span { start, end });
        }
        let bytes = end as usize;
        (bytes <= input.len()).then(|| Arguments { frame: input.split_to(bytes), spans })
    }

    /// All arguments, sharing the received bytes.
    pub fn to_vec(&self) -> Vec<Bytes> {
        (0..self.len()).map(|index| self.share(index)).collect()
    }

    /// The number of arguments, the command's name included.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// True between requests.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`; 0 is the command's name.
    ///
    /// # Panics
    ///
    /// If there is no argument at `index`: the caller must have checked the command's arity.
    pub fn get(&self, index: usize) -> &[u8] {
        let span = self.spans[index];
        &self.frame[span.start as usize..span.end as usize]
    }

    /// The argument at `index`, sharing the received bytes instead of copying them.
    ///
    /// # Panics
    ///
    /// If there is no argument at `index`: the caller must have checked the command's arity.
    pub fn share(&self, index: usize) -> Bytes {
        let span = self.spans[index];
        self.frame.slice(span.start as usize..span.end as usize)
    }

    /// The arguments from `index` on.
    pub fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let spans = self.spans.get(index..).unwrap_or_default();
        spans.iter().map(|span| &self.frame[span.start as usize..span.end as usize])
    }

    /// Bytes of the request as received, framing included.
    pub fn frame_bytes(&self) -> usize {
        self.frame.len()
    }

    /// The same request for longer storage: copied if it is small, so that it does not keep the
    /// whole receive buffer alive.
    pub fn detached(&self, copied_bytes_max: usize) -> Arguments {
        let frame = if self.frame.len() <= copied_bytes_max {
            Bytes::copy_from_slice(&self.frame)
        } else {
            self.frame.clone()
        };
        Arguments { frame, spans: self.spans.clone() }
    }

    /// The request that begins at argument `index`.
    pub fn tail(&self, index: usize) -> Arguments {
        Arguments { frame: self.frame.clone(), spans: self.spans[index..].to_vec() }
    }

    /// Clears the request and releases its bytes.
    pub fn clear(&mut self) {
        const KEPT_SPANS_MAX: usize = 1024;
        self.frame = Bytes::new();
        self.spans.clear();
        self.spans.shrink_to(KEPT_SPANS_MAX);
    }
}

/// True if `name` looks like part of an HTTP request. This guards against cross-protocol scripting:
/// a web page can make a browser send commands in a request body to a server that only the
/// browser's machine can reach.
pub fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// Parses a decimal integer exactly as Redis does: no spaces, no plus sign, no leading zeros, no
/// minus zero. `None` for anything else and for numbers beyond 64 bits.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return if negative { None } else { Some(0) },
        [b'0', ..] => return None,
        _ => {}
    }
    if digits.len() > 19 {
        return None;
    }
    let mut value: u64 = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        // 19 digits stay below 10^19, which a u64 holds.
        value = value * 10 + u64::from(digit - b'0');
    }
    if negative { 0i64.checked_sub_unsigned(value) } else { i64::try_from(value).ok() }
}

#[cfg(test)]
mod tests {
    use super::parse_integer;

    #[test]
    fn integers_are_read_as_strictly_as_redis_does() {
        let good: [(&[u8], i64); 7] = [
            (b"0", 0),
            (b"7", 7),
            (b"-7", -7),
            (b"1234567890123456789", 1_234_567_890_123_456_789),
            (b"9223372036854775807", i64::MAX),
            (b"-9223372036854775808", i64::MIN),
            (b"10", 10),
        ];
        for (text, value) in good {
            assert_eq!(parse_integer(text), Some(value), "{}", text.escape_ascii());
        }
        let bad: [&[u8]; 14] = [
            b"",
            b"-",
            b"-0",
            b"00",
            b"01",
            b"-01",
            b"+1",
            b" 1",
            b"1 ",
            b"1.0",
            b"0x10",
            b"9223372036854775808",
            b"-9223372036854775809",
            b"99999999999999999999",
        ];
        for text in bad {
            assert_eq!(parse_integer(text), None, "{}", text.escape_ascii());
        }
    }
}
