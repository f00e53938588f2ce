//! Pipelined requests that travel as one call: how the leader runs them, and their results.
//!
//! The leader executes the first request, and further ones while the call is short and its results are small: other calls
//! of the shard wait behind it, and the results are logged. The client's node, which forms the batch
//! (`connection::pipeline`), sends the rest again.

use super::Abort;
use super::execution::Execution;
use super::request::{decode_command, decode_database, encode_command};
use crate::codec::{Arguments, Protocol};
use crate::database::Database;
use bytes::{Bytes, BytesMut};
use flotilla_shard::machine::OverlayError;
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::{Answer, DecodeError, Operation, Reader, Step, StepOutcome, Writer};
use std::time::{Duration, Instant};

/// Do not start another request of the pipeline after this time. It is half of the time limit for a
/// batch of calls.
const TIME_MAX: Duration = Duration::from_millis(10);

/// Do not start another request once the results exceed this size. A read with a larger result is
/// left for a call of its own, which is not written to the Raft log.
const RESULT_BYTES_MAX: usize = 16 << 10;

/// The first byte of a pipeline's results. A call that failed as a whole has an error reply
/// instead.
const RESULTS: u8 = b'*';

/// One request of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PipelineEntry {
    /// A command that the leader executes. Its result is its reply.
    Command { database: Database, arguments: Arguments },
    /// A read or a write of a key. Its result is an [`Answer`].
    Operation(Operation),
}

/// Executes a prefix of `requests`, at least one, and writes their results. `may_write` is true if
/// any of the requests may write, whether it is reached or not.
pub fn execute_pipeline(
    requests: &[PipelineEntry],
    may_write: bool,
    execution: &mut Execution<'_>,
    protocol: Protocol,
    out: &mut BytesMut,
) -> Result<(), Abort> {
    let (until, mut result) = (Instant::now() + TIME_MAX, BytesMut::new());
    // Extend the deadline, so that each request of the pipeline has at least the time that it would
    // have alone.
    execution.until += TIME_MAX;
    out.extend_from_slice(&[RESULTS]);
    for (at, request) in requests.iter().enumerate() {
        let had_effect = std::mem::take(&mut execution.may_have_effect);
        result.clear();
        request.execute(execution, protocol, &mut result)?;
        let is_left = at > 0 && !execution.may_have_effect && result.len() > RESULT_BYTES_MAX;
        execution.may_have_effect |= had_effect;
        if is_left {
            break;
        }
        Writer::new(out).bytes(&result);
        if out.len() > RESULT_BYTES_MAX || Instant::now() >= until {
            break;
        }
    }
    // Log the call, so that it is deduplicated: a delayed duplicate could execute more of the
    // pipeline's requests, which the client's node resends too.
    if may_write {
        execution.may_have_effect = true;
        execution.insist_on_log();
    }
    Ok(())
}

impl PipelineEntry {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.bool(matches!(self, PipelineEntry::Operation(_)));
        match self {
            PipelineEntry::Command { database, arguments } => {
                out.u8(database.number());
                encode_command(arguments, out);
            }
            PipelineEntry::Operation(operation) => operation.encode(out),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<PipelineEntry, DecodeError> {
        Ok(match input.bool()? {
            true => PipelineEntry::Operation(Operation::decode(input)?),
            false => PipelineEntry::Command {
                database: decode_database(input)?,
                arguments: decode_command(input)?,
            },
        })
    }

    fn execute(
        &self,
        execution: &mut Execution<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        let step = match self {
            PipelineEntry::Command { database, arguments } => {
                execution.database = *database;
                return execution.execute(arguments, protocol, out);
            }
            PipelineEntry::Operation(Operation::Get { key }) => Step::Get { key: key.clone() },
            PipelineEntry::Operation(Operation::Write(write)) => Step::Write(write.clone()),
            PipelineEntry::Operation(_) => {
                return Err(
                    OverlayError::Unread("an operation that no pipeline has".to_owned()).into()
                );
            }
        };
        let answer = match execution.execute_step(step)? {
            StepOutcome::Written(outcome) => Answer::Written(outcome),
            StepOutcome::Value(entry) => Answer::Value(entry),
        };
        encode_result(&Ok(answer), &mut Writer::new(out));
        Ok(())
    }
}

/// The results of the requests that were executed; `None` unless there is at least one.
pub fn decode_results(bytes: Bytes) -> Option<Vec<Bytes>> {
    let (mut input, mut results) = (Reader::new(bytes), Vec::new());
    input.u8().ok().filter(|first| *first == RESULTS)?;
    while results.is_empty() || input.remaining() > 0 {
        results.push(input.bytes().ok()?);
    }
    Some(results)
}

/// The answer in the result of a [`PipelineEntry::Operation`].
pub fn decode_answer(result: Bytes) -> Option<Answer> {
    decode_result(&mut Reader::new(result)).ok()?.ok()
}
