//! Samples the servers from outside, so that no figure depends on their own bookkeeping.

use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;

use super::record::{Sample, SharedRecord};
use super::testbed::{Processes, SLOTS};
use crate::clients::running::Stop;
use crate::load::latency::per_second;
use crate::measure::cpu::cpu_time;
use crate::measure::sampling::{disk_bytes, process_fields};

/// Adds a sample for each slot and `interval` in which one process has run throughout.
pub async fn run(
    processes: watch::Receiver<Processes>,
    record: SharedRecord,
    interval: Duration,
    stop: Stop,
) {
    let mut last_cpu: [Option<(u32, Duration)>; SLOTS] = [None; SLOTS];
    let mut last_at = Duration::ZERO;
    while !stop.is_requested() {
        let (at, running) = (record.now(), processes.borrow().clone());
        let elapsed = at - std::mem::replace(&mut last_at, at);
        let latencies = record.lock().latencies.each_mut().map(std::mem::take);
        for (slot, server) in running.into_iter().enumerate() {
            let before = last_cpu[slot].take();
            let Some((process, directory)) = server else { continue };
            // The operator may end the process at any time.
            let Ok((usage, cpu)) = tokio::task::block_in_place(|| usage(process, &directory))
            else {
                continue;
            };
            last_cpu[slot] = Some((process, cpu));
            let Some((_, cpu_before)) = before.filter(|(earlier, _)| *earlier == process) else {
                continue;
            };
            record.lock().samples[slot].push(Sample {
                at,
                steps_per_second: per_second(latencies[slot].count(), elapsed),
                p99_ms: latencies[slot].summary().p99_ms,
                cpu_percent: 100.0 * cpu.saturating_sub(cpu_before).div_duration_f64(elapsed),
                ..usage
            });
        }
        tokio::time::sleep(interval).await;
    }
}

/// The resources that a process holds now, and its CPU time so far.
fn usage(process: u32, directory: &Path) -> anyhow::Result<(Sample, Duration)> {
    let [kibibytes, threads] = process_fields(process, "status", ["RssAnon", "Threads"])?;
    let sample = Sample {
        memory_mib: kibibytes as f64 / 1024.0,
        descriptors: std::fs::read_dir(format!("/proc/{process}/fd"))?.count() as f64,
        threads: threads as f64,
        disk_mib: (disk_bytes(directory)? >> 20) as f64,
        ..Sample::default()
    };
    Ok((sample, cpu_time(process)?))
}
