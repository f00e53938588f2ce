//! The writes by which a backup comes into a running cluster.
//!
//! Each is for the part of a range that one shard holds. From [`RestoreStep::Begin`] to
//! [`RestoreStep::Open`] the shard serves no other request there, so that no client takes a part of the
//! backup for all of it. Every step may be repeated: it has its effect once.
//!
//! What is absent: the order of the steps over all shards (the router's `restore`), and their effects
//! (`machine::restoring`).

use crate::codec::{DecodeError, Reader, Writer};
use bytes::Bytes;
use flotilla_storage::store::Row;
use flotilla_storage::{KeyRange, pages};

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Closes the range for all others. Takes over from another restore of the same range that did not
    /// get to its end, and deletes what that one had restored.
    Begin {
        /// The number of the backup.
        backup: u64,
        /// The keys in all shards.
        range: KeyRange,
    },
    /// Adds rows, in the [order](flotilla_storage::pages::order) of transfers. Those up to the last key of an earlier step are there already.
    Rows(Vec<(Bytes, Row)>),
    /// All rows of all shards are there: from now on it can only be opened.
    Complete {
        /// For [`RestoreStep::Open`].
        refuse_until_ms: u64,
    },
    /// Opens the range, with what is in it.
    Open {
        /// Sessions that started until then may have written before the backup: they are refused, unless
        /// the shard knows them. Milliseconds since the Unix epoch.
        refuse_until_ms: u64,
    },
    /// Deletes what was restored, and opens the range.
    Cancel,
}

impl RestoreStep {
    /// True if it brings the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        let RestoreStep::Rows(rows) = self else { return false };
        rows.iter().any(|(key, row)| row.flags != 0 || pages::is_name(key))
    }

    /// Bytes of keys and values.
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            RestoreStep::Rows(rows) => stored_bytes(rows),
            RestoreStep::Begin { range, .. } => {
                range.start.len() + range.end.as_ref().map_or(0, Bytes::len)
            }
            _ => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            RestoreStep::Begin { backup, range } => {
                out.u8(1);
                out.u64(*backup);
                out.range(range);
            }
            RestoreStep::Rows(rows) => {
                out.u8(2);
                encode_stored_rows(rows, out);
            }
            RestoreStep::Complete { refuse_until_ms } => {
                out.u8(3);
                out.u64(*refuse_until_ms);
            }
            RestoreStep::Open { refuse_until_ms } => {
                out.u8(4);
                out.u64(*refuse_until_ms);
            }
            RestoreStep::Cancel => out.u8(5),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<RestoreStep, DecodeError> {
        Ok(match input.u8()? {
            1 => RestoreStep::Begin { backup: input.u64()?, range: input.range()? },
            2 => RestoreStep::Rows(decode_stored_rows(input)?),
            3 => RestoreStep::Complete { refuse_until_ms: input.u64()? },
            4 => RestoreStep::Open { refuse_until_ms: input.u64()? },
            5 => RestoreStep::Cancel,
            _ => return Err(DecodeError("unknown step of a restore")),
        })
    }
}

/// Bytes of keys and values.
pub(super) fn stored_bytes(rows: &[(Bytes, Row)]) -> usize {
    rows.iter().map(|(key, row)| key.len() + row.value.len()).sum()
}

/// Bytes of the keys that bound `range`.
pub(crate) fn range_bytes(range: &KeyRange) -> usize {
    range.start.len() + range.end.as_ref().map_or(0, Bytes::len)
}

/// Appends rows that keep their versions.
pub(super) fn encode_stored_rows(rows: &[(Bytes, Row)], out: &mut Writer<'_>) {
    out.list(rows, |(key, Row { version, flags, expires_at_ms, value }), out| {
        out.bytes(key);
        out.u64(*version);
        out.u8(*flags);
        out.bool(expires_at_ms.is_some());
        expires_at_ms.iter().for_each(|ms| out.u64(*ms));
        out.bytes(value);
    });
}

pub(super) fn decode_stored_rows(input: &mut Reader) -> Result<Vec<(Bytes, Row)>, DecodeError> {
    input.list(4 + 8 + 1 + 1 + 4, |input| {
        let (key, version, flags) = (input.bytes()?, input.u64()?, input.u8()?);
        let expires_at_ms = if input.bool()? { Some(input.u64()?) } else { None };
        Ok((key, Row { version, flags, expires_at_ms, value: input.bytes()? }))
    })
}

/// The restores that a shard has seen. Later ones have higher numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restores {
    /// The highest number so far: lower ones cannot begin any more.
    pub latest: u64,
    /// The number of the last one that was complete, if this is its first shard.
    pub opened: u64,
    /// The one that has begun and not ended.
    pub current: Option<Restoring>,
}

impl Restores {
    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.latest);
        out.u64(self.opened);
        Restoring::encode(self.current.as_ref(), out);
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Restores, DecodeError> {
        Ok(Restores {
            latest: input.u64()?,
            opened: input.u64()?,
            current: Restoring::decode(input)?,
        })
    }
}

/// A restore that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoring {
    /// Its number.
    pub restore: u64,
    /// The number of the backup.
    pub backup: u64,
    /// The keys that it closes, in all shards.
    pub range: KeyRange,
    /// Rows that were added, with those that had expired.
    pub rows: u64,
    /// The last key that was added.
    pub last: Option<Bytes>,
    /// All rows of all shards are there. Then sessions that started until this time are refused from the
    /// opening on: see [`RestoreStep::Open`]. Milliseconds since the Unix epoch.
    pub complete: Option<u64>,
}

impl Restoring {
    /// Appends the bytes of a restore, or of none, to `out`.
    fn encode(restoring: Option<&Restoring>, out: &mut Writer<'_>) {
        out.bool(restoring.is_some());
        let Some(Restoring { restore, backup, range, rows, last, complete }) = restoring else {
            return;
        };
        out.u64(*restore);
        out.u64(*backup);
        out.range(range);
        out.u64(*rows);
        out.bool(last.is_some());
        last.iter().for_each(|key| out.bytes(key));
        out.bool(complete.is_some());
        complete.iter().for_each(|ms| out.u64(*ms));
    }

    /// Reads the bytes that [`Restoring::encode`] wrote.
    fn decode(input: &mut Reader) -> Result<Option<Restoring>, DecodeError> {
        if !input.bool()? {
            return Ok(None);
        }
        Ok(Some(Restoring {
            restore: input.u64()?,
            backup: input.u64()?,
            range: input.range()?,
            rows: input.u64()?,
            last: if input.bool()? { Some(input.bytes()?) } else { None },
            complete: if input.bool()? { Some(input.u64()?) } else { None },
        }))
    }
}
