//! Checks that the files which a restart needs are still those that the running node uses.

use super::directory::{Directory, LostFile};
use super::{lists, node_file};
use flotilla_storage::fs::{LOCK_FILE, WatchedFolder, is_displaced};
use flotilla_storage::store::Store;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The files of a running node.
pub(crate) struct NeededFiles {
    pub(crate) lost: LostFile,
    directory: PathBuf,
    /// Without its lock file, a second process could open the journal.
    lock: File,
    /// The incarnation and the number of starts, which tell the file `node` from a foreign or older one.
    start: (u64, u64),
    /// The small files, and whether each has existed. The node replaces them, but never removes them.
    small: [(PathBuf, bool); 4],
    journal: Arc<WatchedFolder>,
    store: Store,
}

impl NeededFiles {
    pub(crate) fn new(
        directory: &Directory,
        journal: Arc<WatchedFolder>,
        store: Store,
    ) -> io::Result<NeededFiles> {
        let path = directory.path();
        let small = [node_file::FILE, lists::REPLICAS, lists::NODES, lists::USERS];
        Ok(NeededFiles {
            lost: directory.lost_file(),
            directory: path.to_owned(),
            lock: File::open(path.join(LOCK_FILE))?,
            start: (directory.incarnation(), directory.boot()),
            small: small.map(|name| (path.join(name), path.join(name).exists())),
            journal,
            store,
        })
    }

    /// A file that was deleted or replaced. One with data is named before the others.
    pub(crate) fn find_lost(&mut self) -> Option<PathBuf> {
        self.store.lost_file().or_else(|| self.journal.lost_file()).or_else(|| self.lost_small())
    }

    fn lost_small(&mut self) -> Option<PathBuf> {
        for (path, has_existed) in &mut self.small {
            match path.try_exists() {
                Ok(true) => *has_existed = true,
                Ok(false) if *has_existed => return Some(path.clone()),
                Ok(false) | Err(_) => {}
            }
        }
        let [lock, node] = [LOCK_FILE, node_file::FILE].map(|name| self.directory.join(name));
        if is_displaced(&self.lock, &lock) {
            return Some(lock);
        }
        let record = node_file::decode(fs::read(&node).ok()?.into());
        (!record.is_ok_and(|it| (it.incarnation, it.boot) == self.start)).then_some(node)
    }
}
