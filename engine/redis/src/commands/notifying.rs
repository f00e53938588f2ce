//! Keyspace events of commands on strings and keys.
//!
//! Only the leader knows which events a write has, and only in a call. So while some are wanted, commands on strings and
//! keys that may cause one are sent as calls, like those on collections.

use super::command::{Command, InScripts, Planner, Request};
use super::plan::{Compound, Plan};
use crate::call;
use crate::error::CommandError;
use crate::notifications::classes::Classes;
use crate::notifications::writes::may_notify;
use flotilla_shard::Operation;

/// The plan of a request that stands alone, as a call if it needs one.
///
/// # Errors
///
/// As [`call::plan`].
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
    let how = (request.scope(), request.connection.protocol);
    if is_needed { call::plan(how, command.shape(), request.arguments) } else { Ok(planned) }
}

/// True for a command on strings or keys that may cause an event of these classes.
pub fn may_cause_events(command: &Command, classes: Classes) -> bool {
    let possible: &[u8] = if command.has_flag("write") { b"$gn" } else { b"m" };
    matches!((command.planner, command.in_scripts), (Planner::Data(_), InScripts::Planned))
        && possible.iter().any(|class| classes.wants(*class))
}
