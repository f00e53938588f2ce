//! Command dispatch at the leader: executes one command of a [call](crate::call) on the rows of that call.
//!
//! Collection commands run directly. Commands on strings and keys are planned as on the client's node, and their steps are
//! then executed here, so each command has one implementation, whether it stands alone or in a script or transaction.

use super::arguments::SubcommandError;
use super::command::{Command, InScripts, Planner};
use super::plan::{CallAction, KeysForm};
use super::scan_in_call;
use super::steps::Steps;
use super::table;
use crate::acl::{AclRequest, Violation};
use crate::call::{Execution, RowAccess, Run, RunResult, execute_with_events};
use crate::codec::{Arguments, Protocol, Replies};
use crate::database::Scope;
use crate::error::CommandError;
use crate::glob::Glob;
use crate::limit::Limit;
use crate::lua::limits;
use bytes::BytesMut;

/// Within a call, `RANDOMKEY` chooses among up to this many keys.
const RANDOM_KEYS: usize = 128;

/// Looks a command up, checks it, and executes it on the rows of the call. This is the [`Dispatch`](crate::call::Dispatch)
/// function of the server.
pub fn dispatch(
    execution: &mut Execution<'_>,
    arguments: &Arguments,
    protocol: Protocol,
    out: &mut BytesMut,
) -> RunResult {
    let viewer = execution.user.as_ref();
    let scope = Scope { options: execution.options, database: execution.database, viewer };
    let (command, has_effect) =
        find(scope, arguments, execution.is_read_only, execution.is_in_script)?;
    execution.may_have_effect |= has_effect;
    execution.effects.blocking = None;
    execution.notifier.begin(command.shape(), has_effect, scope, arguments, execution.overlay)?;
    let action = match (command.in_scripts, command.planner) {
        (InScripts::Own(plan), _) => plan(scope, arguments)?,
        (InScripts::Planned, Planner::Data(plan)) => CallAction::Plan(plan(scope, arguments)?),
        (in_scripts, Planner::Call(execute))
            if matches!(in_scripts, InScripts::Planned) || !execution.is_in_script =>
        {
            let (access, effects) =
                (&RowAccess::new(execution.overlay, execution.until), &mut execution.effects);
            let (stores, is_in_script) = (command.has_flag("denyoom"), execution.is_in_script);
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
            return Err(
                CommandError::fixed("ERR This Redis command is not allowed from script").into()
            );
        }
    };
    perform(execution, action, &mut Replies::new(out, protocol))
}

fn perform(
    execution: &mut Execution<'_>,
    action: CallAction,
    replies: &mut Replies<'_>,
) -> RunResult {
    match action {
        CallAction::Reply(bytes) => replies.encoded(&bytes),
        CallAction::Plan(plan) => {
            let mut command = Steps::of(plan);
            let steps = std::mem::take(&mut command.steps);
            let mut outcomes = Vec::with_capacity(steps.len());
            for step in steps {
                outcomes.push(match execution.notifier.classes.is_on() {
                    true => {
                        execute_with_events(execution.overlay, step, &mut execution.effects.events)?
                    }
                    false => execution.overlay.execute(step)?,
                });
            }
            command.reply(outcomes, execution.options.reply_bytes_max, replies)?;
        }
        CallAction::Scan(scan) => return scan_in_call::execute(execution, &scan, replies),
        CallAction::Keys { pattern, form } => {
            return reply_keys(execution, pattern, form, replies);
        }
        CallAction::Database(database) => {
            execution.database = database;
            replies.ok();
        }
        CallAction::Publish(message) => {
            // The reply counts only this node's subscribers: those of other nodes are not known
            // here.
            replies.integer(execution.subscriptions.count(&message.channel) as i64);
            execution.publish(message);
            if execution.message_bytes()
                > execution.options.reply_bytes_max + execution.options.value_bytes_max
            {
                return Err(Limit::Messages.into());
            }
        }
        CallAction::Time => {
            // Scripts compute absolute expiry times from this, which count as times of the wall clocks.
            let whole_micros = execution.overlay.client_now_ms().saturating_mul(1000);
            let now_micros = whole_micros.saturating_add(execution.overlay.now_micros() % 1000);
            replies.array(2);
            replies.bulk((now_micros / 1_000_000).to_string().as_bytes());
            replies.bulk((now_micros % 1_000_000).to_string().as_bytes());
        }
    }
    Ok(())
}

fn reply_keys(
    execution: &mut Execution<'_>,
    pattern: Option<Glob>,
    form: KeysForm,
    replies: &mut Replies<'_>,
) -> RunResult {
    let (mut keys, mut count, mut bytes) = (Vec::new(), 0, 0);
    let bytes_max = execution.options.reply_bytes_max;
    let mut is_over = false;
    let database = execution.database;
    let prefix = pattern.as_ref().map(Glob::literal_prefix).unwrap_or_default();
    for range in database.keys_with(&prefix) {
        execution.overlay.keys(&range, |key| {
            is_over |= limits::check().is_err();
            let key = database.shown(key.clone());
            let is_visible = execution.user.as_ref().is_none_or(|user| user.may_know(&key));
            if is_visible && pattern.as_ref().is_none_or(|it| it.matches(&key)) {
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
    if bytes > bytes_max {
        return Err(Limit::ListedKeys { bytes_max }.into());
    }
    match form {
        KeysForm::Count => replies.integer(count),
        KeysForm::Random => match keys.get(execution.random_seed() as usize % keys.len().max(1)) {
            Some(key) => replies.bulk(key),
            None => replies.null(),
        },
        KeysForm::List => {
            replies.array(keys.len());
            keys.iter().for_each(|key| replies.bulk(key));
        }
    }
    Ok(())
}

/// The command for these arguments, and whether it may write or publish.
///
/// # Errors
///
/// [`CommandError`] if the command is unknown, has the wrong number of arguments, or may not be
/// used here.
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
        return Err(match error {
            SubcommandError::Unknown(_) => UNKNOWN,
            SubcommandError::Arity(_) => ARITY,
        });
    }
    if let Some(user) = scope.viewer
        && let Err(denied) = user.check(&AclRequest::new(command.shape(), 0, arguments))
    {
        return Err(CommandError::fixed(match denied {
            Violation::Command => {
                "ERR The user executing the script can't run this command or subcommand"
            }
            Violation::Key(_) => {
                "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments"
            }
            Violation::Channel(_) => {
                "ERR The user executing the script can't publish to the channel mentioned in the command"
            }
        }));
    }
    // For a command with subcommands, only the subcommand's ACL category says whether it writes.
    let has_effect = command.has_effect()
        || command.check_subcommand.is_some()
            && AclRequest::new(command.shape(), 0, arguments).writes();
    if is_read_only && has_effect {
        return Err(CommandError::fixed(
            "ERR Write commands are not allowed from read-only scripts.",
        ));
    }
    Ok((command, has_effect))
}
