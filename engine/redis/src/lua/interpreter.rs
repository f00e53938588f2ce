//! One interpreter: a Lua state with the compiled scripts that it has run.
//!
//! `prelude.lua` builds a script's sandbox. This file enforces the limits on time and memory, and
//! connects `redis.call` to [`Execution`].

use super::digest::hex;
use super::limits::{self, MEMORY_MAX, RunningScripts, StopReason};
use super::shebang::{self, Shebang};
use super::syntax::{NO_MEMORY, error_text, load};
use super::{libraries, values};
use crate::call::{Abort, Execution, Script};
use crate::codec::{Arguments, Protocol, Replies};
use crate::limit::Limit;
use bytes::BytesMut;
use flotilla_shard::machine::OverlayError;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

/// A script's limits are checked after this many Lua instructions, and before each function call.
/// Counting alone would not suffice: C functions call each other, and each coroutine starts a new
/// count.
const INSTRUCTIONS: u32 = 100;

/// The cache of compiled scripts is cleared when it reaches this many.
const SCRIPTS_MAX: usize = 1000;

/// Most commands of scripts, and their replies, fit into buffers of these sizes.
const COMMAND_BYTES: usize = 256;
const REPLY_BYTES: usize = 64;

const KILLED: &str = "ERR Error running script: Script killed by user with SCRIPT KILL...";
const TOO_MUCH_MEMORY: &str = "ERR the script needs more than 64 MiB of memory, and has written nothing: work on less at a time";

pub struct Interpreter {
    lua: Lua,
    run: Function,
    compiled: HashMap<[u8; 20], Function>,
    running: Arc<RunningScripts>,
}

impl Interpreter {
    /// Creates an interpreter with a fresh Lua state.
    ///
    /// # Panics
    ///
    /// If there is not enough memory for the Lua state.
    pub fn new(running: Arc<RunningScripts>) -> Interpreter {
        Interpreter::start(running).expect("the prelude runs within its limits")
    }

    fn start(running: Arc<RunningScripts>) -> mlua::Result<Interpreter> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(MEMORY_MAX)?;
        let triggers = HookTriggers::new().on_calls().every_nth_instruction(INSTRUCTIONS);
        lua.set_global_hook(triggers, |_, _| match limits::is_over() {
            true => Err(limits::stopped()),
            false => Ok(VmState::Continue),
        })?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("@prelude");
        let run = prelude.call(libraries::all(&lua)?)?;
        Ok(Interpreter { lua, run, compiled: HashMap::new(), running })
    }

    /// Runs a script and writes its reply. The script is killed once the node's count of
    /// `SCRIPT KILL` commands differs from `kills`.
    pub fn run(
        &mut self,
        script: &Script,
        execution: &mut Execution<'_>,
        kills: u64,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        let (shebang, code) = match split_shebang(script) {
            Ok(split_shebang) => split_shebang,
            Err(text) => {
                Replies::new(out, protocol).error(text.as_bytes());
                return Ok(());
            }
        };
        limits::begin(execution.until, kills, self.running.clone());
        libraries::begin(execution.random_seed());
        execution.is_read_only = script.is_read_only || shebang.has_no_writes;
        execution.database = script.database;
        let ended = self.compile(script, code).and_then(|function| {
            let execution = RefCell::new(&mut *execution);
            self.call(&function, script, &execution)
        });
        execution.is_read_only = false;
        // Encoding the reply counts against the script's limits.
        let ended = ended.and_then(|(has_succeeded, value)| match has_succeeded {
            true => limits::unmetered(&self.lua, 0, || {
                values::write(&value, &mut Replies::new(out, protocol), 0)
            })
            .map(|()| None),
            false => Ok(Some(value)),
        });
        let stop = limits::end();
        if let Some(error) = execution.failed.take() {
            return Err(error);
        }
        let text = match (stop, ended) {
            (StopReason::TooLong, _) => return Err(OverlayError::TooLong.into()),
            (StopReason::Killed, _) => return Err(Abort::Killed(KILLED)),
            (StopReason::Exceeded(Limit::ScriptMemory), _) => {
                return Err(Abort::Killed(TOO_MUCH_MEMORY));
            }
            (StopReason::Exceeded(limit), _) => return Err(Abort::Refused(limit.into())),
            (StopReason::No, Ok(None)) => return Ok(()),
            (StopReason::No, Ok(Some(Value::String(text)))) if text == NO_MEMORY => {
                return Err(Abort::Killed(TOO_MUCH_MEMORY));
            }
            (StopReason::No, Ok(Some(Value::Error(_)))) => {
                return Err(Abort::Killed(TOO_MUCH_MEMORY));
            }
            (StopReason::No, Ok(Some(raised))) => raised_text(script, &raised),
            (StopReason::No, Err(error @ mlua::Error::SyntaxError { .. })) => error_text(&error),
            // A script's own errors are returned as values, so any other Lua error is treated as
            // lack of memory.
            (StopReason::No, Err(_)) => return Err(Abort::Killed(TOO_MUCH_MEMORY)),
        };
        Replies::new(out, protocol).error(text.as_bytes());
        Ok(())
    }

    /// True if the Lua state uses so much memory that the next script should get a fresh
    /// interpreter.
    pub fn is_worn(&self) -> bool {
        self.lua.used_memory() > MEMORY_MAX / 8
    }

    /// The value that `code` returns.
    #[cfg(test)]
    pub fn value_of(&self, code: &str) -> mlua::Result<(bool, Value)> {
        let table = || self.lua.create_table();
        self.run.call((load(&self.lua, code.as_bytes())?, table()?, table()?))
    }

    fn compile(&mut self, script: &Script, code: &[u8]) -> mlua::Result<Function> {
        if let Some(function) = self.compiled.get(&script.digest) {
            return Ok(function.clone());
        }
        let function = load(&self.lua, code)?;
        if self.compiled.len() >= SCRIPTS_MAX {
            self.compiled.clear();
        }
        self.compiled.insert(script.digest, function.clone());
        Ok(function)
    }

    fn call(
        &self,
        function: &Function,
        script: &Script,
        execution: &RefCell<&mut Execution<'_>>,
    ) -> mlua::Result<(bool, Value)> {
        let lua = &self.lua;
        let list = |items: &[bytes::Bytes]| {
            let bytes = items.iter().map(|item| item.len() + 1).sum();
            limits::unmetered(lua, bytes, || {
                lua.create_sequence_from(items.iter().map(mlua::LuaString::wrap))
            })
        };
        let (keys, arguments) = (list(&script.keys)?, list(&script.arguments)?);
        lua.scope(|scope| {
            let command = |lua: &Lua, (count, words): (usize, Table)| {
                execute(lua, &mut execution.borrow_mut(), count, &words)
            };
            let command = limits::unmetered(lua, 0, || scope.create_function(command))?;
            self.run.call((function, keys, arguments, command))
        })
    }
}

