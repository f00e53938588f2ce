//! Where the files of backups lie: in a folder, or in a bucket that stands for one.
//!
//! | file | subject |
//! | --- | --- |
//! | `address` | tells paths from URLs |
//! | `local` | files on a disk |
//! | `bucket` | files as parts and a marker |
//! | `upload`, `download` | their bytes, with requests in the background |
//! | `options` | the endpoint and the credentials of a bucket |
//! | `s3` | requests, their retries and their errors |
//!
//! What is absent: the content of the files.

pub(super) mod address;
pub(super) mod bucket;
mod download;
pub(super) mod local;
mod options;
#[cfg(feature = "s3")]
mod s3;
pub(super) mod upload;

#[cfg(test)]
pub(super) use options::CLIENTS;
pub use options::{BucketOptions, use_bucket};

use super::error::BackupError;
use address::BucketAddress;
use bucket::BucketFolder;
use std::fmt::Debug;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The end of the names of complete backups.
pub(super) const SUFFIX: &str = ".backup";

/// What compressors add to a name.
const COMPRESSED: [&str; 5] = [".gz", ".zst", ".xz", ".bz2", ".lz4"];

/// A file, wherever it lies.
pub(crate) trait StoredFile: Debug + Send + Sync {
    /// The path or URL by which users name it.
    fn path(&self) -> &Path;

    fn bytes(&self) -> u64;

    /// What its writer has noted beside the content. A copy may lack it.
    fn note(&self) -> Option<String>;

    /// A reader that fetches at most `range_bytes` at a time.
    fn open(&self, range_bytes: u64) -> io::Result<Box<dyn Read>>;

    fn exists(&self) -> io::Result<bool>;

    /// Deletes the file durably, unless it is gone already.
    fn delete(&self) -> io::Result<()>;
}

/// A file or a folder that a user has named.
pub(super) struct Location {
    path: PathBuf,
    /// The folder in a bucket, and the name of the file in it.
    pub(super) bucket: Option<(BucketFolder, Option<String>)>,
}

impl Location {
    /// Sends no request.
    pub(super) fn of(path: &Path) -> Result<Location, BackupError> {
        let bucket = match BucketAddress::parse(path)? {
            Some(BucketAddress { bucket, prefix, file }) => {
                Some((BucketFolder::new(options::client_of(&bucket)?, bucket, prefix), file))
            }
            None => None,
        };
        Ok(Location { path: path.to_owned(), bucket })
    }

    pub(super) fn is_folder(&self) -> bool {
        self.bucket.as_ref().map_or_else(|| self.path.is_dir(), |(_, file)| file.is_none())
    }

    /// The backups of this folder, or of the one in which this file lies.
    pub(super) fn files_of_folder(&self) -> Result<Vec<Arc<dyn StoredFile>>, BackupError> {
        let parent = self.path.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
        let found = match &self.bucket {
            Some((folder, _)) => folder.files(None),
            None => local::files(if self.is_folder() { &self.path } else { parent }),
        };
        let mut files = found.map_err(|error| BackupError::from(error).at(&self.path))?;
        // A compressed copy beside its original hides nothing.
        let paths = Vec::from_iter(files.iter().map(|file| file.path().to_owned()));
        files.retain(|it| {
            !(is_compressed(it.path()) && paths.contains(&it.path().with_extension("")))
        });
        Ok(files)
    }

    /// The file of this name, which must exist.
    pub(super) fn file(&self) -> Result<Arc<dyn StoredFile>, BackupError> {
        let missing =
            || io::Error::new(io::ErrorKind::NotFound, "there is no such backup: list its folder");
        let found = match &self.bucket {
            Some((folder, name)) => {
                folder.files(name.as_deref()).and_then(|mut all| all.pop().ok_or_else(missing))
            }
            None => self.path.metadata().map(|_| local::file(self.path.clone())),
        };
        found.map_err(|error| BackupError::from(error).at(&self.path))
    }
}

/// True for the name of a backup, also of one that somebody has compressed.
fn is_backup_name(name: &str) -> bool {
    let plain = COMPRESSED.iter().find_map(|it| name.strip_suffix(it)).unwrap_or(name);
    plain.len() > SUFFIX.len() && plain.ends_with(SUFFIX)
}

/// True if the name is that of a compressed file.
pub(super) fn is_compressed(path: &Path) -> bool {
    COMPRESSED.iter().any(|it| path.to_string_lossy().ends_with(it))
}
