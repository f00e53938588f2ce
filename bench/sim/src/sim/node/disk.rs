//! The store's file on a simulated disk, and the list of the replicas that the disk has held.
//!
//! A [`SpaceMonitor`] reports a small disk as scarce or full by the bytes of rows in its store, at the product's
//! thresholds. It ignores the overhead of files and fails no writes; the fault `full_disk` does that.
//!
//! What is absent: the disk's faults (`flotilla_storage::sim`), and their times (`world/faults.rs`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use flotilla_shard::{Inventory, Reader, Writer};
use flotilla_storage::fs::{File, FileSystem, read_exact_at};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Space, Store, StoreFile, TablePlace};
use redb::StorageBackend;

/// The folder of the journal.
pub const JOURNAL: &str = "/journal";
/// The folder of the store.
pub const STORE: &str = "/store";
/// The store's file.
pub const STORE_FILE: &str = "/store/store.redb";
/// The name to which a store file that cannot be read is renamed.
const STORE_FILE_ASIDE: &str = "/store/store.redb.damaged";

/// The name of a new file that will replace the store's.
const STORE_FILE_BESIDE: &str = "/store/store.redb.new";

/// The folder of the list of replicas.
const LISTS: &str = "/lists";
/// The list of replicas.
const INVENTORY: &str = "/lists/replicas";
/// The name of a new list of replicas that will replace the current one.
const INVENTORY_BESIDE: &str = "/lists/replicas.new";

/// The files in `folder` and below it, with their lengths.
pub fn files(fs: &SimFs, folder: &Path) -> Vec<(PathBuf, u64)> {
    let below = |name: String| {
        let path = folder.join(name);
        match fs.open(&path).and_then(|file| file.len()) {
            Ok(len) => vec![(path, len)],
            Err(_) => files(fs, &path),
        }
    };
    fs.list(folder).unwrap_or_default().into_iter().flat_map(below).collect()
}

/// True for the path of a table file.
pub fn is_table_file(path: &Path) -> bool {
    path.extension().is_some_and(|suffix| suffix == "table")
}

/// The table files on the disk, with their lengths.
pub fn table_files(fs: &SimFs) -> impl Iterator<Item = (PathBuf, u64)> {
    files(fs, Path::new(STORE)).into_iter().filter(|(path, _)| is_table_file(path))
}

/// Makes all table files unreadable, also later ones.
pub fn fail_table_reads(fs: &SimFs) {
    if let Some(folder) = table_files(fs).last().as_ref().and_then(|(path, _)| path.parent()) {
        fs.begin_read_errors(folder, 0..u64::MAX);
    }
}

/// Reads the list of the replicas that the disk has held; an empty list if there is no file.
pub fn load_inventory(fs: &SimFs) -> io::Result<Inventory> {
    let file = match fs.open(Path::new(INVENTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Inventory::default()),
        result => result?,
    };
    let mut bytes = vec![0; file.len()? as usize];
    read_exact_at(&*file, &mut bytes, 0)?;
    let inventory = Inventory::decode(&mut Reader::new(Bytes::from(bytes)));
    Ok(inventory.expect("the list is replaced as a whole"))
}

/// Atomically replaces the list of replicas. After an error the disk has the old or the new list.
pub fn save_inventory(fs: &SimFs, inventory: &Inventory) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    inventory.encode(&mut Writer::new(&mut bytes));
    let (path, beside) = (Path::new(INVENTORY), Path::new(INVENTORY_BESIDE));
    fs.create_dir_all(Path::new(LISTS))?;
    match fs.remove(beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = fs.create(beside)?;
    file.write_all_at(&bytes, 0)?;
    file.sync_data()?;
    fs.rename(beside, path)?;
    fs.sync_dir(Path::new(LISTS))
}

/// The store's file on a disk.
#[derive(Clone)]
pub struct SimStoreFile {
    fs: SimFs,
    /// True if the file was renamed, and a power loss may still undo that.
    is_name_in_doubt: Arc<AtomicBool>,
    replacements: Arc<AtomicU64>,
    /// The last measurement of the disk's space, if its size is limited.
    space: Arc<Mutex<Option<Space>>>,
}

impl SimStoreFile {
    /// The store's file on `fs`. All incarnations of a node share it.
    pub fn new(fs: &SimFs) -> SimStoreFile {
        SimStoreFile {
            fs: fs.clone(),
            is_name_in_doubt: Arc::default(),
            replacements: Arc::default(),
            space: Arc::default(),
        }
    }

    /// Sets the used and free disk space that the store sees.
    pub fn set_space(&self, space: Space) {
        *self.space.lock().expect("no thread panics while holding it") = Some(space);
    }

    /// Number of times that the file was replaced.
    pub fn replacements(&self) -> u64 {
        self.replacements.load(Relaxed)
    }

