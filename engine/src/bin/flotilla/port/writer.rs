//! Stores rows in batches, and counts what happened to them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use flotilla::server::process::{Failure, complain};
use flotilla::splits::escape_key;
use indicatif::ProgressBar;

use super::line::Row;
use super::pipeline::{COMMANDS_MAX, Pipeline};
use super::progress::{keys, progress};
use crate::client::{Reply, encode};
use crate::data::Target;

/// Size of the writes that are sent together, unless a single one is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Beginnings of longer keys are named.
const NAME_BYTES: usize = 200;

/// A write that can never succeed, because the key or value is too large or the key is empty.
pub struct Refused {
    /// As given to [`Writer::put`].
    pub number: u64,
    pub key: Vec<u8>,
    pub reason: String,
}

/// How rows are stored.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// The keys are stored with this in front of them.
    pub under: Vec<u8>,
    /// All keys are stored in this database; `None`: each in its own.
    pub db: Option<u8>,
    /// Keys that exist keep their values.
    pub if_absent: bool,
    /// Nothing is stored.
    pub is_dry_run: bool,
}

/// Rows on their way into a node.
pub struct Writer<'a> {
    target: &'a Target,
    options: WriteOptions,
    /// By the number of their database.
    batches: BTreeMap<u8, Batch<'a>>,
    /// How much waits in all batches.
    rows: usize,
    bytes: usize,
    progress: ProgressBar,
    totals: Totals,
}

/// Rows for one database, and the connection that has selected it.
struct Batch<'a> {
    /// `None` in a dry run.
    pipeline: Option<Pipeline<'a>>,
    commands: Vec<Vec<u8>>,
    /// Number and key of each command.
    names: Vec<(u64, Vec<u8>)>,
    keys: HashSet<Vec<u8>>,
}

/// What became of the rows of a batch.
#[derive(Default)]
struct Stored {
    written: u64,
    existing: u64,
    refused: Vec<Refused>,
}

impl Batch<'_> {
    fn store(&mut self) -> Result<Stored, Failure> {
        let (commands, names) =
            (std::mem::take(&mut self.commands), std::mem::take(&mut self.names));
        self.keys.clear();
        let mut stored = Stored::default();
        let Some(pipeline) = &mut self.pipeline else {
            return Ok(Stored { written: commands.len() as u64, ..stored });
        };
        for ((number, key), reply) in names.into_iter().zip(pipeline.call(&commands)?) {
            match reply {
                Reply::Simple(_) => stored.written += 1,
                // Also if the reply to the first attempt was lost: then this import stored it.
                Reply::Bulk(None) => stored.existing += 1,
                Reply::Error(error) => match permanent(&error) {
                    Some(reason) => {
                        let reason = reason.to_owned();
                        stored.refused.push(Refused { number, key, reason });
                    }
                    None => return Err(pipeline.refused(&error)),
                },
                _ => return Err(pipeline.confused("SET")),
            }
        }
        Ok(stored)
    }
}

impl<'a> Writer<'a> {
    /// Connects to the node, except for a dry run.
    pub fn connect(target: &'a Target, options: WriteOptions) -> Result<Writer<'a>, Failure> {
        let totals = Totals { is_dry_run: options.is_dry_run, ..Totals::default() };
        let (batches, progress) = (BTreeMap::new(), progress(true));
        let mut writer = Writer { target, options, batches, rows: 0, bytes: 0, progress, totals };
        writer.batch(writer.options.db.unwrap_or(0))?;
        Ok(writer)
    }

    /// True if nothing is stored.
    pub fn is_dry_run(&self) -> bool {
        self.options.is_dry_run
    }

    /// The rows that wait for this database. The first call connects to it.
    fn batch(&mut self, db: u8) -> Result<&mut Batch<'a>, Failure> {
        Ok(match self.batches.entry(db) {
            Entry::Occupied(found) => found.into_mut(),
            Entry::Vacant(missing) => {
                let pipeline = match self.options.is_dry_run {
                    true => None,
                    false => Some(Pipeline::connect(self.target, db)?),
                };
                let (commands, names, keys) = (Vec::new(), Vec::new(), HashSet::new());
                missing.insert(Batch { pipeline, commands, names, keys })
            }
        })
    }

    /// Stores a row, at the latest with the next [`flush`](Writer::flush). Returns earlier rows that
    /// were refused; `number` identifies the row there.
    pub fn put(&mut self, number: u64, mut row: Row) -> Result<Vec<Refused>, Failure> {
        row.key.splice(..0, self.options.under.iter().copied());
        if row.expires_at_ms.is_some_and(|time| time <= now_ms()) {
            self.leave_out("expired", 1);
            return Ok(Vec::new());
        }
        let db = self.options.db.unwrap_or(row.db);
        // The writes of a batch may be executed in any order.
        let is_full = self.rows >= COMMANDS_MAX || self.bytes >= BATCH_BYTES;
        let refused = match is_full || self.batch(db)?.keys.contains(&row.key) {
            true => self.flush()?,
            false => Vec::new(),
        };
        let time = row.expires_at_ms.map(|time| time.to_string());
        let mut words: Vec<&[u8]> = vec![b"SET", &row.key, &row.value];
        if let Some(time) = &time {
            words.extend([b"PXAT", time.as_bytes()]);
        }
        if self.options.if_absent {
            words.push(b"NX");
        }
        let command = encode(&words);
        self.rows += 1;
        self.bytes += command.len();
        let batch = self.batch(db)?;
        batch.commands.push(command);
        batch.keys.insert(row.key.clone());
        batch.names.push((number, row.key));
        Ok(refused)
    }

