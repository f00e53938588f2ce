//! `flotilla backup create`: writes a backup of a running cluster or a stopped node, and deletes old ones.

use std::io::{self, IsTerminal, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use flotilla::backup::{
    BackupError, BackupFile, BackupInfo, BackupOptions, Encrypted, Progress, Source, Survivor,
    check_target, create, delete_unneeded, has_others, is_url, open_stopped, refuse_plain,
    write_to,
};
use flotilla::server::admin::backup::{CLOCKS_APART_MAX, RemoteSource, share_disk};
use flotilla::server::process::{Failure, complain};
use flotilla::settings::{Size, typed};
use indicatif::HumanBytes;
use rustix::fs::{Access, access};

use super::list::file_json;
use super::target::{BucketArgs, is_folder, keep_count, require_folder};
use crate::context::destination::AdminAddr;
use crate::files::ownership::KeptOwner;
use crate::files::secret::SecretArgs;
use crate::files::streams::{self, is_output};
use crate::output::Format;
use crate::output::backup_messages::{
    failed, info_json, keys, lacks_keys, progress, say_damage, say_missing, say_newest_write, time,
};

/// Maximum attempts of a backup that fails with transient errors, such as the loss of a node or
/// leader.
const ATTEMPTS: u32 = 5;

/// Pause between attempts: a new leader needs a second or two.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(3);

/// Back up all keys as of one moment, while the cluster runs.
///
/// In a folder, the first backup is full and later ones are incremental. Writes wait for some
/// milliseconds at the start. To resume an interrupted backup, repeat the command.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// A folder, s3://BUCKET/FOLDER/, a new file, a pipe, or - for standard output. A folder that does not exist yet ends in a slash.
    #[arg(value_name = "TARGET")]
    target: PathBuf,

    #[command(flatten)]
    admin: AdminAddr,

    /// Read the data directory of a stopped node instead of a running cluster. If the cluster has
    /// other nodes, the backup lacks the writes that they acknowledged without this node.
    #[arg(long, value_name = "DIR", conflicts_with = "admin_addr")]
    data_dir: Option<PathBuf>,

    /// The folder for the unencrypted working copy of --data-dir. By default the copy is made
    /// beside the target, or in the data directory itself if the backup is encrypted or goes to a bucket.
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    copy_dir: Option<PathBuf>,

    /// Skip shards that have no majority, or no usable copy in the data directory, and with --data-dir
    /// also bad blocks. The command lists the missing keys, and exits with code 3.
    #[arg(long)]
    partial: bool,

    /// Write all keys, even if the folder has backups already.
    #[arg(long)]
    full: bool,

    /// Afterwards delete old backups of the folder. The newest N stay, the newest two full ones, partial and renamed ones, and
    /// their bases.
    #[arg(long, value_name = "N", value_parser = keep_count)]
    keep_last: Option<NonZeroUsize>,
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
    #[command(flatten)]
    bucket: BucketArgs,

    /// How long to wait for each response; for the first one, at least 45s.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = typed::seconds)]
    timeout: Duration,

    #[command(flatten)]
    format: Format,
}

impl CreateArgs {
    pub(super) fn run(&self) -> Result<(), Failure> {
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
        self.bucket.apply(&self.target)?;
        self.keep_last.map_or(Ok(()), |_| require_folder(&self.target))?;
        let options =
            BackupOptions::default().full(self.full).replacing(self.force).encrypted(is_encrypted);
        check_target(&self.target, options).map_err(|error| failed(&error))?;
        let stored = match &self.data_dir {
            Some(directory) => {
                let _owner =
                    access(directory, Access::WRITE_OK).is_ok().then(|| KeptOwner::of(directory));
                self.run_stopped(directory, options)?
            }
            None => self.run_live(options)?,
        };
        match stored.zip(self.keep_last) {
            Some((new, keep_last)) if !lacks_keys() => self.delete_old(&new, keep_last),
            _ => Ok(()),
        }
    }

    fn delete_old(&self, new: &BackupFile, keep_last: NonZeroUsize) -> Result<(), Failure> {
        let stopped = "the backup is stored, but deleting old ones has stopped";
        let deleted = delete_unneeded(new, keep_last).map_err(|error| {
            Failure::runtime(format!("{stopped}: {error}\nMend that file, or move it away"))
        })?;
        for path in deleted {
            self.format.remark(format_args!("deleted {}", path.display()));
        }
        Ok(())
    }

