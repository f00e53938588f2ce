//! Allocates the space of files, and measures that of volumes.

use super::system;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Zeros are written in pieces of this size if the file system cannot allocate.
const ZEROS_BYTES: usize = 256 * 1024;

/// The space of a file system, without what is reserved for its administrator.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Volume {
    /// What this process may still use.
    pub free_bytes: u64,
    /// Used and free space.
    pub size_bytes: u64,
}

/// The space of the file system of `path`.
///
/// # Errors
///
/// If the operating system does not report it.
pub fn volume(path: &Path) -> io::Result<Volume> {
    // ramfs and many FUSE file systems report zeros, which do not mean that they are full.
    let found = Some(system::volume(path)?).filter(|it| it.size_bytes > 0);
    found.ok_or_else(|| io::Error::new(ErrorKind::Unsupported, "the volume reports no size"))
}

/// Grows `file` to `len` bytes, all of which have their space on the disk.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    allocate_by(file, len, system::preallocate)
}

fn allocate_by(
    file: &File,
    len: u64,
    mut preallocate: impl FnMut(&File, u64) -> io::Result<()>,
) -> io::Result<()> {
    loop {
        match preallocate(file, len) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if system::is_unsupported(&error) => break,
            result => return result,
        }
    }
    let zeros = vec![0; ZEROS_BYTES];
    for at in (file.metadata()?.len()..len).step_by(ZEROS_BYTES) {
        system::write_all_at(file, &zeros[..(len - at).min(ZEROS_BYTES as u64) as usize], at)?;
    }
    Ok(())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn allocation_outlasts_signals_and_needs_no_system_call_of_its_own() {
        for last in [Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::INVAL, Errno::NOSPC] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, "kept").unwrap();
            let mut errors = [Errno::INTR, Errno::INTR, last].into_iter();
            let refuse = |_: &File, _| Err(errors.next().unwrap().into());
            let result = allocate_by(file.as_file(), 600_000, refuse).map_err(|it| it.kind());
            let content = std::fs::read(&file).unwrap();
            match last {
                Errno::NOSPC => assert_eq!(result, Err(ErrorKind::StorageFull)),
                _ => assert_eq!((result, content.len()), (Ok(()), 600_000)),
            }
            assert!(content.starts_with(b"kept"));
        }
    }
}
