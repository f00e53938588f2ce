//! Waits until stores and disk are idle: background work or pending writes of one store would
//! distort the measurement of the next.

use std::time::{Duration, Instant};

use crate::measure::cpu::total_cpu_time;

/// Length of each sample of CPU usage.
const OBSERVATION: Duration = Duration::from_millis(300);

/// Stores are idle if all of them together use less than this share of one core. Idle clusters with
/// heartbeats need a few hundredths.
const SHARE_MAX: f64 = 0.2;

/// Maximum waiting time, and as much again for each [`KEYS_PER_TIMEOUT`]: large stores merge for longer.
const TIMEOUT: Duration = Duration::from_secs(15);
const KEYS_PER_TIMEOUT: u64 = 500_000;

/// Waits until `processes` and this process are idle. Returns a note if they are still busy after
/// [`TIMEOUT`].
pub(super) async fn wait(mut processes: Vec<u32>, keys: u64) -> anyhow::Result<Option<String>> {
    tokio::task::spawn_blocking(rustix::fs::sync).await?;
    processes.push(std::process::id());
    processes.sort_unstable();
    processes.dedup();
    let timeout = TIMEOUT * (1 + keys / KEYS_PER_TIMEOUT) as u32;
    let deadline = Instant::now() + timeout;
    loop {
        let (begin, before) = (Instant::now(), total_cpu_time(&processes)?);
        tokio::time::sleep(OBSERVATION).await;
        let used = total_cpu_time(&processes)?.saturating_sub(before);
        let share = used.as_secs_f64() / begin.elapsed().as_secs_f64();
        if share < SHARE_MAX {
            return Ok(None);
        }
        if Instant::now() >= deadline {
            return Ok(Some(format!(
                "The stores were not idle within {} s: together they took {share:.2} of a \
                 core before this began.",
                timeout.as_secs()
            )));
        }
    }
}
