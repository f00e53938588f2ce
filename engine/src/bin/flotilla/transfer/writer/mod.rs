//! Stores imported rows in batches, and counts their outcomes.
//!
//! A single-part collection is stored like any other row. The parts of a larger one are stored in
//! order under a temporary key, which then replaces the real one. Only a merge fills a key in place,
//! as earlier releases did. A marker key beside it then shows that it is incomplete, so that
//! `--if-absent` does not keep what an interrupted import has left.

mod dry_run;
mod merge;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;

use flotilla::server::process::{Failure, complain};
use flotilla::splits::escape_key;
use flotilla_redis::error_text::permanent;
use flotilla_shard::collection::Kind;
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::collections::merge::is_mergeable;
use super::collections::part::Part;
use super::collections::staging::{self, beside, import_id, registry_key, staging_key};
use super::collections::store::{ReplyChecks, StoreOutcome};
use super::collections::stream_spool::StreamSpool;
use super::line::Row;
use super::line::now_ms;
use super::pipeline::{COMMANDS_MAX, Pipeline, Request};
use super::{keys, progress};
use crate::client::resp::{Reply, encode};
use crate::client::target::Target;

/// The size at which a batch of writes is sent. A single write may be larger.
const BATCH_BYTES: usize = 1 << 20;
/// Messages truncate keys to this many bytes.
const NAME_BYTES: usize = 200;

/// The value of the key that marks a collection as incomplete.
const INCOMPLETE: &[u8] = b"the key before this one is incomplete: repeat the import";

/// A write that can never succeed, because the key or value is too large or the key is empty.
pub struct RejectedWrite {
    /// The row's number, as given to [`Writer::put`].
    pub number: u64,
    pub key: Vec<u8>,
    pub reason: String,
}

/// How rows are stored.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// The prefix that is added to each stored key.
    pub under: Vec<u8>,
    /// The database for all keys; `None` keeps each key in its original database.
    pub db: Option<u8>,
    /// Keys that exist keep their values.
    pub if_absent: bool,
    /// With `if_absent`: hashes, sets and sorted sets that exist get the elements that they lack.
    pub merges: bool,
    /// Nothing is stored.
    pub is_dry_run: bool,
}

/// Writes rows to a node in batches.
pub struct Writer<'a> {
    target: &'a Target,
    options: WriteOptions,
    /// The unsent batch of each database, by its number.
    batches: BTreeMap<u8, Batch<'a>>,
    /// The number of rows, and their bytes, that wait in all batches.
    rows: usize,
    bytes: usize,
    /// The multi-part collection in progress; `None` if it is skipped.
    staged: Option<StagedCollection>,
    /// The stream in progress, of which nothing is stored yet.
    spool: Option<StreamSpool>,
    /// The state of the multi-part collection in progress, if it is being merged.
    merging: Option<merge::PartialMerge>,
    /// The source databases from which keys have come so far.
    sources: BTreeSet<u8>,
    /// Counts the keys.
    progress: ProgressBar,
    /// The bar on the screen: `progress`, unless [`Writer::show`] has replaced it.
    shown: ProgressBar,
    totals: Totals,
}

/// A collection of which some parts are stored under its temporary key.
struct StagedCollection {
    db: u8,
    key: Vec<u8>,
    /// Its [length](ReplyChecks::length) so far.
    length: u64,
    /// True if a key that a client creates meanwhile is kept.
    if_absent: bool,
}

/// Rows for one database, and the connection that has selected it.
#[derive(Default)]
struct Batch<'a> {
    /// `None` in a dry run that need not or cannot ask which keys exist.
    pipeline: Option<Pipeline<'a>>,
    is_dry_run: bool,
    /// Hashes of the absent keys that a dry run has counted as written. A later line for the same
    /// key would find that it exists.
    predicted: HashSet<u64>,
    commands: Vec<Request>,
    names: Vec<PendingRow>,
    keys: HashSet<Vec<u8>>,
    /// The collections of this batch to merge if their keys exist, by key.
    parts: HashMap<Vec<u8>, Part>,
}

