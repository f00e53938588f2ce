//! Builds the transaction that stores a part of a collection, and interprets its reply.
//!
//! Each transaction is idempotent, so it can be retried when its reply is lost. The first part
//! deletes the key before it adds items; a list is trimmed back to the earlier parts; a stream
//! refuses the entries that it already has. The lengths of lists and streams are checked
//! afterwards.
//!
//! Invariant: a collection replaces its key only as a whole. A transaction goes on after an error, so a stream, whose
//! commands can fail, is *staged* like any collection of several parts: it is built under a temporary key, and renamed
//! once all replies are checked.

use flotilla_redis::error_text::{is_no_such_key, is_past_stream_id};
use flotilla_shard::collection::Kind;

use super::part::{Part, StreamItem, parse_id, parsed};
use super::staging::{import_id, registry_key, staging_key};
use crate::client::resp::{Reply, encode};
use crate::transfer::line::now_ms;
use crate::transfer::pipeline::Request;

const PARTS_GONE: &str =
    "its earlier parts are gone: a client or another import has removed them meanwhile";

/// The check for the reply to one command of the transaction, in addition to its not being an
/// error.
#[derive(Clone, Copy)]
enum Check {
    Nothing,
    /// An error reply that this function accepts means that an earlier attempt has already
    /// executed the command.
    Repeatable(fn(&str) -> bool),
    Length(u64),
    /// The size of a hash, set or sorted set before a part. A retry finds more, since the part is stored already.
    AtLeast(u64),
    /// Its size after the part, which may have repeated elements.
    Size,
    /// The reply to `XCLAIM`, which is empty if the stream lacks the entry.
    Claimed,
    /// Whether the registry still lists this import.
    Registered,
    /// The reply to `PEXPIREAT`, which is 1 if the key existed until then.
    Expiry,
    /// The reply to `RENAME`, or that to `RENAMENX`, which is 0 if the key exists.
    Renamed,
}

/// The result of storing one part of a collection.
#[derive(Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    /// The part is stored, except for `unclaimed` pending entries that are no longer in the stream.
    Stored { unclaimed: u64 },
    /// The key exists, and is kept.
    Existing,
    /// The collection expired before it was complete, and the key is unchanged.
    Expired,
    /// The part was refused for this reason, and the key is unchanged.
    Refused(String),
}

/// The checks for the reply to the transaction of a part.
pub struct ReplyChecks {
    checks: Vec<Check>,
    /// The length of a staged collection after this part. It is known once the reply is judged.
    pub length: u64,
    /// True if the transaction creates a staging key that outlives it.
    pub begins_staging: bool,
    /// True if the collection has such a key, which must be removed after a refusal.
    is_staged: bool,
    has_more: bool,
    expires_at_ms: Option<u64>,
    /// Set for the last part of a staged collection: whether it keeps an existing key.
    renames_if_absent: Option<bool>,
    /// The pending entries that the part has left out.
    unclaimed: u64,
}

/// A `MULTI` transaction that is being built.
struct Transaction {
    bytes: Vec<u8>,
    checks: Vec<Check>,
}

impl Transaction {
    fn new() -> Transaction {
        Transaction { bytes: encode(&[b"MULTI"]), checks: Vec::new() }
    }

    fn end(mut self) -> (Request, Vec<Check>) {
        self.bytes.extend(encode(&[b"EXEC"]));
        (Request { bytes: self.bytes, commands: self.checks.len() + 2 }, self.checks)
    }

    fn add_rename(&mut self, from: &[u8], to: &[u8], if_absent: bool) {
        self.add(&[if if_absent { b"RENAMENX" } else { b"RENAME" }, from, to], Check::Renamed);
    }

    fn add_expiry(&mut self, key: &[u8], time_ms: Option<u64>) {
        if let Some(time) = time_ms {
            self.add(&[b"PEXPIREAT", key, time.to_string().as_bytes()], Check::Expiry);
        }
    }

    /// Adds a `command` about this import's entry in the registry of `key`.
    fn add_registry(&mut self, command: &[u8], key: &[u8], check: Check) {
        self.add(&[command, &registry_key(key), import_id().as_bytes()], check);
    }

    fn add(&mut self, words: &[&[u8]], check: Check) {
        self.bytes.extend(encode(words));
        self.checks.push(check);
    }

