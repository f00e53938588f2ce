//! Opens and scans the segment files during recovery.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::end::Unread;
use super::scan::{ScannedSegment, read_whole, scan};
use crate::fs::{File, FileSystem};
use crate::journal::error::JournalError;
use crate::journal::format::batch::VERSION;
use crate::journal::segments::file::{segment_name, segment_number};

/// Segment files by number.
pub(super) type Files = BTreeMap<u64, Arc<dyn File>>;

/// Reads all segments in `dir`.
pub(super) fn scan_all(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<(Files, Vec<ScannedSegment>, Unread), JournalError> {
    let names = fs.list(dir).map_err(|error| JournalError::io("listing", dir, &error))?;
    let mut files = Files::new();
    let (mut scanned, mut unread) = (Vec::new(), Unread::default());
    let mut content = Vec::new();
    for number in names.iter().filter_map(|name| segment_number(name)) {
        let path = dir.join(segment_name(number));
        let file = fs.open(&path).map_err(|error| JournalError::io("opening", &path, &error))?;
        let blocks = read_whole(file.as_ref(), &mut content)
            .map_err(|error| JournalError::io("reading", &path, &error))?;
        let segment = scan(number, &content);
        if let Some(found) = segment.other_version {
            return Err(JournalError::Version { path, found, supported: VERSION });
        }
        files.insert(number, file);
        unread.note(number, blocks, &segment);
        scanned.push(segment);
    }
    Ok((files, scanned, unread))
}
