//! Rows that are written together, and requirements on those before them: the parts of a conditional batch, and what
//! a transaction has decided.

use super::parts::{decode_expect, decode_expiry, encode_expect, encode_expiry};
use super::{Expect, Expiry};
use crate::codec::{DecodeError, Reader, Writer};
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

impl Requirement {
    pub(super) fn payload_bytes(&self) -> usize {
        let expected = if let Some(Expect::Value(value)) = &self.expect { value.len() } else { 8 };
        self.key.len() + expected
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(&self.key);
        out.bool(self.expect.is_some());
        self.expect.iter().for_each(|expect| encode_expect(expect, out));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Requirement, DecodeError> {
        let key = input.bytes()?;
        let expect = if input.bool()? { Some(decode_expect(input)?) } else { None };
        Ok(Requirement { key, expect })
    }
}

/// Bytes of keys and values.
pub(crate) fn rows_bytes(rows: &[NewRow]) -> usize {
    rows.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len)).sum()
}

pub(super) fn encode_rows(rows: &[NewRow], out: &mut Writer<'_>) {
    out.list(rows, |row, out| {
        out.bytes(&row.key);
        out.u8(if row.value.is_some() { 1 + row.kind as u8 } else { 0 });
        row.value.iter().for_each(|value| out.bytes(value));
        encode_expiry(&row.expiry, out);
    });
}

pub(super) fn decode_rows(input: &mut Reader) -> Result<Vec<NewRow>, DecodeError> {
    input.list(4 + 1 + 1, |input| {
        let key = input.bytes()?;
        let kind = input.u8()?.checked_sub(1).map(Kind::decode).transpose()?;
        let value = kind.map(|_| input.bytes()).transpose()?;
        Ok(NewRow { key, value, expiry: decode_expiry(input)?, kind: kind.unwrap_or_default() })
    })
}
