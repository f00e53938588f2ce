//! Reads a payload of `DUMP`: a type number, a value, two bytes of version, and a checksum.

use super::input::{Input, StringLimit};
use super::value::Encoding;
use super::{Dialect, Error, Sink, Type, crc64, lzf, require};

/// A payload whose version and checksum are right.
pub struct Payload<'a> {
    encoding: Encoding,
    value: &'a [u8],
}

impl<'a> Payload<'a> {
    pub fn open(bytes: &'a [u8]) -> Result<Payload<'a>, Error> {
        let (covered, checksum) = bytes.split_last_chunk().ok_or(Error::Checksum)?;
        let (body, version) = covered.split_last_chunk().ok_or(Error::Checksum)?;
        let dialect = Dialect::of(u16::from_le_bytes(*version))?;
        if crc64(0, covered) != u64::from_le_bytes(*checksum) {
            return Err(Error::Checksum);
        }
        let (number, value) = body.split_first().ok_or(Error::CutShort)?;
        Ok(Payload { encoding: Encoding::of(*number, dialect)?, value })
    }

    /// The type of the value; `None` if it is foreign.
    pub fn value_type(&self) -> Option<Type> {
        self.encoding.value_type()
    }

    /// An upper bound on the size of the value after decompression.
    pub fn decompressed_bytes_max(&self) -> usize {
        self.value.len().saturating_mul(lzf::EXPANSION_MAX)
    }

    /// Reads the value. Strings beyond a total of `bytes_max`, after decompression, are too large.
    pub fn read<E: From<Error>>(&self, bytes_max: usize, sink: Sink<'_, E>) -> Result<(), E> {
        let mut input = Input::new(self.value, StringLimit::Total(bytes_max));
        self.encoding.read(&mut input, sink)?;
        Ok(require(input.is_at_end()?, "bytes follow its value")?)
    }
}
