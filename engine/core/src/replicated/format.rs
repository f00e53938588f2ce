//! The rows of a state machine, and the input of its procedure. They are stored and sent, so they must never change.
//!
//! `docs/internals/state-machines.md#rows` specifies them. Decoders return `None` for any other bytes.

use crate::typed::Value;
use bytes::{Buf, BufMut, Bytes};
use flotilla_shard::KeyRange;

/// The start of the head, of each record and of the manifest. The digit is the format's version.
const MARK: &[u8] = b"rsm1";

/// The size of a record without its commands.
const RECORD_HEADER_BYTES: usize = MARK.len() + 4 * 8;

/// The size of the length before each command.
pub(super) const LENGTH_BYTES: usize = 4;

/// The keys of one machine, given by the prefix of its keyspace.
#[derive(Clone)]
pub(super) struct Layout(pub(super) Bytes);

impl Layout {
    fn key(&self, suffix: &str) -> Bytes {
        [&self.0[..], suffix.as_bytes()].concat().into()
    }

    /// The most bytes that a record or its proposal has besides its list of commands.
    pub(super) fn overhead_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.0.len()
    }

    pub(super) fn head(&self) -> Bytes {
        self.key("head")
    }

    /// The key of the record that ends with the command `index`. The newest record sorts first, right after the head,
    /// so a split at any existing key leaves the head in one shard with all future records.
    pub(super) fn record(&self, index: u64) -> Bytes {
        self.key(&format!("log/{:016x}", !index))
    }

    /// The records whose last index is above `after`, and at most `through`.
    pub(super) fn records(&self, after: u64, through: u64) -> KeyRange {
        KeyRange::new(self.record(through), Some(self.record(after)))
    }

    /// This row asks for a snapshot. It lies next to the records, so that one watch covers both, but outside of the range
    /// that copies of 0.2.2 read.
    pub(super) fn request(&self) -> Bytes {
        self.record(0)
    }

    /// All records, and the request.
    pub(super) fn watched(&self) -> KeyRange {
        KeyRange::new(self.record(u64::MAX), Some(KeyRange::successor(&self.request())))
    }

    pub(super) fn rewound(&self) -> Bytes {
        self.key("rewound")
    }

    pub(super) fn manifest(&self) -> Bytes {
        self.key("snapshot")
    }

    /// The key of the chunk at `offset` in the snapshot at `index`. No key is longer.
    pub(super) fn chunk(&self, index: u64, offset: u64) -> Bytes {
        self.key(&format!("state/{index:016x}/{offset:016x}"))
    }

    /// The chunks of the snapshots whose index is at least `from`, and below `to`.
    pub(super) fn chunks(&self, from: u64, to: u64) -> KeyRange {
        KeyRange::new(self.chunk(from, 0), Some(self.chunk(to, 0)))
    }

    pub(super) fn trimmer(&self) -> Bytes {
        self.key("trimmer")
    }
}

/// An id for a new record.
pub(super) fn new_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// A place in the log. Rows hold only the ends of records, but a copy may be within one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The index of the last command; 0 in an empty log.
    pub(super) index: u64,
    /// The random id of that command's record; 0 in an empty log, and if a copy knows only the index.
    pub(super) id: u64,
    /// The size of all records so far, with their keys, including deleted ones.
    pub(super) bytes: u64,
}

impl Position {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = MARK.to_vec();
        out.put_u64(self.index);
        out.put_u64(self.id);
        out.put_u64(self.bytes);
        out
    }

    pub(super) fn decode(mut input: Bytes) -> Option<Position> {
        Position::take(&mut input).filter(|_| input.is_empty())
    }

    fn take(input: &mut Bytes) -> Option<Position> {
        input.starts_with(MARK).then(|| input.advance(MARK.len()))?;
        let mut number = || input.try_get_u64().ok();
        Some(Position { index: number()?, id: number()?, bytes: number()? })
    }

    /// False if this position is known to belong to another record than `id`.
    pub(super) fn may_be(&self, id: u64) -> bool {
        self.id == 0 || self.id == id
    }
}

/// Commands with consecutive indexes, which one copy has appended together.
pub(super) struct Record {
    pub(super) end: Position,
    pub(super) previous_id: u64,
    pub(super) commands: Vec<Bytes>,
}

impl Record {
    /// The index before the first command.
    pub(super) fn previous_index(&self) -> u64 {
        self.end.index - self.commands.len() as u64
    }

