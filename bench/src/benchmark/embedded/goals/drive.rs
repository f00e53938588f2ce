//! The closed loop of one measurement, on tasks or on threads.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use flotilla::{Builder, Engine};
use futures_util::future::try_join_all;
use tempfile::TempDir;

/// Long enough for the last of many transactions on one key.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The directory and duration of one measurement.
pub(super) struct Trial {
    pub(super) directory: TempDir,
    pub(super) duration: Duration,
}

/// The operations that a measurement has completed.
pub(super) struct Done {
    pub(super) count: u64,
    pub(super) per_second: f64,
}

impl Done {
    fn since(begun: Instant, count: u64) -> Done {
        Done { count, per_second: count as f64 / begun.elapsed().as_secs_f64() }
    }
}

impl Trial {
    pub(super) fn builder(&self) -> Builder {
        Engine::builder(self.directory.path()).request_timeout(REQUEST_TIMEOUT)
    }

    /// Repeats `operation` on each task, at least once. It gets the task's number, and the number
    /// of its earlier operations.
    pub(super) async fn on_tasks<F, R>(&self, tasks: u64, operation: F) -> anyhow::Result<Done>
    where
        F: Fn(u64, u64) -> R + Clone + Send + 'static,
        R: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let (begun, duration) = (Instant::now(), self.duration);
        let mut running = Vec::new();
        for task in 0..tasks {
            let operation = operation.clone();
            running.push(tokio::spawn(async move {
                let mut count = 0;
                while count == 0 || begun.elapsed() < duration {
                    let next = operation(task, count);
                    next.await?;
                    count += 1;
                }
                anyhow::Ok(count)
            }));
        }
        let count = try_join_all(running).await?.into_iter().sum::<anyhow::Result<u64>>()?;
        Ok(Done::since(begun, count))
    }

    /// Repeats `operation` on each thread, at least once.
    pub(super) fn on_threads(
        &self,
        threads: u64,
        operation: impl Fn() -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<Done> {
        let begun = Instant::now();
        let repeat = || {
            let mut count = 0_u64;
            while count == 0 || begun.elapsed() < self.duration {
                operation()?;
                count += 1;
            }
            anyhow::Ok(count)
        };
        let count = std::thread::scope(|scope| {
            let running: Vec<_> = (0..threads).map(|_| scope.spawn(repeat)).collect();
            let counts = running
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|_| Err(anyhow!("a thread panicked"))));
            counts.sum::<anyhow::Result<u64>>()
        })?;
        Ok(Done::since(begun, count))
    }
}

/// Starts an engine whose shards do not split under the load. Pausing placement also waits for the
/// new cluster's first upgrade, before which snapshots and calls take slower paths.
pub(super) async fn start(builder: Builder) -> anyhow::Result<Engine> {
    let db = builder.start().await?;
    db.pause_placement().await?;
    Ok(db)
}

/// A stored decimal number; 0 if the key is absent.
pub(super) fn number(value: Option<&[u8]>) -> anyhow::Result<i64> {
    Ok(std::str::from_utf8(value.unwrap_or(b"0"))?.parse()?)
}
