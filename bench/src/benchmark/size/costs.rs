//! What the measured processes consume in a phase, and the table that shows it.

use std::time::Duration;

use anyhow::Context;

use super::requests::Outcome;
use crate::load::latency::per_second;
use crate::measure::cpu::total_cpu_time;
use crate::measure::sampling::process_fields;
use crate::report::{count, number, optional};

/// The titles and widths of the columns after the phase's name.
const COLUMNS: [(&str, usize); 16] = [
    ("seconds", 7),
    ("ops/s", 9),
    ("p99 ms", 7),
    ("max ms", 7),
    ("retries", 7),
    ("per", 5),
    ("CPU µs", 10),
    ("read B", 11),
    ("fetched B", 11),
    ("written B", 11),
    ("dirtied B", 11),
    ("device B", 11),
    ("RSS MiB", 7),
    ("disk MiB", 8),
    ("peak", 7),
    ("", 0),
];

/// The kernel's counters, summed over processes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    cpu: Duration,
    /// Bytes that were read, fetched from the disk, written, and dirtied in the page cache.
    bytes: [u64; 4],
}

impl Counters {
    /// The counts since `processes` started.
    pub(super) fn read(processes: &[u32]) -> anyhow::Result<Counters> {
        let mut bytes = [0; 4];
        for process in processes {
            let names = ["rchar", "read_bytes", "wchar", "write_bytes"];
            for (sum, count) in bytes.iter_mut().zip(process_fields(*process, "io", names)?) {
                *sum += count;
            }
        }
        Ok(Counters { cpu: total_cpu_time(processes)?, bytes })
    }

    pub(super) fn since(self, earlier: Counters) -> Counters {
        let bytes = std::array::from_fn(|at| self.bytes[at].saturating_sub(earlier.bytes[at]));
        Counters { cpu: self.cpu.saturating_sub(earlier.cpu), bytes }
    }

    pub(super) fn read_and_written_bytes(self) -> u64 {
        let [read, _, written, _] = self.bytes;
        read + written
    }
}

/// The most resident memory that one of `processes` has had since the previous call, in bytes.
pub(super) fn take_resident_peak(processes: &[u32]) -> anyhow::Result<u64> {
    let mut peak = 0;
    for process in processes {
        let [kibibytes] = process_fields(*process, "status", ["VmHWM"])?;
        peak = peak.max(kibibytes << 10);
        // The command 5 resets only the peak, and leaves the pages as they are.
        let path = format!("/proc/{process}/clear_refs");
        std::fs::write(&path, "5").with_context(|| format!("cannot write {path}"))?;
    }
    Ok(peak)
}

/// The costs of one phase.
pub(super) struct Costs {
    pub(super) elapsed: Duration,
    pub(super) counters: Counters,
    /// Bytes that all processes of the machine wrote to the device.
    pub(super) device_bytes: Option<u64>,
    pub(super) resident_bytes_max: u64,
    pub(super) disk_bytes: u64,
    pub(super) disk_bytes_max: u64,
}

impl Costs {
    /// The first line of the table.
    pub(super) fn head() -> String {
        line("phase", COLUMNS.map(|(title, _)| title.to_owned()))
    }

    /// A line of the table, with CPU time and bytes divided by so many `units`.
    pub(super) fn row(&self, name: &str, outcome: &Outcome, (units, unit): (f64, &str)) -> String {
        let of_requests = |value: f64| optional((outcome.operations > 0).then_some(value));
        let mut cells = vec![
            number(self.elapsed.as_secs_f64()),
            of_requests(per_second(outcome.operations, self.elapsed)),
            of_requests(outcome.waits.p99_ms),
            of_requests(outcome.waits.max_ms),
            count(outcome.retries),
            unit.to_owned(),
            number(self.counters.cpu.as_secs_f64() * 1e6 / units),
        ];
        let each = |bytes: u64| count((bytes as f64 / units).round() as u64);
        cells.extend(self.counters.bytes.map(each));
        cells.push(self.device_bytes.map_or_else(|| optional(None), each));
        let sizes = [self.resident_bytes_max, self.disk_bytes, self.disk_bytes_max];
        cells.extend(sizes.map(|bytes| count(bytes.div_ceil(1 << 20))));
        cells.extend(outcome.note.clone());
        line(name, cells)
    }
}

fn line(name: &str, cells: impl IntoIterator<Item = String>) -> String {
    let cells = cells.into_iter().zip(COLUMNS).map(|(cell, (_, width))| format!("{cell:>width$}"));
    format!("{name:<14} {}", cells.collect::<Vec<_>>().join(" ").trim_end())
}
