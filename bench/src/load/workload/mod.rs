//! Workloads: mixes of operations over keys drawn from a distribution.
//!
//! Deterministic: the same workload, client number and seed give the same operations. This module
//! uses neither clocks nor IO.

mod generator;
mod presets;
mod properties;
mod value;
mod zipfian;

#[cfg(test)]
mod tests;

pub use generator::{Generator, Generators, InsertCounter, NextOperation};
pub use value::{VALUE_HEAD_BYTES, ValueName, Values};

use serde::{Deserialize, Serialize};

use crate::load::keys::KeyFormat;
use crate::load::target::OperationKind;

/// The distribution of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Distribution {
    /// Few keys are popular: Zipf's law with exponent 0.99, scattered over the key space.
    Zipfian,
    /// All keys are equally likely.
    Uniform,
    /// As `zipfian`, with the latest inserted key as the most popular.
    Latest,
    /// Keys in order, repeatedly; clients take turns.
    Sequential,
}

impl Distribution {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Distribution::Zipfian => "zipfian",
            Distribution::Uniform => "uniform",
            Distribution::Latest => "latest",
            Distribution::Sequential => "sequential",
        }
    }
}

/// A mix of operations over keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// The name in results: `a`, `put`, or a file's name.
    pub name: String,
    /// Kinds of operations and their shares, which add up to 1.
    pub mix: Vec<(OperationKind, f64)>,
    /// Number of keys before the first insert.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// The distribution of keys.
    pub distribution: Distribution,
    /// Maximum length of a scan; lengths are uniform from 1 to this.
    pub scan_rows_max: u32,
    /// Format of the keys.
    pub key_format: KeyFormat,
}

impl Workload {
    /// The number of inserts to plan for, as in YCSB: twice the inserts of a run with as many
    /// operations as there are keys. Zipfian ranks are scattered over these future keys too, so
    /// that the popular keys stay the same while keys are inserted.
    pub(crate) fn expected_inserts(&self) -> u64 {
        let inserts = |(kind, share): &(OperationKind, f64)| match kind {
            OperationKind::Insert => *share,
            _ => 0.0,
        };
        let share: f64 = self.mix.iter().map(inserts).sum();
        (self.keys as f64 * share * 2.0) as u64
    }

    /// The title in results: YCSB's one-letter names get the prefix `ycsb-`.
    pub fn title(&self) -> String {
        match self.name.as_str() {
            "a" | "b" | "c" | "d" | "e" | "f" => format!("ycsb-{}", self.name),
            other => other.to_owned(),
        }
    }

    /// The same workload with writes only, to fill a store with its keys.
    pub fn writes_only(&self) -> Workload {
        Workload { mix: vec![(OperationKind::Put, 1.0)], ..self.clone() }
    }

    /// True if the keys must exist before the workload starts.
    pub fn needs_keys(&self) -> bool {
        self.mix.iter().any(|(kind, _)| !matches!(kind, OperationKind::Put | OperationKind::Insert))
    }

    /// Checks that the values are valid.
    ///
    /// # Errors
    ///
    /// The first invalid value.
    pub fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.keys > 0, "--keys must be 1 or more");
        anyhow::ensure!(
            self.value_bytes >= VALUE_HEAD_BYTES,
            "values of {} bytes cannot identify their writers: the minimum is {VALUE_HEAD_BYTES}",
            self.value_bytes
        );
        let sum: f64 = self.mix.iter().map(|(_, share)| share).sum();
        anyhow::ensure!(
            (sum - 1.0).abs() < 1e-6,
            "the shares of the mix add up to {sum}, not to 1"
        );
        Ok(())
    }
}
