//! The types that several writes and outcomes contain: origins, entries, expiries, conditions on keys, and new rows.

use super::group_rows::MARK_TAG;
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::collection::Kind;
use bytes::Bytes;
use flotilla_raft::Index;
use flotilla_storage::store::Row;

/// A write's request id and session state, by which retries are deduplicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The session id: random for a router's session, or chosen by a client. 0: no session.
    pub session: u64,
    /// When that session was started, milliseconds since the Unix epoch.
    pub session_born_ms: u64,
    /// Counts the session's writes over all shards, from 1.
    pub sequence: u64,
    /// The caller has received the replies to all writes of the session below this.
    pub lowest_unacknowledged: u64,
}

codec! {
    #[inline]
    struct Origin { session, session_born_ms, sequence, lowest_unacknowledged }
}

impl Origin {
    /// The write's unique request id: session and sequence number.
    pub fn name(&self) -> (u64, u64) {
        (self.session, self.sequence)
    }
}

/// A value and the version that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The stored bytes.
    pub value: Bytes,
    /// The value's version, from the shard's monotonic counter.
    pub version: u64,
    /// When the key expires, milliseconds since the Unix epoch; `None`: never.
    pub expires_at_ms: Option<u64>,
    /// The remaining time to live when the reply was sent, by the shard's own clock. Not stored,
    /// and absent in replies from older releases.
    pub left_ms: Option<u64>,
    /// The value's type. For a collection, `value` is its head, which is opaque to clients.
    pub kind: Kind,
}

/// The tag that precedes the kind of an entry that is not a string.
const COLLECTION: u8 = 4;

impl Entry {
    /// Appends the encoding of `Some(self)`.
    pub(super) fn encode_present(&self, out: &mut Writer<'_>) {
        if self.kind != Kind::String {
            out.u8(COLLECTION);
            out.u8(self.kind as u8);
        }
        let left_ms = self.expires_at_ms.and(self.left_ms);
        out.u8(1 + u8::from(self.expires_at_ms.is_some()) + u8::from(left_ms.is_some()));
        self.expires_at_ms.into_iter().chain(left_ms).for_each(|ms| out.u64(ms));
        out.u64(self.version);
        out.bytes(&self.value);
    }
}

/// A tag byte says whether there is an entry, and whether its expiry time and its remaining time to
/// live follow.
impl Codec for Option<Entry> {
    fn encode(&self, out: &mut Writer<'_>) {
        match self {
            None => out.u8(0),
            Some(entry) => entry.encode_present(out),
        }
    }

    fn decode(input: &mut Reader) -> Result<Option<Entry>, DecodeError> {
        let mut kind = Kind::String;
        if input.peek() == Some(COLLECTION) {
            input.u8()?;
            kind = Kind::decode(input.u8()?)?;
        }
        let (expires_at_ms, left_ms) = match input.u8()? {
            0 => return Ok(None),
            1 => (None, None),
            2 => (Some(input.u64()?), None),
            3 => (Some(input.u64()?), Some(input.u64()?)),
            _ => return Err(DecodeError("unknown kind of entry")),
        };
        let version = input.u64()?;
        Ok(Some(Entry { value: input.bytes()?, version, expires_at_ms, left_ms, kind }))
    }

    fn payload_len(&self) -> usize {
        self.as_ref().map_or(0, |entry| entry.value.len())
    }
}

/// A row of a page: its key, then an `Option<Entry>` that must not be `None`.
impl Codec for (Bytes, Entry) {
    const BYTES_MIN: usize = 4 + 8 + 4;

    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(&self.0);
        self.1.encode_present(out);
    }

    fn decode(input: &mut Reader) -> Result<(Bytes, Entry), DecodeError> {
        let (key, entry): (Bytes, Option<Entry>) = input.take()?;
        Ok((key, entry.ok_or(DecodeError("a row without an entry"))?))
    }

    fn payload_len(&self) -> usize {
        self.0.len() + self.1.value.len()
    }
}

impl From<Row> for Entry {
    fn from(row: Row) -> Entry {
        Entry {
            value: row.value,
            version: row.version,
            expires_at_ms: row.expires_at_ms,
            left_ms: None,
            kind: Kind::of(row.flags),
        }
    }
}

