//! A collection in an export: one line, or several that follow each other.
//!
//! `{"key":"ship/aurora","type":"hash","items":[["port","Tromsø"]],"expires_at_ms":1893456000000}`
//!
//! | `type` | an item |
//! | --- | --- |
//! | `set`, `list` | the element |
//! | `hash` | `[field, value]` |
//! | `zset` | `[member, score]` |
//! | `stream` | one of the arrays of [`StreamItem`] |
//!
//! * Bytes that are not UTF-8 are written as `{"base64":"…"}`.
//! * All lines but the last have `"more":true`, and all but the first have their number as `part`.
//!   So a collection with a missing line is never mistaken for a complete one.
//! * The expiry in the last line applies. If the expiry in the first line has passed, the
//!   collection is skipped.

use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flotilla::splits::escape_key;
use flotilla_shard::collection::Kind;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::transfer::fields::{bytes_of, write_start};

/// Maximum items and bytes in one part of a collection. A part with a single item may have more
/// bytes.
const ITEMS_MAX: usize = 1000;
const BYTES_MAX: usize = 256 << 10;

/// The least that a string takes in a request or reply besides its bytes.
pub const FRAMING_BYTES: usize = 6;

/// The strings of an item.
pub type Item = Vec<Vec<u8>>;

/// The collection type for a name that `TYPE` returns.
pub fn kind_named(name: &[u8]) -> Option<Kind> {
    let kinds = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream];
    kinds.into_iter().find(|kind| kind.name().as_bytes() == name)
}

/// Some items of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub db: u8,
    pub key: Vec<u8>,
    pub kind: Kind,
    pub items: Vec<Item>,
    /// The part's position in its collection, counted from 0.
    pub number: u64,
    pub has_more: bool,
    pub expires_at_ms: Option<u64>,
}

impl Part {
    /// Writes the part as a line.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        write_start(out, self.db, &self.key)?;
        write!(out, "\"type\":\"{}\",", self.kind.name())?;
        if self.number > 0 {
            write!(out, "\"part\":{},", self.number)?;
        }
        out.write_all(b"\"items\":")?;
        write_array(out, &self.items, |out, item| match (self.kind, &item[..]) {
            (Kind::Set | Kind::List, [element]) => write_string(out, element),
            _ => write_array(out, item, |out, string| write_string(out, string)),
        })?;
        if self.has_more {
            out.write_all(b",\"more\":true")?;
        }
        if let Some(time) = self.expires_at_ms {
            write!(out, ",\"expires_at_ms\":{time}")?;
        }
        out.write_all(b"}\n")
    }
}

fn write_array<W: Write, T>(
    out: &mut W,
    all: &[T],
    write: impl Fn(&mut W, &T) -> io::Result<()>,
) -> io::Result<()> {
    out.write_all(b"[")?;
    for (at, one) in all.iter().enumerate() {
        if at > 0 {
            out.write_all(b",")?;
        }
        write(out, one)?;
    }
    out.write_all(b"]")
}

fn write_string(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(serde_json::to_writer(out, text)?),
        Err(_) => write!(out, "{{\"base64\":\"{}\"}}", BASE64_STANDARD.encode(bytes)),
    }
}

/// Parses and checks an element of `items`.
pub fn parse_item(kind: Kind, item: &RawValue) -> Result<Item, String> {
    if matches!(kind, Kind::Set | Kind::List) {
        return Ok(vec![parse_string(item)?]);
    }
    let strings: Vec<&RawValue> = serde_json::from_str(item.get()).unwrap_or_default();
    let item: Item = strings.into_iter().map(parse_string).collect::<Result<_, _>>()?;
    // The node must accept every score: its transaction would otherwise delete the key and add nothing.
    let is_score = |text| flotilla_redis::parse_double(text).is_some();
    match (kind, &item[..]) {
        (Kind::Hash, [_, _]) => Ok(item),
        (Kind::Hash, _) => Err("expected [field, value]".to_owned()),
        (Kind::SortedSet, [_, score]) if is_score(score) => Ok(item),
        (Kind::SortedSet, _) => Err("expected [member, score]".to_owned()),
        _ if StreamItem::of(&item).is_some_and(|it| !matches!(it, StreamItem::Clear)) => Ok(item),
        _ => {
            Err("expected an item of a stream, such as [\"entry\",\"1-0\",field,value]".to_owned())
        }
    }
}

fn parse_string(string: &RawValue) -> Result<Vec<u8>, String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Encoded<'a> {
        #[serde(borrow)]
        base64: &'a RawValue,
    }
    match (string.get().as_bytes().first(), serde_json::from_str::<Encoded<'_>>(string.get())) {
        (Some(b'{'), Ok(encoded)) => bytes_of("item", None, Some(encoded.base64)),
        (Some(b'n'), _) => bytes_of("item", None, None),
        _ => bytes_of("item", Some(string), None),
    }
}

