//! Wait helpers for the tests of all crates: they poll a condition, with a pause and a deadline.
//!
//! The pause leaves the processor to the threads and processes that the test waits for. The deadline only turns a hang
//! into a failure, so it is far longer than anything takes on a busy machine.
//!
//! What is absent: clusters and clients. They need the whole product, and are in `engine/tests/kit`.
#![forbid(unsafe_code)]

mod directory;
pub mod golden;

pub use directory::directory_in_memory;

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The root of the repository. Tests that another package compiles cannot find their files by `CARGO_MANIFEST_DIR`.
#[doc(hidden)]
pub const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The longest wait of a test for anything: a condition, a reply, or the end of a process.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// The pause between two polls doubles from `PAUSE_MIN` up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The return value of a polled condition: `true`, `Some` and `Ok` end the wait. The last `Err` is
/// shown if the wait fails.
pub trait Observation {
    /// The value that a successful wait returns.
    type Value;

    /// The value if the condition holds, else a description of the state that was observed instead.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Observation for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_owned())
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Debug> Observation for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|seen| format!("{seen:?}"))
    }
}

/// An observation for a condition on a value: the wait returns the value, or shows it if the condition never holds.
///
/// ```
/// use flotilla_testkit::{eventually, such_that};
///
/// let mut replies = ["-TRYAGAIN", "+OK"].into_iter();
/// eventually("the write succeeds", || such_that(replies.next(), |reply| *reply == Some("+OK")));
/// ```
pub fn such_that<T>(seen: T, holds: impl FnOnce(&T) -> bool) -> Result<T, T> {
    if holds(&seen) { Ok(seen) } else { Err(seen) }
}

/// Polls `condition` until it holds. `what` states the condition: "node 2 has caught up".
///
/// # Panics
///
/// After [`DEADLINE`], with `what` and the last observation.
#[track_caller]
pub fn eventually<O: Observation>(what: &str, condition: impl FnMut() -> O) -> O::Value {
    within(DEADLINE, what, condition)
}

/// Like [`eventually`], with a custom `limit`. For tests in which a later success would prove
/// nothing, because a timeout in the product could explain it.
#[track_caller]
pub fn within<O: Observation>(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> O,
) -> O::Value {
    let mut wait = Wait::new(limit, what);
    loop {
        match condition().into_result() {
            Ok(value) => return value,
            Err(seen) => std::thread::sleep(wait.next_pause(&seen)),
        }
    }
}

/// As [`eventually`], without blocking the other tasks of the thread.
pub async fn eventually_async<O: Observation>(
    what: &str,
    mut condition: impl AsyncFnMut() -> O,
) -> O::Value {
    let mut wait = Wait::new(DEADLINE, what);
    loop {
        match condition().await.into_result() {
            Ok(value) => return value,
            Err(seen) => tokio::time::sleep(wait.next_pause(&seen)).await,
        }
    }
}

/// Paces a thread that generates load. No test may rely on what happens in that time: use [`eventually`] to wait.
pub fn pace(interval: Duration) {
    std::thread::sleep(interval);
}

struct Wait<'a> {
    what: &'a str,
    limit: Duration,
    begun: Instant,
    pause: Duration,
}

impl<'a> Wait<'a> {
    fn new(limit: Duration, what: &'a str) -> Wait<'a> {
        Wait { what, limit, begun: Instant::now(), pause: PAUSE_MIN }
    }

    #[track_caller]
    fn next_pause(&mut self, seen: &str) -> Duration {
        let Wait { what, limit, begun, pause } = *self;
        assert!(begun.elapsed() < limit, "waited {limit:?} until {what}; last seen: {seen}");
        self.pause = PAUSE_MAX.min(pause * 2);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_the_first_value() {
        let mut polls = 0..;
        assert_eq!(eventually("the third poll", || polls.next().filter(|poll| *poll >= 2)), 2);
    }

    #[test]
    #[should_panic(expected = "waited 5ms until the count is even; last seen: 7")]
    fn a_failed_wait_says_what_it_saw() {
        within(Duration::from_millis(5), "the count is even", || such_that(7, |n| n % 2 == 0));
    }

    #[tokio::test]
    async fn other_tasks_run_during_a_wait() {
        let task = tokio::spawn(async {});
        eventually_async("the task has ended", async || task.is_finished()).await;
    }
}
