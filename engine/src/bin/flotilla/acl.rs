//! `flotilla acl`: shows and changes the users of a cluster. A node on this machine needs no login.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use flotilla::server::local::connect;
use flotilla::server::process::Failure;
use flotilla::splits::escape_key;
use flotilla_router::printable;
use serde_json::Value;

use crate::client::resp::{Client, Reply};
use crate::client::target::Target;
use crate::context::destination::{Destination, Origin, Port, is_context_named};
use crate::output::Format;

/// Shows and changes the users of a cluster, as Redis' ACL does.
///
/// Without --addr and --context, the command uses the local node that owns the data directory. The
/// node's system user and root need no login there. If the directory does not exist, the command
/// logs in at FLOTILLA_RESP_ADDR or the current context.
#[derive(Debug, Args)]
pub struct AclArgs {
    /// The data directory of a node that runs on this machine; default: FLOTILLA_DATA_DIR, or flotilla-data.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Log in to this node instead: HOST:PORT for Redis clients.
    #[arg(long, value_name = "HOST:PORT")]
    addr: Option<String>,

    /// Read a password from standard input, and add it to the user.
    #[arg(long)]
    password_stdin: bool,

    #[command(flatten)]
    format: Format,

    /// LIST, USERS, GETUSER ann, SETUSER ann on +@read '~app:*', DELUSER ann, and others: see HELP.
    #[arg(
        value_name = "ARGUMENT",
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    arguments: Vec<String>,
}

/// Runs `flotilla acl`.
pub fn run(args: &AclArgs) -> Result<(), Failure> {
    // No Redis ACL rule looks like an option, so such a word is a misplaced option.
    let is_format = |pair: &&[String]| pair[0] == "-o" && ["json", "table"].contains(&&*pair[1]);
    let format = args.arguments.windows(2).find(is_format).map(|pair| &pair[0]);
    if let Some(option) = args.arguments.iter().find(|word| word.starts_with("--")).or(format) {
        return Err(Failure::usage(format!(
            "options come before the first word of the command: flotilla acl {option} … {}",
            args.arguments[0]
        )));
    }
    let mut words = vec!["ACL".to_owned()];
    words.extend(args.arguments.iter().cloned());
    if args.password_stdin {
        let mut password = String::new();
        std::io::stdin().read_to_string(&mut password).map_err(|error| {
            Failure::usage(format!("cannot read a password from standard input: {error}"))
        })?;
        let password = password.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(Failure::usage(
                "standard input has no password: flotilla acl genpass makes one",
            ));
        }
        words.push(format!(">{password}"));
    }
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    match args.call(&words)? {
        Reply::Error(text) => Err(Failure::runtime(text)),
        reply => args.format.print(&as_json(&reply), || show(&reply, 0)),
    }
}

impl AclArgs {
    fn call(&self, words: &[&[u8]]) -> Result<Reply, Failure> {
        let variable = std::env::var_os("FLOTILLA_DATA_DIR").filter(|value| !value.is_empty());
        let named = self.data_dir.clone().or(variable.map(PathBuf::from));
        let directory = named.as_deref().unwrap_or(Path::new("flotilla-data"));
        let is_remote = self.addr.is_some() || (is_context_named() && self.data_dir.is_none());
        // Access without a login must remain possible: it is how an operator resets a lost
        // password.
        if !is_remote && (named.is_some() || directory.exists()) {
            return call_locally(directory, words);
        }
        let destination = Destination::find(Port::Redis, self.addr.iter().cloned().collect())?;
        if destination.origin == Origin::Default {
            return call_locally(directory, words);
        }
        if ["setuser", "deluser"].iter().any(|it| self.arguments[0].eq_ignore_ascii_case(it)) {
            destination.announce();
        }
        Target::of(&destination.addresses[0]).connect()?.call(words)
    }
}

fn call_locally(data_dir: &Path, words: &[&[u8]]) -> Result<Reply, Failure> {
    let directory = data_dir.display();
    let stream = connect(data_dir).map_err(|error| {
        Failure::runtime(format!(
            "no node of this machine answers in {directory}: {error}. Name the data directory of one that runs, as \
             its user or root (--data-dir), or log in to any node (--addr)"
        ))
    })?;
    Client::over(stream)
        .call(words)
        .map_err(|error| Failure::runtime(format!("the node in {directory}: {error}")))
}

/// Converts a Redis reply to JSON. Bytes that are not UTF-8 are written `\xNN`.
fn as_json(reply: &Reply) -> Value {
    match reply {
        Reply::Simple(text) | Reply::Bulk(Some(text)) => {
            std::str::from_utf8(text).map_or_else(|_| escape_key(text), str::to_owned).into()
        }
        Reply::Error(text) => text.as_str().into(),
        Reply::Integer(number) => (*number).into(),
        Reply::Bulk(None) => Value::Null,
        Reply::List(items) => items.iter().map(as_json).collect(),
    }
}

/// Prints each value of a Redis reply on a line, and indents nested lists.
fn show(reply: &Reply, depth: usize) {
    let indent = "  ".repeat(depth);
    match reply {
        Reply::Simple(text) | Reply::Bulk(Some(text)) => {
            say!("{indent}{}", printable::line(String::from_utf8_lossy(text)));
        }
        Reply::Error(text) => say!("{indent}{text}"),
        Reply::Integer(number) => say!("{indent}{number}"),
        Reply::Bulk(None) => say!("{indent}(none)"),
        Reply::List(items) => {
            items.iter().for_each(|item| show(item, depth + usize::from(is_nested(item))))
        }
    }
}

fn is_nested(reply: &Reply) -> bool {
    matches!(reply, Reply::List(_))
}
