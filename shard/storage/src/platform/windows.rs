//! The system calls of Windows. `unix.rs` documents the items.

use super::space::Volume;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use winapi_util::Handle;
use winapi_util::file::information;

/// `ERROR_CRC`.
pub(crate) const BAD_SECTOR: i32 = 23;
/// `ERROR_DISK_FULL`.
pub(crate) const DISK_FULL: i32 = 112;

/// No error of the operating system has a higher number.
pub const ERROR_NUMBER_MAX: i32 = 15_999;

/// Without this flag, a folder cannot be opened.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        match file.seek_write(&bytes[written..], offset + written as u64)? {
            0 => return Err(ErrorKind::WriteZero.into()),
            count => written += count,
        }
    }
    Ok(())
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    for pause_ms in [1, 10, 100, 500] {
        match fs::rename(from, to) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            result => return result,
        }
        // A reader, such as a virus scanner, must close the file.
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
    fs::rename(from, to)
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    Folder::open(dir)?.sync()
}

pub(crate) fn sync_file_system(_: &Path) -> Option<io::Result<()>> {
    None
}

/// Files are not sparse, so their length is allocated.
pub(super) fn preallocate(file: &File, len: u64) -> io::Result<()> {
    file.set_len(len)
}

pub(super) fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == ErrorKind::Unsupported
}

pub(super) fn volume(path: &Path) -> io::Result<Volume> {
    let found = fs4::statvfs(fs::canonicalize(path)?)?;
    Ok(Volume { free_bytes: found.available_space(), size_bytes: found.total_space() })
}

/// The space that a file takes.
pub fn allocated_bytes(file: &Metadata) -> u64 {
    file.len()
}

pub(crate) fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    // Volumes are not compared, since Wine forgets that of an open file when it is renamed.
    Ok(information(Handle::from_path_any(path)?)?.file_index() == information(file)?.file_index())
}

/// True for `ERROR_TOO_MANY_OPEN_FILES` and `WSAEMFILE`.
#[doc(hidden)]
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(4 | 10_024))
}

/// Windows has no limit of open files that matters.
pub fn open_files_max() -> Option<u64> {
    None
}

/// There is no limit to raise, so this never fails.
pub fn allow_many_files() -> io::Result<()> {
    Ok(())
}

/// Creates folders that inherit the rights of their parent. A user's temporary folder is private.
pub fn private_folder() -> DirBuilder {
    DirBuilder::new()
}

/// An open folder. Its path suffices for operations, since Windows moves no folder with open files.
pub(crate) struct Folder {
    pub(crate) handle: File,
    path: PathBuf,
}

impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Folder> {
        let handle =
            File::options().access_mode(0).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)?;
        Ok(Folder { handle, path: std::path::absolute(path)? })
    }

    pub(crate) fn open_file(&self, name: &OsStr, is_new: bool) -> io::Result<File> {
        File::options().read(true).write(true).create_new(is_new).open(self.path.join(name))
    }

    pub(crate) fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        rename(&self.path.join(from), &self.path.join(to))
    }

    pub(crate) fn remove(&self, name: &OsStr) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    /// Windows documents no way to sync a folder, so a new name may not survive a power failure.
    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
