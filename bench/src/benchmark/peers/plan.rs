//! The measurements that each store goes through.

use std::time::Duration;

use clap::ValueEnum;

use crate::load::workload::{Distribution, Workload};

/// How requests in flight are distributed over connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConnectionMode {
    /// Few connections with many requests in flight on each, like an async application server.
    Multiplexed,
    /// Many connections with one request in flight on each, like blocking threads.
    OneByOne,
}

impl ConnectionMode {
    /// The name in results.
    pub fn name(self) -> &'static str {
        match self {
            ConnectionMode::Multiplexed => "multiplexed",
            ConnectionMode::OneByOne => "one-by-one",
        }
    }

    /// Returns the number of connections, and of requests in flight on each.
    pub(super) fn spread(self, in_flight: usize, connections: usize) -> (usize, usize) {
        match self {
            ConnectionMode::Multiplexed => (connections, in_flight.div_ceil(connections)),
            ConnectionMode::OneByOne => (in_flight, 1),
        }
    }
}

/// One of the measurements that each store goes through.
#[derive(Clone, Debug)]
pub(super) struct Measurement {
    pub(super) workload: Workload,
    pub(super) mode: ConnectionMode,
}

impl Measurement {
    /// The measurement's name, such as `put multiplexed`.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.workload.title(), self.mode.name())
    }
}

/// All combinations of workloads and connection modes.
///
/// # Errors
///
/// If a workload is unknown, or inserts keys: the stores would no longer have the same content.
pub(super) fn measurements(
    workloads: &[String],
    modes: &[ConnectionMode],
    keys: u64,
    value_bytes: usize,
) -> anyhow::Result<Vec<Measurement>> {
    let mut all = Vec::new();
    for name in workloads {
        let workload = Workload { keys, value_bytes, ..Workload::named(name)? };
        workload.check()?;
        let inserts = |(kind, _): &(_, f64)| *kind == crate::load::target::OperationKind::Insert;
        if workload.mix.iter().any(inserts) || workload.distribution == Distribution::Latest {
            anyhow::bail!(
                "workload {name} inserts keys, so that the stores would not hold the same; use \
                 `run` for it"
            );
        }
        all.extend(
            modes.iter().map(|mode| Measurement { workload: workload.clone(), mode: *mode }),
        );
    }
    Ok(all)
}

/// The minimum duration of all rounds, without filling, starting and idle times.
pub(super) fn least_duration(
    peers: usize,
    measurements: usize,
    rounds: u32,
    each: Duration,
) -> Duration {
    let count = u32::try_from(peers * measurements).unwrap_or(u32::MAX);
    each.saturating_mul(count).saturating_mul(rounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways_have_the_same_number_in_flight() {
        assert_eq!(ConnectionMode::Multiplexed.spread(256, 8), (8, 32));
        assert_eq!(ConnectionMode::OneByOne.spread(256, 8), (256, 1));
        assert_eq!(ConnectionMode::Multiplexed.spread(10, 8), (8, 2), "rounded up: never fewer");
    }

    #[test]
    fn every_workload_is_measured_in_every_way_with_the_same_keys() {
        let workloads = ["put".to_owned(), "a".to_owned()];
        let modes = [ConnectionMode::Multiplexed, ConnectionMode::OneByOne];
        let all = measurements(&workloads, &modes, 1_000, 256).unwrap();
        let names: Vec<String> = all.iter().map(Measurement::name).collect();
        assert_eq!(
            names,
            ["put multiplexed", "put one-by-one", "ycsb-a multiplexed", "ycsb-a one-by-one"]
        );
        assert!(
            all.iter().all(|one| one.workload.keys == 1_000 && one.workload.value_bytes == 256)
        );
        assert!(measurements(&["d".to_owned()], &modes, 1_000, 256).is_err());
        assert!(measurements(&["nothing".to_owned()], &modes, 1_000, 256).is_err());
    }

    #[test]
    fn the_least_duration_counts_every_measurement() {
        let ten = Duration::from_secs(10);
        assert_eq!(least_duration(6, 8, 3, ten), Duration::from_secs(1_440));
    }
}
