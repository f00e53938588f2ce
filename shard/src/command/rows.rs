//! Rows that are written together, and requirements on those before them: the parts of a conditional batch, and what
//! a transaction has decided.

use super::{Expect, Expiry};
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::collection::Kind;
use bytes::Bytes;
use flotilla_storage::pages;

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRow {
    /// The key.
    pub key: Bytes,
    /// Its value; `None` removes it.
    pub value: Option<Bytes>,
    /// When the value expires. Never [`Expiry::Keep`] in the steps of a transaction, which read no rows.
    pub expiry: Expiry,
    /// That of its value. Only transactions write collections, and their pages.
    pub kind: Kind,
}

/// The byte after the key is 0 without a value, else 1 plus the value's kind.
impl Codec for NewRow {
    const BYTES_MIN: usize = 4 + 1 + 1;

    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(&self.key);
        out.u8(if self.value.is_some() { 1 + self.kind as u8 } else { 0 });
        self.value.iter().for_each(|value| out.bytes(value));
        out.put(&self.expiry);
    }

    fn decode(input: &mut Reader) -> Result<NewRow, DecodeError> {
        let key = input.bytes()?;
        let kind = input.u8()?.checked_sub(1).map(Kind::decode).transpose()?;
        let value = kind.map(|_| input.bytes()).transpose()?;
        Ok(NewRow { key, value, expiry: input.take()?, kind: kind.unwrap_or_default() })
    }

    fn payload_len(&self) -> usize {
        self.key.len() + self.value.payload_len()
    }
}

impl NewRow {
    /// True for the head or a page of a collection.
    pub(super) fn is_of_collection(&self) -> bool {
        self.kind != Kind::String || pages::is_name(&self.key)
    }
}

/// A condition on a key, which need not be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The key.
    pub key: Bytes,
    /// What it must be; `None`: present, with any value.
    pub expect: Option<Expect>,
}

codec! {
    struct Requirement { key, expect }
    size(key.len() + if let Some(Expect::Value(value)) = expect { value.len() } else { 8 })
}
