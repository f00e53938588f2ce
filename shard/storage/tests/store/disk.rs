//! A disk in memory behind redb's `StorageBackend`: it loses unsynced data, tears writes, fails
//! syncs as kernels do, and can lose power at any operation. Table files, if a test allows them, lie on a
//! simulated file system that shares only the power cycles.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Space, StoreFile, TablePlace};
use rand::RngExt;
use rand::rngs::StdRng;
use redb::StorageBackend;

/// The largest unit that a power loss does not tear.
const SECTOR_BYTES: usize = 512;

/// The unit in which a sparse file takes space.
const BLOCK_BYTES: usize = 4096;

enum Unsynced {
    Write { offset: usize, data: Vec<u8> },
    Length(usize),
}

#[derive(Default)]
struct State {
    /// Content that survives every power loss.
    durable: Vec<u8>,
    /// Content that reads return.
    cached: Vec<u8>,
    unsynced: Vec<Unsynced>,
    failing_syncs: u32,
    skipped_syncs: u32,
    full: bool,
    /// If space is counted: the blocks that were written, and the disk's capacity in blocks.
    blocks: Option<(BTreeSet<usize>, usize)>,
    /// The disk is full and copy-on-write: even overwriting fails.
    has_no_block: bool,
    /// Number of operations until the power is lost; every later one fails.
    power_left: Option<u64>,
    /// Number of the current power cycle; backends from earlier cycles fail.
    boot: u64,
    /// A new file that may replace this disk's file.
    beside: Option<Disk>,
    /// Receives the old content when the file is replaced, so that its open backends continue to
    /// use that content.
    unnamed: Arc<OnceLock<Disk>>,
    /// Replaced files that were kept.
    kept: Vec<Vec<u8>>,
    /// Number of backends that are open.
    opened: u32,
    /// The next sync panics.
    panics: bool,
    /// Bytes that cannot be read until they are written again.
    unreadable: Vec<usize>,
    tables: Option<SimFs>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a file of {} bytes", self.cached.len())
    }
}

