//! Arguments about the load, shared by the commands that drive a target.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flotilla::settings::typed;

use crate::cluster::ClusterArgs;
use crate::load::drive::{DriveOptions, End, Spacing};
use crate::load::keys::KeyFormat;
use crate::load::workload::{Distribution, Workload};

/// The load and its duration.
#[derive(Clone, Debug, Args)]
pub struct LoadArgs {
    /// A workload: a to f as in YCSB, put, get, scan, a file of YCSB properties, or (only for `run`) transfer.
    #[arg(long, default_value = "a", value_name = "NAME|FILE")]
    pub workload: String,
    /// Number of operations that each client keeps in flight.
    #[arg(long, default_value_t = 1, value_parser = at_least_one)]
    pub pipeline: usize,
    /// Keys per put, if the target supports puts of several keys.
    #[arg(long, default_value_t = 1, value_parser = at_least_one)]
    pub batch: usize,
    /// Duration of the measurement: 30s, 2m, or plain seconds.
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = typed::seconds)]
    pub duration: Duration,
    /// Duration of the warm-up.
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = typed::seconds)]
    pub warmup: Duration,
    /// Number of keys; by default that of the workload.
    #[arg(long)]
    pub keys: Option<u64>,
    /// Bytes of a value; by default as in the workload.
    #[arg(long)]
    pub value_size: Option<usize>,
    /// Distribution of keys; by default that of the workload.
    #[arg(long, value_enum)]
    pub distribution: Option<Distribution>,
    /// Format of the keys.
    #[arg(long, value_enum)]
    pub key_format: Option<KeyFormat>,
    /// Intervals between arrivals in an open loop.
    #[arg(long, value_enum, default_value_t = Spacing::Poisson)]
    pub spacing: Spacing,
    /// Seed of keys and operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Threads of the clients.
    #[arg(long, default_value_t = 1, value_parser = at_least_one)]
    pub threads: usize,
    /// Do not write all keys first: they exist already.
    #[arg(long)]
    pub no_fill: bool,
    /// Block the clients for a share of each second, to simulate a regression.
    #[arg(long, hide = true, value_name = "PERCENT", value_parser = share, default_value = "0%")]
    pub plant_slowdown: f64,
}

impl LoadArgs {
    /// The workload.
    ///
    /// # Errors
    ///
    /// If it is unknown or invalid.
    pub fn workload(&self) -> anyhow::Result<Workload> {
        let named = Workload::named(&self.workload)?;
        let workload = Workload {
            keys: self.keys.unwrap_or(named.keys),
            value_bytes: self.value_size.unwrap_or(named.value_bytes),
            distribution: self.distribution.unwrap_or(named.distribution),
            key_format: self.key_format.unwrap_or(named.key_format),
            ..named
        };
        workload.check()?;
        Ok(workload)
    }

    /// Options for this number of clients, in a closed loop unless there is a `rate`.
    pub fn options(&self, clients: usize, rate: Option<f64>) -> DriveOptions {
        DriveOptions {
            clients,
            pipeline: self.pipeline,
            batch: self.batch,
            rate,
            spacing: self.spacing,
            end: End::After(self.duration),
            warmup: self.warmup,
            threads: self.threads,
            seed: self.seed,
            slowdown: self.plant_slowdown,
            ..DriveOptions::default()
        }
    }
}

/// Arguments about servers, for commands that start them.
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    /// The server's binary; by default this program itself runs as server.
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// Parent of the data directories, which are removed at the end. The default is the system's
    /// temporary directory, which may be in memory: name a directory on the disk to measure.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// A further argument for every server, such as --server-arg=--log=debug. Repeatable.
    #[arg(long = "server-arg", value_name = "ARG", allow_hyphen_values = true)]
    pub server_args: Vec<String>,
}

impl ServerArgs {
    /// A cluster of `nodes` servers.
    pub fn cluster(&self, nodes: u64, shards: u32, split_at: Option<String>) -> ClusterArgs {
        ClusterArgs {
            binary: self.binary.clone(),
            nodes,
            shards,
            split_at,
            dir: self.dir.clone(),
            server_args: self.server_args.clone(),
        }
    }
}

pub(super) fn at_least_one(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number @ 1..=1_000_000) => Ok(number),
        _ => Err("write a number from 1 to 1,000,000".to_owned()),
    }
}

/// Parses `20%` as 0.2.
pub(crate) fn share(text: &str) -> Result<f64, String> {
    let percent = text.strip_suffix('%').unwrap_or(text).parse::<f64>();
    match percent {
        Ok(percent) if (0.0..100.0).contains(&percent) => Ok(percent / 100.0),
        _ => Err("write a share below 100%".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_counts_are_parsed() {
        assert_eq!(share("20%"), Ok(0.2));
        assert!(share("100%").is_err());
        assert!(at_least_one("0").is_err());
    }
}
