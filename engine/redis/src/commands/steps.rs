//! Commands as steps of one atomic write: adding their plans, and their replies from its outcome.
//!
//! What is absent: sending the write.

use super::answer::{CompoundAnswer, StepAnswer};
use super::lcs::{self, LcsOptions};
use super::plan::{Compound, NotificationsRequest, Plan};
use super::reply::{ReplyWriter, number};
use crate::codec::Replies;
use crate::error::CommandError;
use crate::limit::Limit;
use crate::pubsub::Message;
use bytes::Bytes;
use flotilla_shard::{Answer, Entry, Kind, Operation, Step, StepOutcome, Write, WriteOutcome};
use std::collections::VecDeque;

/// Commands as steps of one write, and how their results become replies.
#[derive(Debug, Default)]
pub struct Steps {
    pub steps: Vec<Step>,
    pub replies: Vec<StepReply>,
    /// Pub/Sub messages to publish once the steps have taken effect, each with the index of its
    /// reply.
    pub messages: Vec<(usize, Message)>,
    /// The keys of the steps.
    pub keys: Vec<Bytes>,
}

/// How the reply of one command is created.
#[derive(Debug)]
pub enum StepReply {
    /// A reply that is already encoded.
    Encoded(Bytes),
    /// An error.
    Failed(CommandError),
    /// A text reply that is already known.
    Text(String),
    /// The reply is made from the result of one step.
    Single(ReplyWriter),
    /// The values of this many reads.
    Values(usize),
    /// The number of existing keys among this many reads.
    Count(usize),
    /// The longest common subsequence of two reads.
    Lcs(LcsOptions),
}

impl Steps {
    /// The steps of a single command.
    pub fn of(planned: Plan) -> Steps {
        let mut steps = Steps::default();
        steps.add(planned);
        steps
    }

    /// Adds the plan of a command that has no reply yet.
    pub fn add(&mut self, planned: Plan) {
        let reply = match planned {
            Plan::Single { operation, reply } => {
                self.operation(operation);
                StepReply::Single(reply)
            }
            Plan::Compound(compound) => self.compound(compound),
            Plan::Replied | Plan::Call(_) | Plan::Once { .. } | Plan::Subscription(_) => {
                unreachable!("the command is handled, or refused, before")
            }
        };
        self.replies.push(reply);
    }

    fn operation(&mut self, operation: Operation) {
        match operation {
            Operation::Get { key } => self.get(key),
            Operation::Write(write) => self.write(write),
            Operation::GetMany { .. }
            | Operation::GetWithin { .. }
            | Operation::GetMarked { .. }
            | Operation::LockedPage { .. }
            | Operation::Watch { .. }
            | Operation::Page { .. }
            | Operation::Count { .. }
            | Operation::Cut { .. }
            | Operation::HasKeys { .. }
            | Operation::Changes { .. }
            | Operation::Wait(_)
            | Operation::Handover(_)
            | Operation::Restoring { .. } => {
                unreachable!("no command plans it as a single operation")
            }
        }
    }

    fn compound(&mut self, compound: Compound) -> StepReply {
        match compound {
            Compound::GetMany(keys) => StepReply::Values(self.get_all(keys)),
            Compound::CountExisting(keys) => StepReply::Count(self.get_all(keys)),
            Compound::Delete(keys) => {
                self.write(Write::Delete { keys });
                StepReply::Single(ReplyWriter::Write(number))
            }
            Compound::Lcs { keys, options } => {
                self.get_all(keys);
                StepReply::Lcs(options)
            }
            Compound::Info(info) => StepReply::Text(info.text + &info.lines_now),
            Compound::Cluster(_) => StepReply::Failed(CommandError::fixed(
                "ERR the other nodes cannot be asked within a transaction",
            )),
            Compound::Users(_) => StepReply::Failed(CommandError::fixed(
                "ERR users cannot be changed within a transaction",
            )),
            Compound::Notifications(NotificationsRequest::Set { is_same: false, .. }) => {
                let text = "ERR notify-keyspace-events cannot be changed within a transaction";
                StepReply::Failed(CommandError::fixed(text))
            }
            Compound::Notifications(_) => StepReply::Encoded(Bytes::from_static(b"+OK\r\n")),
            Compound::Publish(message) => {
                self.messages.push((self.replies.len(), message));
                StepReply::Encoded(Bytes::new())
            }
            Compound::Wait(replicas) => StepReply::Encoded(Bytes::from(format!(":{replicas}\r\n"))),
            Compound::Scan(_)
            | Compound::Range(_)
            | Compound::Keys { .. }
            | Compound::RandomKey(..)
            | Compound::Count(..)
            | Compound::CountPartial(_)
            | Compound::Clear(_)
            | Compound::Watch(_)
            | Compound::Transaction(_)
            | Compound::Pubsub(..)
            | Compound::KnownScripts(_) => {
                unreachable!("the command is refused when it is queued")
            }
        }
    }

    fn get_all(&mut self, keys: Vec<Bytes>) -> usize {
        let count = keys.len();
        keys.into_iter().for_each(|key| self.get(key));
        count
    }

    fn get(&mut self, key: Bytes) {
        self.keys.push(key.clone());
        self.steps.push(Step::Get { key });
    }