/// The disk; clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<State>>);

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// A disk for a store that keeps all rows in redb, and one for a store with table files.
    pub fn of_both_kinds() -> [Disk; 2] {
        let disks = [Disk::default(), Disk::default()];
        disks[1].allow_table_files();
        disks
    }

    /// Stores that are opened from now on use table files.
    pub fn allow_table_files(&self) {
        self.state().tables.get_or_insert_with(|| SimFs::new(1));
    }

    /// The file system with the table files. Its space is counted apart from that of the redb file.
    pub fn tables(&self) -> SimFs {
        self.state().tables.clone().unwrap()
    }

    pub fn allows_table_files(&self) -> bool {
        self.state().tables.is_some()
    }

    pub fn file(&self) -> Box<dyn StoreFile> {
        Box::new(self.clone())
    }

    /// Replaced files that were kept.
    pub fn kept(&self) -> Vec<Vec<u8>> {
        self.state().kept.clone()
    }

    /// The new file beside this disk's file, if it exists.
    pub fn sibling(&self) -> Option<Disk> {
        self.state().beside.clone()
    }

    /// The length of the new file beside this disk's file, if it exists.
    pub fn sibling_len(&self) -> Option<usize> {
        self.state().beside.as_ref().map(Disk::len)
    }

    /// The next `count` syncs fail. As on Linux, their data counts as written from then on: reads
    /// return it, and the next sync does not write it again.
    pub fn fail_syncs(&self, count: u32) {
        self.fail_syncs_after(0, count);
    }

    /// As `fail_syncs`, after `skip` successful syncs.
    pub fn fail_syncs_after(&self, skip: u32, count: u32) {
        let mut state = self.state();
        (state.skipped_syncs, state.failing_syncs) = (skip, count);
    }

    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Starts counting space, with `bytes` left free. A new file beside this one takes no space.
    pub fn leave_free(&self, bytes: u64) {
        let mut state = self.state();
        let (taken, all) = state.blocks.get_or_insert_default();
        *all = taken.len() + bytes as usize / BLOCK_BYTES;
    }

    /// Simulates a full copy-on-write disk, which refuses all writes, even overwrites.
    pub fn set_without_a_block(&self, full: bool) {
        let mut state = self.state();
        (state.full, state.has_no_block) = (full, full);
    }

    /// Makes the next sync panic, as redb does when an assertion fails.
    pub fn panic_in_sync(&self) {
        self.state().panics = true;
    }

    /// Number of backends that are open: a real file would stay locked.
    pub fn opened(&self) -> u32 {
        self.state().opened
    }

    pub fn power_off_after(&self, operations: u64) {
        self.state().power_left = Some(operations);
    }

    /// False if the power was lost during an operation.
    pub fn has_power(&self) -> bool {
        self.state().power_left != Some(0)
    }

    /// Turns the power off and on: any part of the unsynced data may survive.
    pub fn power_cycle(&self, rng: &mut StdRng) {
        let mut state = self.state();
        let unsynced = std::mem::take(&mut state.unsynced);
        let arrives = rng.random_range(0..=100);
        for change in unsynced {
            match change {
                Unsynced::Length(len) if rng.random_range(0..100) < arrives => {
                    set_len(&mut state.durable, len);
                }
                Unsynced::Length(_) => {}
                Unsynced::Write { offset, data } => {
                    // Sector by sector: a write can be torn anywhere.
                    for (position, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                        if rng.random_range(0..100) < arrives {
                            write(&mut state.durable, offset + position * SECTOR_BYTES, sector);
                        }
                    }
                }
            }
        }
        state.cached = state.durable.clone();
        state.power_left = None;
        (state.failing_syncs, state.skipped_syncs) = (0, 0);
        state.boot += 1;
        state.tables.iter().for_each(SimFs::crash);
    }

    /// A copy of the redb file whose content is fully synced.
    pub fn fork(&self) -> Disk {
        let image = self.state().cached.clone();
        let state = State { durable: image.clone(), cached: image, ..State::default() };
        Disk(Arc::new(Mutex::new(state)))
    }

    pub fn len(&self) -> usize {
        self.state().cached.len()
    }

    /// Flips bits of the byte at `at`.
    pub fn flip(&self, at: usize, bits: u8) {
        let mut state = self.state();
        let State { cached, durable, .. } = &mut *state;
        cached[at] ^= bits;
        durable.clone_from(cached);
    }

    /// The bytes from `at` on.
    pub fn bytes(&self, at: usize, len: usize) -> Vec<u8> {
        self.state().cached[at..at + len].to_vec()
    }

    /// The positions of `pattern`.
    pub fn find(&self, pattern: &[u8]) -> Vec<usize> {
        let state = self.state();
        let places = state.cached.windows(pattern.len()).enumerate();
        places.filter(|(_, found)| *found == pattern).map(|(at, _)| at).collect()
    }

    /// Reads of these bytes fail from now on, until they are written.
    pub fn make_unreadable(&self, places: Vec<usize>) {
        self.state().unreadable = places;
    }

    /// Flips one bit at each position of `pattern`; returns the number of positions.
    pub fn damage(&self, pattern: &[u8]) -> usize {
        let mut state = self.state();
        let places: Vec<usize> = (0..state.cached.len().saturating_sub(pattern.len()))
            .filter(|at| &state.cached[*at..*at + pattern.len()] == pattern)
            .collect();
        for at in &places {
            state.cached[*at] ^= 1;
        }
        state.durable = state.cached.clone();
        places.len()
    }
}

impl StoreFile for Disk {
    fn is_missing(&self) -> io::Result<bool> {
        Ok(self.len() == 0)
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        let mut state = self.state();
        state.opened += 1;
        let (unnamed, boot) = (state.unnamed.clone(), state.boot);
        Ok(Box::new(Backend { disk: self.clone(), unnamed, power: self.clone(), boot }))
    }

    fn open_to_read(&self) -> io::Result<Box<dyn StorageBackend>> {
        let opened = self.open()?;
        let _ = opened.sync_data();
        let mut state = self.state();
        state.cached = state.durable.clone();
        drop(state);
        Ok(opened)
    }

    fn space(&self) -> Option<Space> {
        let state = self.state();
        if let Some((taken, all)) = &state.blocks {
            let bytes = |blocks: usize| (blocks * BLOCK_BYTES) as u64;
            return Some(Space { taken: bytes(taken.len()), free: bytes(all - taken.len()) });
        }
        let free = if state.full { 0 } else { u64::MAX };
        Some(Space { taken: state.cached.len() as u64, free })
    }

