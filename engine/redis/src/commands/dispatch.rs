//! The Redis commands of a script, executed on the rows of a trial.

use super::command::{Command, InScripts, Planner};
use super::plan::{KeysForm, ScriptNeed, Steps, Viewer};
use super::table;
use crate::acl::{Denied, Touched};
use crate::call::{Abort, Access, Done, Effects, Notifier, Run, Stop};
use crate::codec::{Arguments, Protocol, Replies};
use crate::database::{Database, Scope};
use crate::error::CommandError;
use crate::glob::Glob;
use crate::limit::Limit;
use crate::lua::limits;
use crate::notifications::writes;
use crate::options::RespOptions;
use crate::pubsub::{Message, Subscriptions};
use bytes::{Bytes, BytesMut};
use flotilla_shard::machine::{Trial, TrialError};
use flotilla_shard::{Step, StepOutcome};
use std::time::Instant;

/// From this many keys `RANDOMKEY` chooses one.
const RANDOM_KEYS: usize = 128;

/// Executes commands for the scripts of one call.
pub struct Commands<'a> {
    options: &'a RespOptions,
    subscriptions: &'a Subscriptions,
    trial: &'a mut Trial,
    /// Set for scripts that must not write.
    pub is_read_only: bool,
    /// Whose rights count; `None`: the caller may do everything.
    pub user: Viewer,
    /// The database of the next command's keys.
    pub database: Database,
    /// What was published.
    pub messages: Vec<Message>,
    /// Their size, with those that were forgotten.
    message_bytes: usize,
    /// Makes messages of keyspace events.
    pub notifier: Notifier,
    /// What commands of collections have left.
    pub effects: Effects,
    /// A command that may write or publish was executed.
    pub may_have_effect: bool,
    /// The next commands are those of a script.
    pub is_in_script: bool,
    /// The end of the call's time.
    pub until: Instant,
    /// Why the call must end.
    pub failed: Option<Abort>,
}

