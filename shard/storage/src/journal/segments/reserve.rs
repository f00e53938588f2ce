//! The reserve: a preallocated file that holds back space for the journal until the disk is full.
//!
//! The reserve is renamed to become the next segment, so that no other program can take its space
//! in between. Its bytes were never written, so they cannot be mistaken for a batch.
//!
//! What is absent: the decision whether to keep a reserve, which is the caller's.

use std::io;
use std::path::Path;

use super::file::{Segment, full_or_io, segment_name};
use crate::fs::FileSystem;
use crate::journal::error::JournalError;

/// Name of the reserve file in the journal's directory.
const FILE: &str = "reserve";

/// The reserve file of a journal, which holds back space for a full disk.
pub(in crate::journal) struct Reserve {
    /// Configured size; 0 = none.
    bytes_wanted: u64,
    /// The reserve file exists, durably, with all of its space.
    is_whole: bool,
    is_wanted: bool,
}

impl Reserve {
    /// Finds the reserve file left by an earlier run. A reserve of another size than `bytes_wanted`
    /// is deleted.
    pub(in crate::journal) fn find(
        fs: &dyn FileSystem,
        dir: &Path,
        bytes_wanted: u64,
    ) -> Result<Reserve, JournalError> {
        let path = dir.join(FILE);
        let failed = |operation, error: &io::Error| JournalError::io(operation, &path, error);
        let mut reserve = Reserve { bytes_wanted, is_whole: false, is_wanted: true };
        match fs.open(&path) {
            Ok(file) => {
                let bytes = file.len().map_err(|error| failed("opening", &error))?;
                reserve.is_whole = bytes_wanted > 0 && bytes == bytes_wanted;
                if !reserve.is_whole {
                    fs.remove(&path).map_err(|error| failed("deletion", &error))?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed("opening", &error)),
        }
        Ok(reserve)
    }

    /// Current size of the reserve file; 0 if there is none.
    pub(in crate::journal) fn bytes(&self) -> u64 {
        if self.is_whole { self.bytes_wanted } else { 0 }
    }

    /// True if there should be a reserve.
    pub(in crate::journal) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Sets whether there should be a reserve.
    pub(in crate::journal) fn want(&mut self, wanted: bool) {
        self.is_wanted = wanted;
    }

    /// True if the reserve file is wanted but missing or incomplete, or exists but is not wanted.
    pub(in crate::journal) fn is_amiss(&self) -> bool {
        if self.is_wanted { !self.is_whole() } else { self.is_whole }
    }

    /// True if the reserve exists, or none is configured.
    pub(in crate::journal) fn is_whole(&self) -> bool {
        self.is_whole || self.bytes_wanted == 0
    }

    /// Creates the reserve. After [`JournalError::Full`] no file remains.
    pub(in crate::journal) fn make(
        &mut self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<(), JournalError> {
        let path = dir.join(FILE);
        let failed = |operation, error: &io::Error| {
            full_or_io(operation, dir, &path, self.bytes_wanted, error)
        };
        let file = fs.create(&path).map_err(|error| failed("creation", &error))?;
        if let Err(error) = file.allocate(self.bytes_wanted).and_then(|()| file.sync_data()) {
            let _ = fs.remove(&path);
            return Err(failed("reservation", &error));
        }
        fs.sync_dir(dir).map_err(|error| JournalError::io("directory sync", dir, &error))?;
        self.is_whole = true;
        Ok(())
    }

    /// Turns the reserve file into segment `number`, and returns excess space to the disk. `full`
    /// is the error that made this necessary; it is returned if there is no reserve.
    pub(in crate::journal) fn take(
        &mut self,
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
        bytes: u64,
        full: JournalError,
    ) -> Result<Segment, JournalError> {
        if !std::mem::replace(&mut self.is_whole, false) {
            return Err(full);
        }
        tracing::warn!(
            dir = %dir.display(),
            "the disk has no space for the journal: it uses its reserve now"
        );
        let (from, to) = (dir.join(FILE), dir.join(segment_name(number)));
        let failed = |operation, error: &io::Error| JournalError::io(operation, &from, error);
        match fs.rename(&from, &to) {
            // An operator may have deleted the reserve to make room.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(full),
            renamed => renamed.map_err(|error| failed("recycling", &error))?,
        }
        let file = fs.open(&to).map_err(|error| failed("opening", &error))?;
        if self.bytes_wanted > bytes {
            file.set_len(bytes).map_err(|error| failed("cutting", &error))?;
        }
        file.sync_data().map_err(|error| failed("sync", &error))?;
        fs.sync_dir(dir).map_err(|error| failed("directory sync", &error))?;
        Ok(Segment { number, file, bytes, first_batch: 0, first_record: 0 })
    }

    /// Deletes the reserve.
    pub(in crate::journal) fn give_up(
        &mut self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<(), JournalError> {
        if std::mem::replace(&mut self.is_whole, false) {
            let path = dir.join(FILE);
            fs.remove(&path).map_err(|error| JournalError::io("deletion", path, &error))?;
        }
        Ok(())
    }
}
