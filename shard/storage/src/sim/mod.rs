//! A simulated file system in memory with the faults of real disks.
//!
//! All random decisions come from a seed, so a run is repeatable as long as one thread uses it. The
//! model includes:
//!
//! * **Power loss** ([`SimFs::crash`]): of every block written since its last sync, any version
//!   since then may survive, separately for each 512-byte sector (so writes are lost, torn and
//!   reordered); the same holds for lengths. Of the names created, renamed or removed since the
//!   directory's last sync, a prefix of the operations survives.
//! * **Process death** ([`SimFs::kill`]): the page cache survives, still unsynced.
//! * **Failed syncs**: some of the dirty blocks reach the disk and others do not, but the kernel
//!   treats all of them as clean: repeating the sync succeeds and makes nothing durable.
//! * **Full disk**, **bit rot**, **unreadable blocks**, **a disk that stalls** in sync.
//! * **A crash at any operation** ([`SimFs::fail_after`]): all later operations fail.
//!
//! Handles opened before a crash or kill fail afterwards, as they belong to a dead process.
//!
//! What is absent: misdirected writes, permissions, links.

mod disk;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use self::disk::Disk;
pub use self::disk::{BLOCK_BYTES, SECTOR_BYTES};
use crate::fs::{DirectoryLock, File, FileSystem, LockError};

/// A simulated disk with its file system. Clones share it.
#[derive(Clone)]
pub struct SimFs {
    state: Arc<SimState>,
}

struct SimState {
    disk: Mutex<Disk>,
    resumed: Condvar,
}

impl SimFs {
    /// Creates an empty disk without a size limit, whose faults depend on `seed`.
    pub fn new(seed: u64) -> SimFs {
        SimFs {
            state: Arc::new(SimState {
                disk: Mutex::new(Disk::new(seed)),
                resumed: Condvar::new(),
            }),
        }
    }

    /// Simulates a power loss: see the module documentation. Ends all other faults except a full
    /// disk.
    pub fn crash(&self) {
        self.state.disk.lock().crash();
        self.state.resumed.notify_all();
    }

    /// Simulates the death of the process: handles and locks are gone, the page cache stays.
    pub fn kill(&self) {
        self.state.disk.lock().kill();
        self.state.resumed.notify_all();
    }

    /// Lets `operations` more changes (writes, syncs, names) succeed; then every operation fails,
    /// including reads, until [`SimFs::crash`] or [`SimFs::kill`].
    pub fn fail_after(&self, operations: u64) {
        self.state.disk.lock().fail_after = Some(operations);
    }

    /// True once the limit of [`SimFs::fail_after`] is reached and all operations fail.
    pub fn is_down(&self) -> bool {
        self.state.disk.lock().check_alive().is_err()
    }

