//! The data directory of a temporary engine, which is removed when its last node has stopped.
//!
//! What is absent: directories of processes that were killed. They stay until the system clears its temporary files.

use crate::error::Error;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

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

    /// Creates the directory, for this user alone. An existing one is refused: its files would be removed.
    pub(crate) fn create(path: &Path) -> Result<TemporaryDirectory, Error> {
        DirBuilder::new().mode(0o700).create(path).map_err(|error| Error::Directory {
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
