//! Lets the other ready tasks of a thread run first.

use std::task::Poll;

/// Moves the calling task to the back of its queue. Unlike tokio's `yield_now` this does not poll the sockets, which is a
/// system call.
pub async fn requeue() {
    let mut is_requeued = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut is_requeued, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
