//! Pipelined requests that travel as one call: how the leader runs them, and their results.
//!
//! The leader executes the first request, and further ones while the call is short and its results are small: other calls
//! of the shard wait behind it, and the results are logged. The client's node, which forms the batch
//! (`connection::pipeline`), sends the rest again.
//!
//! Invariant: only the first request can abort the call. A later one that meets an obstacle, such as a lock, a limit or a key
//! of another shard, is undone and ends the call. It is then the first of the next.

use super::Abort;
use super::execution::Execution;
use super::request::{
    CallAnswer, CallPart, CallRequest, Script, decode_command, decode_database, encode_command,
};
use crate::codec::{Arguments, Protocol};
use crate::database::Database;
use bytes::{Bytes, BytesMut};
use flotilla_shard::calls::CallEnd;
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::{
    Answer, CommandFailure, DecodeError, Operation, Reader, Step, StepOutcome, WriteOutcome, Writer,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Do not start another request of the pipeline after this time. It is half of the time limit for a
/// batch of calls.
const TIME_MAX: Duration = Duration::from_millis(10);

/// Do not start another request once the results exceed this size. A request with a larger result is
/// left for the next call, so that a read is not written to the Raft log.
const RESULT_BYTES_MAX: usize = 16 << 10;

/// A script or transaction with a larger result is sent again alone. If it only reads, that result then stays out of the log.
const LOGGED_BYTES_MAX: usize = 64 << 10;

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
    /// A script or a transaction, with its own protocol and rights. Its result is its reply. From format 22 on.
    Call(CallRequest),
}

/// Runs a [`PipelineEntry::Call`] until a deadline; without one, it has the time of the whole call.
pub type RunMember<'a> = &'a dyn Fn(&CallRequest, &mut Overlay, Option<Instant>) -> CallEnd;

/// Executes a prefix of `requests`, at least one, and writes their results.
pub fn execute_pipeline(
    requests: &[PipelineEntry],
    may_write: fn(&PipelineEntry) -> bool,
    run_member: RunMember<'_>,
    execution: &mut Execution<'_>,
    protocol: Protocol,
    out: &mut BytesMut,
) -> Result<(), Abort> {
    let (until, mut result, mut executed) = (Instant::now() + TIME_MAX, BytesMut::new(), 0);
    // Extend the deadline, so that each request of the pipeline has at least the time that it would
    // have alone.
    execution.until += TIME_MAX;
    out.extend_from_slice(&[RESULTS]);
    for request in requests {
        let (is_first, messages) = (executed == 0, execution.messages.len());
        // Under locks, each script would add its own rounds of keys to those of the others.
        if !is_first && request.is_call() && execution.overlay.is_over_locked() {
            break;
        }
        result.clear();
        execution.overlay.begin_member();
        let deadline = (!is_first).then_some(until + TIME_MAX / 2);
        let ran = request.execute(run_member, deadline, execution, protocol, &mut result);
        if is_first {
            ran?;
            if request.is_call() && result.len() > LOGGED_BYTES_MAX {
                execution.forget();
                *out = BytesMut::from("-ERR the requests must be sent alone\r\n");
                break;
            }
        } else if ran.is_err() || result.len() > RESULT_BYTES_MAX || !execution.overlay.end_member()
        {
            execution.overlay.undo_member();
            execution.messages.truncate(messages);
            execution.failed = None;
            break;
        }
        executed += 1;
        Writer::new(out).bytes(&result);
        if out.len() > RESULT_BYTES_MAX || Instant::now() >= until {
            break;
        }
    }
    // Log the call, so that it is deduplicated: a delayed duplicate could execute more of the
    // pipeline's requests, which the client's node resends too. Scripts that have only read need no entry.
    if requests.iter().any(|it| may_write(it) && (executed < requests.len() || !it.is_call())) {
        execution.may_have_effect = true;
        execution.insist_on_log();
    }
    Ok(())
}

