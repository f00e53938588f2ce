//! Commands and replies with several values.
//!
//! A scan is `FLOTILLA.RANGE`: rows from a key on, in order. An incomplete reply contains the key
//! at which to continue.

use bytes::{Bytes, BytesMut};

use crate::load::resp::{self, BadReply, Reply};

/// A reply to a scan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScanReply<'a> {
    Rows {
        /// Where to continue; `None` after the last key.
        next: Option<&'a [u8]>,
        /// Number of rows in this reply.
        rows: u32,
    },
    Error(&'a [u8]),
}

/// `FLOTILLA.RANGE start "" LIMIT limit`.
pub(super) fn put_range(out: &mut BytesMut, start: &[u8], limit: u32) {
    let limit = limit.to_string();
    resp::put_command(out, &[b"FLOTILLA.RANGE", start, b"", b"LIMIT", limit.as_bytes()]);
}

/// `MSET key value …`.
pub(super) fn put_mset(out: &mut BytesMut, pairs: &[(Bytes, Bytes)]) {
    let mut words: Vec<&[u8]> = vec![b"MSET"];
    words.extend(pairs.iter().flat_map(|(key, value)| [&key[..], &value[..]]));
    resp::put_command(out, &words);
}

/// Parses the reply to a scan at the beginning of `input`; returns it with its length, or `None` if
/// it is incomplete.
///
/// # Errors
///
/// [`BadReply`] for any other reply, and for rows out of order.
pub(super) fn parse(input: &[u8]) -> Result<Option<(ScanReply<'_>, usize)>, BadReply> {
    match input.first() {
        None => return Ok(None),
        Some(b'*') => {}
        Some(_) => {
            return match resp::parse(input)? {
                None => Ok(None),
                Some((Reply::Error(error), length)) => Ok(Some((ScanReply::Error(error), length))),
                Some(_) => Err(unexpected()),
            };
        }
    }
    let Some((2, mut at)) = resp::parse_array(input)? else {
        return if resp::parse_array(input)?.is_none() { Ok(None) } else { Err(unexpected()) };
    };
    let Some(next) = text(input, &mut at)? else { return Ok(None) };
    let Some((items, head)) = resp::parse_array(&input[at..])? else { return Ok(None) };
    at += head;
    if items % 2 != 0 {
        return Err(unexpected());
    }
    let mut last: Option<&[u8]> = None;
    for _ in 0..items / 2 {
        let Some(key) = text(input, &mut at)? else { return Ok(None) };
        let Some(_value) = text(input, &mut at)? else { return Ok(None) };
        if last.replace(key).is_some_and(|last| last >= key) {
            return Err(BadReply("rows out of order".to_owned()));
        }
    }
    let next = (!next.is_empty()).then_some(next);
    Ok(Some((ScanReply::Rows { next, rows: (items / 2) as u32 }, at)))
}

/// The string at `at`; advances `at` past it.
fn text<'a>(input: &'a [u8], at: &mut usize) -> Result<Option<&'a [u8]>, BadReply> {
    match resp::parse(&input[*at..])? {
        None => Ok(None),
        Some((Reply::Bulk(Some(text)), length)) => {
            *at += length;
            Ok(Some(text))
        }
        Some(_) => Err(unexpected()),
    }
}

fn unexpected() -> BadReply {
    BadReply("not a reply to a range".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_only_when_complete() {
        let cases: [(&[u8], ScanReply<'_>); 4] = [
            (
                b"*2\r\n$1\r\n7\r\n*4\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$0\r\n\r\n",
                ScanReply::Rows { next: Some(b"7"), rows: 2 },
            ),
            (
                b"*2\r\n$0\r\n\r\n*2\r\n$1\r\na\r\n$1\r\n1\r\n",
                ScanReply::Rows { next: None, rows: 1 },
            ),
            (b"*2\r\n$0\r\n\r\n*0\r\n", ScanReply::Rows { next: None, rows: 0 }),
            (b"-BUSY later\r\n", ScanReply::Error(b"BUSY later")),
        ];
        for (bytes, want) in cases {
            for cut in 0..bytes.len() {
                assert_eq!(parse(&bytes[..cut]), Ok(None), "{}", bytes[..cut].escape_ascii());
            }
            assert_eq!(parse(bytes), Ok(Some((want, bytes.len()))));
        }
    }

    #[test]
    fn other_replies_are_refused() {
        for bytes in [
            &b"+OK\r\n"[..],
            b"*1\r\n$1\r\na\r\n",
            b"*2\r\n$-1\r\n*0\r\n",
            b"*2\r\n$0\r\n\r\n*1\r\n$1\r\na\r\n",
            b"*2\r\n$0\r\n\r\n*2\r\n$1\r\na\r\n$-1\r\n",
            b"*2\r\n$0\r\n\r\n*4\r\n$1\r\nb\r\n$0\r\n\r\n$1\r\na\r\n$0\r\n\r\n",
        ] {
            assert!(parse(bytes).is_err(), "{}", bytes.escape_ascii());
        }
    }
}
