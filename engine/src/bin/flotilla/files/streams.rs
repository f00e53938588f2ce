//! Files that are read or written once, from start to end: standard input and output, pipes and devices.
//!
//! Standard input and output are used through their existing descriptors. If they are sockets, as
//! under some SSH servers, `/dev/stdin` cannot be opened.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// True if the name stands for standard input.
pub fn is_stdin(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdin")
}

/// True if `path` can be read only once: standard input, a pipe or a device.
pub fn is_input(path: &Path) -> bool {
    is_stdin(path) || is_special(path)
}

/// True if `path` is standard output, a pipe or a device; false for files, folders, and paths that
/// do not exist.
pub fn is_output(path: &Path) -> bool {
    is_stdout(path) || is_special(path)
}

fn is_special(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())
}

/// Opens an [output](is_output).
pub fn output(path: &Path) -> io::Result<File> {
    match is_stdout(path) {
        true => Ok(io::stdout().as_fd().try_clone_to_owned()?.into()),
        false => File::options().write(true).open(path),
    }
}

/// True if the name stands for standard output.
pub fn is_stdout(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdout")
}
