//! A segment file: its name, its creation, and the mapping of disk errors.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flotilla_mutation::{Mutation, planted};

use crate::fs::{File, FileSystem};
use crate::journal::error::JournalError;

/// Suffix of segment file names.
const SUFFIX: &str = ".segment";

/// File name of a segment.
pub(in crate::journal) fn segment_name(number: u64) -> String {
    format!("{number:016x}{SUFFIX}")
}

/// Number in a segment's file name; `None` for other files.
pub(in crate::journal) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

/// A segment file.
#[derive(Clone)]
pub(in crate::journal) struct Segment {
    pub number: u64,
    pub file: Arc<dyn File>,
    pub bytes: u64,
    /// Sequence number of the segment's first batch; meaningless while the segment is empty.
    pub first_batch: u64,
    /// Sequence number of the segment's first record; meaningless while the segment is empty.
    pub first_record: u64,
}

/// Creates a file, allocates its space, and makes both durable.
pub(in crate::journal) fn create(
    fs: &dyn FileSystem,
    dir: &Path,
    number: u64,
    bytes: u64,
) -> Result<Segment, JournalError> {
    let path = dir.join(segment_name(number));
    let failed = |operation, error: &io::Error| full_or_io(operation, dir, &path, bytes, error);
    let file = fs.create(&path).map_err(|error| failed("creation", &error))?;
    if let Err(error) = file.allocate(bytes) {
        // Remove the file: without its space it is useless, and it would make the next attempt to
        // create it fail.
        let _ = fs.remove(&path);
        return Err(failed("reservation", &error));
    }
    if let Err(error) = file.sync_data() {
        // The file contains nothing durable, so it is safe to delete if the sync fails for lack of
        // space.
        let _ = fs.remove(&path);
        return Err(failed("sync", &error));
    }
    sync_dir(fs, dir).map_err(|error| JournalError::io("directory sync", dir, &error))?;
    Ok(Segment { number, file, bytes, first_batch: 0, first_record: 0 })
}

/// Makes file names durable.
pub(super) fn sync_dir(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    if planted(Mutation::ForgetDirectorySync) {
        return Ok(());
    }
    fs.sync_dir(dir)
}

pub(in crate::journal) fn full_or_io(
    operation: &'static str,
    dir: &Path,
    path: &Path,
    bytes_needed: u64,
    error: &io::Error,
) -> JournalError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            JournalError::Full { dir: dir.to_path_buf(), bytes_needed }
        }
        _ => JournalError::io(operation, path, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_names_are_segments() {
        assert_eq!(segment_number(&segment_name(42)), Some(42));
        for name in ["2a.segment", "000000000000002A.segment", "LOCK", "+00000000000002a.segment"] {
            assert_eq!(segment_number(name), None, "{name}");
        }
    }
}
