//! Counts, digests and checks the order of a shard's rows while they are transferred.

use bytes::Bytes;

use super::chunk::{self, Digest};
use super::row::{self, Row};
use crate::pages::{self, PageId};
use crate::range::KeyRange;

/// Running counts and digest of the rows of one shard in a transfer.
#[derive(Clone, Debug, Default)]
pub struct RowsCheck {
    digest: Digest,
    last_key: Option<Bytes>,
    bytes: u64,
    pages: u64,
    /// The collection number in the last head row, if that collection has pages.
    collection: Option<u128>,
}

impl RowsCheck {
    /// Adds the next row: its key and stored form.
    pub fn add_row(&mut self, key: &Bytes, stored: &[u8]) {
        self.digest.add(key, stored);
        self.bytes += (key.len() + stored.len()) as u64;
        self.last_key = Some(key.clone());
        match pages::is_name(key) {
            true => self.pages += 1,
            false => self.collection = collection_in(stored),
        }
    }

    /// Adds the next row, after checking that its key lies in `range` and follows the previous key,
    /// and that a page follows the head of its collection.
    ///
    /// # Errors
    ///
    /// A description of the damage.
    pub fn add_row_in(
        &mut self,
        range: &KeyRange,
        key: &Bytes,
        stored: &[u8],
    ) -> Result<(), String> {
        if !range.contains(key) {
            return Err("a key is outside of its shard".to_owned());
        }
        let last = self.last_key.as_deref();
        if last.is_some_and(|last| pages::order(last, key).is_ge()) {
            return Err("keys are out of order".to_owned());
        }
        if pages::is_name(key)
            && (last.map(pages::key_of) != Some(pages::key_of(key))
                || self.collection != PageId::of(key).map(|page| page.collection))
        {
            return Err("a page does not follow the head of its collection".to_owned());
        }
        self.add_row(key, stored);
        Ok(())
    }

    /// The number of rows.
    pub fn rows(&self) -> u64 {
        self.digest.rows
    }

    /// The number of client keys: the rows that are not collection pages.
    pub fn keys(&self) -> u64 {
        self.digest.rows - self.pages
    }

    /// The digest over all rows added, for [`ImportEnd`](crate::store::ImportEnd).
    pub fn digest(&self) -> u64 {
        self.digest.value
    }

    /// Bytes of keys and stored rows.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The rows of a chunk, as keys and stored forms.
///
/// # Errors
///
/// A description of the damage: a row fails its checksum, or the chunk ends inside a row.
pub fn rows_of(chunk: &Bytes) -> Result<Vec<(Bytes, Bytes)>, String> {
    chunk::decode(chunk)
}

/// The row that a stored form contains.
///
/// # Errors
///
/// A description of the damage.
pub fn row_of(key: &[u8], stored: &[u8]) -> Result<Row, String> {
    row::decode(key, stored).map(|stored| stored.to_row())
}

/// The stored form of `row` under `key`.
pub fn stored_form(key: &[u8], row: &Row) -> Bytes {
    let mut stored = Vec::new();
    row::encode(key, row, &mut stored);
    stored.into()
}

/// The number of the collection if a verified stored row is a head that has pages.
pub fn collection_in(stored: &[u8]) -> Option<u128> {
    row::flagged_value(stored).and_then(pages::number_in_head)
}

/// As [`rows_of`] for a chunk of changes, where deleted keys have an empty stored form.
///
/// # Errors
///
/// As [`rows_of`].
pub fn changes_of(chunk: &Bytes) -> Result<Vec<(Bytes, Bytes)>, String> {
    chunk::decode_changes(chunk)
}

/// Appends a row to a chunk. An empty stored form stands for a deleted key.
pub fn push_row(chunk: &mut Vec<u8>, key: &[u8], stored: &[u8]) {
    chunk::put_row(chunk, key, stored);
}
