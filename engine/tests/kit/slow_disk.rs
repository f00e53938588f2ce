//! A slow disk for a child process, which counts how many reads overlap.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// While the log exists, each read of a read thread or call thread appends the number of reads in flight to it, and takes 5 ms.
/// If the log is locked, the read appends a zero and waits.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
static _Atomic unsigned char in_flight;
ssize_t pread64(int file, void *out, size_t bytes, off64_t offset) {
    char name[16];
    prctl(PR_GET_NAME, name);
    int is_slow = !strncmp(name, "read-", 5) || !strcmp(name, "script");
    int log = is_slow ? open(getenv("SLOW_DISK_LOG"), O_WRONLY | O_APPEND) : -1;
    ssize_t result = syscall(SYS_pread64, file, out, bytes, offset);
    if (log >= 0) {
        unsigned char count = ++in_flight;
        if (write(log, &count, 1) != 1) abort();
        usleep(5000);
        if (flock(log, LOCK_SH | LOCK_NB) && write(log, "", 1) == 1) flock(log, LOCK_SH);
        close(log);
        in_flight--;
    }
    return result;
}
"#;

/// The switch of a disk, which is fast at first.
pub struct SlowDisk {
    log: PathBuf,
    _directory: Option<TempDir>,
}

impl SlowDisk {
    /// Puts a disk below `command`.
    pub fn below(command: &mut Command) -> SlowDisk {
        let directory = tempfile::tempdir().unwrap();
        let [source, library, log] =
            ["disk.c", "disk.so", "log"].map(|it| directory.path().join(it));
        std::fs::write(&source, LIBRARY).unwrap();
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        assert!(built.unwrap().success());
        command.env("LD_PRELOAD", library).env("SLOW_DISK_LOG", &log);
        SlowDisk { log, _directory: Some(directory) }
    }

    /// The disk that the parent has put below this process.
    pub fn inherited() -> SlowDisk {
        SlowDisk { log: std::env::var_os("SLOW_DISK_LOG").unwrap().into(), _directory: None }
    }

    /// Makes reads slow, and counts anew. They hang while the returned file is locked.
    pub fn slow_down(&self) -> File {
        File::create(&self.log).unwrap()
    }

    /// Makes further reads fast.
    pub fn speed_up(&self) {
        std::fs::remove_file(&self.log).unwrap();
    }

    /// The number of reads that have met the lock.
    #[cfg(feature = "server")]
    pub fn hanging(&self) -> usize {
        std::fs::read(&self.log).unwrap().into_iter().filter(|count| *count == 0).count()
    }

    /// The most reads that were in flight at once.
    pub fn overlap(&self) -> u8 {
        std::fs::read(&self.log).unwrap().into_iter().max().unwrap_or(0)
    }
}
