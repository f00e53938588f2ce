//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`: transactions.
//!
//! The commands between `MULTI` and `EXEC` are queued and planned by `EXEC`, as in Redis: an
//! invalid argument is reported in the command's place in the reply, while an unknown command, or a
//! wrong number of arguments, makes the whole transaction fail. `EXEC` sends one write: guards
//! with the versions of the watched keys, and the steps. All steps are applied or none, in whichever
//! shards. If there are scripts or commands of collections among them, it is sent as a call.
//!
//! Invariants:
//!
//! * A transaction has an effect only if every watched key still has the version that it had at the
//!   `WATCH`, or is still absent.
//! * No command of a failed transaction is executed.
//! * A command that hits a [`Limit`] fails the whole transaction. Shards below format 20 continue
//!   after such a step, and `LCS` is computed after the steps, so transactions that are affected by
//!   this are sent as calls too.

use super::answer::{CompoundAnswer, CompoundFuture, StepAnswer};
use super::arguments::keys_from;
use super::call::{CallPlan, command_part, may_cause_events};
use super::command::{ALL_KEYS, Command, InTransactions, NO_KEYS, Planner, Request, commands};
use super::management::login::check_queued;
use super::plan::{Compound, Plan};
use super::pubsub::publish;
use super::reply::atomic_outcome;
use super::run::{blocking, detached};
use super::scripts::reply_here;
use super::steps::{StepReply, Steps};
use super::table;
use crate::backend::Backend;
use crate::call::CallPart;
use crate::clients::state::ConnectionState;
use crate::clients::transaction::{Transaction, WatchedKeys};
use crate::codec::Arguments;
use crate::context::{ServerContext, ServerState};
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{FORMAT_19, FORMAT_20, Guard, Operation, StepOutcome, Write, WriteOutcome};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of watched keys per connection.
const WATCHED_KEYS_MAX: usize = 16 * 1024;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "transactions" {
        "discard"  1 [noscript loading stale fast allow_busy] NO_KEYS  Stateful(discard).at_once() "2.0.0" "O(1)" "Drops a transaction.";
        "exec"     1 [noscript loading stale skip_slowlog]    NO_KEYS  Stateful(exec).at_once()
            "1.2.0" "O(N) with N commands: one round in one shard, two in several" "Executes a transaction.";
        "multi"    1 [noscript loading stale fast allow_busy] NO_KEYS  Stateful(multi).at_once() "1.2.0" "O(1)" "Begins a transaction.";
        "unwatch"  1 [noscript loading stale fast allow_busy] NO_KEYS  Stateful(unwatch) "2.2.0" "O(1)" "Forgets the watched keys.";
        "watch"   -2 [noscript loading stale fast allow_busy] ALL_KEYS Stateful(watch).at_once()
            "2.2.0" "O(N) with N keys: one read" "Lets the next transaction fail if one of the keys changes.";
    }
};

/// A transaction whose commands are the steps of one atomic write.
#[derive(Debug)]
pub struct TransactionPlan {
    /// The watched keys with their versions. If any of these keys has changed, the transaction is
    /// not executed.
    pub guards: Vec<Guard>,
    /// All keys that are watched, read or written.
    pub keys: Vec<Bytes>,
    pub steps: Steps,
}

/// Queues the command if a transaction is open; false if it must be executed now.
///
/// # Errors
///
/// If the command cannot be part of a transaction. The transaction then fails.
pub fn queue(request: &mut Request<'_>) -> Result<bool, CommandError> {
    let (command, server) = (request.command, request.server);
    let Some(transaction) = request.connection.transaction.as_mut() else { return Ok(false) };
    let reason = match command.in_transactions {
        InTransactions::AtOnce => return Ok(false),
        InTransactions::Queued => None,
        InTransactions::Refused => Some("cannot be part of a transaction"),
        InTransactions::OfAllShards => {
            Some("does not name its keys and cannot be part of a transaction")
        }
    };
    if let Some(reason) = reason {
        transaction.fail();
        return Err(CommandError::request(format!("ERR {} {reason}", command.name)));
    }
    let bytes_max = server.options.transaction_bytes_max;
    transaction.queue(command.id, request.arguments, bytes_max, &server.queue_memory)?;
    let count = transaction.len();
    request.connection.client.note_queued(Some(count));
    request.replies().status("QUEUED");
    Ok(true)
}

