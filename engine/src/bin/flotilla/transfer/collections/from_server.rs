//! Reads collections from a node or a Redis server, with commands that both support.
//!
//! Most collections are small, so the first requests for several keys are pipelined. The number of
//! items per request and of keys per pipeline grows as long as the replies stay small.
//!
//! What is absent: a point-in-time view. Items that exist throughout are read, except that the
//! elements of a list may shift, which is reported.

use std::collections::VecDeque;

use flotilla::server::process::{Failure, complain};
use flotilla::splits::escape_key;
use flotilla_redis::error_text::is_no_such_key;
use flotilla_shard::collection::Kind;

use super::part::{FRAMING_BYTES, Item, Part, PartSplitter, id_text, parse_id, parsed};
use crate::client::resp::{Reply, encode};
use crate::client::target::parts_of;
use crate::transfer::line::now_ms;

/// The number of items in the first request for a key, and the maximum in any request.
const ITEMS_FIRST: u64 = 32;
const ITEMS_MAX: u64 = 1000;
/// Maximum number of keys whose first requests are pipelined.
const KEYS_MAX: usize = 64;
/// The target size of a reply: requests grow while their replies are smaller than this, and shrink
/// otherwise.
const REPLY_BYTES: usize = 512 << 10;

/// A node or Redis server from which collections are read.
pub trait Server {
    /// Sends the commands together and waits for all replies.
    fn call_all(&mut self, commands: &[Vec<u8>]) -> Result<Vec<Reply>, Failure>;

    /// The failure for an error reply.
    fn failure(&self, error: &str) -> Failure;

    /// False for a Redis before 7.0, which lacks `PEXPIRETIME`.
    fn has_expire_time(&self) -> bool;

    /// Called with the fields of a hash before they are emitted.
    fn check_fields(&mut self, _key: &[u8], _items: &[Item]) -> Result<(), Failure> {
        Ok(())
    }

    /// Called when a collection has changed while it was read, so that its copy is missing or wrong.
    fn note_changed(&mut self) {}
}

/// Collections of one database that are to be read.
pub struct Collections {
    db: u8,
    keys: VecDeque<(Vec<u8>, Kind)>,
    /// Prefetched replies for the first of `keys`, two per key: its expiry and its first items.
    begun: VecDeque<Reply>,
    keys_at_once: usize,
}

impl Collections {
    pub fn new(db: u8, keys: Vec<(Vec<u8>, Kind)>) -> Collections {
        Collections { db, keys: keys.into(), begun: VecDeque::new(), keys_at_once: 1 }
    }

    /// Reads the next collection and passes its parts to `on_part`, unless its key was deleted.
    /// Returns false if no collection was left.
    pub fn read_next<E: From<Failure>>(
        &mut self,
        server: &mut dyn Server,
        on_part: &mut dyn FnMut(Part) -> Result<(), E>,
    ) -> Result<bool, E> {
        if self.begun.is_empty() {
            self.begin(server)?;
        }
        let (Some((key, kind)), Some(expiry), Some(first)) =
            (self.keys.pop_front(), self.begun.pop_front(), self.begun.pop_front())
        else {
            return Ok(false);
        };
        let Some(mut expires_at_ms) = expiry_in(server, expiry)? else { return Ok(true) };
        let parts = PartSplitter::new(self.db, key.clone(), kind, expires_at_ms, on_part);
        let mut reading = CollectionReader { server, key: &key, kind, parts, requests: 0 };
        let mut is_there = reading.read_items(first)?;
        if is_there && kind == Kind::Stream {
            is_there = reading.read_groups()?;
        }
        let CollectionReader { server, parts, requests, .. } = reading;
        if is_there && requests > 0 {
            let command = expiry_request(server, &key);
            let reply = call(server, command)?;
            match expiry_in(server, reply)? {
                Some(now) => expires_at_ms = now,
                None => is_there = false,
            }
        }
        if is_there { parts.end(expires_at_ms) } else { parts.withdraw() }.map(|()| true)
    }

