//! One request in a connection's pipeline, and the states through which it passes until its reply can be written.

use super::batch_result::{BatchResult, MemberResult};
use super::keys::KeyAccess;
use super::member::BatchMember;
use crate::call::decode_answer;
use crate::clients::slowlog::CommandSummary;
use crate::codec::Protocol;
use crate::commands::answer::{CompoundAnswer, CompoundFuture};
use crate::commands::call::CallPlan;
use crate::commands::plan::{Compound, Plan};
use crate::commands::reply::{ReplyWriter, atomic_outcome};
use crate::commands::table;
use crate::error::{CommandError, ErrorKind};
use bytes::Bytes;
use flotilla_router::{ParcelItem, RouteError};
use flotilla_shard::{Answer, Entry, Operation, WriteOutcome};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

/// A request whose reply is not written yet.
pub struct RequestInFlight<P> {
    pub work: Work<P>,
    pub access: KeyAccess,
    /// Set for a read that can be repeated.
    pub read_retry: Option<ReadRetry>,
    pub format: ReplyFormat,
    pub request_bytes: usize,
    /// The value of [`Work::is_read`] when the request entered the pipeline.
    pub is_read: bool,
    /// The request's summary and start time, for the slow log; `None` if it is not timed.
    pub timed: Option<(CommandSummary, Instant)>,
}

/// How a reply is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyFormat {
    /// The version of the protocol.
    pub protocol: Protocol,
    /// No reply is sent.
    pub muted: bool,
}

/// The state of one request.
pub enum Work<P> {
    /// The reply is complete.
    Replied(Bytes),
    /// An operation that is started with the rest of its batch.
    Queued(ReplyWriter),
    /// An operation that waits for earlier ones on its keys.
    Waiting {
        /// The form of the reply.
        writer: ReplyWriter,
        /// The operation.
        operation: Operation,
        /// True if the request must not be batched with others.
        is_alone: bool,
    },
    /// A call that waits for earlier requests.
    WaitingCommand {
        /// The command's plan.
        command: Box<CallPlan>,
        /// True if the request must not be batched with others.
        is_alone: bool,
    },
    /// A deletion of several keys, a transaction or a message that waits for earlier requests.
    WaitingCompound {
        /// The request's plan.
        compound: Box<Compound>,
        /// True if the request must not be batched with others.
        is_alone: bool,
    },
    /// One of several requests, in flight as one call or atomic write.
    InBatch {
        /// The request's earlier waiting state, kept in case it must be sent again.
        waiting: Box<Work<P>>,
        /// The shared result of the batch.
        result: BatchResult,
        /// The request's position in the batch.
        at: usize,
    },
    /// An operation on one key, in one of the router's parcels.
    InParcel(ReplyWriter, ParcelItem),
    /// An operation on one key, in flight. The future is boxed because it is several times as large as the other states.
    Single(ReplyWriter, Box<P>),
    /// The result of `Single`.
    Answered(ReplyWriter, Result<Answer, RouteError>),
    /// A read that has given up its result to free memory, and is repeated when its turn comes.
    Postponed,
    /// A compound request or a call, in flight.
    Compound(CompoundFuture),
    /// The result of `Compound`.
    CompoundAnswered(Result<CompoundAnswer, CommandError>),
}

impl<P> Work<P> {
    /// True if the request has its result.
    pub fn is_answered(&self) -> bool {
        matches!(self, Work::Replied(_) | Work::Answered(..) | Work::CompoundAnswered(_))
    }

    /// The rows that a read has found, in the order of its keys.
    pub fn rows(&self) -> &[Option<Entry>] {
        match self {
            Work::Answered(_, Ok(Answer::Value(row))) => std::slice::from_ref(row),
            Work::CompoundAnswered(Ok(CompoundAnswer::Values(rows))) => rows,
            _ => &[],
        }
    }

