//! `flotilla export`: every key of all databases of a running cluster as a [line](super::line).
//!
//! The file appears under its name only when it is complete. An interrupted export leaves an
//! incomplete file whose name ends in `.partial`.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::mem::take;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use flotilla::KeyRange;
use flotilla::backup::Encrypted;
use flotilla::server::process::{Failure, complain};
use flotilla::server::resp::{DATABASES, split_stored_key, stored_key};
use flotilla::splits::{escape_key, parse_key};
use flotilla_storage::fs::{FileSystem, RealFs, WriteBehind, rename_durably};
use indicatif::ProgressBar;
use tempfile::NamedTempFile;

use super::collections::from_server::Collections;
use super::collections::part::{Part, kind_named};
use super::completeness::{DigestArgs, ExportWriter};
use super::line::Row;
use super::pipeline::Pipeline;
use super::{keys, progress};
use crate::client::resp::{Reply, encode};
use crate::client::target::db_number;
use crate::client::target::{Target, TargetArgs};
use crate::files::secret::SecretArgs;
use crate::files::streams;
use crate::output::backup_messages::say_missing;

/// Maximum rows in one reply of `FLOTILLA.RANGE`. The node also limits a reply to 1 MiB.
const PAGE_ROWS: &[u8] = b"10000";

/// Export the keys of all databases, with values and expiries, as JSON lines while the cluster
/// runs.
///
/// Each line is an object such as {"db":1,"key":"a","value":"b","expires_at_ms":1893456000000}; without `db` the
/// key is in database 0. Keys and values that are not UTF-8 are in base64, as key_base64 and value_base64.
/// Hashes, sets, sorted sets, lists and streams have `type` and `items` instead of a value, large ones in several lines.
/// `flotilla import` reads such lines.
///
/// An export is not a point-in-time copy: it may contain some concurrent writes and not others, and
/// a key that is being written may have its old value with its new expiry.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    target: TargetArgs,

    /// Only keys with this prefix, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,

    /// Only keys of this database.
    #[arg(long, value_name = "N", value_parser = db_number)]
    db: Option<u8>,

    /// Skip the keys of shards that do not respond. The command lists them, and exits with code 3.
    #[arg(long)]
    partial: bool,

    /// Replace FILE if it exists.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    secret: SecretArgs,

    #[command(flatten)]
    digest: DigestArgs,

    /// The file to create; by default the lines go to standard output.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Runs `flotilla export`.
pub fn export(args: &ExportArgs) -> Result<(), Failure> {
    let prefix = parse_key(&args.prefix).map_err(Failure::usage)?;
    let range = KeyRange::prefix(prefix);
    let file = args.file.as_deref().unwrap_or(Path::new("-"));
    let count = match streams::is_output(file) {
        true => match export_stream(args, file, &range)? {
            Some(count) => count,
            None => return Ok(()),
        },
        false => export_file(args, file, &range)?,
    };
    complain(format_args!("exported {}", keys(count)));
    Ok(())
}

/// Exports to standard output, a pipe or a device, and returns the number of keys. `None` if the
/// reader closed the pipe.
fn export_stream(args: &ExportArgs, file: &Path, range: &KeyRange) -> Result<Option<u64>, Failure> {
    let place =
        if file == Path::new("-") { "standard output".into() } else { file.to_string_lossy() };
    let out = streams::output(file).map_err(|error| unwritten(&place, &error))?;
    let is_visible = !out.is_terminal();
    match write_rows(args, range, out, is_visible) {
        Err(ExportError::Write(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(None),
        Err(ExportError::Write(error)) => Err(unwritten(place, &error)),
        Err(ExportError::Node(failure)) => Err(failure),
        Ok(count) => Ok(Some(count)),
    }
}

fn unwritten(place: impl std::fmt::Display, error: &io::Error) -> Failure {
    Failure::runtime(format!("cannot write {place}: {error}"))
}

/// Exports to a temporary file beside `file`, and renames it at the end. Returns the number of
/// keys.
fn export_file(args: &ExportArgs, file: &Path, range: &KeyRange) -> Result<u64, Failure> {
    let failed = |error: &io::Error| unwritten(file.display(), error);
    // If the path is a symbolic link, keep the link and replace its target.
    let place = std::fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    match std::fs::metadata(&place) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(failed(&error)),
        Ok(found) if found.is_dir() => {
            let words = "is a folder: name a file in it";
            return Err(Failure::usage(format!("{} {words}", file.display())));
        }
        Ok(_) if !args.force => return Err(exists(file)),
        Ok(_) => {}
    }
    let (Some(name), Some(folder)) = (place.file_name(), place.parent()) else {
        return Err(Failure::usage(format!("{} is not the name of a file", file.display())));
    };
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let mut prefix = name.to_owned();
    prefix.push(".");
    let beside = tempfile::Builder::new()
        .prefix(&prefix)
        .suffix(".partial")
        .tempfile_in(folder)
        .map_err(|error| failed(&error))?;
    let count = match write_rows(args, range, WriteBehind::new(beside.as_file()), true) {
        Ok(count) => count,
        Err(ExportError::Write(error)) => return Err(failed(&error)),
        Err(ExportError::Node(failure)) => return Err(failure),
    };
    keep(beside, &place, args.force).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(file),
        _ => failed(&error),
    })?;
    Ok(count)
}

