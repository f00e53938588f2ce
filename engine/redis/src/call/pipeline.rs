//! Requests of a pipeline on one key that came as one call, at the leader, and their results for the client's node.
//!
//! The leader executes the first of them, and further ones while the call is short and its results are small: other
//! calls of the shard wait behind it, and the results are logged. The client's node sends the rest again.
//!
//! What is absent: which requests come together (`connection::gathered`).

use super::Abort;
use super::parts::Pipelined;
use crate::codec::{Arguments, Protocol};
use crate::commands::dispatch::Commands;
use crate::commands::table;
use bytes::{Bytes, BytesMut};
use flotilla_shard::machine::TrialError;
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::{Answer, Operation, Reader, Step, StepOutcome, Writer};
use std::time::{Duration, Instant};

/// No further request is begun after this time: half of that for a batch of calls.
const TIME_MAX: Duration = Duration::from_millis(10);

/// Nor after results of this size. A read with a larger one is left to a call of its own, which is not logged.
const RESULT_BYTES_MAX: usize = 16 << 10;

/// Begins the results. A call that has failed as a whole has an error in their place.
const RESULTS: u8 = b'*';

/// Executes the first of the `requests`, at least one, and writes their results.
pub(super) fn execute(
    requests: &[Pipelined],
    commands: &mut Commands<'_>,
    protocol: Protocol,
    out: &mut BytesMut,
) -> Result<(), Abort> {
    let (until, mut result) = (Instant::now() + TIME_MAX, BytesMut::new());
    // Each request has at least the time that it would have alone.
    commands.until += TIME_MAX;
    out.extend_from_slice(&[RESULTS]);
    for (at, request) in requests.iter().enumerate() {
        let had_effect = std::mem::take(&mut commands.may_have_effect);
        result.clear();
        request.execute(commands, protocol, &mut result)?;
        let is_left = at > 0 && !commands.may_have_effect && result.len() > RESULT_BYTES_MAX;
        commands.may_have_effect |= had_effect;
        if is_left {
            break;
        }
        Writer::new(out).bytes(&result);
        if out.len() > RESULT_BYTES_MAX || Instant::now() >= until {
            break;
        }
    }
    // A late copy of this call may get further, while the client's node sends the rest again.
    if requests.iter().any(Pipelined::may_write) {
        commands.may_have_effect = true;
        commands.insist_on_log();
    }
    Ok(())
}

impl Pipelined {
    fn may_write(&self) -> bool {
        match self {
            Pipelined::Operation(operation) => operation.is_write(),
            Pipelined::Command { arguments, .. } => {
                let command = arguments.first().and_then(|name| table::find(name));
                command.is_some_and(|command| !command.has_flag("readonly"))
            }
        }
    }

    fn execute(
        &self,
        commands: &mut Commands<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        let step = match self {
            Pipelined::Command { database, arguments } => {
                commands.database = *database;
                return commands.execute(&Arguments::of(arguments), protocol, out);
            }
            Pipelined::Operation(Operation::Get { key }) => Step::Get { key: key.clone() },
            Pipelined::Operation(Operation::Write(write)) => Step::Write(write.clone()),
            Pipelined::Operation(_) => {
                return Err(
                    TrialError::Unread("an operation that no pipeline has".to_owned()).into()
                );
            }
        };
        let answer = match commands.execute_step(step)? {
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

/// The answer in the result of a [`Pipelined::Operation`].
pub fn decode_answer(result: Bytes) -> Option<Answer> {
    decode_result(&mut Reader::new(result)).ok()?.ok()
}
