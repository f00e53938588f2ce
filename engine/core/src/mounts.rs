//! The mounts that this process sees, as Linux lists them (see `man 5 proc_pid_mountinfo`).

use std::path::{Path, PathBuf};

/// A mounted file system.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Mount {
    /// Identifies the mount.
    pub id: u64,
    /// `major:minor` of the file system. Unlike the device of a file, it is the same for all subvolumes of btrfs.
    pub device: String,
    /// The directory of the file system that is visible at `place`.
    pub root: PathBuf,
    /// The mount point.
    pub place: PathBuf,
    /// The type, such as `ext4`.
    pub kind: String,
    /// The options of the file system, separated by commas.
    pub options: String,
}

impl Mount {
    /// All mounts according to the `proc` under `root`; none on other systems than Linux.
    pub fn all(root: &Path) -> Vec<Mount> {
        let table = std::fs::read(root.join("proc/self/mountinfo")).unwrap_or_default();
        // One path that is not UTF-8 must not hide the other mounts.
        String::from_utf8_lossy(&table).lines().filter_map(Mount::parse).collect()
    }

    fn parse(line: &str) -> Option<Mount> {
        let (before, behind) = line.split_once(" - ")?;
        let (mut before, mut behind) = (before.split(' '), behind.split(' '));
        Some(Mount {
            id: before.next()?.parse().ok()?,
            device: before.nth(1)?.to_owned(),
            root: unescaped(before.next()?).into(),
            place: unescaped(before.next()?).into(),
            kind: behind.next()?.to_owned(),
            options: behind.nth(1)?.to_owned(),
        })
    }
}

/// Replaces the octal codes of `mountinfo` for spaces and the like.
fn unescaped(text: &str) -> String {
    let codes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    codes.iter().fold(text.to_owned(), |text, (code, character)| text.replace(code, character))
}
