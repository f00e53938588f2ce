//! `flotilla backup`: creates, verifies, lists, restores and exports point-in-time backups.

mod database;
mod restore;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, Subcommand};
use flotilla::KeyRange;
use flotilla::backup::{
    BackupError, BackupFile, BackupInfo, BackupOptions, Encrypted, Progress, Source, Survivor,
    create, has_others, list, open_stopped, read_rows, read_stream_rows, refuse_plain, verify,
    verify_stream, write_to,
};
use flotilla::server::admin::backup::{RemoteSource, share_disk};
use flotilla::server::process::{Failure, complain};
use flotilla::server::resp::split_stored_key;
use flotilla::settings::{Size, typed};
use flotilla::splits::parse_key;
use flotilla_shard::pages::{self, PageId};
use indicatif::{HumanBytes, HumanCount};
use rustix::fs::{Access, access};
use serde_json::json;

use self::restore::RestoreArgs;
use crate::client::target::db_number;
use crate::context::destination::AdminAddr;
use crate::files::ownership::KeptOwner;
use crate::files::secret::{ReadSecretArgs, SecretArgs};
use crate::files::streams::{self, is_output, is_stdin};
use crate::output::backup_messages::{
    failed, info_json, keys, progress, say_damage, say_missing, say_newest_write, time,
};
use crate::output::tables;
use crate::output::{Format, print_json};
use crate::transfer::{DigestArgs, ExportWriter, Row, Selection, StoredCollection};

/// Maximum attempts of a backup that fails with transient errors, such as the loss of a node or
/// leader.
const ATTEMPTS: u32 = 5;

/// Pause between attempts: a new leader needs a second or two.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(3);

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
    List(TargetArgs),
    Restore(RestoreArgs),
    Export(ExportArgs),
}

/// Back up all keys as of one moment, while the cluster runs.
///
/// In a folder, the first backup is full and later ones are incremental. Writes wait for some
/// milliseconds at the start. To resume an interrupted backup, repeat the command.
#[derive(Debug, Args)]
struct CreateArgs {
    /// A folder, a new file, a pipe, or - for standard output. A folder that does not exist yet ends in a slash.
    #[arg(value_name = "TARGET")]
    target: PathBuf,

    #[command(flatten)]
    admin: AdminAddr,

    /// Read the data directory of a stopped node instead of a running cluster. If the cluster has
    /// other nodes, the backup lacks the writes that they acknowledged without this node.
    #[arg(long, value_name = "DIR", conflicts_with = "admin_addr")]
    data_dir: Option<PathBuf>,

    /// The folder for the unencrypted working copy of --data-dir. By default the copy is made
    /// beside the target, or in the data directory itself if the backup is encrypted.
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    copy_dir: Option<PathBuf>,

    /// Skip shards that have no majority, or no usable copy in the data directory, and with --data-dir
    /// also bad blocks. The command lists the missing keys, and exits with code 3.
    #[arg(long)]
    partial: bool,

    /// Write all keys, even if the folder has backups already.
    #[arg(long)]
    full: bool,

    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,

    /// Limit the bytes read from the cluster per second, such as 50MiB.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate: Option<Size>,

    /// Allow a target on the node's own disk. Such a backup is lost with the disk.
    #[arg(long)]
    same_disk: bool,

    #[command(flatten)]
    secret: SecretArgs,

    /// How long to wait for each response; for the first one, at least 45s.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = typed::seconds)]
    timeout: Duration,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
struct TargetArgs {
    /// A folder with backups, one of its files, a pipe, or - for standard input.
    #[arg(value_name = "TARGET")]
    target: PathBuf,

    #[command(flatten)]
    format: Format,

