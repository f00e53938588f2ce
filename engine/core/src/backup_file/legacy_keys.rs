//! Keys of releases without collections that have the marker of [pages].
//!
//! The rows of a shard that cannot have pages are written as those releases wrote them: without aliases. In memory all rows
//! have aliases, so that they have one order, whatever the formats of a backup and its bases are.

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

/// The key of a row in memory, given that in a file or from a node.
pub(crate) fn in_memory(key: Bytes, allows_pages: bool) -> Bytes {
    if allows_pages { key } else { pages::alias(key) }
}

/// Reads rows for a cluster that may have pages: keys that would lie among them are [renamed](pages::renamed).
#[derive(Default)]
pub(crate) struct LegacyKeyRenamer {
    /// They wait for the rows that lie before their new keys.
    renamed: VecDeque<StoredRow>,
    /// The next of the other rows.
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
            // The name of a page begins with the marker if its key is the marker's first seven bytes.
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
