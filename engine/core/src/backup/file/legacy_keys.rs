//! Handles legacy keys: keys written by releases without collections that happen to contain the
//! marker of collection [pages].
//!
//! For a shard whose format has no pages, a backup stores such keys as those releases did: without
//! aliases. In memory the keys always have aliases, so that all rows sort the same way, whatever
//! the formats of a backup and its bases.

use super::BackupError;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_shard::FORMAT_19;
use flotilla_shard::machine::ShardMeta;
use flotilla_storage::pages;
use flotilla_storage::store::{row_of, stored_form};
use std::collections::VecDeque;

/// A key and its stored row.
type StoredRow = (Bytes, Bytes);

/// False if the shard with this record has a format without collections.
pub(crate) fn allows_pages(record: &Bytes) -> bool {
    !ShardMeta::decode(record.clone()).is_ok_and(|meta| meta.format < FORMAT_19)
}

/// Converts a key from a backup file or a node to its in-memory form, in which legacy keys have
/// aliases.
pub(crate) fn in_memory(key: Bytes, allows_pages: bool) -> Bytes {
    if allows_pages { key } else { pages::alias(key) }
}

/// Reads rows for a cluster that may have collection pages. Legacy keys that would sort among the
/// pages are [renamed](pages::renamed).
#[derive(Default)]
pub(crate) struct LegacyKeyRenamer {
    /// Renamed rows, held back until the rows that sort before their new keys are returned.
    renamed: VecDeque<StoredRow>,
    /// The next row that needs no renaming.
    ahead: Option<StoredRow>,
}

impl LegacyKeyRenamer {
    /// The next row of a shard, whose rows `read` returns; `None` after the last one.
    pub(crate) fn next_row(
        &mut self,
        mut read: impl FnMut() -> Result<Option<StoredRow>, BackupError>,
    ) -> Result<Option<StoredRow>, BackupError> {
        while self.ahead.is_none()
            && let Some((key, stored)) = read()?
        {
            // Exclude page names: the page name of a key that equals the marker's first seven bytes
            // also begins with the marker.
            let renamed = pages::renamed(pages::unaliased(&key)).filter(|_| !pages::is_name(&key));
            match renamed.map(pages::alias) {
                None => self.ahead = Some((key, stored)),
                Some(new) => {
                    let row = row_of(&key, &stored).map_err(BackupError::Damaged)?;
                    self.renamed.push_back((new.clone(), stored_form(&new, &row)));
                }
            }
        }
        match (self.renamed.front(), &self.ahead) {
            (Some((new, _)), Some((other, _))) if new == other => {
                Err(BackupError::Refused(format!(
                    "a key that is reserved for collections would be renamed to {}, which the backup has too: restore it with \
                 the release that wrote it, and remove one of the two",
                    escape_key(new)
                )))
            }
            (Some((new, _)), Some((other, _))) if pages::order(other, new).is_lt() => {
                Ok(self.ahead.take())
            }
            _ => Ok(self.renamed.pop_front().or_else(|| self.ahead.take())),
        }
    }
}
