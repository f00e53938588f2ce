//! A simulated disk that has one store, reports its true free space, and can be copied.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use flotilla_storage::fs::FileSystem;
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Space, StoreFile, TablePlace};
use redb::StorageBackend;

use crate::sim::node::disk::{self, STORE, STORE_FILE, SimStoreFile};

/// How the redb file can be opened. Handles that are open already go on working.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    ReadWrite,
    ReadOnly,
    Denied,
}

/// The limits of a volume.
#[derive(Default)]
pub struct Limits {
    pub access: Access,
    /// Table files are opened for each read.
    pub lacks_descriptors: bool,
    capacity_bytes: Option<u64>,
}

/// The disk; clones share it.
#[derive(Clone)]
pub struct Volume {
    pub fs: SimFs,
    pub file: SimStoreFile,
    limits: Arc<Mutex<Limits>>,
}

impl Volume {
    pub fn new(seed: u64) -> Volume {
        let fs = SimFs::new(seed);
        Volume { file: SimStoreFile::new(&fs), fs, limits: Arc::default() }
    }

    /// A volume without limits on which the present content of all files is durable.
    pub fn copy(&self, seed: u64) -> Volume {
        let copy = Volume::new(seed);
        for (path, _) in disk::files(&self.fs, Path::new(STORE)) {
            copy.fs.put(&path, &self.content(&path));
        }
        copy
    }

    pub fn limits(&self) -> MutexGuard<'_, Limits> {
        self.limits.lock().expect("no thread panics while holding it")
    }

    pub fn leave_free(&self, bytes: u64) {
        let capacity = Some(self.fs.used_bytes() + bytes);
        self.limits().capacity_bytes = capacity;
        self.fs.set_capacity_bytes(capacity);
    }

    pub fn free_bytes(&self) -> u64 {
        self.limits()
            .capacity_bytes
            .map_or(u64::MAX, |all| all.saturating_sub(self.fs.used_bytes()))
    }

    pub fn content(&self, path: &Path) -> Vec<u8> {
        self.fs.content(path).expect("the file exists")
    }

    pub fn tables(&self) -> BTreeSet<PathBuf> {
        disk::table_files(&self.fs).map(|(path, _)| path).collect()
    }

    pub fn table_bytes(&self) -> u64 {
        disk::table_files(&self.fs).map(|(_, len)| len).sum()
    }
}

impl StoreFile for Volume {
    fn is_missing(&self) -> io::Result<bool> {
        self.file.is_missing()
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        match self.limits().access {
            Access::ReadWrite => self.file.open(),
            Access::ReadOnly | Access::Denied => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn open_to_read(&self) -> io::Result<Box<dyn StorageBackend>> {
        match self.limits().access {
            Access::ReadWrite | Access::ReadOnly => self.file.open(),
            Access::Denied => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn space(&self) -> Option<Space> {
        let taken = self.fs.open(Path::new(STORE_FILE)).ok()?.len().ok()?;
        Some(Space { taken, free: self.free_bytes() })
    }

    fn table_place(&self) -> Option<TablePlace> {
        let mut place = self.file.table_place()?;
        if self.limits().lacks_descriptors {
            place.open_files_max = 0;
        }
        Some(place)
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.file.create_sibling()
    }

    fn replace(&self, keep: bool) -> io::Result<()> {
        self.file.replace(keep)
    }

    fn remove_sibling(&self) -> io::Result<()> {
        self.file.remove_sibling()
    }
}
