//! Reorders the rows of a restored shard for the store, which imports only ascending keys.
//!
//! In a backup the pages of a collection follow its head row. The store keeps all pages in one key
//! range, ordered by collection number, between the other keys. So collections get ascending
//! numbers, and their pages are spooled to a file until the shard ends, as are the few keys that
//! sort after the pages.

use super::BackupError;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_storage::pages::{self, PageId};
use flotilla_storage::store::{collection_in, push_row, row_of, rows_of, stored_form};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};

/// Rows are written to the store in chunks of this size, unless a row is larger.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// The spool files in the data directory: one for collection pages, one for the keys that sort
/// after them.
pub(super) const SPOOLS: [&str; 2] = ["restoring.pages", "restoring.keys"];

/// A key and its stored row.
type StoredRow = (Bytes, Bytes);

/// Renumbers collections, and spools the rows that the store cannot import yet.
pub(super) struct PageReorderer {
    /// The number given to the most recent collection.
    collection: u128,
    /// Lower bound of the stored keys of collection pages.
    first_page: Bytes,
    spools: [Spool; 2],
}

impl PageReorderer {
    pub(super) fn new(directory: &Path) -> PageReorderer {
        let spool = |name| Spool { path: directory.join(name), file: None, chunk: Vec::new() };
        let collection = u128::from(rand::random::<u64>()) << 64;
        PageReorderer {
            collection,
            first_page: PageId::default().stored(),
            spools: SPOOLS.map(spool),
        }
    }

    /// Takes the next row of the backup, and returns the row if it can be written to the store now.
    pub(super) fn place(
        &mut self,
        key: &Bytes,
        stored: &Bytes,
    ) -> Result<Option<StoredRow>, BackupError> {
        let row = || row_of(key, stored).map_err(BackupError::Damaged);
        let [held_pages, held_keys] = &mut self.spools;
        if let Some(page) = PageId::of(key).filter(|_| pages::is_name(key)) {
            let key = PageId { collection: self.collection, ..page }.stored();
            held_pages.push(&key, &stored_form(&key, &row()?))?;
            return Ok(None);
        }
        let key = &pages::into_unaliased(key.clone());
        if pages::is_reserved(key) {
            let text = format!("the key {} is reserved for collections", escape_key(key));
            return Err(BackupError::Refused(text));
        }
        let mut stored = stored.clone();
        if collection_in(&stored).is_some() {
            let mut head = row()?;
            self.collection += 1;
            head.value = pages::with_number(&head.value, self.collection);
            stored = stored_form(key, &head);
        }
        if *key > self.first_page {
            held_keys.push(key, &stored)?;
            return Ok(None);
        }
        Ok(Some((key.clone(), stored)))
    }

    /// Returns the next chunk of spooled rows at the end of a shard, or `None` when none are left.
    pub(super) fn next_held(&mut self) -> Result<Option<Vec<StoredRow>>, BackupError> {
        for spool in &mut self.spools {
            if let Some(chunk) = spool.pop()? {
                return rows_of(&chunk).map(Some).map_err(BackupError::Unstored);
            }
        }
        Ok(None)
    }
}

/// A temporary file of row chunks. All chunks are written before the first is read.
struct Spool {
    path: PathBuf,
    /// The open file, the lengths of its unread chunks, and whether reading has begun.
    file: Option<(File, std::collections::VecDeque<usize>, bool)>,
    /// The newest rows, not yet written to the file.
    chunk: Vec<u8>,
}

impl Spool {
    fn push(&mut self, key: &[u8], stored: &[u8]) -> std::io::Result<()> {
        push_row(&mut self.chunk, key, stored);
        if self.chunk.len() < CHUNK_BYTES {
            return Ok(());
        }
        let (file, lengths, _) = match &mut self.file {
            Some(open) => open,
            None => self.file.insert((File::create_new(&self.path)?, Default::default(), false)),
        };
        lengths.push_back(self.chunk.len());
        file.write_all(&std::mem::take(&mut self.chunk))
    }

    fn pop(&mut self) -> std::io::Result<Option<Bytes>> {
        if let Some((file, lengths, is_read)) = &mut self.file {
            if !std::mem::replace(is_read, true) {
                file.rewind()?;
            }
            if let Some(length) = lengths.pop_front() {
                let mut chunk = vec![0; length];
                file.read_exact(&mut chunk)?;
                return Ok(Some(chunk.into()));
            }
            self.file = None;
            std::fs::remove_file(&self.path)?;
        }
        Ok((!self.chunk.is_empty()).then(|| std::mem::take(&mut self.chunk).into()))
    }
}
