//! Opening and closing redb's database, and its transactions.
//!
//! Invariants: a file of another format is never written to; commits are two-phase and durable
//! unless stated otherwise.
//!
//! What is absent: when to reopen the file, and how to react to errors (`catalog`).
//!
//! * `location`: the file in its directory; `replaced`: the old file after a compaction, while it is read.
//! * `backend`, `page_checksums`: the layers between redb and the disk.

use std::io;
use std::sync::Arc;

use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, StorageBackend, TableHandle,
    WriteTransaction,
};

use self::backend::{FileIo, MeteredBackend};
use self::location::StoreFile;
use self::page_checksums::{Access, Pages};
use crate::fs::Overlay;
use crate::store::StoreOptions;
use crate::store::error::{StoreError, guarded};
use crate::store::panics::shield_hook;

pub(super) mod backend;
pub(super) mod location;
pub(super) mod page_checksums;
pub(super) mod replaced;

/// The newest format of the file; see `docs/internals/formats/store.md`.
pub const FORMAT_VERSION: u32 = 4;

/// The format of a store with levels, but without table files.
pub(crate) const FORMAT_WITH_LEVELS: u32 = 3;

/// The format of a file without levels, which earlier releases read, too.
pub(crate) const FORMAT_WITHOUT_LEVELS: u32 = 2;

pub(crate) fn open(
    file: &dyn StoreFile,
    options: StoreOptions,
    file_io: &Arc<FileIo>,
) -> Result<(Database, Access), StoreError> {
    open_with(|| file.open(), options, file_io)
}

/// Opens the file behind `open_backend`. If redb's lists of free pages or of tables are damaged,
/// the file is opened for reading only.
pub(crate) fn open_with(
    open_backend: impl Fn() -> io::Result<Box<dyn StorageBackend>>,
    options: StoreOptions,
    file_io: &Arc<FileIo>,
) -> Result<(Database, Access), StoreError> {
    let open_sound = || {
        let database = create(&open_backend, options.cache_bytes, file_io, Access::Full)?;
        list_tables(&begin_read(&database)?)?;
        Ok(database)
    };
    // Commits depend on the pages read here, so a damaged page is an error, as it is in a commit.
    match guarded("open the file", || page_checksums::refusing_damage(open_sound)) {
        Err(error) if error.is_of_whole_file() => {
            let database = open_read_only(&open_backend, file_io)?;
            file_io.opened();
            Ok((database, Access::ReadOnly))
        }
        opened => {
            let database = opened?;
            file_io.opened();
            Ok((database, Access::Full))
        }
    }
}

/// Opens the file on a disk that refuses writes. Writes of redb stay in memory and are lost on
/// closing.
pub(crate) fn unwritable(file: &dyn StoreFile) -> io::Result<Box<dyn StorageBackend>> {
    Ok(Box::new(Overlay::new(file.open_to_read()?)?))
}

/// Opens a damaged file for reading. All commits fail.
pub(crate) fn open_read_only(
    open_backend: impl Fn() -> io::Result<Box<dyn StorageBackend>>,
    file_io: &Arc<FileIo>,
) -> Result<Database, StoreError> {
    // Use no cache: redb commits when it closes the file, and that commit must read the damaged
    // page again, so that it fails.
    guarded("open the file", || create(&open_backend, 0, file_io, Access::ReadOnly))
}

fn create(
    open_backend: &impl Fn() -> io::Result<Box<dyn StorageBackend>>,
    cache_bytes: usize,
    file_io: &Arc<FileIo>,
    access: Access,
) -> Result<Database, StoreError> {
    shield_hook();
    let opening = |error| StoreError::database("open the file", redb::Error::Io(error));
    let backend = MeteredBackend::new(open_backend().map_err(opening)?, file_io.clone());
    let backend = Box::new(backend.for_cache(cache_bytes));
    if lacks_page_checksums(&*backend).map_err(opening)? {
        let found = "1, or a redb file of another program".to_owned();
        return Err(StoreError::Format { found, supported: FORMAT_VERSION });
    }
    Database::builder()
        .set_cache_size(cache_bytes)
        .create_with_backend(Pages::new(backend, file_io.clone(), access))
        .map_err(|error| StoreError::database("open the file", error))
}

/// True if the file begins with redb's magic number instead of a page of checksums.
fn lacks_page_checksums(backend: &dyn StorageBackend) -> io::Result<bool> {
    let mut first = [0; 4];
    if backend.len()? >= first.len() as u64 {
        backend.read(0, &mut first)?;
    }
    Ok(first == *b"redb")
}

/// Closes the file, which includes a commit by redb. The file is closed even if that fails.
pub(crate) fn close(database: Database, file_io: &FileIo) -> Result<(), StoreError> {
    let closed = guarded("close the file", || {
        page_checksums::refusing_damage(|| drop(database));
        Ok(())
    });
    let released = file_io.close().map_err(|error| StoreError::database("close the file", error));
    closed.and(released)
}

pub(crate) fn begin_durable(database: &Database) -> Result<WriteTransaction, StoreError> {
    let mut transaction = begin_write(database)?;
    transaction
        .set_durability(Durability::Immediate)
        .expect("without savepoints every durability is allowed");
    // Saves the allocator's state with each commit, so that opening after a crash takes
    // milliseconds instead of a scan of the whole file. Implies two-phase commits.
    transaction.set_quick_repair(true);
    Ok(transaction)
}

/// Begins a transaction with redb's default durability.
pub(crate) fn begin_write(database: &Database) -> Result<WriteTransaction, StoreError> {
    page_checksums::refusing_damage(|| database.begin_write())
        .map_err(|error| StoreError::database("begin writing", error))
}

pub(crate) fn begin_read(database: &Database) -> Result<ReadTransaction, StoreError> {
    database.begin_read().map_err(|error| StoreError::database("begin reading", error))
}

pub(crate) fn commit(transaction: WriteTransaction) -> Result<(), StoreError> {
    page_checksums::refusing_damage(|| transaction.commit())
        .map_err(|error| StoreError::database("commit", error))
}

/// The names of all tables.
pub(crate) fn list_tables(transaction: &ReadTransaction) -> Result<Vec<String>, StoreError> {
    let tables =
        transaction.list_tables().map_err(|error| StoreError::database("list tables", error))?;
    Ok(tables.map(|table| table.name().to_owned()).collect())
}
