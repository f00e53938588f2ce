//! Errors of the journal. Their messages tell the operator what to do.

use std::io;
use std::path::PathBuf;

use crate::GroupId;

/// An error of the journal.
///
/// All errors except [`JournalError::EntryTooLarge`] and [`JournalError::Full`] are fatal for this
/// [`Journal`](super::Journal): the content of the disk is unknown until the journal is opened
/// again.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    /// The disk has no space for the next segment. The journal keeps the writes queued, and the
    /// next sync retries them.
    #[error(
        "no space for the journal in {}: {bytes_needed} bytes are needed for the next segment; \
         free space on this file system or move the data directory to a larger one: {}",
        .dir.display(),
        io::Error::from_raw_os_error(crate::platform::DISK_FULL)
    )]
    Full {
        /// The journal's directory.
        dir: PathBuf,
        /// Size of the next segment.
        bytes_needed: u64,
    },
    /// A disk operation failed.
    #[error("journal {operation} of {} failed: {message}", .path.display())]
    Io {
        /// The operation, as a noun: "write", "sync", ….
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Kind of the operating system's error.
        kind: io::ErrorKind,
        /// Message of the operating system.
        message: String,
    },
    /// A block at which the log may continue is unreadable, and may contain acknowledged entries.
    /// Nothing was changed.
    #[error(
        "journal {} cannot be read at byte {offset}, where its end may be; nothing was changed: \
         start again when the disk is readable, or once with accept_data_loss to continue \
         without the entries that were acknowledged there",
        .path.display()
    )]
    EndUnreadable {
        /// The segment.
        path: PathBuf,
        /// Offset of the unreadable block.
        offset: u64,
    },
    /// An earlier write or sync failed, so nothing more may be reported durable.
    #[error("the journal stopped after an earlier failure: {cause}; restart the node to recover")]
    Stopped {
        /// The earlier failure.
        cause: String,
    },
    /// An entry does not fit into a segment. Nothing was written.
    #[error(
        "an entry of {bytes} bytes of group {group} exceeds the journal's limit of {bytes_max}; \
         raise the segment size or lower the limit on values"
    )]
    EntryTooLarge {
        /// The group of the entry.
        group: GroupId,
        /// Size of the entry.
        bytes: u64,
        /// Largest possible size.
        bytes_max: u64,
    },
    /// The options contradict each other or exceed the limits of the format.
    #[error("journal option {option}: {reason}")]
    BadOption {
        /// Name of the option.
        option: &'static str,
        /// The problem.
        reason: String,
    },
    /// The journal's directory was written in another version of the format.
    #[error(
        "{} has journal format version {found}, this program reads version {supported}: start it \
         with the program that wrote it",
        .path.display()
    )]
    Version {
        /// The segment.
        path: PathBuf,
        /// Version found.
        found: u16,
        /// Version that this program reads.
        supported: u16,
    },
}

impl JournalError {
    /// Wraps an error of the file system.
    pub(super) fn io(
        operation: &'static str,
        path: impl Into<PathBuf>,
        error: &io::Error,
    ) -> JournalError {
        JournalError::Io {
            operation,
            path: path.into(),
            kind: error.kind(),
            message: error.to_string(),
        }
    }
}

/// Reason why entries cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The group has no log in this journal.
    #[error("group {group} has no log in this journal")]
    UnknownGroup {
        /// The requested group.
        group: GroupId,
    },
    /// The entries were compacted away: they are in a checkpoint.
    #[error("group {group}: index {index} was compacted; the log begins above {base}")]
    Compacted {
        /// The requested group.
        group: GroupId,
        /// First requested index.
        index: u64,
        /// Index up to which the log is compacted.
        base: u64,
    },
    /// The log ends before the first requested index.
    #[error("group {group}: index {index} is above the last index {last}")]
    OutOfRange {
        /// The requested group.
        group: GroupId,
        /// First requested index.
        index: u64,
        /// Last index of the log.
        last: u64,
    },
    /// The bytes on disk differ from those that were written.
    #[error("group {group}: the record of index {index} in journal segment {segment} is damaged")]
    Corrupt {
        /// The requested group.
        group: GroupId,
        /// First unreadable index.
        index: u64,
        /// Number of the segment.
        segment: u64,
    },
    /// The disk returned a read error.
    #[error("group {group}: reading journal segment {segment} failed: {message}")]
    Io {
        /// The requested group.
        group: GroupId,
        /// Number of the segment.
        segment: u64,
        /// Message of the operating system.
        message: String,
    },
}
