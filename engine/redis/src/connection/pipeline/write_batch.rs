//! Requests on one key that are sent as one write.
//!
//! While a request on a key is in flight, later ones on it must wait. When it has ended, all of them are sent as
//! one atomic write, which the shard executes in their order: a pipeline of increments of one key costs two
//! commits, not one for each. The write has no guards, and a step that fails does not affect the others, so each
//! request gets the reply that it would have got alone.
//!
//! What is absent: which requests wait (see [`Pipeline`](super::Pipeline)).

use super::call_batch::BatchMember;
use crate::codec::Protocol;
use crate::commands::call::CallPlan;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::{Answer, CommandFailure, Operation, Step, StepOutcome, Write, WriteOutcome};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Maximum number of requests in one write batch.
const REQUESTS_MAX: usize = 1024;

/// Maximum bytes of keys and values in one write batch, unless a single request has more.
const BYTES_MAX: u64 = 1 << 20;

/// Maximum requests and bytes of a batch that contains a collection command. They are lower, since
/// what does not fit into a short call is sent again.
const CALL_BATCH_MAX: (usize, u64) = (256, 128 << 10);

/// The operations of requests on one key, in their order.
#[derive(Debug, Default)]
pub struct KeyBatch {
    steps: Vec<Step>,
    bytes: u64,
    has_write: bool,
    /// The number of collection commands in the batch. If there are any, the whole batch is sent as
    /// a call.
    commands: usize,
    /// The protocol version and the ACL rules that all collection commands of the batch share.
    caller: Option<(Protocol, Option<Bytes>)>,
}

impl KeyBatch {
    /// A batch with a single member, which may have several keys.
    pub fn of(member: BatchMember<'_>) -> KeyBatch {
        let mut merged = KeyBatch::default();
        merged.push(member);
        merged
    }

    /// True if `member` may join this batch.
    pub fn admits(&self, member: BatchMember<'_>) -> bool {
        let (requests_max, bytes_max) = match member {
            BatchMember::Command(command)
                if self.commands > 0 && self.caller != Some(caller_of(command)) =>
            {
                return false;
            }
            BatchMember::Operation(_) if self.commands == 0 => (REQUESTS_MAX, BYTES_MAX),
            _ => CALL_BATCH_MAX,
        };
        self.len() == 0 || (self.len() < requests_max && self.bytes + bytes_of(member) <= bytes_max)
    }

    /// Adds an operation on the key.
    pub fn push(&mut self, member: BatchMember<'_>) {
        self.bytes += bytes_of(member);
        let operation = match member {
            BatchMember::Operation(operation) => operation,
            BatchMember::Command(command) => {
                self.commands += 1;
                self.caller = Some(caller_of(command));
                return;
            }
        };
        self.has_write |= operation.is_write();
        self.steps.push(match operation {
            Operation::Get { key } => Step::Get { key: Bytes::clone(key) },
            Operation::Write(write) => Step::Write(write.clone()),
            _ => unreachable!("only reads of a key and writes are merged"),
        });
    }

    /// The number of requests in the batch.
    pub fn len(&self) -> usize {
        self.steps.len() + self.commands
    }

    /// True if the batch contains a collection command and must be sent as a call: see
    /// [`call_batch`](super::call_batch).
    pub fn has_commands(&self) -> bool {
        self.commands > 0
    }

    /// True if merging pays off: there are several steps and one writes. Reads alone run
    /// concurrently anyway.
    pub fn is_worth_it(&self) -> bool {
        self.steps.len() > 1 && self.has_write
    }

    /// The atomic write that executes all steps of the batch.
    pub fn into_operation(self) -> Operation {
        Operation::Write(Write::Atomic { guards: Vec::new(), steps: self.steps })
    }
}

fn bytes_of(member: BatchMember<'_>) -> u64 {
    match member {
        BatchMember::Operation(operation) => operation.payload_bytes(),
        BatchMember::Command(command) => {
            command.sole_command().into_iter().flatten().map(|argument| argument.len() as u64).sum()
        }
    }
}

fn caller_of(call: &CallPlan) -> (Protocol, Option<Bytes>) {
    (call.request.protocol, call.request.rights.clone())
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
            // The requests together store or return too much, or one needs a damaged row. Nothing
            // was done.
            Ok(Answer::Written(WriteOutcome::Failed(
                CommandFailure::TooLarge | CommandFailure::RowDamaged,
            ))) => State::RetryAlone,
            Ok(_) => State::Failed(RouteError::Timeout { maybe_committed: true }),
            // Retry each request alone: one that is smaller or frees space may be accepted.
            Err(RouteError::TooLarge { .. } | RouteError::DiskFull | RouteError::Restoring) => {
                State::RetryAlone
            }
            Err(error) => State::Failed(error),
        }
    }
}
