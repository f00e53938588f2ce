//! Clients that run as tasks until they are stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use tokio::task::JoinHandle;

/// Tells a client when to return. It checks this between its operations.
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

    /// Stops the clients after their operations in flight, and returns their results in the order of their start.
    ///
    /// # Errors
    ///
    /// If a client panicked.
    pub async fn stop(self) -> anyhow::Result<Vec<T>> {
        self.stop.0.store(true, Ordering::Relaxed);
        let mut results = Vec::with_capacity(self.tasks.len());
        for task in self.tasks {
            results.push(task.await.context("a client failed")?);
        }
        Ok(results)
    }
}
