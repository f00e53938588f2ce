//! Replaces files durably: the content is synced, then it gets its name, and then the name is synced.
//!
//! After a crash or an error the name leads to the whole old or the whole new content.

use super::{FileSystem, RealFs};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Gives the file at `path` the content `bytes`, by way of `PATH.new`.
///
/// # Errors
///
/// If the disk is full or fails.
pub fn replace_file(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let unfinished = Path::new(&unfinished);
    match fs.remove(unfinished) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = fs.create(unfinished)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    drop(file);
    rename_synced(fs, unfinished, path)
}

/// Renames a `file` that the caller has written at `from`, within its folder.
///
/// # Errors
///
/// If the disk is full or fails.
pub fn rename_durably(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    rename_synced(&RealFs, from, to)
}

fn rename_synced(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    fs.rename(from, to)?;
    fs.sync_name(to)
}