    /// Backs up the running cluster, in several attempts if need be.
    fn run_live(&self, mut options: BackupOptions) -> Result<Option<BackupFile>, Failure> {
        let (mut attempt, mut bad_base) = (1, None);
        loop {
            let back_up = |mut source: RemoteSource| {
                self.write(&mut source, options).inspect(|_| source.report_done())
            };
            let error = match self.begin().and_then(back_up) {
                Ok(mut stored) => {
                    if let Some(file) = &mut stored {
                        file.replaced = file.replaced.take().or(bad_base);
                    }
                    return Ok(stored);
                }
                Err(Stop::Failure(failure)) => return Err(failure),
                // The first shards are released already, so the full backup needs a new backup point.
                Err(Stop::Backup(error @ (BackupError::BadBase(_) | BackupError::HeavyBase))) => {
                    if let BackupError::BadBase(damage) = error {
                        say_bad_base(bad_base.insert(*damage));
                    }
                    options = options.full(true);
                    continue;
                }
                Err(Stop::Backup(error)) => error,
            };
            if !error.is_passing() || attempt == ATTEMPTS || is_output(&self.target) {
                return Err(failed(&error));
            }
            let hint = match error.lacks_majority() && !self.partial {
                true => ". To leave out shards without a majority, add --partial",
                false => "",
            };
            let reused = if is_url(&self.target) { "" } else { ", with what was read so far" };
            complain(format_args!("{error}; trying again{reused}{hint}"));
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
                    if let Some([node, own]) = source.differing_clocks().map(|both| both.map(time))
                    {
                        complain(format_args!(
                            "warning: the clock of {address} shows {node}, and this machine's {own}. The backup takes the earlier time: correct the wrong clock"
                        ));
                    }
                    return Ok(source.releasing_shards());
                }
                Err(error) => last = Some(error),
            }
        }
        Err(Stop::Backup(last.expect("there is at least one address")))
    }

    fn check_disk(&self, is_shared: bool) -> Result<(), Failure> {
        if !is_shared || self.same_disk || is_url(&self.target) || is_output(&self.target) {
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
    fn run_stopped(
        &self,
        directory: &Path,
        options: BackupOptions,
    ) -> Result<Option<BackupFile>, Failure> {
        self.check_disk(share_disk(directory, &self.target))?;
        // Opening a directory in place needs no space, but writes to it, and accepts no loss.
        let needs_copy = self.partial || self.copy_dir.is_some() || !is_writable(directory);
        if has_others(directory).map_err(Failure::usage)? || needs_copy {
            return self.run_survivor(directory, options);
        }
        let engine = open_stopped(directory).map_err(Failure::usage)?;
        let written = match engine.take_cut() {
            Ok(mut source) => self.write(&mut source, options),
            Err(error) => Err(Stop::Backup(error)),
        };
        let stopped = engine.shutdown().map_err(Failure::runtime);
        let stored = written.map_err(Stop::into_failure)?;
        stopped.map(|()| stored)
    }

    /// Backs up a stopped node from a working copy of its data directory.
    fn run_survivor(
        &self,
        directory: &Path,
        options: BackupOptions,
    ) -> Result<Option<BackupFile>, Failure> {
        let place = match is_output(&self.target) || is_url(&self.target) {
            true => std::env::temp_dir().join("flotilla"),
            false => std::path::absolute(&self.target).map_err(Failure::usage)?,
        };
        let survivor = match &self.copy_dir {
            Some(folder) => Survivor::open(directory, &folder.join("flotilla"), self.partial),
            None if options.is_encrypted || is_url(&self.target) => {
                Survivor::open_within(directory, &place, self.partial)
            }
            None => Survivor::open(directory, &place, self.partial),
        };
        let survivor = survivor.map_err(|error| match error.cause() {
            BackupError::Io(_) | BackupError::Unstored(_) => Failure::runtime(format!(
                "{error}\n--copy-dir names another folder for the working copy, which is not encrypted"
            )),
            _ => failed(&error),
        })?;
        if survivor.has_lost_blocks() && is_folder(&self.target) {
            say_damage(&survivor.damage());
            return Err(Failure::runtime(
                "in a folder, this backup would pass for the newest whole one: name a file elsewhere",
            ));
        }
        let written = match survivor.take_cut() {
            Ok(mut source) => self.write(&mut source, options),
            Err(error) => Err(Stop::Backup(error)),
        };
        let stored = written.map_err(Stop::into_failure)?;
        say_newest_write(survivor.newest_write());
        say_damage(&survivor.damage());
        Ok(stored)
    }

    /// Returns the new file, unless the target is a stream.
    fn write(
        &self,
        source: &mut dyn Source,
        options: BackupOptions,
    ) -> Result<Option<BackupFile>, Stop> {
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
            let info = self.write_stream(source, options.is_encrypted, &mut on_progress)?;
            bar.finish_and_clear();
            complain(format_args!("wrote {}", keys(info.keys)));
            say_missing(&info.missing);
            self.format.print(&info_json(&info), || ())?;
            return Ok(None);
        }
        let file = create(source, &self.target, options, &mut on_progress)?;
        bar.finish_and_clear();
        let result = file_json(&file);
        file.replaced.iter().for_each(say_bad_base);
        let info = file.info.as_ref().map_err(failed)?;
        if info.created > SystemTime::now() + CLOCKS_APART_MAX {
            complain(
                "warning: the folder has dates in the future, and those of new backups must be later still: if this machine's clock is right, begin a new folder",
            );
        }
        let kind =
            if info.base.is_some() { ", only what changed since the last backup" } else { "" };
        let (path, size) = (file.path.display(), HumanBytes(file.file_bytes));
        self.format.print(&result, || say!("{path}: {} in {size}{kind}", keys(info.keys)))?;
        say_missing(&info.missing);
        Ok(Some(file))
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

fn say_bad_base(damage: &BackupError) {
    complain(format_args!("{damage}: it can no longer be a base, so this backup is full"));
}

/// Why a backup attempt failed.
enum Stop {
    Failure(Failure),
    Backup(BackupError),
}

impl Stop {
    fn into_failure(self) -> Failure {
        match self {
            Stop::Failure(failure) => failure,
            Stop::Backup(error) => failed(&error),
        }
    }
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