    /// How this record, which ends after `applied`, relates to that position.
    pub(super) fn fit(&self, applied: Position) -> Fit {
        match applied.index.checked_sub(self.previous_index()) {
            None => Fit::Gap,
            Some(0) if applied.may_be(self.previous_id) => Fit::Continuation,
            Some(1..) if applied.may_be(self.end.id) => Fit::Continuation,
            Some(_) => Fit::Fork,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.end.encode();
        out.put_u64(self.previous_id);
        put_list(&self.commands, &mut out);
        out
    }

    pub(super) fn decode(mut input: Bytes) -> Option<Record> {
        let (end, previous_id) = (Position::take(&mut input)?, input.try_get_u64().ok()?);
        let commands = take_list(input)?;
        (commands.len() as u64 <= end.index).then_some(Record { end, previous_id, commands })
    }
}

/// Whether a copy can apply a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    Continuation,
    /// Commands before the record are missing.
    Gap,
    /// The record follows other commands than the copy has applied.
    Fork,
}

/// Describes the chunks of a snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StoredSnapshot {
    pub(super) position: Position,
    pub(super) size: u64,
    /// The CRC-32C of the whole snapshot.
    pub(super) checksum: u32,
    /// The version of the program that took it.
    pub(super) version: u32,
}

/// The default stands for an absent row. Versions are stored only above 0, and then make the row undecodable for 0.2.2, which
/// would otherwise replace the snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) snapshot: Option<StoredSnapshot>,
    /// The highest version of a program that has appended a command or published a snapshot.
    pub(super) newest_version: u32,
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Some(snapshot) = self.snapshot else {
            return [MARK, &self.newest_version.to_be_bytes()].concat();
        };
        let mut out = snapshot.position.encode();
        out.put_u64(snapshot.size);
        out.put_u32(snapshot.checksum);
        if self.newest_version > 0 {
            out.put_u32(snapshot.version);
            out.put_u32(self.newest_version);
        }
        out
    }

    pub(super) fn decode(bytes: Bytes) -> Option<Manifest> {
        let (mut input, mut snapshot) = (bytes.clone(), None);
        if let Some(position) = Position::take(&mut input) {
            let (size, checksum) = (input.try_get_u64().ok()?, input.try_get_u32().ok()?);
            let version = input.try_get_u32().unwrap_or(0);
            snapshot = Some(StoredSnapshot { position, size, checksum, version });
        }
        let manifest = Manifest { snapshot, newest_version: input.try_get_u32().unwrap_or(0) };
        // A manifest has one encoding, since its replacement compares the bytes.
        (manifest != Manifest::default() && manifest.encode() == bytes).then_some(manifest)
    }
}

/// A record that has no place in its log yet.
pub(crate) struct Proposal {
    pub(super) id: u64,
    pub(super) layout: Layout,
    pub(super) commands: Vec<Bytes>,
}

impl Proposal {
    /// The record that follows `head`; `None` if a number overflows.
    pub(super) fn into_record(self, head: Position) -> Option<Record> {
        let Proposal { id, layout, commands } = self;
        let index = head.index.checked_add(commands.len() as u64)?;
        let list_bytes: usize = commands.iter().map(|command| LENGTH_BYTES + command.len()).sum();
        let row_bytes = layout.record(index).len() + RECORD_HEADER_BYTES + list_bytes;
        let bytes = head.bytes.checked_add(row_bytes as u64)?;
        Some(Record { end: Position { index, id, bytes }, previous_id: head.id, commands })
    }
}

impl Value for Proposal {
    fn encode(&self) -> Vec<u8> {
        let mut out = self.id.to_be_bytes().to_vec();
        put_list(std::slice::from_ref(&self.layout.0), &mut out);
        put_list(&self.commands, &mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Proposal, String> {
        let read = |mut input: Bytes| {
            let (id, layout) = (input.try_get_u64().ok()?, Layout(take_bytes(&mut input)?));
            Some(Proposal { id, layout, commands: take_list(input)? })
        };
        read(Bytes::copy_from_slice(bytes)).ok_or_else(|| "it is not a list of commands".to_owned())
    }
}

fn put_list(items: &[Bytes], out: &mut Vec<u8>) {
    for item in items {
        out.put_u32(item.len() as u32);
        out.put_slice(item);
    }
}

/// Decodes all of `input` as a list of at least one item.
fn take_list(mut input: Bytes) -> Option<Vec<Bytes>> {
    let mut items = vec![take_bytes(&mut input)?];
    while !input.is_empty() {
        items.push(take_bytes(&mut input)?);
    }
    Some(items)
}

fn take_bytes(input: &mut Bytes) -> Option<Bytes> {
    let length = input.try_get_u32().ok()? as usize;
    (length <= input.len()).then(|| input.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_keeps_its_bytes() {
        let bytes = b"\0\0\0\0\0\0\0\x07\0\0\0\x02m/\0\0\0\x02ab\0\0\0\0";
        let proposal = Proposal::decode(bytes).unwrap();
        assert_eq!(proposal.id, 7);
        assert_eq!(proposal.layout.0, "m/");
        assert_eq!(proposal.commands, ["ab", ""]);
        assert_eq!(proposal.encode(), bytes);
        assert!((0..20).all(|length| Proposal::decode(&bytes[..length]).is_err()));
    }
}
