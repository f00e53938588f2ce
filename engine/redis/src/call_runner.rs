//! [`CallRunner`]: what the shards of a node use to run [calls](crate::call).
//!
//! It decodes a call, hands its commands to the command table and its scripts to Lua, and encodes the answer. A call that
//! runs out of time, meets a limit or panics ends with an error reply and writes nothing.

use crate::acl::User;
use crate::call::{
    Abort, CallAnswer, CallPart, CallRequest, Dispatch, Execution, PipelineEntry, execute_pipeline,
};
use crate::codec::{Arguments, Protocol, Replies};
use crate::commands::dispatch::dispatch;
use crate::commands::table;
use crate::cursor::CallCursors;
use crate::lua::{self, RunningScripts, ScriptRunner};
use crate::notifications::classes::Classes;
use crate::options::RespOptions;
use crate::pubsub::Subscriptions;
use bytes::{Bytes, BytesMut};
use flotilla_shard::calls::{COMMAND_TIME_MAX, CallEnd, Intent, RunCalls, Threads, allowance};
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Call, Guard};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum run time of a call with a script.
const SCRIPT_TIME_MAX: Duration = Duration::from_millis(2500);

/// A command with more arguments is not tried in a batch of short calls, whose time limit would waste the work.
const SHORT_ARGUMENTS_MAX: usize = 1000;

/// The reply after a panic in the Lua bindings, which panic when Rust code holds too many Lua values.
const LUA_PANICKED: &[u8] =
    b"ERR the script needs too many values at once, and has written nothing: pass fewer at a time";

/// The reply after any other panic.
const PANICKED: &[u8] = b"ERR internal error: a command has panicked, and nothing was written";

/// Runs collection commands and Lua scripts for the shards that this node leads.
#[derive(Debug)]
pub struct CallRunner {
    options: RespOptions,
    /// The Pub/Sub subscriptions of this node's clients.
    subscriptions: Arc<Subscriptions>,
    cursors: Arc<CallCursors>,
    threads: Threads,
    scripts: Arc<RunningScripts>,
    dispatch: Dispatch,
}

impl CallRunner {
    /// A runner whose commands have these limits.
    pub fn new(options: RespOptions) -> CallRunner {
        let (subscriptions, cursors, threads, scripts) = Default::default();
        CallRunner { options, subscriptions, cursors, threads, scripts, dispatch }
    }

    /// The Pub/Sub subscriptions of this node's clients.
    pub fn subscriptions(&self) -> &Arc<Subscriptions> {
        &self.subscriptions
    }

    /// The link from calls to the `SCAN` cursors of this node.
    pub fn cursors(&self) -> &Arc<CallCursors> {
        &self.cursors
    }

    /// Kills all Lua scripts that are running on this node. Returns false if there is none.
    pub fn kill(&self) -> bool {
        self.scripts.kill()
    }

    /// Runs a call, or a member of a pipeline, within its limits.
    fn run_request(
        &self,
        request: &CallRequest,
        guards: &[Guard],
        events: Classes,
        overlay: &mut Overlay,
        deadline: Option<Instant>,
    ) -> CallEnd {
        if allowance::is_short() && has_command(request, |it| it.len() > SHORT_ARGUMENTS_MAX) {
            return CallEnd::TooLong;
        }
        let (what, time_max, way_out) = match request.has_script() {
            true => ("script", SCRIPT_TIME_MAX, "divide the work among several scripts"),
            false => ("command", COMMAND_TIME_MAX, "work on a part of the collection at a time"),
        };
        let until = deadline.unwrap_or_else(|| Instant::now() + time_max);
        let mut execution =
            Execution::new(self.dispatch, &self.options, &self.subscriptions, overlay, until);
        execution.notifier.classes = events;
        execution.scans.cursors = Some(&self.cursors);
        let run = AssertUnwindSafe(|| self.run_parts(request, guards, deadline, &mut execution));
        match catch_unwind(run) {
            Ok(CallEnd::TooLong) if deadline.is_none() => {
                let text = format!(
                    "ERR the {what} was ended after {} seconds and has written nothing: {way_out}",
                    time_max.as_secs_f64()
                );
                failed(request.protocol, text.as_bytes())
            }
            Ok(end) => end,
            Err(_) if execution.is_in_script => {
                lua::discard_interpreter();
                let is_of_command = matches!(execution.failed, Some(Abort::Panicked));
                failed(request.protocol, if is_of_command { PANICKED } else { LUA_PANICKED })
            }
            Err(_) => failed(request.protocol, PANICKED),
        }
    }

