//! The block device of a directory, and the bytes written to it.
//!
//! `/proc/PID/io` has per-process counters, but counts dirtied page cache: if the kernel keeps
//! files in large folios, four bytes can count as megabytes (a factor of twelve was observed). The
//! device counts actual writes, from all processes.

use std::fs;
use std::path::{Path, PathBuf};

/// The unit of the device's counters, independent of its block size.
const SECTOR_BYTES: u64 = 512;

/// A block device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    statistics: PathBuf,
}

impl Device {
    /// The device of `directory`'s file system; `None` if it has no single device (memory, network,
    /// several devices), or the system provides no counters.
    pub fn below(directory: &Path) -> Option<Device> {
        let device = rustix::fs::stat(directory).ok()?.st_dev;
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let statistics = PathBuf::from(format!("/sys/dev/block/{major}:{minor}/stat"));
        let device = Device { statistics };
        device.written_bytes().map(|_| device)
    }

    /// Bytes written to the device since boot, by all processes.
    pub fn written_bytes(&self) -> Option<u64> {
        let text = fs::read_to_string(&self.statistics).ok()?;
        let sectors: u64 = text.split_whitespace().nth(6)?.parse().ok()?;
        Some(sectors * SECTOR_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn a_device_counts_synced_bytes() {
        let directory = tempfile::tempdir().unwrap();
        // A file system in memory has no device.
        let Some(device) = Device::below(directory.path()) else { return };
        let before = device.written_bytes().unwrap();
        let mut file = fs::File::create(directory.path().join("file")).unwrap();
        file.write_all(&vec![7; 1 << 20]).unwrap();
        file.sync_all().unwrap();
        assert!(device.written_bytes().unwrap() >= before + (1 << 20));
    }

    #[test]
    fn file_systems_without_a_device_have_none() {
        assert_eq!(Device::below(Path::new("/proc")), None);
        assert_eq!(Device::below(Path::new("/no/such/directory")), None);
    }
}