fn multi(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    if request.connection.transaction.is_some() {
        return Err(CommandError::fixed("ERR MULTI calls can not be nested"));
    }
    request.connection.transaction = Some(Transaction::default());
    request.connection.client.note_queued(Some(0));
    request.ok()
}

fn discard(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    if request.connection.transaction.is_none() {
        return Err(CommandError::fixed("ERR DISCARD without MULTI"));
    }
    request.connection.end_transaction();
    request.ok()
}

/// The error for `EXEC` with arguments; the transaction is dropped.
pub fn refuse_exec(connection: &mut ConnectionState) -> CommandError {
    connection.end_transaction();
    CommandError::fixed(
        "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
    )
}

fn unwatch(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    request.connection.watched = WatchedKeys::default();
    request.ok()
}

fn watch(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    if request.connection.transaction.is_some() {
        return Err(CommandError::fixed("ERR WATCH inside MULTI is not allowed"));
    }
    let keys = keys_from(request.scope(), request.arguments, 1)?;
    if request.connection.watched.len() + keys.len() > WATCHED_KEYS_MAX {
        return Err(CommandError::request(format!(
            "ERR a connection watches at most {WATCHED_KEYS_MAX} keys"
        )));
    }
    // Copied, because watched keys must not keep the receive buffer alive.
    let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
    Ok(Plan::Compound(Compound::Watch(keys)))
}

