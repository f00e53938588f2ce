//! A batch of requests that is sent as one call, because a collection command is among them.
//!
//! The leader executes as many of the requests as fit into a short call (`call::pipeline`), and the
//! rest wait for the next call. If the call is refused as a whole, each request is sent alone and
//! gets its own reply.

use crate::backend::Backend;
use crate::call::{CallPart, PipelineEntry, decode_results};
use crate::commands::answer::{CompoundAnswer, CompoundFuture};
use crate::commands::call::{CallPlan, run_call};
use crate::context::ServerContext;
use crate::error::{CommandError, ErrorKind};
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::Operation;
use flotilla_shard::admission::ReplyTurn;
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

/// The outcome of one request of a batch that was sent as a call.
pub enum MemberResult {
    /// The request was executed: the reply of a command, or the encoded result of an operation.
    Done(Bytes),
    /// The request was not executed and must be sent again, outside any batch if `is_alone`.
    Again { is_alone: bool },
    /// The call has failed in a way that concerns each of its requests.
    Failed(CommandError),
}

/// The result of a call that carries a batch of requests; clones share it.
#[derive(Clone)]
pub struct CallBatchResult(Arc<Mutex<State>>);

enum State {
    Pending(CompoundFuture),
    /// The results of the executed prefix of the batch; each is taken once.
    Done(Vec<Bytes>),
    Refused,
    Failed(CommandError),
}

impl CallBatchResult {
    /// Starts the call. `turn` is that of the first member.
    ///
    /// # Panics
    ///
    /// If none of the `members` is a command.
    pub fn start<'a, B: Backend>(
        server: &Arc<ServerContext<B>>,
        members: impl ExactSizeIterator<Item = BatchMember<'a>>,
        turn: ReplyTurn,
        deadline: Instant,
    ) -> CallBatchResult {
        let (mut requests, mut keys, mut first) =
            (Vec::with_capacity(members.len()), Vec::new(), None);
        for member in members {
            match member {
                BatchMember::Operation(operation) => {
                    requests.push(PipelineEntry::Operation(operation.clone()))
                }
                BatchMember::Command(call) => {
                    let arguments = call.sole_command().cloned().unwrap_or_default();
                    requests.push(PipelineEntry::Command { database: call.database, arguments });
                    first.get_or_insert(call);
                    if !keys.ends_with(&call.keys) {
                        keys.extend_from_slice(&call.keys);
                    }
                }
            }
        }
        let first = first.expect("operations alone form a write batch");
        let call =
            CallPlan { is_read_only: false, ..first.with_part(CallPart::Pipeline(requests), keys) };
        let started = run_call(server, Box::new(call), turn, deadline);
        CallBatchResult(Arc::new(Mutex::new(State::Pending(started))))
    }

    /// Polls for the result of the request at position `at` of the batch.
    pub fn poll(&self, at: usize, context: &mut Context<'_>) -> Poll<MemberResult> {
        let mut state = self.0.lock();
        if let State::Pending(pending) = &mut *state {
            *state = State::of(ready!(pending.as_mut().poll(context)));
        }
        Poll::Ready(match &mut *state {
            State::Pending(_) => unreachable!("it has just been replaced"),
            State::Done(results) => match results.get_mut(at) {
                Some(result) => MemberResult::Done(std::mem::take(result)),
                None => MemberResult::Again { is_alone: false },
            },
            State::Refused => MemberResult::Again { is_alone: true },
            State::Failed(error) => MemberResult::Failed(error.clone()),
        })
    }
}

impl State {
    fn of(result: Result<CompoundAnswer, CommandError>) -> State {
        let unexpected = CommandError::unexpected_answer();
        match result {
            // One request has hit a limit, and nothing was written.
            Ok(CompoundAnswer::Encoded(reply)) if reply.starts_with(b"-") => State::Refused,
            Ok(CompoundAnswer::Encoded(reply)) => {
                decode_results(reply).map_or(State::Failed(unexpected), State::Done)
            }
            Ok(_) => State::Failed(unexpected),
            // A restore may have closed only some of the keys.
            Err(error) if error == CommandError::of_route(&RouteError::Restoring, true) => {
                State::Refused
            }
            Err(error) => match error.kind {
                ErrorKind::InDoubt | ErrorKind::TryAgain | ErrorKind::Busy => State::Failed(error),
                _ if error == unexpected || error == CommandError::interrupted() => {
                    State::Failed(error)
                }
                // Retry each request alone: one that is smaller, frees space, or needs no damaged
                // page may succeed.
                ErrorKind::Request
                | ErrorKind::Limit
                | ErrorKind::DiskFull
                | ErrorKind::Internal => State::Refused,
            },
        }
    }
}
