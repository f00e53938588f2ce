//! `cjson`: JSON texts from and to Lua values, as Lua CJSON makes them.

use super::functions::{Failure, Results, add, check, one, raised, text};
use super::json_text;
use crate::lua::values::number_text;
use mlua::{Lua, Result, Table, Value};

const DEPTH_MAX: usize = 1000;

/// The number of significant digits with which JSON numbers are written.
const DIGITS: usize = 14;

/// Arrays up to this index may have any number of holes.
const SPARSE_SAFE: i64 = 10;

pub fn fill(lua: &Lua, library: &Table) -> Result<()> {
    library.raw_set("null", Value::NULL)?;
    add(lua, library, "encode", |lua, arguments| -> Results {
        let [value] = arguments else {
            return raised("bad argument #1 to 'encode' (expected 1 argument)");
        };
        let mut out = Vec::new();
        encode(value, &mut out, 0)?;
        one(lua, lua.create_string(&out)?)
    })?;
    add(lua, library, "decode", |lua, arguments| {
        if arguments.len() != 1 {
            return raised("bad argument #1 to 'decode' (expected 1 argument)");
        }
        one(lua, json_text::decode(lua, &text(arguments, 0)?)?)
    })
}

fn encode(value: &Value, out: &mut Vec<u8>, depth: usize) -> std::result::Result<(), Failure> {
    check(out)?;
    match value {
        Value::Nil => out.extend(b"null"),
        Value::Boolean(is_true) => out.extend(is_true.to_string().as_bytes()),
        Value::Integer(number) => out.extend(number_text(*number as f64, DIGITS).as_bytes()),
        Value::Number(number) if number.is_finite() => {
            out.extend(number_text(*number, DIGITS).as_bytes());
        }
        Value::Number(_) => return raised("Cannot serialise number: must not be NaN or Inf"),
        Value::String(text) => encode_text(&text.as_bytes(), out)?,
        Value::Table(_) if depth >= DEPTH_MAX => {
            return raised(format!("Cannot serialise, excessive nesting ({})", depth + 1));
        }
        Value::Table(table) => match array_length(table)? {
            0 => encode_object(table, out, depth)?,
            length => {
                out.push(b'[');
                for place in 1..=length {
                    if place > 1 {
                        out.push(b',');
                    }
                    encode(&table.raw_get(place)?, out, depth + 1)?;
                }
                out.push(b']');
            }
        },
        null if *null == Value::NULL => out.extend(b"null"),
        other => {
            return raised(format!("Cannot serialise {}: type not supported", other.type_name()));
        }
    }
    Ok(())
}

/// The last index of `table` if it is an array; 0 if it is to be encoded as an object.
fn array_length(table: &Table) -> std::result::Result<i64, Failure> {
    let (mut last, mut count) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        match pair?.0 {
            // Larger integers are not array indexes.
            Value::Integer(place) if (1..=i64::from(i32::MAX)).contains(&place) => {
                last = last.max(place);
                count += 1;
            }
            _ => return Ok(0),
        }
    }
    if last > SPARSE_SAFE && last > 2 * count {
        return raised("Cannot serialise table: excessively sparse array");
    }
    Ok(last)
}

fn encode_object(
    table: &Table,
    out: &mut Vec<u8>,
    depth: usize,
) -> std::result::Result<(), Failure> {
    out.push(b'{');
    for (place, pair) in table.pairs::<Value, Value>().enumerate() {
        let (key, value) = pair?;
        if place > 0 {
            out.push(b',');
        }
        match key {
            Value::String(key) => encode_text(&key.as_bytes(), out)?,
            Value::Integer(key) => encode_text(number_text(key as f64, DIGITS).as_bytes(), out)?,
            Value::Number(key) => encode_text(number_text(key, DIGITS).as_bytes(), out)?,
            other => {
                let found = if other == Value::NULL { "userdata" } else { other.type_name() };
                return raised(format!(
                    "Cannot serialise {found}: table key must be a number or string"
                ));
            }
        }
        out.push(b':');
        encode(&value, out, depth + 1)?;
    }
    out.push(b'}');
    Ok(())
}

fn encode_text(text: &[u8], out: &mut Vec<u8>) -> std::result::Result<(), Failure> {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', *byte]),
            8 => out.extend(b"\\b"),
            9 => out.extend(b"\\t"),
            10 => out.extend(b"\\n"),
            12 => out.extend(b"\\f"),
            13 => out.extend(b"\\r"),
            0..32 | 127 => {
                check(out)?;
                out.extend(format!("\\u{byte:04x}").as_bytes());
            }
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
    Ok(())
}
