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

use super::control_groups::{PREFIX, SUBTREE_CONTROL, Version, lists, own_group, read, write};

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
        let (version, parent) = own_group("cpu")?;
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
        let lists_cpu = |file: &str| lists(&self.parent.join(file), "cpu");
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
