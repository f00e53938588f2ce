//! `BITFIELD` and `BITFIELD_RO`: integers of any width at any offset of a string.
//!
//! Sums are computed in 128 bits, where none of them overflows, and then fitted into the field.

use super::{bit_at, grown, parse_offset, set_bit};
use crate::call::{Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::error::CommandError;
use flotilla_shard::Expiry;
use std::ops::Range;

/// What happens to a number that does not fit into its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: u32,
    offset: u64,
}

impl Field {
    /// Reads a type such as `i16`, and an offset in bits or, behind `#`, in fields.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Field, CommandError> {
        const INVALID: CommandError = CommandError::fixed(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        );
        let (is_signed, bits) = match (kind.first(), kind.get(1..).and_then(parse_integer)) {
            (Some(b'i'), Some(bits @ 1..=64)) => (true, bits as u32),
            (Some(b'u'), Some(bits @ 1..=63)) => (false, bits as u32),
            _ => return Err(INVALID),
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(fields) => parse_offset(fields, bits)?,
            None => parse_offset(offset, 1)?,
        };
        Ok(Field { is_signed, bits, offset })
    }

    fn offsets(self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.bits)
    }

    fn minimum(self) -> i128 {
        if self.is_signed { -(1 << (self.bits - 1)) } else { 0 }
    }

    fn wrap(self, number: i128) -> i64 {
        ((number - self.minimum()).rem_euclid(1 << self.bits) + self.minimum()) as i64
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let nearest = number.clamp(self.minimum(), self.minimum() + (1 << self.bits) - 1);
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(nearest as i64),
            Overflow::Fail => (nearest == number).then_some(nearest as i64),
        }
    }

    fn read(self, bytes: &[u8]) -> i64 {
        self.wrap(self.offsets().fold(0, |number, at| number << 1 | i128::from(bit_at(bytes, at))))
    }

    fn write(self, bytes: &mut [u8], number: i64) {
        for (place, offset) in self.offsets().rev().enumerate() {
            set_bit(bytes, offset, (number >> place) & 1 == 1);
        }
    }
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn parse_overflow(run: &Run<'_>, index: usize) -> Result<Overflow, CommandError> {
    let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    let found = all.into_iter().find(|(word, _)| run.is(index, word)).map(|(_, found)| found);
    found.ok_or(CommandError::fixed("ERR Invalid OVERFLOW type specified"))
}

fn parse_steps(run: &Run<'_>) -> Result<Vec<(Field, Action)>, RunError> {
    let arguments = run.arguments;
    let (mut steps, mut overflow, mut index) = (Vec::new(), Overflow::Wrap, 2);
    while index < arguments.len() {
        let is = |word, values: usize| run.is(index, word) && index + values < arguments.len();
        let field = || Field::parse(arguments.get(index + 1), arguments.get(index + 2));
        index += if is("overflow", 1) {
            overflow = parse_overflow(run, index + 1)?;
            2
        } else if is("get", 2) {
            steps.push((field()?, Action::Get));
            3
        } else if is("set", 3) || is("incrby", 3) {
            let action = if is("set", 3) { Action::Set } else { Action::Add };
            steps.push((field()?, action(run.integer(index + 3)?, overflow)));
            4
        } else {
            return Err(CommandError::SYNTAX.into());
        };
    }
    Ok(steps)
}

/// The number of bits that the string needs for the steps that write; `None` if none does.
fn bits_written(steps: &[(Field, Action)]) -> Option<u64> {
    let writes = steps.iter().filter(|(_, action)| !matches!(action, Action::Get));
    writes.map(|(field, _)| field.offsets().end).max()
}

fn read_fields(run: &mut Run<'_>, steps: &[(Field, Action)]) -> RunResult {
    let bytes = run.string(&run.key(1)?)?.unwrap_or_default();
    let mut replies = run.replies();
    replies.array(steps.len());
    steps.iter().for_each(|(field, _)| replies.integer(field.read(&bytes)));
    Ok(())
}

pub fn bitfield_ro(run: &mut Run<'_>) -> RunResult {
    let steps = parse_steps(run)?;
    if bits_written(&steps).is_some() {
        return Err(CommandError::fixed("ERR BITFIELD_RO only supports the GET subcommand").into());
    }
    read_fields(run, &steps)
}

pub fn bitfield(run: &mut Run<'_>) -> RunResult {
    let steps = parse_steps(run)?;
    let Some(bits) = bits_written(&steps) else { return read_fields(run, &steps) };
    let key = run.key(1)?;
    let stored = run.string(&key)?.unwrap_or_default();
    // As in Redis, the string grows even if every write fails.
    let mut bytes = grown(run, &stored, bits)?;
    let (has_grown, mut is_changed) = (bytes.len() > stored.len(), false);
    run.replies().array(steps.len());
    for (field, action) in steps {
        let before = field.read(&bytes);
        let (after, reply) = outcome(field, action, before);
        if let Some(after) = after {
            field.write(&mut bytes, after);
            is_changed |= has_grown || after != before;
        }
        match reply {
            Some(number) => run.replies().integer(number),
            None => run.replies().null(),
        }
    }
    if is_changed {
        run.notify(b'$', "setbit", &key);
    }
    if is_changed || has_grown { run.put_string(&key, bytes.into(), Expiry::Keep) } else { Ok(()) }
}

/// The number to write into a field that holds `before`, and the reply.
fn outcome(field: Field, action: Action, before: i64) -> (Option<i64>, Option<i64>) {
    match action {
        Action::Get => (None, Some(before)),
        Action::Set(number, overflow) => {
            // For an unsigned field Redis reads a negative number as a very large one.
            let number = if field.is_signed { number.into() } else { i128::from(number as u64) };
            let after = field.fit(number, overflow);
            (after, after.map(|_| before))
        }
        Action::Add(increment, overflow) => {
            let after = field.fit(i128::from(before) + i128::from(increment), overflow);
            (after, after)
        }
    }
}
