//! `EVAL` and its relatives, which send a Lua script as a [call](crate::call), and `SCRIPT`.
//!
//! Scripts of `SCRIPT LOAD` are stored in the cluster's meta group, so that every node can find them. Those of `EVAL` are
//! known only to the nodes that have seen them.

use super::answer::CompoundAnswer;
use super::arguments::{Subcommand, check_flush, check_subcommand, help, integer, subcommand};
use super::call::CallPlan;
use super::command::{Command, NO_KEYS, Request, commands};
use super::plan::{Compound, KnownScriptsRequest, Plan};
use crate::backend::Backend;
use crate::call::{CallPart, Script};
use crate::codec::{Arguments, Protocol, Replies};
use crate::context::{ServerContext, ServerState};
use crate::error::CommandError;
use crate::limit::Limit;
use crate::lua::digest::{Digest, digest_of, hex, parse_digest};
use crate::lua::loaded::{SCRIPTS_MAX, SOURCE_BYTES_MAX};
use crate::lua::syntax;
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::time::Instant;

const NO_SCRIPT: CommandError =
    CommandError::fixed("NOSCRIPT No matching script. Please use EVAL.");

const A_SCRIPT: &str = "That of the script, and one round of the keys' group";

/// Where a script is taken from.
#[derive(Clone, Copy)]
enum Source {
    /// The first argument is the script's source.
    Given,
    /// The first argument is the script's SHA-1.
    Digest,
}

/// The subcommands of `SCRIPT`.
#[derive(Clone, Copy)]
enum ScriptSubcommand {
    Exists,
    Flush,
    Help,
    Kill,
    Load,
}

const SUBCOMMANDS: [Subcommand<ScriptSubcommand>; 5] = [
    ("exists", -3, ScriptSubcommand::Exists),
    ("flush", -2, ScriptSubcommand::Flush),
    ("help", 2, ScriptSubcommand::Help),
    ("kill", 2, ScriptSubcommand::Kill),
    ("load", 3, ScriptSubcommand::Load),
];

const HELP: [&str; 8] = [
    "EXISTS <sha1> [<sha1> ...]",
    "    Return 1 for each script that is known, else 0.",
    "FLUSH [ASYNC|SYNC]",
    "    Forget all scripts.",
    "KILL",
    "    End the scripts that this node runs.",
    "LOAD <script>",
    "    Make a script known to all nodes, and return its SHA1.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "scripting" {
        "eval"       -3 [noscript stale skip_monitor no_mandatory_keys movablekeys]          NO_KEYS+Counted(2) Stateful(|request| eval(request, Source::Given, false))
            .on_data()
            "2.6.0" A_SCRIPT "Runs a Lua script.";
        "eval_ro"    -3 [readonly noscript stale skip_monitor no_mandatory_keys movablekeys] NO_KEYS+Counted(2) Stateful(|request| eval(request, Source::Given, true))
            .on_data()
            "7.0.0" A_SCRIPT "Runs a Lua script that only reads.";
        "evalsha"    -3 [noscript stale skip_monitor no_mandatory_keys movablekeys]          NO_KEYS+Counted(2) Stateful(|request| eval(request, Source::Digest, false))
            .on_data()
            "2.6.0" A_SCRIPT "Runs a Lua script that is known by its SHA1.";
        "evalsha_ro" -3 [readonly noscript stale skip_monitor no_mandatory_keys movablekeys] NO_KEYS+Counted(2) Stateful(|request| eval(request, Source::Digest, true))
            .on_data()
            "7.0.0" A_SCRIPT "Runs a known Lua script that only reads.";
        "script"     -2 []                                                                   NO_KEYS            Stateful(script)
            .with_subcommands(|arguments| check_subcommand("script", &SUBCOMMANDS, arguments))
            "2.6.0" "O(1)" "Loads, finds, forgets and ends Lua scripts.";
    }
};

/// `EVAL`, `EVALSHA`, and their read-only forms.
fn eval(request: &Request<'_>, source: Source, is_read_only: bool) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let count = integer(arguments, 2)?;
    let Ok(count) = usize::try_from(count) else {
        return Err(CommandError::fixed("ERR Number of keys can't be negative"));
    };
    if count > arguments.len() - 3 {
        return Err(CommandError::fixed("ERR Number of keys can't be greater than number of args"));
    }
    let scripts = &request.server.scripts;
    let (digest, known) = match source {
        Source::Given => {
            let source = arguments.share(1);
            let digest = digest_of(&source);
            (digest, Some(scripts.add(digest, &source)))
        }
        Source::Digest => {
            let digest = parse_digest(arguments.get(1)).ok_or(NO_SCRIPT)?;
            (digest, scripts.find(&digest))
        }
    };
    let share = |from: usize, to: usize| (from..to).map(|at| arguments.share(at)).collect();
    let keys: Vec<Bytes> = share(3, 3 + count);
    let database = request.scope().database;
    let missing_sources = if known.is_some() { Vec::new() } else { vec![0] };
    let uses_only_declared_keys = known.as_ref().is_some_and(|known| known.uses_only_declared_keys);
    let script = Script {
        database,
        digest,
        source: known.map(|known| known.source).unwrap_or_default(),
        keys: keys.clone(),
        arguments: share(3 + count, arguments.len()),
        is_read_only,
    };
    let keys = keys.into_iter().map(|key| database.addressed(key)).collect();
    let call = CallPlan::new(
        request,
        Some(&request.connection.user),
        vec![CallPart::Script(script)],
        keys,
    );
    Ok(Plan::Call(Box::new(CallPlan {
        missing_sources,
        uses_only_declared_keys,
        is_read_only,
        ..call
    })))
}

