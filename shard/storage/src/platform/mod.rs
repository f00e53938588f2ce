//! What the library needs from the operating system, and what differs between Linux, macOS and Windows.
//!
//! | file | subject |
//! | --- | --- |
//! | `clock` | the monotonic clock that counts sleep |
//! | `space` | allocation and free space |
//! | `unix`, `windows` | the system calls; both have the same items |
//!
//! `docs/reference/platforms.md` lists the differences that users notice. `fs/durable.rs` replaces files by these calls.
//!
//! What is absent: tuning and diagnosis that only Linux has. They stay with their one user, and fall back to nothing.

mod clock;
mod space;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

pub use clock::monotonic_time;
pub(crate) use space::allocate;
pub use space::{Volume, volume};
pub(crate) use system::{
    BAD_SECTOR, DISK_FULL, Folder, is_same_file, read_at, rename, sync_dir, sync_file_system,
    write_all_at,
};
pub use system::{
    ERROR_NUMBER_MAX, allocated_bytes, allow_many_files, is_out_of_files, open_files_max,
    private_folder,
};

/// How many table files stay open in a process that may open `files`. The first 1,024 are left to connections,
/// the journal, and the program that embeds the store.
pub fn open_table_files_max(files: u64) -> u64 {
    files.saturating_sub(1024) / 4
}

/// A file without a name, which is gone when it is closed. On Linux it needs no writable folder.
pub(crate) fn unnamed_file() -> std::io::Result<std::fs::File> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::memfd_create("flotilla", rustix::fs::MemfdFlags::CLOEXEC)?.into());
    #[cfg(not(target_os = "linux"))]
    tempfile::tempfile()
}
