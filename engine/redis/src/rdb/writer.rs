//! Writes a payload for `RESTORE`, in the plainest encoding of each type and without compression.
//!
//! A server refuses versions above its own. So payloads have version 9, that of Redis 5 and 6, except for streams, whose
//! counters need version 10.

use super::packed::Listpack;
use super::stream::SAME_FIELDS;
use super::{Item, Type, crc64};
use bytes::{BufMut, BytesMut};

/// Redis's defaults of `stream-node-max-entries` and `stream-node-max-bytes`. It keeps the nodes of a payload as they are.
const NODE_ENTRIES_MAX: i64 = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Appends a payload to a buffer, which must be the same in each call.
pub struct PayloadWriter {
    start: usize,
    version: u16,
    /// Counts the elements. In a stream it counts first the nodes, and then the groups.
    count: Count,
    entries: u64,
    first_id: Option<u128>,
    node: Option<Node>,
    group: Option<Group>,
}

impl PayloadWriter {
    pub fn begin(of: Type, out: &mut BytesMut) -> PayloadWriter {
        let (number, version) = match of {
            Type::String => (0, 9),
            Type::List => (1, 9),
            Type::Set => (2, 9),
            Type::Hash => (4, 9),
            Type::SortedSet => (5, 9),
            Type::Stream => (19, 10),
        };
        let start = out.len();
        out.put_u8(number);
        let count = if of == Type::String { Count::default() } else { Count::begin(out) };
        PayloadWriter { start, version, count, entries: 0, first_id: None, node: None, group: None }
    }

    /// Adds the next item of the value. Expiries of fields are not written.
    pub fn push(&mut self, item: Item<'_>, out: &mut BytesMut) {
        match item {
            Item::Element(element) => put_string(out, element),
            Item::Field { name, value, .. } => {
                put_string(out, name);
                put_string(out, value);
            }
            Item::Scored { member, score } => {
                put_string(out, member);
                out.put_f64_le(score);
            }
            _ => return self.push_to_stream(item, out),
        }
        self.count.increment(out);
    }

    /// About the size of the payload so far, including what is not in `out` yet.
    pub fn bytes(&self, out: &BytesMut) -> usize {
        let group = self.group.as_ref().map_or(0, |it| it.consumers.len() + 25 * it.pending.len());
        out.len() - self.start + group
    }

    pub fn finish(mut self, out: &mut BytesMut) {
        self.flush(out);
        out.put_u16_le(self.version);
        let checksum = crc64(0, &out[self.start..]);
        out.put_u64_le(checksum);
    }

    fn push_to_stream(&mut self, item: Item<'_>, out: &mut BytesMut) {
        match (item, &mut self.group) {
            (Item::Entry { id, strings }, _) => {
                self.entries += 1;
                self.first_id.get_or_insert(id);
                let node = self.node.get_or_insert_with(|| Node::new(id, strings));
                node.push(id, strings);
                if node.count == NODE_ENTRIES_MAX || node.elements.bytes() >= NODE_BYTES_MAX {
                    self.flush(out);
                }
            }
            (Item::Last { id, entries_added, max_deleted_id }, _) => {
                self.flush(out);
                put_number(out, self.entries);
                for id in [id, self.first_id.unwrap_or(0), max_deleted_id] {
                    put_id(out, id);
                }
                put_number(out, entries_added as u64);
                self.count = Count::begin(out);
            }
            (Item::Group { name, last_id, entries_read }, _) => {
                self.flush(out);
                put_string(out, name);
                put_id(out, last_id);
                put_number(out, entries_read.unwrap_or(-1) as u64);
                self.group = Some(Group::default());
            }
            (Item::Consumer { name, seen_ms }, Some(group)) => {
                group.consumer_count += 1;
                put_string(&mut group.consumers, name);
                group.consumers.put_u64_le(seen_ms);
                group.owned = Count::begin(&mut group.consumers);
            }
            (Item::Pending { id, delivered_ms, deliveries }, Some(group)) => {
                group.pending.push((id, delivered_ms, deliveries));
                group.consumers.put_u128(id);
                group.owned.increment(&mut group.consumers);
            }
            _ => {}
        }
    }

