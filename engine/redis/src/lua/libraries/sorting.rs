//! `table.sort` for long lists of numbers or of strings. Lua's own sort may take quadratic time,
//! and cannot be interrupted.

use super::functions::{Results, add, one, raised};
use crate::lua::limits::{self, MEMORY_MAX};
use mlua::{Lua, Result, Table, Value};

pub fn fill(lua: &Lua, table: &Table) -> Result<()> {
    add(lua, table, "sort", sort)
}

/// `sort(list)`: sorts in place. Returns false and changes nothing unless all items are numbers, or
/// all are strings whose total size is within a script's memory limit.
fn sort(lua: &Lua, arguments: &[Value]) -> Results {
    let [Value::Table(list)] = arguments else { return raised("a table is expected") };
    let (mut numbers, mut texts, mut bytes) = (Vec::new(), Vec::new(), 0);
    for place in 1..=list.raw_len() {
        limits::check()?;
        match list.raw_get(place)? {
            Value::Integer(number) => numbers.push(number as f64),
            Value::Number(number) if !number.is_nan() => numbers.push(number),
            Value::String(text) => {
                let text = text.as_bytes().to_vec();
                bytes += text.len();
                texts.push(text);
            }
            _ => return one(lua, false),
        }
        if bytes > MEMORY_MAX || !numbers.is_empty() && !texts.is_empty() {
            return one(lua, false);
        }
    }
    numbers.sort_unstable_by(f64::total_cmp);
    texts.sort_unstable();
    for (at, number) in numbers.into_iter().enumerate() {
        limits::check()?;
        list.raw_set(at + 1, number)?;
    }
    for (at, text) in texts.into_iter().enumerate() {
        limits::check()?;
        list.raw_set(at + 1, lua.create_string(text)?)?;
    }
    one(lua, true)
}
