//! Limits server processes to a share of a core each, with control groups of version 1 or 2.
//!
//! Invariants:
//!
//! * Groups are created only directly below the group of this process, so its limits still apply.
//! * Dropping [`CpuGroups`] removes its groups. Their processes must have ended by then.
//! * The only change to the group of this process is that version 2 enables the CPU controller for
//!   its children. The drop undoes that too.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::measure::unescape_mount;

/// The beginning of the name of each group.
const PREFIX: &str = "flotilla-bench-";

/// The file of version 2 that lists the controllers of a group's children.
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";

/// The CPU time that a group may use in each period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    time: Duration,
    period: Duration,
}

impl Quota {
    /// The quota for `share` of one core.
    ///
    /// # Errors
    ///
    /// If the kernel would refuse the quota.
    pub fn new(share: f64, period: Duration) -> anyhow::Result<Quota> {
        ensure!(period <= Duration::from_secs(1), "--cpu-period must be at most 1s");
        let time = Duration::from_micros((period.as_micros() as f64 * share).round() as u64);
        ensure!(
            time >= Duration::from_millis(1),
            "a node needs at least 1ms of CPU time in each period: raise --cpu-share or --cpu-period"
        );
        Ok(Quota { time, period })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// Control groups with equal quotas, each for one process.
#[derive(Debug)]
pub struct CpuGroups {
    /// The directory of the group of this process.
    parent: PathBuf,
    groups: Vec<PathBuf>,
    /// True if the CPU controller was enabled in `parent` for these groups.
    has_enabled_controller: bool,
}

impl CpuGroups {
    /// Creates `count` empty groups. A process can have one set of groups at a time.
    ///
    /// # Errors
    ///
    /// If there is no CPU controller, or this process may not use it. Nothing is left behind.
    pub fn create(count: u64, quota: Quota) -> anyhow::Result<CpuGroups> {
        let own = read(Path::new("/proc/self/cgroup"))?;
        let mounts = read(Path::new("/proc/self/mountinfo"))?;
        let (version, parent) =
            own_group(&own, &mounts).context("the control group of this process is not mounted")?;
        CpuGroups::create_below(parent, version, count, quota)
    }

    fn create_below(
        parent: PathBuf,
        version: Version,
        count: u64,
        quota: Quota,
    ) -> anyhow::Result<CpuGroups> {
        let mut groups = CpuGroups { parent, groups: Vec::new(), has_enabled_controller: false };
        if version == Version::Two {
            groups.enable_controller()?;
        }
        for number in 1..=count {
            let group = groups.parent.join(format!("{PREFIX}{}-{number}", std::process::id()));
            fs::create_dir(&group).with_context(|| format!("cannot create {}", group.display()))?;
            groups.groups.push(group.clone());
            set_quota(&group, version, quota)?;
        }
        Ok(groups)
    }

    fn enable_controller(&mut self) -> anyhow::Result<()> {
        let lists_cpu = |file: &str| {
            let text = read(&self.parent.join(file))?;
            anyhow::Ok(text.split_whitespace().any(|controller| controller == "cpu"))
        };
        ensure!(
            lists_cpu("cgroup.controllers")?,
            "{} has no CPU controller",
            self.parent.display()
        );
        if !lists_cpu(SUBTREE_CONTROL)? {
            write(&self.parent.join(SUBTREE_CONTROL), "+cpu")?;
            self.has_enabled_controller = true;
        }
        Ok(())
    }

    /// Moves each of `processes`, with all its threads, into a group of its own.
    ///
    /// # Errors
    ///
    /// If the numbers of processes and groups differ, or the kernel refuses.
    pub fn confine(&self, processes: &[u32]) -> anyhow::Result<()> {
        ensure!(processes.len() == self.groups.len(), "each group is for one running process");
        for (group, process) in self.groups.iter().zip(processes) {
            write(&group.join("cgroup.procs"), &process.to_string())?;
        }
        Ok(())
    }

    /// True if another benchmark has groups beside these, which need the controller.
    fn has_neighbours(&self) -> bool {
        let mut entries = fs::read_dir(&self.parent).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
    }
}

impl Drop for CpuGroups {
    fn drop(&mut self) {
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("cannot remove {}: {error}", group.display());
            }
        }
        if self.has_enabled_controller
            && !self.has_neighbours()
            && let Err(error) = write(&self.parent.join(SUBTREE_CONTROL), "-cpu")
        {
            eprintln!("{error:#}");
        }
    }
}