    #[command(flatten)]
    secret: ReadSecretArgs,
}

/// Print the keys of a backup as JSON lines, to inspect them or to import some into a running
/// cluster.
///
/// The format is that of `flotilla export`. If the command ends with an error, the backup is
/// damaged, and lines may be missing.
#[derive(Debug, Args)]
struct ExportArgs {
    /// A backup folder (its newest backup is read), a backup file, a pipe, or - for standard input.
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
}

impl ExportArgs {
    fn run(&self) -> Result<(), Failure> {
        self.secret.apply()?;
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

/// Parses `--rate`. Refuses less than 64 KiB per second, which most likely lacks its unit.
fn rate(text: &str) -> Result<Size, String> {
    let rate: Size = text.parse()?;
    if rate < Size::kib(64) {
        return Err(format!("{rate} a second is too little: write a unit, like 50MiB"));
    }
    Ok(rate)
}

/// False if this process may not write `path`, or something in it that a node writes.
fn is_writable(path: &Path) -> bool {
    let folders = ["", "journal", "store"].map(|name| path.join(name));
    let entries = folders.iter().flat_map(|folder| folder.read_dir()).flatten().flatten();
    let files = entries.map(|entry| entry.path()).filter(|path| path.is_file());
    let mut all = files.chain(folders.iter().cloned());
    all.all(|path| access(path, Access::WRITE_OK).is_ok())
}

/// Runs `flotilla backup`.
pub fn run(args: &BackupArgs) -> Result<(), Failure> {
    match &args.action {
        Action::Create(args) => args.run(),
        Action::Verify(args) => args.secret.apply().and_then(|()| args.verify()),
        Action::List(args) => args.secret.apply().and_then(|()| args.list()),
        Action::Restore(args) => args.run(),
        Action::Export(args) => args.run(),
    }
}

impl CreateArgs {
    fn run(&self) -> Result<(), Failure> {
        if self.format.is_json() && streams::is_stdout(&self.target) {
            return Err(Failure::usage(
                "the backup takes standard output: name a file, or leave out -o json",
            ));
        }
        let is_encrypted = self.secret.apply()?;
        if is_encrypted {
            // Do not resume from an unencrypted file of an earlier attempt: its rows must not enter
            // the encrypted backup.
            refuse_plain();
        }
        if let Some(directory) = &self.data_dir {
            let _owner =
                access(directory, Access::WRITE_OK).is_ok().then(|| KeptOwner::of(directory));
            return self.run_stopped(directory, is_encrypted);
        }
        let mut attempt = 1;
        loop {
            let back_up = |mut source: RemoteSource| {
                self.write(&mut source, is_encrypted)?;
                source.report_done();
                Ok(())
            };
            let error = match self.begin().and_then(back_up) {
                Ok(()) => return Ok(()),
                Err(Stop::Failure(failure)) => return Err(failure),
                Err(Stop::Backup(error)) => error,
            };
            if !error.is_passing() || attempt == ATTEMPTS || is_output(&self.target) {
                return Err(failed(&error));
            }
            let hint = match error.lacks_majority() && !self.partial {
                true => ". To leave out shards without a majority, add --partial",
                false => "",
            };
            complain(format_args!("{error}; trying again, with what was read so far{hint}"));
            attempt += 1;
            std::thread::sleep(ATTEMPT_PAUSE);
        }
    }

    /// Begins the backup on the first of the given nodes that accepts it.
    fn begin(&self) -> Result<RemoteSource, Stop> {
        let mut last = None;
        for address in &self.admin.find()?.addresses {
            let begin =
                if self.partial { RemoteSource::begin_partial } else { RemoteSource::begin };
            match begin(address, self.timeout) {
                Ok(source) => {
                    self.check_disk(source.shares_disk_with(&self.target))?;
                    return Ok(source);
                }
                Err(error) => last = Some(error),
            }
        }
        Err(Stop::Backup(last.expect("there is at least one address")))
    }

    fn check_disk(&self, is_shared: bool) -> Result<(), Failure> {
        if !is_shared || self.same_disk || is_output(&self.target) {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "{} is on the disk of the node: the backup would be lost with the data. Choose a place on another disk \
             or machine, or add --same-disk",
            self.target.display()
        )))
    }

    /// Backs up a stopped node's data directory, by opening it in this process without listening on
    /// any port.
    fn run_stopped(&self, directory: &Path, is_encrypted: bool) -> Result<(), Failure> {
        self.check_disk(share_disk(directory, &self.target))?;
        // Opening a directory in place needs no space, but writes to it, and accepts no loss.
        let needs_copy = self.partial || self.copy_dir.is_some() || !is_writable(directory);
        if has_others(directory).map_err(Failure::usage)? || needs_copy {
            return self.run_survivor(directory, is_encrypted);
        }
        let engine = open_stopped(directory).map_err(Failure::usage)?;
        let written = match engine.take_cut() {
            Ok(mut source) => self.write(&mut source, is_encrypted),
            Err(error) => Err(Stop::Backup(error)),
        };
        let stopped = engine.shutdown().map_err(Failure::runtime);
        written.map_err(|stop| match stop {
            Stop::Failure(failure) => failure,
            Stop::Backup(error) => failed(&error),
        })?;
        stopped
    }