fn exec(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let connection = &mut *request.connection;
    let Some(transaction) = connection.transaction.take() else {
        return Err(CommandError::fixed("ERR EXEC without MULTI"));
    };
    let watched = std::mem::take(&mut connection.watched);
    connection.client.note_queued(None);
    let Some(queued) = transaction.into_queued() else {
        return Err(CommandError::fixed(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    };
    let Some(guards) = watched.into_guards() else {
        return Err(CommandError::fixed(
            "EXECABORT Transaction discarded because a WATCH before it failed.",
        ));
    };
    let command_of = |id| table::get(id).expect("only commands of the table are queued");
    let queued: Vec<(&'static Command, Arguments)> =
        queued.into_iter().map(|(id, arguments)| (command_of(id), arguments)).collect();
    if queued.iter().any(|(command, _)| command.name == "select") {
        connection.note_selected_by_exec(connection.database);
    }
    plan_transaction(request, queued, guards).map_err(|error| {
        request.connection.note_executed(false);
        error.ending("transaction")
    })
}

/// True if the queued commands must be sent as a call, because only the leader can execute them.
///
/// # Errors
///
/// If the leader may run an earlier release that would refuse some of the commands and execute the
/// others.
fn needs_call(server: &ServerState, queued: &[(&Command, Arguments)]) -> Result<bool, Limit> {
    let has = |is_such: &dyn Fn(&Command) -> bool| queued.iter().any(|(it, _)| is_such(it));
    let info = &server.info;
    // While a shard's data format has no collections, the first release with collections refuses
    // only the command that creates a collection.
    if has(&|it| matches!(it.planner, Planner::Call(_)))
        && !info.leaders_read(FORMAT_20)
        && (!info.leaders_read(FORMAT_19)
            || has(&|it| it.may_create_collection()) && !info.has_notifications())
    {
        return Err(Limit::FormatWithoutCollections);
    }
    let classes = server.notifications.setting.classes();
    Ok(has(&|it| {
        it.is_call() || it.name == "scan" || classes.is_on() && may_cause_events(it, classes)
    }))
}

/// True if the transaction should be a call because, as plain steps, it would continue after a
/// command hits a limit. A call aborts instead.
fn is_safer_as_call(server: &ServerState, queued: &[(&Command, Arguments)]) -> bool {
    queued.len() > 1
        && queued.iter().any(|(it, _)| it.is_limited_by_rows(server))
        && server.info.has_calls()
}

/// Plans the `queued` commands.
///
/// # Errors
///
/// The first error that fails the whole transaction rather than a single command.
fn plan_transaction(
    request: &mut Request<'_>,
    queued: Vec<(&'static Command, Arguments)>,
    guards: Vec<Guard>,
) -> Result<Plan, CommandError> {
    let mut keys: Vec<Bytes> = guards.iter().map(|guard| guard.key.clone()).collect();
    let needs_call = needs_call(request.server, &queued)?;
    let mut steps = Steps::default();
    let mut call = (needs_call || is_safer_as_call(request.server, &queued)).then(|| {
        let user = Some(&*request.connection.user);
        let mut call = CallPlan::new(request, user, Vec::new(), std::mem::take(&mut keys));
        call.request.transaction = Some(queued.len());
        call
    });
    for (command, arguments) in queued {
        let mut out = BytesMut::new();
        let connection = &mut *request.connection;
        let mut part =
            Request { command, arguments: &arguments, connection, out: &mut out, ..*request };
        let planned = check_queued(part.server, part.connection, command, part.arguments)
            .and_then(|()| plan_queued(&mut part));
        let planned = match planned {
            Err(error) if !error.fails_alone() => return Err(error),
            planned => planned,
        };
        match (&mut call, planned) {
            (Some(call), planned) => {
                if !needs_call && matches!(planned, Ok(Plan::Compound(Compound::Publish(_)))) {
                    call.counted_publishes.push(call.request.parts.len());
                }
                add_to_call(call, planned, part);
            }
            (None, Ok(Plan::Replied)) => steps.replies.push(StepReply::Encoded(out.freeze())),
            (None, Ok(planned)) => steps.add(planned),
            (None, Err(error)) => steps.replies.push(StepReply::Failed(error)),
        }
    }
    if let Some(mut call) = call {
        // A `HELLO` may be among the commands.
        call.request.protocol = request.connection.protocol;
        return Ok(Plan::Call(Box::new(CallPlan { guards, ..call })));
    }
    keys.append(&mut steps.keys);
    Ok(Plan::Compound(Compound::Transaction(Box::new(TransactionPlan { guards, keys, steps }))))
}

fn plan_queued(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    match request.plan()? {
        Plan::Compound(Compound::KnownScripts(about)) => {
            reply_here(&about, request.server).write(&mut request.replies());
            Ok(Plan::Replied)
        }
        planned => Ok(planned),
    }
}

/// Adds the next command of a transaction, and its keys, to the call that carries the transaction.
fn add_to_call(call: &mut CallPlan, planned: Result<Plan, CommandError>, mut request: Request<'_>) {
    let part = match planned {
        Ok(Plan::Replied) => None,
        Ok(Plan::Call(mut added)) => {
            debug_assert_eq!(added.request.parts.len(), 1, "transactions are not nested");
            call.keys.append(&mut added.keys);
            call.missing_sources
                .extend(added.missing_sources.iter().map(|_| call.request.parts.len()));
            call.uses_only_declared_keys &= added.uses_only_declared_keys;
            Some(added.request.parts.remove(0))
        }
        Ok(Plan::Compound(Compound::Publish(_) | Compound::Scan(_))) => {
            call.uses_only_declared_keys = false;
            Some(command_part(&request))
        }
        Ok(planned) => {
            let mut steps = Steps::of(planned);
            if steps.steps.is_empty() {
                if let Err(error) = steps.reply(Vec::new(), usize::MAX, &mut request.replies()) {
                    request.replies().error(&error.text);
                }
                None
            } else {
                call.keys.append(&mut steps.keys);
                Some(command_part(&request))
            }
        }
        Err(error) => {
            request.replies().error(&error.text);
            None
        }
    };
    let replied = || CallPart::Reply(std::mem::take(request.out).freeze());
    call.request.parts.push(part.unwrap_or_else(replied));
}

/// Executes a transaction that needs no call. Its write is sent before this returns.
pub fn run_transaction<B: Backend>(
    context: Arc<ServerContext<B>>,
    plan: TransactionPlan,
    deadline: Instant,
) -> CompoundFuture {
    let TransactionPlan { guards, mut steps, .. } = plan;
    let is_detached =
        !steps.messages.is_empty() || context.server.notifications.setting.classes().is_on();
    let needs_data = !guards.is_empty() || !steps.steps.is_empty();
    let write = Write::Atomic { guards, steps: std::mem::take(&mut steps.steps) };
    let started = needs_data.then(|| context.backend.start(Operation::Write(write), deadline));
    let done = async move {
        let outcomes = match started {
            None => Vec::new(),
            Some(started) => match atomic_outcome(started.await, true)? {
                WriteOutcome::Atomic { outcomes: Some(outcomes), .. } => outcomes,
                WriteOutcome::Atomic { outcomes: None, .. } => {
                    return Ok(CompoundAnswer::Transaction(None));
                }
                _ => return Err(CommandError::unexpected_answer()),
            },
        };
        answer_steps(&context, steps, outcomes, deadline).await
    };
    if is_detached { detached(done) } else { Box::pin(done) }
}

/// Builds the results of a transaction that has taken effect, and publishes its messages.
async fn answer_steps<B: Backend>(
    context: &ServerContext<B>,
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
