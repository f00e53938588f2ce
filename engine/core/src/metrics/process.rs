//! Resource usage of the process as reported by Linux: the standard `process_*` metrics.
//!
//! The collector of the `prometheus` crate would need five more crates to read two files. On other systems
//! the metrics exist and stay at 0.

use std::fmt;
use std::fs;

use flotilla_shard::process::usage::Usage;
use flotilla_storage::platform::open_files_max;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, IntGauge};

/// Collects the `process_*` metrics of this process.
pub(super) struct ProcessCollector {
    cpu: Counter,
    max_fds: IntGauge,
    open_fds: IntGauge,
    resident: IntGauge,
    start_time: IntGauge,
    threads: IntGauge,
    virtual_memory: IntGauge,
}

impl ProcessCollector {
    pub(super) fn new() -> Result<ProcessCollector, prometheus::Error> {
        Ok(ProcessCollector {
            cpu: Counter::new(
                "process_cpu_seconds_total",
                "Total user and system CPU time spent in seconds.",
            )?,
            max_fds: IntGauge::new("process_max_fds", "Maximum number of open file descriptors.")?,
            open_fds: IntGauge::new("process_open_fds", "Number of open file descriptors.")?,
            resident: IntGauge::new(
                "process_resident_memory_bytes",
                "Resident memory size in bytes.",
            )?,
            start_time: IntGauge::new(
                "process_start_time_seconds",
                "Start time of the process since unix epoch in seconds.",
            )?,
            threads: IntGauge::new("process_threads", "Number of OS threads in the process.")?,
            virtual_memory: IntGauge::new(
                "process_virtual_memory_bytes",
                "Virtual memory size in bytes.",
            )?,
        })
    }

    fn parts(&self) -> [&dyn Collector; 7] {
        [
            &self.cpu,
            &self.max_fds,
            &self.open_fds,
            &self.resident,
            &self.start_time,
            &self.threads,
            &self.virtual_memory,
        ]
    }

    /// Updates the metrics from the operating system. A metric that it does not report keeps its
    /// previous value.
    fn refresh(&self) {
        let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        if let Ok(entries) = fs::read_dir("/proc/self/fd") {
            self.open_fds.set(gauge(entries.count() as u64));
        }
        if let Some(limit) = open_files_max() {
            self.max_fds.set(gauge(limit));
        }
        let Some(usage) = Usage::now() else { return };
        // Concurrent collections must not decrease the counter.
        self.cpu.inc_by((usage.cpu_seconds - self.cpu.get()).max(0.0));
        self.threads.set(gauge(usage.threads));
        self.virtual_memory.set(gauge(usage.virtual_bytes));
        self.resident.set(gauge(usage.resident_bytes));
        if let Some(boot) = boot_seconds() {
            self.start_time.set(gauge(boot + usage.started_seconds_after_boot));
        }
    }
}

impl Collector for ProcessCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.parts().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.refresh();
        self.parts().into_iter().flat_map(Collector::collect).collect()
    }
}

impl fmt::Debug for ProcessCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProcessCollector").finish_non_exhaustive()
    }
}

/// Boot time of the system in seconds since the Unix epoch.
fn boot_seconds() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn linux_tells_everything() {
        let collector = ProcessCollector::new().unwrap();
        collector.refresh();
        assert!(collector.max_fds.get() >= collector.open_fds.get());
        assert!(collector.open_fds.get() >= 3);
        assert!(collector.threads.get() >= 1);
        assert!(collector.virtual_memory.get() >= collector.resident.get());
        assert!(collector.resident.get() > 100_000);
        let started = std::time::UNIX_EPOCH
            + std::time::Duration::from_secs(collector.start_time.get() as u64);
        let age = started.elapsed().expect("this process began in the past");
        assert!(age < std::time::Duration::from_secs(24 * 3600), "{age:?}");

        let before = collector.cpu.get();
        while collector.cpu.get() <= before {
            collector.refresh();
        }
    }
}
