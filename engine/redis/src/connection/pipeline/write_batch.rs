//! Requests on one key, or counters of one shard, that are sent as one write.
//!
//! While a request on a key is in flight, later ones on it must wait. When it has ended, all of them are sent as
//! one atomic write, which the shard executes in their order: a pipeline of increments of one key costs two
//! commits, not one for each. The write has no guards, and a step that fails does not affect the others, so each
//! request gets the reply that it would have got alone.
//!
//! What is absent: which requests form a batch (`batches`).

use flotilla_router::RouteError;
use flotilla_shard::{Answer, CommandFailure, Operation, Step, StepOutcome, Write, WriteOutcome};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The atomic write that executes these operations in order.
pub fn merged(operations: impl Iterator<Item = Operation>) -> Operation {
    let steps = operations.map(|operation| match operation {
        Operation::Get { key } => Step::Get { key },
        Operation::Write(write) => Step::Write(write),
        _ => unreachable!("only reads of a key and writes are merged"),
    });
    Operation::Write(Write::Atomic { guards: Vec::new(), steps: steps.collect() })
}

/// The common result of merged requests; clones share it.
pub struct WriteBatchResult<P> {
    state: Arc<Mutex<State<P>>>,
}

enum State<P> {
    Pending(P),
    /// The results by position in the batch; each is taken once.
    Done(Vec<Option<Answer>>),
    /// All requests of the batch fail with this error.
    Failed(RouteError),
    /// The batch was refused as a whole and had no effect: each request has to be sent alone.
    RetryAlone,
}

impl<P> Clone for WriteBatchResult<P> {
    fn clone(&self) -> Self {
        WriteBatchResult { state: self.state.clone() }
    }
}

impl<P: Future<Output = Result<Answer, RouteError>> + Unpin> WriteBatchResult<P> {
    /// The result of a started write.
    pub fn new(pending: P) -> WriteBatchResult<P> {
        WriteBatchResult { state: Arc::new(Mutex::new(State::Pending(pending))) }
    }

    /// The result of the request at this position; `None` if it has to be sent alone.
    pub fn poll(
        &self,
        at: usize,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Answer, RouteError>>> {
        let mut state = self.state.lock();
        if let State::Pending(pending) = &mut *state {
            match Pin::new(pending).poll(context) {
                Poll::Ready(result) => *state = State::of(result),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(match &mut *state {
            State::Pending(_) => unreachable!("it has just been replaced"),
            State::Done(answers) => {
                let answer = answers.get_mut(at).and_then(Option::take);
                Some(answer.ok_or(RouteError::Timeout { maybe_committed: true }))
            }
            State::Failed(error) => Some(Err(error.clone())),
            State::RetryAlone => None,
        })
    }
}

impl<P> State<P> {
    fn of(result: Result<Answer, RouteError>) -> State<P> {
        match result {
            Ok(Answer::Written(WriteOutcome::Atomic { outcomes: Some(outcomes), .. })) => {
                let answer = |outcome| match outcome {
                    StepOutcome::Written(outcome) => Some(Answer::Written(outcome)),
                    StepOutcome::Value(entry) => Some(Answer::Value(entry)),
                };
                State::Done(outcomes.into_iter().map(answer).collect())
            }
            result if may_succeed_alone(&result) => State::RetryAlone,
            // A request that frees space may be accepted.
            Err(RouteError::DiskFull) => State::RetryAlone,
            Ok(_) => State::Failed(RouteError::Timeout { maybe_committed: true }),
            Err(error) => State::Failed(error),
        }
    }
}

/// True if a write for several requests has done nothing, and the cause may be one of them, or that they travel together.
pub fn may_succeed_alone(result: &Result<Answer, RouteError>) -> bool {
    matches!(
        result,
        Ok(Answer::Written(WriteOutcome::Failed(
            CommandFailure::TooLarge | CommandFailure::RowDamaged
        ))) | Err(RouteError::CrossShard
            | RouteError::TooLarge { .. }
            | RouteError::Restoring
            | RouteError::Corrupt(_)
            | RouteError::Storage(_)
            | RouteError::Unfit(_))
    )
}
