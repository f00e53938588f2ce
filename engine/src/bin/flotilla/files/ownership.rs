//! Keeps data directories usable for the node's user when root writes into them.
//!
//! Operators restore and back up with `sudo`, and the service runs as a user of its own, who could not open root's files.
//!
//! Invariant: symbolic links inside the directory are never followed, since that user could point them anywhere.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flotilla::server::process::complain;
use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, fchown, openat};
use rustix::io::Errno;

/// A guard that changes the owner of a data directory and its files when it is dropped.
pub struct KeptOwner {
    directory: PathBuf,
    user: Uid,
    group: Gid,
}

impl KeptOwner {
    /// A guard that gives `directory` to its current owner or, if it does not exist yet, to the
    /// owner of its nearest existing parent. `None` unless this process runs as root and that owner
    /// is not root.
    pub fn of(directory: &Path) -> Option<KeptOwner> {
        KeptOwner::like(directory, directory)
    }

    /// Like `of`, but takes the owner from the path `model`.
    pub fn like(directory: &Path, model: &Path) -> Option<KeptOwner> {
        let model = std::path::absolute(model).ok()?;
        let found = model.ancestors().find_map(|path| path.metadata().ok())?;
        (rustix::process::geteuid().is_root() && found.uid() != 0).then(|| KeptOwner {
            directory: directory.canonicalize().unwrap_or_else(|_| directory.to_owned()),
            user: Uid::from_raw(found.uid()),
            group: Gid::from_raw(found.gid()),
        })
    }

    /// Changes the owner of `folder` recursively. The folder itself comes last, so that its new
    /// owner cannot add files meanwhile.
    fn give(&self, folder: &OwnedFd) -> io::Result<()> {
        for entry in Dir::read_from(folder)? {
            let entry = entry?;
            if ![c".", c"..", c"lost+found"].contains(&entry.file_name()) {
                self.give_entry(folder, entry.file_name())?;
            }
        }
        Ok(fchown(folder, Some(self.user), Some(self.group))?)
    }

    fn give_entry(&self, folder: &OwnedFd, name: &CStr) -> io::Result<()> {
        let (user, group) = (Some(self.user), Some(self.group));
        match open_folder(folder, name) {
            Ok(inner) => self.give(&inner),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                Ok(chownat(folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for KeptOwner {
    fn drop(&mut self) {
        // Change only a node's data directory: the command may have refused a path that was given
        // by mistake.
        if !self.directory.join(flotilla_engine::host::JOURNAL).is_dir()
            || !self.directory.join("node").is_file()
        {
            return;
        }
        let folder = open_folder(CWD, &self.directory).map_err(io::Error::from);
        if let Err(error) = folder.and_then(|folder| self.give(&folder)) {
            let (path, user) = (self.directory.display(), self.user.as_raw());
            complain(format_args!(
                "flotilla: warning: files in {path} still belong to root ({error}): run `chown -R {user} {path}`"
            ));
        }
    }
}

fn open_folder(within: impl AsFd, name: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(within, name, flags, Mode::empty())
}
