//! `-o table|json`: results for people or for scripts.
//!
//! Invariant: with `-o json` standard output has one JSON value, or nothing if there is no result. Exit codes are the
//! same in both formats.

pub mod backup_messages;
pub mod tables;

use std::fmt;
use std::io::Write;

use clap::{Args, ValueEnum};
use flotilla::server::process::{Failure, complain};
use flotilla_router::printable;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Table,
    Json,
}

/// The output format of a command and its subcommands.
#[derive(Debug, Clone, Copy, Args)]
pub struct Format {
    /// Output format.
    #[arg(short, long, value_enum, global = true, default_value_t = Output::Table)]
    output: Output,
}

impl Format {
    pub fn is_json(self) -> bool {
        self.output == Output::Json
    }

    /// Prints the result: `value` as JSON, or what `for_people` writes.
    pub fn print(self, value: &impl Serialize, for_people: impl FnOnce()) -> Result<(), Failure> {
        if self.is_json() {
            return print_json(value);
        }
        for_people();
        Ok(())
    }

    /// Prints a line that is not the result, such as progress. With JSON output it goes to standard
    /// error.
    pub fn remark(self, words: fmt::Arguments<'_>) {
        match self.output {
            Output::Json => complain(words),
            Output::Table => say!("{words}"),
        }
    }
}

pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    write_line(&printable::json(&serde_json::to_string_pretty(value).map_err(Failure::runtime)?));
    Ok(())
}

/// Writes a line to standard output as it is. Ignores a closed pipe, as in `flotilla status | head -1`, where `println!`
/// would panic.
pub fn write_line(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}
