//! Engines for tests: small defaults, and a data directory that is removed when the last node has stopped.
//!
//! Temporary engines differ from others only in their sizes, so a test runs the same code as
//! production.
//!
//! What is absent: cleaning up after a killed process. Its directory stays until the system clears its temporary files.

use super::builder::Builder;
use crate::error::Error;
use flotilla_storage::platform::private_folder;
use std::fs;
use std::path::{Path, PathBuf};

/// Small, because two journal segments are preallocated. The journal grows a segment for an entry
/// that does not fit.
const SEGMENT_BYTES: u64 = 2 << 20;

/// Early checkpoints keep the journal short: each segment takes a file descriptor.
const MEMTABLE_BYTES: u64 = 16 << 20;
const LOG_RETAIN_BYTES: u64 = 64 << 20;

/// Small, because tests run on nearly full disks, and their data needs no space for a repair.
const DISK_RESERVE_BYTES: u64 = 1 << 20;

impl Builder {
    /// Configures an engine like that of [`Engine::temporary`](crate::Engine::temporary), with other options.
    ///
    /// It has other defaults for [`segment_bytes`](Builder::segment_bytes) (2 MiB, whatever the largest value),
    /// [`memtable_bytes`](Builder::memtable_bytes) (16 MiB), [`log_retain_bytes`](Builder::log_retain_bytes)
    /// (64 MiB) and [`disk_reserve_bytes`](Builder::disk_reserve_bytes) (1 MiB).
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// let db = flotilla::Builder::temporary().replicas(3).split_at(["m"]).start_blocking()?;
    /// db.put("key", "value")?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn temporary() -> Builder {
        Builder { is_temporary: true, ..Builder::new(&TemporaryDirectory::new_path()) }
            .segment_bytes(SEGMENT_BYTES)
            .memtable_bytes(MEMTABLE_BYTES)
            .log_retain_bytes(LOG_RETAIN_BYTES)
            .disk_reserve_bytes(DISK_RESERVE_BYTES)
    }
}

/// Owns a directory: dropping this removes it with all its files.
#[derive(Debug)]
pub struct TemporaryDirectory {
    path: PathBuf,
}

impl TemporaryDirectory {
    /// A path among the system's temporary files that cannot be guessed.
    pub(crate) fn new_path() -> PathBuf {
        std::env::temp_dir().join(format!("flotilla-{:032x}", rand::random::<u128>()))
    }

    /// Creates the directory with owner-only permissions. Refuses an existing directory, whose
    /// files the drop would remove.
    pub(crate) fn create(path: &Path) -> Result<TemporaryDirectory, Error> {
        private_folder().create(path).map_err(|error| Error::Directory {
            directory: path.to_owned(),
            problem: format!("it cannot be created; set TMPDIR to a writable directory: {error}"),
        })?;
        Ok(TemporaryDirectory { path: path.to_owned() })
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            let directory = self.path.display();
            tracing::warn!(%directory, %error, "a temporary directory cannot be removed");
        }
    }
}
