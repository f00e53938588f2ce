//! The rows of a group commit: one transaction that carries several writes, each with a version of its own.
//!
//! The rows are listed write by write, so a key may occur several times. Those of the first write have the transaction's
//! version. Every other row follows a *version mark* with the same key, which says how much higher its version is. So
//! the list may be divided among shards by key, like that of any transaction. From format 22 on.
//!
//! A mark has a tag of its own in logs and messages. In memory it is a [`NewRow`] that no other bytes decode to, because
//! released types gain neither fields nor variants.

use super::{Expiry, NewRow};
use crate::collection::Kind;
use bytes::Bytes;

/// The byte after the key of a version mark.
pub(super) const MARK_TAG: u8 = 255;

impl NewRow {
    /// The mark for a row of `key` whose version is `offset` above that of its transaction.
    #[doc(hidden)]
    pub fn version_mark(key: Bytes, offset: u8) -> NewRow {
        NewRow { key, value: None, expiry: Expiry::At(!u64::from(offset)), kind: Kind::Hash }
    }

    /// The offset, if this is a version mark.
    #[doc(hidden)]
    pub fn marked_offset(&self) -> Option<u8> {
        match self {
            NewRow { value: None, expiry: Expiry::At(it), kind: Kind::Hash, .. } => {
                u8::try_from(!*it).ok()
            }
            _ => None,
        }
    }
}

/// The `rows` of a transaction with `version`, without marks, each with its own version.
pub(crate) fn versioned_rows(
    version: u64,
    rows: &[NewRow],
) -> impl Iterator<Item = (u64, &NewRow)> {
    let mut offset = 0;
    rows.iter().filter_map(move |row| match row.marked_offset() {
        Some(marked) => {
            offset = marked;
            None
        }
        None => Some((version + u64::from(std::mem::take(&mut offset)), row)),
    })
}