fn exists(file: &Path) -> Failure {
    Failure::usage(format!(
        "{} exists: choose another name, or replace it with --force",
        file.display()
    ))
}

/// Fsyncs the complete export, renames it to `place`, and fsyncs the folder.
fn keep(beside: NamedTempFile, place: &Path, replace: bool) -> io::Result<()> {
    if replace {
        return rename_durably(beside.as_file(), beside.path(), place);
    }
    beside.as_file().sync_all()?;
    beside.persist_noclobber(place)?;
    RealFs.sync_name(place)
}

/// Why an export ended early.
enum ExportError {
    Node(Failure),
    Write(io::Error),
}

impl From<Failure> for ExportError {
    fn from(failure: Failure) -> ExportError {
        ExportError::Node(failure)
    }
}

impl From<io::Error> for ExportError {
    fn from(error: io::Error) -> ExportError {
        ExportError::Write(error)
    }
}

/// Exports the keys in `range` of each database. Returns their number.
fn write_rows(
    args: &ExportArgs,
    range: &KeyRange,
    mut out: impl Write,
    is_visible: bool,
) -> Result<u64, ExportError> {
    let bar = progress(is_visible);
    match args.secret.apply()? {
        true => {
            let mut encrypted = Encrypted::new(&mut out)?;
            write_databases(args, range, &mut encrypted, &bar)?;
            encrypted.finish()?;
        }
        false => write_databases(args, range, &mut out, &bar)?,
    }
    bar.finish_and_clear();
    Ok(bar.position())
}

fn write_databases(
    args: &ExportArgs,
    range: &KeyRange,
    out: &mut dyn Write,
    bar: &ProgressBar,
) -> Result<(), ExportError> {
    let databases = match args.db {
        Some(db) => vec![db],
        None => databases(args.target.find()?)?,
    };
    let (mut out, mut missing) = (ExportWriter::new(out, &args.digest), Vec::new());
    for db in databases {
        let mut pipeline = Pipeline::connect(args.target.find()?, db)?;
        let end = range.end.as_deref().unwrap_or_default();
        let mut next = after(&missing, db, range.start.to_vec());
        while let Some(start) = next {
            let page = read_page(&mut pipeline, &start, end, args.partial)?;
            write_page(&mut pipeline, db, page.rows, &mut out, bar)?;
            missing.extend(page.missing);
            next = (!page.next.is_empty()).then_some(page.next);
        }
    }
    out.finish()?;
    say_missing(&missing);
    Ok(())
}

/// Moves `start` past a shard that is known to be missing. A shard has keys of several databases,
/// and each request to an unresponsive shard takes seconds. `None` if no keys of database `db` are
/// left.
fn after(missing: &[KeyRange], db: u8, start: Vec<u8>) -> Option<Vec<u8>> {
    let stored = stored_key(db, &start);
    let Some(shard) = missing.iter().find(|shard| shard.contains(&stored)) else {
        return Some(start);
    };
    let (next_db, next) = split_stored_key(shard.end.as_deref()?);
    (next_db == db).then(|| next.to_vec())
}

/// The databases of the cluster.
fn databases(target: &Target) -> Result<Vec<u8>, Failure> {
    let mut connection = target.connect()?;
    match connection.ask(&[b"SELECT", b"1"])? {
        Reply::Error(error) if error.starts_with("ERR ") => {
            // The node's release has no numbered databases, or the upgrade from such a release is
            // not complete.
            complain(format_args!("only database 0 is exported: {} replied: {error}", target.addr));
            Ok(vec![0])
        }
        Reply::Error(error) => Err(connection.refused(&error)),
        _ => Ok((0..DATABASES).collect()),
    }
}