    /// The numbers of keys that a read has found and has missed.
    pub fn looked_up(&self) -> (u64, u64) {
        match self {
            Work::Answered(_, Ok(Answer::Value(entry))) => {
                (entry.is_some().into(), entry.is_none().into())
            }
            Work::CompoundAnswered(Ok(answer)) => answer.looked_up(),
            _ => (0, 0),
        }
    }

    /// True for a read whose reply may have any size, also after its result has arrived.
    pub fn is_read(&self) -> bool {
        match self {
            Work::Queued(writer)
            | Work::Waiting { writer, .. }
            | Work::InParcel(writer, _)
            | Work::Single(writer, _)
            | Work::Answered(writer, _) => writer.is_unbounded(),
            Work::Compound(_) | Work::CompoundAnswered(_) | Work::Postponed => true,
            Work::WaitingCommand { command, .. } => !only_adds(command),
            Work::WaitingCompound { compound, .. } => {
                matches!(**compound, Compound::Transaction(_))
            }
            Work::InBatch { waiting, .. } => waiting.is_read(),
            Work::Replied(_) => false,
        }
    }

    /// If the request is waiting: the request as a batch member, and whether it must be sent alone.
    pub fn waiting(&self) -> Option<(BatchMember<'_>, bool)> {
        match self {
            Work::Waiting { operation, is_alone, .. } => {
                Some((BatchMember::Operation(operation), *is_alone))
            }
            Work::WaitingCommand { command, is_alone } => {
                Some((BatchMember::Call(command), *is_alone))
            }
            Work::WaitingCompound { compound, is_alone } => {
                Some((BatchMember::Compound(compound), *is_alone))
            }
            _ => None,
        }
    }

    /// Takes the work out.
    pub fn take(&mut self) -> Work<P> {
        std::mem::replace(self, Work::Replied(Bytes::new()))
    }

    /// The next state of a waiting request that was sent in a batch, given its part of the
    /// result.
    fn after(self, share: MemberResult) -> Work<P> {
        match (self, share) {
            (Work::Waiting { writer, operation, .. }, MemberResult::Again { is_alone }) => {
                Work::Waiting { writer, operation, is_alone }
            }
            (Work::WaitingCommand { command, .. }, MemberResult::Again { is_alone }) => {
                Work::WaitingCommand { command, is_alone }
            }
            (Work::WaitingCompound { compound, .. }, MemberResult::Again { is_alone }) => {
                Work::WaitingCompound { compound, is_alone }
            }
            (Work::WaitingCompound { compound, .. }, MemberResult::Done(result)) => {
                Work::CompoundAnswered(compound_answer(*compound, result))
            }
            (Work::Waiting { writer, .. }, MemberResult::Done(result)) => {
                match decode_answer(result) {
                    Some(answer) => Work::Answered(writer, Ok(answer)),
                    None => Work::CompoundAnswered(Err(CommandError::unexpected_answer())),
                }
            }
            (Work::Waiting { writer, .. }, MemberResult::Answered(result)) => {
                Work::Answered(writer, result)
            }
            (_, MemberResult::Done(reply)) => {
                Work::CompoundAnswered(Ok(CompoundAnswer::Encoded(reply)))
            }
            (work, MemberResult::Failed(error)) => {
                let is_write = work.waiting().is_none_or(|(member, _)| member.is_write());
                let is_harmless = error.kind == ErrorKind::InDoubt && !is_write;
                let timeout = || {
                    CommandError::of_route(&RouteError::Timeout { maybe_committed: false }, false)
                };
                Work::CompoundAnswered(Err(if is_harmless { timeout() } else { error }))
            }
            (_, MemberResult::Again { .. } | MemberResult::Answered(_)) => {
                unreachable!("only requests that wait join a batch")
            }
        }
    }
}