    /// Adds the commands that store a part's items. Returns the resulting length of a list or
    /// stream, which was `before`.
    fn add_items(&mut self, key: &[u8], part: &Part, before: u64) -> u64 {
        let strings = part.items.iter().flatten().map(Vec::as_slice);
        let (name, strings): (&[u8], Vec<&[u8]>) = match part.kind {
            Kind::Stream => return self.add_stream(key, part, before),
            Kind::SortedSet => {
                let scored = part.items.iter().flat_map(|item| item.iter().rev());
                (b"ZADD", scored.map(Vec::as_slice).collect())
            }
            Kind::Hash => (b"HSET", strings.collect()),
            Kind::Set => (b"SADD", strings.collect()),
            Kind::List | Kind::String => (b"RPUSH", strings.collect()),
        };
        let (length, mut check) = (before + part.items.len() as u64, Check::Nothing);
        if part.kind == Kind::List {
            check = Check::Length(length);
            if let Some(last) = before.checked_sub(1) {
                self.add(&[b"LTRIM", key, b"0", last.to_string().as_bytes()], Check::Nothing);
            }
        }
        self.add(&[&[name, key][..], &strings].concat(), check);
        length
    }

    fn add_stream(&mut self, key: &[u8], part: &Part, mut length: u64) -> u64 {
        let mut items = part.items.iter().filter_map(|item| StreamItem::of(item)).peekable();
        if part.number == 0 && !matches!(items.peek(), Some(StreamItem::Entry { .. })) {
            // Only `XGROUP CREATE … MKSTREAM` can create a stream without entries.
            self.add(&[b"XGROUP", b"CREATE", key, b"import", b"0", b"MKSTREAM"], Check::Nothing);
            self.add(&[b"XGROUP", b"DESTROY", key, b"import"], Check::Nothing);
        }
        for item in items {
            self.add_stream_item(key, &item, &mut length);
        }
        self.add(&[b"XLEN", key], Check::Length(length));
        length
    }

    /// Adds the commands for `item`, and updates the stream's `length`. Counters that have overflowed start anew, since no
    /// command sets a negative one.
    fn add_stream_item(&mut self, key: &[u8], item: &StreamItem<'_>, length: &mut u64) {
        let is_count = |text: &[u8]| parsed::<u64>(text).is_some();
        match *item {
            StreamItem::Entry { id, fields } => {
                *length += 1;
                let mut words: Vec<&[u8]> = vec![b"XADD", key, id];
                words.extend(fields.iter().map(Vec::as_slice));
                self.add(&words, Check::Repeatable(is_past_stream_id));
            }
            StreamItem::Last { id, counts } => {
                if let Some([added, deleted]) = counts {
                    // `XSETID` can move the last id below the greatest deleted one, but not while it sets that.
                    let higher = std::cmp::max_by_key(id, deleted, |id| parse_id(id));
                    let mut words: Vec<&[u8]> =
                        vec![b"XSETID", key, higher, b"MAXDELETEDID", deleted];
                    if is_count(added) {
                        words.extend([b"ENTRIESADDED", added]);
                    }
                    self.add(&words, Check::Nothing);
                }
                self.add(&[b"XSETID", key, id], Check::Nothing);
            }
            StreamItem::Group { name, id, read } => {
                let mut words: Vec<&[u8]> = vec![b"XGROUP", b"CREATE", key, name, id];
                if let Some(read) = read.filter(|read| is_count(read)) {
                    words.extend([b"ENTRIESREAD", read]);
                }
                self.add(&words, Check::Repeatable(|error| error.starts_with("BUSYGROUP")));
            }
            StreamItem::Consumer { group, name } => {
                self.add(&[b"XGROUP", b"CREATECONSUMER", key, group, name], Check::Nothing);
            }
            StreamItem::Pending { group, id, consumer, time, count } => {
                let mut words: Vec<&[u8]> = vec![b"XCLAIM", key, group, consumer, b"0", id];
                words.extend_from_slice(&[
                    b"TIME",
                    time,
                    b"RETRYCOUNT",
                    count,
                    b"FORCE",
                    b"JUSTID",
                ]);
                self.add(&words, Check::Claimed);
            }
            StreamItem::Clear => {
                *length = 0;
                self.add(&[b"XTRIM", key, b"MAXLEN", b"0"], Check::Nothing);
                self.add(&[b"XSETID", key, b"0-0", b"ENTRIESADDED", b"0"], Check::Nothing);
            }
        }
    }
}

/// The command that counts the elements of a collection in which a part may repeat earlier ones.
fn size_command(kind: Kind) -> Option<&'static [u8]> {
    match kind {
        Kind::Hash => Some(b"HLEN"),
        Kind::Set => Some(b"SCARD"),
        Kind::SortedSet => Some(b"ZCARD"),
        Kind::List | Kind::Stream | Kind::String => None,
    }
}