/// The effect of a write on a key's expiry. An expiry that is not after the command's timestamp
/// removes the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key keeps its expiry.
    Keep,
    /// The key does not expire (any more).
    Never,
    /// At this time, milliseconds since the Unix epoch.
    At(u64),
    /// This many milliseconds after the command's timestamp.
    After(u64),
}

codec! {
    #[inline]
    enum Expiry, unknown "unknown kind of expiry" {
        [0] => Keep,
        [1] => Never,
        [2] => At(at_ms),
        [3] => After(after_ms),
    }
}

/// The expected current value in a compare-and-swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// Nothing is stored.
    Absent,
    /// Exactly these bytes are stored.
    Value(Bytes),
    /// The value was written by exactly this version.
    Version(u64),
}

codec! {
    enum Expect, unknown "unknown expectation of a compare-and-swap" {
        [0] => Absent,
        [1] => Value(value),
        [2] => Version(version),
    }
}

/// A condition of a transaction: the key must not have changed since it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    /// The key.
    pub key: Bytes,
    /// The expected version; 0: the key must be absent. An [`absence`](Guard::absence) requires
    /// that the key has stayed absent since a log index; it is only sent between nodes, never
    /// logged.
    pub version: u64,
}

codec! { struct Guard { key, version } size(key.len() + 8) }

impl Guard {
    /// No key ever has this version.
    pub const NEVER: u64 = u64::MAX;

    /// Requires that no program watches the values of the key. The leader decides that for an atomic write, so it is never
    /// logged. From format 22 on.
    #[doc(hidden)]
    pub const UNWATCHED: u64 = u64::MAX - 1;

    /// The lowest pseudo-version that encodes an absence. Real versions count writes and stay far
    /// below.
    const ABSENCES: u64 = 1 << 63;

    /// The pseudo-version of a key that was absent when `index` was applied. On replicas that do
    /// not support absences, it never matches.
    pub fn absence(index: Index) -> u64 {
        Guard::ABSENCES | index.0
    }

    /// The index at which the key was absent, if the guard requires that it has stayed so.
    pub fn absent_at(&self) -> Option<Index> {
        let is_absence = self.version >= Guard::ABSENCES && self.version != Guard::NEVER;
        is_absence.then_some(Index(self.version & !Guard::ABSENCES))
    }
}

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRow {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` removes the key.
    pub value: Option<Bytes>,
    /// When the value expires. Never [`Expiry::Keep`] in the steps of a transaction, which read no rows.
    pub expiry: Expiry,
    /// The value's type. Only transactions write collections and their pages as such rows.
    pub kind: Kind,
}

/// The byte after the key is 0 without a value, else 1 plus the value's kind. Version marks have another (`group_rows`).
impl Codec for NewRow {
    const BYTES_MIN: usize = 4 + 1 + 1;

    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(&self.key);
        if let Some(offset) = self.marked_offset() {
            out.u8(MARK_TAG);
            return out.u8(offset);
        }
        out.u8(if self.value.is_some() { 1 + self.kind as u8 } else { 0 });
        self.value.iter().for_each(|value| out.bytes(value));
        out.put(&self.expiry);
    }

    fn decode(input: &mut Reader) -> Result<NewRow, DecodeError> {
        let key = input.bytes()?;
        let tag = input.u8()?;
        if tag == MARK_TAG {
            return Ok(NewRow::version_mark(key, input.u8()?));
        }
        let kind = tag.checked_sub(1).map(Kind::decode).transpose()?;
        let value = kind.map(|_| input.bytes()).transpose()?;
        Ok(NewRow { key, value, expiry: input.take()?, kind: kind.unwrap_or_default() })
    }

    fn payload_len(&self) -> usize {
        self.key.len() + self.value.payload_len()
    }
}

/// A condition on a key, which need not be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The key.
    pub key: Bytes,
    /// The key's expected state; `None`: present, with any value.
    pub expect: Option<Expect>,
}

codec! {
    struct Requirement { key, expect }
    size(key.len() + if let Some(Expect::Value(value)) = expect { value.len() } else { 8 })
}
