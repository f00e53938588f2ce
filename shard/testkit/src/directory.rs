//! Temporary directories for tests that fsync thousands of times and need no real durability.

use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";

/// Free space that `/dev/shm` must have to be used. Containers often have only 64 MiB there.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// A temporary directory in `/dev/shm`, where fsync takes no time; an ordinary one if that is
/// missing or too small.
pub fn directory_in_memory() -> TempDir {
    #[cfg(not(unix))]
    let free_bytes = 0;
    #[cfg(unix)]
    let free_bytes = rustix::fs::statvfs(MEMORY).map_or(0, |it| it.f_bavail * it.f_frsize);
    let in_memory = (free_bytes > FREE_BYTES_MIN).then(|| tempfile::tempdir_in(MEMORY).ok());
    in_memory.flatten().unwrap_or_else(|| tempfile::tempdir().expect("a temporary directory"))
}