    /// Runs the parts of a call in order, if the watched keys in `guards` are unchanged.
    fn run_parts(
        &self,
        request: &CallRequest,
        guards: &[Guard],
        deadline: Option<Instant>,
        execution: &mut Execution<'_>,
    ) -> CallEnd {
        let protocol = request.protocol;
        let scripts = request.has_script().then(|| ScriptRunner::new(&self.scripts));
        match execution.overlay.holds(guards) {
            Ok(true) => {}
            Ok(false) => return CallEnd::Done(reply(protocol, |it| it.null_array())),
            Err(error) => return aborted(error.into(), protocol),
        }
        execution.user = request.rights.as_ref().map(|rights| Arc::new(User::read(b"", rights)));
        execution.effects.is_in_transaction = request.transaction.is_some();
        let mut out = BytesMut::new();
        if let Some(count) = request.transaction {
            Replies::new(&mut out, protocol).array(count);
        }
        for part in &request.parts {
            execution.is_in_script = matches!(part, CallPart::Script(_));
            let result = match part {
                CallPart::Reply(reply) => {
                    out.extend_from_slice(reply);
                    Ok(())
                }
                CallPart::Command { database, arguments } => {
                    execution.database = *database;
                    execution.execute(arguments, protocol, &mut out)
                }
                CallPart::Attempt(attempt) => attempt.execute(execution, protocol, &mut out),
                CallPart::Pipeline(entries) => {
                    let run =
                        |member: &CallRequest, overlay: &mut Overlay, own: Option<Instant>| {
                            self.run_request(member, &[], request.events, overlay, own.or(deadline))
                        };
                    execute_pipeline(entries, may_write, &run, execution, protocol, &mut out)
                }
                CallPart::Script(script) => {
                    let scripts = scripts.as_ref().expect("the request has a script");
                    scripts.run(script, execution, protocol, &mut out)
                }
            };
            let bytes_max = self.options.reply_bytes_max + self.options.value_bytes_max;
            if out.len() + execution.message_bytes() > bytes_max {
                return failed(
                    protocol,
                    b"ERR nothing was written: the replies are too large together: ask for less at a time",
                );
            }
            if let Err(abort) = result {
                return aborted(with_scope(abort, request, part), protocol);
            }
            if !allowance::allows_reply(out.len() + execution.message_bytes()) {
                return CallEnd::TooLong;
            }
        }
        debug_assert!(execution.failed.is_none(), "an aborted call has no answer");
        let messages = std::mem::take(&mut execution.messages);
        let answer = CallAnswer { messages, reply: out.freeze() }.encode();
        let is_read = !execution.may_have_effect
            && guards.is_empty()
            && !request.parts.iter().any(may_write_on_retry);
        if is_read { CallEnd::Read(answer) } else { CallEnd::Done(answer) }
    }
}

impl RunCalls for CallRunner {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        self.threads.spawn(work);
    }

    fn has_script(&self, call: &Call) -> bool {
        CallRequest::decode(call.body.clone()).is_ok_and(|request| request.has_script())
    }

    fn is_write(&self, call: &Call) -> bool {
        let request = CallRequest::decode(call.body.clone());
        let writes = |request: &CallRequest| has_command(request, is_write_command);
        // Only the first request of a pipeline can be long.
        let first_writes = |part: &CallPart| matches!(part, CallPart::Pipeline(all) if matches!(all.first(), Some(PipelineEntry::Call(it)) if writes(it)));
        request.is_ok_and(|request| writes(&request) || request.parts.iter().any(first_writes))
    }

    fn intent(&self, call: &Call) -> Intent {
        let Ok(request) = CallRequest::decode(call.body.clone()) else { return Intent::Writes };
        let mut intents = request.parts.iter().map(intent_of).filter(|it| *it != Intent::Reads);
        match (intents.next(), intents.next()) {
            (only, None) => only.unwrap_or(Intent::Reads),
            _ => Intent::Writes,
        }
    }

    fn can_interrupt(&self, _: &Call) -> bool {
        true
    }

    fn run(&self, call: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd {
        let request = match CallRequest::decode(call.body.clone()) {
            Ok(request) => request,
            Err(error) => return CallEnd::Unread(format!("a script that cannot be read: {error}")),
        };
        self.run_request(&request, &call.guards, request.events, overlay, deadline)
    }
}

