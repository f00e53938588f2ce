//! The limits of a script: its memory, and the time of the one that runs on this thread.
//!
//! Lua checks it through a hook, functions in Rust by [`check`]. Once the time is over, or a [`Limit`] is met, the
//! script has failed, even if it catches the error: it can call no further function.

use crate::limit::Limit;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Instant;

/// The most memory of all values of a script, in bytes.
pub const MEMORY_MAX: usize = 64 << 20;

/// How often functions in Rust look at the clock.
const CHECKS: u32 = 256;

/// The scripts that run now, for `SCRIPT KILL`.
#[derive(Debug, Default)]
pub struct RunningScripts {
    pub count: AtomicUsize,
    /// Grows with each `SCRIPT KILL`.
    pub kills: AtomicU64,
}

impl RunningScripts {
    /// Ends all scripts that run now. False if there is none.
    pub fn kill(&self) -> bool {
        self.kills.fetch_add(1, Relaxed);
        self.count.load(Relaxed) > 0
    }
}

/// Why a script is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It is not.
    No,
    TooLong,
    Killed,
    Exceeded(Limit),
}

thread_local! {
    /// The end of the time, the number of kills at the beginning, and where they are counted.
    static LIMIT: RefCell<Option<(Instant, u64, Arc<RunningScripts>)>> = const { RefCell::new(None) };
    static STOPPED: Cell<StopReason> = const { Cell::new(StopReason::No) };
    static COUNT: Cell<u32> = const { Cell::new(0) };
}

/// Begins the time of a script.
pub fn begin(until: Instant, kills: u64, running: Arc<RunningScripts>) {
    STOPPED.set(StopReason::No);
    LIMIT.set(Some((until, kills, running)));
}

/// Ends it, and tells whether the script had to be stopped.
pub fn end() -> StopReason {
    LIMIT.set(None);
    STOPPED.get()
}

/// True if the script must end.
pub fn is_over() -> bool {
    // An interpreter that is dropped with its thread calls its hook, when the limit may be gone already.
    let is_over = LIMIT.try_with(|limit| {
        let Some((until, kills, running)) = &*limit.borrow() else { return false };
        if STOPPED.get() != StopReason::No {
            return true;
        }
        if running.kills.load(Relaxed) != *kills {
            STOPPED.set(StopReason::Killed);
        } else if Instant::now() >= *until {
            STOPPED.set(StopReason::TooLong);
        }
        STOPPED.get() != StopReason::No
    });
    is_over.unwrap_or(false)
}

/// For loops of functions in Rust.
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

/// Stops the script at `limit`, unless it is stopped already. Returns the error for it.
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