    /// Backs up a stopped node from a working copy of its data directory.
    fn run_survivor(&self, directory: &Path, is_encrypted: bool) -> Result<(), Failure> {
        let place = match is_output(&self.target) {
            true => std::env::temp_dir().join("flotilla"),
            false => std::path::absolute(&self.target).map_err(Failure::usage)?,
        };
        let survivor = match &self.copy_dir {
            Some(folder) => Survivor::open(directory, &folder.join("flotilla"), self.partial),
            None if is_encrypted => Survivor::open_within(directory, &place, self.partial),
            None => Survivor::open(directory, &place, self.partial),
        };
        let survivor = survivor.map_err(|error| match error.cause() {
            BackupError::Io(_) | BackupError::Unstored(_) => Failure::runtime(format!(
                "{error}\n--copy-dir names another folder for the working copy, which is not encrypted"
            )),
            _ => failed(&error),
        })?;
        if survivor.has_lost_blocks()
            && (self.target.is_dir() || self.target.to_string_lossy().ends_with('/'))
        {
            say_damage(&survivor.damage());
            return Err(Failure::runtime(
                "in a folder, this backup would pass for the newest whole one: name a file elsewhere",
            ));
        }
        let written = match survivor.take_cut() {
            Ok(mut source) => self.write(&mut source, is_encrypted),
            Err(error) => Err(Stop::Backup(error)),
        };
        written.map_err(|stop| match stop {
            Stop::Failure(failure) => failure,
            Stop::Backup(error) => failed(&error),
        })?;
        say_newest_write(survivor.newest_write());
        say_damage(&survivor.damage());
        Ok(())
    }

    fn write(&self, source: &mut dyn Source, is_encrypted: bool) -> Result<(), Stop> {
        let bar = progress(true);
        let begun = Instant::now();
        let mut on_progress = |progress: &Progress| {
            bar.set_length(progress.keys_estimate.max(progress.keys));
            bar.set_position(progress.keys);
            if let Some(rate) = self.rate {
                let due = progress.bytes_read as f64 / rate.get().max(1) as f64;
                std::thread::sleep(Duration::from_secs_f64(due).saturating_sub(begun.elapsed()));
            }
        };
        if is_output(&self.target) {
            let info = self.write_stream(source, is_encrypted, &mut on_progress)?;
            bar.finish_and_clear();
            complain(format_args!("wrote {}", keys(info.keys)));
            say_missing(&info.missing);
            return Ok(self.format.print(&info_json(&info), || ())?);
        }
        let options = BackupOptions::default().full(self.full).replacing(self.force);
        let options = options.encrypted(is_encrypted);
        let file = create(source, &self.target, options, &mut on_progress)?;
        bar.finish_and_clear();
        let result = file_json(&file);
        if let Some(damage) = file.replaced {
            complain(format_args!("{damage}: it can no longer be a base, so this backup is full"));
        }
        let info = file.info?;
        let kind =
            if info.base.is_some() { ", only what changed since the last backup" } else { "" };
        let (path, size) = (file.path.display(), HumanBytes(file.file_bytes));
        self.format.print(&result, || say!("{path}: {} in {size}{kind}", keys(info.keys)))?;
        say_missing(&info.missing);
        Ok(())
    }

