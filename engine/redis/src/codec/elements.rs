//! Divides an encoded array into its elements.

use super::parse_integer;
use bytes::Bytes;

/// The encoded elements of `reply`, in either protocol; `None` if it is no array.
pub(crate) fn elements_of(reply: &Bytes) -> Option<Vec<Bytes>> {
    let (b'*', count, mut at) = header(reply, 0)? else { return None };
    let mut elements = Vec::new();
    for _ in 0..count? {
        let (start, mut left) = (at, 1);
        while left > 0 {
            let (kind, length, end) = header(reply, at)?;
            (at, left) = (end, left - 1);
            match (kind, length) {
                (b'$' | b'=', Some(bytes)) => at += bytes + 2,
                (b'*' | b'~' | b'>', Some(count)) => left += count,
                (b'%', Some(pairs)) => left += 2 * pairs,
                _ => {}
            }
        }
        elements.push(reply.slice_ref(reply.get(start..at)?));
    }
    Some(elements)
}

/// The line at `at`: its type, its length if it has one, and its end.
fn header(reply: &[u8], at: usize) -> Option<(u8, Option<usize>, usize)> {
    let rest = reply.get(at..)?;
    let bytes = memchr::memmem::find(rest, b"\r\n")?;
    let (kind, text) = rest[..bytes].split_first()?;
    let length = parse_integer(text).and_then(|it| u32::try_from(it).ok());
    Some((*kind, length.map(|it| it as usize), at + bytes + 2))
}
