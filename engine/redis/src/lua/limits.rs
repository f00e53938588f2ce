//! The limits of a script: its memory, and the deadline of the script that runs on this thread.
//!
//! Lua code checks the deadline through a hook, and Rust functions by [`check`]. Once the deadline
//! has passed or a [`Limit`] is hit, the script has failed, even if it catches the error: it can
//! call no further function.

use crate::limit::Limit;
use flotilla_shard::calls::deadline;
use mlua::Lua;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Instant;

/// The most memory of all values of a script, in bytes.
pub const MEMORY_MAX: usize = 64 << 20;

/// Rust functions read the clock once per this many invocations of `check`.
const CHECKS: u32 = 256;

/// The most bytes that [`unmetered`] turns into values. These may take a hundred times as much.
const UNMETERED_BYTES_MAX: usize = 64 << 10;

/// The scripts that run now, for `SCRIPT KILL`.
#[derive(Debug, Default)]
pub struct RunningScripts {
    pub count: AtomicUsize,
    /// The number of `SCRIPT KILL` commands so far. A script stops when it changes.
    pub kills: AtomicU64,
}

impl RunningScripts {
    /// Kills all running scripts. Returns false if there is none.
    pub fn kill(&self) -> bool {
        self.kills.fetch_add(1, Relaxed);
        self.count.load(Relaxed) > 0
    }
}

/// Why a script is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The script has not been stopped.
    No,
    TooLong,
    Killed,
    Exceeded(Limit),
}

thread_local! {
    /// The running script's deadline, the `SCRIPT KILL` count at its start, and the shared state
    /// with the current count.
    static LIMIT: RefCell<Option<(Instant, u64, Arc<RunningScripts>)>> = const { RefCell::new(None) };
    static STOPPED: Cell<StopReason> = const { Cell::new(StopReason::No) };
    static COUNT: Cell<u32> = const { Cell::new(0) };
}

/// Arms the limits for a script on this thread, with the deadline `until`.
pub fn begin(until: Instant, kills: u64, running: Arc<RunningScripts>) {
    STOPPED.set(StopReason::No);
    LIMIT.set(Some((until, kills, running)));
}

/// Moves the deadline of this thread's script to `until`.
pub fn set_deadline(until: Instant) {
    LIMIT.with_borrow_mut(|limit| limit.iter_mut().for_each(|limit| limit.0 = until));
}

/// Disarms the limits, and returns why the script was stopped, if it was.
pub fn end() -> StopReason {
    LIMIT.set(None);
    STOPPED.get()
}

/// True if the script must end.
pub fn is_over() -> bool {
    // An interpreter that is dropped at thread exit still calls its hook, when `LIMIT` may already
    // be destroyed.
    let is_over = LIMIT.try_with(|limit| {
        let Some((until, kills, running)) = &*limit.borrow() else { return false };
        if STOPPED.get() != StopReason::No {
            return true;
        }
        if running.kills.load(Relaxed) != *kills {
            STOPPED.set(StopReason::Killed);
        } else if deadline::has_passed(*until) {
            STOPPED.set(StopReason::TooLong);
        }
        STOPPED.get() != StopReason::No
    });
    is_over.unwrap_or(false)
}

/// A cheap check of the script's limits, for loops in Rust functions.
///
/// # Errors
///
/// If the script must end.
pub fn check() -> mlua::Result<()> {
    COUNT.set(COUNT.get().wrapping_add(1));
    match COUNT.get().is_multiple_of(CHECKS) && is_over() {
        true => Err(stopped()),
        false => Ok(()),
    }
}

/// Lets `convert`, which runs no Lua code, make values of so many `bytes`. The memory limit is off meanwhile if they cannot
/// reach it: under a limit, the bindings wrap each new string and field in a protected call.
pub fn unmetered<T, E: From<mlua::Error>>(
    lua: &Lua,
    bytes: usize,
    convert: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    if bytes > UNMETERED_BYTES_MAX || lua.used_memory() > MEMORY_MAX / 2 {
        return convert();
    }

    /// A script may catch even a panic, and must not go on without its limit.
    struct Meter<'a>(&'a Lua, usize);
    impl Drop for Meter<'_> {
        fn drop(&mut self) {
            let _ = self.0.set_memory_limit(self.1);
        }
    }
    let _meter = Meter(lua, lua.set_memory_limit(0)?);
    convert()
}

/// Stops the script because it has hit `limit`, unless it is stopped already. Returns the Lua error
/// to raise.
pub fn exceed(limit: Limit) -> mlua::Error {
    if STOPPED.get() == StopReason::No {
        STOPPED.set(StopReason::Exceeded(limit));
    }
    stopped()
}

/// The error that ends a script.
pub fn stopped() -> mlua::Error {
    mlua::Error::runtime("the script is stopped")
}