/// A key and its value; the value is `None` for a collection.
type ListedKey = (Vec<u8>, Option<Vec<u8>>);

/// One page of a database's rows.
struct Rows {
    rows: Vec<ListedKey>,
    /// The key to continue from; empty at the end.
    next: Vec<u8>,
    /// The range of stored keys of a shard that was skipped because it did not respond.
    missing: Option<KeyRange>,
}

fn read_page(
    pipeline: &mut Pipeline<'_>,
    start: &[u8],
    end: &[u8],
    is_partial: bool,
) -> Result<Rows, Failure> {
    let mut command = vec![b"FLOTILLA.RANGE", start, end, b"LIMIT", PAGE_ROWS];
    if is_partial {
        command.push(b"PARTIAL");
    }
    let hint =
        if is_partial { "" } else { ". To leave out shards that do not respond, add --partial" };
    let reply = pipeline.call_with_hint(&encode(&command), hint)?.pop();
    let page = match reply {
        Some(Reply::List(parts)) => rows_of(parts),
        Some(Reply::Error(error)) => return Err(pipeline.refused(&error)),
        _ => None,
    };
    page.ok_or_else(|| pipeline.confused("FLOTILLA.RANGE"))
}

/// Parses a reply to `FLOTILLA.RANGE`. It is like that of `SCAN`, but each key is followed by its
/// value, and a third element may give the range of a skipped shard.
fn rows_of(mut parts: Vec<Reply>) -> Option<Rows> {
    let mut missing = None;
    if let [_, _, Reply::List(bounds)] = &mut parts[..] {
        let [Reply::Bulk(Some(start)), Reply::Bulk(Some(end))] = &mut bounds[..] else {
            return None;
        };
        let end = Some(take(end)).filter(|end| !end.is_empty());
        missing = Some(KeyRange::new(take(start), end.map(Bytes::from)));
    }
    let [Reply::Bulk(Some(next)), Reply::List(words), ..] = &mut parts[..] else { return None };
    let row = |pair: &mut [Reply]| match pair {
        [Reply::Bulk(Some(key)), Reply::Bulk(value)] => Some((take(key), value.take())),
        _ => None,
    };
    let rows = words.chunks_mut(2).map(row).collect::<Option<_>>()?;
    Some(Rows { rows, next: take(next), missing })
}

/// Writes the keys with their expiries, except those that were removed meanwhile.
fn write_page(
    pipeline: &mut Pipeline<'_>,
    db: u8,
    rows: Vec<ListedKey>,
    mut out: &mut dyn Write,
    bar: &ProgressBar,
) -> Result<(), ExportError> {
    let question = |(key, value): &ListedKey| match value {
        Some(_) => encode(&[b"PEXPIRETIME", key]),
        None => encode(&[b"TYPE", key]),
    };
    let replies = pipeline.call(&rows.iter().map(question).collect::<Vec<_>>())?;
    let kind =
        |reply: &Reply| if let Reply::Simple(name) = reply { kind_named(name) } else { None };
    let keys = rows.iter().zip(&replies).filter_map(|(row, it)| Some((kind(it)?, row)));
    let mut collections =
        Collections::new(db, keys.map(|(kind, (key, _))| (key.clone(), kind)).collect());
    for ((key, value), reply) in rows.into_iter().zip(replies) {
        match (value, reply) {
            (Some(_), Reply::Integer(-2)) => {}
            (Some(value), Reply::Integer(time @ -1..)) => {
                Row { db, key, value, expires_at_ms: time.try_into().ok() }.write(&mut out)?;
                bar.inc(1);
            }
            (None, reply) if kind(&reply).is_some() => {
                let mut write = |part: Part| {
                    bar.inc(u64::from(!part.has_more));
                    part.write(&mut out).map_err(ExportError::Write)
                };
                collections.read_next(pipeline, &mut write)?;
            }
            (None, Reply::Simple(name)) if name == b"none" => {}
            (None, Reply::Simple(_)) => {
                let key = escape_key(&key);
                complain(format_args!(
                    "`{key}` has changed its type while it was read, and is left out"
                ));
            }
            (_, Reply::Error(error)) => return Err(pipeline.refused(&error).into()),
            _ => return Err(pipeline.confused("PEXPIRETIME or TYPE").into()),
        }
    }
    Ok(())
}
