//! `flotilla completions` and `flotilla man`. Both are generated from the command line's
//! definition, so they match `--help`.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use flotilla::server::process::Failure;

/// Print a shell completion script.
///
/// For bash, put `source <(flotilla completions bash)` into ~/.bashrc.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell.
    #[arg(value_enum)]
    shell: Shell,
}

/// Write a manual page for each command.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// The folder for the pages (flotilla.1, flotilla-status.1, …); it is created if necessary.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Runs `flotilla completions`.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Result<(), Failure> {
    // Generate into memory, because the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "flotilla", &mut script);
    let mut out = std::io::stdout().lock();
    match out.write_all(&script).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::runtime(format!("cannot write the script: {error}")))
        }
        _ => Ok(()),
    }
}

/// Runs `flotilla man`.
pub fn man(args: &ManArgs, command: Command) -> Result<(), Failure> {
    let folder = &args.out;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    let written = std::fs::create_dir_all(folder).and_then(|()| write_pages(&command, folder));
    written.map_err(|error| {
        Failure::runtime(format!("cannot write the pages into {}: {error}", folder.display()))
    })
}

/// Writes the manual pages of `command` and its visible subcommands. Each footer names the program,
/// not the subcommand.
fn write_pages(command: &Command, folder: &Path) -> std::io::Result<()> {
    let source = concat!("flotilla ", env!("CARGO_PKG_VERSION"));
    clap_mangen::Man::new(command.clone()).source(source).generate_to(folder)?;
    let mut shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.try_for_each(|subcommand| write_pages(subcommand, folder))
}
