//! Bitmaps: strings read as bits, the highest bit of the first byte first. `fields` reads them as integers.
//!
//! A string is one row, so a write costs time and log space in proportion to the whole string, and a bitmap is no larger
//! than a value may be.

mod fields;

use super::arguments::at_least;
use crate::call::{Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::commands::command::{AFTER_OPERATION, Command, ONE_KEY, commands};
use crate::error::CommandError;
use crate::limit::Limit;
use fields::{bitfield, bitfield_ro};
use flotilla_shard::Expiry;
use std::ops::Range;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "bitmap" {
        "bitcount"    -2 [readonly]      ONE_KEY         Call(bitcount)    "2.6.0" "O(N)" "Counts the bits of a string that are 1.";
        "bitfield"    -2 [write denyoom] ONE_KEY         Call(bitfield)    "3.2.0" "O(N)" "Reads and changes integers within a string.";
        "bitfield_ro" -2 [readonly fast] ONE_KEY         Call(bitfield_ro) "6.0.0" "O(1) for each field" "Reads integers within a string.";
        "bitop"       -4 [write denyoom] AFTER_OPERATION Call(bitop)       "2.6.0" "O(N)" "Combines strings bit by bit, and stores the result.";
        "bitpos"      -3 [readonly]      ONE_KEY         Call(bitpos)      "2.8.7" "O(N)" "Finds the first bit that is 1, or 0.";
        "getbit"       3 [readonly fast] ONE_KEY         Call(getbit)      "2.2.0" "O(1)" "Returns a bit of a string.";
        "setbit"       4 [write denyoom] ONE_KEY         Call(setbit)      "2.2.0" "O(N)" "Sets a bit of a string.";
    }
};

fn getbit(run: &mut Run<'_>) -> RunResult {
    let offset = parse_offset(run.arguments.get(2), 1)?;
    let bytes = run.string(&run.key(1)?)?.unwrap_or_default();
    run.replies().integer(bit_at(&bytes, offset).into());
    Ok(())
}

fn setbit(run: &mut Run<'_>) -> RunResult {
    const NOT_A_BIT: &str = "ERR bit is not an integer or out of range";
    let offset = parse_offset(run.arguments.get(2), 1)?;
    let bit = match at_least(run, 3, 0, NOT_A_BIT)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::fixed(NOT_A_BIT).into()),
    };
    let key = run.key(1)?;
    let before = run.string(&key)?.unwrap_or_default();
    run.replies().integer(bit_at(&before, offset).into());
    if bit_at(&before, offset) == bit && offset / 8 < before.len() as u64 {
        return Ok(());
    }
    let mut bytes = grown(run, &before, offset + 1)?;
    set_bit(&mut bytes, offset, bit);
    run.notify(b'$', "setbit", &key);
    run.put_string(&key, bytes.into(), Expiry::Keep)
}

/// The size in bits of the unit (`BIT` or `BYTE`) that the optional argument at `index` names.
fn unit(run: &Run<'_>, index: usize) -> Result<i64, CommandError> {
    match index {
        _ if run.is(index, "bit") => Ok(1),
        _ if run.is(index, "byte") || index >= run.arguments.len() => Ok(8),
        _ => Err(CommandError::SYNTAX),
    }
}

/// The bit offsets from unit `first` to unit `last` of `bytes`. Negative indexes count from the
/// end, and are clamped to the start.
fn offsets(bytes: &[u8], first: i64, last: i64, unit: i64) -> Range<u64> {
    let length = bytes.len() as i64 * 8 / unit;
    let from_start = |index: i64| if index < 0 { (index + length).max(0) } else { index };
    let end = from_start(last).saturating_add(1).min(length);
    (from_start(first).min(end) * unit) as u64..(end * unit) as u64
}

/// Splits a range of bit offsets into the bits before the first whole byte, the indexes of the
/// whole bytes, and the bits after them.
fn divide(offsets: Range<u64>) -> (Range<u64>, Range<usize>, Range<u64>) {
    let start = offsets.start.next_multiple_of(8).min(offsets.end);
    let end = (offsets.end / 8 * 8).max(start);
    (offsets.start..start, (start / 8) as usize..(end / 8) as usize, end..offsets.end)
}

