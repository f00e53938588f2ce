//! `flotilla get`, `put` and `scan`: keys and values of a running node.
//!
//! Keys are written as split keys are: text with `\xNN` for any byte and `\\` for a backslash.
//! `get` prints the value unchanged; `put` reads it unchanged from standard input, or escaped from
//! the command line. Exit code 1 means that the command failed, or that `get` found no value.
//! With `-o json` rows are objects as in [exports](crate::transfer::Row), without their expiry. Of a collection
//! only the type is shown.

pub mod delete;

use crate::client::resp::{Reply, encode};
use crate::client::target::{Connection, TargetArgs, db_number, pattern_of};
use crate::output::{Format, write_line};
use crate::transfer::{Row, kind_named, write_start};
use clap::Args;
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use flotilla::splits::{SplitError, escape_key, parse_key};
use flotilla_router::printable;
use flotilla_shard::collection::Kind;
use std::io::{IsTerminal, Read, Write};
use std::time::Duration;

/// Number of keys in one call of `SCAN`.
const PAGE_KEYS: &[u8] = b"256";

/// The flags that choose a node and one of its databases.
#[derive(Debug, Args)]
pub struct DatabaseArgs {
    #[command(flatten)]
    pub target: TargetArgs,

    /// Number of the database.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = db_number)]
    pub db: u8,
}

impl DatabaseArgs {
    pub fn connect(&self) -> Result<Connection<'_>, Failure> {
        let mut connection = self.target.find()?.connect()?;
        connection.select(self.db)?;
        Ok(connection)
    }

    /// Encodes a row as a JSON object, without a line end.
    fn json(&self, key: Vec<u8>, content: Content) -> Vec<u8> {
        let mut object = Vec::new();
        let written = match content {
            Content::Value(value) => {
                Row { db: self.db, key, value, expires_at_ms: None }.write(&mut object)
            }
            Content::Collection(kind) => write_start(&mut object, self.db, &key)
                .and_then(|()| writeln!(object, "\"type\":\"{}\"}}", kind.name())),
        };
        written.expect("memory takes all bytes");
        object.pop();
        object
    }
}

/// What is printed for a key: a string's value, or a collection's type.
enum Content {
    Value(Vec<u8>),
    Collection(Kind),
}

/// Arguments of `flotilla get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    place: DatabaseArgs,

    /// The key, with \xNN escapes.
    #[arg(value_name = "KEY")]
    key: String,

    #[command(flatten)]
    format: Format,
}

/// Arguments of `flotilla put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    place: DatabaseArgs,

    /// Let the value expire after this time; a plain number is in seconds.
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    ttl: Option<Duration>,

    /// The key, with \xNN escapes.
    #[arg(value_name = "KEY")]
    key: String,

    /// The value, with \xNN escapes; by default it is read unchanged from standard input.
    #[arg(value_name = "VALUE")]
    value: Option<String>,
}

/// Arguments of `flotilla scan`.
#[derive(Debug, Args)]
pub struct ScanArgs {
    #[command(flatten)]
    place: DatabaseArgs,

    /// Only keys with this prefix, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,

    /// At most this many rows.
    #[arg(long, value_name = "ROWS")]
    limit: Option<u64>,

    #[command(flatten)]
    format: Format,
}

/// Parses `--ttl`: a plain number is in seconds, as in Redis; otherwise a duration with a unit, up
/// to months.
fn time_to_live(text: &str) -> Result<Duration, String> {
    text.trim().parse().map(Duration::from_secs).or_else(|_| typed::period(text))
}

/// Runs `flotilla get`.
pub fn get(args: &GetArgs) -> Result<(), Failure> {
    let key = parse_key(&args.key).map_err(Failure::usage)?;
    let mut connection = args.place.connect()?;
    match connection.ask(&[b"GET", &key])? {
        Reply::Error(error) if error.starts_with("WRONGTYPE") => {
            let kind = kinds(&mut connection, &[&key])?.pop().flatten();
            Err(Failure::runtime(format!(
                "`{}` is a {}, not a string: read it with a Redis client, or with `flotilla export --prefix`",
                args.key,
                kind.map_or("collection", Kind::name)
            )))
        }
        Reply::Error(error) => Err(connection.refused(&error)),
        Reply::Bulk(Some(value)) if args.format.is_json() => {
            let object = args.place.json(key.to_vec(), Content::Value(value));
            write_line(&printable::json(&String::from_utf8_lossy(&object)));
            Ok(())
        }
        Reply::Bulk(Some(value)) => write_raw(&value),
        Reply::Bulk(None) => Err(Failure::runtime(format!("`{}` holds nothing", args.key))),
        other => connection.unexpected(&other),
    }
}

/// Writes the value unchanged, with a line end only on a terminal.
fn write_raw(value: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let end: &[u8] = if out.is_terminal() { b"\n" } else { b"" };
    let written = out.write_all(value).and_then(|()| out.write_all(end)).and_then(|()| out.flush());
    match written {
        // The reader closed the pipe.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        written => {
            written.map_err(|error| Failure::runtime(format!("cannot write the value: {error}")))
        }
    }
}

