//! Locks a directory against other processes, and other engines of this process.

use std::any::Any;
use std::fmt;
use std::io;
use std::path::PathBuf;

/// Name of the lock file in the directory. The file stays when the lock is released: if it were
/// removed, two processes could lock two different files of the same name.
pub const LOCK_FILE: &str = "LOCK";

/// Exclusive lock of a directory. Released when dropped, or by the operating system when the
/// process ends.
pub struct DirectoryLock {
    /// Releases the lock when dropped: an open file, or the guard of a simulation.
    _guard: Box<dyn Any + Send + Sync>,
}

impl DirectoryLock {
    /// Wraps a guard that releases the lock when dropped.
    pub fn new(guard: impl Any + Send + Sync) -> DirectoryLock {
        DirectoryLock { _guard: Box::new(guard) }
    }
}

impl fmt::Debug for DirectoryLock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DirectoryLock")
    }
}

/// Reason why a directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process, or another engine of this process, holds the lock.
    #[error(
        "{} is in use by another process or another engine of this one: stop it, or give this \
         one a directory of its own",
        .dir.display()
    )]
    Held {
        /// The directory.
        dir: PathBuf,
    },
    /// The lock file cannot be opened or locked.
    #[error("cannot lock {}: {source}", .dir.join(LOCK_FILE).display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}