    /// Lets `syncs` more file syncs succeed, then one fails with EIO.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.state.disk.lock().fail_sync_after = Some(syncs);
    }

    /// Limits the disk: writes beyond it fail with ENOSPC. `None` = no limit.
    pub fn set_capacity_bytes(&self, bytes: Option<u64>) {
        self.state.disk.lock().capacity_bytes = bytes;
    }

    /// Sets whether the file system is copy-on-write: every write then needs free space, even in
    /// allocated blocks, and frees the old blocks afterwards.
    pub fn set_copies_on_write(&self, copies: bool) {
        self.state.disk.lock().copies_on_write = copies;
    }

    /// Lets `operations` more creations, writes and allocations succeed; then each fails with
    /// ENOSPC, even in allocated space, as on copy-on-write file systems. A failing write may have
    /// written a part. `None` = there is space again.
    pub fn fail_space_after(&self, operations: Option<u64>) {
        self.state.disk.lock().full_after = operations;
    }

    /// Bytes used by all files.
    pub fn used_bytes(&self) -> u64 {
        self.state.disk.lock().used_bytes()
    }

    /// Number of successful file syncs.
    pub fn sync_count(&self) -> u64 {
        self.state.disk.lock().sync_count
    }

    /// Blocks every sync until [`SimFs::resume`], crash or kill.
    pub fn stall(&self) {
        self.state.disk.lock().stalled = true;
    }

    /// Ends [`SimFs::stall`].
    pub fn resume(&self) {
        self.state.disk.lock().stalled = false;
        self.state.resumed.notify_all();
    }

    /// Inverts the bits of `mask` in the byte at `offset`, in cache and on disk.
    ///
    /// # Errors
    ///
    /// When there is no such file or byte.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        self.state.disk.lock().flip(path, offset, mask)
    }

    /// Makes the block at `offset` unreadable until it is written again.
    ///
    /// # Errors
    ///
    /// When there is no such file.
    pub fn fail_reads(&self, path: &Path, offset: u64) -> io::Result<()> {
        self.state.disk.lock().fail_reads(path, offset)
    }

    /// Content of a file as a process would read it, for tests that damage or compare it.
    ///
    /// # Errors
    ///
    /// When there is no such file.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.state.disk.lock().content(path)
    }

    /// Creates a durable file, replacing any file with that name.
    pub fn put(&self, path: &Path, content: &[u8]) {
        self.state.disk.lock().put(path, content);
    }

    /// Fails reads of `bytes` in the file at `place`, or in all files below it, until [`SimFs::end_read_errors`].
    #[doc(hidden)]
    pub fn begin_read_errors(&self, place: &Path, bytes: std::ops::Range<u64>) {
        self.state.disk.lock().read_errors.push((place.to_owned(), bytes));
    }

    /// Ends the errors of [`SimFs::begin_read_errors`].
    #[doc(hidden)]
    pub fn end_read_errors(&self) {
        self.state.disk.lock().read_errors.clear();
    }

    fn handle(&self, inode: u64, generation: u64) -> Arc<dyn File> {
        Arc::new(SimFile { state: Arc::clone(&self.state), inode, generation })
    }
}

impl FileSystem for SimFs {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let disk = self.state.disk.lock();
        disk.check_alive()?;
        let inode = disk.inode_of(path)?;
        Ok(self.handle(inode, disk.generation))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.state.disk.lock();
        disk.start_change()?;
        let inode = disk.create(path)?;
        Ok(self.handle(inode, disk.generation))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.state.disk.lock();
        disk.check_alive()?;
        disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.state.disk.lock();
        disk.start_change()?;
        disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.state.disk.lock();
        disk.start_change()?;
        disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.state.disk.lock();
        disk.start_change()?;
        disk.sync_dir(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.state.disk.lock();
        disk.check_alive()?;
        disk.create_dir_all(dir);
        Ok(())
    }

    fn try_lock(&self, dir: &Path) -> Result<DirectoryLock, LockError> {
        let mut disk = self.state.disk.lock();
        if !disk.locks.insert(dir.to_path_buf()) {
            return Err(LockError::Held { dir: dir.to_path_buf() });
        }
        Ok(DirectoryLock::new(SimLock {
            state: Arc::clone(&self.state),
            dir: dir.to_path_buf(),
            generation: disk.generation,
        }))
    }
}

/// Releases a simulated lock when dropped.
struct SimLock {
    state: Arc<SimState>,
    dir: PathBuf,
    generation: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut disk = self.state.disk.lock();
        // After a crash or kill the lock is already released, and a new process may hold it by now.
        if disk.generation == self.generation {
            disk.locks.remove(&self.dir);
        }
    }
}

/// An open simulated file.
struct SimFile {
    state: Arc<SimState>,
    inode: u64,
    generation: u64,
}

impl SimFile {
    fn with_disk<T>(
        &self,
        is_change: bool,
        body: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut disk = self.state.disk.lock();
        if disk.generation != self.generation {
            return Err(io::Error::other("the simulated process that opened this file is dead"));
        }
        if is_change {
            disk.start_change()?;
        } else {
            disk.check_alive()?;
        }
        body(&mut disk)
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with_disk(false, |disk| disk.read(self.inode, buffer, offset))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with_disk(true, |disk| disk.write(self.inode, bytes, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.state.disk.lock();
        while disk.stalled && disk.generation == self.generation {
            self.state.resumed.wait(&mut disk);
        }
        drop(disk);
        self.with_disk(true, |disk| disk.sync(self.inode))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with_disk(true, |disk| disk.allocate(self.inode, len))
    }

    fn len(&self) -> io::Result<u64> {
        self.with_disk(false, |disk| Ok(disk.len(self.inode)))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with_disk(true, |disk| disk.set_len(self.inode, len))
    }
}

#[cfg(test)]
mod tests;
