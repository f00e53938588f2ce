//! Reads many keys through the nodes at the end of a run, and records the reads in the history.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::judge::history::{Invocation, Recorder, Response};
use crate::load::connection::{Connection, ReadResult};

/// Timeout of one read.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long reads are retried without any key being read.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const REFUSAL_PAUSE: Duration = Duration::from_millis(20);
/// Number of pipelined reads.
const PIPELINE: usize = 32;

/// In the history, reads of a node's contents use this number plus the node's id as their client
/// number.
const READER: u64 = 1_000_000;

/// Reads `keys` through `node` at `address`, with retries, and records the reads. Returns the values in no
/// particular order.
///
/// # Errors
///
/// If no key can be read for a while.
pub async fn read_all(
    node: u64,
    address: SocketAddr,
    keys: &[Vec<u8>],
    recorder: &Recorder,
) -> anyhow::Result<Vec<(Vec<u8>, Option<Vec<u8>>)>> {
    let mut found = Vec::with_capacity(keys.len());
    let mut left: Vec<&Vec<u8>> = keys.iter().collect();
    let mut deadline = Instant::now() + READ_TIMEOUT;
    let mut connection: Option<Connection> = None;
    let mut problem = "not connected".to_owned();
    while !left.is_empty() {
        if Instant::now() >= deadline {
            bail!("{} keys cannot be read: {problem}", left.len());
        }
        let Some(open) = &mut connection else {
            match Connection::open(address, REPLY_TIMEOUT).await {
                Ok(open) => connection = Some(open),
                Err(error) => {
                    problem = error.to_string();
                    tokio::time::sleep(REFUSAL_PAUSE).await;
                }
            }
            continue;
        };
        let sent: Vec<&Vec<u8>> = left.drain(..left.len().min(PIPELINE)).collect();
        let tokens: Vec<_> =
            sent.iter().map(|key| recorder.begin(READER + node, key, Invocation::Get)).collect();
        let words: Vec<&[u8]> = sent.iter().map(|key| &key[..]).collect();
        let results = match open.get_all(&words).await {
            Ok(results) => results,
            Err(error) => vec![ReadResult::Lost(format!("{error:#}")); sent.len()],
        };
        for ((key, token), result) in sent.into_iter().zip(tokens).zip(results) {
            let end = |returned| token.into_iter().for_each(|token| recorder.end(token, returned));
            match result {
                ReadResult::Value(value) => {
                    end(Response::Done(value.as_deref()));
                    found.push((key.clone(), value));
                    deadline = Instant::now() + READ_TIMEOUT;
                }
                ReadResult::Refused(why) | ReadResult::Lost(why) => {
                    end(Response::NoEffect);
                    problem = why;
                    left.push(key);
                }
            }
        }
        if open.is_broken() {
            connection = None;
        }
    }
    Ok(found)
}