fn set_quota(group: &Path, version: Version, quota: Quota) -> anyhow::Result<()> {
    let (time, period) = (quota.time.as_micros(), quota.period.as_micros());
    match version {
        Version::One => {
            write(&group.join("cpu.cfs_period_us"), &period.to_string())?;
            write(&group.join("cpu.cfs_quota_us"), &time.to_string())
        }
        Version::Two => {
            // Below a group that has both processes and controllers for its children, only threaded
            // groups accept processes. The CPU controller supports them.
            let kind = group.join("cgroup.type");
            if read(&kind)?.trim() == "domain invalid" {
                write(&kind, "threaded")?;
            }
            write(&group.join("cpu.max"), &format!("{time} {period}"))
        }
    }
}

/// The directory of this process's group in the hierarchy with the CPU controller. `own` and
/// `mounts` are the files `cgroup` and `mountinfo` of the process.
fn own_group(own: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let has_cpu = |list: &str| list.split(',').any(|name| name == "cpu");
    let memberships = || own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    // A controller that is bound to a hierarchy of version 1 is absent from that of version 2.
    let (version, path) = match memberships().find(|(controllers, _)| has_cpu(controllers)) {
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
            (Version::One, "cgroup") => has_cpu(after.nth(1)?),
            (Version::Two, "cgroup2") => true,
            _ => false,
        };
        let below = Path::new(path).strip_prefix(root).ok()?;
        is_hierarchy.then(|| (version, Path::new(&point).join(below)))
    })
}

fn read(file: &Path) -> anyhow::Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {text} to {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota() -> Quota {
        Quota::new(0.15, Duration::from_millis(20)).unwrap()
    }

    #[test]
    fn quotas_that_the_kernel_refuses_are_errors() {
        assert!(Quota::new(0.05, Duration::from_millis(20)).is_ok());
        assert!(Quota::new(0.04, Duration::from_millis(20)).is_err());
        assert!(Quota::new(0.5, Duration::from_secs(2)).is_err());
    }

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
            assert_eq!(own_group(own, mounts), want, "{own}");
        }
    }

    #[test]
    fn each_version_gets_the_quota_in_its_own_files() {
        let group = tempfile::tempdir().unwrap();
        let text = |file: &str| read(&group.path().join(file)).unwrap();
        set_quota(group.path(), Version::One, quota()).unwrap();
        assert_eq!([text("cpu.cfs_quota_us"), text("cpu.cfs_period_us")], ["3000", "20000"]);
        for (before, after) in [("domain\n", "domain\n"), ("domain invalid\n", "threaded")] {
            write(&group.path().join("cgroup.type"), before).unwrap();
            set_quota(group.path(), Version::Two, quota()).unwrap();
            assert_eq!([text("cpu.max"), text("cgroup.type")], ["3000 20000", after]);
        }
    }

    #[test]
    fn a_failed_creation_leaves_the_parent_as_it_was() {
        // The new group lacks `cgroup.type` in an ordinary directory, so its quota cannot be set.
        for (controllers, before, after, error) in [
            ("cpu io", "", "-cpu", "cgroup.type"),
            ("cpu io", "cpu", "cpu", "cgroup.type"),
            ("cpuset io", "", "", "has no CPU controller"),
        ] {
            let parent = tempfile::tempdir().unwrap();
            write(&parent.path().join("cgroup.controllers"), controllers).unwrap();
            write(&parent.path().join(SUBTREE_CONTROL), before).unwrap();
            let created = CpuGroups::create_below(parent.path().into(), Version::Two, 3, quota());
            assert!(created.unwrap_err().to_string().contains(error));
            assert_eq!(read(&parent.path().join(SUBTREE_CONTROL)).unwrap(), after);
            assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 2);
        }
    }
}
