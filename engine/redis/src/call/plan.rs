//! From the request of a client to the call that has the leader execute it.

use super::request::{ScriptPart, ScriptRequest};
use crate::acl::{CommandShape, Touched};
use crate::codec::{Arguments, Protocol};
use crate::commands::plan::{Atomic, AtomicWork, Compound, Plan, Scripts};
use crate::database::Scope;
use crate::error::CommandError;

/// Plans a command. Only its keys are checked here, the other arguments by the leader.
///
/// # Errors
///
/// If a key is invalid.
pub fn plan(
    (scope, protocol): (Scope<'_>, Protocol),
    command: CommandShape,
    arguments: &Arguments,
) -> Result<Plan, CommandError> {
    let touched = Touched::new(command, 0, arguments);
    let keys =
        touched.key_places().map(|at| scope.key(arguments.share(at))).collect::<Result<_, _>>()?;
    // It makes keys of patterns. The rights to all others were checked already.
    let is_sort = command.name.starts_with("sort");
    let rights = scope.viewer.filter(|_| is_sort).map(|user| user.describe_rights().into());
    let (database, are_read_only) = (scope.database, !touched.writes());
    let arguments = (0..arguments.len()).map(|at| arguments.share(at)).collect();
    let parts = vec![ScriptPart::Command { database, arguments }];
    let events = Default::default();
    let request = ScriptRequest { protocol, transaction: None, rights, events, parts };
    let (missing, use_only_declared_keys) = (Vec::new(), !is_sort);
    let work = AtomicWork::Scripts(Scripts {
        database,
        request,
        missing,
        counted: Vec::new(),
        use_only_declared_keys,
        are_read_only,
    });
    Ok(Plan::Compound(Compound::Atomic(Box::new(Atomic { guards: Vec::new(), keys, work }))))
}
