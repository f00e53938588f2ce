//! The side of a [call](crate::call) at the client's node: planning it, sending it to the leader, and publishing the messages
//! of its answer.
//!
//! Collection commands and scripts are always calls. Commands on strings and keys become calls while keyspace events are
//! wanted for them, because only the leader knows which events a write has.

use super::answer::{CompoundAnswer, CompoundFuture, StepAnswer};
use super::command::{Command, InScripts, Planner, Request};
use super::plan::{Compound, Plan};
use super::pubsub::publish;
use super::reply::atomic_outcome;
use super::run::{detached, detached_until};
use super::scripts::find_missing;
use crate::acl::{AclRequest, User};
use crate::backend::Backend;
use crate::call::{CallAnswer, CallPart, CallRequest, PipelineEntry, may_notify};
use crate::codec::{Arguments, Protocol, elements_of};
use crate::context::ServerContext;
use crate::database::Database;
use crate::error::CommandError;
use crate::limit::Limit;
use crate::notifications::classes::Classes;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::calls::LARGE_REPLY_BYTES;
use flotilla_shard::{Budget, Call, Guard, Operation, Write, WriteOutcome, is_counted};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The error of a read whose reply does not fit into the memory budget.
const NO_ROOM: RouteError = RouteError::Busy { retry_after: Duration::from_millis(50) };

/// A call that is ready to be sent, with the data that this node needs to order the call among
/// other requests and to complete its reply.
#[derive(Clone, Debug)]
pub struct CallPlan {
    /// The request that is sent to the leader.
    pub request: CallRequest,
    /// The keys that are watched, read or written, as far as they are known. They select the shard.
    pub keys: Vec<Bytes>,
    /// The watched keys with their versions. If any of these keys has changed, the call is not
    /// executed.
    pub guards: Vec<Guard>,
    /// The database in which the call begins.
    pub database: Database,
    /// Indexes of the parts that are scripts whose source this node has yet to fetch.
    pub missing_sources: Vec<usize>,
    /// Indexes of all `PUBLISH` parts, if their replies count the subscribers of all nodes.
    pub counted_publishes: Vec<usize>,
    /// The call touches only `keys` and publishes nothing, so requests on other keys need not wait for it.
    pub uses_only_declared_keys: bool,
    pub is_read_only: bool,
}

impl CallPlan {
    /// A call with the database and protocol of `request`. The leader checks the rights of `user`, if there is one.
    pub fn new(
        request: &Request<'_>,
        user: Option<&User>,
        parts: Vec<CallPart>,
        keys: Vec<Bytes>,
    ) -> CallPlan {
        let rights = user.filter(|user| !user.is_free()).map(|user| user.describe_rights().into());
        let (protocol, events) = (request.connection.protocol, Classes::default());
        let database = request.connection.database.unwrap_or_default();
        CallPlan::of(
            CallRequest { protocol, transaction: None, rights, events, parts },
            keys,
            database,
        )
    }

    fn of(request: CallRequest, keys: Vec<Bytes>, database: Database) -> CallPlan {
        CallPlan {
            request,
            keys,
            guards: Vec::new(),
            database,
            missing_sources: Vec::new(),
            counted_publishes: Vec::new(),
            uses_only_declared_keys: true,
            is_read_only: false,
        }
    }

    /// A call for the same client as this single command, with another part and other keys.
    pub fn with_part(&self, part: CallPart, keys: Vec<Bytes>) -> CallPlan {
        debug_assert!(self.sole_command().is_some() && self.guards.is_empty());
        let CallRequest { protocol, events, ref rights, .. } = self.request;
        let (rights, parts) = (rights.clone(), vec![part]);
        CallPlan {
            request: CallRequest { protocol, transaction: None, rights, events, parts },
            keys,
            guards: Vec::new(),
            missing_sources: Vec::new(),
            counted_publishes: Vec::new(),
            ..*self
        }
    }

    /// The call that carries several requests of a pipeline.
    pub fn of_pipeline(entries: Vec<PipelineEntry>, keys: Vec<Bytes>) -> CallPlan {
        let (protocol, events, parts) =
            (Protocol::Resp2, Classes::default(), vec![CallPart::Pipeline(entries)]);
        CallPlan::of(
            CallRequest { protocol, transaction: None, rights: None, events, parts },
            keys,
            Database::default(),
        )
    }

    /// The name and arguments, if this is one command outside a transaction.
    pub fn sole_command(&self) -> Option<&Arguments> {
        match &self.request.parts[..] {
            [CallPart::Command { arguments, .. }] if self.request.transaction.is_none() => {
                Some(arguments)
            }
            _ => None,
        }
    }

    /// The write that runs the call in the shards of `keys`.
    fn operation(&self, mut keys: Vec<Bytes>) -> Operation {
        debug_assert!(
            self.missing_sources.is_empty(),
            "the leader needs the source of each script"
        );
        debug_assert!(
            self.request.transaction.is_none_or(|count| count == self.request.parts.len()),
            "each command of a transaction is one part"
        );
        if keys.is_empty() {
            // A call without keys is routed by an arbitrary key of its database.
            keys.push(self.database.stored(Bytes::from_static(b"0")));
        }
        let (guards, body) = (self.guards.clone(), self.request.encode());
        Operation::Write(Write::Call(Box::new(Call { keys, guards, body })))
    }
}

