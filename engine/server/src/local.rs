//! The Unix socket `local` in the data directory. Whoever can open it can administer the cluster's
//! users without a login.
//!
//! Only the node's user and root can open the directory. So a forgotten password can be reset on
//! the node's machine, whatever the users' ACL rules are, and whether or not certificates are
//! valid.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("local")
}

/// Listens in a data directory that this process uses.
///
/// # Errors
///
/// The operating system's error. Some file systems have no sockets.
pub(crate) fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    // Remove a stale socket that a killed process has left.
    remove(data_dir);
    with_short_path(data_dir, |path| UnixListener::bind(path))
}

/// Removes the socket.
pub(crate) fn remove(data_dir: &Path) {
    // The socket may not exist.
    let _ = std::fs::remove_file(path(data_dir));
}

/// Connects to the node that uses a data directory.
///
/// # Errors
///
/// The operating system's error, if no node uses the directory or another user does.
pub fn connect(data_dir: &Path) -> io::Result<UnixStream> {
    with_short_path(data_dir, |path| UnixStream::connect(path))
}

/// Calls `open` with the socket's path. A socket address has at most about a hundred bytes, so on
/// Linux a longer path is shortened through `/proc/self/fd`.
fn with_short_path<T>(data_dir: &Path, open: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    match open(&path(data_dir)) {
        #[cfg(target_os = "linux")]
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            use std::os::fd::AsRawFd;
            let directory = std::fs::File::open(data_dir)?;
            open(&path(&PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()))))
        }
        opened => opened,
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn deep_directories_have_a_socket_too() {
        let root = tempfile::tempdir().unwrap();
        let deep = root.path().join("d".repeat(120));
        std::fs::create_dir(&deep).unwrap();
        for directory in [root.path(), &deep] {
            assert!(connect(directory).is_err());
            let listener = listen(directory).unwrap();
            connect(directory).unwrap();
            drop(listener);
            assert!(connect(directory).is_err());
            drop(listen(directory).expect("the old one is replaced"));
        }
    }
}
