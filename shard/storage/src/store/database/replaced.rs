//! A file that a compacted copy has replaced, kept open for the readers that began in it.
//!
//! The old file is unlinked, so its disk space is freed when it is closed. Nothing is committed to
//! it.

use std::sync::{Arc, Weak};

use redb::{Database, ReadTransaction};

use super::backend::{FileIo, Opened};
use super::page_checksums;
use crate::store::error::guarded;

/// The store's old file after a compaction. Dropping the value closes the file; remaining readers
/// get [`Reopened`](crate::store::StoreError::Reopened).
pub(crate) struct ReplacedFile {
    database: Option<Database>,
    opened: Option<Arc<Opened>>,
    readers: Vec<Weak<ReadTransaction>>,
}

impl ReplacedFile {
    /// Takes the open file from `file_io`, which would close it at the next opening.
    pub(crate) fn new(
        database: Database,
        file_io: &FileIo,
        readers: Vec<Weak<ReadTransaction>>,
    ) -> ReplacedFile {
        ReplacedFile { database: Some(database), opened: file_io.detach(), readers }
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.readers.iter().any(|reader| reader.strong_count() > 0)
    }
}

impl Drop for ReplacedFile {
    fn drop(&mut self) {
        // Close the file before the database, so that redb's final commit writes nothing. Errors
        // are ignored: they concern data that is never read again.
        let _ = self.opened.take().map(|opened| opened.close());
        let _ = guarded("close a replaced file", || {
            page_checksums::refusing_damage(|| drop(self.database.take()));
            Ok(())
        });
    }
}