/// Plans a single command as a call. Only its keys are checked here, the other arguments by the leader.
///
/// # Errors
///
/// If a key is invalid.
pub fn plan_call(request: &Request<'_>) -> Result<Plan, CommandError> {
    let (scope, arguments) = (request.scope(), request.arguments);
    let acl_request = AclRequest::new(request.command.shape(), 0, arguments);
    let keys = acl_request
        .key_places()
        .map(|at| scope.key(arguments.share(at)))
        .collect::<Result<_, _>>()?;
    // `SORT` derives keys from patterns, so the leader has to check the permissions for them. All
    // other keys are already checked.
    let is_sort = request.command.name.starts_with("sort");
    let user = is_sort.then_some(&*request.connection.user);
    let mut call = CallPlan::new(request, user, vec![command_part(request)], keys);
    call.uses_only_declared_keys = !is_sort;
    call.is_read_only = !acl_request.writes();
    Ok(Plan::Call(Box::new(call)))
}

/// The command of `request` as a part of a call.
pub fn command_part(request: &Request<'_>) -> CallPart {
    let arguments = request.arguments.clone();
    CallPart::Command { database: request.connection.database.unwrap_or_default(), arguments }
}

/// A blocking command whose client is gone has this long from its start to publish its events. Later retries would take an
/// element that nobody receives.
const ABANDONED_POP_MAX: Duration = Duration::from_millis(250);

/// Executes a call. It is sent before this returns, unless the source of a script has to be fetched first.
pub fn run_call<B: Backend>(
    context: &Arc<ServerContext<B>>,
    mut call: Box<CallPlan>,
    turn: ReplyTurn,
    deadline: Instant,
) -> CompoundFuture {
    call.request.events = context.server.notifications.setting.classes();
    let is_write = !call.is_read_only;
    // Messages must be published even if the client is gone.
    let may_publish = !call.uses_only_declared_keys || call.request.events.is_on() && is_write;
    let is_blocking = matches!(call.request.parts[..], [CallPart::Attempt(_)]);
    let mut started = call.missing_sources.is_empty().then(|| {
        context.backend.start_in_turn(call.operation(call.keys.clone()), turn.clone(), deadline)
    });
    let context = context.clone();
    let done = async move {
        if started.is_none() {
            find_missing(&context, &mut call, deadline).await?;
        }
        let (mut undeclared, mut deadline) = (Vec::new(), deadline);
        loop {
            let pending = started.take().unwrap_or_else(|| {
                // A script that needs a key of another shard has written nothing, and is restarted:
                // first in that shard, which may hold all its keys, and then as if it had declared
                // these keys too.
                let moves = undeclared.len() == 1 && call.guards.is_empty();
                let declared = if moves { &[] } else { &call.keys[..] };
                let operation = call.operation([declared, &undeclared].concat());
                context.backend.start_in_turn(operation, turn.clone(), deadline)
            });
            let result = pending.await;
            // A call that was deferred beyond its deadline still needs time to restart or to publish.
            if may_publish && Instant::now() >= deadline {
                deadline = Instant::now() + context.server.options.request_timeout;
            }
            if let Err(RouteError::TooLarge { bytes, bytes_max }) = result {
                return Err(Limit::Call { bytes, bytes_max }.into());
            }
            match atomic_outcome(result, is_write)? {
                WriteOutcome::Called { mut reply } => {
                    if is_counted(&reply) {
                        charge_reply(&mut reply, &context.server.budget, is_write)?;
                    }
                    return answer(&context, reply, &call.counted_publishes, deadline).await;
                }
                WriteOutcome::Elsewhere { key } => undeclared.push(key),
                _ => return Err(CommandError::unexpected_answer()),
            }
        }
    };
    match (may_publish, is_blocking) {
        (false, _) => Box::pin(done),
        (true, false) => detached(done),
        (true, true) => detached_until(Instant::now() + ABANDONED_POP_MAX, done),
    }
}

/// Counts `reply` against the budget until it is dropped. A large one has waited for room already. A smaller one is
/// refused if it has had no effect, and unread replies exceed the whole budget.
fn charge_reply(reply: &mut Bytes, budget: &Budget, is_write: bool) -> Result<(), CommandError> {
    let is_full = budget.unread_reply_bytes() > budget.bytes_max();
    if is_full && !is_write && reply.len() <= LARGE_REPLY_BYTES {
        return Err(CommandError::of_route(&NO_ROOM, false));
    }
    *reply = budget.charge_reply(std::mem::take(reply));
    Ok(())
}

/// Decodes the leader's answer and publishes its messages. Waits for their delivery only to fill in
/// the subscriber counts of the replies at `counted`.
async fn answer<B: Backend>(
    context: &ServerContext<B>,
    reply: Bytes,
    counted: &[usize],
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let answer = CallAnswer::decode(reply).map_err(|_| CommandError::unexpected_answer())?;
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

/// Replaces the plan of a request outside a transaction by a call, if the request may cause an
/// enabled keyspace event.
///
/// # Errors
///
/// As [`plan_call`].
pub fn with_events(request: &Request<'_>, planned: Plan) -> Result<Plan, CommandError> {
    let (command, classes) = (request.command, request.server.notifications.setting.classes());
    if !may_cause_events(command, classes) {
        return Ok(planned);
    }
    let is_needed = match &planned {
        Plan::Single { operation: Operation::Write(write), .. } => may_notify(write, classes),
        Plan::Compound(Compound::Delete(_)) => classes.wants(b'g'),
        _ => classes.wants(b'm'),
    };

    if is_needed { plan_call(request) } else { Ok(planned) }
}

/// True for a command on strings or keys that may cause an event of these classes.
pub fn may_cause_events(command: &Command, classes: Classes) -> bool {
    let possible: &[u8] = if command.has_flag("write") { b"$gn" } else { b"m" };
    matches!((command.planner, command.in_scripts), (Planner::Data(_), InScripts::Planned))
        && possible.iter().any(|class| classes.wants(*class))
}
