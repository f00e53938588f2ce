//! Single bits of a string: their offsets, reading and writing them, and making room for them.

use crate::call::Run;
use crate::codec::parse_integer;
use crate::error::CommandError;
use crate::limit::Limit;
use std::ops::Range;

/// The bits of Redis's largest string. Reads beyond the end of a string are valid up to here.
const OFFSETS: Range<i64> = 0..1 << 32;

/// The offset of a bit, given in units of `bits`.
pub fn parse_offset(text: &[u8], bits: u32) -> Result<u64, CommandError> {
    let offset = parse_integer(text).and_then(|offset| offset.checked_mul(bits.into()));
    let offset = offset.filter(|offset| OFFSETS.contains(offset)).map(i64::unsigned_abs);
    offset.ok_or(CommandError::fixed("ERR bit offset is not an integer or out of range"))
}

/// Bits beyond the end are 0.
pub fn bit_at(bytes: &[u8], offset: u64) -> bool {
    bytes.get((offset / 8) as usize).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

pub fn set_bit(bytes: &mut [u8], offset: u64, bit: bool) {
    let (byte, mask) = (&mut bytes[(offset / 8) as usize], 0x80 >> (offset % 8));
    *byte = if bit { *byte | mask } else { *byte & !mask };
}

/// A copy of `bytes`, with zeros appended until it has at least `bits`.
pub fn grown(run: &Run<'_>, bytes: &[u8], bits: u64) -> Result<Vec<u8>, CommandError> {
    let length = bytes.len().max(bits.div_ceil(8) as usize);
    if length > run.scope.options.value_bytes_max {
        return Err(Limit::GrownValue.into());
    }
    let mut copy = vec![0; length];
    copy[..bytes.len()].copy_from_slice(bytes);
    Ok(copy)
}
