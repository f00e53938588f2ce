//! The file `old-copy` of a data directory: the replicas that were here when the node learned that the directory
//! is an old copy.
//!
//! These replicas have forgotten votes and acknowledgements. The file is written before anything
//! depends on it. The next start moves the marks into the journal, where they stay until the
//! replicas are replaced. `--accept-old-copies` clears them.
//!
//! What is absent: detecting that the directory is stale (see `stale_directory`).

use crate::checksummed_file;
use crate::error::Error;
use flotilla_shard::{DecodeError, GroupId, Reader, ReplicaId};
use std::io;
use std::path::Path;

const FILE: &str = "old-copy";

/// Marks these replicas as stale. Overwrites earlier marks, which are already in the journal.
pub(crate) fn save(directory: &Path, replicas: &[(GroupId, ReplicaId)]) -> io::Result<()> {
    checksummed_file::replace(directory, FILE, |out| {
        out.u32(replicas.len() as u32);
        for (group, replica) in replicas {
            out.u64(group.0);
            out.u64(replica.0);
        }
    })
}

/// The replicas marked as stale; `None` if there is no such file.
pub(crate) fn load(directory: &Path) -> Result<Option<Vec<(GroupId, ReplicaId)>>, Error> {
    let decode = |input: &mut Reader| -> Result<Vec<_>, DecodeError> {
        let count = input.count(16)?;
        (0..count).map(|_| Ok((GroupId(input.u64()?), ReplicaId(input.u64()?)))).collect()
    };
    checksummed_file::read(directory, FILE, decode).map_err(|error| failed(directory, &error))
}

/// Removes the file.
pub(crate) fn remove(directory: &Path) -> Result<(), Error> {
    match std::fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(directory, &error)),
        _ => Ok(()),
    }
}

fn failed(directory: &Path, error: &io::Error) -> Error {
    Error::Storage(format!(
        "{}: {error}. It names replicas that must not vote; `--accept-old-copies` starts without it",
        directory.join(FILE).display()
    ))
}
