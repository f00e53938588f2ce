//! Reads all registers through one node and checks their values.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::clients::replies::of_read;
use crate::judge::history::{Invocation, Recorder, Response};
use crate::judge::register::{Register, Violation};
use crate::load::connection::{Connection, ReadResult};

/// Number of pipelined reads.
const READS_AT_ONCE: usize = 64;

/// Timeout of a reply. The servers time out earlier.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// Pause before a refused read is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Verification {
    /// Number of registers read.
    pub read: usize,
    /// Incorrect values.
    pub violations: Vec<Violation>,
}

/// Verification reads have this number plus the server's port as client number in the history.
const FIRST_CLIENT: u64 = 1_000_000;

/// Reads every register through the server at `address`. Refused reads are retried. `recorder`
/// records the reads.
///
/// # Errors
///
/// If a register cannot be read within `timeout`: the verification is incomplete.
pub async fn verify(
    address: SocketAddr,
    registers: &mut [&mut Register],
    timeout: Duration,
    recorder: Option<&Recorder>,
) -> anyhow::Result<Verification> {
    let deadline = Instant::now() + timeout;
    let mut verification = Verification::default();
    let mut connection: Option<Connection> = None;
    for chunk in registers.chunks_mut(READS_AT_ONCE) {
        let mut waiting: Vec<&mut Register> =
            chunk.iter_mut().map(|register| &mut **register).collect();
        while !waiting.is_empty() {
            let results = read_all(&mut connection, address, &waiting, recorder).await;
            let problem = match results {
                Ok(results) => judge(&mut waiting, results, &mut verification),
                Err(error) => Some(format!("{error:#}")),
            };
            let Some(problem) = problem else { continue };
            if Instant::now() >= deadline {
                bail!(
                    "{} keys could not be read through {address} within {timeout:?}: {problem}",
                    waiting.len()
                );
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(verification)
}

async fn read_all(
    connection: &mut Option<Connection>,
    address: SocketAddr,
    registers: &[&mut Register],
    recorder: Option<&Recorder>,
) -> anyhow::Result<Vec<ReadResult>> {
    let keys: Vec<&[u8]> = registers.iter().map(|register| &register.key()[..]).collect();
    let open = match connection.take() {
        Some(open) => open,
        None => Connection::open(address, REPLY_TIMEOUT).await?,
    };
    let open = connection.insert(open);
    let client = FIRST_CLIENT + u64::from(address.port());
    let begin = |key: &[u8]| recorder.and_then(|it| it.begin(client, key, Invocation::Get));
    let tokens: Vec<_> = keys.iter().map(|key| begin(key)).collect();
    let results = open.get_all(&keys).await;
    for (at, token) in tokens.into_iter().enumerate() {
        let (Some(recorder), Some(token)) = (recorder, token) else { continue };
        let response = match &results {
            Ok(results) => of_read(&results[at]).1,
            Err(_) => Response::NoEffect,
        };
        recorder.end(token, response);
    }
    if open.is_broken() {
        *connection = None;
    }
    results
}

/// Checks the values that were read and leaves refused registers in `waiting`; returns one of the
/// refusals.
fn judge(
    waiting: &mut Vec<&mut Register>,
    results: Vec<ReadResult>,
    verification: &mut Verification,
) -> Option<String> {
    let mut refusal = None;
    let mut results = results.into_iter();
    waiting.retain_mut(|register| match results.next().expect("a result for each register") {
        ReadResult::Value(value) => {
            verification.read += 1;
            if let Err(violation) = register.observe(value.as_deref()) {
                verification.violations.push(violation);
            }
            false
        }
        ReadResult::Refused(kind) | ReadResult::Lost(kind) => {
            refusal = Some(kind);
            true
        }
    });
    refusal
}
