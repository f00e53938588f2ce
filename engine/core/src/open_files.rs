//! The limit of open files: checks that descriptors are left, and recognizes errors that their lack has caused.

use crate::error::Error;
use flotilla_storage::platform::{is_out_of_files, open_files_max};
use std::io;

/// Enough for a runtime, or for the files that the threads of a node open briefly.
const SPARE_FILES: usize = 8;

/// Fails unless the process can open a few more files. Without them tokio panics in the first runtime of a process,
/// and a node would halt soon after its start.
///
/// # Errors
///
/// [`Error::TooManyOpenFiles`].
#[doc(hidden)]
pub fn check_spare_files() -> Result<(), Error> {
    check_room_for(0)
}

/// Fails unless the process can open so many `files`, and still has some to spare.
pub(crate) fn check_room_for(files: usize) -> Result<(), Error> {
    match (0..(files + SPARE_FILES).div_ceil(2)).map(|_| io::pipe()).collect::<io::Result<Vec<_>>>()
    {
        Err(error) if is_out_of_files(&error) => Err(too_many(&error)),
        _ => Ok(()),
    }
}

/// Passes on the result of reading a file, unless no descriptor was left: that must not be mistaken for damage.
pub(crate) fn unless_exhausted<T>(read: io::Result<T>) -> Result<io::Result<T>, Error> {
    match read {
        Err(error) if is_out_of_files(&error) => Err(too_many(&error)),
        read => Ok(read),
    }
}

/// Turns `error` into [`Error::TooManyOpenFiles`] if that is its cause.
pub(crate) fn classify(error: Error) -> Error {
    match error {
        Error::TooManyOpenFiles { .. } => error,
        _ if error.quoted().is_some_and(is_out_of_files) => too_many(&error),
        _ => error,
    }
}

fn too_many(problem: &dyn std::fmt::Display) -> Error {
    Error::TooManyOpenFiles { limit: open_files_max(), problem: problem.to_string() }
}