    fn table_place(&self) -> Option<TablePlace> {
        Some(TablePlace::simulated(Arc::new(self.state().tables.clone()?), Path::new("/store")))
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        let mut state = self.state();
        state.consume()?;
        let full = state.full;
        let beside = Disk(Arc::new(Mutex::new(State { full, ..State::default() })));
        state.beside = Some(beside.clone());
        Ok(Box::new(Backend {
            disk: beside,
            unnamed: Arc::default(),
            power: self.clone(),
            boot: state.boot,
        }))
    }

    fn replace(&self, keep: bool) -> io::Result<()> {
        let mut state = self.state();
        state.consume()?;
        let beside = state.beside.take().expect("it was begun");
        let mut new = beside.state();
        let old = std::mem::take(&mut state.cached);
        state.kept.extend(keep.then(|| old.clone()));
        let old = Disk(Arc::new(Mutex::new(State { cached: old, ..State::default() })));
        std::mem::take(&mut state.unnamed).set(old).unwrap();
        // Unsynced data of the new file can be lost from now on.
        state.durable = std::mem::take(&mut new.durable);
        state.cached = std::mem::take(&mut new.cached);
        state.unsynced = std::mem::take(&mut new.unsynced);
        state.unreadable.clear();
        Ok(())
    }

    fn remove_sibling(&self) -> io::Result<()> {
        self.state().beside = None;
        Ok(())
    }
}

/// Resizes `image`. Avoids `Vec::resize`, which writes byte by byte in unoptimized builds.
fn set_len(image: &mut Vec<u8>, len: usize) {
    image.truncate(len);
    image.append(&mut vec![0; len - image.len()]);
}

fn write(image: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if image.len() < offset + data.len() {
        set_len(image, offset + data.len());
    }
    image[offset..offset + data.len()].copy_from_slice(data);
}

#[derive(Debug)]
struct Backend {
    disk: Disk,
    unnamed: Arc<OnceLock<Disk>>,
    /// The disk whose power supply this backend shares.
    power: Disk,
    boot: u64,
}

impl Backend {
    fn operation(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut power = self.power.state();
        if power.boot != self.boot {
            return Err(io::Error::other("a backend from before the power loss"));
        }
        power.consume()?;
        drop(power);
        Ok(self.unnamed.get().unwrap_or(&self.disk).state())
    }
}

impl State {
    fn consume(&mut self) -> io::Result<()> {
        match &mut self.power_left {
            Some(0) => return Err(io::Error::other("no power")),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(())
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.operation()?.cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.operation()?;
        let offset = offset as usize;
        if state.unreadable.iter().any(|at| (offset..offset + out.len()).contains(at)) {
            return Err(io::Error::other("a bad sector"));
        }
        let Some(data) = state.cached.get(offset..offset + out.len()) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        out.copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.operation()?;
        if state.full && len as usize > state.cached.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Some((taken, _)) = &mut state.blocks {
            taken.retain(|block| block * BLOCK_BYTES < len as usize);
        }
        set_len(&mut state.cached, len as usize);
        state.unsynced.push(Unsynced::Length(len as usize));
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.opened = state.opened.saturating_sub(1);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.operation()?;
        if std::mem::take(&mut state.panics) {
            drop(state);
            panic!("planted");
        }
        if state.skipped_syncs > 0 {
            state.skipped_syncs -= 1;
        } else if state.failing_syncs > 0 {
            state.failing_syncs -= 1;
            state.unsynced.clear();
            return Err(io::Error::other("sync failed"));
        }
        for change in std::mem::take(&mut state.unsynced) {
            match change {
                Unsynced::Write { offset, data } => write(&mut state.durable, offset, &data),
                Unsynced::Length(len) => set_len(&mut state.durable, len),
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.operation()?;
        if state.has_no_block {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let offset = offset as usize;
        if let Some((taken, all)) = &mut state.blocks {
            for block in offset / BLOCK_BYTES..(offset + data.len()).div_ceil(BLOCK_BYTES) {
                if taken.len() == *all && !taken.contains(&block) {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                taken.insert(block);
            }
        }
        state.unreadable.retain(|at| !(offset..offset + data.len()).contains(at));
        write(&mut state.cached, offset, data);
        state.unsynced.push(Unsynced::Write { offset, data: data.to_vec() });
        Ok(())
    }
}
