//! Errors of the store, and how a caller can react to them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::panics;
use crate::GroupId;

/// Why a call on the store failed.
///
/// Cloneable, because one failed checkpoint is reported to every lane.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The directory or file of the store could not be created, opened or synced.
    #[error("store file {path}: {source}; check that the path exists, is writable and not full")]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// Another process, or another store in this process, has the file open.
    #[error("store file is in use by another process; stop it, or choose another data directory")]
    InUse,
    /// The file is not a store in a format that this program can read.
    #[error("store format is {found}, this program reads {supported}; use a matching version")]
    Format {
        /// The format found in the file.
        found: String,
        /// The format that this program supports.
        supported: u32,
    },
    /// The file as a whole is unreadable, so no shard can be read.
    #[error(
        "store file cannot be read: {what}; every shard of this node must get its rows again from \
         elsewhere"
    )]
    Unreadable {
        /// Description of the damage.
        what: String,
    },
    /// Data of one shard on disk differs from the data that was written. Other shards are not
    /// affected.
    #[error(
        "store is corrupt: shard {group}, table {table}: {what}; check the disk, and see docs/operate/repair.md#damaged-store"
    )]
    Corrupt {
        /// The shard whose data is damaged.
        group: GroupId,
        /// The name of the table in the redb file, or of the table file.
        table: String,
        /// Description of the mismatch.
        what: String,
    },
    /// redb reported an error while reading or preparing a write. Nothing was changed.
    #[error("redb failed to {doing}: {source}")]
    Database {
        /// The operation that failed.
        doing: &'static str,
        /// The error of redb.
        source: Arc<redb::Error>,
    },
    /// A call into redb panicked. Nothing that it was about to commit was committed.
    #[error("redb panicked while asked to {doing}: {message}")]
    Panicked {
        /// The operation that failed.
        doing: &'static str,
        /// The panic's message.
        message: String,
    },
    /// A commit failed: it may or may not have taken effect. Only reopening the file shows the
    /// outcome; the checkpointer does that.
    #[error("a commit has an unknown outcome: {source}; the store must be opened again")]
    UnknownOutcome {
        /// The error that made the outcome unknown.
        source: Arc<StoreError>,
    },
    /// The file failed, and this view was taken before the store was reopened.
    #[error("the store file failed and is opened again; retry with a new view")]
    Reopened,
    /// The store is closed: a reopening failed, or the store was shut down.
    #[error("the store is closed after a failure: {why}")]
    Closed {
        /// The reason why the store is closed.
        why: String,
    },
    /// The rows of an import do not match the rows that were sent, or a disk failure interrupted
    /// the import. No part of it is visible; it has to start again.
    #[error("import of shard {group} failed: {what}; start it again")]
    Import {
        /// The shard that the rows were for.
        group: GroupId,
        /// Description of the mismatch or the failure.
        what: String,
    },
    /// A thread could not be started.
    #[error("cannot start thread {name}: {source}")]
    Thread {
        /// The thread's name.
        name: String,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
}

/// How the description of a bad block begins. The released variants of [`StoreError`] have no other place to say so.
pub(crate) const BAD_BLOCK: &str = "the block at byte";

