//! Syncs a small file beside the servers' directories. If this stalls too, the disk or the machine has stalled.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;

use super::step::{Client, Problem};

pub const DISK_PROBE: &str = "the disk probe";

pub struct DiskProbe(File);

impl DiskProbe {
    pub fn new(directory: &Path) -> io::Result<DiskProbe> {
        tempfile::tempfile_in(directory).map(DiskProbe)
    }
}

impl Client for DiskProbe {
    const LOAD: &'static str = DISK_PROBE;

    async fn step(&mut self) -> Result<(), Problem> {
        tokio::task::block_in_place(|| {
            self.0.rewind()?;
            self.0.write_all(&[1; 4096])?;
            Ok(self.0.sync_data()?)
        })
    }
}