    fn begin(&mut self, server: &mut dyn Server) -> Result<(), Failure> {
        let requests = self.keys.iter().take(self.keys_at_once).flat_map(|(key, kind)| {
            [expiry_request(server, key), Position::first(*kind).request(key, *kind, ITEMS_FIRST)]
        });
        let requests: Vec<_> = requests.collect();
        self.begun = server.call_all(&requests)?.into();
        let is_small = self.begun.iter().map(bytes_in).sum::<usize>() < REPLY_BYTES;
        self.keys_at_once = if is_small { (self.keys_at_once * 2).min(KEYS_MAX) } else { 1 };
        Ok(())
    }
}

fn call(server: &mut dyn Server, command: Vec<u8>) -> Result<Reply, Failure> {
    server.call_all(&[command])?.pop().ok_or_else(|| invalid(server))
}

fn invalid(server: &dyn Server) -> Failure {
    server.failure("something else than a part of a collection")
}

fn expiry_request(server: &dyn Server, key: &[u8]) -> Vec<u8> {
    encode(&[if server.has_expire_time() { b"PEXPIRETIME" } else { b"PTTL" }, key])
}

/// Converts a reply to `PEXPIRETIME` or `PTTL` to a Unix time in ms. The outer `None` means that
/// the key is gone, the inner that it does not expire.
fn expiry_in(server: &dyn Server, reply: Reply) -> Result<Option<Option<u64>>, Failure> {
    let since = if server.has_expire_time() { 0 } else { now_ms() };
    match reply {
        Reply::Integer(-2) => Ok(None),
        Reply::Integer(time) => Ok(Some(u64::try_from(time).ok().map(|time| since + time))),
        Reply::Error(error) => Err(server.failure(&error)),
        _ => Err(invalid(server)),
    }
}

/// A smaller number of items to ask for, if the request for `count` has failed: its reply may have been too large.
fn count_for_retry(reply: &Reply, count: u64) -> Option<u64> {
    let has_failed = matches!(reply, Reply::Error(error) if error.starts_with("ERR "));
    (has_failed && count > 1).then(|| count.div_ceil(8))
}

fn bytes_in(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(Some(bytes)) => bytes.len() + FRAMING_BYTES,
        Reply::List(replies) => replies.iter().map(bytes_in).sum(),
        _ => 0,
    }
}

/// The strings and numbers of a reply, in their order.
fn strings_in(reply: Reply) -> Item {
    match reply {
        Reply::Bulk(Some(bytes)) | Reply::Simple(bytes) => vec![bytes],
        Reply::Integer(number) => vec![number.to_string().into_bytes()],
        Reply::List(replies) => replies.into_iter().flat_map(strings_in).collect(),
        Reply::Bulk(None) | Reply::Error(_) => Vec::new(),
    }
}

/// Picks the values of `names` from a reply that alternates names and values. Absent names are
/// skipped.
fn fields_in(reply: Reply, names: &[&str]) -> Item {
    let Reply::List(list) = reply else { return Vec::new() };
    let (mut list, mut found) = (list.into_iter(), vec![Vec::new(); names.len()]);
    while let (Some(name), Some(value)) = (list.next(), list.next()) {
        let name = strings_in(name).concat();
        if let Some(at) = names.iter().position(|wanted| wanted.as_bytes() == name) {
            found[at] = strings_in(value);
        }
    }
    found.concat()
}

fn tagged(first: &[&[u8]], rest: Item) -> Item {
    first.iter().map(|string| string.to_vec()).chain(rest).collect()
}

/// Where the next items of a collection begin.
enum Position {
    Cursor(Vec<u8>),
    /// A list index, and the element before it. That element is read again: if it differs, the list
    /// has shifted.
    Index(u64, Option<Vec<u8>>),
    Id(u128),
}