impl StoreError {
    /// True if the same request may succeed on a new view, without any change by the caller.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Reopened => true,
            Self::File { .. }
            | Self::InUse
            | Self::Format { .. }
            | Self::Unreadable { .. }
            | Self::Corrupt { .. }
            | Self::Import { .. }
            | Self::Database { .. }
            | Self::Panicked { .. }
            | Self::UnknownOutcome { .. }
            | Self::Closed { .. }
            | Self::Thread { .. } => false,
        }
    }

    /// True if the disk is full, or the quota of this user is used up.
    pub fn is_disk_full(&self) -> bool {
        let full = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        };
        match self {
            Self::File { source, .. } => full(source),
            Self::Database { source, .. } => match &**source {
                redb::Error::Io(error) => full(error),
                _ => false,
            },
            Self::UnknownOutcome { source } => source.is_disk_full(),
            _ => false,
        }
    }

    /// True if a block of a table file cannot be read. That concerns only its keys, and may pass.
    #[doc(hidden)]
    pub fn is_bad_block(&self) -> bool {
        matches!(self, Self::Corrupt { what, .. } if what.starts_with(BAD_BLOCK))
    }

    /// True if the operating system failed a read or a write.
    pub(crate) fn is_io(&self) -> bool {
        match self {
            Self::Database { source, .. } => matches!(**source, redb::Error::Io(_)),
            // A lack of descriptors or permissions must never count as a bad sector.
            Self::File { source, .. } => source.raw_os_error() == Some(crate::platform::BAD_SECTOR),
            _ => false,
        }
    }

    /// True if the error may come from damage in redb's trees rather than from a failing disk.
    pub(crate) fn is_structural(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Panicked { .. } => true,
            // `UnorderedKey` counts as damage: loaded rows come from a scan, so the stored rows
            // must be out of order.
            Self::Database { source, .. } => {
                matches!(
                    **source,
                    redb::Error::Corrupted(_)
                        | redb::Error::UnorderedKey
                        | redb::Error::TableDoesNotExist(_)
                        | redb::Error::TableTypeMismatch { .. }
                        | redb::Error::TableIsMultimap(_)
                        | redb::Error::TypeDefinitionChanged { .. }
                )
            }
            _ => false,
        }
    }

    /// True if the error is only a consequence of an earlier error and does not name the cause.
    pub(crate) fn is_consequence(&self) -> bool {
        match self {
            Self::UnknownOutcome { source } => source.is_consequence(),
            Self::Closed { .. } | Self::Reopened => true,
            _ => false,
        }
    }

    /// True if the error is about the table or file with this name.
    pub(crate) fn is_about(&self, name: &str) -> bool {
        match self {
            Self::Corrupt { table, .. } => table == name,
            Self::File { path, .. } => path.ends_with(name),
            _ => false,
        }
    }

    /// True if the requested table does not exist.
    pub(crate) fn is_missing_table(&self) -> bool {
        match self {
            Self::Database { source, .. } => matches!(**source, redb::Error::TableDoesNotExist(_)),
            _ => false,
        }
    }

    /// True if the error indicates damage in a part of the file that belongs to no shard. Only
    /// valid for a file that has been read successfully before.
    pub(crate) fn is_of_whole_file(&self) -> bool {
        match self {
            Self::UnknownOutcome { source } => source.is_of_whole_file(),
            Self::Unreadable { .. } | Self::Format { .. } => true,
            error => matches!(error.clone().of_whole_file(), Self::Unreadable { .. }),
        }
    }

    /// Converts an error that may indicate damage into `Unreadable`; other errors are unchanged.
    /// For errors outside of any shard.
    pub(crate) fn of_whole_file(self) -> StoreError {
        let not_a_database = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        };
        let unreadable = match &self {
            Self::Database { source, .. } => match &**source {
                redb::Error::Io(error) => not_a_database(error),
                redb::Error::Corrupted(_) => true,
                // An older format of redb, or tables of a type that this program never creates.
                redb::Error::UpgradeRequired(_)
                | redb::Error::TableDoesNotExist(_)
                | redb::Error::TableTypeMismatch { .. }
                | redb::Error::TableIsMultimap(_)
                | redb::Error::TypeDefinitionChanged { .. } => true,
                _ => false,
            },
            Self::Panicked { .. } => true,
            _ => false,
        };
        if unreadable { StoreError::Unreadable { what: self.to_string() } } else { self }
    }

    /// Converts an error that may indicate damage into `Corrupt` for `group`; other errors are
    /// unchanged.
    pub(crate) fn of_shard(self, group: GroupId, table: impl FnOnce() -> String) -> StoreError {
        match self {
            Self::Corrupt { .. } => self,
            error if error.is_structural() => {
                StoreError::Corrupt { group, table: table(), what: error.to_string() }
            }
            error => error,
        }
    }

    /// Wraps an error of redb; `doing` completes "redb failed to …".
    pub(crate) fn database(doing: &'static str, source: impl Into<redb::Error>) -> StoreError {
        match source.into() {
            redb::Error::DatabaseAlreadyOpen => StoreError::InUse,
            // redb returns these errors for every handle that predates a failure or a reopening.
            redb::Error::DatabaseClosed | redb::Error::PreviousIo => StoreError::Reopened,
            source => StoreError::Database { doing, source: Arc::new(source) },
        }
    }
}

/// Runs `call` and turns a panic inside redb into an error, so that it ends neither a lane nor the
/// checkpointer.
pub(crate) fn guarded<T>(
    doing: &'static str,
    call: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    panics::catch(call).unwrap_or_else(|message| Err(StoreError::Panicked { doing, message }))
}
