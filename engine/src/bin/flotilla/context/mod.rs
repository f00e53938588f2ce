//! `flotilla context`: named clusters, so that their addresses and logins are typed once.
//!
//! * [`file`]: stores the contexts.
//! * [`destination`]: chooses the address and login that a command uses.
//!
//! Invariant: only commands that connect to a node read the contexts file. A node never does.

pub mod destination;
mod file;

use clap::{Args, Subcommand};
use flotilla::server::process::Failure;
use flotilla::settings::{ADMIN_PORT, RESP_PORT, typed};
use flotilla_router::printable;
use serde_json::{Value, json};

use self::destination::LoginArgs;
use self::file::{Context, ContextFile, Contexts};
use crate::output::Format;
use crate::output::tables;

const NAME_BYTES_MAX: usize = 64;

/// Store the addresses and the login of a cluster under a name, and choose the cluster of other commands.
///
/// The contexts are in ~/.config/flotilla/contexts.toml, below XDG_CONFIG_HOME if that is set, or in the file that
/// FLOTILLA_CONTEXT_FILE names. Flags and environment variables take precedence. `flotilla serve` uses no context.
#[derive(Debug, Args)]
pub struct ContextArgs {
    #[command(subcommand)]
    action: Action,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Action {
    Set(SetArgs),
    /// Make a context the current one.
    Use {
        /// The name of the context.
        #[arg(required_unless_present = "none")]
        name: Option<String>,

        /// Use no context: commands go to 127.0.0.1.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts.
    List,
    /// Show a context.
    Show {
        /// The name of the context; default: the one that commands use.
        name: Option<String>,
    },
    /// Remove a context. Its cluster is not affected.
    Remove {
        /// The name of the context.
        name: String,
    },
}

/// Create a context, or change the given values of one. The first context becomes the current one.
///
/// The command also stores --certs, --user and --password-file (the file's name, never the
/// password). An empty value, as in --user '', removes the setting.
#[derive(Debug, Args)]
struct SetArgs {
    /// The name of the context.
    #[arg(value_parser = context_name)]
    name: String,

    /// Admin addresses of one or more nodes, separated by commas.
    #[arg(long, value_name = "HOST:PORT")]
    admin_addr: Vec<String>,

    /// Address of a node for Redis clients.
    #[arg(long, value_name = "HOST:PORT", alias = "resp-addr")]
    addr: Option<String>,
}

fn context_name(text: &str) -> Result<String, String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-._".contains(letter);
    match (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err(format!("write up to {NAME_BYTES_MAX} letters, digits and - . _, like prod")),
    }
}

/// Runs `flotilla context`.
pub fn run(args: &ContextArgs, login: &LoginArgs) -> Result<(), Failure> {
    let file = ContextFile::find().ok_or_else(|| {
        Failure::usage("there is no place for contexts: set HOME or FLOTILLA_CONTEXT_FILE")
    })?;
    let said = match &args.action {
        Action::List => return list(&file, login, args.format),
        Action::Show { name } => return show(&file, name.as_deref(), login, args.format),
        Action::Set(set) => file.change(|contexts| set.apply(contexts, login))?,
        Action::Use { name, .. } => file.change(|contexts| select(contexts, name.as_deref()))?,
        Action::Remove { name } => file.change(|contexts| remove(contexts, name))?,
    };
    args.format.print(&all_json(&file.read()?, login), || say!("{said}"))?;
    destination::warn_of_variables();
    Ok(())
}

impl SetArgs {
    fn apply(&self, contexts: &mut Contexts, login: &LoginArgs) -> Result<String, Failure> {
        let name = &self.name;
        if contexts.contexts.is_empty() {
            contexts.current = Some(name.clone());
        }
        let context = contexts.contexts.entry(name.clone()).or_default();
        if !self.admin_addr.is_empty() {
            context.admin_addr = match &self.admin_addr.join(",")[..] {
                "" => Vec::new(),
                listed => typed::addresses(listed, ADMIN_PORT).map_err(Failure::usage)?,
            };
        }
        let address = |text: &str| typed::address(text, RESP_PORT).map_err(Failure::usage);
        update(&mut context.resp_addr, self.addr.as_deref(), address)?;
        update(&mut context.user, login.user.as_deref(), |name| Ok(name.to_owned()))?;
        update(&mut context.certs, login.certs.as_deref(), |it| existing("--certs", it))?;
        let password_file = login.password_file.as_deref();
        update(&mut context.password_file, password_file, |it| existing("--password-file", it))?;
        if context.admin_addr.is_empty() && context.resp_addr.is_none() {
            return Err(Failure::usage(format!(
                "a context needs an address: flotilla context set {name} --admin-addr HOST:PORT --addr HOST:PORT"
            )));
        }
        Ok(match contexts.current.as_ref() == Some(name) {
            true => format!("context {name} is stored, and is the current one"),
            false => format!("context {name} is stored: `flotilla context use {name}` selects it"),
        })
    }
}

/// Sets a value if its flag is given; an empty one removes it.
fn update(
    value: &mut Option<String>,
    given: Option<&str>,
    parse: impl FnOnce(&str) -> Result<String, Failure>,
) -> Result<(), Failure> {
    if let Some(text) = given {
        *value = (!text.is_empty()).then(|| parse(text)).transpose()?;
    }
    Ok(())
}

/// Checks that `path` exists and makes it absolute, because later commands run in other folders. A
/// path that does not exist is neither stored nor printed: it may be the password itself.
fn existing(flag: &str, path: &str) -> Result<String, Failure> {
    let absolute = std::fs::metadata(path).and_then(|_| std::path::absolute(path));
    let absolute = absolute.map_err(|error| {
        Failure::usage(format!("{flag} must name a path that exists on this machine: {error}"))
    })?;
    absolute.into_os_string().into_string().map_err(|path| {
        Failure::usage(format!("{} is not UTF-8: move it to another folder", path.display()))
    })
}

fn select(contexts: &mut Contexts, name: Option<&str>) -> Result<String, Failure> {
    name.map(|name| contexts.named(name)).transpose()?;
    contexts.current = name.map(str::to_owned);
    Ok(match name {
        Some(name) => format!("the current context is {name}"),
        None => "no context is the current one".to_owned(),
    })
}

fn remove(contexts: &mut Contexts, name: &str) -> Result<String, Failure> {
    contexts.named(name)?;
    contexts.contexts.remove(name);
    Ok(match contexts.current.take_if(|current| current == name) {
        Some(_) => format!("context {name} is removed, and none is the current one"),
        None => format!("context {name} is removed"),
    })
}

fn list(file: &ContextFile, login: &LoginArgs, format: Format) -> Result<(), Failure> {
    let contexts = file.read()?;
    let selected = login.selected(&contexts);
    format.print(&all_json(&contexts, login), || {
        if contexts.contexts.is_empty() {
            return say!("There are no contexts: `flotilla context set` creates one.");
        }
        let mut table = tables::table(&["", "context", "admin addresses", "Redis address", "user"]);
        for (name, context) in &contexts.contexts {
            table.add_tall_row([
                if selected.as_ref() == Some(name) { "*" } else { "" },
                &printable::line(name),
                &context.admin_addr.iter().map(printable::line).collect::<Vec<_>>().join("\n"),
                &printable::line(context.resp_addr.as_deref().unwrap_or("")),
                &printable::line(context.user.as_deref().unwrap_or("")),
            ]);
        }
        say!("{table}");
    })?;
    destination::warn_of_variables();
    Ok(())
}

fn show(
    file: &ContextFile,
    name: Option<&str>,
    login: &LoginArgs,
    format: Format,
) -> Result<(), Failure> {
    let contexts = file.read()?;
    let selected = login.selected(&contexts);
    let name = name.or(selected.as_deref()).ok_or_else(|| {
        Failure::usage("no context is the current one: name one of `flotilla context list`")
    })?;
    let context = contexts.named(name)?;
    format.print(&one_json(name, context, selected.as_deref()), || {
        say!("context {name} in {}", file.path.display());
        let admin_addr = Some(context.admin_addr.join(",")).filter(|it| !it.is_empty());
        for (flag, value) in [
            ("--admin-addr", &admin_addr),
            ("--addr", &context.resp_addr),
            ("--certs", &context.certs),
            ("--user", &context.user),
            ("--password-file", &context.password_file),
        ] {
            value.iter().for_each(|value| say!("  {flag:<15} {}", printable::line(value)));
        }
    })?;
    destination::warn_of_variables();
    Ok(())
}

fn all_json(contexts: &Contexts, login: &LoginArgs) -> Value {
    let selected = login.selected(contexts);
    let all = contexts.contexts.iter();
    all.map(|(name, context)| one_json(name, context, selected.as_deref())).collect()
}

fn one_json(name: &str, context: &Context, selected: Option<&str>) -> Value {
    json!({
        "name": name, "current": selected == Some(name),
        "admin_addr": context.admin_addr, "resp_addr": context.resp_addr,
        "certs": context.certs, "user": context.user, "password_file": context.password_file,
    })
}
