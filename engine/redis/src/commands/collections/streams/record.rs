//! The bytes of keys and values in the trees of a stream.

use super::DAMAGED;
use super::id::Id;
use crate::codec::Replies;
use crate::error::CommandError;

/// Reads the parts of a stored key or value, one after the other.
pub struct Record<'a>(pub &'a [u8]);

impl<'a> Record<'a> {
    pub fn number(&mut self) -> Result<u64, CommandError> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn signed(&mut self) -> Result<i64, CommandError> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn id(&mut self) -> Result<Id, CommandError> {
        self.array().map(u128::from_be_bytes).map(Id)
    }

    fn array<const BYTES: usize>(&mut self) -> Result<[u8; BYTES], CommandError> {
        let (first, rest) = self.0.split_first_chunk().ok_or(DAMAGED)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn length(&mut self) -> Result<usize, CommandError> {
        let mut length = 0;
        for shift in (0..32).step_by(7) {
            let [byte] = self.array()?;
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(length);
            }
        }
        Err(DAMAGED.into())
    }

    pub fn string(&mut self) -> Result<&'a [u8], CommandError> {
        let length = self.length()?;
        let (string, rest) = self.0.split_at_checked(length).ok_or(DAMAGED)?;
        self.0 = rest;
        Ok(string)
    }
}

/// The id with which a key ends.
pub fn id_at_end(key: &[u8]) -> Result<Id, CommandError> {
    key.last_chunk().map(|bytes| Id(u128::from_be_bytes(*bytes))).ok_or_else(|| DAMAGED.into())
}

/// Encodes the `count` alternating fields and values of an entry for storage.
pub fn encode_fields<'a>(count: usize, strings: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    put_length(&mut out, count);
    for string in strings {
        put_length(&mut out, string.len());
        out.extend_from_slice(string);
    }
    out
}

fn put_length(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

/// Writes an entry as a reply. `fields` is `None` for a deleted entry.
pub fn write_entry(
    id: Id,
    fields: Option<&[u8]>,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    replies.array(2);
    id.write(replies);
    let Some(mut fields) = fields.map(Record) else {
        replies.null_array();
        return Ok(());
    };
    let count = fields.length()?;
    replies.array(count);
    for _ in 0..count {
        replies.bulk(fields.string()?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Protocol;
    use bytes::BytesMut;

    #[test]
    fn entries_have_the_stored_layout_and_cut_ones_are_refused() {
        let long = [b'v'; 300];
        let stored = encode_fields(2, [b"f".as_slice(), &long].into_iter());
        assert_eq!(stored, [b"\x02\x01f\xac\x02".as_slice(), &long].concat());
        for bytes in 0..=stored.len() {
            let mut out = BytesMut::new();
            let mut replies = Replies::new(&mut out, Protocol::Resp2);
            let written = write_entry(Id::new(1, 2), Some(&stored[..bytes]), &mut replies);
            assert_eq!(written.is_ok(), bytes == stored.len());
        }
    }
}
