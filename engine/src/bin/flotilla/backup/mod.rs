//! `flotilla backup`: creates, verifies, lists, restores and exports point-in-time backups.

mod create;
mod database;
mod list;
mod restore;
mod spreading;
mod target;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use flotilla::KeyRange;
use flotilla::backup::{BackupError, read_rows, read_stream_rows};
use flotilla::server::process::{Failure, complain};
use flotilla::server::resp::split_stored_key;
use flotilla::splits::parse_key;
use flotilla_shard::pages::{self, PageId};

use self::create::CreateArgs;
use self::list::{ListArgs, TargetArgs};
use self::restore::RestoreArgs;
use self::target::{BucketArgs, warn_of_unreadable};
use crate::client::target::db_number;
use crate::files::secret::ReadSecretArgs;
use crate::files::streams::{self, is_stdin};
use crate::output::backup_messages::{failed, keys, say_missing};
use crate::transfer::{DigestArgs, ExportWriter, Row, Selection, StoredCollection};

/// Arguments of `flotilla backup`.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Create(CreateArgs),
    /// Read backups completely, and check every row.
    Verify(TargetArgs),
    /// List the backups in a folder, or describe a file.
    List(ListArgs),
    Restore(RestoreArgs),
    Export(ExportArgs),
}

/// Print the keys of a backup as JSON lines, to inspect them or to import some into a running
/// cluster.
///
/// The format is that of `flotilla export`. If the command ends with an error, the backup is
/// damaged, and lines may be missing.
#[derive(Debug, Args)]
struct ExportArgs {
    /// A backup folder or s3://BUCKET/FOLDER/ (its newest backup is read), a backup file, a pipe, or - for standard input.
    #[arg(value_name = "TARGET")]
    target: PathBuf,

    /// Only keys with this prefix, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,

    /// Only keys of this database.
    #[arg(long, value_name = "N", value_parser = db_number)]
    db: Option<u8>,

    /// Only keys from KEY on, written as in `missing` and `damaged` lines.
    #[arg(long, value_name = "KEY", default_value = "")]
    from: String,

    /// Only keys below KEY.
    #[arg(long, value_name = "KEY")]
    below: Option<String>,

    #[command(flatten)]
    digest: DigestArgs,

    #[command(flatten)]
    secret: ReadSecretArgs,
    #[command(flatten)]
    bucket: BucketArgs,
}

impl ExportArgs {
    fn run(&self) -> Result<(), Failure> {
        self.secret.apply()?;
        self.bucket.apply(&self.target)?;
        warn_of_unreadable(&self.target)?;
        let selection = Selection::new(&self.prefix, self.db)?;
        let range = KeyRange {
            start: parse_key(&self.from).map_err(Failure::usage)?,
            end: self.below.as_deref().map(parse_key).transpose().map_err(Failure::usage)?,
        };
        let out = streams::output(Path::new("-")).map_err(Failure::runtime)?;
        let mut out = ExportWriter::new(out, &self.digest);
        let (mut count, mut collection) = (0, None::<StoredCollection>);
        let mut write = |stored: Bytes, row: flotilla_shard::Row| {
            if let Some(page) = PageId::of(&stored).filter(|_| pages::is_name(&stored)) {
                return collection.as_mut().map_or(Ok(()), |it| it.add(page, &row.value));
            }
            collection.take().map_or(Ok(()), |complete| complete.write(&mut out))?;
            let stored = pages::into_unaliased(stored);
            let (db, key) = split_stored_key(&stored);
            if !selection.has(db, key) || !range.encloses(&stored) {
                return Ok(());
            }
            count += 1;
            if row.flags != 0 {
                collection = Some(StoredCollection::new(db, stored.slice_ref(key), row));
                return Ok(());
            }
            let expires_at_ms = row.expires_at_ms;
            Row { db, key: key.into(), value: row.value.into(), expires_at_ms }.write(&mut out)
        };
        let read = match is_stdin(&self.target) {
            true => read_stream_rows(io::stdin(), &mut write),
            false => read_rows(&self.target, &mut write),
        };
        let end =
            || collection.map_or(Ok(()), |last| last.write(&mut out)).and_then(|()| out.finish());
        match read.and_then(|info| Ok((end()?, info))) {
            // The reader closed the pipe.
            Err(BackupError::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            Err(error) => Err(failed(&error)),
            Ok(((), info)) => {
                complain(format_args!("exported {}", keys(count)));
                say_missing(&info.missing);
                Ok(())
            }
        }
    }
}

/// Runs `flotilla backup`.
pub fn run(args: &BackupArgs) -> Result<(), Failure> {
    match &args.action {
        Action::Create(args) => args.run(),
        Action::Verify(args) => args.verify(),
        Action::List(args) => args.run(),
        Action::Restore(args) => args.run(),
        Action::Export(args) => args.run(),
    }
}
