//! Options of a load run.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::{Progress, Timeline};
use crate::load::target::{Operation, Outcome};

/// A recorder's identifier for an operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Receives the start and the end of operations. Called on the clients' threads, just before an
/// operation is passed to its session and just after its outcome is known, so it must be quick.
pub trait Recorder: Send + Sync {
    /// Called when `client` starts `operation`. Returns `None` if the operation is not recorded.
    fn begin(&self, client: usize, operation: &Operation) -> Option<Token>;

    /// Called when the operation has ended. Not called for operations that were in flight when the
    /// run was abandoned.
    fn end(&self, client: usize, token: Token, outcome: &Outcome);
}

/// Options of a load run.
#[derive(Clone)]
pub struct DriveOptions {
    /// Number of clients, each with its own connection.
    pub clients: usize,
    /// Operations that each client keeps in flight.
    pub pipeline: usize,
    /// Keys per put; more than one uses puts of several keys.
    pub batch: usize,
    /// Operations per second over all clients (open loop). `None`: closed loop.
    pub rate: Option<f64>,
    /// Intervals between arrivals in an open loop.
    pub spacing: Spacing,
    /// When the run ends.
    pub end: End,
    /// Warm-up: operations that start within it do not count.
    pub warmup: Duration,
    /// How long to wait for replies after the last operation started; then they count as lost.
    pub reply_timeout: Duration,
    /// Threads of the clients.
    pub threads: usize,
    /// Seed of keys and operations.
    pub seed: u64,
    /// The number of this run against the same store. Runs with different phases write different
    /// values.
    pub phase: u16,
    /// Receives the start and end of operations.
    pub recorder: Option<Arc<dyn Recorder>>,
    /// Receives the counts of each second.
    pub progress: Arc<Progress>,
    /// Receives the latencies of each tenth of a second.
    pub timeline: Option<Arc<Timeline>>,
    /// A planted slowdown: the share of each second for which the clients' threads are blocked, to
    /// test that comparisons notice it. 0 for none.
    pub slowdown: f64,
}

impl Default for DriveOptions {
    fn default() -> DriveOptions {
        DriveOptions {
            clients: 64,
            pipeline: 1,
            batch: 1,
            rate: None,
            spacing: Spacing::Poisson,
            end: End::After(Duration::from_secs(10)),
            warmup: Duration::ZERO,
            reply_timeout: Duration::from_secs(30),
            threads: 1,
            seed: 1,
            phase: 0,
            recorder: None,
            progress: Arc::default(),
            timeline: None,
            slowdown: 0.0,
        }
    }
}

/// When a load run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// After this time, not counting the warm-up.
    After(Duration),
    /// After this many operations, not counting the warm-up.
    Operations(u64),
    /// The run ends after one put of every key, in order; the workload's mix does not apply.
    EachKeyOnce,
}

impl End {
    /// The duration, if the run ends by time.
    pub(super) fn duration(self) -> Option<Duration> {
        match self {
            End::After(duration) => Some(duration),
            End::Operations(_) | End::EachKeyOnce => None,
        }
    }
}

/// How often operations are due.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    /// Closed loop: the next operation starts when a reply arrives.
    Closed,
    /// Open loop: operations per second, independent of replies.
    PerSecond(f64),
    /// Open loop with a rising rate, until the target does not keep up.
    Auto,
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        match (text, text.parse::<f64>()) {
            ("auto", _) => Ok(Rate::Auto),
            (_, Ok(0.0)) => Ok(Rate::Closed),
            (_, Ok(rate)) if rate.is_finite() && (0.1..=1e8).contains(&rate) => {
                Ok(Rate::PerSecond(rate))
            }
            _ => Err(format!(
                "`{text}` is not a rate: write 0 for a closed loop, operations per second, or auto"
            )),
        }
    }
}

/// Intervals between arrivals in an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Spacing {
    /// Exponentially distributed, as arrivals of independent users.
    Poisson,
    /// All equal.
    Even,
}
