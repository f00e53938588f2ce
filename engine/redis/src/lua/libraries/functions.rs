//! Functions in Rust that scripts call: their arguments, results and errors.

use crate::limit::Limit;
use crate::lua::limits::{self, MEMORY_MAX};
use crate::lua::values::number_text;
use mlua::{IntoLua, Lua, MultiValue, Result, Table, Value, Variadic};

/// Why a Rust function that a script has called fails.
pub enum Failure {
    /// An error with this text, raised in the script, which may catch it.
    Raised(String),
    /// The script must end: it was stopped, or ran out of memory.
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Failure {
        Failure::Lua(error)
    }
}

/// The results of a function.
pub type Results = std::result::Result<MultiValue, Failure>;

/// An error with this text.
pub fn raised<T>(text: impl Into<String>) -> std::result::Result<T, Failure> {
    Err(Failure::Raised(text.into()))
}

/// Ends the script because it has hit `limit`. The script cannot catch this error.
pub fn exceeded<T>(limit: Limit) -> std::result::Result<T, Failure> {
    Err(limits::exceed(limit).into())
}

/// A single result.
pub fn one(lua: &Lua, value: impl IntoLua) -> Results {
    Ok(MultiValue::from_iter([value.into_lua(lua)?]))
}

/// Maximum number of values that a function may return to a script: Rust code can hold only a few
/// thousand Lua values.
pub const VALUES_MAX: usize = 1000;

/// Maximum total bytes of a function's arguments. One string may be passed many times, and is read
/// or copied each time.
pub const ARGUMENT_BYTES_MAX: usize = 2 * MEMORY_MAX;

/// Adds a function to a table.
pub fn add(
    lua: &Lua,
    table: &Table,
    name: &str,
    call: fn(&Lua, &[Value]) -> Results,
) -> Result<()> {
    let function = lua.create_function(move |lua, arguments: Variadic<Value>| {
        let bytes = arguments.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len());
        if bytes.sum::<usize>() > ARGUMENT_BYTES_MAX {
            return Err(limits::exceed(Limit::ScriptArguments));
        }
        match call(lua, &arguments) {
            Ok(results) => Ok((None, results)),
            Err(Failure::Raised(text)) => Ok((Some(text), MultiValue::new())),
            Err(Failure::Lua(error)) => Err(error),
        }
    })?;
    table.raw_set(name, function)
}

/// Fails if the output `out` exceeds the script's memory limit, or the script's time is up.
pub fn check(out: &[u8]) -> std::result::Result<(), Failure> {
    limits::check()?;
    match out.len() > MEMORY_MAX {
        true => exceeded(Limit::ScriptMemory),
        false => Ok(()),
    }
}

/// The number at `place`, which begins at 0.
pub fn number(arguments: &[Value], place: usize) -> std::result::Result<f64, Failure> {
    let found = match arguments.get(place) {
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(Value::Number(number)) => Some(*number),
        Some(Value::String(text)) => text.to_string_lossy().trim().parse().ok(),
        _ => None,
    };
    found.map_or_else(|| bad_argument(arguments, place, "number"), Ok)
}

/// The bytes of the string at `place`.
pub fn text(arguments: &[Value], place: usize) -> std::result::Result<Vec<u8>, Failure> {
    match arguments.get(place) {
        Some(Value::String(text)) => Ok(text.as_bytes().to_vec()),
        Some(Value::Integer(number)) => Ok(number.to_string().into_bytes()),
        Some(Value::Number(number)) => Ok(number_text(*number, 14).into_bytes()),
        _ => bad_argument(arguments, place, "string"),
    }
}

fn bad_argument<T>(
    arguments: &[Value],
    place: usize,
    expected: &str,
) -> std::result::Result<T, Failure> {
    let found = arguments.get(place).map_or("no value", Value::type_name);
    raised(format!("bad argument #{} ({expected} expected, got {found})", place + 1))
}
