//! The libraries that scripts can use besides Lua's own.
//!
//! Each function first returns an error text, or nil. `prelude.lua` raises the text, so that
//! scripts catch a string.

mod bits;
mod functions;
mod json;
mod json_text;
mod messagepack;
mod patterns;
mod random;
mod sorting;
mod structure;

use super::digest::{digest_of, hex};
use super::limits::MEMORY_MAX;
use super::syntax::PIECE_BYTES;
use crate::info::REDIS_VERSION;
use crate::limit::Limit;
use functions::{ARGUMENT_BYTES_MAX, VALUES_MAX, add, exceeded, number, one, raised, text};
use mlua::{Lua, MultiValue, Result, Table};

/// The chunk name under which Lua knows the source of a script.
const SOURCE: &str = "@user_script";

/// Messages of `redis.log` are truncated to this many bytes.
const LOGGED_BYTES_MAX: usize = 64 << 10;

/// Resets the libraries' state before a script runs. `seed` is a new random number.
pub fn begin(seed: u64) {
    random::begin(seed);
}

/// All libraries, as `prelude.lua` expects them.
pub fn all(lua: &Lua) -> Result<Table> {
    let all = lua.create_table()?;
    for (name, fill) in [
        ("bit", bits::fill as fn(&Lua, &Table) -> Result<()>),
        ("cjson", json::fill),
        ("cmsgpack", messagepack::fill),
        ("limits", fill_limits),
        ("patterns", patterns::fill),
        ("random", random::fill),
        ("sorting", sorting::fill),
        ("struct", structure::fill),
        ("redis", fill_redis),
    ] {
        let library = lua.create_table()?;
        fill(lua, &library)?;
        all.raw_set(name, library)?;
    }
    all.raw_set("version", REDIS_VERSION)?;
    let numbers = REDIS_VERSION.split('.').map(|part| part.parse::<i64>().unwrap_or(0));
    all.raw_set("version_number", numbers.fold(0, |all, part| all << 8 | part))?;
    // The current line of the script; nil if a tail call has removed the script's frame from the
    // stack.
    let line = lua.create_function(|lua, ()| {
        for level in 0..100 {
            let found = lua.inspect_stack(level, |frame| {
                let is_script = frame.source().source.is_some_and(|source| source == SOURCE);
                is_script.then(|| frame.current_line())
            });
            match found {
                Some(Some(line)) => return Ok(line),
                Some(None) => {}
                None => break,
            }
        }
        Ok(None)
    })?;
    all.raw_set("line", line)?;
    Ok(all)
}

/// The limits that the prelude enforces, and a function for each that ends the script.
fn fill_limits(lua: &Lua, library: &Table) -> Result<()> {
    library.raw_set("ARGUMENT_BYTES_MAX", ARGUMENT_BYTES_MAX)?;
    library.raw_set("MEMORY_MAX", MEMORY_MAX)?;
    library.raw_set("PIECE_BYTES", PIECE_BYTES)?;
    library.raw_set("VALUES_MAX", VALUES_MAX)?;
    add(lua, library, "exceed_arguments", |_, _| exceeded(Limit::ScriptArguments))?;
    add(lua, library, "exceed_memory", |_, _| exceeded(Limit::ScriptMemory))?;
    add(lua, library, "exceed_values", |_, _| exceeded(Limit::ScriptValues))
}

fn fill_redis(lua: &Lua, library: &Table) -> Result<()> {
    add(lua, library, "sha1hex", |lua, arguments| {
        if arguments.len() != 1 {
            return raised("wrong number of arguments");
        }
        one(lua, hex(&digest_of(&text(arguments, 0)?)))
    })?;
    add(lua, library, "log", |_, arguments| {
        if arguments.len() < 2 {
            return raised("redis.log() requires two arguments or more.");
        }
        let level = number(arguments, 0)?;
        let mut words = Vec::with_capacity(arguments.len());
        for place in 1..arguments.len() {
            words.push(text(arguments, place)?);
        }
        let words = words.join(&b' ');
        let message = String::from_utf8_lossy(&words[..words.len().min(LOGGED_BYTES_MAX)]);
        // Escape the message here too, since a program that embeds the engine has its own logger.
        let message = flotilla_router::printable::line(message);
        match level {
            0.0 => tracing::debug!(target: "flotilla::script", "{message}"),
            1.0 | 2.0 => tracing::info!(target: "flotilla::script", "{message}"),
            3.0 => tracing::warn!(target: "flotilla::script", "{message}"),
            _ => return raised("Invalid debug level."),
        }
        Ok(MultiValue::new())
    })
}
