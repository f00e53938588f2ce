//! `cmsgpack`: MessagePack from and to Lua values, as Lua cmsgpack makes it.

use super::functions::{
    Failure, Results, VALUES_MAX, add, check, exceeded, number, one, raised, text,
};
use crate::limit::Limit;
use crate::lua::limits::unmetered;
use mlua::{IntoLua, Lua, MultiValue, Result, Table, Value};

/// Tables within tables beyond this depth become nil.
const DEPTH_MAX: usize = 16;

/// Maximum nesting depth for unpacking; deeper data ends the script.
const NESTED_MAX: usize = 128;

pub fn fill(lua: &Lua, library: &Table) -> Result<()> {
    add(lua, library, "pack", |lua, arguments| -> Results {
        if arguments.is_empty() {
            return raised("bad argument #0 to 'pack' (MessagePack pack needs input.)");
        }
        let mut out = Vec::new();
        arguments.iter().try_for_each(|value| pack(value, &mut out, 0))?;
        one(lua, lua.create_string(&out)?)
    })?;
    add(lua, library, "unpack", |lua, arguments| {
        let source = text(arguments, 0)?;
        Ok(MultiValue::from_vec(unpack_all(lua, &mut &source[..], usize::MAX)?))
    })?;
    add(lua, library, "unpack_one", |lua, arguments| unpack_part(lua, arguments, 1, 1))?;
    add(lua, library, "unpack_limit", |lua, arguments| {
        let limit = number(arguments, 1)?;
        if limit < 0.0 {
            return raised("Invalid request to unpack with a negative limit");
        }
        unpack_part(lua, arguments, limit as usize, 2)
    })
}

/// Unpacks up to `limit` values from an offset. Returns the next offset, which is -1 at the end,
/// followed by the values.
fn unpack_part(lua: &Lua, arguments: &[Value], limit: usize, offset_at: usize) -> Results {
    let source = text(arguments, 0)?;
    let offset = if arguments.len() > offset_at { number(arguments, offset_at)? } else { 0.0 };
    if offset < 0.0 || offset > source.len() as f64 {
        return raised(format!(
            "Start offset {offset} greater than input length {}.",
            source.len()
        ));
    }
    let mut rest = &source[offset as usize..];
    let values = unpack_all(lua, &mut rest, limit)?;
    let next = if rest.is_empty() { -1 } else { (source.len() - rest.len()) as i64 };
    Ok(std::iter::once(next.into_lua(lua)?).chain(values).collect())
}

fn unpack_all(
    lua: &Lua,
    rest: &mut &[u8],
    limit: usize,
) -> std::result::Result<Vec<Value>, Failure> {
    let mut values = Vec::new();
    while !rest.is_empty() && values.len() < limit {
        if values.len() == VALUES_MAX {
            return exceeded(Limit::ScriptValues);
        }
        values.push(unmetered(lua, rest.len(), || unpack(lua, rest, 0))?);
    }
    Ok(values)
}

fn pack(value: &Value, out: &mut Vec<u8>, depth: usize) -> std::result::Result<(), Failure> {
    check(out)?;
    match value {
        Value::Boolean(is_true) => out.push(0xc2 + u8::from(*is_true)),
        Value::Integer(number) => pack_integer(*number, out),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            out.push(0xca);
            out.extend((*number as f32).to_be_bytes());
        }
        Value::Number(number) => {
            out.push(0xcb);
            out.extend(number.to_be_bytes());
        }
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() {
                length @ 0..32 => out.push(0xa0 | length as u8),
                length @ 32..256 => out.extend([0xd9, length as u8]),
                length => pack_length(length, 0xda, out),
            }
            out.extend(&text[..]);
        }
        Value::Table(table) if depth < DEPTH_MAX => pack_table(table, out, depth)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

fn pack_integer(number: i64, out: &mut Vec<u8>) {
    match number {
        0..128 => out.push(number as u8),
        128..0x100 => out.extend([0xcc, number as u8]),
        0x100..0x1_0000 => {
            out.push(0xcd);
            out.extend((number as u16).to_be_bytes());
        }
        0x1_0000..0x1_0000_0000 => {
            out.push(0xce);
            out.extend((number as u32).to_be_bytes());
        }
        0x1_0000_0000.. => {
            out.push(0xcf);
            out.extend(number.to_be_bytes());
        }
        -32..0 => out.push(number as u8),
        -0x80..-32 => out.extend([0xd0, number as u8]),
        -0x8000..-0x80 => {
            out.push(0xd1);
            out.extend((number as i16).to_be_bytes());
        }
        -0x8000_0000..-0x8000 => {
            out.push(0xd2);
            out.extend((number as i32).to_be_bytes());
        }
        _ => {
            out.push(0xd3);
            out.extend(number.to_be_bytes());
        }
    }
}

