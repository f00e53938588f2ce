//! The system calls of Linux and macOS.

use super::space::Volume;
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::Path;

/// The error number of a read that the disk cannot serve.
pub(crate) const BAD_SECTOR: i32 = Errno::IO.raw_os_error();
pub(crate) const DISK_FULL: i32 = Errno::NOSPC.raw_os_error();

/// No error of the operating system has a higher number.
pub const ERROR_NUMBER_MAX: i32 = 133;

/// Reads some bytes from `offset`; none at the end of the file.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Makes the names in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    Folder::open(dir)?.sync()
}

/// Syncs the whole file system of `path`; `None` if the system cannot.
#[cfg(target_os = "linux")]
pub(crate) fn sync_file_system(path: &Path) -> Option<io::Result<()>> {
    Some(File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?)))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn sync_file_system(_: &Path) -> Option<io::Result<()>> {
    None
}

pub(super) fn preallocate(file: &File, len: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)?)
}

/// True if the file system, the kernel or a sandbox lacks [`preallocate`].
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    let numbers = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS, Errno::INVAL];
    Errno::from_io_error(error).is_some_and(|number| numbers.contains(&number))
}

pub(super) fn volume(path: &Path) -> io::Result<Volume> {
    let found = rustix::fs::statvfs(path)?;
    let reserved = found.f_bfree.saturating_sub(found.f_bavail);
    Ok(Volume {
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        size_bytes: found.f_blocks.saturating_sub(reserved).saturating_mul(found.f_frsize),
    })
}

/// The space that a file takes, which is less than its length if it is sparse.
pub fn allocated_bytes(file: &Metadata) -> u64 {
    // The unit is the same on all file systems.
    file.blocks() * 512
}

/// True if `path` leads to the open `file`.
pub(crate) fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    let (named, open) = (fs::metadata(path)?, file.metadata()?);
    Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
}

/// True if the process or the system has reached its limit of open files.
#[doc(hidden)]
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// How many files this process may have open; `None` if there is no limit.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises [`open_files_max`] to the limit that the administrator has set.
///
/// # Errors
///
/// If the system refuses.
pub fn allow_many_files() -> io::Result<()> {
    /// macOS reports no such limit, yet may refuse more than this.
    const OPEN_MAX: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum.or(limit.current.map(|it| it.max(OPEN_MAX)));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Creates folders that only their owner may enter.
pub fn private_folder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// An open folder. Its operations never reach another folder that has taken its path.
pub(crate) struct Folder {
    pub(crate) handle: File,
}

impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Folder> {
        Ok(Folder { handle: File::open(path)? })
    }

    /// Opens a file for reading and writing. If it `is_new`, it must not exist.
    pub(crate) fn open_file(&self, name: &OsStr, is_new: bool) -> io::Result<File> {
        let mut flags = OFlags::RDWR | OFlags::CLOEXEC;
        flags.set(OFlags::CREATE | OFlags::EXCL, is_new);
        Ok(openat(&self.handle, name, flags, Mode::from(0o666))?.into())
    }

    pub(crate) fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        Ok(renameat(&self.handle, from, &self.handle, to)?)
    }

    pub(crate) fn remove(&self, name: &OsStr) -> io::Result<()> {
        Ok(unlinkat(&self.handle, name, AtFlags::empty())?)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}
