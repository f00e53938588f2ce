//! A small file system that can be filled completely.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use rustix::fs::{FallocateFlags, fallocate};
use tempfile::TempDir;

use crate::load::scratch::scratch_directory;

/// Size of the small file system: enough for a node's journal and store under the chaos load.
const BYTES: u64 = 1 << 30;

/// A file system on a loop device or in memory, mounted below a temporary directory. Unmounted when
/// dropped; processes with open files there must have ended.
pub struct SmallDisk {
    /// Contains the image and the mount point.
    directory: TempDir,
    is_mounted: bool,
}

impl SmallDisk {
    /// Creates and mounts the file system below `parent`, or in the system's temporary directory.
    ///
    /// # Errors
    ///
    /// Without root rights, the tools, or support for loop mounts.
    pub fn mount(parent: Option<&Path>) -> anyhow::Result<SmallDisk> {
        if !rustix::process::geteuid().is_root() {
            bail!("a loop mount needs root");
        }
        let directory = scratch_directory("flotilla-chaos-disk-", parent)?;
        let mut disk = SmallDisk { directory, is_mounted: false };
        let image = disk.directory.path().join("image");
        File::create(&image)?.set_len(BYTES)?;
        run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), &image])?;
        fs::create_dir(disk.mount_point())?;
        run("mount", &["-o".as_ref(), "loop".as_ref(), &image, &disk.mount_point()])?;
        disk.is_mounted = true;
        Ok(disk)
    }

    /// Mounts a tmpfs, whose syncs do not wait for other users of the machine's disk.
    ///
    /// # Errors
    ///
    /// Without the right to mount.
    pub fn in_memory(bytes: u64) -> anyhow::Result<SmallDisk> {
        let directory = scratch_directory("flotilla-tmpfs-", None)?;
        let mut disk = SmallDisk { directory, is_mounted: false };
        let (size, point) = (format!("-osize={bytes}"), disk.mount_point());
        fs::create_dir(&point)?;
        run("mount", &["-ttmpfs".as_ref(), size.as_ref(), "none".as_ref(), &point])?;
        disk.is_mounted = true;
        Ok(disk)
    }

    fn mount_point(&self) -> PathBuf {
        self.directory.path().join("mounted")
    }

    fn filler(&self) -> PathBuf {
        self.mount_point().join("filler")
    }

    /// The path for a node's data directory on this file system.
    pub fn data_directory(&self) -> PathBuf {
        self.mount_point().join("data")
    }

    /// Fills all free space.
    ///
    /// # Errors
    ///
    /// If an allocation fails for another reason than a full disk.
    pub fn fill(&self) -> anyhow::Result<()> {
        let filler = File::create(self.filler())?;
        let mut length = 0;
        // In decreasing steps, because the server and the file system's metadata use space
        // concurrently.
        for step in [64 << 20, 1 << 20, 4 << 10] {
            loop {
                if length > BYTES {
                    bail!("{} is larger than the disk", self.filler().display());
                }
                match fallocate(&filler, FallocateFlags::empty(), length, step) {
                    Ok(()) => length += step,
                    Err(rustix::io::Errno::NOSPC) => break,
                    Err(error) => return Err(error).context("cannot fill the small disk"),
                }
            }
        }
        Ok(())
    }

    /// Frees the space again.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    pub fn free(&self) -> anyhow::Result<()> {
        match fs::remove_file(self.filler()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Leaves the file system mounted for inspection; returns the mount point.
    pub fn keep(mut self) -> PathBuf {
        self.is_mounted = false;
        let mount_point = self.mount_point();
        self.directory.disable_cleanup(true);
        mount_point
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if self.is_mounted
            && let Err(error) = run("umount", &[&self.mount_point()])
        {
            eprintln!("warning: {error:#}");
        }
    }
}

fn run(program: &str, arguments: &[&Path]) -> anyhow::Result<()> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        bail!(
            "{program} ended with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