/// Takes over the `end` of a script or a transaction, and writes its reply.
fn conclude_member(
    end: CallEnd,
    is_first: bool,
    execution: &mut Execution<'_>,
    out: &mut BytesMut,
) -> Result<(), OverlayError> {
    execution.may_have_effect |= !matches!(end, CallEnd::Read(_));
    let answer = match end {
        CallEnd::Done(answer) | CallEnd::Read(answer) => answer,
        CallEnd::Failed(error) if is_first => {
            execution.overlay.undo_member();
            error
        }
        // The limit may have been reached only together with earlier requests.
        CallEnd::Failed(_) => return Err(OverlayError::TooLarge),
        CallEnd::Elsewhere(key) => return Err(OverlayError::Elsewhere(key)),
        CallEnd::Locked(holder) => return Err(OverlayError::Locked(holder)),
        CallEnd::Unread(error) => return Err(OverlayError::Unread(error)),
        CallEnd::Restoring => return Err(OverlayError::Restoring),
        CallEnd::TooLong => return Err(OverlayError::TooLong),
    };
    let CallAnswer { messages, reply } =
        CallAnswer::decode(answer).expect("this node has encoded it");
    messages.into_iter().for_each(|message| execution.publish(message));
    out.extend_from_slice(&reply);
    Ok(())
}

fn scripts_of(entries: &mut [PipelineEntry]) -> impl Iterator<Item = &mut Script> {
    let calls = entries
        .iter_mut()
        .filter_map(|it| if let PipelineEntry::Call(call) = it { Some(call) } else { None });
    calls
        .flat_map(|call| &mut call.parts)
        .filter_map(|it| if let CallPart::Script(script) = it { Some(script) } else { None })
}

/// Leaves the source of each script only in its first entry. Those of job queues have tens of kilobytes.
pub fn omit_repeated_sources(entries: &mut [PipelineEntry]) {
    let mut seen = BTreeSet::new();
    scripts_of(entries).filter(|it| !seen.insert(it.digest)).for_each(|it| it.source.clear());
}

/// Decodes the entries of a call, with all their sources.
pub(super) fn decode_entries(input: &mut Reader) -> Result<Vec<PipelineEntry>, DecodeError> {
    let (mut entries, mut sources) = (input.list(6, PipelineEntry::decode)?, BTreeMap::new());
    for script in scripts_of(&mut entries) {
        script.source =
            sources.entry(script.digest).or_insert_with(|| script.source.clone()).clone();
    }
    Ok(entries)
}

impl PipelineEntry {
    fn is_call(&self) -> bool {
        matches!(self, PipelineEntry::Call(_))
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            PipelineEntry::Command { database, arguments } => {
                out.u8(0);
                out.u8(database.number());
                encode_command(arguments, out);
            }
            PipelineEntry::Operation(operation) => {
                out.u8(1);
                operation.encode(out);
            }
            PipelineEntry::Call(request) => {
                out.u8(2);
                out.bytes(&request.encode());
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<PipelineEntry, DecodeError> {
        Ok(match input.u8()? {
            0 => PipelineEntry::Command {
                database: decode_database(input)?,
                arguments: decode_command(input)?,
            },
            1 => PipelineEntry::Operation(Operation::decode(input)?),
            2 => PipelineEntry::Call(CallRequest::decode_within(input.bytes()?, true)?),
            _ => return Err(DecodeError("unknown request of a pipeline")),
        })
    }

    /// `deadline` is `None` for the first request.
    fn execute(
        &self,
        run_member: RunMember<'_>,
        deadline: Option<Instant>,
        execution: &mut Execution<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        let step = match self {
            PipelineEntry::Call(request) => {
                let end = run_member(request, execution.overlay, deadline);
                return Ok(conclude_member(end, deadline.is_none(), execution, out)?);
            }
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
            // Under locks the steps of a transaction go on after a limit, which must fail all of them.
            StepOutcome::Written(WriteOutcome::Atomic { outcomes: Some(steps), .. })
                if steps.contains(&StepOutcome::Written(WriteOutcome::Failed(
                    CommandFailure::TooLarge,
                ))) =>
            {
                return Err(OverlayError::TooLarge.into());
            }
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
