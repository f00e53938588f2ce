//! Runs work that needs a tokio runtime, for callers that may have none.
//!
//! Starting and stopping a node waits for sockets, timers and threads. This happens on a separate thread
//! with a small runtime, so that the caller's executor, whichever it is, only waits for the result.
//!
//! The background work of locks and state machines has no threads of its own. It waits in a [`Task`] on one of
//! the engine's runtimes, and runs whatever may block [`on_pool`].

use crate::error::Error;
use flotilla_shard::Lanes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

/// The most threads of the pool, which all engines of the process share.
const POOL_THREADS_MAX: usize = 16;

/// A thread of the pool ends after this long without work.
const POOL_IDLE_MAX: Duration = Duration::from_secs(1);

/// What the runtime of a thread can wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drivers {
    /// Needs no file descriptors, so it also works at their limit.
    Timers,
    TimersAndSockets,
}

/// Runs the future that `make` returns on a new thread named `name`. The thread starts with this call, and
/// continues if the returned future is dropped.
///
/// # Errors
///
/// [`Error::Storage`] if the thread cannot be started, or panicked.
pub(crate) fn on_own_thread<F, T>(
    name: &str,
    drivers: Drivers,
    make: impl FnOnce() -> F + Send + 'static,
) -> impl Future<Output = Result<T, Error>> + Send + 'static
where
    F: Future<Output = T>,
    T: Send + 'static,
{
    let (done, result) = oneshot::channel();
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        if drivers == Drivers::TimersAndSockets {
            runtime.enable_io();
        }
        let output = match runtime.enable_time().build() {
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

/// A future that runs until this value is dropped, or its runtime ends.
///
/// Tokio drops an aborted future at some later time. This one is gone when the drop returns, so it may hold
/// handles of the engine without delaying the engine's end.
pub(crate) struct Task {
    future: SharedFuture,
    abort: AbortHandle,
}

/// One of the two owners of a future. The first that is dropped drops the future.
struct SharedFuture(Arc<Mutex<Option<BoxFuture<'static, ()>>>>);

impl Task {
    /// Runs `future`, which must not block, on any of `runtimes`.
    pub(crate) fn spawn(
        runtimes: &[Handle],
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Task {
        let future: BoxFuture<'static, ()> = Box::pin(future);
        let own = SharedFuture(Arc::new(Mutex::new(Some(future))));
        let polled = SharedFuture(own.0.clone());
        let runtime = &runtimes[rand::random_range(0..runtimes.len())];
        let task = runtime.spawn(std::future::poll_fn(move |context| polled.poll(context)));
        Task { future: own, abort: task.abort_handle() }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // In this order, the runtime's thread cannot be the one that drops the future.
        self.future.cancel();
        self.abort.abort();
    }
}

impl SharedFuture {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().map_or(Poll::Ready(()), |future| future.as_mut().poll(context))
    }

    fn cancel(&self) {
        // The future's destructor runs without the lock.
        let future = self.0.lock().take();
        drop(future);
    }
}

impl Drop for SharedFuture {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Waits for `future`, under any executor. `None` if `time` passes first, or `runtimes` end.
pub(crate) async fn within<F: Future>(
    runtimes: &[Handle],
    time: Duration,
    future: F,
) -> Option<F::Output> {
    let timer = async {
        let (running, ended) = oneshot::channel::<()>();
        let _task = Task::spawn(runtimes, async move {
            tokio::time::sleep(time).await;
            drop(running);
        });
        let _ = ended.await;
    };
    tokio::select! {
        biased;
        output = future => Some(output),
        () = timer => None,
    }
}

/// The engine uses only the blocking threads of this runtime. While idle, it has no threads or files.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_current_thread()
        .thread_name("flotilla-apply")
        .max_blocking_threads(POOL_THREADS_MAX)
        .thread_keep_alive(POOL_IDLE_MAX)
        .enable_time()
        .build()
        .expect("a runtime without IO needs no resources")
});

/// Runs `work`, which may block, on a thread of the pool. It continues if the future is dropped.
///
/// # Errors
///
/// Those of `work`; [`Error::Storage`] if no thread can be started, or `work` panics.
pub(crate) async fn on_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // Tokio panics if the system refuses a thread.
    let started = catch_unwind(AssertUnwindSafe(|| POOL.spawn_blocking(work)))
        .map_err(|_| Error::Storage("cannot start a thread".to_owned()))?;
    started.await.map_err(|error| Error::Storage(error.to_string()))?
}

/// The runtime of a caller, if it has one, and a task that shows whether it still exists.
pub(crate) struct ProgramRuntime(Option<(Handle, Task)>);

impl ProgramRuntime {
    pub(crate) fn current() -> ProgramRuntime {
        let watched =
            |handle: Handle| (handle.clone(), Task::spawn(&[handle], std::future::pending()));
        ProgramRuntime(Handle::try_current().ok().map(watched))
    }

    /// As [`on_pool`], for code of the program. The tasks that it spawns run on this runtime. If there is none, they run on that of
    /// the pool, which gets a thread for them when it has the first.
    pub(crate) async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        static DRIVER: Mutex<Option<JoinHandle<()>>> = Mutex::new(None);
        let alive = self.0.as_ref().filter(|(_, task)| !task.abort.is_finished());
        let runtime = alive.map(|(handle, _)| handle.clone());
        on_pool(move || {
            let _entered = runtime.as_ref().map(Handle::enter);
            let result = work();
            if POOL.metrics().num_alive_tasks() > 0
                && let driver @ None = &mut *DRIVER.lock()
            {
                let thread = std::thread::Builder::new().name("flotilla-tasks".to_owned());
                let started = thread.spawn(|| POOL.block_on(std::future::pending()));
                *driver = started
                    .inspect_err(|error| tracing::error!(%error, "cannot start a thread"))
                    .ok();
            }
            result
        })
        .await
    }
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