/// The number in `text`.
pub fn parsed<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses the id of a stream entry. The milliseconds go into the upper 64 bits, the sequence number
/// into the lower.
pub fn parse_id(text: &[u8]) -> Option<u128> {
    let (ms, sequence) = std::str::from_utf8(text).ok()?.split_once('-')?;
    Some(u128::from(ms.parse::<u64>().ok()?) << 64 | u128::from(sequence.parse::<u64>().ok()?))
}

/// Formats the id of a stream entry as `ms-sequence`.
pub fn id_text(id: u128) -> Vec<u8> {
    format!("{}-{}", id >> 64, id as u64).into_bytes()
}

/// An item of a stream. Entries come first, and each group before its consumers and pending entries.
pub enum StreamItem<'a> {
    /// `["entry", id, field, value, …]`
    Entry { id: &'a [u8], fields: &'a [Vec<u8>] },
    /// `["last", id, entries added, greatest deleted id]`; a Redis before 7.0 has only the first.
    Last { id: &'a [u8], counts: Option<[&'a [u8]; 2]> },
    /// `["group", name, last delivered id, entries read]`; "entries read" is omitted if it is
    /// unknown.
    Group { name: &'a [u8], id: &'a [u8], read: Option<&'a [u8]> },
    /// `["consumer", group, name]`
    Consumer { group: &'a [u8], name: &'a [u8] },
    /// `["pending", group, id, consumer, time of delivery in ms, deliveries]`
    Pending { group: &'a [u8], id: &'a [u8], consumer: &'a [u8], time: &'a [u8], count: &'a [u8] },
    /// `["clear"]` removes the [placeholders](super::stream_spool). No file has it.
    Clear,
}

impl StreamItem<'_> {
    /// Parses a stream item; `None` if the strings match none of its forms.
    pub fn of(item: &[Vec<u8>]) -> Option<StreamItem<'_>> {
        let (tag, rest) = item.split_first()?;
        let is_id = |text: &[u8]| parse_id(text).is_some();
        let is_number = |text: &[u8]| parsed::<i64>(text).is_some();
        Some(match (&tag[..], rest) {
            (b"entry", [id, fields @ ..])
                if is_id(id) && !fields.is_empty() && fields.len().is_multiple_of(2) =>
            {
                StreamItem::Entry { id, fields }
            }
            (b"last", [id]) if is_id(id) => StreamItem::Last { id, counts: None },
            (b"last", [id, added, deleted]) if is_id(id) && is_number(added) && is_id(deleted) => {
                StreamItem::Last { id, counts: Some([&added[..], &deleted[..]]) }
            }
            (b"group", [name, id]) if is_id(id) => StreamItem::Group { name, id, read: None },
            (b"group", [name, id, read]) if is_id(id) && is_number(read) => {
                StreamItem::Group { name, id, read: Some(read) }
            }
            (b"consumer", [group, name]) => StreamItem::Consumer { group, name },
            (b"pending", [group, id, consumer, time, count])
                if is_id(id) && is_number(time) && is_number(count) =>
            {
                StreamItem::Pending { group, id, consumer, time, count }
            }
            (b"clear", []) => StreamItem::Clear,
            _ => return None,
        })
    }
}

/// Divides the items of a collection into parts.
pub struct PartSplitter<'a, E> {
    part: Part,
    bytes: usize,
    on_part: &'a mut dyn FnMut(Part) -> Result<(), E>,
}

impl<'a, E> PartSplitter<'a, E> {
    pub fn new(
        db: u8,
        key: Vec<u8>,
        kind: Kind,
        expires_at_ms: Option<u64>,
        on_part: &'a mut dyn FnMut(Part) -> Result<(), E>,
    ) -> PartSplitter<'a, E> {
        let part =
            Part { db, key, kind, items: Vec::new(), number: 0, has_more: true, expires_at_ms };
        PartSplitter { part, bytes: 0, on_part }
    }

    pub fn push(&mut self, item: Item) -> Result<(), E> {
        let bytes: usize = item.iter().map(|string| string.len() + FRAMING_BYTES).sum();
        let count = self.part.items.len();
        if count >= ITEMS_MAX || count > 0 && self.bytes + bytes > BYTES_MAX {
            self.cut()?;
        }
        self.bytes += bytes;
        self.part.items.push(item);
        Ok(())
    }

    /// True until a part is emitted.
    pub fn is_at_first(&self) -> bool {
        self.part.number == 0
    }

    /// Emits the items so far as a part. Another item must follow.
    pub fn cut(&mut self) -> Result<(), E> {
        let items = std::mem::take(&mut self.part.items);
        (self.on_part)(Part { items, ..self.part.clone() })?;
        (self.part.number, self.bytes) = (self.part.number + 1, 0);
        Ok(())
    }

    /// Emits the last part, if the collection has any items.
    pub fn end(self, expires_at_ms: Option<u64>) -> Result<(), E> {
        match self.part.items.is_empty() {
            true => Ok(()),
            false => (self.on_part)(Part { has_more: false, expires_at_ms, ..self.part }),
        }
    }

    /// Ends a collection whose key was removed while it was read. If parts were already emitted,
    /// emits a last part with an expiry in the past, so that an import deletes them.
    pub fn withdraw(self) -> Result<(), E> {
        if self.is_at_first() { Ok(()) } else { self.end(Some(1)) }
    }
}