    /// Writes a full backup to standard output, a pipe or a device.
    fn write_stream(
        &self,
        source: &mut dyn Source,
        is_encrypted: bool,
        on_progress: &mut dyn FnMut(&Progress),
    ) -> Result<BackupInfo, Stop> {
        let unwritten = |error: BackupError| -> Stop {
            let BackupError::Io(error) = error else { return error.into() };
            let place = match self.target == Path::new("-") {
                true => "standard output".into(),
                false => self.target.to_string_lossy(),
            };
            Failure::runtime(format!("cannot write {place}: {error}")).into()
        };
        let out = streams::output(&self.target).map_err(|error| unwritten(error.into()))?;
        if out.is_terminal() {
            let text = "a backup is not text: redirect standard output, or name a file";
            return Err(Failure::usage(text).into());
        }
        let mut out = io::BufWriter::with_capacity(1 << 20, out);
        let info = match is_encrypted {
            true => {
                let mut out = Encrypted::new(&mut out).map_err(|error| unwritten(error.into()))?;
                let info = write_to(source, &mut out, on_progress).map_err(unwritten)?;
                out.finish().map_err(|error| unwritten(error.into()))?;
                info
            }
            false => write_to(source, &mut out, on_progress).map_err(unwritten)?,
        };
        out.flush().map_err(|error| unwritten(error.into()))?;
        Ok(info)
    }
}

/// Why a backup attempt failed.
enum Stop {
    Failure(Failure),
    Backup(BackupError),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failure(failure)
    }
}

impl From<BackupError> for Stop {
    fn from(error: BackupError) -> Stop {
        Stop::Backup(error)
    }
}

impl TargetArgs {
    fn verify(&self) -> Result<(), Failure> {
        if is_stdin(&self.target) {
            return self.verify_stdin();
        }
        let files = verify(&self.target).map_err(|error| failed(&error))?;
        self.print(&files, "whole")?;
        let bad = files.iter().filter(|file| file.info.is_err()).count();
        match bad {
            0 => Ok(()),
            bad => Err(Failure::runtime(format!(
                "{bad} of {} backups cannot be restored",
                files.len()
            ))),
        }
    }

    fn verify_stdin(&self) -> Result<(), Failure> {
        let info = verify_stream(io::stdin()).map_err(|error| failed(&error))?;
        let mut view = info_json(&info);
        view["file"] = "-".into();
        self.format
            .print(&[view], || say!("whole: {}, as of {}", keys(info.keys), time(info.created)))
    }

    fn list(&self) -> Result<(), Failure> {
        if is_stdin(&self.target) {
            return self.verify_stdin();
        }
        let files = list(&self.target).map_err(|error| failed(&error))?;
        self.print(&files, "")
    }

    fn print(&self, files: &[BackupFile], sound: &str) -> Result<(), Failure> {
        if self.format.is_json() {
            return print_json(&files.iter().map(file_json).collect::<Vec<_>>());
        }
        let mut table =
            tables::table(&["file", "as of", "cluster", "#shards", "#keys", "#size", "has", ""]);
        for file in files {
            let name = file.path.file_name().unwrap_or(file.path.as_os_str()).to_string_lossy();
            let size = HumanBytes(file.file_bytes).to_string();
            let row = match &file.info {
                Ok(info) => [
                    name.into_owned(),
                    time(info.created),
                    format!("{} {:08x}", info.cluster_name, info.cluster_id >> 32),
                    info.shards.to_string(),
                    if info.keys > 0 { HumanCount(info.keys).to_string() } else { String::new() },
                    size,
                    content(info, files),
                    sound.to_owned(),
                ],
                Err(error) => {
                    let [created, cluster, shards, keys, has] = Default::default();
                    let error = error.cause().to_string();
                    [name.into_owned(), created, cluster, shards, keys, size, has, error]
                }
            };
            table.add_row(row);
        }
        say!("{table}");
        Ok(())
    }
}

/// Describes a backup's content for the list: all keys, the changes since its base backup, or the
/// number of missing shards.
fn content(info: &BackupInfo, files: &[BackupFile]) -> String {
    if !info.missing.is_empty() {
        return format!("not the keys of {} shards", info.missing.len());
    }
    let Some(base) = info.base else { return "all keys".to_owned() };
    let infos = files.iter().filter_map(|file| file.info.as_ref().ok());
    match infos.into_iter().find(|other| other.id == base) {
        Some(base) => format!("changes since {}", time(base.created)),
        None => "changes".to_owned(),
    }
}

fn file_json(file: &BackupFile) -> serde_json::Value {
    let mut view = match &file.info {
        Ok(info) => info_json(info),
        Err(error) => json!({ "error": error.to_string() }),
    };
    view["file"] = file.path.to_string_lossy().into();
    view["file_bytes"] = file.file_bytes.into();
    view
}
