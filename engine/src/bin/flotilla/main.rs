//! The `flotilla` binary: a file or folder for each group of subcommands. They share `client`, `context`, `files` and
//! `output`.
//!
//! Exit codes: 0 for success, 1 for a failure while running, 2 for a wrong command line or
//! configuration, 3 if the result lacks keys, which `--partial` permits. Results go to standard
//! output, everything else to standard error.
#![forbid(unsafe_code)]

/// Prints human-readable text to standard output, escaping control characters other than line ends.
/// Pass untrusted text through `printable::line` first; tables do so themselves.
macro_rules! say {
    () => {
        crate::output::write_line("")
    };
    ($($words:tt)*) => {
        crate::output::write_line(&flotilla_router::printable::lines(format_args!($($words)*)))
    };
}

mod acl;
mod backup;
mod cert;
mod client;
mod cluster;
mod config;
mod context;
mod demo;
mod diagnosis;
mod files;
mod inspect;
mod keys;
mod manual;
mod output;
mod recover;
mod transfer;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory, Parser, Subcommand};

use flotilla::server::process::{Failure, ServeArgs, arguments, complain, finish_logging, serve};

use crate::context::destination::{LoginArgs, explain_login};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A sharded, replicated, durable key-value store that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(
    name = "flotilla",
    version,
    long_version = LONG_VERSION.as_str(),
    propagate_version = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,

    #[command(flatten)]
    login: LoginArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster of three nodes in this process, put load on it, and show its shards split and a node join.
    Demo(demo::DemoArgs),
    /// Run one node.
    Serve(ServeArgs),
    /// Show the state of running nodes and how many node failures the cluster survives.
    Status(cluster::status::StatusArgs),
    Top(diagnosis::top::TopArgs),
    Explain(diagnosis::explain::ExplainArgs),
    Slow(diagnosis::slow::SlowArgs),
    Events(diagnosis::events::EventsArgs),
    /// List, drain, replace and remove nodes, and check whether one may be stopped.
    Node(cluster::node::NodeArgs),
    /// Show which shards split, merge or move next and why; pause and resume that; prefer leaders.
    Placement(cluster::placement::PlacementArgs),
    /// Print the value of a key, unchanged.
    Get(keys::GetArgs),
    /// Store a value under a key.
    Put(keys::PutArgs),
    /// Remove the given keys, or all keys with a prefix; prints how many existed.
    Delete(keys::delete::DeleteArgs),
    /// Print keys and values, one row per line.
    Scan(keys::ScanArgs),
    /// Back up all keys, and list, verify and restore backups.
    Backup(backup::BackupArgs),
    Recover(recover::RecoverArgs),
    Export(transfer::ExportArgs),
    Import(transfer::ImportArgs),
    /// Check the data directory of a stopped node for damage.
    Inspect(inspect::InspectArgs),
    /// Compare the replicas of all shards, and rebuild any that a majority contradicts. Ctrl-C ends only this command.
    Verify(cluster::verify::VerifyArgs),
    /// List the shards of a running cluster, and split or merge them by hand.
    Shard(cluster::shard::ShardArgs),
    /// Show or control the upgrade of running nodes to the next data format.
    Upgrade(cluster::upgrade::UpgradeArgs),
    Acl(acl::AclArgs),
    /// Create certificates for TLS, and show them.
    Cert(cert::CertArgs),
    /// Check or print the configuration without starting anything.
    Config(config::ConfigArgs),
    Context(context::ContextArgs),
    Completions(manual::CompletionsArgs),
    Man(manual::ManArgs),
}

/// The version on the first line, as `-V` prints it, and then details of the build.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), flotilla::COMMIT);
    let [oldest, newest] = flotilla::FORMATS;
    format!("{version}\ncommit {commit}\nreads and writes formats {oldest} to {newest}")
});

fn main() -> ExitCode {
    let result = run(arguments::<Cli>());
    let code = match result {
        Ok(()) if output::backup_messages::lacks_keys() => ExitCode::from(3),
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            complain(format_args!("flotilla: {failure}"));
            explain_login();
            failure.exit_code()
        }
    };
    finish_logging();
    code
}

fn run(cli: Cli) -> Result<(), Failure> {
    let is_node = matches!(cli.command, Command::Serve(_) | Command::Config(_) | Command::Demo(_));
    if is_node && cli.login.context.is_some() {
        return Err(Failure::usage(
            "--context is for commands that connect to a node: a node takes its settings from --config",
        ));
    }
    cli.login.keep();
    match cli.command {
        Command::Demo(args) => demo::run(&args),
        Command::Serve(args) => serve(&args),
        Command::Status(args) => cluster::status::run(&args),
        Command::Top(args) => diagnosis::top::run(&args),
        Command::Explain(args) => diagnosis::explain::run(&args),
        Command::Slow(args) => diagnosis::slow::run(&args),
        Command::Events(args) => diagnosis::events::run(&args),
        Command::Node(args) => cluster::node::run(&args),
        Command::Placement(args) => cluster::placement::run(&args),
        Command::Get(args) => keys::get(&args),
        Command::Put(args) => keys::put(&args),
        Command::Delete(args) => keys::delete::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Scan(args) => keys::scan(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Export(args) => transfer::export(&args),
        Command::Import(args) => transfer::import(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Verify(args) => cluster::verify::run(&args),
        Command::Shard(args) => cluster::shard::run(&args),
        Command::Upgrade(args) => cluster::upgrade::run(&args),
        Command::Acl(args) => acl::run(&args),
        Command::Cert(args) => cert::run(&args, &cli.login.certs_folder()?),
        Command::Config(args) => config::run(&args),
        Command::Context(args) => context::run(&args, &cli.login),
        Command::Completions(args) => manual::completions(&args, Cli::command()),
        Command::Man(args) => manual::man(&args, Cli::command()),
    }
}
