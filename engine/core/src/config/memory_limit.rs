//! How much memory this process may use: the machine's memory, or the lowest limit of its cgroups.
//!
//! A process belongs to one cgroup in each hierarchy, and the limits of all its ancestors apply
//! too. `/proc/self/cgroup` has their paths, relative to a mount that `/proc/self/mountinfo` lists.
//! A systemd service sees all cgroups; a container often sees its own as the root.
//!
//! What is absent: the limit of an ancestor that a container cannot see in cgroup v2. Only v1 reports it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::mounts::Mount;

/// The files with a cgroup's memory limits. The first belongs to cgroup v1. `memory.high` counts as
/// a limit because beyond it cgroup v2 throttles the process so much that it no longer serves.
const LIMITS: [&str; 3] = ["memory.limit_in_bytes", "memory.max", "memory.high"];

/// The memory that this process may use. `None` where the system does not say (only Linux does). `root`: the
/// root of the file system.
pub(super) fn memory_bytes(root: &Path) -> Option<u64> {
    let meminfo = read(&root.join("proc/meminfo"))?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let machine =
        total.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok()?.saturating_mul(1024);
    Some(groups(root).iter().filter_map(|group| limit(group)).fold(machine, u64::min))
}

/// The lowest limit in the files of a cgroup. Without a limit, they have a huge number or the word `max`.
fn limit(group: &Path) -> Option<u64> {
    let own = LIMITS.map(|name| read(&group.join(name)).unwrap_or_default());
    // This line includes ancestors that are not mounted here, such as a task of Amazon ECS.
    let stat = read(&group.join("memory.stat")).unwrap_or_default();
    let inherited = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    own.iter().map(String::as_str).chain(inherited).filter_map(|it| it.trim().parse().ok()).min()
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The directories of all visible cgroups that limit the memory of this process.
fn groups(root: &Path) -> Vec<PathBuf> {
    let own = read(&root.join("proc/self/cgroup")).unwrap_or_default();
    let groups = Mount::all(root).into_iter().flat_map(|mount| groups_in(&mount, &own));
    groups.map(|group| root.join(group.strip_prefix("/").unwrap_or(&group))).collect()
}

/// The directories of the process's cgroup and its ancestors, if `mount` is a hierarchy that can limit memory. `own` is
/// the content of `/proc/self/cgroup`: a line `number:controllers:path` for each hierarchy.
fn groups_in(mount: &Mount, own: &str) -> Vec<PathBuf> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let is_version_1 = match mount.kind.as_str() {
        "cgroup" if has_memory(&mount.options) => true,
        "cgroup2" => false,
        _ => return Vec::new(),
    };
    let path = own.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?);
        let is_this = if is_version_1 { has_memory(controllers) } else { controllers.is_empty() };
        is_this.then_some(path)
    });
    // A path outside of the mount is a host path; then only the top cgroup is visible here.
    let below = path.and_then(|path| Path::new(path).strip_prefix(&mount.root).ok());
    below.unwrap_or(Path::new("")).ancestors().map(|group| mount.place.join(group)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u64 = 24_631_224 << 10;

    /// A file system with these files.
    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let meminfo = ("proc/meminfo", "MemTotal:       24631224 kB\nMemFree:        1 kB\n");
        for (path, text) in files.iter().chain([&meminfo]) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn found(files: &[(&str, &str)]) -> u64 {
        memory_bytes(machine(files).path()).unwrap()
    }

    #[test]
    fn without_control_groups_the_machine_counts() {
        assert_eq!(memory_bytes(tempfile::tempdir().unwrap().path()), None);
        assert_eq!(found(&[]), MACHINE);
    }

    #[test]
    fn the_least_limit_of_a_service_and_its_slices_counts() {
        let mounts = (
            "proc/self/mountinfo",
            "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
             35 24 0:30 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n",
        );
        let own = ("proc/self/cgroup", "0::/system.slice/flotilla.service\n");
        let service = "sys/fs/cgroup/system.slice/flotilla.service";
        let (max, high) = (format!("{service}/memory.max"), format!("{service}/memory.high"));
        let slice = "sys/fs/cgroup/system.slice/memory.max";
        assert_eq!(found(&[mounts, own, (&max, "max\n"), (&high, "max\n")]), MACHINE);
        assert_eq!(found(&[mounts, own, (&max, "1073741824\n"), (&high, "max\n")]), 1 << 30);
        assert_eq!(
            found(&[mounts, own, (&max, "1073741824\n"), (&high, "536870912\n")]),
            512 << 20
        );
        assert_eq!(
            found(&[mounts, own, (&max, "1073741824\n"), (slice, "268435456\n")]),
            256 << 20
        );
        let throttled = ("sys/fs/cgroup/system.slice/memory.high", "268435456\n");
        assert_eq!(found(&[mounts, own, (&max, "1073741824\n"), throttled]), 256 << 20);
    }

    #[test]
    fn the_limit_of_a_hidden_parent_counts_in_version_1() {
        let root = machine(&[
            ("proc/self/cgroup", "4:memory:/task/one\n"),
            ("group/memory.limit_in_bytes", "9223372036854771712\n"),
            ("group/memory.stat", "rss 7\nhierarchical_memory_limit 536870912\n"),
        ]);
        let mounts = b"35 32 8:1 / /not-utf8-\xe9 rw - ext4 /dev/sda1 rw\n\
                       36 32 0:33 /task/one /group ro - cgroup cgroup rw,memory\n";
        fs::write(root.path().join("proc/self/mountinfo"), mounts).unwrap();
        assert_eq!(memory_bytes(root.path()), Some(512 << 20));
    }

    /// In cgroup v1 each controller may have its own hierarchy.
    #[test]
    fn the_own_group_of_version_1_counts_and_not_only_the_root() {
        let mounts = (
            "proc/self/mountinfo",
            "36 32 0:33 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
             38 32 0:35 / /sys/fs/cgroup/freezer rw,relatime - cgroup cgroup rw,freezer\n\
             42 32 0:39 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n",
        );
        let own =
            ("proc/self/cgroup", "6:freezer:/\n4:memory:/system.slice/a\\x2db.service\n0::/\n");
        let root = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        let service = "sys/fs/cgroup/memory/system.slice/a\\x2db.service/memory.limit_in_bytes";
        assert_eq!(found(&[mounts, own, root, (service, "536870912\n")]), 512 << 20);
        assert_eq!(found(&[mounts, own, root]), MACHINE);
    }

    /// Without its own cgroup namespace, a container reads the host's path of its cgroup, which is
    /// mounted as the root.
    #[test]
    fn a_container_sees_its_own_group_as_the_root() {
        let limit = ("sys/fs/cgroup/memory.max", "536870912\n");
        for (group, own) in [
            ("/docker/1f", "0::/docker/1f\n"),
            ("/", "0::/\n"),
            ("/", "0::/../../docker/1f\n"),
            ("/elsewhere", "0::/docker/1f\n"),
        ] {
            let mounts = format!("35 24 0:30 {group} /sys/fs/cgroup ro - cgroup2 cgroup rw\n");
            let files = [("proc/self/mountinfo", &*mounts), ("proc/self/cgroup", own), limit];
            assert_eq!(found(&files), 512 << 20, "{group}, {own}");
        }
    }
}
