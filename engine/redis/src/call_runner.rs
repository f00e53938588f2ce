//! Scripts of Redis clients, in Lua 5.1: `EVAL` and its relatives.
//!
//! The leader of the keys' shard runs a script on rows of one moment, and logs what it has written. So replicas
//! never run Lua, and a script may do what it likes within its limits.
//!
//! | file | subject |
//! | --- | --- |
//! | `request` | a script with its arguments, from the client's node to the leader |
//! | `parts` | those parts of a request that carry blocking commands and pipelines |
//! | `commands` | Redis commands within scripts |
//! | `attempts`, `pipelined` | blocking commands, and requests of a pipeline, which travel as scripts do |
//! | `syntax` | reading Lua without running it |
//! | `events` | their keyspace events |
//! | `digest` | the SHA-1 of a script |
//! | `interpreter`, `prelude.lua` | running Lua, and what it can reach |
//! | `limits` | the time of a script, and what else ends it |
//! | `values` | Lua values and replies |
//! | `libraries` | `cjson`, `cmsgpack`, `bit`, `struct` |
//! | `shebang` | the first line of a script |
//! | `loaded` | the scripts that every node can find |
//! | `threads` | where scripts run |
//!
//! Invariants:
//!
//! * A script reaches no file, process, network or clock but the shard's, and leaves nothing behind in its
//!   interpreter.
//! * It ends after [`TIME_MAX`], and uses no more than [`MEMORY_MAX`](limits::MEMORY_MAX). Then it has written nothing,
//!   as after any other [`Limit`](crate::limit::Limit).
//! * The time is checked before every call of a function, and each function in C returns soon. `tests` lists those that
//!   scripts can reach, and why they are safe.
//!
//! What is absent: when scripts run, and their effects (`flotilla_shard::calls`).

use crate::acl::User;
use crate::call::{Abort, ScriptAnswer, ScriptPart, ScriptRequest, Threads};
use crate::codec::{Arguments, Protocol, Replies};
use crate::commands::dispatch::Commands;
use crate::lua::interpreter::{End, Interpreter};
use crate::lua::limits::Running;
use crate::options::RespOptions;
use crate::pubsub::Subscriptions;
use bytes::{Bytes, BytesMut};
use flotilla_shard::Call;
use flotilla_shard::calls::{CallEnd, RunCalls};
use flotilla_shard::machine::{Trial, TrialError};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The longest time for a script: half of that for a request.
const TIME_MAX: Duration = Duration::from_millis(2500);

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs scripts for the shards that this node leads.
#[derive(Debug)]
pub struct Scripts {
    options: RespOptions,
    /// What the clients of this node listen to.
    subscriptions: Arc<Subscriptions>,
    threads: Threads,
    running: Arc<Running>,
}

impl Scripts {
    /// Runs scripts whose commands have these limits.
    pub fn new(options: RespOptions) -> Scripts {
        let subscriptions = Arc::default();
        Scripts { options, subscriptions, threads: Threads::default(), running: Arc::default() }
    }

    /// What the clients of this node listen to.
    pub fn subscriptions(&self) -> &Arc<Subscriptions> {
        &self.subscriptions
    }

    /// Ends all scripts that run on this node now. False: there is none.
    pub fn kill(&self) -> bool {
        self.running.kills.fetch_add(1, Relaxed);
        self.running.count.load(Relaxed) > 0
    }

    fn interpret(
        &self,
        request: ScriptRequest,
        call: &Call,
        trial: &mut Trial,
        until: Instant,
    ) -> CallEnd {
        match trial.holds(&call.guards) {
            Ok(true) => {}
            Ok(false) => return CallEnd::Done(reply(request.protocol, |it| it.null_array())),
            Err(error) => return ended(error, request.protocol),
        }
        let mut commands = Commands::new(&self.options, &self.subscriptions, trial, until);
        commands.user = request.rights.map(|rights| Arc::new(User::read(b"", &rights)));
        commands.notifier.classes = request.events;
        let mut out = BytesMut::new();
        if let Some(count) = request.transaction {
            Replies::new(&mut out, request.protocol).array(count);
        }
        let kills = self.running.kills.load(Relaxed);
        for part in &request.parts {
            let end =
                self.execute(part, &mut commands, (until, kills), (request.protocol, &mut out));
            if out.len() + commands.message_bytes()
                > self.options.reply_bytes_max + self.options.value_bytes_max
            {
                let text = b"ERR nothing was written: the replies are too large together";
                return CallEnd::Failed(reply(request.protocol, |it| it.error(text)));
            }
            match end {
                End::Replied => {}
                End::Aborted(Abort::Trial(error)) => return ended(error, request.protocol),
                End::Aborted(Abort::Refused(error)) => {
                    let error = match (request.transaction, part) {
                        (Some(_), _) => error.ending("transaction"),
                        (None, ScriptPart::Script(_)) => error.ending("script"),
                        (None, _) => error,
                    };
                    return CallEnd::Failed(reply(request.protocol, |it| it.error(&error.text)));
                }
                End::TooLong => return CallEnd::TooLong,
                End::Killed(why) => {
                    return CallEnd::Failed(reply(request.protocol, |it| it.error(why.as_bytes())));
                }
            }
        }
        let answer =
            ScriptAnswer { messages: std::mem::take(&mut commands.messages), reply: out.freeze() };
        let is_read = !commands.may_have_effect
            && call.guards.is_empty()
            && !request.parts.iter().any(may_vary);
        if is_read { CallEnd::Read(answer.encode()) } else { CallEnd::Done(answer.encode()) }
    }

