//! Finds the control group of this process, of version 1 or 2, and accesses the files of groups.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::measure::unescape_mount;

/// The beginning of the name of each group.
pub(super) const PREFIX: &str = "flotilla-bench-";

/// The file of version 2 that lists the controllers of a group's children.
pub(super) const SUBTREE_CONTROL: &str = "cgroup.subtree_control";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    One,
    Two,
}

/// The directory of this process's group in the hierarchy with `controller`.
pub(super) fn own_group(controller: &str) -> anyhow::Result<(Version, PathBuf)> {
    let own = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    find_group(controller, &own, &mounts)
        .context("the control group of this process is not mounted")
}

/// `own` and `mounts` are the files `cgroup` and `mountinfo` of the process.
fn find_group(controller: &str, own: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let memberships = || own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    // A controller that is bound to a hierarchy of version 1 is absent from that of version 2.
    let (version, path) = match memberships().find(|(controllers, _)| has_controller(controllers)) {
        Some((_, path)) => (Version::One, path),
        None => (Version::Two, memberships().find(|(controllers, _)| controllers.is_empty())?.1),
    };
    // The kernel writes a group outside of the process's namespace as a path that leads upwards.
    if path.split('/').any(|part| part == "..") {
        return None;
    }
    mounts.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let (mut before, mut after) = (before.split(' ').skip(3), after.split(' '));
        let (root, point) = (unescape_mount(before.next()?), unescape_mount(before.next()?));
        let is_hierarchy = match (version, after.next()?) {
            (Version::One, "cgroup") => has_controller(after.nth(1)?),
            (Version::Two, "cgroup2") => true,
            _ => false,
        };
        let below = Path::new(path).strip_prefix(root).ok()?;
        is_hierarchy.then(|| (version, Path::new(&point).join(below)))
    })
}

pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

pub(super) fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {text} to {}", file.display()))
}

/// True if `controller` is among the controllers in `file`.
pub(super) fn lists(file: &Path, controller: &str) -> anyhow::Result<bool> {
    Ok(read(file)?.split_whitespace().any(|name| name == controller))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_of_this_process_is_found_in_both_versions() {
        let hybrid = "38 36 0:34 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n\
                      39 36 0:35 / /cg/unified rw shared:9 - cgroup2 cgroup2 rw\n\
                      37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n";
        let container = "37 36 0:33 /docker/a /cg/cpu ro - cgroup cgroup rw,cpu\n";
        for (own, mounts, want) in [
            ("3:cpuset:/x\n2:cpu,cpuacct:/a\n0::/b\n", hybrid, Some((Version::One, "/cg/cpu/a"))),
            ("3:cpuset:/x\n0::/b:c\n", hybrid, Some((Version::Two, "/cg/unified/b:c"))),
            ("1:cpu:/docker/a\n", container, Some((Version::One, "/cg/cpu"))),
            ("1:cpu:/docker/b\n", container, None),
            ("0::/../b\n", hybrid, None),
            ("0::/\n", container, None),
        ] {
            let want = want.map(|(version, path)| (version, PathBuf::from(path)));
            assert_eq!(find_group("cpu", own, mounts), want, "{own}");
        }
    }
}
