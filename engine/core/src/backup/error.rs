//! Why a backup cannot be made, read or restored.

use super::file::{FORMAT_VERSION, FileKind};
use flotilla_router::RouteError;
use flotilla_router::backup::point::BackupPointError;
use flotilla_router::backup::restore::RestoreError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a backup cannot be made, read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup point could not be taken or read.
    #[error(transparent)]
    Moment(#[from] BackupPointError),
    /// The running cluster refused or failed the restore.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The restore failed, and the keys that it had already restored could not be removed. Requests
    /// for these keys are refused.
    #[error(
        "{error}. What was restored could not be removed either: {cancel}. Requests for these keys are refused until \
         the restore is repeated or cancelled"
    )]
    Closed {
        /// Why the restore failed.
        error: Box<BackupError>,
        /// Why the restore could not be cancelled.
        cancel: Box<BackupError>,
    },
    /// The node that reads the rows for the backup failed temporarily. A retry may succeed.
    #[error("{0}")]
    Node(String),
    /// The request was refused. Retrying cannot help.
    #[error("{0}")]
    Refused(String),
    /// The data directory lacks shards, or has damaged ones.
    #[error("it does not have everything: {0}. Perhaps the directory of another node has it")]
    Incomplete(String),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a Flotilla backup.
    #[error("it is not a Flotilla backup")]
    Foreign,
    /// The file is not a backup, but of another known kind. The [cause](BackupError::cause) is
    /// [`BackupError::Foreign`].
    #[error("it is not a Flotilla backup: {0}")]
    Mistaken(FileKind),
    /// The file has this format version, which only a later release can read.
    #[error(
        "its format is version {0}, and this release reads up to {FORMAT_VERSION}: use a newer release"
    )]
    Newer(u32),
    /// The file ends too early.
    #[error("it is cut off: the backup was interrupted, or the copy is incomplete")]
    Cut,
    /// The file is encrypted and no secret given to [`use_secret`](super::use_secret) fits, or it
    /// is not encrypted and [`refuse_plain`](crate::backup::refuse_plain) was called.
    #[error("{0}")]
    Locked(String),
    /// The content was altered.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The backup is incremental, and its base, which has this id, is not in the same folder.
    #[error(
        "it has only the changes since the backup {0:016x}, which is not in the same folder: a backup of \
         changes needs all files from the last full one on"
    )]
    NoBase(u64),
    /// The folder has no backups.
    #[error("there are no backups in it")]
    Empty,
    /// The folder has backups of several clusters, so the newest may be of the wrong one.
    #[error(
        "it has backups of several clusters: name the file; `flotilla backup list` shows which cluster each is of"
    )]
    Clusters,
    /// The folder has only partial backups, which lack some key ranges.
    #[error(
        "all backups in it lack keys, because shards had no replica left: name the file to restore what there is"
    )]
    Partial,
    /// The target file already exists.
    #[error("it exists: choose another name, or have it replaced")]
    Exists,
    /// Another process is writing to the same target.
    #[error("another backup is being written there")]
    Busy,
    /// The directory to restore into exists and is not empty.
    #[error("it exists and is not empty: a restored cluster needs a new directory")]
    NotEmpty,
    /// The restored data cannot be stored.
    #[error("the data cannot be stored: {0}")]
    Unstored(String),
    /// An error together with the path that it concerns.
    #[error("{}: {error}", .path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        error: Box<BackupError>,
    },
    /// The URL is invalid, or its bucket lacks credentials, a valid endpoint or the feature `s3`. No request was sent.
    #[error("{0}")]
    Target(String),
    /// The newest backup of a folder cannot be read, and an older one is not taken unasked.
    #[error("the newest backup cannot be read: {error}\nTo use the one before it, name {}", .older.display())]
    UnreadableNewest {
        /// The file, and what is wrong with it.
        error: Box<BackupError>,
        /// The newest backup whose header can be read.
        older: PathBuf,
    },
    /// The base has turned out to be damaged, and the source cannot be read again. A full backup of a new one will succeed.
    #[doc(hidden)]
    #[error("{0}")]
    BadBase(Box<BackupError>),
    /// The chain must not grow, since a reader holds a block of each file. A full backup of a new source will succeed.
    #[doc(hidden)]
    #[error("the rows of the last backups are too large to read further ones beside them")]
    HeavyBase,
}

impl BackupError {
    /// Attaches `path` to the error, unless it already has a path.
    pub(crate) fn at(self, path: &Path) -> BackupError {
        match self {
            BackupError::File { .. } => self,
            error => BackupError::File { path: path.to_owned(), error: Box::new(error) },
        }
    }

    /// The underlying error, without the path.
    pub fn cause(&self) -> &BackupError {
        match self {
            BackupError::File { error, .. } => error.cause(),
            BackupError::Mistaken(_) => &BackupError::Foreign,
            error => error,
        }
    }

    /// True if a bucket or a network disk has not answered, which says nothing about its files.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.cause(), BackupError::Io(error) if error.kind() == io::ErrorKind::TimedOut)
    }

    /// True if a shard has no leader: it may have lost its majority.
    pub fn lacks_majority(&self) -> bool {
        match self.cause() {
            BackupError::Moment(BackupPointError::Route(RouteError::NoLeader { .. })) => true,
            // An error from another process arrives only as text.
            BackupError::Node(text) => RouteError::quotes_no_leader(text),
            _ => false,
        }
    }

    /// True if the error is transient, such as the loss of a node or a leader, so that a retry may
    /// succeed.
    pub fn is_passing(&self) -> bool {
        let may_pass = |error: &RouteError| {
            !matches!(error, RouteError::Restoring)
                && (error.is_retryable() || error.maybe_committed())
        };
        match self.cause() {
            BackupError::Node(_) => true,
            BackupError::Moment(error) | BackupError::Restore(RestoreError::Shards(error)) => {
                match error {
                    BackupPointError::Void(_) | BackupPointError::Over { .. } => true,
                    BackupPointError::Route(error) => may_pass(error),
                    _ => false,
                }
            }
            BackupError::Restore(RestoreError::Route(error)) => may_pass(error),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::GroupId;

    #[test]
    fn a_shard_without_a_leader_is_recognized_in_the_answer_of_a_node() {
        let error = RouteError::NoLeader { group: Some(GroupId(5)) };
        let error = BackupError::Moment(BackupPointError::Route(error));
        assert!(error.lacks_majority() && BackupError::Node(error.to_string()).lacks_majority());
        assert!(error.to_string().contains("no leader of shard "), "earlier releases match this");
        assert!(!BackupError::Node("no answer".to_owned()).lacks_majority());
    }
}