fn count_ones(bytes: &[u8], offsets: Range<u64>) -> u64 {
    let (before, whole, behind) = divide(offsets);
    let at_edges = before.chain(behind).filter(|offset| bit_at(bytes, *offset)).count() as u64;
    at_edges + bytes[whole].iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

fn find_bit(bytes: &[u8], offsets: Range<u64>, bit: bool) -> Option<u64> {
    let (before, whole, _) = divide(offsets.clone());
    let without = if bit { 0 } else { 0xff };
    let skipped = bytes[whole].iter().take_while(|byte| **byte == without).count() as u64;
    let rest = before.end + skipped * 8..offsets.end;
    before.chain(rest).find(|offset| bit_at(bytes, *offset) == bit)
}

fn bitcount(run: &mut Run<'_>) -> RunResult {
    // Redis does not read the range if the key is absent.
    let count = match run.string(&run.key(1)?)? {
        Some(bytes) => count_ones(&bytes, counted_offsets(run, &bytes)?),
        None => 0,
    };
    run.replies().integer(count as i64);
    Ok(())
}

fn counted_offsets(run: &Run<'_>, bytes: &[u8]) -> Result<Range<u64>, RunError> {
    let (first, last) = match run.arguments.len() {
        2 => (0, -1),
        4 | 5 => (run.integer(2)?, run.integer(3)?),
        _ => return Err(CommandError::SYNTAX.into()),
    };
    if last < first && first < 0 {
        return Ok(0..0);
    }
    Ok(offsets(bytes, first, last, unit(run, 4)?))
}

fn bitpos(run: &mut Run<'_>) -> RunResult {
    let bit = match run.integer(2)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::fixed("ERR The bit argument must be 1 or 0.").into()),
    };
    let Some(bytes) = run.string(&run.key(1)?)? else {
        run.replies().integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    let arguments = run.arguments.len();
    if arguments > 6 {
        return Err(CommandError::SYNTAX.into());
    }
    let first = if arguments > 3 { run.integer(3)? } else { 0 };
    let unit = unit(run, 5)?;
    let last = if arguments > 4 { Some(run.integer(4)?) } else { None };
    let searched = offsets(&bytes, first, last.unwrap_or(-1), unit);
    // Without an end argument, the search continues into the implicit zeros after the string.
    let behind = (!bit && last.is_none() && !searched.is_empty()).then_some(searched.end);
    let found = find_bit(&bytes, searched, bit).or(behind);
    run.replies().integer(found.map_or(-1, |offset| offset as i64));
    Ok(())
}

fn bitop(run: &mut Run<'_>) -> RunResult {
    const ONE_SOURCE: CommandError =
        CommandError::fixed("ERR BITOP NOT must be called with a single source key.");
    let (is_not, arguments) = (run.is(1, "not"), run.arguments.len());
    let combine: fn(&mut [u8], &[u8]) = match arguments {
        5.. if is_not => return Err(ONE_SOURCE.into()),
        _ if run.is(1, "and") => |result, source| {
            result.iter_mut().zip(source).for_each(|(byte, other)| *byte &= other);
            result[source.len()..].fill(0);
        },
        _ if run.is(1, "or") => |result, source| {
            result.iter_mut().zip(source).for_each(|(byte, other)| *byte |= other);
        },
        _ if run.is(1, "xor") || is_not => |result, source| {
            result.iter_mut().zip(source).for_each(|(byte, other)| *byte ^= other);
        },
        _ => return Err(CommandError::SYNTAX.into()),
    };
    let key = run.key(2)?;
    let mut result = run.string(&run.key(3)?)?.unwrap_or_default().to_vec();
    if is_not {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for index in 4..arguments {
        let source = run.string(&run.key(index)?)?.unwrap_or_default();
        result.resize(result.len().max(source.len()), 0);
        combine(&mut result, &source);
        run.check_time()?;
    }
    run.replies().integer(result.len() as i64);
    if !result.is_empty() {
        run.notify(b'$', "set", &key);
        return run.put_string(&key, result.into(), Expiry::Never);
    }
    if run.delete(&key)? {
        run.notify(b'g', "del", &key);
    }
    Ok(())
}

/// The valid bit offsets: those of Redis's largest string. Reads beyond the end of a string are
/// valid within this range.
const OFFSETS: Range<i64> = 0..1 << 32;

/// Parses an offset given in units of `bits` bits, and returns it in bits.
pub fn parse_offset(text: &[u8], bits: u32) -> Result<u64, CommandError> {
    let offset = parse_integer(text).and_then(|offset| offset.checked_mul(bits.into()));
    let offset = offset.filter(|offset| OFFSETS.contains(offset)).map(i64::unsigned_abs);
    offset.ok_or(CommandError::fixed("ERR bit offset is not an integer or out of range"))
}

/// The bit at `offset`. Bits beyond the end are 0.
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
