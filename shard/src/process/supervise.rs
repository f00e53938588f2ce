//! Supervision of tasks that run for as long as a node does.
//!
//! A runtime catches the panic of a task: the node would continue without one of its parts and
//! appear healthy. A supervised task reports its panic, so that the node can be halted.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

/// Runs `task` to its end, and calls `panicked` if it panics.
pub async fn supervise(task: impl Future<Output = ()>, panicked: impl FnOnce()) {
    let mut task = pin!(task);
    let ended = poll_fn(|context| {
        // The future is not polled again after a panic.
        match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))) {
            Ok(Poll::Ready(())) => Poll::Ready(true),
            Ok(Poll::Pending) => Poll::Pending,
            Err(_) => Poll::Ready(false),
        }
    });
    if !ended.await {
        panicked();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn only_a_panic_is_reported() {
        let reported = Cell::new(0);
        supervise(async { tokio::task::yield_now().await }, || reported.set(reported.get() + 1))
            .await;
        assert_eq!(reported.get(), 0);
        let panics = async {
            tokio::task::yield_now().await;
            panic!("a task of the node panicked");
        };
        supervise(panics, || reported.set(reported.get() + 1)).await;
        assert_eq!(reported.get(), 1);
    }
}