    /// Waits until all rows are stored. Returns those that were refused.
    pub fn flush(&mut self) -> Result<Vec<Refused>, Failure> {
        (self.rows, self.bytes) = (0, 0);
        let mut refused = Vec::new();
        let mut existing = 0;
        for (db, batch) in &mut self.batches {
            self.progress.inc(batch.commands.len() as u64);
            let stored = batch.store()?;
            if stored.written > 0 {
                *self.totals.written.entry(*db).or_default() += stored.written;
            }
            existing += stored.existing;
            refused.extend(stored.refused);
        }
        refused.sort_by_key(|row| row.number);
        self.leave_out("existing", existing);
        Ok(refused)
    }

    /// Counts keys that are not stored, by a reason or their type.
    pub fn leave_out(&mut self, what: &str, count: u64) {
        if count > 0 {
            *self.totals.left_out.entry(what.to_owned()).or_default() += count;
        }
    }

    /// Writes a line to standard error, above the progress.
    pub fn complain(&self, line: impl fmt::Display) {
        self.progress.suspend(|| complain(line));
    }

    /// Names and counts rows that were refused.
    pub fn name_refused(&mut self, refused: &[Refused]) {
        for Refused { key, reason, .. } in refused {
            let (start, more) = match key.get(..NAME_BYTES) {
                Some(start) => (start, "…"),
                None => (&key[..], ""),
            };
            let name = escape_key(start);
            self.complain(format_args!("left out `{name}`{more}: {reason}"));
        }
        self.leave_out("refused (named above)", refused.len() as u64);
    }

    /// The totals, after the last [`flush`](Writer::flush).
    pub fn finish(self) -> Totals {
        assert!(self.rows == 0, "rows were not flushed");
        self.progress.finish_and_clear();
        self.totals
    }
}

/// The text of an error that concerns the key or value itself.
fn permanent(error: &str) -> Option<&str> {
    let text = error.strip_prefix("ERR ")?;
    let starts = ["the key is empty", "keys that begin with "];
    let is_permanent = text.contains(" exceeds the limit of ")
        || starts.iter().any(|start| text.starts_with(start));
    is_permanent.then_some(text)
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// What became of the keys.
#[derive(Debug, Default)]
pub struct Totals {
    is_dry_run: bool,
    /// By the number of the database.
    written: BTreeMap<u8, u64>,
    /// By reason or type.
    left_out: BTreeMap<String, u64>,
}

impl Totals {
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "keys": self.written.values().sum::<u64>(), "databases": self.written,
            "left_out": self.left_out, "dry_run": self.is_dry_run,
        })
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let written = keys(self.written.values().sum());
        let databases = into_databases(self.written.keys());
        match self.is_dry_run {
            true => write!(f, "{written} can be imported{databases}; nothing was stored")?,
            false => write!(f, "imported {written}{databases}")?,
        }
        for (at, (what, count)) in self.left_out.iter().enumerate() {
            let what = match (&what[..], count) {
                ("hash", 2..) => "hashes",
                ("list", 2..) => "lists",
                ("set", 2..) => "sets",
                ("stream", 2..) => "streams",
                ("zset", 1) => "sorted set",
                ("zset", _) => "sorted sets",
                (what, _) => what,
            };
            write!(f, "{}{count} {what}", if at == 0 { "\nleft out: " } else { ", " })?;
        }
        Ok(())
    }
}

/// ` into databases 0, 1`; empty if there is only database 0.
pub fn into_databases<'a>(written: impl Iterator<Item = &'a u8>) -> String {
    let numbers: Vec<String> = written.map(u8::to_string).collect();
    match &numbers[..] {
        [] => String::new(),
        [one] if one == "0" => String::new(),
        [one] => format!(" into database {one}"),
        several => format!(" into databases {}", several.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_name_what_was_left_out() {
        let mut totals = Totals { written: [(0, 1)].into(), ..Totals::default() };
        assert_eq!(totals.to_string(), "imported 1 key");
        totals.left_out = [("hash", 12), ("list", 1), ("zset", 2)]
            .map(|(what, count)| (what.to_owned(), count))
            .into();
        assert_eq!(
            totals.to_string(),
            "imported 1 key\nleft out: 12 hashes, 1 list, 2 sorted sets"
        );
        let totals = |written: &[(u8, u64)]| {
            Totals { written: written.iter().copied().collect(), ..Totals::default() }.to_string()
        };
        assert_eq!(totals(&[]), "imported 0 keys");
        assert_eq!(totals(&[(3, 2)]), "imported 2 keys into database 3");
        assert_eq!(totals(&[(0, 1), (15, 2)]), "imported 3 keys into databases 0, 15");
    }
}
