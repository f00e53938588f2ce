//! Lua 5.1 scripts: the sandbox in which `EVAL` and its relatives run.
//!
//! A script is one kind of part of a [call](crate::call), so only the shard's leader runs it, and replicas apply the rows that
//! it has written. A script therefore need not be deterministic.
//!
//! | file | subject |
//! | --- | --- |
//! | `interpreter`, `prelude.lua` | running Lua, and what it can reach |
//! | `limits` | time, memory and `SCRIPT KILL` |
//! | `values` | conversion between Lua values and replies |
//! | `libraries` | `cjson`, `cmsgpack`, `bit`, `struct`, and bounded versions of patterns and sorting |
//! | `syntax`, `shebang` | checking a script without running it |
//! | `digest` | the SHA-1 that names a script |
//! | `cache` | the sources that this node has seen |
//! | `loaded` | the sources of `SCRIPT LOAD`, in the meta group |
//!
//! Invariants:
//!
//! * A script reaches no file, process or network, and no clock but the shard's. It leaves no state
//!   behind in its interpreter.
//! * A script ends at the deadline of its call, and uses no more than
//!   [`MEMORY_MAX`](limits::MEMORY_MAX). If it hits one of these or any other
//!   [`Limit`](crate::limit::Limit), it writes nothing.
//! * The deadline is checked before every function call, and each C function returns soon. `tests`
//!   lists the C functions that scripts can reach, and why they are safe.

pub mod cache;
pub mod digest;
mod interpreter;
mod libraries;
pub mod limits;
pub mod loaded;
mod shebang;
pub mod syntax;
#[cfg(test)]
mod tests;
mod values;

pub use limits::RunningScripts;

use crate::call::{Abort, Execution, Script};
use crate::codec::Protocol;
use bytes::BytesMut;
use interpreter::Interpreter;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs the scripts of one call. As long as it exists, `SCRIPT KILL` finds the call and can end it.
pub struct ScriptRunner<'a> {
    running: &'a Arc<RunningScripts>,
    /// The number of `SCRIPT KILL`s before the call began.
    kills: u64,
}

impl ScriptRunner<'_> {
    /// Creates the runner of one call, and counts the call in `running`.
    pub fn new(running: &Arc<RunningScripts>) -> ScriptRunner<'_> {
        running.count.fetch_add(1, Relaxed);
        ScriptRunner { running, kills: running.kills.load(Relaxed) }
    }

    /// Runs a script in the interpreter of this thread, and writes its reply.
    ///
    /// # Errors
    ///
    /// [`Abort`] if the whole call must end without effect.
    pub fn run(
        &self,
        script: &Script,
        execution: &mut Execution<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        INTERPRETER.with_borrow_mut(|kept| {
            let interpreter = kept.get_or_insert_with(|| Interpreter::new(self.running.clone()));
            let result = interpreter.run(script, execution, self.kills, protocol, out);
            if interpreter.is_worn() {
                *kept = None;
            }
            result
        })
    }
}

impl Drop for ScriptRunner<'_> {
    fn drop(&mut self) {
        self.running.count.fetch_sub(1, Relaxed);
    }
}

/// Discards the interpreter of this thread, whose state is unknown after a panic has unwound through it.
pub fn discard_interpreter() {
    limits::end();
    INTERPRETER.set(None);
}