impl<'a> Commands<'a> {
    pub fn new(
        options: &'a RespOptions,
        subscriptions: &'a Subscriptions,
        trial: &'a mut Trial,
        until: Instant,
    ) -> Commands<'a> {
        Commands {
            options,
            subscriptions,
            trial,
            is_read_only: false,
            user: None,
            database: Database::default(),
            messages: Vec::new(),
            message_bytes: 0,
            notifier: Notifier::default(),
            effects: Effects::default(),
            may_have_effect: false,
            is_in_script: false,
            until,
            failed: None,
        }
    }

    /// The size of the messages.
    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    fn publish(&mut self, message: Message) {
        self.message_bytes += message.channel.len() + message.payload.len();
        self.messages.push(message);
    }

    /// The most bytes of a command.
    pub fn bytes_max(&self) -> usize {
        self.options.request_bytes_max
    }

    /// Executes a command, and writes its reply, which may be an error.
    ///
    /// # Errors
    ///
    /// [`Abort`] if the call must end. So do all further commands.
    pub fn execute(
        &mut self,
        arguments: &Arguments,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let (start, events) = (out.len(), self.effects.events.len());
        match self.dispatch(arguments, protocol, out) {
            Ok(()) => {
                let messages = self.notifier.end(&mut self.effects.events);
                messages.into_iter().for_each(|message| self.publish(message));
                Ok(())
            }
            Err(Stop::Error(error)) => {
                out.truncate(start);
                self.effects.events.truncate(events);
                Replies::new(out, protocol).error(&error.text);
                Ok(())
            }
            Err(Stop::Abort(error)) => Err(self.failed.insert(error).clone()),
        }
    }

    fn dispatch(&mut self, arguments: &Arguments, protocol: Protocol, out: &mut BytesMut) -> Done {
        let viewer = self.user.as_ref();
        let scope = Scope { options: self.options, database: self.database, viewer };
        let (command, has_effect) = find(scope, arguments, self.is_read_only, self.is_in_script)?;
        self.may_have_effect |= has_effect;
        self.effects.blocking = None;
        self.notifier.begin((command, has_effect), (scope, arguments), self.trial)?;
        let need = match (command.in_scripts, command.planner) {
            (InScripts::Own(plan), _) => plan(scope, arguments)?,
            (InScripts::Planned, Planner::Data(plan)) => ScriptNeed::Plan(plan(scope, arguments)?),
            (in_scripts, Planner::Call(execute))
                if matches!(in_scripts, InScripts::Planned) || !self.is_in_script =>
            {
                let (access, effects) = (&Access::new(self.trial, self.until), &mut self.effects);
                let (stores, is_in_script) = (command.has_flag("denyoom"), self.is_in_script);
                return execute(&mut Run {
                    arguments,
                    scope,
                    protocol,
                    access,
                    out,
                    effects,
                    stores,
                    is_in_script,
                });
            }
            _ => {
                return Err(CommandError::fixed(
                    "ERR This Redis command is not allowed from script",
                )
                .into());
            }
        };
        self.meet(need, &mut Replies::new(out, protocol))
    }

    /// Executes a read or a write that the client's node has planned.
    ///
    /// # Errors
    ///
    /// As [`Trial::execute`].
    pub fn execute_step(&mut self, step: Step) -> Result<StepOutcome, TrialError> {
        self.may_have_effect |= matches!(step, Step::Write(_));
        self.trial.execute(step)
    }

    /// See [`Trial::insist_on_log`].
    pub fn insist_on_log(&self) {
        self.trial.insist_on_log();
    }

    /// Undoes all that the call has done so far.
    pub fn forget(&mut self) {
        self.trial.forget();
        self.effects.events.clear();
        self.messages.clear();
    }

    fn meet(&mut self, need: ScriptNeed, replies: &mut Replies<'_>) -> Done {
        match need {
            ScriptNeed::Reply(bytes) => replies.encoded(&bytes),
            ScriptNeed::Plan(plan) => {
                let mut command = Steps::of(plan);
                let steps = std::mem::take(&mut command.steps);
                let mut outcomes = Vec::with_capacity(steps.len());
                for step in steps {
                    outcomes.push(match self.notifier.classes.is_on() {
                        true => writes::execute(self.trial, step, &mut self.effects.events)?,
                        false => self.trial.execute(step)?,
                    });
                }
                command.reply(outcomes, self.options.reply_bytes_max, replies)?;
            }
            ScriptNeed::Keys { pattern, kind, form } => {
                return self.reply_keys((pattern, kind), form, replies);
            }
            ScriptNeed::Database(database) => {
                self.database = database;
                replies.ok();
            }
            ScriptNeed::Publish(message) => {
                // Those at other nodes are not known here.
                replies.integer(self.subscriptions.count(&message.channel) as i64);
                self.publish(message);
                if self.message_bytes > self.options.reply_bytes_max + self.options.value_bytes_max
                {
                    return Err(Limit::Messages.into());
                }
            }
            ScriptNeed::Time => {
                let now_micros = self.trial.now_micros();
                replies.array(2);
                replies.bulk((now_micros / 1_000_000).to_string().as_bytes());
                replies.bulk((now_micros % 1_000_000).to_string().as_bytes());
            }
        }
        Ok(())
    }

    fn reply_keys(
        &mut self,
        (pattern, kind): (Option<Glob>, Option<Bytes>),
        form: KeysForm,
        replies: &mut Replies<'_>,
    ) -> Done {
        let (mut keys, mut count, mut bytes) = (Vec::new(), 0, 0);
        let bytes_max = self.options.reply_bytes_max;
        let mut is_over = false;
        let database = self.database;
        let prefix = pattern.as_ref().map(Glob::literal_prefix).unwrap_or_default();
        let mut failed = None;
        let mut has_kind = |key: &Bytes, name: &Bytes| {
            let found = self.trial.value(key).map_err(|error| failed = Some(error));
            found.is_ok_and(|found| found.is_some_and(|(kind, _)| name == kind.name()))
        };
        for range in database.keys_with(&prefix) {
            self.trial.keys(&range, |key| {
                is_over |= limits::check().is_err();
                let is_wanted = kind.as_ref().is_none_or(|name| has_kind(key, name));
                let key = database.shown(key.clone());
                let is_visible = self.user.as_ref().is_none_or(|user| user.may_know(&key));
                if is_wanted && is_visible && pattern.as_ref().is_none_or(|it| it.matches(&key)) {
                    count += 1;
                    if form != KeysForm::Count {
                        bytes += key.len();
                        keys.push(key);
                    }
                }
                let is_enough = form == KeysForm::Random && keys.len() >= RANDOM_KEYS;
                !is_over && !is_enough && bytes <= bytes_max
            })?;
        }
        failed.map_or(Ok(()), Err)?;
        if bytes > bytes_max {
            return Err(Limit::ListedKeys { bytes_max }.into());
        }
        match form {
            KeysForm::Count => replies.integer(count),
            KeysForm::Random => match keys.get(rand::random_range(0..keys.len().max(1))) {
                Some(key) => replies.bulk(key),
                None => replies.null(),
            },
            KeysForm::List | KeysForm::Scanned => {
                if form == KeysForm::Scanned {
                    replies.array(2);
                    replies.bulk(b"0");
                }
                replies.array(keys.len());
                keys.iter().for_each(|key| replies.bulk(key));
            }
        }
        Ok(())
    }
}

/// The command for these arguments, and whether it may write or publish.
///
/// # Errors
///
/// [`CommandError`] if there is no such command, it has other arguments, or may not be used here.
fn find(
    scope: Scope<'_>,
    arguments: &Arguments,
    is_read_only: bool,
    is_in_script: bool,
) -> Result<(&'static Command, bool), CommandError> {
    const UNKNOWN: CommandError =
        CommandError::fixed("ERR Unknown Redis command called from script");
    const ARITY: CommandError =
        CommandError::fixed("ERR Wrong number of args calling Redis command from script");
    let command = table::find(arguments.get(0)).ok_or(UNKNOWN)?;
    if !command.accepts(arguments.len()) {
        return Err(ARITY);
    }
    // For scripts a subcommand is a command like any other.
    if is_in_script && let Some(Err(error)) = command.check_subcommand.map(|check| check(arguments))
    {
        let is_unknown = error.text.starts_with(b"ERR unknown subcommand");
        return Err(if is_unknown { UNKNOWN } else { ARITY });
    }
    if let Some(user) = scope.viewer
        && let Err(denied) = user.check(&Touched::new(command.shape(), 0, arguments))
    {
        return Err(CommandError::fixed(match denied {
            Denied::Command => {
                "ERR The user executing the script can't run this command or subcommand"
            }
            Denied::Key(_) => {
                "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments"
            }
            Denied::Channel(_) => {
                "ERR The user executing the script can't publish to the channel mentioned in the command"
            }
        }));
    }
    // Of a command with subcommands only these are known to write.
    let has_effect = command.has_effect()
        || command.check_subcommand.is_some()
            && Touched::new(command.shape(), 0, arguments).writes();
    if is_read_only && has_effect {
        return Err(CommandError::fixed(
            "ERR Write commands are not allowed from read-only scripts.",
        ));
    }
    Ok((command, has_effect))
}