    fn write(&mut self, write: Write) {
        write.for_each_key(|key| self.keys.push(key.clone()));
        self.steps.push(Step::Write(write));
    }

    /// True if creating the replies takes long.
    pub fn is_slow(&self) -> bool {
        self.replies.iter().any(|reply| matches!(reply, StepReply::Lcs(_)))
    }

    /// Converts the `outcomes` of the steps into the results of the commands. Values beyond a total
    /// of `reply_bytes_max` bytes are replaced by errors.
    ///
    /// # Errors
    ///
    /// If the outcomes do not match the steps.
    pub fn answers(
        self,
        outcomes: Vec<StepOutcome>,
        reply_bytes_max: usize,
    ) -> Result<Vec<StepAnswer>, CommandError> {
        const LEFT_OUT: CommandError = CommandError::fixed(
            "ERR done, but the values are left out: the replies of the transaction are too large \
             together",
        );
        self.answers_within(outcomes, reply_bytes_max, || LEFT_OUT)
    }

    fn answers_within(
        self,
        outcomes: Vec<StepOutcome>,
        reply_bytes_left: usize,
        excess: impl Fn() -> CommandError,
    ) -> Result<Vec<StepAnswer>, CommandError> {
        let mut outcomes = Outcomes { left: outcomes.into(), reply_bytes_left, excess: &excess };
        let answers: Option<Vec<StepAnswer>> =
            self.replies.into_iter().map(|reply| outcomes.answer(reply)).collect();
        answers.filter(|_| outcomes.left.is_empty()).ok_or_else(CommandError::unexpected_answer)
    }

    /// Writes the reply of the single command that was added, which has not taken effect yet.
    ///
    /// # Errors
    ///
    /// The error that takes the place of the reply.
    pub fn reply(
        self,
        outcomes: Vec<StepOutcome>,
        bytes_max: usize,
        replies: &mut Replies<'_>,
    ) -> Result<(), CommandError> {
        let answers =
            self.answers_within(outcomes, bytes_max, || Limit::Reply { bytes_max }.into());
        answers?.into_iter().try_for_each(|answer| answer.write(replies))
    }
}

/// The remaining outcomes of the steps.
struct Outcomes<'a> {
    left: VecDeque<StepOutcome>,
    reply_bytes_left: usize,
    /// The error for values that do not fit.
    excess: &'a dyn Fn() -> CommandError,
}

impl Outcomes<'_> {
    /// The result of one command; `None` if outcomes are missing or have the wrong type.
    fn answer(&mut self, reply: StepReply) -> Option<StepAnswer> {
        Some(match reply {
            StepReply::Encoded(bytes) => StepAnswer::Encoded(bytes),
            StepReply::Failed(error) => StepAnswer::Failed(error),
            StepReply::Text(text) => StepAnswer::Compound(CompoundAnswer::Text(text)),
            StepReply::Single(writer) => {
                let answer = match self.left.pop_front()? {
                    StepOutcome::Written(outcome) => Answer::Written(outcome),
                    StepOutcome::Value(entry) => Answer::Value(entry),
                };
                self.limited(value_bytes(&answer), StepAnswer::Single(writer, answer))
            }
            StepReply::Values(count) => {
                let values = self.values(count)?;
                let bytes = values.iter().flatten().map(|entry| entry.value.len()).sum();
                self.limited(bytes, StepAnswer::Compound(CompoundAnswer::Values(values)))
            }
            StepReply::Count(count) => {
                let found = self.values(count)?.iter().flatten().count() as u64;
                StepAnswer::Compound(CompoundAnswer::Number(found))
            }
            StepReply::Lcs(options) => {
                let values = self.values(2)?;
                if values.iter().flatten().any(|entry| entry.kind != Kind::String) {
                    return Some(StepAnswer::Failed(lcs::NO_STRINGS));
                }
                let bytes =
                    |at: usize| -> &[u8] { values[at].as_ref().map_or(&[], |entry| &entry.value) };
                match lcs::find(bytes(0), bytes(1), options) {
                    Ok(found) => StepAnswer::Compound(CompoundAnswer::Lcs(found)),
                    Err(error) => StepAnswer::Failed(error),
                }
            }
        })
    }

    fn values(&mut self, count: usize) -> Option<Vec<Option<Entry>>> {
        if self.left.len() < count {
            return None;
        }
        self.left
            .drain(..count)
            .map(|outcome| match outcome {
                StepOutcome::Value(entry) => Some(entry),
                StepOutcome::Written(_) => None,
            })
            .collect()
    }

    /// `answer`, or an error if the values of the reply so far exceed the limit.
    fn limited(&mut self, bytes: usize, answer: StepAnswer) -> StepAnswer {
        match self.reply_bytes_left.checked_sub(bytes) {
            Some(left) => {
                self.reply_bytes_left = left;
                answer
            }
            None => StepAnswer::Failed((self.excess)()),
        }
    }
}

fn value_bytes(answer: &Answer) -> usize {
    let entry = match answer {
        Answer::Value(entry)
        | Answer::Written(
            WriteOutcome::Taken(entry)
            | WriteOutcome::Put { previous: entry, .. }
            | WriteOutcome::Expired { entry, .. },
        ) => entry,
        _ => return 0,
    };
    entry.as_ref().map_or(0, |entry| entry.value.len())
}
