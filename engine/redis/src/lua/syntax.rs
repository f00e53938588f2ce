//! Lua's syntax: reading the code of a script without running it.

use super::limits::{self, MEMORY_MAX, StopReason};
use super::shebang;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Value};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What Lua raises when it gets no memory.
pub const NO_MEMORY: &str = "not enough memory";

/// The compiler takes quadratic time for some code, such as a long chain of `or`. It gets longer code in pieces of this
/// size, between which it can be stopped.
pub const PIECE_BYTES: usize = 1024;

/// The longest time for a check, which holds up a lane.
const CHECK_TIME_MAX: Duration = Duration::from_millis(100);

/// The first byte of compiled code.
const COMPILED: u8 = 27;

/// Checks that Lua understands `source`, as far as it gets in a moment. Later mistakes are found when the script runs.
///
/// # Errors
///
/// Why it does not.
pub fn check(source: &[u8]) -> Result<(), String> {
    let (_, code) = shebang::divide(source)?;
    limits::begin(Instant::now() + CHECK_TIME_MAX, 0, Arc::default());
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default());
    let loaded = lua.and_then(|lua| {
        lua.set_memory_limit(MEMORY_MAX)?;
        load(&lua, code).map(drop)
    });
    if limits::end() == StopReason::No {
        loaded.map_err(|error| error_text(&error))
    } else {
        Ok(())
    }
}

/// The function that runs `code`.
pub fn load(lua: &Lua, code: &[u8]) -> mlua::Result<Function> {
    const NAME: &str = "@user_script";
    // Lua's `load` would accept compiled code.
    if code.len() <= PIECE_BYTES || code[0] == COMPILED {
        return lua.load(code).set_name(NAME).set_mode(ChunkMode::Text).into_function();
    }
    let (load, mut pieces) = (lua.globals().raw_get::<Function>("load")?, code.chunks(PIECE_BYTES));
    let loaded = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| match limits::is_over() {
            true => Err(limits::stopped()),
            false => pieces.next().map(|piece| lua.create_string(piece)).transpose(),
        })?;
        load.call::<(Option<Function>, Value)>((read, NAME))
    });
    match loaded? {
        (Some(function), _) => Ok(function),
        (None, Value::String(text)) if text != NO_MEMORY => {
            let message = text.to_string_lossy();
            Err(mlua::Error::SyntaxError { message, incomplete_input: false })
        }
        (None, Value::Error(error)) => Err(*error),
        (None, _) => Err(mlua::Error::MemoryError(NO_MEMORY.to_owned())),
    }
}

/// An error of Lua for clients.
pub fn error_text(error: &mlua::Error) -> String {
    match error {
        mlua::Error::SyntaxError { message, .. } => {
            format!("ERR Error compiling script (new function): {message}")
        }
        other => {
            let text = other.to_string();
            format!("ERR {}", text.lines().next().unwrap_or_default())
        }
    }
}
