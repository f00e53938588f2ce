//! Metrics of an engine's copies of state machines. Programs may have any number of machines, so no label names one.

use parking_lot::Mutex;
use prometheus::{IntCounter, PullingGauge, Registry};
use std::sync::{Arc, Weak};
use std::time::Instant;

/// What one copy reports.
#[derive(Clone, Copy, Default)]
pub(crate) struct CopyHealth {
    /// It has stopped with an error.
    pub(crate) has_failed: bool,
    /// It has stopped, or was closed.
    pub(crate) has_ended: bool,
    /// It may lack a command that was committed before this time.
    pub(crate) behind_since: Option<Instant>,
    pub(crate) lag_commands: u64,
}

#[derive(Clone)]
pub(crate) struct MachineMetrics {
    copies: Arc<Mutex<Vec<Weak<Mutex<CopyHealth>>>>>,
    pub(crate) stops_total: IntCounter,
    pub(crate) trims_total: IntCounter,
    pub(crate) trim_failures_total: IntCounter,
}

impl MachineMetrics {
    pub(crate) fn register(registry: &Registry) -> Result<MachineMetrics, prometheus::Error> {
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone())).map(|()| counter)
        };
        let metrics = MachineMetrics {
            copies: Arc::default(),
            stops_total: counter(
                "flotilla_machine_stops_total",
                "Copies of state machines that stopped, or were refused at opening.",
            )?,
            trims_total: counter(
                "flotilla_machine_trims_total",
                "Snapshots of state machines that this engine published.",
            )?,
            trim_failures_total: counter(
                "flotilla_machine_trim_failures_total",
                "Failed attempts to trim the log of a state machine.",
            )?,
        };
        let gauge = |name: &str, help: &str, value: fn(&[CopyHealth]) -> f64| {
            let metrics = metrics.clone();
            let gauge = PullingGauge::new(name, help, Box::new(move || value(&metrics.healths())))?;
            registry.register(Box::new(gauge))
        };
        gauge("flotilla_machine_copies", "Running copies of state machines.", |all| {
            running(all).count() as f64
        })?;
        gauge(
            "flotilla_machine_stopped_copies",
            "Stopped copies that the program still holds.",
            |all| all.iter().filter(|it| it.has_failed).count() as f64,
        )?;
        gauge(
            "flotilla_machine_lag_commands",
            "The most commands that a running copy has yet to apply.",
            |all| running(all).map(|it| it.lag_commands).max().unwrap_or(0) as f64,
        )?;
        gauge(
            "flotilla_machine_lag_seconds",
            "How long the slowest copy has been catching up with one position of its log.",
            |all| {
                let earliest = running(all).filter_map(|it| it.behind_since).min();
                earliest.map_or(0.0, |since| since.elapsed().as_secs_f64())
            },
        )?;
        Ok(metrics)
    }

    /// The report of a new copy, which counts until it is dropped.
    pub(crate) fn add_copy(&self) -> Arc<Mutex<CopyHealth>> {
        let (health, mut copies) = (Arc::default(), self.copies.lock());
        if copies.len() == copies.capacity() {
            copies.retain(|copy| copy.strong_count() > 0);
        }
        copies.push(Arc::downgrade(&health));
        health
    }

    fn healths(&self) -> Vec<CopyHealth> {
        self.copies.lock().iter().filter_map(Weak::upgrade).map(|health| *health.lock()).collect()
    }
}

fn running(all: &[CopyHealth]) -> impl Iterator<Item = &CopyHealth> {
    all.iter().filter(|it| !it.has_ended)
}