/// True if `matches` holds for the name and arguments of some command outside scripts.
fn has_command(request: &CallRequest, matches: impl Fn(&Arguments) -> bool) -> bool {
    request.parts.iter().any(|part| match part {
        CallPart::Command { arguments, .. } => matches(arguments),
        CallPart::Attempt(attempt) => matches(&Arguments::of(&attempt.arguments)),
        CallPart::Pipeline(entries) => entries.iter().any(|entry| match entry {
            PipelineEntry::Command { arguments, .. } => matches(arguments),
            PipelineEntry::Operation(_) | PipelineEntry::Call(_) => false,
        }),
        CallPart::Script(_) | CallPart::Reply(_) => false,
    })
}

fn intent_of(part: &CallPart) -> Intent {
    match part {
        CallPart::Command { arguments, .. } if is_write_command(arguments) => Intent::Writes,
        CallPart::Script(script) if !script.is_read_only => {
            Intent::Script(script.digest.iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte)))
        }
        CallPart::Command { .. } | CallPart::Script(_) | CallPart::Reply(_) => Intent::Reads,
        CallPart::Attempt(_) | CallPart::Pipeline(_) => Intent::Writes,
    }
}

fn is_write_command(arguments: &Arguments) -> bool {
    arguments.iter_from(0).next().and_then(table::find).is_some_and(|it| it.has_flag("write"))
}

fn may_write(entry: &PipelineEntry) -> bool {
    match entry {
        PipelineEntry::Operation(operation) => operation.is_write(),
        PipelineEntry::Call(call) => call.parts.iter().any(|part| intent_of(part) != Intent::Reads),
        PipelineEntry::Command { arguments, .. } => {
            let command = table::find(arguments.get(0));
            command.is_some_and(|command| !command.has_flag("readonly"))
        }
    }
}

/// Adds to the error of a refused command that its whole transaction or script has failed.
fn with_scope(abort: Abort, request: &CallRequest, part: &CallPart) -> Abort {
    let Abort::Refused(error) = abort else { return abort };
    Abort::Refused(match (request.transaction, part) {
        (Some(_), _) => error.ending("transaction"),
        (None, CallPart::Script(_)) => error.ending("script"),
        (None, _) => error,
    })
}

/// Converts an abort into the call's outcome: an error reply for the client, or a reason for the
/// shard to retry or redirect the call.
fn aborted(abort: Abort, protocol: Protocol) -> CallEnd {
    match abort {
        Abort::Refused(error) => failed(protocol, &error.text),
        Abort::Killed(text) => failed(protocol, text.as_bytes()),
        Abort::Panicked => failed(protocol, PANICKED),
        Abort::Overlay(OverlayError::Elsewhere(key)) => CallEnd::Elsewhere(key),
        Abort::Overlay(OverlayError::Locked(holder)) => CallEnd::Locked(holder),
        Abort::Overlay(OverlayError::Unread(error)) => CallEnd::Unread(error),
        Abort::Overlay(OverlayError::TooLong) => CallEnd::TooLong,
        Abort::Overlay(OverlayError::Restoring) => CallEnd::Restoring,
        Abort::Overlay(OverlayError::TooLarge) => failed(
            protocol,
            b"ERR nothing was written: it would be more than one entry of the log can hold: write it in parts",
        ),
    }
}

fn failed(protocol: Protocol, text: &[u8]) -> CallEnd {
    CallEnd::Failed(reply(protocol, |it| it.error(text)))
}

/// True if a part that wrote nothing might write when it is retried. Its reply must then be logged,
/// so that a retry gets the first reply.
fn may_write_on_retry(part: &CallPart) -> bool {
    match part {
        CallPart::Script(script) => !script.is_read_only,
        // An attempt at a blocking command may have discarded its writes.
        CallPart::Attempt(_) => true,
        CallPart::Command { .. } | CallPart::Pipeline(_) | CallPart::Reply(_) => false,
    }
}

