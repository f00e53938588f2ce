//! Drives a client at its pace, and records the outcome of each step.

use std::time::Duration;

use anyhow::bail;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, MissedTickBehavior};

use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::Stop;
use crate::clients::writers::REPLY_TIMEOUT;
use crate::faults::soak::record::{SharedRecord, Stall};
use crate::load::connection::{ReadResult, WriteResult};

const STALL_MIN: Duration = Duration::from_secs(1);
/// The longest time for a step, or for repeating a request while there is no fault.
const PATIENCE: Duration = Duration::from_secs(120);

/// Why a step has not succeeded.
#[derive(Debug, PartialEq, Eq)]
pub enum Problem {
    /// A request was refused or not answered, as may happen during a fault.
    Failure(String),
    /// A reply was wrong.
    Violation(String),
}

impl From<std::io::Error> for Problem {
    fn from(error: std::io::Error) -> Problem {
        Problem::Failure(error.kind().to_string())
    }
}

pub trait Client: Send + 'static {
    /// The name of the load in reports.
    const LOAD: &'static str;

    fn step(&mut self) -> impl Future<Output = Result<(), Problem>> + Send;
}

pub struct Pace {
    /// The slot whose server the client uses.
    pub slot: Option<usize>,
    pub period: Duration,
    pub record: SharedRecord,
}

impl Pace {
    /// Repeats the client's step until `stop` or a violation. Missed steps are not made up for.
    pub async fn drive<C: Client>(self, mut client: C, stop: Stop) -> C {
        // Clients that began together would arrive in bursts.
        let first = Instant::now() + self.period.mul_f64(rand::random());
        let mut ticks = tokio::time::interval_at(first, self.period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut trying_since = None;
        while !stop.is_requested() {
            ticks.tick().await;
            let begin = self.record.now();
            trying_since.get_or_insert(begin);
            let step = tokio::time::timeout(PATIENCE, client.step()).await;
            match step.unwrap_or_else(|_| {
                Err(Problem::Violation("a step has ignored its timeout".to_owned()))
            }) {
                Ok(()) => {
                    self.note_stall(C::LOAD, trying_since.take());
                    let (took, mut record) = (self.record.now() - begin, self.record.lock());
                    *record.steps.entry(C::LOAD).or_default() += 1;
                    if let Some(slot) = self.slot {
                        record.latencies[slot].record(took);
                    }
                }
                Err(Problem::Failure(reason)) => {
                    *self.record.lock().failures.entry(reason).or_default() += 1
                }
                Err(Problem::Violation(text)) => {
                    self.record.lock().violations.push(format!("{}: {text}", C::LOAD));
                    break;
                }
            }
        }
        self.note_stall(C::LOAD, trying_since);
        client
    }

    fn note_stall(&self, load: &'static str, trying_since: Option<Duration>) {
        let now = self.record.now();
        if let Some(since) = trying_since.filter(|since| now - *since > STALL_MIN) {
            self.record.lock().stalls.push(Stall { load, slot: self.slot, time: since..now });
        }
    }
}

/// Repeats `attempt` after failures, for requests outside of the steady load.
pub async fn insist(mut attempt: impl AsyncFnMut() -> Result<(), Problem>) -> anyhow::Result<()> {
    crate::faults::runner::poll(PATIENCE, Duration::from_millis(20), async || {
        match attempt().await {
            Ok(()) => Ok(Ok(())),
            Err(Problem::Failure(reason)) => Ok(Err(format!("a request keeps failing: {reason}"))),
            Err(Problem::Violation(text)) => bail!(text),
        }
    })
    .await
}

pub fn connection(servers: Servers) -> RotatingConnection {
    RotatingConnection::new(servers, 0, REPLY_TIMEOUT)
}

pub fn acknowledged(result: WriteResult) -> Result<(), Problem> {
    match result {
        WriteResult::Acknowledged => Ok(()),
        WriteResult::Refused(reason) | WriteResult::InDoubt(reason) => {
            Err(Problem::Failure(reason))
        }
    }
}

pub fn value_of(result: ReadResult) -> Result<Option<Vec<u8>>, Problem> {
    match result {
        ReadResult::Value(value) => Ok(value),
        ReadResult::Refused(reason) | ReadResult::Lost(reason) => Err(Problem::Failure(reason)),
    }
}

/// The size of rows, expiring values and items of queues.
pub const VALUE_BYTES: usize = 1024;

/// A value that begins with `number`, which also determines the rest. It does not compress.
pub fn numbered_value(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    value[..8].copy_from_slice(&number.to_be_bytes());
    SmallRng::seed_from_u64(number).fill_bytes(&mut value[8..]);
    value
}

/// The number of a value, if all its bytes are right.
pub fn number_of(value: &[u8]) -> Option<u64> {
    let number = u64::from_be_bytes(*value.first_chunk()?);
    (value == numbered_value(number)).then_some(number)
}