    /// Executes one part. A script ends at the time of `limit`, or when there are more kills than it has.
    fn execute(
        &self,
        part: &ScriptPart,
        commands: &mut Commands<'_>,
        limit: (Instant, u64),
        (protocol, out): (Protocol, &mut BytesMut),
    ) -> End {
        commands.is_in_script = matches!(part, ScriptPart::Script(_));
        match part {
            ScriptPart::Reply(reply) => {
                out.extend_from_slice(reply);
                End::Replied
            }
            ScriptPart::Command { database, arguments } => {
                commands.database = *database;
                let arguments = Arguments::of(arguments);
                let done = commands.execute(&arguments, protocol, out);
                done.map_or_else(End::Aborted, |()| End::Replied)
            }
            ScriptPart::Attempt(attempt) => attempt
                .execute(commands, protocol, out)
                .map_or_else(End::Aborted, |()| End::Replied),
            ScriptPart::Pipeline(requests) => pipeline::execute(requests, commands, protocol, out)
                .map_or_else(End::Aborted, |()| End::Replied),
            ScriptPart::Script(script) => INTERPRETER.with_borrow_mut(|kept| {
                let interpreter =
                    kept.get_or_insert_with(|| Interpreter::new(self.running.clone()));
                let end = interpreter.run(script, commands, limit, protocol, out);
                if interpreter.is_worn() {
                    *kept = None;
                }
                end
            }),
        }
    }
}

impl RunCalls for Scripts {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        self.threads.spawn(work);
    }

    fn has_script(&self, call: &Call) -> bool {
        ScriptRequest::decode(call.body.clone()).is_ok_and(|request| request.has_script())
    }

    fn run(&self, call: &Call, trial: &mut Trial, deadline: Option<Instant>) -> CallEnd {
        let request = match ScriptRequest::decode(call.body.clone()) {
            Ok(request) => request,
            Err(error) => return CallEnd::Unread(format!("a script that cannot be read: {error}")),
        };
        let until = deadline.unwrap_or_else(|| Instant::now() + TIME_MAX);
        let protocol = request.protocol;
        let has_script = request.has_script();
        self.running.count.fetch_add(usize::from(has_script), Relaxed);
        let ran = catch_unwind(AssertUnwindSafe(|| self.interpret(request, call, trial, until)));
        self.running.count.fetch_sub(usize::from(has_script), Relaxed);
        let end = ran.unwrap_or_else(|_| {
            limits::end();
            INTERPRETER.set(None);
            let text = b"ERR the script needs too many values at once, and has written nothing";
            CallEnd::Failed(reply(protocol, |it| it.error(text)))
        });
        match end {
            CallEnd::TooLong if deadline.is_none() => {
                let text = format!(
                    "ERR the {} was ended after {} seconds and has written nothing",
                    if has_script { "script" } else { "command" },
                    TIME_MAX.as_secs_f64()
                );
                CallEnd::Failed(reply(protocol, |it| it.error(text.as_bytes())))
            }
            end => end,
        }
    }
}

/// True if a part that has not written may do so when it is repeated, which must get the first reply then.
fn may_vary(part: &ScriptPart) -> bool {
    match part {
        ScriptPart::Script(script) => !script.is_read_only,
        // It may undo what it has done.
        ScriptPart::Attempt(_) => true,
        ScriptPart::Command { .. } | ScriptPart::Pipeline(_) | ScriptPart::Reply(_) => false,
    }
}

fn ended(error: TrialError, protocol: Protocol) -> CallEnd {
    match error {
        TrialError::Elsewhere(key) => CallEnd::Elsewhere(key),
        TrialError::Locked(holder) => CallEnd::Locked(holder),
        TrialError::Unread(error) => CallEnd::Unread(error),
        TrialError::TooLong => CallEnd::TooLong,
        TrialError::Restoring => CallEnd::Restoring,
        TrialError::TooLarge => CallEnd::Failed(reply(protocol, |it| {
            it.error(
                b"ERR nothing was written: it would be more than one entry of the log can hold",
            );
        })),
    }
}

fn reply(protocol: Protocol, write: impl FnOnce(&mut Replies<'_>)) -> Bytes {
    let mut out = BytesMut::new();
    write(&mut Replies::new(&mut out, protocol));
    out.freeze()
}