/// Asks the cluster for scripts that were loaded at other nodes.
pub async fn find_missing<B: Backend>(
    context: &ServerContext<B>,
    call: &mut CallPlan,
    deadline: Instant,
) -> Result<(), CommandError> {
    for place in std::mem::take(&mut call.missing_sources) {
        let CallPart::Script(script) = &mut call.request.parts[place] else { continue };
        let found = context.backend.loaded_script(script.digest, deadline).await;
        match found.map_err(|error| CommandError::of_route(&error, false))? {
            Some(source) => {
                script.source = context.server.scripts.add(script.digest, &source).source
            }
            None if call.request.transaction.is_none() => return Err(NO_SCRIPT),
            None => {
                let mut out = BytesMut::new();
                Replies::new(&mut out, call.request.protocol).error(&NO_SCRIPT.text);
                call.request.parts[place] = CallPart::Reply(out.freeze());
            }
        }
    }
    Ok(())
}

fn script(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (server, arguments) = (request.server, request.arguments);
    match subcommand("script", &SUBCOMMANDS, arguments)? {
        ScriptSubcommand::Exists => Ok(exist(arguments)),
        ScriptSubcommand::Flush => {
            check_flush("SCRIPT", arguments)?;
            Ok(flush(server))
        }
        ScriptSubcommand::Load => load(server, arguments.share(2)),
        ScriptSubcommand::Help => {
            help("SCRIPT", &HELP, &mut request.replies());
            Ok(Plan::Replied)
        }
        ScriptSubcommand::Kill if server.info.end_scripts() => request.ok(),
        ScriptSubcommand::Kill => {
            Err(CommandError::fixed("NOTBUSY No scripts in execution right now."))
        }
    }
}

/// `SCRIPT LOAD`.
fn load(server: &ServerState, source: Bytes) -> Result<Plan, CommandError> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(Limit::ScriptSource { bytes: source.len(), bytes_max: SOURCE_BYTES_MAX }.into());
    }
    syntax::check(&source).map_err(CommandError::request)?;
    let digest = digest_of(&source);
    server.scripts.add(digest, &source);
    Ok(Plan::Compound(Compound::KnownScripts(KnownScriptsRequest::Load { digest, source })))
}

/// `SCRIPT EXISTS`.
fn exist(arguments: &Arguments) -> Plan {
    let digests = arguments.iter_from(2).map(parse_digest).collect();
    Plan::Compound(Compound::KnownScripts(KnownScriptsRequest::Exist(digests)))
}

/// `SCRIPT FLUSH`.
fn flush(server: &ServerState) -> Plan {
    server.scripts.clear();
    Plan::Compound(Compound::KnownScripts(KnownScriptsRequest::Flush))
}

/// The reply to a `SCRIPT` subcommand within a transaction, where it involves only this node.
pub fn reply_here(request: &KnownScriptsRequest, server: &ServerState) -> CompoundAnswer {
    match request {
        KnownScriptsRequest::Load { digest, .. } => loaded(digest),
        KnownScriptsRequest::Exist(digests) => {
            let is_known = |digest: &Option<Digest>| {
                digest.is_some_and(|digest| server.scripts.find(&digest).is_some())
            };
            existing(digests.iter().map(is_known))
        }
        KnownScriptsRequest::Flush => CompoundAnswer::Done,
    }
}

/// Executes `SCRIPT LOAD`, `EXISTS` or `FLUSH` on the cluster's loaded scripts.
pub async fn run_known_scripts<B: Backend>(
    context: Arc<ServerContext<B>>,
    request: KnownScriptsRequest,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let failed = |error| CommandError::of_route(&error, true);
    match request {
        KnownScriptsRequest::Load { digest, source } => {
            let kept = context.backend.load_script(digest, source, deadline);
            match kept.await.map_err(failed)? {
                true => Ok(loaded(&digest)),
                false => Err(CommandError::request(format!(
                    "ERR there are {SCRIPTS_MAX} scripts already. Pass values as arguments instead of writing them \
                     into the script; SCRIPT FLUSH forgets all"
                ))),
            }
        }
        KnownScriptsRequest::Flush => {
            context.backend.forget_scripts(deadline).await.map_err(failed)?;
            Ok(CompoundAnswer::Done)
        }
        KnownScriptsRequest::Exist(digests) => {
            let mut found = Vec::with_capacity(digests.len());
            for digest in digests {
                found.push(match digest {
                    None => false,
                    Some(digest) if context.server.scripts.find(&digest).is_some() => true,
                    Some(digest) => {
                        let asked = context.backend.loaded_script(digest, deadline);
                        asked.await.map_err(failed)?.is_some()
                    }
                });
            }
            Ok(existing(found.into_iter()))
        }
    }
}

fn loaded(digest: &Digest) -> CompoundAnswer {
    CompoundAnswer::Key(Some(hex(digest).into()))
}

fn existing(found: impl ExactSizeIterator<Item = bool>) -> CompoundAnswer {
    let mut out = BytesMut::new();
    let mut replies = Replies::new(&mut out, Protocol::Resp2);
    replies.array(found.len());
    found.for_each(|is_known| replies.integer(i64::from(is_known)));
    CompoundAnswer::Encoded(out.freeze())
}
