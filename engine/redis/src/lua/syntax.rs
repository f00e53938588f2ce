//! Compiling a script's code without running it, also to check its syntax.

use super::limits::{self, MEMORY_MAX, StopReason};
use super::shebang;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Value};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The error text that Lua raises when an allocation fails.
pub const NO_MEMORY: &str = "not enough memory";

/// Longer code is fed to the Lua compiler in pieces of this size, between which it can be stopped.
/// The compiler takes quadratic time for some code, such as a long chain of `or`.
pub const PIECE_BYTES: usize = 1024;

/// The time limit for a syntax check, which blocks a lane.
const CHECK_TIME_MAX: Duration = Duration::from_millis(100);

/// The first byte of precompiled Lua bytecode.
const COMPILED: u8 = 27;

/// Checks the syntax of `source`, as far as a short time limit allows. Later errors are found when
/// the script runs.
///
/// # Errors
///
/// The error text for the client, if the script does not compile.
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

/// Compiles `code` into a Lua function.
pub fn load(lua: &Lua, code: &[u8]) -> mlua::Result<Function> {
    const NAME: &str = "@user_script";
    // Bytecode must go through the text-only loader, which rejects it: Lua's `load` would accept
    // it.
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

/// Formats a Lua error as the text of an error reply.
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
