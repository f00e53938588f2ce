//! `bit`: operations on the bits of 32-bit numbers, as in Lua BitOp.

use super::functions::{Results, add, number, one};
use mlua::{Lua, Result, Table, Value};

type Bits = std::result::Result<i32, super::functions::Failure>;

/// The argument at `place` as a 32-bit integer. Larger numbers wrap around.
fn bits(arguments: &[Value], place: usize) -> Bits {
    Ok(number(arguments, place)?.round_ties_even() as i64 as i32)
}

fn joined(arguments: &[Value], join: fn(i32, i32) -> i32) -> Bits {
    let first = bits(arguments, 0)?;
    (1..arguments.len()).try_fold(first, |all, place| Ok(join(all, bits(arguments, place)?)))
}

fn shifted(arguments: &[Value], shift: fn(i32, u32) -> i32) -> Bits {
    Ok(shift(bits(arguments, 0)?, bits(arguments, 1)? as u32 & 31))
}

pub fn fill(lua: &Lua, library: &Table) -> Result<()> {
    type Function = (&'static str, fn(&Lua, &[Value]) -> Results);
    let functions: [Function; 12] = [
        ("tobit", |lua, all| one(lua, bits(all, 0)?)),
        ("bnot", |lua, all| one(lua, !bits(all, 0)?)),
        ("bswap", |lua, all| one(lua, bits(all, 0)?.swap_bytes())),
        ("band", |lua, all| one(lua, joined(all, |a, b| a & b)?)),
        ("bor", |lua, all| one(lua, joined(all, |a, b| a | b)?)),
        ("bxor", |lua, all| one(lua, joined(all, |a, b| a ^ b)?)),
        ("lshift", |lua, all| one(lua, shifted(all, |a, n| a << n)?)),
        ("rshift", |lua, all| one(lua, shifted(all, |a, n| (a as u32 >> n) as i32)?)),
        ("arshift", |lua, all| one(lua, shifted(all, |a, n| a >> n)?)),
        ("rol", |lua, all| one(lua, shifted(all, i32::rotate_left)?)),
        ("ror", |lua, all| one(lua, shifted(all, i32::rotate_right)?)),
        ("tohex", |lua, all| {
            let digits = if all.len() > 1 { bits(all, 1)? } else { 8 };
            let text = format!("{:08x}", bits(all, 0)?);
            let text = &text[8 - (digits.unsigned_abs() as usize).min(8)..];
            one(lua, if digits < 0 { text.to_uppercase() } else { text.to_owned() })
        }),
    ];
    functions.into_iter().try_for_each(|(name, function)| add(lua, library, name, function))
}