impl Position {
    fn first(kind: Kind) -> Position {
        match kind {
            Kind::List => Position::Index(0, None),
            Kind::Stream => Position::Id(0),
            _ => Position::Cursor(b"0".to_vec()),
        }
    }

    fn request(&self, key: &[u8], kind: Kind, count: u64) -> Vec<u8> {
        let text = |number: u64| number.to_string().into_bytes();
        let scan: &[u8] = match kind {
            Kind::Hash => b"HSCAN",
            Kind::Set => b"SSCAN",
            _ => b"ZSCAN",
        };
        match self {
            Position::Cursor(cursor) => encode(&[scan, key, cursor, b"COUNT", &text(count)]),
            Position::Index(at, _) => {
                encode(&[b"LRANGE", key, &text(at.saturating_sub(1)), &text(at + count - 1)])
            }
            Position::Id(id) => {
                encode(&[b"XRANGE", key, &id_text(*id), b"+", b"COUNT", &text(count)])
            }
        }
    }
}

/// One collection that is being read.
struct CollectionReader<'a, 'b, E> {
    server: &'a mut dyn Server,
    key: &'a [u8],
    kind: Kind,
    parts: PartSplitter<'b, E>,
    /// The number of requests after the first.
    requests: u64,
}

impl<E: From<Failure>> CollectionReader<'_, '_, E> {
    fn ask(&mut self, command: Vec<u8>) -> Result<Reply, Failure> {
        self.requests += 1;
        call(self.server, command)
    }

    /// The elements of a reply; `None` if the key or group is gone.
    fn list_in(&mut self, reply: Reply) -> Result<Option<Vec<Reply>>, Failure> {
        match reply {
            Reply::List(list) => Ok(Some(list)),
            Reply::Error(error) if error.starts_with("WRONGTYPE") => {
                self.warn("has changed its type while it was read, and is left out");
                Ok(None)
            }
            Reply::Error(error) if error.starts_with("NOGROUP") || is_no_such_key(&error) => {
                Ok(None)
            }
            Reply::Error(error) => Err(self.server.failure(&error)),
            _ => Err(invalid(self.server)),
        }
    }

    fn ask_list(&mut self, words: &[&[u8]]) -> Result<Option<Vec<Reply>>, Failure> {
        let reply = self.ask(encode(words))?;
        self.list_in(reply)
    }

    fn warn(&mut self, words: &str) {
        self.server.note_changed();
        complain(format_args!("`{}` {words}", escape_key(self.key)));
    }

    /// Reads all items of the collection, starting with `reply` to the first request. Returns false
    /// if the key is gone.
    fn read_items(&mut self, mut reply: Reply) -> Result<bool, E> {
        let (mut position, mut count) = (Position::first(self.kind), ITEMS_FIRST);
        let mut has_shifted = false;
        loop {
            let next_count = match bytes_in(&reply) {
                ..REPLY_BYTES => (count * 2).min(ITEMS_MAX),
                _ => count.div_ceil(2),
            };
            if let Some(fewer) = count_for_retry(&reply, count) {
                count = fewer;
            } else {
                let Some(list) = self.list_in(reply)? else { return Ok(false) };
                let next = self.add(list, position, count, &mut has_shifted)?;
                let Some(next) = next else { break };
                (position, count) = (next, next_count);
            }
            reply = self.ask(position.request(self.key, self.kind, count))?;
        }
        if has_shifted {
            self.warn(
                "is a list that has changed while it was read: elements may be missing or repeated",
            );
        }
        Ok(true)
    }

