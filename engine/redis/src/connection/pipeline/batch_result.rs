//! A batch of requests in flight, and each one's share of its result.
//!
//! Operations on one key travel as one atomic write, which the shard executes in their order. It has no guards, and a step
//! that fails does not affect the others. If a collection command is among them, the batch travels as one call instead. The
//! leader then executes as many of the requests as fit into a short call (`call::pipeline`), and the rest wait for the next.
//!
//! Invariant: requests are sent again only if their batch certainly had no effect on them.
//!
//! What is absent: which requests form a batch (`batches`).

use crate::backend::Backend;
use crate::call::{CallPart, PipelineEntry, decode_results};
use crate::commands::answer::CompoundAnswer;
use crate::commands::call::{CallPlan, run_call};
use crate::context::ServerContext;
use crate::error::{CommandError, ErrorKind};
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::{Answer, CommandFailure, Operation, Step, StepOutcome, Write, WriteOutcome};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// A waiting request that may be batched with others.
#[derive(Clone, Copy)]
pub enum BatchMember<'a> {
    Operation(&'a Operation),
    Command(&'a CallPlan),
}

impl BatchMember<'_> {
    /// True if the request may change data.
    pub fn is_write(&self) -> bool {
        match self {
            BatchMember::Operation(operation) => operation.is_write(),
            BatchMember::Command(command) => !command.is_read_only,
        }
    }
}

/// The outcome of one request of a batch.
#[derive(Clone)]
pub enum MemberResult {
    /// The result of an operation in an atomic write.
    Answered(Result<Answer, RouteError>),
    /// The reply of a command in a call, or the encoded result of an operation there.
    Done(Bytes),
    /// The request was not executed and must be sent again, outside any batch if `is_alone`.
    Again { is_alone: bool },
    /// The call has failed in a way that concerns each of its requests.
    Failed(CommandError),
}

const REFUSED: MemberResult = MemberResult::Again { is_alone: true };
const IN_DOUBT: MemberResult =
    MemberResult::Answered(Err(RouteError::Timeout { maybe_committed: true }));

/// The result of a batch; clones share it.
#[derive(Clone)]
pub struct BatchResult(Arc<Mutex<State>>);

enum State {
    Pending(BoxFuture<'static, State>),
    /// The results of the first requests, each of which is taken once, and that of all others.
    Ended(Vec<Option<MemberResult>>, MemberResult),
}

impl BatchResult {
    /// Starts a batch. `turn` is that of the first member.
    pub fn start<'a, B: Backend>(
        server: &Arc<ServerContext<B>>,
        members: impl ExactSizeIterator<Item = BatchMember<'a>> + Clone,
        turn: ReplyTurn,
        deadline: Instant,
    ) -> BatchResult {
        let command =
            |member| if let BatchMember::Command(call) = member { Some(call) } else { None };
        let ended = match members.clone().find_map(command) {
            Some(first) => run_call(server, call_of(first, members), turn, deadline)
                .map(State::of_call)
                .boxed(),
            None => server.backend.start(write_of(members), deadline).map(State::of_write).boxed(),
        };
        BatchResult(Arc::new(Mutex::new(State::Pending(ended))))
    }

    /// Polls for the result of the request at position `at` of the batch.
    pub fn poll(&self, at: usize, context: &mut Context<'_>) -> Poll<MemberResult> {
        let mut state = self.0.lock();
        loop {
            match &mut *state {
                State::Pending(ended) => *state = ready!(ended.as_mut().poll(context)),
                State::Ended(first, others) => {
                    let own = first.get_mut(at).and_then(Option::take);
                    return Poll::Ready(own.unwrap_or_else(|| others.clone()));
                }
            }
        }
    }
}

fn write_of<'a>(members: impl Iterator<Item = BatchMember<'a>>) -> Operation {
    let steps = members.map(|member| match member {
        BatchMember::Operation(Operation::Get { key }) => Step::Get { key: key.clone() },
        BatchMember::Operation(Operation::Write(write)) => Step::Write(write.clone()),
        _ => unreachable!("only reads of a key and writes are merged"),
    });
    Operation::Write(Write::Atomic { guards: Vec::new(), steps: steps.collect() })
}

fn call_of<'a>(
    first: &CallPlan,
    members: impl ExactSizeIterator<Item = BatchMember<'a>>,
) -> Box<CallPlan> {
    let (mut requests, mut keys) = (Vec::with_capacity(members.len()), Vec::new());
    for member in members {
        match member {
            BatchMember::Operation(operation) => {
                requests.push(PipelineEntry::Operation(operation.clone()))
            }
            BatchMember::Command(call) => {
                let arguments = call.sole_command().cloned().unwrap_or_default();
                requests.push(PipelineEntry::Command { database: call.database, arguments });
                if !keys.ends_with(&call.keys) {
                    keys.extend_from_slice(&call.keys);
                }
            }
        }
    }
    Box::new(CallPlan {
        is_read_only: false,
        ..first.with_part(CallPart::Pipeline(requests), keys)
    })
}

impl State {
    fn of_write(result: Result<Answer, RouteError>) -> State {
        let all = match result {
            Ok(Answer::Written(WriteOutcome::Atomic { outcomes: Some(outcomes), .. })) => {
                let own = |it: StepOutcome| Some(MemberResult::Answered(Ok(it.into_answer())));
                return State::Ended(outcomes.into_iter().map(own).collect(), IN_DOUBT);
            }
            Ok(Answer::Written(WriteOutcome::Failed(
                CommandFailure::TooLarge | CommandFailure::RowDamaged,
            ))) => REFUSED,
            Ok(_) => IN_DOUBT,
            Err(error) if error.may_spare_parts() => REFUSED,
            Err(error) => MemberResult::Answered(Err(error)),
        };
        State::Ended(Vec::new(), all)
    }

    fn of_call(result: Result<CompoundAnswer, CommandError>) -> State {
        let unexpected = CommandError::unexpected_answer();
        let all = match result {
            // One request has hit a limit, and nothing was written.
            Ok(CompoundAnswer::Encoded(reply)) if reply.starts_with(b"-") => REFUSED,
            Ok(CompoundAnswer::Encoded(reply)) => match decode_results(reply) {
                Some(replies) => {
                    let executed = replies.into_iter().map(|it| Some(MemberResult::Done(it)));
                    return State::Ended(
                        executed.collect(),
                        MemberResult::Again { is_alone: false },
                    );
                }
                None => MemberResult::Failed(unexpected),
            },
            Ok(_) => MemberResult::Failed(unexpected),
            // A restore may have closed only some of the keys.
            Err(error) if error == CommandError::of_route(&RouteError::Restoring, true) => REFUSED,
            Err(error) => match error.kind {
                ErrorKind::InDoubt | ErrorKind::TryAgain | ErrorKind::Busy => {
                    MemberResult::Failed(error)
                }
                _ if error == unexpected || error == CommandError::interrupted() => {
                    MemberResult::Failed(error)
                }
                // A request that is smaller, frees space, or needs no damaged page may succeed.
                ErrorKind::Request
                | ErrorKind::Limit
                | ErrorKind::DiskFull
                | ErrorKind::Internal => REFUSED,
            },
        };
        State::Ended(Vec::new(), all)
    }
}
