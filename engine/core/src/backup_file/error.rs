//! Why a backup cannot be made, read or restored.

use super::file_kind::FileKind;
use super::format::FORMAT_VERSION;
use flotilla_router::RouteError;
use flotilla_router::backup::point::BackupPointError;
use flotilla_router::backup::restore::RestoreError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a backup cannot be made, read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster does not give its rows.
    #[error(transparent)]
    Moment(#[from] BackupPointError),
    /// The running cluster does not take the backup.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The restore failed, and what it had restored could not be removed. Requests for these keys are refused.
    #[error(
        "{error}. What was restored could not be removed either: {cancel}. Requests for these keys are refused until \
         the restore is repeated or cancelled"
    )]
    Closed {
        /// Why the restore failed.
        error: Box<BackupError>,
        /// Why it could not be cancelled.
        cancel: Box<BackupError>,
    },
    /// The node that reads the rows for the backup cannot do it now.
    #[error("{0}")]
    Node(String),
    /// It never can.
    #[error("{0}")]
    Refused(String),
    /// The data directory lacks shards, or has damaged ones.
    #[error("it does not have everything: {0}. Perhaps the directory of another node has it")]
    Incomplete(String),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is something else.
    #[error("it is no backup of Flotilla")]
    Foreign,
    /// The same, and what it is instead is known. The [cause](BackupError::cause) is [`BackupError::Foreign`].
    #[error("it is no backup of Flotilla: {0}")]
    Mistaken(FileKind),
    /// A later release has written it.
    #[error(
        "its format is version {0}, and this release reads up to {FORMAT_VERSION}: use a newer release"
    )]
    Newer(u32),
    /// The file ends too early.
    #[error("it is cut off: the backup was interrupted, or the copy is incomplete")]
    Cut,
    /// It is encrypted, and no secret of [`use_secret`](super::use_secret) fits; or it is not, after
    /// [`refuse_plain`](crate::backup::refuse_plain).
    #[error("{0}")]
    Locked(String),
    /// The content was altered.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// It has only the changes since another backup.
    #[error(
        "it has only the changes since the backup {0:016x}, which is not in the same folder: a backup of \
         changes needs all files from the last full one on"
    )]
    NoBase(u64),
    /// The folder has no backups.
    #[error("there are no backups in it")]
    Empty,
    /// The newest one may be of the wrong cluster.
    #[error(
        "it has backups of several clusters: name the file; `flotilla backup list` shows which cluster each is of"
    )]
    Clusters,
    /// The folder has only backups without some of the keys.
    #[error(
        "all backups in it lack keys, because shards had no replica left: name the file to restore what there is"
    )]
    Partial,
    /// There is something at the place of the new file.
    #[error("it exists: choose another name, or have it replaced")]
    Exists,
    /// Another process writes there.
    #[error("another backup is being written there")]
    Busy,
    /// The directory for the restored data is in use.
    #[error("it exists and is not empty: a restored cluster needs a new directory")]
    NotEmpty,
    /// The restored data cannot be stored.
    #[error("the data cannot be stored: {0}")]
    Unstored(String),
    /// An error with its file.
    #[error("{}: {error}", .path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        error: Box<BackupError>,
    },
}

impl BackupError {
    /// The error, with the file that it concerns.
    pub(crate) fn at(self, path: &Path) -> BackupError {
        match self {
            BackupError::File { .. } => self,
            error => BackupError::File { path: path.to_owned(), error: Box::new(error) },
        }
    }

    /// The error without its file.
    pub fn cause(&self) -> &BackupError {
        match self {
            BackupError::File { error, .. } => error.cause(),
            BackupError::Mistaken(_) => &BackupError::Foreign,
            error => error,
        }
    }

    /// True if a shard has no leader: it may have lost its majority.
    pub fn lacks_majority(&self) -> bool {
        match self.cause() {
            BackupError::Moment(BackupPointError::Route(RouteError::NoLeader { .. })) => true,
            // From another process only the text arrives.
            BackupError::Node(text) => text.contains("no leader of shard "),
            _ => false,
        }
    }

    /// True if a new attempt may succeed by itself: a node or a leader went away.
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
        assert!(!BackupError::Node("no answer".to_owned()).lacks_majority());
    }
}
