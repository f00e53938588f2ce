//! Calls: programs of clients over the rows of one shard.
//!
//! A [`Write::Call`](super::Write::Call) travels from the client's node to the leader of the shard, and is never in a
//! log. The leader runs calls that wait together one after the other, and proposes one
//! [`Write::Called`](super::Write::Called) with what they have written. So replicas agree, whatever a program does.
//!
//! What is absent: the language of programs (the engine's), and running them (`machine::trial`,
//! `replica::calls`).

use super::parts::{Guard, Origin, decode_guards, encode_guards};
use crate::codec::{DecodeError, Reader, Writer};
use crate::collection::Kind;
use bytes::Bytes;
use flotilla_storage::pages;

/// A program with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Keys that it declares, or one that it was found to need: they determine the shard.
    pub keys: Vec<Bytes>,
    /// Conditions on keys. If one does not hold, the program is not run.
    pub guards: Vec<Guard>,
    /// For the program's interpreter.
    pub body: Bytes,
}

/// What calls have done. All of it takes effect, or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Called {
    /// The versions of the keys that were read, or looked for.
    pub guards: Vec<Guard>,
    /// The keys that were written, each once.
    pub rows: Vec<(Bytes, CalledRow)>,
    /// The reply to each call, for repetitions.
    pub replies: Vec<(Origin, Bytes)>,
}

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CalledRow {
    /// The key was removed.
    Deleted,
    /// It has this value.
    Put {
        /// The value.
        value: Bytes,
        /// When it expires, by the shard's clock, in milliseconds since the Unix epoch.
        expires_at_ms: Option<u64>,
        /// That of the value.
        kind: Kind,
    },
}

impl Call {
    pub(super) fn payload_bytes(&self) -> usize {
        let guards = self.guards.iter().map(|guard| guard.key.len() + 8);
        self.keys.iter().map(Bytes::len).chain(guards).sum::<usize>() + self.body.len()
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u32(self.keys.len() as u32);
        self.keys.iter().for_each(|key| out.bytes(key));
        encode_guards(&self.guards, out);
        out.bytes(&self.body);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Call, DecodeError> {
        let count = input.count(4)?;
        let mut keys = Vec::with_capacity(count);
        for _ in 0..count {
            keys.push(input.bytes()?);
        }
        Ok(Call { keys, guards: decode_guards(input)?, body: input.bytes()? })
    }
}

impl Called {
    /// True if it writes the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        self.rows.iter().any(|(key, row)| {
            pages::is_name(key)
                || matches!(row, CalledRow::Put { kind, .. } if *kind != Kind::String)
        })
    }

    pub(super) fn payload_bytes(&self) -> usize {
        let row = |(key, row): &(Bytes, CalledRow)| match row {
            CalledRow::Deleted => key.len(),
            CalledRow::Put { value, .. } => key.len() + value.len(),
        };
        self.rows.iter().map(row).sum::<usize>()
            + self.guards.iter().map(|guard| guard.key.len() + 8).sum::<usize>()
            + self.replies.iter().map(|(_, reply)| 32 + reply.len()).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        encode_guards(&self.guards, out);
        out.u32(self.rows.len() as u32);
        for (key, row) in &self.rows {
            out.bytes(key);
            match row {
                CalledRow::Deleted => out.u8(0),
                CalledRow::Put { value, expires_at_ms, kind } => {
                    out.u8(1 + u8::from(expires_at_ms.is_some()) + 2 * *kind as u8);
                    expires_at_ms.iter().for_each(|ms| out.u64(*ms));
                    out.bytes(value);
                }
            }
        }
        out.u32(self.replies.len() as u32);
        for (origin, reply) in &self.replies {
            out.u64(origin.session);
            out.u64(origin.session_born_ms);
            out.u64(origin.sequence);
            out.u64(origin.lowest_unacknowledged);
            out.bytes(reply);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Called, DecodeError> {
        let guards = decode_guards(input)?;
        let count = input.count(4 + 1)?;
        let mut rows = Vec::with_capacity(count);
        for _ in 0..count {
            let key = input.bytes()?;
            let row = match input.u8()? {
                0 => CalledRow::Deleted,
                state => {
                    let kind = Kind::decode((state - 1) / 2)?;
                    let expires_at_ms = if state % 2 == 0 { Some(input.u64()?) } else { None };
                    CalledRow::Put { value: input.bytes()?, expires_at_ms, kind }
                }
            };
            rows.push((key, row));
        }
        let count = input.count(4 * 8 + 4)?;
        let mut replies = Vec::with_capacity(count);
        for _ in 0..count {
            let origin = Origin {
                session: input.u64()?,
                session_born_ms: input.u64()?,
                sequence: input.u64()?,
                lowest_unacknowledged: input.u64()?,
            };
            replies.push((origin, input.bytes()?));
        }
        Ok(Called { guards, rows, replies })
    }
}
