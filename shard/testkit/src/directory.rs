//! Temporary directories for tests that sync thousands of times and lose no power.

use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";

/// Containers often have only 64 MiB there.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// A temporary directory in memory, where syncs take no time; an ordinary one if the system has no such place.
pub fn directory_in_memory() -> TempDir {
    let free_bytes = rustix::fs::statvfs(MEMORY).map_or(0, |it| it.f_bavail * it.f_frsize);
    let in_memory = (free_bytes > FREE_BYTES_MIN).then(|| tempfile::tempdir_in(MEMORY).ok());
    in_memory.flatten().unwrap_or_else(|| tempfile::tempdir().expect("a temporary directory"))
}
