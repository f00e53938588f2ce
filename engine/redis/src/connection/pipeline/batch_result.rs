//! A batch of requests in flight, and each one's share of its result.
//!
//! Operations on one key travel as one atomic write, which the shard executes in their order. A step that fails does
//! not affect the others. Any other batch travels as one call. The leader then executes as many of the requests as fit into
//! a short call (`call::pipeline`), and the rest wait for the next.
//!
//! Invariant: requests are sent again only if their batch certainly had no effect on them.
//!
//! What is absent: which requests form a batch (`batches`).

use super::batches::CALL_BATCH_MAX;
use super::member::BatchMember;
use crate::backend::Backend;
use crate::call::{decode_results, omit_repeated_sources};
use crate::commands::answer::CompoundAnswer;
use crate::commands::call::{CallPlan, run_call};
use crate::context::ServerContext;
use crate::error::{CommandError, ErrorKind};
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::{
    Answer, CommandFailure, Guard, Operation, Step, StepOutcome, Write, WriteOutcome,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// The most requests of a connection's next call: twice as many as its last one has executed, if that ended early.
/// So the requests that are sent in vain stay proportional to the others.
#[derive(Clone)]
pub struct CallLimit(Arc<AtomicUsize>);

impl CallLimit {
    pub fn new() -> CallLimit {
        CallLimit(Arc::new(AtomicUsize::new(CALL_BATCH_MAX.0)))
    }

    pub fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    fn note(&self, sent: usize, executed: usize) {
        let base = if executed < sent { executed } else { self.get() };
        self.0.store((2 * base).min(CALL_BATCH_MAX.0), Relaxed);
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
    /// Starts a batch as a call. `turn` is that of the first member.
    pub fn start_call<B: Backend>(
        server: &Arc<ServerContext<B>>,
        members: &[BatchMember<'_>],
        limit: CallLimit,
        turn: ReplyTurn,
        deadline: Instant,
    ) -> BatchResult {
        let sent = members.len();
        let ended = run_call(server, call_of(members), turn, deadline).map(State::of_call);
        let note = move |state: &State| match state {
            State::Ended(executed, _) if !executed.is_empty() => limit.note(sent, executed.len()),
            _ => {}
        };
        BatchResult(Arc::new(Mutex::new(State::Pending(ended.inspect(note).boxed()))))
    }

    /// Starts operations on one key as an atomic write. A watcher would see only its last value, so if the leader
    /// `checks_watches`, it refuses the batch for a watched key.
    pub fn start_write<B: Backend>(
        backend: &B,
        members: &[BatchMember<'_>],
        checks_watches: bool,
        deadline: Instant,
    ) -> BatchResult {
        let mut guards = Vec::new();
        if checks_watches && members.iter().filter(|it| it.is_write()).count() > 1 {
            members[0].for_each_key(|key| {
                guards.push(Guard { key: key.clone(), version: Guard::UNWATCHED })
            });
        }
        let steps = members.iter().map(|member| match member {
            BatchMember::Operation(Operation::Get { key }) => Step::Get { key: key.clone() },
            BatchMember::Operation(Operation::Write(write)) => Step::Write(write.clone()),
            _ => unreachable!("only reads of a key and writes are merged"),
        });
        let ended = backend
            .start(Operation::Write(Write::Atomic { guards, steps: steps.collect() }), deadline);
        BatchResult(Arc::new(Mutex::new(State::Pending(ended.map(State::of_write).boxed()))))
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

fn call_of(members: &[BatchMember<'_>]) -> Box<CallPlan> {
    let mut entries = Vec::from_iter(members.iter().map(|member| member.entry()));
    omit_repeated_sources(&mut entries);
    let mut keys = Vec::new();
    for member in members {
        member.for_each_key(|key| {
            if keys.last() != Some(key) {
                keys.push(key.clone());
            }
        });
    }
    let mut batch = CallPlan::of_pipeline(entries, keys);
    for member in members {
        let BatchMember::Call(call) = member else { continue };
        batch.uses_only_declared_keys &= call.uses_only_declared_keys;
        if call.sole_command().is_some() {
            batch.request.protocol = call.request.protocol;
            batch.request.rights.clone_from(&call.request.rights);
        }
    }
    Box::new(batch)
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
            Ok(Answer::Written(WriteOutcome::Atomic { outcomes: None, .. })) => REFUSED,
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