impl ReplyChecks {
    /// Builds the transaction that stores `part`, and its checks. `before` is the
    /// [length](ReplyChecks::length) after the previous part. `if_absent` keeps an existing key.
    pub fn of(part: &Part, before: u64, if_absent: bool) -> (Request, ReplyChecks) {
        let mut transaction = Transaction::new();
        let is_staged = part.number > 0 || part.has_more || part.kind == Kind::Stream;
        // `MULTI` has no conditions, so `if_absent` needs a temporary key too, which `RENAMENX` moves.
        let key = if is_staged || if_absent {
            staging_key(&part.key, import_id())
        } else {
            part.key.clone()
        };
        let begins_staging = is_staged && part.number == 0;
        if begins_staging {
            transaction.add_registry(b"SADD", &part.key, Check::Nothing);
        } else if is_staged {
            transaction.add_registry(b"SISMEMBER", &part.key, Check::Registered);
        }
        if part.number == 0 {
            transaction.add(&[b"DEL", &key], Check::Nothing);
        } else if let Some(size) = size_command(part.kind) {
            transaction.add(&[size, &key], Check::AtLeast(before));
        }
        let length = transaction.add_items(&key, part, before);
        if let Some(size) = size_command(part.kind).filter(|_| part.has_more) {
            transaction.add(&[size, &key], Check::Size);
        }
        if !is_staged {
            transaction.add_expiry(&key, part.expires_at_ms);
            if if_absent {
                transaction.add_rename(&key, &part.key, true);
                transaction.add(&[b"DEL", &key], Check::Nothing);
            }
        }
        let (request, checks) = transaction.end();
        let checks = ReplyChecks {
            checks,
            length,
            begins_staging,
            is_staged,
            has_more: part.has_more,
            expires_at_ms: part.expires_at_ms,
            renames_if_absent: (is_staged && !part.has_more).then_some(if_absent),
            unclaimed: 0,
        };
        (request, checks)
    }

    /// If the stored part has completed a staged collection: the transaction that moves it to `key`, and its checks.
    pub fn into_rename(self, key: &[u8]) -> Option<(Request, ReplyChecks)> {
        let (if_absent, staged) = (self.renames_if_absent?, staging_key(key, import_id()));
        let mut transaction = Transaction::new();
        transaction.add_registry(b"SISMEMBER", key, Check::Registered);
        // The expiry is set only now, so that the replies tell it from other causes of a missing staging key.
        transaction.add_expiry(&staged, self.expires_at_ms);
        transaction.add_rename(&staged, key, if_absent);
        let (request, checks) = transaction.end();
        Some((
            request,
            ReplyChecks { checks, begins_staging: false, renames_if_absent: None, ..self },
        ))
    }

    /// True if the staging key and its entry in the registry are to be removed after `outcome`. The entry outlives the
    /// rename, so that a retry of it does not look like a removal by another import.
    pub fn ends_staging(&self, outcome: &StoreOutcome) -> bool {
        let goes_on = self.has_more || self.renames_if_absent.is_some();
        self.is_staged && (!goes_on || matches!(outcome, StoreOutcome::Refused(_)))
    }

    /// Interprets the elements of the reply to `EXEC`; `None` if they do not match the transaction.
    pub fn judge(&mut self, replies: &[Reply]) -> Option<StoreOutcome> {
        let (mut unclaimed, mut problem) = (self.unclaimed, None);
        let mut got_expiry = false;
        for (check, reply) in self.checks.iter().zip(replies) {
            let found = match (check, reply) {
                (Check::Renamed, Reply::Integer(0)) => return Some(StoreOutcome::Existing),
                (Check::Renamed, Reply::Error(error)) if is_no_such_key(error) => {
                    // Unless its expiry has deleted the staging key, an earlier attempt has renamed it.
                    let is_over = self.expires_at_ms.is_some_and(|time| time <= now_ms());
                    if problem.is_none() && (got_expiry || is_over) {
                        return Some(StoreOutcome::Expired);
                    }
                    continue;
                }
                (Check::Expiry, Reply::Integer(1)) => {
                    got_expiry = true;
                    continue;
                }
                (Check::Registered, Reply::Integer(0)) => PARTS_GONE.to_owned(),
                (Check::Repeatable(is_repeat), Reply::Error(error)) if is_repeat(error) => {
                    continue;
                }
                (_, Reply::Error(error)) => error.strip_prefix("ERR ").unwrap_or(error).to_owned(),
                (Check::Length(length), Reply::Integer(found))
                    if found.unsigned_abs() != *length =>
                {
                    format!(
                        "it has {found} items instead of {length}: a client has changed it meanwhile, or ids are not \
                         ascending"
                    )
                }
                (Check::AtLeast(size), Reply::Integer(found)) if found.unsigned_abs() < *size => {
                    PARTS_GONE.to_owned()
                }
                (Check::Size, Reply::Integer(found)) => {
                    self.length = found.unsigned_abs();
                    continue;
                }
                (Check::Claimed, Reply::List(ids)) => {
                    unclaimed += u64::from(ids.is_empty());
                    continue;
                }
                _ => continue,
            };
            problem.get_or_insert(found);
        }
        self.unclaimed = unclaimed;
        let filled = problem.map_or(StoreOutcome::Stored { unclaimed }, StoreOutcome::Refused);
        (replies.len() == self.checks.len()).then_some(filled)
    }
}
