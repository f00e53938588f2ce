//! Conversion between Lua values and replies, as the Redis manual describes it.

use super::limits::{self, MEMORY_MAX};
use crate::codec::Replies;
use crate::limit::Limit;
use mlua::{Lua, Result, Table, Value};

/// Maximum nesting depth of tables in a script's reply; deeper ones end the script.
const DEPTH_MAX: usize = 64;

/// Writes a script's return value as the reply to the client.
///
/// # Errors
///
/// [`mlua::Error`] if the script must end.
pub fn write(value: &Value, replies: &mut Replies<'_>, depth: usize) -> Result<()> {
    limits::check()?;
    if replies.written() > MEMORY_MAX {
        return Err(limits::exceed(Limit::ScriptReply));
    }
    match value {
        Value::String(text) => replies.bulk(&text.as_bytes()),
        Value::Integer(number) => replies.integer(*number),
        // As in Redis, the fraction is truncated.
        Value::Number(number) => replies.integer(*number as i64),
        Value::Boolean(true) => replies.integer(1),
        Value::Table(table) => return write_table(table, replies, depth),
        _ => replies.null(),
    }
    Ok(())
}

fn write_table(table: &Table, replies: &mut Replies<'_>, depth: usize) -> Result<()> {
    if let Value::String(text) = table.raw_get("err")? {
        replies.error(&text.as_bytes());
        return Ok(());
    }
    if let Value::String(text) = table.raw_get("ok")? {
        replies.status(&text.to_string_lossy().replace(['\r', '\n'], " "));
        return Ok(());
    }
    if depth == DEPTH_MAX {
        return Err(limits::exceed(Limit::ScriptNesting { depth_max: DEPTH_MAX }));
    }
    if write_typed(table, replies, depth)? {
        return Ok(());
    }
    // Count the elements instead of collecting them: Rust code can hold only a few thousand Lua
    // values.
    let mut count = 0;
    while table.raw_get::<Value>(count + 1)? != Value::Nil {
        limits::check()?;
        count += 1;
    }
    replies.array(count);
    (1..=count).try_for_each(|place| write(&table.raw_get(place)?, replies, depth + 1))
}

/// Writes a table that has a field denoting a RESP3 type, such as `double` or `map`. Returns false
/// if it has none.
fn write_typed(table: &Table, replies: &mut Replies<'_>, depth: usize) -> Result<bool> {
    match table.raw_get("double")? {
        Value::Number(number) => {
            replies.double(&number_text(number, 17));
            return Ok(true);
        }
        Value::Integer(number) => {
            replies.double(&number_text(number as f64, 17));
            return Ok(true);
        }
        _ => {}
    }
    for (field, is_map) in [("map", true), ("set", false)] {
        let Value::Table(items) = table.raw_get(field)? else { continue };
        let mut count = 0;
        for pair in items.pairs::<Value, Value>() {
            pair?;
            limits::check()?;
            count += 1;
        }
        if is_map {
            replies.map(count)
        } else {
            replies.set(count)
        }
        for pair in items.pairs::<Value, Value>() {
            let (key, value) = pair?;
            write(&key, replies, depth + 1)?;
            if is_map {
                write(&value, replies, depth + 1)?;
            }
        }
        return Ok(true);
    }
    if let Value::String(digits) = table.raw_get("big_number")? {
        replies.big_number(&digits.as_bytes());
        return Ok(true);
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let (Value::String(text), Value::String(format)) =
            (verbatim.raw_get("string")?, verbatim.raw_get("format")?)
    {
        replies.verbatim(&format.as_bytes(), &text.as_bytes());
        return Ok(true);
    }
    Ok(false)
}

/// Consumes the RESP2 reply at the start of `bytes`, and converts it to a Lua value.
///
/// # Errors
///
/// [`mlua::Error`] if the script has no memory left for the value.
pub fn read(lua: &Lua, bytes: &mut &[u8]) -> Result<Value> {
    let (kind, line) = take_line(bytes);
    let number = || std::str::from_utf8(line).ok().and_then(|text| text.parse::<i64>().ok());
    Ok(match kind {
        b'+' | b'-' => {
            let table = lua.create_table()?;
            table.raw_set(if kind == b'+' { "ok" } else { "err" }, lua.create_string(line)?)?;
            Value::Table(table)
        }
        b':' => Value::Number(number().unwrap_or(0) as f64),
        b'$' | b'*' if line == b"-1" => Value::Boolean(false),
        b'$' => {
            let (text, rest) = bytes.split_at(number().unwrap_or(0) as usize);
            *bytes = &rest[2..];
            Value::String(lua.create_string(text)?)
        }
        _ => {
            let table = lua.create_table()?;
            for place in 1..=number().unwrap_or(0) {
                table.raw_set(place, read(lua, bytes)?)?;
            }
            Value::Table(table)
        }
    })
}

/// Consumes the first line of a reply, and returns its type byte and its text.
fn take_line<'a>(bytes: &mut &'a [u8]) -> (u8, &'a [u8]) {
    let whole: &'a [u8] = bytes;
    let end = whole.iter().position(|byte| *byte == b'\r').expect("replies consist of lines");
    *bytes = &whole[end + 2..];
    (whole[0], &whole[1..end])
}

/// Formats a number as C's `%g` does, with `digits` significant digits. Redis uses 17 for the
/// arguments of commands.
pub fn number_text(number: f64, digits: usize) -> String {
    if number == number.trunc() && number.abs() < 10f64.powi(digits.min(15) as i32) {
        // Integers are formatted much faster, but have no negative zero.
        return if number == 0.0 && number.is_sign_negative() {
            "-0".to_owned()
        } else {
            (number as i64).to_string()
        };
    }
    if !number.is_finite() {
        return if number.is_nan() {
            "nan"
        } else if number > 0.0 {
            "inf"
        } else {
            "-inf"
        }
        .to_owned();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("it has an exponent");
    let exponent: i32 = exponent.parse().expect("a number");
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trimmed(mantissa), exponent.abs());
    }
    let decimals = (digits as i32 - 1 - exponent).max(0) as usize;
    trimmed(&format!("{number:.decimals$}"))
}

#[cfg(test)]
mod tests {
    use super::number_text;

    #[test]
    fn numbers_are_written_as_c_does() {
        for (number, text) in [
            (3.0, "3"),
            (-0.0, "-0"),
            (-1e14, "-100000000000000"),
            (-0.5, "-0.5"),
            (0.1, "0.10000000000000001"),
            (1e17, "1e+17"),
            (123_456_789_012_345_680.0, "1.2345678901234568e+17"),
            (1.5e-7, "1.4999999999999999e-07"),
        ] {
            assert_eq!(number_text(number, 17), text);
        }
        assert_eq!(number_text(0.1, 14), "0.1");
        assert_eq!(number_text(1_734_800_000.123_456, 14), "1734800000.1235");
    }
}
