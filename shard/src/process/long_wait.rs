//! Waits of many seconds, which the tests of whole nodes shorten.
//!
//! If the variable `SHORTEN_FLOTILLA_WAITS` is set, a build with debug assertions divides all these
//! waits by the same number, which keeps their order. Release builds ignore the variable. It is not
//! a setting: a node with short waits gives up on nodes that are only slow.

use std::sync::LazyLock;
use std::time::Duration;

static DIVISOR: LazyLock<u32> = LazyLock::new(|| {
    let is_shortened =
        cfg!(debug_assertions) && std::env::var_os("SHORTEN_FLOTILLA_WAITS").is_some();
    if is_shortened { 4 } else { 1 }
});

/// A constant duration that tests may shorten.
#[derive(Clone, Copy, Debug)]
pub struct LongWait(Duration);

impl LongWait {
    /// A wait that lasts `seconds` outside of tests.
    pub const fn from_secs(seconds: u64) -> LongWait {
        LongWait(Duration::from_secs(seconds))
    }

    /// The duration in this process.
    pub fn get(self) -> Duration {
        self.0 / *DIVISOR
    }
}