/// Checks that the lines of each collection follow each other without a gap.
#[derive(Default)]
pub struct PartSequence {
    /// The database, key, kind and number of the next part.
    next: Option<(u8, Vec<u8>, Kind, u64)>,
}

impl PartSequence {
    /// Checks the next line of an export. `part` is `None` for a line with a string, and for the
    /// end of the file.
    pub fn check(&mut self, part: Option<&Part>) -> Result<(), String> {
        let place = |part: &Part, number| (part.db, part.key.clone(), part.kind, number);
        let next = part.filter(|it| it.has_more).map(|it| place(it, it.number.saturating_add(1)));
        let found = part.filter(|it| it.number > 0).map(|it| place(it, it.number));
        match (std::mem::replace(&mut self.next, next), found) {
            (expected, found) if expected == found => Ok(()),
            (Some((_, key, _, number)), _) => {
                Err(format!("part {number} of `{}` is missing", escape_key(&key)))
            }
            _ => Err("the parts before this one are missing".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::line::Line;

    fn parts(kind: Kind, items: impl Iterator<Item = Item>) -> Vec<Part> {
        let mut found = Vec::new();
        let mut keep = |part| {
            found.push(part);
            Ok::<(), ()>(())
        };
        let mut parts = PartSplitter::new(0, b"k".to_vec(), kind, None, &mut keep);
        items.for_each(|item| parts.push(item).unwrap());
        parts.end(Some(7)).unwrap();
        found
    }

    #[test]
    fn lines_are_as_documented() {
        for (kind, item, text) in [
            (Kind::List, &[&b"a"[..]][..], r#""list","items":["a"]"#),
            (Kind::Hash, &[b"", b"\xff"], r#""hash","items":[["",{"base64":"/w=="}]]"#),
            (Kind::SortedSet, &[b"a", b"-inf"], r#""zset","items":[["a","-inf"]]"#),
            (Kind::Stream, &[b"last", b"1-2"], r#""stream","items":[["last","1-2"]]"#),
        ] {
            let item = item.iter().map(|string| string.to_vec()).collect();
            let (part, mut line) = (parts(kind, [item].into_iter()).remove(0), Vec::new());
            part.write(&mut line).unwrap();
            let expected = format!("{{\"key\":\"k\",\"type\":{text},\"expires_at_ms\":7}}\n");
            assert_eq!(String::from_utf8_lossy(&line), expected);
            assert_eq!(Line::parse(&line), Ok(Line::Part(part)));
        }
    }

    #[test]
    fn bad_collections_are_refused_with_the_reason() {
        for (fields, reason) in [
            (r#""type":"json","items":["a"]"#, "`type` is not one of"),
            (r#""type":"set""#, "`items` is missing or empty"),
            (r#""type":"set","items":[]"#, "`items` is missing or empty"),
            (r#""type":"set","items":["a"],"value":"""#, "no `value`"),
            (r#""value":"","items":["a"]"#, "need a `type`"),
            (r#""type":"set","items":["a",null]"#, "item 2: "),
            (r#""type":"list","items":[["a"]]"#, "item 1: "),
            (r#""type":"hash","items":[["a"]]"#, "expected [field, value]"),
            (r#""type":"zset","items":[["a","nan"]]"#, "expected [member, score]"),
            (r#""type":"stream","items":[["entry","*","f","v"]]"#, "an item of a stream"),
            (r#""type":"stream","items":[["entry","1-1","f"]]"#, "an item of a stream"),
        ] {
            let error = Line::parse(format!("{{\"key\":\"k\",{fields}}}").as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{fields}: {error}");
        }
    }

    #[test]
    fn a_missing_or_repeated_part_is_noticed() {
        let parts = parts(Kind::List, (0..2001).map(|_| vec![Vec::new()]));
        let is_whole = |order: &[usize]| {
            let mut succession = PartSequence::default();
            let mut lines = order.iter().map(|at| Some(&parts[*at])).chain([None]);
            lines.all(|part| succession.check(part).is_ok())
        };
        assert!(is_whole(&[0, 1, 2]) && is_whole(&[0, 1, 2, 0, 1, 2]));
        for order in [&[0, 1][..], &[1, 2], &[0, 2], &[0, 1, 1, 2], &[0, 0, 1, 2], &[0, 1, 2, 2]] {
            assert!(!is_whole(order), "{order:?}");
        }
    }
}
