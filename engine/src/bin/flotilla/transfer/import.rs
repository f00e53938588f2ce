//! `flotilla import`: stores the [lines](super::line) of a file, or the keys of a
//! [Redis](super::redis) or of its [RDB file](super::rdb).
//!
//! An import replaces values and collections, so it is idempotent and can be repeated after an
//! interruption. Lines for the same key take effect in their order.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use flotilla::backup::{FileKind, decrypted};
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use flotilla::splits::parse_key;

use super::collections::part::PartSequence;
use super::completeness::{DigestCheck, is_torn};
use super::line::Line;
use super::rdb::RdbImport;
use super::redis::{Redis, RedisArgs};
use super::selection::Selection;
use super::writer::{RejectedWrite, WriteOptions, Writer};
use crate::client::target::TargetArgs;
use crate::client::target::db_number;
use crate::files::secret::ReadSecretArgs;
use crate::files::streams::is_stdin;
use crate::output::Format;
use crate::output::backup_messages::say_incomplete;

/// How many leading bytes are read to detect the type of a file.
const FIRST_BYTES: u64 = 512;
/// Maximum length of a line. The largest possible value has 60 MiB, and JSON escapes take up to six
/// characters per byte.
const LINE_BYTES_MAX: u64 = 400 << 20;
/// Maximum number of invalid lines that `--dry-run` reports.
const BAD_LINES_MAX: u64 = 20;

/// Import the keys of an export or an RDB file, or copy those of a Redis server.
///
/// A line is a JSON object such as {"key":"a","value":"b","expires_at_ms":1893456000000}, as
/// `flotilla export` writes it, with "db":1 if the key is in database 1. Hashes, sets, sorted sets,
/// lists and streams have "type" and "items" instead of "value". Existing keys are overwritten.
/// Expired keys are skipped.
///
/// An RDB file of Redis or Valkey, such as dump.rdb, is recognized by its content. All of it is
/// checked before the first key is stored.
///
/// A Redis server is copied with all its databases, and a Redis cluster with all its members. If
/// anything is skipped that you have not excluded, the command reports it and exits with code 3.
///
/// The import can be repeated, for example after it was interrupted: the result is the same.
#[derive(Debug, Args)]
pub struct ImportArgs {
    #[command(flatten)]
    target: TargetArgs,

    /// Only keys with this prefix, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,

    /// Add this prefix to each stored key, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    under: String,

    /// Store all keys in this database, instead of their original one.
    #[arg(long, value_name = "N", value_parser = db_number)]
    db: Option<u8>,

    /// Keep the values of keys that exist.
    #[arg(long)]
    if_absent: bool,

    /// Like --if-absent, but also add missing fields and members to existing hashes, sets and
    /// sorted sets. Existing lists and streams are kept, and reported.
    #[arg(long)]
    merge: bool,

    /// Read and check everything, but store nothing.
    #[arg(long)]
    dry_run: bool,

    /// Accept only an export that was made with --digest, so that empty input fails too. A digest that is there is
    /// always compared.
    #[arg(long, conflicts_with = "redis")]
    digest: bool,

    #[command(flatten)]
    secret: ReadSecretArgs,

    #[command(flatten)]
    redis: RedisArgs,

    #[command(flatten)]
    format: Format,

    /// The file to read; `-` or nothing for standard input.
    #[arg(value_name = "FILE", conflicts_with = "redis")]
    file: Option<PathBuf>,
}

/// Runs `flotilla import`.
pub fn import(args: &ImportArgs) -> Result<(), Failure> {
    let options = WriteOptions {
        under: parse_key(&args.under).map_err(Failure::usage)?.to_vec(),
        db: args.db,
        if_absent: args.if_absent || args.merge,
        merges: args.merge,
        is_dry_run: args.dry_run,
    };
    let target = args.target.find()?;
    args.target.announce()?;
    let totals = if args.redis.is_given() {
        let prefix = parse_key(&args.prefix).map_err(Failure::usage)?;
        let source = Redis::find(&args.redis, target, &options)?;
        let mut writer = Writer::connect(target, options)?;
        source.copy(&prefix, &mut writer).inspect_err(|_| writer.discard_staged())?;
        writer.finish()
    } else {
        let selection = Selection::new(&args.prefix, None)?;
        args.secret.apply()?;
        let (name, content) = open(args.file.as_deref())?;
        let only_db = args.redis.only_db();
        if only_db.is_some() && matches!(content, Content::Lines(_)) {
            return Err(Failure::usage("--redis-db needs --redis or an RDB file"));
        }
        if args.digest && matches!(content, Content::Rdb(..)) {
            return Err(Failure::usage("--digest is for exports, not for RDB files: leave it out"));
        }
        let mut writer = Writer::connect(target, options)?;
        let imported = match content {
            Content::Lines(lines) => {
                import_lines(&name, lines, DigestCheck::new(args.digest), &selection, &mut writer)
            }
            Content::Rdb(from, file) => {
                let keeps_databases = args.db.is_none();
                let import =
                    RdbImport { name: &name, selection: &selection, only_db, keeps_databases };
                import.run(from, file, &mut writer)
            }
        };
        imported.inspect_err(|_| writer.discard_staged())?;
        writer.finish()
    };
    if !totals.is_whole() {
        say_incomplete(if args.dry_run {
            "the import would not be whole"
        } else {
            "the import is not whole"
        });
    }
    args.format.print(&totals.json(), || say!("{totals}"))
}