    fn sync_name(&self) -> io::Result<()> {
        self.fs.sync_dir(Path::new(STORE))?;
        self.is_name_in_doubt.store(false, Relaxed);
        Ok(())
    }
}

/// Renames a store file that cannot be read. Does nothing if there is no file: an earlier start
/// renamed it, and ended before it had written the next one.
pub fn set_store_aside(fs: &SimFs) -> io::Result<()> {
    match fs.rename(Path::new(STORE_FILE), Path::new(STORE_FILE_ASIDE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        renamed => renamed?,
    }
    fs.sync_dir(Path::new(STORE))
}

impl StoreFile for SimStoreFile {
    fn is_missing(&self) -> io::Result<bool> {
        match self.fs.open(Path::new(STORE_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            found => Ok(found?.len()? == 0),
        }
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        let path = Path::new(STORE_FILE);
        let file = match self.fs.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.fs.create_dir_all(Path::new(STORE))?;
                let file = self.fs.create(path)?;
                self.sync_name()?;
                file
            }
            result => result?,
        };
        if self.is_name_in_doubt.load(Relaxed) {
            self.sync_name()?;
        }
        Ok(Box::new(Backend { file }))
    }

    fn space(&self) -> Option<Space> {
        *self.space.lock().expect("no thread panics while holding it")
    }

    fn table_place(&self) -> Option<TablePlace> {
        Some(TablePlace::simulated(Arc::new(self.fs.clone()), Path::new(STORE)))
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.fs.create_dir_all(Path::new(STORE))?;
        self.remove_sibling()?;
        let file = self.fs.create(Path::new(STORE_FILE_BESIDE))?;
        Ok(Box::new(Backend { file }))
    }

    fn replace(&self, _keep: bool) -> io::Result<()> {
        // The simulation does not examine damaged files, so `_keep` is ignored.
        self.fs.open(Path::new(STORE_FILE_BESIDE))?.sync_data()?;
        let is_first = self.is_missing()?;
        self.is_name_in_doubt.store(true, Relaxed);
        self.fs.rename(Path::new(STORE_FILE_BESIDE), Path::new(STORE_FILE))?;
        self.replacements.fetch_add(u64::from(!is_first), Relaxed);
        self.sync_name()
    }

    fn remove_sibling(&self) -> io::Result<()> {
        let path = Path::new(STORE_FILE_BESIDE);
        match self.fs.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(_) => self.fs.remove(path),
        }
    }
}

struct Backend {
    file: Arc<dyn File>,
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a file on a simulated disk")
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_exact_at(&*self.file, out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
}

/// The reserve of a disk of this size.
pub fn reserve_of(disk_bytes: u64) -> u64 {
    disk_bytes / 5
}

/// Measures the free space on the disk of a running node.
pub struct SpaceMonitor {
    store: Store,
    place: SimStoreFile,
    /// The size of the disk; `None` if it has no limit.
    disk_bytes: Option<u64>,
    is_enlarged: bool,
    /// True if the disk is so full that the node refuses new data.
    pub is_full: bool,
    /// True if space is so scarce that the node keeps no rows for backups, and takes none from
    /// other shards.
    pub is_scarce: bool,
}

impl SpaceMonitor {
    /// A monitor that has taken its first reading.
    pub fn new(store: Store, place: SimStoreFile, disk_bytes: Option<u64>) -> SpaceMonitor {
        let mut room = SpaceMonitor {
            store,
            place,
            disk_bytes,
            is_enlarged: false,
            is_full: false,
            is_scarce: false,
        };
        room.measure();
        room
    }

    /// The bytes that the rows take.
    pub fn taken_bytes(&self) -> u64 {
        self.store.live_bytes()
    }

    /// True while the disk has more than its original size.
    pub fn is_enlarged(&self) -> bool {
        self.is_enlarged
    }

    /// Triples the size of the disk, so that all rows fit twice, or restores it. The reserve stays.
    pub fn set_enlarged(&mut self, is_enlarged: bool) {
        self.is_enlarged = is_enlarged;
        self.measure();
    }

    /// Measures the free space, and updates `is_full` and `is_scarce`.
    pub fn measure(&mut self) {
        let Some(disk_bytes) = self.disk_bytes else { return };
        let (taken, reserve) = (self.taken_bytes(), reserve_of(disk_bytes));
        let size = if self.is_enlarged { disk_bytes * 3 } else { disk_bytes };
        let free = size.saturating_sub(taken);
        self.is_full = free < if self.is_full { reserve + reserve / 2 } else { reserve };
        self.is_scarce = free < reserve * 2;
        self.place.set_space(Space { taken: self.store.redb_live_bytes(), free });
    }
}