/// Writes the type byte `kind` and a two-byte length, or `kind + 1` and a four-byte length.
fn pack_length(length: usize, kind: u8, out: &mut Vec<u8>) {
    match u16::try_from(length) {
        Ok(short) => {
            out.push(kind);
            out.extend(short.to_be_bytes());
        }
        Err(_) => {
            out.push(kind + 1);
            out.extend((length as u32).to_be_bytes());
        }
    }
}

fn pack_table(table: &Table, out: &mut Vec<u8>, depth: usize) -> std::result::Result<(), Failure> {
    let (mut count, mut last, mut is_array) = (0, 0, true);
    for pair in table.pairs::<Value, Value>() {
        count += 1;
        match pair?.0 {
            Value::Integer(place) if place >= 1 => last = last.max(place),
            _ => is_array = false,
        }
    }
    let has_array = is_array && last == count as i64;
    match count {
        0..16 => out.push(count as u8 | if has_array { 0x90 } else { 0x80 }),
        _ => pack_length(count, if has_array { 0xdc } else { 0xde }, out),
    }
    if has_array {
        return (1..=last).try_for_each(|place| pack(&table.raw_get(place)?, out, depth + 1));
    }
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        pack(&key, out, depth + 1)?;
        pack(&value, out, depth + 1)?;
    }
    Ok(())
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> std::result::Result<&'a [u8], Failure> {
    match rest.split_at_checked(count) {
        Some((taken, left)) => {
            *rest = left;
            Ok(taken)
        }
        None => raised("Missing bytes in input."),
    }
}

/// The next `count` bytes as an unsigned big-endian integer.
fn take_number(rest: &mut &[u8], count: usize) -> std::result::Result<u64, Failure> {
    Ok(take(rest, count)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn unpack(lua: &Lua, rest: &mut &[u8], depth: usize) -> std::result::Result<Value, Failure> {
    if depth > NESTED_MAX {
        return exceeded(Limit::ScriptNesting { depth_max: NESTED_MAX });
    }
    let kind = take(rest, 1)?[0];
    Ok(match kind {
        0..0x80 => Value::Integer(kind.into()),
        0xe0.. => Value::Integer((kind as i8).into()),
        0x80..0x90 => unpack_map(lua, rest, u64::from(kind & 15), depth)?,
        0x90..0xa0 => unpack_array(lua, rest, u64::from(kind & 15), depth)?,
        0xa0..0xc0 => Value::String(lua.create_string(take(rest, usize::from(kind & 31))?)?),
        0xc0 => Value::Nil,
        0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
        0xc4..=0xc6 | 0xd9..=0xdb => {
            let width = if kind < 0xd0 { kind - 0xc4 } else { kind - 0xd9 };
            let length = take_number(rest, 1 << width)?;
            Value::String(lua.create_string(take(rest, length as usize)?)?)
        }
        0xca => Value::Number(f32::from_bits(take_number(rest, 4)? as u32).into()),
        0xcb => Value::Number(f64::from_bits(take_number(rest, 8)?)),
        0xcc..=0xcf => Value::Number(take_number(rest, 1 << (kind - 0xcc))? as f64),
        0xd0..=0xd3 => {
            let bytes = 1 << (kind - 0xd0);
            let unused = 64 - 8 * bytes as u32;
            Value::Integer((take_number(rest, bytes)? << unused) as i64 >> unused)
        }
        0xdc | 0xdd => {
            let count = take_number(rest, 2 << (kind - 0xdc))?;
            unpack_array(lua, rest, count, depth)?
        }
        0xde | 0xdf => {
            let count = take_number(rest, 2 << (kind - 0xde))?;
            unpack_map(lua, rest, count, depth)?
        }
        _ => return raised("Bad data format in input."),
    })
}

fn unpack_array(
    lua: &Lua,
    rest: &mut &[u8],
    count: u64,
    depth: usize,
) -> std::result::Result<Value, Failure> {
    let table = lua.create_table()?;
    for place in 1..=count {
        table.raw_set(place, unpack(lua, rest, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}

fn unpack_map(
    lua: &Lua,
    rest: &mut &[u8],
    count: u64,
    depth: usize,
) -> std::result::Result<Value, Failure> {
    let table = lua.create_table()?;
    for _ in 0..count {
        let key = unpack(lua, rest, depth + 1)?;
        let value = unpack(lua, rest, depth + 1)?;
        if matches!(key, Value::Nil) || matches!(key, Value::Number(key) if key.is_nan()) {
            return raised("Bad data format in input: a key is nil.");
        }
        table.raw_set(key, value)?;
    }
    Ok(Value::Table(table))
}
