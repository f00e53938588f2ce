//! Builds the transaction that stores a part of a collection, and interprets its reply.
//!
//! Each transaction is idempotent, so it can be retried when its reply is lost. The first part
//! deletes the key before it adds items; a list is trimmed back to the earlier parts; a stream
//! refuses the entries that it already has. The lengths of lists and streams are checked
//! afterwards.

use std::hash::{DefaultHasher, Hasher};

use flotilla_shard::collection::Kind;

use super::part::{Part, StreamItem};
use crate::client::resp::{Reply, encode};
use crate::transfer::pipeline::Request;

/// [`beside`] uses only this many bytes of a longer key, because its result must be a valid key
/// too.
const KEY_BYTES_MAX: usize = 1024;

/// Derives a temporary key that sorts close to `key`, so that it nearly always lies in the same
/// shard and matches the same ACL patterns.
pub fn beside(key: &[u8], suffix: &str) -> Vec<u8> {
    let Some(start) = key.get(..KEY_BYTES_MAX) else {
        return [key, b"\0", suffix.as_bytes()].concat();
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    [start, format!("{:016x}\0{suffix}", hasher.finish()).as_bytes()].concat()
}

/// The check for the reply to one command of the transaction, in addition to its not being an
/// error.
#[derive(Clone, Copy)]
enum Check {
    Nothing,
    /// An error reply that contains the given text means that an earlier attempt has already
    /// executed the command.
    Repeatable(&'static str),
    Length(u64),
    /// The reply to `XCLAIM`, which is empty if the stream lacks the entry.
    Claimed,
    /// The reply to `RENAMENX`, which is 0 if the key exists.
    Renamed,
}

/// The result of storing one part of a collection.
#[derive(Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    /// The part is stored, except for `unclaimed` pending entries that are no longer in the stream.
    Stored { unclaimed: u64 },
    /// The key exists, and is kept.
    Existing,
    /// The part was refused for this reason, and the key is unchanged.
    Refused(String),
    /// The key has only some of the items, for this reason.
    Incomplete(String),
}

/// The checks for the reply to the transaction of a part.
pub struct ReplyChecks {
    checks: Vec<Check>,
    /// The length of the list or stream after this part is stored.
    pub length: u64,
}

/// A `MULTI` transaction that is being built.
struct Transaction {
    bytes: Vec<u8>,
    checks: Vec<Check>,
}

impl Transaction {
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
            length += u64::from(matches!(item, StreamItem::Entry { .. }));
            let (words, check) = command_for(key, &item);
            self.add(&words, check);
        }
        self.add(&[b"XLEN", key], Check::Length(length));
        length
    }
}

fn command_for<'a>(key: &'a [u8], item: &StreamItem<'a>) -> (Vec<&'a [u8]>, Check) {
    let mut words: Vec<&[u8]> = Vec::new();
    let mut add = |more: &[&'a [u8]]| words.extend_from_slice(more);
    let check = match *item {
        StreamItem::Entry { id, fields } => {
            add(&[b"XADD", key, id]);
            fields.iter().for_each(|string| add(&[string]));
            Check::Repeatable("is equal or smaller than")
        }
        StreamItem::Last { id, counts } => {
            add(&[b"XSETID", key, id]);
            if let Some([added, deleted]) = counts {
                add(&[b"ENTRIESADDED", added, b"MAXDELETEDID", deleted]);
            }
            Check::Nothing
        }
        StreamItem::Group { name, id, read } => {
            add(&[b"XGROUP", b"CREATE", key, name, id]);
            read.into_iter().for_each(|read| add(&[b"ENTRIESREAD", read]));
            Check::Repeatable("BUSYGROUP")
        }
        StreamItem::Consumer { group, name } => {
            add(&[b"XGROUP", b"CREATECONSUMER", key, group, name]);
            Check::Nothing
        }
        StreamItem::Pending { group, id, consumer, time, count } => {
            add(&[b"XCLAIM", key, group, consumer, b"0", id, b"TIME", time]);
            add(&[b"RETRYCOUNT", count, b"FORCE", b"JUSTID"]);
            Check::Claimed
        }
    };
    (words, check)
}

impl ReplyChecks {
    /// Builds the transaction that stores `part`, and its checks. `before` is the
    /// [length](ReplyChecks::length) after the previous part. `if_absent` keeps an existing key,
    /// and requires that the part is the whole collection.
    pub fn of(part: &Part, before: u64, if_absent: bool) -> (Request, ReplyChecks) {
        let mut transaction = Transaction { bytes: encode(&[b"MULTI"]), checks: Vec::new() };
        // `MULTI` has no conditions, so write to a temporary key and move it with `RENAMENX`.
        let key = if if_absent { beside(&part.key, "new") } else { part.key.clone() };
        if part.number == 0 {
            transaction.add(&[b"DEL", &key], Check::Nothing);
        }
        let length = transaction.add_items(&key, part, before);
        if let Some(time) = part.expires_at_ms.filter(|_| !part.has_more) {
            transaction.add(&[b"PEXPIREAT", &key, time.to_string().as_bytes()], Check::Nothing);
        }
        if if_absent {
            transaction.add(&[b"RENAMENX", &key, &part.key], Check::Renamed);
            transaction.add(&[b"DEL", &key], Check::Nothing);
        }
        let Transaction { mut bytes, checks } = transaction;
        bytes.extend(encode(&[b"EXEC"]));
        (Request { bytes, commands: checks.len() + 2 }, ReplyChecks { checks, length })
    }

    /// Interprets the elements of the reply to `EXEC`; `None` if they do not match the transaction.
    pub fn judge(&self, replies: &[Reply]) -> Option<StoreOutcome> {
        let (mut unclaimed, mut problem) = (0, None);
        for (check, reply) in self.checks.iter().zip(replies) {
            let found = match (check, reply) {
                (Check::Renamed, Reply::Integer(0)) => return Some(StoreOutcome::Existing),
                // Nothing was stored under the temporary key, or it has just expired. The real key
                // is unchanged.
                (Check::Renamed, Reply::Error(_)) => {
                    return Some(
                        problem.map_or(StoreOutcome::Stored { unclaimed }, StoreOutcome::Refused),
                    );
                }
                (Check::Repeatable(words), Reply::Error(error)) if error.contains(words) => {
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
                (Check::Claimed, Reply::List(ids)) => {
                    unclaimed += u64::from(ids.is_empty());
                    continue;
                }
                _ => continue,
            };
            problem.get_or_insert(found);
        }
        let filled = problem.map_or(StoreOutcome::Stored { unclaimed }, StoreOutcome::Incomplete);
        (replies.len() == self.checks.len()).then_some(filled)
    }
}
