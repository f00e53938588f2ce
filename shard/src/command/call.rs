//! Calls: client programs, such as scripts, that run over the rows of one shard.
//!
//! A [`Write::Call`](super::Write::Call) travels from the client's node to the shard's leader, and
//! is never logged. The leader runs waiting calls one after the other, and proposes one
//! [`Write::Called`](super::Write::Called) with their writes. So replicas agree even if a program
//! is not deterministic.
//!
//! What is absent: the language of programs (the engine's), and running them (`machine::overlay`,
//! `replica::calls`).

use super::operands::{Guard, Origin};
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::collection::Kind;
use bytes::Bytes;
use flotilla_storage::pages;

/// A call: a procedure, a script or a command on a collection, with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The keys that the call declares, or one key that it was found to need. These keys determine
    /// the shard.
    pub keys: Vec<Bytes>,
    /// Conditions on keys. If one does not hold, the call is not run.
    pub guards: Vec<Guard>,
    /// The script or command and its arguments, opaque to all but the interpreter.
    pub body: Bytes,
}

codec! { struct Call { keys, guards, body } }

/// The effects of a batch of calls, which are applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Called {
    /// The versions of the keys that the calls read, including keys that they found absent.
    pub guards: Vec<Guard>,
    /// The keys that were written, each once.
    pub rows: Vec<(Bytes, CalledRow)>,
    /// The reply to each call, stored to deduplicate retries.
    pub replies: Vec<(Origin, Bytes)>,
}

codec! {
    struct Called { guards, rows, replies }
    size(guards.payload_len() + rows.payload_len() + replies.payload_len() + 32 * replies.len())
}

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CalledRow {
    /// The key was removed.
    Deleted,
    /// The key was set to a value.
    Put {
        /// The value.
        value: Bytes,
        /// When the key expires, by the shard's clock, in milliseconds since the Unix epoch.
        expires_at_ms: Option<u64>,
        /// The value's type.
        kind: Kind,
    },
}

/// The tag is 0 for a deletion. Other tags pack the kind of the value and whether it expires.
impl Codec for CalledRow {
    fn encode(&self, out: &mut Writer<'_>) {
        let CalledRow::Put { value, expires_at_ms, kind } = self else { return out.u8(0) };
        out.u8(1 + u8::from(expires_at_ms.is_some()) + 2 * *kind as u8);
        expires_at_ms.iter().for_each(|ms| out.u64(*ms));
        out.bytes(value);
    }

    fn decode(input: &mut Reader) -> Result<CalledRow, DecodeError> {
        let tag = input.u8()?;
        if tag == 0 {
            return Ok(CalledRow::Deleted);
        }
        let kind = Kind::decode((tag - 1) / 2)?;
        let expires_at_ms = if tag % 2 == 0 { Some(input.u64()?) } else { None };
        Ok(CalledRow::Put { value: input.bytes()?, expires_at_ms, kind })
    }

    fn payload_len(&self) -> usize {
        if let CalledRow::Put { value, .. } = self { value.len() } else { 0 }
    }
}

impl Called {
    /// True if the calls write the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        self.rows.iter().any(|(key, row)| {
            pages::is_name(key)
                || matches!(row, CalledRow::Put { kind, .. } if *kind != Kind::String)
        })
    }
}
