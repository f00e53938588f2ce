//! The transaction that stores a part of a collection, and what its reply means.
//!
//! Each can be repeated when its reply is lost. The first part deletes the key before it adds items; a list is cut back to
//! the parts before; a stream refuses the entries that it has. The lengths of both are checked afterwards.

use std::hash::{DefaultHasher, Hasher};

use flotilla_shard::collection::Kind;

use super::part::{Part, StreamItem};
use crate::client::resp::{Reply, encode};
use crate::transfer::pipeline::Request;

/// Of a longer key only the beginning is used for [`beside`]: the result must be a valid key too.
const KEY_BYTES_MAX: usize = 1024;

/// Another key that sorts close to `key`, so that it nearly always lies in the same shard and under the same rights.
pub fn beside(key: &[u8], suffix: &str) -> Vec<u8> {
    let Some(start) = key.get(..KEY_BYTES_MAX) else {
        return [key, b"\0", suffix.as_bytes()].concat();
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    [start, format!("{:016x}\0{suffix}", hasher.finish()).as_bytes()].concat()
}

/// What the reply to a command of the transaction must be, besides no error.
#[derive(Clone, Copy)]
enum Check {
    Nothing,
    /// An error with these words means that an earlier attempt has done it.
    Repeatable(&'static str),
    Length(u64),
    /// Empty if the stream lacks the entry.
    Claimed,
    /// 0 if the key exists.
    Renamed,
}

/// What became of a part.
#[derive(Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    /// It is stored, except for so many pending entries that are no longer in the stream.
    Stored { unclaimed: u64 },
    /// The key exists, and is kept.
    Existing,
    /// The key is as it was, for this reason.
    Refused(String),
    /// The key has only some of the items, for this reason.
    Incomplete(String),
}

/// The checks for the reply to the transaction of a part.
pub struct ReplyChecks {
    checks: Vec<Check>,
    /// The elements of a list or the entries of a stream, with those of this part.
    pub length: u64,
}

/// A transaction that is being put together.
struct Transaction {
    bytes: Vec<u8>,
    checks: Vec<Check>,
}

impl Transaction {
    fn add(&mut self, words: &[&[u8]], check: Check) {
        self.bytes.extend(encode(words));
        self.checks.push(check);
    }

    /// Returns the length of a list or stream afterwards.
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
            // Only a group creates a stream without entries.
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
    /// The transaction for `part`. `before` is the [length](ReplyChecks::length) of the part before. `if_absent` is for a part
    /// that is the whole collection.
    pub fn of(part: &Part, before: u64, if_absent: bool) -> (Request, ReplyChecks) {
        let mut transaction = Transaction { bytes: encode(&[b"MULTI"]), checks: Vec::new() };
        // A transaction has no conditions, but a rename has.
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

    /// Judges the elements of the reply to `EXEC`; `None` if they are not those of the transaction.
    pub fn judge(&self, replies: &[Reply]) -> Option<StoreOutcome> {
        let (mut unclaimed, mut problem) = (0, None);
        for (check, reply) in self.checks.iter().zip(replies) {
            let found = match (check, reply) {
                (Check::Renamed, Reply::Integer(0)) => return Some(StoreOutcome::Existing),
                // Nothing was stored under the other key, or it has just expired. The key itself is as it was.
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