fn reply(protocol: Protocol, write: impl FnOnce(&mut Replies<'_>)) -> Bytes {
    let mut out = BytesMut::new();
    write(&mut Replies::new(&mut out, protocol));
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Script;
    use crate::lua::digest::digest_of;
    use flotilla_shard::machine::LockedRows;
    use flotilla_shard::{Entry, pages};

    fn script(source: &'static str) -> CallPart {
        CallPart::Script(Script {
            database: Default::default(),
            digest: digest_of(source.as_bytes()),
            source: source.into(),
            keys: Vec::new(),
            arguments: Vec::new(),
            is_read_only: false,
        })
    }

    fn locked(rows: impl IntoIterator<Item = (Bytes, Option<Entry>)>) -> Overlay {
        let rows = rows.into_iter().collect();
        let rows = LockedRows { rows, value_bytes_max: 1 << 20, version: 1, ..Default::default() };
        Overlay::over_locked(Arc::new(rows), 1 << 20)
    }

    fn run(runner: &CallRunner, parts: Vec<CallPart>) -> CallEnd {
        run_on(runner, parts, &mut locked([]))
    }

    fn run_on(runner: &CallRunner, parts: Vec<CallPart>, overlay: &mut Overlay) -> CallEnd {
        let transaction = (parts.len() > 1).then_some(parts.len());
        let (protocol, events) = Default::default();
        let body = CallRequest { protocol, transaction, rights: None, events, parts }.encode();
        let call = Call { keys: Vec::new(), guards: Vec::new(), body };
        let deadline = Instant::now() + flotilla_testkit::DEADLINE;
        runner.run(&call, overlay, Some(deadline))
    }

    #[test]
    fn one_run_finds_the_pages_that_each_of_its_commands_lacks() {
        let runner = CallRunner::new(RespOptions::default());
        let mut overlay = locked([]);
        let fill = "for i = 1, 9 do for _, key in ipairs({'a', 'b'}) do
            redis.call('rpush', key, ('x'):rep(500)) end end";
        run_on(&runner, vec![script(fill)], &mut overlay);
        overlay.keep();
        let heads = overlay.into_rows().0.into_iter().filter(|row| !pages::is_name(&row.key));
        let mut overlay = locked(heads.map(|row| {
            let (kind, value) = (row.kind, row.value.unwrap());
            (row.key, Some(Entry { kind, value, version: 1, expires_at_ms: None, left_ms: None }))
        }));
        let pop = |key: &'static str| CallPart::Command {
            database: Default::default(),
            arguments: Arguments::of(&["lpop", key]),
        };
        run_on(&runner, vec![pop("a"), pop("b")], &mut overlay);
        let lacking = overlay.into_rows().1.keys;
        assert_eq!(Vec::from_iter(lacking.iter().map(|it| pages::key_of(it))), [b"a", b"b"]);
    }

    #[test]
    fn a_panic_in_a_command_fails_its_call_and_is_not_blamed_on_a_script() {
        let panics_in_zadd: Dispatch = |execution, arguments, protocol, out| {
            assert!(arguments.get(0) != b"zadd", "a bug in ZADD");
            dispatch(execution, arguments, protocol, out)
        };
        let runner =
            CallRunner { dispatch: panics_in_zadd, ..CallRunner::new(RespOptions::default()) };
        let arguments = Arguments::of(&["zadd", "k", "1", "m"]);
        let zadd = CallPart::Command { database: Default::default(), arguments };
        let error = "-ERR internal error: a command has panicked, and nothing was written\r\n";
        for parts in [
            vec![zadd.clone()],
            vec![script("return 1"), zadd],
            vec![script("return redis.call('zadd', 'k', 1, 'm')")],
            vec![script("pcall(redis.call, 'zadd', 'k', 1, 'm') return redis.pcall('ping')")],
        ] {
            assert_eq!(run(&runner, parts.clone()), CallEnd::Failed(error.into()), "{parts:?}");
            assert!(!runner.kill(), "no script counts as running");
            let next = run(&runner, vec![script("return redis.call('ping')")]);
            assert_eq!(next, CallEnd::Done("+PONG\r\n".into()));
        }
    }
}
