//! Clients that run as tasks until they are stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinHandle;

/// A stop flag that a client checks between its operations.
#[derive(Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// True once the clients are being stopped.
    pub fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Running clients, each of which returns a `T` with what it has recorded.
pub struct RunningClients<T> {
    tasks: Vec<JoinHandle<T>>,
    stop: Stop,
}

impl<T> Default for RunningClients<T> {
    fn default() -> RunningClients<T> {
        RunningClients { tasks: Vec::new(), stop: Stop::default() }
    }
}

impl<T: Send + 'static> RunningClients<T> {
    /// Starts one more client.
    pub fn spawn<F: Future<Output = T> + Send + 'static>(
        &mut self,
        client: impl FnOnce(Stop) -> F,
    ) {
        self.tasks.push(tokio::spawn(client(self.stop.clone())));
    }

    /// Lets the clients end after their operations in flight, without waiting for them.
    pub fn request_stop(&self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }

    /// As [`RunningClients::stop`], but a client that panics or does not end within `timeout` is a violation.
    pub async fn stop_within(self, timeout: Duration, violations: &mut Vec<String>) -> Vec<T> {
        self.request_stop();
        let (deadline, mut results) = (tokio::time::Instant::now() + timeout, Vec::new());
        for (id, mut task) in self.tasks.into_iter().enumerate() {
            match tokio::time::timeout_at(deadline, &mut task).await {
                Ok(Ok(result)) => results.push(result),
                Ok(Err(error)) => violations.push(format!("client {id} failed: {error}")),
                Err(_) => {
                    task.abort();
                    // The task must have ended before the history is finished.
                    let _ = task.await;
                    violations
                        .push(format!("client {id} has no reply although all faults were removed"));
                }
            }
        }
        results
    }

    /// Stops the clients after their operations in flight, and returns their results in the order of their start.
    ///
    /// # Errors
    ///
    /// If a client panicked.
    pub async fn stop(self) -> anyhow::Result<Vec<T>> {
        self.request_stop();
        let mut results = Vec::with_capacity(self.tasks.len());
        for task in self.tasks {
            results.push(task.await.context("a client failed")?);
        }
        Ok(results)
    }
}
