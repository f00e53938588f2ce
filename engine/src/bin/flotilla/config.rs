//! `flotilla config`: checks or prints the effective settings without starting anything.

use clap::{Args, Subcommand};
use flotilla::settings::Loaded;

use flotilla::server::process::{Failure, SettingsArgs, check_files, complain};
use serde_json::{Map, Value, json};

use crate::output::{Format, print_json};

/// Arguments of `flotilla config`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check the configuration file, environment, flags, and the files that they name; exit code 2
    /// if they are invalid.
    Check(SettingsArgs),
    /// Print all effective settings as TOML, with the source of each value.
    Print(SettingsArgs),
}

/// Runs `flotilla config`.
pub fn run(args: &ConfigArgs) -> Result<(), Failure> {
    match &args.command {
        ConfigCommand::Check(settings) => {
            let loaded = settings.load()?;
            warn(&loaded);
            let settings = &loaded.settings;
            let report = check_files(settings);
            for warning in &report.warnings {
                complain(format_args!("flotilla: warning: {warning}"));
            }
            if !report.problems.is_empty() {
                return Err(Failure::usage(report.problems.join("\n")));
            }
            let nodes = settings.peers.len().max(settings.founders.len()).max(1);
            let (node, cluster) = (settings.node_id, &settings.cluster_name);
            let result = json!({ "node_id": node, "nodes": nodes, "cluster_name": cluster });
            let own = settings.peer_public_addr();
            args.format.print(&result, || match settings.founder_id() {
                _ if settings.founders.is_empty() => {
                    say!("ok: node {node} of {nodes} in cluster {cluster}")
                }
                Some(_) => say!("ok: {own} is one of the {nodes} founders of cluster {cluster}"),
                None => say!(
                    "ok: {own} is not one of the {nodes} founders of cluster {cluster}, and joins them"
                ),
            })
        }
        ConfigCommand::Print(settings) => {
            let loaded = settings.load()?;
            warn(&loaded);
            let text = loaded.to_toml();
            if !args.format.is_json() {
                say!("{}", text.trim_end());
                return Ok(());
            }
            let settings: toml::Table = text.parse().map_err(Failure::runtime)?;
            let origins = loaded.origins.iter();
            let origins: Map<String, Value> =
                origins.map(|(key, origin)| (key.to_string(), origin.to_string().into())).collect();
            print_json(&json!({ "settings": settings, "origins": origins }))
        }
    }
}

fn warn(loaded: &Loaded) {
    for variable in &loaded.ignored_variables {
        let warning = "is unknown and ignored";
        complain(format_args!("flotilla: warning: environment variable {variable} {warning}"));
    }
    for note in &loaded.notes {
        complain(format_args!("flotilla: warning: {note}"));
    }
}
