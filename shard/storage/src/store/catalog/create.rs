//! Creates a store file atomically: the new file is written beside the store's file, and replaces
//! it once it is complete.
//!
//! redb creates a file in several steps. If they are interrupted, redb refuses the result, and it
//! looks like a damaged store. So an incomplete file never has the store's name.
//!
//! What is absent: the content of the file (`catalog`, `rewrite_file`), and its path (`location`).

use std::io;
use std::sync::Arc;

use redb::Database;

use super::StoreOptions;
use super::contents;
use crate::store::database;
use crate::store::database::backend::FileIo;
use crate::store::database::location::StoreFile;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;

/// Creates an empty store if there is no file yet.
///
/// # Errors
///
/// If the disk fails; afterwards there is either no file or the complete new file.
/// [`StoreError::Unreadable`] if the options say that a file must exist; nothing is written then.
pub(crate) fn make_if_missing(
    file: &dyn StoreFile,
    options: StoreOptions,
) -> Result<(), StoreError> {
    if !file.is_missing().map_err(failed("look for the file"))? {
        return Ok(());
    }
    if options.must_exist {
        return Err(contents::not_new());
    }
    write_sibling(file, options, |database, _| {
        guarded("initialize a new file", || contents::initialize(database, false))
    })?;
    put_in_place(file, false)
}

/// Writes a new file beside the store's file. `fill` receives the empty database and a function
/// that returns the new file's length.
///
/// # Errors
///
/// Errors of `fill` or of the disk. The new file is removed then.
pub(crate) fn write_sibling<T>(
    file: &dyn StoreFile,
    options: StoreOptions,
    fill: impl FnOnce(&mut Database, &dyn Fn() -> u64) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let file_io = Arc::new(FileIo::new(&StoreMetrics::new()));
    let written = database::open_with(|| file.create_sibling(), options, &file_io).and_then(
        |(mut database, _)| {
            let filled = fill(&mut database, &|| file_io.file_bytes());
            // A file that cannot be closed is not complete.
            database::close(database, &file_io)?;
            filled
        },
    );
    written.inspect_err(|_| discard_sibling(file))
}

/// Removes the incomplete new file. If that fails, it is removed before the next new file is
/// created, or at the next start.
pub(crate) fn discard_sibling(file: &dyn StoreFile) {
    if let Err(error) = file.remove_sibling() {
        tracing::warn!(%error, "removing an incomplete store file failed");
    }
}

/// Replaces the store's file with the new file beside it. `keep`: the old file is kept under
/// another name.
///
/// # Errors
///
/// If the disk fails; the store's file name then refers to either the old or the new file.
pub(crate) fn put_in_place(file: &dyn StoreFile, keep: bool) -> Result<(), StoreError> {
    file.replace(keep).map_err(failed("replace the file"))
}

fn failed(doing: &'static str) -> impl FnOnce(io::Error) -> StoreError {
    move |error| StoreError::database(doing, redb::Error::Io(error))
}
