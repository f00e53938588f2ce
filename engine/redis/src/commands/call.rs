//! Executes transactions and scripts: one atomic write, in the shards of its keys.

use super::answer::{CompoundAnswer, CompoundFuture, StepAnswer};
use super::background::{blocking, detached};
use super::plan::{Atomic, AtomicWork, Steps};
use super::pubsub::publish;
use super::scripts::find_missing;
use crate::backend::Backend;
use crate::call::ScriptAnswer;
use crate::codec::elements_of;
use crate::context::Context;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::{Answer, Call, CommandFailure, Operation, StepOutcome, Write, WriteOutcome};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Instant;

/// Executes a transaction or a script. Its write is started before this returns, unless the source of a script has
/// to be found first.
pub fn run_atomic<B: Backend>(
    context: &Arc<Context<B>>,
    mut atomic: Atomic,
    deadline: Instant,
) -> CompoundFuture {
    let events = context.server.notifications.setting.classes();
    let is_complete = match &mut atomic.work {
        AtomicWork::Steps(_) => true,
        AtomicWork::Scripts(scripts) => {
            scripts.request.events = events;
            scripts.missing.is_empty()
        }
    };
    let start = move |atomic: &mut Atomic, context: &Context<B>| {
        atomic.write().map(|write| context.backend.start(Operation::Write(write), deadline))
    };
    let started = is_complete.then(|| start(&mut atomic, context));
    // It may publish messages.
    let is_detached = !atomic.has_known_effects() || events.is_on() && atomic.is_write();
    let context = context.clone();
    let done = async move {
        let started = match started {
            Some(started) => started,
            None => {
                if let AtomicWork::Scripts(scripts) = &mut atomic.work {
                    find_missing(&context, scripts, deadline).await?;
                }
                start(&mut atomic, &context)
            }
        };
        let outcome = match started {
            Some(started) => Some(finish(&context, &atomic, started, deadline).await?),
            None => None,
        };
        match (atomic.work, outcome) {
            (AtomicWork::Steps(steps), None) => {
                answer_steps(&context, steps, Vec::new(), deadline).await
            }
            (AtomicWork::Steps(steps), Some(WriteOutcome::Atomic { outcomes, .. })) => {
                match outcomes {
                    Some(outcomes) => answer_steps(&context, steps, outcomes, deadline).await,
                    None => Ok(CompoundAnswer::Transaction(None)),
                }
            }
            (AtomicWork::Scripts(scripts), Some(WriteOutcome::Called { reply })) => {
                answer_scripts(&context, reply, &scripts.counted, deadline).await
            }
            _ => Err(CommandError::unexpected_answer()),
        }
    };
    if is_detached { detached(done) } else { Box::pin(done) }
}

impl Atomic {
    /// The write; `None` if no data is needed. Steps are taken out.
    fn write(&mut self) -> Option<Write> {
        match &mut self.work {
            AtomicWork::Steps(steps) => {
                let guards = std::mem::take(&mut self.guards);
                let steps = std::mem::take(&mut steps.steps);
                let is_needed = !guards.is_empty() || !steps.is_empty();
                is_needed.then_some(Write::Atomic { guards, steps })
            }
            // Without keys it is sent where some key of its database would be.
            AtomicWork::Scripts(scripts) if self.keys.is_empty() => {
                let some_key = scripts.database.stored(Bytes::from_static(b"0"));
                self.call(vec![some_key])
            }
            AtomicWork::Scripts(_) => self.call(self.keys.clone()),
        }
    }

    /// The write that runs the scripts in the shard of `keys`; `None` if there are none.
    fn call(&self, keys: Vec<Bytes>) -> Option<Write> {
        let AtomicWork::Scripts(scripts) = &self.work else { return None };
        let (guards, body) = (self.guards.clone(), scripts.request.encode());
        Some(Write::Call(Box::new(Call { keys, guards, body })))
    }
}

/// The outcome of a started write. A script that needs a key of another shard has written nothing, and begins again:
/// first in that shard, where all that it uses may lie, and then as if it had declared these keys too.
async fn finish<B: Backend>(
    context: &Context<B>,
    atomic: &Atomic,
    mut started: B::Pending,
    deadline: Instant,
) -> Result<WriteOutcome, CommandError> {
    let mut found = Vec::new();
    loop {
        let outcome = match started.await {
            Ok(Answer::Written(outcome)) => outcome,
            Ok(_) => return Err(CommandError::unexpected_answer()),
            Err(error) => return Err(CommandError::of_route(&error, atomic.is_write())),
        };
        match outcome {
            WriteOutcome::Elsewhere { key } => found.push(key),
            WriteOutcome::Failed(CommandFailure::TooLarge) => {
                return Err(CommandError::from(Limit::Steps).ending("transaction"));
            }
            WriteOutcome::Failed(failure) => return Err(CommandError::of_failure(failure)),
            outcome => return Ok(outcome),
        }
        let moves = found.len() == 1 && atomic.guards.is_empty();
        let keys = if moves { found.clone() } else { [&atomic.keys[..], &found].concat() };
        let Some(write) = atomic.call(keys) else {
            return Err(CommandError::unexpected_answer());
        };
        started = context.backend.start(Operation::Write(write), deadline);
    }
}

/// The results of a transaction that has taken effect. Then its messages are sent.
async fn answer_steps<B: Backend>(
    context: &Context<B>,
    mut steps: Steps,
    outcomes: Vec<StepOutcome>,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let bytes_max = context.server.options.reply_bytes_max;
    let messages = std::mem::take(&mut steps.messages);
    let mut answers = if steps.is_slow() {
        let slow_requests = context.server.slow_requests.clone();
        blocking(slow_requests, move || steps.answers(outcomes, bytes_max)).await??
    } else {
        steps.answers(outcomes, bytes_max)?
    };
    let sent = messages.into_iter().map(|(place, message)| {
        let sent = publish(context, message, deadline);
        async move { (place, sent.await) }
    });
    for (place, count) in join_all(sent.collect::<Vec<_>>()).await {
        answers[place] = StepAnswer::number(count);
    }
    Ok(CompoundAnswer::Transaction(Some(answers)))
}

/// The reply of scripts, whose messages are sent. It waits for that only if some of its places are `counted` here.
async fn answer_scripts<B: Backend>(
    context: &Context<B>,
    reply: Bytes,
    counted: &[usize],
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let answer = ScriptAnswer::decode(reply).map_err(|_| CommandError::unexpected_answer())?;
    let sent: Vec<_> =
        answer.messages.into_iter().map(|message| publish(context, message, deadline)).collect();
    let is_counted = !counted.is_empty() && counted.len() == sent.len();
    let Some(elements) = is_counted.then(|| elements_of(&answer.reply)).flatten() else {
        return Ok(CompoundAnswer::Encoded(answer.reply));
    };
    let mut answers: Vec<_> = elements.into_iter().map(StepAnswer::Encoded).collect();
    for (place, count) in counted.iter().zip(join_all(sent).await) {
        *answers.get_mut(*place).ok_or_else(CommandError::unexpected_answer)? =
            StepAnswer::number(count);
    }
    Ok(CompoundAnswer::Transaction(Some(answers)))
}