    /// Adds the items in the reply to a request for `count` items at `position`. Returns the next
    /// position, or `None` at the end.
    fn add(
        &mut self,
        list: Vec<Reply>,
        position: Position,
        count: u64,
        has_shifted: &mut bool,
    ) -> Result<Option<Position>, E> {
        let (items, next): (Vec<Item>, _) = match position {
            Position::Cursor(_) => {
                let (cursor, strings) = parts_of(list).ok_or_else(|| invalid(self.server))?;
                let width = if self.kind == Kind::Set { 1 } else { 2 };
                let items = strings.chunks_exact(width).map(<[_]>::to_vec).collect();
                (items, (cursor != b"0").then_some(Position::Cursor(cursor)))
            }
            Position::Index(at, before) => {
                let mut elements = strings_in(Reply::List(list)).into_iter();
                *has_shifted |= before.is_some() && elements.next() != before;
                let last = elements.as_slice().last().filter(|_| elements.len() as u64 == count);
                let next = last.map(|last| Position::Index(at + count, Some(last.clone())));
                (elements.map(|element| vec![element]).collect(), next)
            }
            Position::Id(_) => {
                let entries = list.into_iter().map(|entry| tagged(&[b"entry"], strings_in(entry)));
                let entries: Vec<Item> = entries.collect();
                let next = next_stream_id(entries.last().and_then(|entry| entry.get(1)));
                let next = next.filter(|_| entries.len() as u64 == count).map(Position::Id);
                (entries, next)
            }
        };
        if self.kind == Kind::Hash {
            self.server.check_fields(self.key, &items)?;
        }
        items.into_iter().try_for_each(|item| self.parts.push(item))?;
        Ok(next)
    }

    /// Reads a stream's last id, consumer groups, consumers and pending entries. Returns false if
    /// the stream is gone.
    fn read_groups(&mut self) -> Result<bool, E> {
        let key = self.key;
        let Some(stream) = self.ask_list(&[b"XINFO", b"STREAM", key])? else { return Ok(false) };
        let names = ["last-generated-id", "entries-added", "max-deleted-entry-id"];
        self.parts.push(tagged(&[b"last"], fields_in(Reply::List(stream), &names)))?;
        let Some(groups) = self.ask_list(&[b"XINFO", b"GROUPS", key])? else { return Ok(false) };
        for group in groups {
            let group = fields_in(group, &["name", "last-delivered-id", "entries-read"]);
            let name = group.first().ok_or_else(|| invalid(self.server))?.clone();
            self.parts.push(tagged(&[b"group"], group))?;
            let consumers = self.ask_list(&[b"XINFO", b"CONSUMERS", key, &name])?;
            for consumer in consumers.unwrap_or_default() {
                self.parts.push(tagged(&[b"consumer", &name], fields_in(consumer, &["name"])))?;
            }
            self.read_pending(&name)?;
        }
        Ok(true)
    }

    fn read_pending(&mut self, group: &[u8]) -> Result<(), E> {
        let (mut next, mut count) = (Some(0), ITEMS_MAX);
        while let Some(start) = next.take() {
            let (from, most) = (id_text(start), count.to_string());
            let reply =
                self.ask(encode(&[b"XPENDING", self.key, group, &from, b"+", most.as_bytes()]))?;
            if let Some(fewer) = count_for_retry(&reply, count) {
                (next, count) = (Some(start), fewer);
                continue;
            }
            let (found, now_ms) = (self.list_in(reply)?.unwrap_or_default(), now_ms());
            let is_full = found.len() as u64 == count;
            for pending in found {
                let mut strings = strings_in(pending);
                let [id, _, idle, _] = &mut strings[..] else {
                    return Err(invalid(self.server).into());
                };
                next = next_stream_id(Some(id)).filter(|_| is_full);
                let delivered_ms = now_ms.saturating_sub(parsed(idle).unwrap_or(0));
                *idle = delivered_ms.to_string().into_bytes();
                self.parts.push(tagged(&[b"pending", group], strings))?;
            }
        }
        Ok(())
    }
}

/// The next possible stream id after `id`. Redis before 6.2 has no exclusive bounds.
fn next_stream_id(id: Option<&Vec<u8>>) -> Option<u128> {
    parse_id(id?)?.checked_add(1)
}
