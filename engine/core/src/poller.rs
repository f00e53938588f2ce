//! A thread that repeats a check which may block.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

/// The running thread. Dropping it waits for the end of the current check.
pub(crate) struct Poller {
    stop: Option<Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Poller {
    /// Starts the thread `name`, which calls `check` after each `interval`.
    pub(crate) fn start(
        name: &str,
        interval: Duration,
        mut check: impl FnMut() + Send + 'static,
        panicked: impl FnOnce() + Send + 'static,
    ) -> io::Result<Poller> {
        let (stop, stopped) = channel();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let polling = AssertUnwindSafe(|| {
                while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(interval) {
                    check();
                }
            });
            if catch_unwind(polling).is_err() {
                panicked();
            }
        })?;
        Ok(Poller { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // The thread returns nothing, and a panic was reported.
            let _ = thread.join();
        }
    }
}
