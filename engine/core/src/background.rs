//! Runs work that needs a tokio runtime, for callers that may have none.
//!
//! Starting and stopping a node waits for sockets, timers and threads. This happens on a separate thread
//! with a small runtime, so that the caller's executor, whichever it is, only waits for the result.

use crate::error::Error;
use flotilla_shard::Lanes;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Instant;
use tokio::sync::oneshot;

/// Runs the future that `make` returns on a new thread named `name`. The thread starts with this call, and
/// continues if the returned future is dropped.
///
/// # Errors
///
/// [`Error::Storage`] if the thread cannot be started, or panicked.
pub(crate) fn on_own_thread<F, T>(
    name: &str,
    make: impl FnOnce() -> F + Send + 'static,
) -> impl Future<Output = Result<T, Error>> + Send + 'static
where
    F: Future<Output = T>,
    T: Send + 'static,
{
    let (done, result) = oneshot::channel();
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let output = match runtime {
            Ok(runtime) => Ok(runtime.block_on(make())),
            Err(error) => Err(Error::Storage(format!("cannot create a runtime: {error}"))),
        };
        // The caller may have dropped the future.
        let _ = done.send(output);
    });
    if let Err(error) = &started {
        // Log the error here, since the caller may not wait for the result.
        tracing::error!(name, %error, "cannot start a thread");
    }
    async move {
        started.map_err(|error| Error::Storage(format!("cannot start a thread: {error}")))?;
        let panicked =
            |_| Error::Storage("a thread of the engine panicked; see the log".to_owned());
        result.await.map_err(panicked)?
    }
}

/// Parks the thread until `future` is complete.
pub(crate) fn wait<F: Future>(future: F) -> F::Output {
    wait_until(future, None).expect("there is no deadline")
}

/// Like `wait`, but returns `None` if `deadline` passes first.
pub(crate) fn wait_until<F: Future>(future: F, deadline: Option<Instant>) -> Option<F::Output> {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    // The caller may be inside a tokio task that has used up its cooperative budget. Channels would then
    // stay pending until that task yields, which it never does while it waits here.
    let mut future = pin!(tokio::task::coop::unconstrained(future));
    // Rows of an already fetched scan page and direct reads are ready at once, and need no waker.
    if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return Some(output);
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        match (future.as_mut().poll(&mut context), deadline) {
            (Poll::Ready(output), _) => return Some(output),
            (Poll::Pending, None) => std::thread::park(),
            (Poll::Pending, Some(at)) => {
                std::thread::park_timeout(at.checked_duration_since(Instant::now())?)
            }
        }
    }
}

/// Polls `future` in the runtime of the first lane, which drives its timers and sockets. The future may
/// borrow from the caller.
pub(crate) async fn run_on<F: Future>(lanes: &Lanes, future: F) -> F::Output {
    let handle = lanes.handles()[0].clone();
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(move |context| {
        let _entered = handle.enter();
        future.as_mut().poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    #[tokio::test]
    async fn waiting_works_in_a_task_that_has_used_up_its_budget() {
        while has_budget_remaining() {
            consume_budget().await;
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        sender.send(7).unwrap();
        assert_eq!(wait_until(receiver, Some(Instant::now())), Some(Ok(7)));
    }
}