/// What a file has, by its first bytes.
enum Content {
    Lines(Box<dyn BufRead>),
    /// The bytes of an RDB file, and the file itself if it can be read again.
    Rdb(Box<dyn Read>, Option<File>),
}

/// Opens the file, and returns its name for messages.
fn open(file: Option<&Path>) -> Result<(String, Content), Failure> {
    let mut regular = None;
    let (name, from): (String, Box<dyn Read>) = match file {
        None if io::stdin().is_terminal() => {
            let words = "name the FILE to import, or pipe its lines into this command";
            return Err(Failure::usage(words));
        }
        Some(file) if !is_stdin(file) => {
            let name = file.display().to_string();
            if let Some(kind) = FileKind::of_folder(file) {
                return Err(Failure::usage(format!("{name}: {kind}")));
            }
            let opened = File::open(file).map_err(|error| unread(&name, &error))?;
            if opened.metadata().is_ok_and(|found| found.is_file()) {
                // Redis may replace the file meanwhile, so it is not opened a second time.
                regular = Some(opened.try_clone().map_err(|error| unread(&name, &error))?);
            }
            (name, Box::new(opened))
        }
        _ => ("standard input".to_owned(), Box::new(io::stdin())),
    };
    let mut from = decrypted(from).map_err(|error| unread(&name, &error))?;
    let mut first = Vec::new();
    let read = (&mut from).take(FIRST_BYTES).read_to_end(&mut first);
    read.map_err(|error| unread(&name, &error))?;
    let is_named_rdb =
        file.and_then(Path::extension).is_some_and(|it| it.eq_ignore_ascii_case("rdb"));
    match FileKind::of(&first) {
        // An export of no keys is empty, but a dump never is.
        None | Some(FileKind::Empty) if !is_named_rdb => {}
        Some(FileKind::Export) => {}
        None | Some(FileKind::RedisDump) => {
            return Ok((name, Content::Rdb(Box::new(Cursor::new(first).chain(from)), regular)));
        }
        Some(kind) => return Err(Failure::usage(format!("{name}: {kind}"))),
    }
    let whole = BufReader::new(Cursor::new(first).chain(from));
    let text = typed::utf8(whole).map_err(|error| unread(&name, &error))?;
    Ok((name, Content::Lines(text)))
}

fn unread(name: &str, error: &io::Error) -> Failure {
    Failure::runtime(format!("cannot read {name}: {error}"))
}

/// Imports the lines of an export. A dry run reports invalid lines and continues; otherwise the
/// first invalid line ends the import.
fn import_lines(
    name: &str,
    mut from: impl BufRead,
    mut digests: DigestCheck,
    selection: &Selection,
    writer: &mut Writer<'_>,
) -> Result<(), Failure> {
    let (mut number, mut bad) = (0, 0);
    let (mut line, mut succession) = (Vec::new(), PartSequence::default());
    let whole = loop {
        line.clear();
        let read = from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.map_err(|error| unread(name, &error))? == 0 {
            break digests.finish();
        }
        number += 1;
        if line.len() as u64 == LINE_BYTES_MAX {
            let words = format!("line {number} of {name} is longer than any value can be");
            return Err(Failure::runtime(words));
        }
        if line.trim_ascii().is_empty() {
            continue;
        }
        match digests.add(&line) {
            Ok(true) => {}
            Ok(false) => continue,
            Err(reason) => break Err(reason),
        }
        match Line::parse(&line).and_then(|line| succession.check(line.part()).map(|()| line)) {
            Ok(line) if !selection.has(line.place().0, line.place().1) => {}
            Ok(Line::String(row)) => stop_at_refusal(name, writer.put(number, row)?)?,
            Ok(Line::Part(part)) => stop_at_refusal(name, writer.put_part(number, part)?)?,
            Err(_) if is_torn(&line) && from.fill_buf().is_ok_and(|rest| rest.is_empty()) => {
                break Err("it is cut off inside a line".to_owned());
            }
            Err(reason) if writer.is_dry_run() => {
                bad += 1;
                if bad <= BAD_LINES_MAX {
                    writer.complain(format_args!("line {number} of {name}: {reason}"));
                }
            }
            Err(reason) => return Err(bad_line(name, number, &reason)),
        }
    };
    stop_at_refusal(name, writer.flush()?)?;
    whole.map_err(|reason| match number {
        0 => Failure::runtime(format!("{name} is empty, so {reason}")),
        _ => Failure::runtime(format!("line {number} of {name}: {reason}")),
    })?;
    if let Err(reason) = succession.check(None) {
        return Err(Failure::runtime(format!("{name} is cut off: {reason}")));
    }
    match bad {
        0 => Ok(()),
        1 => Err(Failure::runtime(format!("1 line of {name} cannot be imported"))),
        _ => Err(Failure::runtime(format!("{bad} lines of {name} cannot be imported"))),
    }
}

fn stop_at_refusal(name: &str, refused: Vec<RejectedWrite>) -> Result<(), Failure> {
    match refused.first() {
        Some(RejectedWrite { number, reason, .. }) => Err(bad_line(name, *number, reason)),
        None => Ok(()),
    }
}

fn bad_line(name: &str, number: u64, reason: &str) -> Failure {
    Failure::runtime(format!(
        "line {number} of {name}: {reason}\nOther lines may be stored already. Correct or remove this \
         one and import the file again; --dry-run lists all lines that cannot be read."
    ))
}