/// The number and key of a row, and the checks if it is a collection.
type PendingRow = (u64, Vec<u8>, Option<ReplyChecks>);

/// The outcome of storing the rows of a batch.
#[derive(Default)]
struct BatchOutcome {
    written: u64,
    existing: u64,
    expired: u64,
    /// Collections whose keys exist and that are to be merged, with their row numbers.
    to_merge: Vec<(u64, Part)>,
    /// The number of pending entries of streams that were dropped because the stream no longer has
    /// the entry.
    unclaimed: u64,
    refused: Vec<RejectedWrite>,
    /// The [length](ReplyChecks::length) after the last part in the batch.
    length: u64,
}

impl Batch<'_> {
    /// Sends the batch's commands, and counts their results. `if_absent` says that the commands
    /// keep existing keys.
    fn store(&mut self, if_absent: bool) -> Result<BatchOutcome, Failure> {
        if self.is_dry_run {
            return self.predict(if_absent);
        }
        let mut stored = BatchOutcome::default();
        while !self.commands.is_empty() {
            self.send(&mut stored)?;
        }
        self.keys.clear();
        self.parts.clear();
        Ok(stored)
    }

    /// Sends the commands, and queues those that rename the staged collections that are now complete.
    fn send(&mut self, stored: &mut BatchOutcome) -> Result<(), Failure> {
        let pipeline = self.pipeline.as_mut().expect("only a dry run has no connection");
        let (commands, names) =
            (std::mem::take(&mut self.commands), std::mem::take(&mut self.names));
        let begun =
            names.iter().filter(|(.., checks)| checks.as_ref().is_some_and(|it| it.begins_staging));
        staging::remove_leftovers(pipeline, &Vec::from_iter(begun.map(|(_, key, _)| &key[..])))?;
        let mut removals = Vec::new();
        for ((number, key, mut filling), reply) in
            names.into_iter().zip(pipeline.request(&commands)?)
        {
            let filled = match (reply, &mut filling) {
                (Reply::Simple(_), None) => Some(StoreOutcome::Stored { unclaimed: 0 }),
                // A retry after a lost reply also gets a null reply, so a key that this import
                // stored may be counted as existing.
                (Reply::Bulk(None), None) => Some(StoreOutcome::Existing),
                (Reply::Error(error), None) if error.starts_with("BUSYKEY ") => {
                    Some(StoreOutcome::Existing)
                }
                (Reply::List(replies), Some(filling)) => filling.judge(&replies),
                (Reply::Error(error), _) => match permanent(&error) {
                    Some(reason) => Some(StoreOutcome::Refused(reason.to_owned())),
                    None => return Err(pipeline.refused(&error)),
                },
                _ => None,
            };
            let outcome = filled.ok_or_else(|| pipeline.confused("a write"))?;
            if filling.as_ref().is_some_and(|it| it.ends_staging(&outcome)) {
                removals.push(staging::removal(&key, import_id()));
            }
            match outcome {
                StoreOutcome::Stored { unclaimed } => {
                    stored.length = filling.as_ref().map_or(0, |it| it.length);
                    if let Some((request, checks)) = filling.and_then(|it| it.into_rename(&key)) {
                        self.commands.push(request);
                        self.names.push((number, key, Some(checks)));
                        continue;
                    }
                    stored.written += 1;
                    stored.unclaimed += unclaimed;
                }
                StoreOutcome::Existing => match self.parts.remove(&key) {
                    Some(part) => stored.to_merge.push((number, part)),
                    None => stored.existing += 1,
                },
                StoreOutcome::Expired => stored.expired += 1,
                StoreOutcome::Refused(reason) => {
                    stored.refused.push(RejectedWrite { number, key, reason });
                }
            }
        }
        for reply in pipeline.request(&removals)? {
            match reply {
                Reply::Error(error) if permanent(&error).is_none() => {
                    return Err(pipeline.refused(&error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes what earlier imports have staged for a `key` that this one does not stage.
    fn remove_leftovers(&mut self, key: &[u8]) -> Result<(), Failure> {
        let pipeline = self.pipeline.as_mut().filter(|_| !self.is_dry_run);
        pipeline.map_or(Ok(()), |pipeline| staging::remove_leftovers(pipeline, &[key]))
    }

    /// Executes one command at once. Returns true if the reply is a number above 0, and false for
    /// an invalid key. A dry run executes only `EXISTS`.
    fn ask(&mut self, words: &[&[u8]]) -> Result<bool, Failure> {
        let is_executed = !self.is_dry_run || words[0] == b"EXISTS";
        let Some(pipeline) = self.pipeline.as_mut().filter(|_| is_executed) else {
            return Ok(false);
        };
        match pipeline.call(&[encode(words)])?.pop() {
            Some(Reply::Error(error)) if permanent(&error).is_none() => {
                Err(pipeline.refused(&error))
            }
            reply => Ok(matches!(reply, Some(Reply::Integer(1..)))),
        }
    }
}

impl<'a> Writer<'a> {
    /// Connects to the node. A dry run connects only to check which keys exist, and also works if
    /// the node is unreachable.
    pub fn connect(target: &'a Target, mut options: WriteOptions) -> Result<Writer<'a>, Failure> {
        if options.is_dry_run
            && options.if_absent
            && let Err(failure) = target.connect()
        {
            complain(format_args!("{failure}\nThe keys are counted as if none of them existed"));
            (options.if_absent, options.merges) = (false, false);
        }
        let totals = Totals { is_dry_run: options.is_dry_run, ..Totals::default() };
        let (batches, sources, progress) = (BTreeMap::new(), BTreeSet::new(), progress(true));
        let (rows, bytes, merging) = (0, 0, None);
        let mut writer = Writer {
            target,
            options,
            batches,
            rows,
            bytes,
            staged: None,
            spool: None,
            merging,
            sources,
            shown: progress.clone(),
            progress,
            totals,
        };
        writer.batch(writer.options.db.unwrap_or(0))?;
        Ok(writer)
    }

    /// Replaces the progress bar by one that the caller advances.
    pub fn show(&mut self, bar: ProgressBar) -> &ProgressBar {
        self.shown.finish_and_clear();
        self.shown.set_draw_target(ProgressDrawTarget::hidden());
        self.shown = bar;
        &self.shown
    }

    /// True if nothing is stored.
    pub fn is_dry_run(&self) -> bool {
        self.options.is_dry_run
    }

    /// The batch of database `db`. The first call for a database opens its connection.
    fn batch(&mut self, db: u8) -> Result<&mut Batch<'a>, Failure> {
        Ok(match self.batches.entry(db) {
            Entry::Occupied(found) => found.into_mut(),
            Entry::Vacant(missing) => {
                let WriteOptions { is_dry_run, if_absent, .. } = self.options;
                let pipeline = match is_dry_run && !if_absent {
                    true => None,
                    false => Some(Pipeline::connect(self.target, db)?),
                };
                missing.insert(Batch { pipeline, is_dry_run, ..Batch::default() })
            }
        })
    }

    /// The database into which the keys of database `source` go.
    fn destination(&mut self, source: u8) -> u8 {
        let Some(db) = self.options.db else { return source };
        if self.sources.insert(source) && self.sources.len() == 2 {
            self.complain(format_args!(
                "the keys of several databases go into database {db}: of those with the same name only one is kept"
            ));
        }
        db
    }

    /// Queues a row, which is stored by the next [`flush`](Writer::flush) at the latest. Returns
    /// earlier rows that were rejected. `number` identifies this row if it is rejected later.
    pub fn put(&mut self, number: u64, mut row: Row) -> Result<Vec<RejectedWrite>, Failure> {
        row.key.splice(..0, self.options.under.iter().copied());
        if row.expires_at_ms.is_some_and(|time| time <= now_ms()) {
            self.leave_out("expired", 1);
            return Ok(Vec::new());
        }
        let time = row.expires_at_ms.map(|time| time.to_string());
        let mut words: Vec<&[u8]> = vec![b"SET", &row.key, &row.value];
        if let Some(time) = &time {
            words.extend([b"PXAT", time.as_bytes()]);
        }
        if self.options.if_absent {
            words.push(b"NX");
        }
        let request = Request { bytes: encode(&words), commands: 1 };
        let db = self.destination(row.db);
        self.add(db, request, (number, row.key, None))
    }

    /// Deletes the temporary keys that a failed import leaves, or names them if the node does not.
    pub fn discard_staged(&mut self) {
        let Some(staged) = self.staged.take().filter(|_| !self.is_dry_run()) else { return };
        let removal = staging::removal(&staged.key, import_id());
        let replies = Pipeline::connect(self.target, staged.db)
            .and_then(|it| it.impatient().request(&[removal]));
        if !matches!(replies.as_deref(), Ok([Reply::List(_)])) {
            let key = escape_key(&staging_key(&staged.key, import_id()));
            let registry = escape_key(&registry_key(&staged.key));
            self.complain(format_args!(
                "the temporary keys `{key}` and `{registry}` may be left: repeat the import, or delete them"
            ));
        }
    }

    /// As [`Writer::put`], for the next part of a collection.
    pub fn put_part(&mut self, number: u64, mut part: Part) -> Result<Vec<RejectedWrite>, Failure> {
        part.key.splice(..0, self.options.under.iter().copied());
        part.db = self.destination(part.db);
        if part.number == 0 && part.expires_at_ms.is_some_and(|time| time <= now_ms()) {
            (self.staged, self.spool, self.merging) = (None, None, None);
            self.leave_out("expired", 1);
            return Ok(Vec::new());
        }
        if part.kind != Kind::Stream || self.is_dry_run() {
            return self.store_part(number, part);
        }
        if part.number == 0 {
            self.spool = Some(StreamSpool::new(number));
        }
        let mut refused = Vec::new();
        if let Some(spool) = self.spool.take_if(|_| !part.has_more) {
            let number = spool.number;
            spool.replay(part, &mut |part| {
                self.store_part(number, part).map(|it| refused.extend(it))
            })?;
        } else if let Some(spool) = &mut self.spool {
            spool.push(part)?;
        }
        Ok(refused)
    }

    fn store_part(&mut self, number: u64, part: Part) -> Result<Vec<RejectedWrite>, Failure> {
        if part.number == 0 && !part.has_more {
            let (request, filling) = ReplyChecks::of(&part, 0, self.options.if_absent);
            let refused = self.add(part.db, request, (number, part.key.clone(), Some(filling)))?;
            if self.options.merges {
                self.batch(part.db)?.parts.insert(part.key.clone(), part);
            }
            return Ok(refused);
        }
        if self.options.merges && is_mergeable(part.kind) {
            return self.merge_part(number, part);
        }
        let mut refused = self.flush()?;
        let mark = beside(&part.key, "importing");
        if part.number == 0 {
            self.staged = self.begin_parts(&part, &mark)?;
        }
        let Some(staged) = &self.staged else { return Ok(refused) };
        let (request, filling) = ReplyChecks::of(&part, staged.length, staged.if_absent);
        let batch = self.batch(part.db)?;
        batch.commands.push(request);
        batch.names.push((number, part.key.clone(), Some(filling)));
        let stored = batch.store(false)?;
        let is_refused = !stored.refused.is_empty();
        if stored.written > 0 && !part.has_more {
            batch.ask(&[b"DEL", &mark])?;
        }
        let staged = self.staged.take().filter(|_| part.has_more && !is_refused);
        self.staged = staged.map(|it| StagedCollection { length: stored.length, ..it });
        let written = if part.has_more { 0 } else { stored.written };
        self.progress.inc(written);
        refused.extend(self.count(part.db, BatchOutcome { written, ..stored }));
        Ok(refused)
    }

    /// As [`Writer::put`], for a whole stream whose items are in a `payload` for `RESTORE`.
    pub fn put_payload(
        &mut self,
        mut stream: Part,
        payload: &[u8],
    ) -> Result<Vec<RejectedWrite>, Failure> {
        stream.key.splice(..0, self.options.under.iter().copied());
        stream.db = self.destination(stream.db);
        let time = stream.expires_at_ms.unwrap_or(0).to_string();
        let mut words: Vec<&[u8]> =
            vec![b"RESTORE", &stream.key, time.as_bytes(), payload, b"ABSTTL"];
        if !self.options.if_absent {
            words.push(b"REPLACE");
        }
        let request = Request { bytes: encode(&words), commands: 1 };
        let refused = self.add(stream.db, request, (0, stream.key.clone(), None))?;
        if self.options.merges {
            self.batch(stream.db)?.parts.insert(stream.key.clone(), stream);
        }
        Ok(refused)
    }

    /// Starts a multi-part collection whose marker key is `mark`. Returns `None` if the existing key is to be kept.
    fn begin_parts(
        &mut self,
        part: &Part,
        mark: &[u8],
    ) -> Result<Option<StagedCollection>, Failure> {
        let WriteOptions { if_absent, merges, .. } = self.options;
        let batch = self.batch(part.db)?;
        // A merge replaces nothing: clients may have added to what an interrupted import has left.
        let if_absent = if_absent && (merges || !batch.ask(&[b"EXISTS", mark])?);
        if if_absent && batch.ask(&[b"EXISTS", &part.key])? {
            batch.remove_leftovers(&part.key)?;
            self.keep_existing(part);
            return Ok(None);
        }
        Ok(Some(StagedCollection { db: part.db, key: part.key.clone(), length: 0, if_absent }))
    }

    /// Adds a write to the batch of its database.
    fn add(
        &mut self,
        db: u8,
        request: Request,
        name: PendingRow,
    ) -> Result<Vec<RejectedWrite>, Failure> {
        // The writes of a batch may execute in any order, so flush before a second write to the
        // same key.
        let is_full = self.rows >= COMMANDS_MAX || self.bytes >= BATCH_BYTES;
        let refused = match is_full || self.batch(db)?.keys.contains(&name.1) {
            true => self.flush()?,
            false => Vec::new(),
        };
        self.rows += 1;
        self.bytes += request.bytes.len();
        let batch = self.batch(db)?;
        batch.commands.push(request);
        batch.keys.insert(name.1.clone());
        batch.names.push(name);
        Ok(refused)
    }

    /// Sends all batches, and waits until their rows are stored. Returns the rows that were
    /// rejected.
    pub fn flush(&mut self) -> Result<Vec<RejectedWrite>, Failure> {
        (self.rows, self.bytes) = (0, 0);
        let (mut refused, if_absent) = (Vec::new(), self.options.if_absent);
        for db in self.batches.keys().copied().collect::<Vec<_>>() {
            let batch = self.batch(db)?;
            let (count, mut stored) = (batch.commands.len() as u64, batch.store(if_absent)?);
            refused.extend(self.merge_whole(db, std::mem::take(&mut stored.to_merge))?);
            self.progress.inc(count);
            refused.extend(self.count(db, stored));
        }
        refused.sort_by_key(|row| row.number);
        Ok(refused)
    }

    /// Adds to the totals, and returns the rows that were refused.
    fn count(&mut self, db: u8, stored: BatchOutcome) -> Vec<RejectedWrite> {
        if stored.written > 0 {
            *self.totals.written.entry(db).or_default() += stored.written;
        }
        self.leave_out("existing", stored.existing);
        self.leave_out("expired", stored.expired);
        self.lose("pending but deleted from a stream", stored.unclaimed);
        stored.refused
    }

    /// Counts `count` items that should have been stored and were not, under the reason or type
    /// `what`. The import is then incomplete.
    pub fn lose(&mut self, what: &str, count: u64) {
        self.totals.has_lost |= count > 0;
        self.leave_out(what, count);
    }

    /// Reports, once, something other than keys that the copy lacks or may lack.
    pub fn note_omission(&mut self, reason: String) {
        if !self.totals.omissions.contains(&reason) {
            self.complain(&reason);
            self.totals.omissions.push(reason);
        }
    }

    /// Counts keys that are skipped, under the reason `what`.
    pub fn leave_out(&mut self, what: &str, count: u64) {
        if count > 0 {
            *self.totals.left_out.entry(what.to_owned()).or_default() += count;
        }
    }

    /// Writes a line to standard error, above the progress bar.
    pub fn complain(&self, line: impl fmt::Display) {
        self.shown.suspend(|| complain(line));
    }

    /// Reports and counts rows that were rejected.
    pub fn name_refused(&mut self, refused: &[RejectedWrite]) {
        for RejectedWrite { key, reason, .. } in refused {
            self.name_left_out(key, reason);
        }
        self.lose("refused (named above)", refused.len() as u64);
    }

    /// Reports a key that is not stored.
    pub fn name_left_out(&self, key: &[u8], reason: &str) {
        let (start, more) = key.get(..NAME_BYTES).map_or((key, ""), |start| (start, "…"));
        self.complain(format_args!("left out `{}`{more}: {reason}", escape_key(start)));
    }

    /// The totals, after the last [`flush`](Writer::flush).
    pub fn finish(self) -> Totals {
        assert!(self.rows == 0, "rows were not flushed");
        self.shown.finish_and_clear();
        self.totals
    }
}

/// The counts of an import: keys written, merged and skipped.
#[derive(Debug, Default)]
pub struct Totals {
    is_dry_run: bool,
    /// The number of keys written, by database.
    written: BTreeMap<u8, u64>,
    /// Collections that existed and were merged, and the elements that were added to them.
    merged_keys: u64,
    merged_elements: u64,
    /// The number of skipped keys, by reason or type.
    left_out: BTreeMap<String, u64>,
    /// True if some of the skipped keys should have been stored.
    has_lost: bool,
    /// Omissions of the import other than keys, one sentence each.
    omissions: Vec<String>,
}

impl Totals {
    /// False if the copy lacks something that the options have not excluded.
    pub fn is_whole(&self) -> bool {
        !self.has_lost && self.omissions.is_empty()
    }

    pub fn json(&self) -> serde_json::Value {
        let mut json = serde_json::json!({
            "keys": self.written.values().sum::<u64>(), "databases": self.written,
            "left_out": self.left_out, "dry_run": self.is_dry_run,
        });
        if let (keys @ 1.., elements) = (self.merged_keys, self.merged_elements) {
            json["merged"] = serde_json::json!({ "keys": keys, "elements": elements });
        }
        if !self.is_whole() {
            json["incomplete"] = true.into();
            json["omissions"] = self.omissions.clone().into();
        }
        json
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
        if let (merged @ 1.., elements) = (self.merged_keys, self.merged_elements) {
            let plural = if elements == 1 { "" } else { "s" };
            let verb = if self.is_dry_run { "would merge" } else { "merged" };
            write!(f, "\n{verb} {elements} element{plural} into {}", keys(merged))?;
        }
        for (at, (what, count)) in self.left_out.iter().enumerate() {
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
        totals.left_out = [("ReJSON-RL", 12), ("expired", 1)]
            .map(|(what, count)| (what.to_owned(), count))
            .into();
        assert_eq!(totals.to_string(), "imported 1 key\nleft out: 12 ReJSON-RL, 1 expired");
        let totals = |written: &[(u8, u64)]| {
            Totals { written: written.iter().copied().collect(), ..Totals::default() }.to_string()
        };
        assert_eq!(totals(&[]), "imported 0 keys");
        assert_eq!(totals(&[(3, 2)]), "imported 2 keys into database 3");
        assert_eq!(totals(&[(0, 1), (15, 2)]), "imported 3 keys into databases 0, 15");
    }
}