/// Runs `flotilla put`.
pub fn put(args: &PutArgs) -> Result<(), Failure> {
    let key = parse_key(&args.key).map_err(Failure::usage)?;
    let ttl_ms = args.ttl.map(|ttl| ttl.as_millis().to_string());
    if ttl_ms.as_deref() == Some("0") {
        return Err(Failure::usage("--ttl must be at least 1ms"));
    }
    let value = match &args.value {
        Some(text) => parse_key(text).map_err(|error| bad_value(&error))?.to_vec(),
        None => {
            let mut value = Vec::new();
            std::io::stdin().lock().read_to_end(&mut value).map_err(|error| {
                Failure::runtime(format!("cannot read the value from standard input: {error}"))
            })?;
            value
        }
    };
    args.place.target.announce()?;
    let mut connection = args.place.connect()?;
    let mut words: Vec<&[u8]> = vec![b"SET", &key, &value];
    if let Some(ttl_ms) = &ttl_ms {
        words.extend([&b"PX"[..], ttl_ms.as_bytes()]);
    }
    match connection.call(&words)? {
        Reply::Simple(_) => Ok(()),
        other => connection.unexpected(&other),
    }
}

/// The failure for an invalid escape in a value. Values are parsed like keys, but the message must
/// say "value".
fn bad_value(error: &SplitError) -> Failure {
    match error {
        SplitError::Escape { text, position } => Failure::usage(format!(
            "value `{text}` has a bad escape at byte {position}: write \\xNN with two hex digits, or \\\\ \
             for a backslash, or give the value on standard input as it is"
        )),
        other => Failure::usage(other),
    }
}

/// Runs `flotilla scan`: a line for each row, key and value escaped, with a tab in between. A collection has no
/// value, and its type in a third column. The array of `-o json` is written row by row, and closed only if the scan succeeds.
pub fn scan(args: &ScanArgs) -> Result<(), Failure> {
    let prefix = parse_key(&args.prefix).map_err(Failure::usage)?;
    let pattern = pattern_of(&prefix);
    let mut connection = args.place.connect()?;
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut cursor = b"0".to_vec();
    let mut out = std::io::stdout().lock();
    let mut is_first = true;
    while left > 0 {
        let (next, mut keys) = connection.scan_page(&cursor, &pattern, PAGE_KEYS)?;
        keys.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        for (key, value) in rows(&mut connection, keys)? {
            left -= 1;
            let line = if args.format.is_json() {
                let before: &[u8] = if is_first { b"[\n" } else { b",\n" };
                out.write_all(before).and_then(|()| out.write_all(&args.place.json(key, value)))
            } else {
                let shown = match value {
                    Content::Value(value) => escape_key(&value),
                    Content::Collection(kind) => format!("\t({})", kind.name()),
                };
                writeln!(out, "{}\t{shown}", escape_key(&key))
            };
            is_first = false;
            if line.is_err() {
                // The reader closed the pipe.
                return Ok(());
            }
        }
        if next == b"0" {
            break;
        }
        cursor = next;
    }
    if args.format.is_json() {
        say!("{}", if is_first { "[]" } else { "\n]" });
    }
    Ok(())
}

/// The rows of these keys, without keys that were removed meanwhile.
fn rows(
    connection: &mut Connection<'_>,
    keys: Vec<Vec<u8>>,
) -> Result<Vec<(Vec<u8>, Content)>, Failure> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut words: Vec<&[u8]> = vec![b"MGET"];
    words.extend(keys.iter().map(|key| &key[..]));
    let values = match connection.call(&words)? {
        Reply::List(values) if values.len() == keys.len() => values,
        other => return connection.unexpected(&other),
    };
    let others = keys.iter().zip(&values).filter(|(_, it)| !matches!(it, Reply::Bulk(Some(_))));
    let others: Vec<&[u8]> = others.map(|(key, _)| &key[..]).collect();
    let mut kinds = kinds(connection, &others)?.into_iter();
    let rows = keys.into_iter().zip(values);
    Ok(rows
        .filter_map(|(key, value)| match value {
            Reply::Bulk(Some(value)) => Some((key, Content::Value(value))),
            _ => Some((key, Content::Collection(kinds.next()??))),
        })
        .collect())
}

/// The collection type of each key, or `None` for a key that is not a collection.
fn kinds(connection: &mut Connection<'_>, keys: &[&[u8]]) -> Result<Vec<Option<Kind>>, Failure> {
    let commands: Vec<_> = keys.iter().map(|key| encode(&[b"TYPE", key])).collect();
    let client = &mut connection.client;
    let sent = client.send(commands.iter().map(Vec::as_slice));
    let replies: Result<Vec<_>, _> =
        sent.and_then(|()| keys.iter().map(|_| client.receive()).collect());
    let kind = |reply| match reply {
        Reply::Simple(name) => Ok(kind_named(&name)),
        Reply::Error(error) => Err(connection.refused(&error)),
        other => connection.unexpected(&other),
    };
    replies
        .map_err(|error| connection.target.failed("query", &error))?
        .into_iter()
        .map(kind)
        .collect()
}