/// Splits a script into its shebang line and its code. Fails if the shebang is invalid, or allows
/// writes in a read-only command.
fn split_shebang(script: &Script) -> Result<(Shebang, &[u8]), String> {
    let (shebang, code) = shebang::divide(&script.source)?;
    if script.is_read_only && shebang.exists && !shebang.has_no_writes {
        let text = "ERR Can not execute a script with write flag using *_ro command.";
        return Err(text.to_owned());
    }
    Ok((shebang, code))
}

/// Implements `redis.call` and `redis.pcall`. Returns whether the command failed, and its reply.
fn execute(
    lua: &Lua,
    execution: &mut Execution<'_>,
    count: usize,
    arguments: &Table,
) -> mlua::Result<(bool, Value)> {
    if limits::is_over() {
        return Err(limits::stopped());
    }
    let failed = |text: &str| {
        let table = lua.create_table()?;
        table.raw_set("err", text)?;
        Ok((true, Value::Table(table)))
    };
    if count == 0 {
        return failed("ERR Please specify at least one argument for this redis lib call");
    }
    // Convert one argument at a time: Rust code can hold only a limited number of Lua values.
    let (mut frame, mut bytes) = (Vec::with_capacity(COMMAND_BYTES), 0);
    let mut push = |word: &[u8]| {
        bytes += word.len();
        if bytes > execution.bytes_max() {
            return Err(limits::exceed(Limit::ScriptArguments));
        }
        frame.extend((word.len() as u32).to_le_bytes());
        frame.extend_from_slice(word);
        Ok(())
    };
    arguments.for_each_value(|value| match value {
        Value::String(text) => push(&text.as_bytes()),
        Value::Integer(number) => push(values::number_text(number as f64, 17).as_bytes()),
        Value::Number(number) => push(values::number_text(number, 17).as_bytes()),
        _ => Ok(()),
    })?;
    // Values of other types were left out, and a nil has ended the list.
    let Some(arguments) = Arguments::take_length_prefixed(&mut frame.into(), count) else {
        return failed("ERR Lua redis lib command arguments must be strings or integers");
    };
    let mut out = BytesMut::with_capacity(REPLY_BYTES);
    execution.execute(&arguments, Protocol::Resp2, &mut out).map_err(|_| {
        // `execution` keeps the reason for the abort.
        mlua::Error::runtime("the script cannot go on")
    })?;
    // The command may have brought the deadline of the call forward.
    limits::set_deadline(execution.until);
    let reply = limits::unmetered(lua, out.len(), || values::read(lua, &mut &out[..]))?;
    Ok((out[0] == b'-', reply))
}

/// The reply for an error that `script` has raised.
fn raised_text(script: &Script, raised: &Value) -> String {
    let (text, line) = text_of(raised);
    let digest = hex(&script.digest);
    let line = line.map_or_else(String::new, |line| format!(":{line}"));
    format!("{text} script: {digest}, on @user_script{line}.")
}

/// The text of an error that a script has raised, and its line.
fn text_of(value: &Value) -> (String, Option<i64>) {
    let table = match value {
        Value::Table(table) => table,
        // Raised by Lua itself, such as for lack of memory.
        Value::String(text) => return (format!("ERR {}", text.to_string_lossy()), None),
        other => return (format!("ERR an error of type {}", other.type_name()), None),
    };
    let text = match table.raw_get("err") {
        Ok(Value::String(text)) => text.to_string_lossy(),
        _ => "ERR an error without text".to_owned(),
    };
    (text, table.raw_get("line").unwrap_or_default())
}
