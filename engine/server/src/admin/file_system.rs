//! Finds the file system that stores a path, through subvolumes of btrfs and through overlays, which give their files
//! device numbers of their own.
//!
//! What is absent: file systems that share a device, such as partitions, logical volumes and datasets of ZFS.

use std::os::fd::AsRawFd;
use std::path::Path;

use flotilla_engine::host::Mount;
use rustix::fs::{Mode, OFlags};

/// The types that can store the files of an overlay. Others are not asked for their usage: a network mount may hang.
const UPPER_KINDS: [&str; 7] = ["btrfs", "ext3", "ext4", "f2fs", "tmpfs", "xfs", "zfs"];

/// How often the usage of two mounts is compared, since a write between the two readings makes it differ.
const COMPARISONS: usize = 20;

/// Opens a path without the right to read it, and without side effects on a pipe or a device.
#[cfg(target_os = "linux")]
const PATH_ONLY: OFlags = OFlags::PATH;
/// Other systems have no boot id, so nothing is opened there.
#[cfg(not(target_os = "linux"))]
const PATH_ONLY: OFlags = OFlags::empty();

/// Identifies the file system that stores `path`, or will store it, among those of all machines, until the machine
/// restarts. `None` if the operating system does not say.
pub(super) fn file_system_of(path: &Path) -> Option<String> {
    let machine = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let (path, mounts) = (std::path::absolute(path).ok()?, Mount::all(Path::new("/")));
    let id = path.ancestors().find_map(mount_id)?;
    let mut mount = mounts.iter().find(|mount| mount.id == id)?;
    if mount.kind == "overlay" {
        mount = mounts.iter().find(|other| stores(other, mount)).unwrap_or(mount);
    }
    Some(format!("{}/{}", machine.trim(), mount.device))
}

fn mount_id(path: &Path) -> Option<u64> {
    let file = rustix::fs::open(path, PATH_ONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let facts = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    facts.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// True if `mount` is of the file system that stores new files of `overlay`. The overlay's `upperdir` does not tell: in a
/// container it is a path of the host. But an overlay reports exactly the usage of that file system.
fn stores(mount: &Mount, overlay: &Mount) -> bool {
    let usage = |mount: &Mount| {
        let found = rustix::fs::statvfs(&mount.place).ok().filter(|it| it.f_blocks > 0)?;
        Some([found.f_blocks, found.f_bfree, found.f_files, found.f_ffree])
    };
    UPPER_KINDS.contains(&mount.kind.as_str())
        // Another mount may cover it.
        && mount_id(&mount.place) == Some(mount.id)
        && (0..COMPARISONS).any(|_| usage(mount).is_some_and(|it| Some(it) == usage(overlay)))
}
