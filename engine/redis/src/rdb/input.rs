//! Reads the numbers and strings of RDB, within a limit on the size of strings.

use super::{Error, crc64, lzf};
use std::io::{BufRead, ErrorKind};

/// A limit on the bytes of strings, after decompression.
pub enum StringLimit {
    Each(usize),
    /// For all further strings together.
    Total(usize),
}

/// A file or payload that is being read.
pub struct Input<R> {
    from: R,
    limit: StringLimit,
    /// The number of bytes read so far.
    pub position: u64,
    /// Their checksum, if it is wanted.
    pub checksum: Option<u64>,
}

impl<R: BufRead> Input<R> {
    pub fn new(from: R, limit: StringLimit) -> Input<R> {
        Input { from, limit, position: 0, checksum: None }
    }

    /// Passes the next `length` bytes to `take`, in pieces.
    fn pieces(&mut self, mut length: u64, mut take: impl FnMut(&[u8])) -> Result<(), Error> {
        while length > 0 {
            let piece = match self.from.fill_buf() {
                Ok([]) => return Err(Error::CutShort),
                Ok(buffer) => &buffer[..length.min(buffer.len() as u64) as usize],
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            take(piece);
            self.checksum = self.checksum.map(|crc| crc64(crc, piece));
            let count = piece.len();
            self.from.consume(count);
            self.position += count as u64;
            length -= count as u64;
        }
        Ok(())
    }

    pub fn is_at_end(&mut self) -> Result<bool, Error> {
        Ok(self.from.fill_buf()?.is_empty())
    }

    pub fn skip(&mut self, length: u64) -> Result<(), Error> {
        self.pieces(length, |_| {})
    }

    pub fn bytes(&mut self, length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.pieces(length, |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes)
    }

    pub fn array<const BYTES: usize>(&mut self) -> Result<[u8; BYTES], Error> {
        let (mut array, mut at) = ([0; BYTES], 0);
        self.pieces(BYTES as u64, |piece| {
            array[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        })?;
        Ok(array)
    }

    pub fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(|[byte]| byte)
    }

    /// A time in milliseconds since 1970; `None` if it is negative.
    pub fn time(&mut self) -> Result<Option<u64>, Error> {
        Ok(i64::from_le_bytes(self.array()?).try_into().ok())
    }

    /// A number in the encoding of lengths.
    pub fn number(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.number_after(first)
    }

    pub fn skip_numbers(&mut self, count: usize) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    fn number_after(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Error::Damaged("a length is invalid")),
        })
    }

    /// A string; `None` if it exceeds the limit and was skipped.
    pub fn string(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let integer: i32 = match self.byte()? {
            0xc0 => i8::from_le_bytes(self.array()?).into(),
            0xc1 => i16::from_le_bytes(self.array()?).into(),
            0xc2 => i32::from_le_bytes(self.array()?),
            0xc3 => return self.compressed(),
            first => {
                let length = self.number_after(first)?;
                return self.within_limit(length, length);
            }
        };
        Ok(Some(integer.to_string().into_bytes()))
    }

    /// A string that cannot be skipped, such as a key.
    pub fn name(&mut self) -> Result<Vec<u8>, Error> {
        self.string()?.ok_or(Error::Damaged("a name is too long"))
    }

    fn compressed(&mut self) -> Result<Option<Vec<u8>>, Error> {
        const INVALID: Error = Error::Damaged("a compressed string is invalid");
        let (stored, length) = (self.number()?, self.number()?);
        // An impossible length is damage, and not a large value.
        if length / lzf::EXPANSION_MAX as u64 > stored {
            return Err(INVALID);
        }
        let bytes = self.within_limit(stored, length.max(stored))?;
        bytes.map(|bytes| lzf::decompress(&bytes, length as usize).ok_or(INVALID)).transpose()
    }

    /// Reads the `stored` bytes of a string of this `length`, or skips them.
    fn within_limit(&mut self, stored: u64, length: u64) -> Result<Option<Vec<u8>>, Error> {
        match &mut self.limit {
            StringLimit::Each(bytes_max) if length <= *bytes_max as u64 => {}
            StringLimit::Total(left) if length <= *left as u64 => *left -= length as usize,
            _ => return self.skip(stored).map(|()| None),
        }
        self.bytes(stored).map(Some)
    }
}