/// The answer to a `compound` that has travelled in a call, which has limited the size of its `result`.
fn compound_answer(compound: Compound, result: Bytes) -> Result<CompoundAnswer, CommandError> {
    let answer = decode_answer(result).ok_or_else(CommandError::unexpected_answer)?;
    match (compound, atomic_outcome(Ok(answer), true)?) {
        (Compound::Delete(_), WriteOutcome::Deleted { count, .. }) => {
            Ok(CompoundAnswer::Number(count))
        }
        (Compound::Transaction(plan), WriteOutcome::Atomic { outcomes: Some(outcomes), .. }) => {
            Ok(CompoundAnswer::Transaction(Some(plan.steps.answers(outcomes, usize::MAX)?)))
        }
        _ => Err(CommandError::unexpected_answer()),
    }
}

/// True for commands like `RPUSH` and `ZADD`, whose replies are short.
fn only_adds(command: &CallPlan) -> bool {
    let command = command.sole_command().and_then(|arguments| table::find(arguments.get(0)));
    command.is_some_and(|it| it.flags.contains(&"denyoom") && it.flags.contains(&"fast"))
}

/// What is needed to repeat a read.
#[derive(Debug)]
pub struct ReadRetry {
    pub keys: ReadKeys,
    /// The read began while earlier ones of its keys were in flight, so its result may be older than their replies.
    pub is_concurrent: bool,
}

/// The keys of a read that can be repeated.
#[derive(Debug)]
pub enum ReadKeys {
    /// One key, and the form of the reply.
    One(Bytes, ReplyWriter),
    Many(Vec<Bytes>),
}

impl ReadKeys {
    pub fn of(plan: &Plan) -> Option<ReadKeys> {
        match plan {
            Plan::Single { operation, reply } => ReadKeys::of_operation(operation, *reply),
            Plan::Compound(Compound::GetMany(keys)) => Some(ReadKeys::Many(keys.clone())),
            _ => None,
        }
    }

    pub fn of_operation(operation: &Operation, writer: ReplyWriter) -> Option<ReadKeys> {
        match operation {
            Operation::Get { key } => Some(ReadKeys::One(key.clone(), writer)),
            _ => None,
        }
    }
}

impl<P> RequestInFlight<P> {
    /// True for a read that is repeated in its turn, at least if its result is older than earlier replies.
    pub fn may_be_repeated(&self) -> bool {
        matches!(self.work, Work::Postponed)
            || self.read_retry.as_ref().is_some_and(|retry| retry.is_concurrent)
    }
}

impl<P: Future<Output = Result<Answer, RouteError>> + Unpin> RequestInFlight<P> {
    pub fn is_waiting(&self) -> bool {
        self.work.waiting().is_some()
    }

    /// A request that waits, as a member of a batch.
    pub fn member(&self) -> BatchMember<'_> {
        self.work.waiting().expect("it waits").0
    }

    /// True if the reply can be written.
    pub fn poll(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.work {
            Work::Replied(_) | Work::Answered(..) | Work::CompoundAnswered(_) => true,
            Work::Queued(_) => unreachable!("queued requests are started before any is polled"),
            Work::Waiting { .. }
            | Work::WaitingCommand { .. }
            | Work::WaitingCompound { .. }
            | Work::Postponed => false,
            Work::InBatch { waiting, result, at } => {
                if let Poll::Ready(share) = result.poll(*at, context) {
                    self.work = waiting.take().after(share);
                }
                self.work.is_answered()
            }
            Work::InParcel(writer, item) => match Pin::new(item).poll(context) {
                Poll::Ready(result) => {
                    self.work = Work::Answered(*writer, result);
                    true
                }
                Poll::Pending => false,
            },
            Work::Single(writer, pending) => match Pin::new(pending).poll(context) {
                Poll::Ready(result) => {
                    self.work = Work::Answered(*writer, result);
                    true
                }
                Poll::Pending => false,
            },
            Work::Compound(future) => match future.as_mut().poll(context) {
                Poll::Ready(result) => {
                    self.work = Work::CompoundAnswered(result);
                    true
                }
                Poll::Pending => false,
            },
        }
    }
}