    /// Writes the node or group in progress.
    fn flush(&mut self, out: &mut BytesMut) {
        match (self.node.take(), self.group.take()) {
            (Some(node), _) => node.write(out),
            (_, Some(group)) => group.write(out),
            (None, None) => return,
        }
        self.count.increment(out);
    }
}

/// A count that precedes what it counts. It always has 32 bits, so that it can be changed in place.
#[derive(Default)]
struct Count {
    /// Its offset in the buffer, if it is written at all.
    at: Option<usize>,
    value: u32,
}

impl Count {
    fn begin(out: &mut BytesMut) -> Count {
        out.put_slice(&[0x80, 0, 0, 0, 0]);
        Count { at: Some(out.len() - 4), value: 0 }
    }

    fn increment(&mut self, out: &mut [u8]) {
        self.value += 1;
        if let Some(at) = self.at {
            out[at..at + 4].copy_from_slice(&self.value.to_be_bytes());
        }
    }
}

/// Entries of a stream that share a listpack. They are relative to the id and the fields of the first.
struct Node {
    id: u128,
    fields: Vec<Vec<u8>>,
    count: i64,
    /// All elements but the counts of living and deleted entries, which come first.
    elements: Listpack,
}

impl Node {
    fn new(id: u128, strings: &[&[u8]]) -> Node {
        let fields: Vec<_> = strings.iter().step_by(2).map(|field| field.to_vec()).collect();
        let mut elements = Listpack::default();
        elements.push_integer(fields.len() as i64);
        fields.iter().for_each(|field| elements.push_string(field));
        elements.push_integer(0);
        Node { id, fields, count: 0, elements }
    }

    fn push(&mut self, id: u128, strings: &[&[u8]]) {
        let has_same_fields = strings.iter().step_by(2).eq(&self.fields);
        let (elements, fields) = (&mut self.elements, strings.len() as i64 / 2);
        elements.push_integer(if has_same_fields { SAME_FIELDS } else { 0 });
        elements.push_integer(((id >> 64) as i64).wrapping_sub((self.id >> 64) as i64));
        elements.push_integer((id as i64).wrapping_sub(self.id as i64));
        // An entry ends with the number of its other elements.
        if has_same_fields {
            strings.iter().skip(1).step_by(2).for_each(|value| elements.push_string(value));
            elements.push_integer(3 + fields);
        } else {
            elements.push_integer(fields);
            strings.iter().for_each(|string| elements.push_string(string));
            elements.push_integer(4 + 2 * fields);
        }
        self.count += 1;
    }

    fn write(self, out: &mut BytesMut) {
        let mut counts = Listpack::default();
        counts.push_integer(self.count);
        counts.push_integer(0);
        put_string(out, &self.id.to_be_bytes());
        put_string(out, &counts.finish(&self.elements));
    }
}

/// The rest of a consumer group, whose pending entries must precede its consumers.
#[derive(Default)]
struct Group {
    pending: Vec<(u128, u64, i64)>,
    consumer_count: u64,
    consumers: BytesMut,
    /// Counts the pending entries of the last consumer.
    owned: Count,
}

impl Group {
    fn write(mut self, out: &mut BytesMut) {
        self.pending.sort_unstable();
        put_number(out, self.pending.len() as u64);
        for (id, delivered_ms, deliveries) in self.pending {
            out.put_u128(id);
            out.put_u64_le(delivered_ms);
            put_number(out, deliveries as u64);
        }
        put_number(out, self.consumer_count);
        out.put_slice(&self.consumers);
    }
}

fn put_number(out: &mut BytesMut, number: u64) {
    match number {
        0..0x40 => out.put_u8(number as u8),
        0x40..0x4000 => out.put_u16(0x4000 | number as u16),
        0x4000..0x1_0000_0000 => {
            out.put_u8(0x80);
            out.put_u32(number as u32);
        }
        _ => {
            out.put_u8(0x81);
            out.put_u64(number);
        }
    }
}

fn put_string(out: &mut BytesMut, string: &[u8]) {
    put_number(out, string.len() as u64);
    out.put_slice(string);
}

fn put_id(out: &mut BytesMut, id: u128) {
    put_number(out, (id >> 64) as u64);
    put_number(out, id as u64);
}
