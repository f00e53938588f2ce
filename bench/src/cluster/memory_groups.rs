//! Limits the memory of processes, including their page cache, with control groups of version 1 or 2.
//!
//! Invariants:
//!
//! * Groups are created only directly below the group of this process, so its limits still apply.
//! * A process enters its group before its program starts, which derives its defaults from the limit.
//! * Dropping [`MemoryGroups`] undoes every change. The limited processes must have ended by then.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::control_groups::{PREFIX, SUBTREE_CONTROL, Version, lists, own_group, read, write};

/// The file that lists the processes of a group, and accepts further ones.
const PROCESSES: &str = "cgroup.procs";

/// Control groups with memory limits and without swap, each for one process.
#[derive(Debug)]
pub struct MemoryGroups {
    version: Version,
    /// The directory of the group in which this process began.
    parent: PathBuf,
    groups: Vec<PathBuf>,
    /// The group without a limit into which this process has moved. Version 2 enables the memory
    /// controller only below a group without processes.
    harness: Option<PathBuf>,
}

impl MemoryGroups {
    /// Creates `count` empty groups of `bytes` each. A process can have one set of groups at a time.
    ///
    /// # Errors
    ///
    /// If there is no memory controller, or this process may not use it. Nothing is left behind.
    pub fn create(count: u64, bytes: u64) -> anyhow::Result<MemoryGroups> {
        let (version, parent) = own_group("memory")?;
        let mut groups = MemoryGroups { version, parent, groups: Vec::new(), harness: None };
        if version == Version::Two {
            groups.enable_controller()?;
        }
        for number in 1..=count {
            let group = groups.create_group(number)?;
            groups.groups.push(group.clone());
            set_limit(&group, version, bytes)?;
        }
        Ok(groups)
    }

    fn create_group(&self, number: u64) -> anyhow::Result<PathBuf> {
        let group = self.parent.join(format!("{PREFIX}{}-{number}", std::process::id()));
        fs::create_dir(&group).with_context(|| format!("cannot create {}", group.display()))?;
        Ok(group)
    }

    fn enable_controller(&mut self) -> anyhow::Result<()> {
        let (parent, own) = (&self.parent, std::process::id().to_string());
        if lists(&parent.join(SUBTREE_CONTROL), "memory")? {
            return Ok(());
        }
        let has_controller = lists(&parent.join("cgroup.controllers"), "memory")?;
        ensure!(has_controller, "{} has no memory controller", parent.display());
        let is_alone = read(&parent.join(PROCESSES))?.trim() == own;
        ensure!(is_alone, "{} has other processes", parent.display());
        let harness = self.create_group(0)?;
        write(&self.harness.insert(harness).join(PROCESSES), &own)?;
        write(&parent.join(SUBTREE_CONTROL), "+memory")
    }

    /// A command that enters the group `index`, from 0, and replaces itself by its arguments.
    pub fn wrapper(&self, index: usize) -> Vec<String> {
        let file = self.groups[index].join(PROCESSES).display().to_string();
        ["sh", "-c", r#"echo $$ > "$0" && exec "$@""#, file.as_str()].map(str::to_owned).into()
    }

    /// Changes the limit of the group `index`. A running process keeps the defaults that it has derived.
    pub fn set_limit(&self, index: usize, bytes: u64) -> anyhow::Result<()> {
        set_limit(&self.groups[index], self.version, bytes)
    }

    /// True if the kernel has killed a process of a group for lack of memory.
    pub fn has_oom_kill(&self) -> bool {
        let file = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        let is_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
        let mut texts = self.groups.iter().filter_map(|group| read(&group.join(file)).ok());
        texts.any(|text| text.lines().any(is_kill))
    }
}

impl Drop for MemoryGroups {
    fn drop(&mut self) {
        if self.harness.is_some() {
            let returned = write(&self.parent.join(SUBTREE_CONTROL), "-memory").and_then(|()| {
                write(&self.parent.join(PROCESSES), &std::process::id().to_string())
            });
            if let Err(error) = returned {
                eprintln!("{error:#}");
            }
        }
        for group in self.groups.iter().chain(&self.harness) {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("cannot remove {}: {error}", group.display());
            }
        }
    }
}

fn set_limit(group: &Path, version: Version, bytes: u64) -> anyhow::Result<()> {
    let (limit, swap) = match version {
        Version::One => ("memory.limit_in_bytes", "memory.swappiness"),
        Version::Two => ("memory.max", "memory.swap.max"),
    };
    // A kernel without swap lacks the file.
    if group.join(swap).exists() {
        write(&group.join(swap), "0")?;
    }
    write(&group.join(limit), &bytes.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_two_is_changed_only_for_a_lone_process_and_only_until_the_drop() {
        let own = std::process::id().to_string();
        for (controllers, processes, error, during, after) in [
            ("cpu memory", own.clone(), None, "+memory", "-memory"),
            ("cpu memory", format!("1\n{own}"), Some("has other processes"), "", ""),
            ("cpu", own.clone(), Some("has no memory controller"), "", ""),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let (version, parent) = (Version::Two, directory.path().to_owned());
            let control = parent.join(SUBTREE_CONTROL);
            write(&parent.join("cgroup.controllers"), controllers).unwrap();
            write(&parent.join(PROCESSES), &processes).unwrap();
            write(&control, "").unwrap();
            let mut groups = MemoryGroups { version, parent, groups: Vec::new(), harness: None };
            let enabled = groups.enable_controller();
            if let Some(error) = error {
                assert!(enabled.unwrap_err().to_string().contains(error));
            } else {
                let moved = groups.harness.as_ref().unwrap().join(PROCESSES);
                assert_eq!(read(&moved).unwrap(), own);
                // Unlike a group, an ordinary directory must be empty to be removed.
                fs::remove_file(moved).unwrap();
            }
            assert_eq!(read(&control).unwrap(), during);
            drop(groups);
            assert_eq!(read(&control).unwrap(), after);
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3);
        }
    }
}
