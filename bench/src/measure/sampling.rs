//! Samples memory and disk usage of server processes, and their metrics.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;

/// Memory and disk usage of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// Resident memory of the process, in bytes.
    pub resident_bytes: u64,
    /// Blocks on the disk under `journal`, in bytes.
    pub journal_bytes: u64,
    /// Blocks on the disk under `store`, in bytes.
    pub store_bytes: u64,
}

impl Sample {
    /// Samples a process and its data directory.
    ///
    /// # Errors
    ///
    /// If the process has ended or the directory cannot be read.
    pub fn take(process: u32, directory: &Path) -> anyhow::Result<Sample> {
        Ok(Sample {
            resident_bytes: resident_bytes(process)?,
            journal_bytes: disk_bytes(&directory.join("journal"))?,
            store_bytes: disk_bytes(&directory.join("store"))?,
        })
    }

    /// Journal and store together.
    pub fn disk_bytes(&self) -> u64 {
        self.journal_bytes + self.store_bytes
    }
}

/// Resident memory of `process`, in bytes.
///
/// # Errors
///
/// If there is no such process, or no `/proc`.
pub fn resident_bytes(process: u32) -> anyhow::Result<u64> {
    let [kibibytes] = process_fields(process, "status", ["VmRSS"])?;
    Ok(kibibytes << 10)
}

/// The numbers in the lines `NAME: NUMBER` of `/proc/PROCESS/FILE`.
pub(crate) fn process_fields<const N: usize>(
    process: u32,
    file: &str,
    names: [&str; N],
) -> anyhow::Result<[u64; N]> {
    let path = format!("/proc/{process}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let mut numbers = [0; N];
    for (number, name) in numbers.iter_mut().zip(names) {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let found = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        *number = found.with_context(|| format!("{path} has no {name}"))?;
    }
    Ok(numbers)
}

/// Bytes of the disk blocks of all files below `directory`. Files that are removed in the meantime
/// count as 0.
///
/// # Errors
///
/// If the directory cannot be read.
pub fn disk_bytes(directory: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    let entries =
        fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    for entry in entries {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else { continue };
        bytes +=
            if metadata.is_dir() { disk_bytes(&entry.path())? } else { metadata.blocks() * 512 };
    }
    Ok(bytes)
}

/// The value of the series `name` (with its labels, if any) in the text of `/metrics`.
pub fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| {
        let value = line.strip_prefix(name)?.strip_prefix(' ')?;
        value.trim().parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_matched_by_their_complete_name() {
        let text = "# HELP a x\na_total 3\na 4.5\nb{c=\"d\"} 6\n";
        assert_eq!(metric(text, "a"), Some(4.5));
        assert_eq!(metric(text, "a_total"), Some(3.0));
        assert_eq!(metric(text, "b{c=\"d\"}"), Some(6.0));
        assert_eq!(metric(text, "b"), None);
    }

    #[test]
    fn usage_of_this_process_and_of_a_directory_is_measured() {
        assert!(resident_bytes(std::process::id()).unwrap() > 1 << 20);
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(disk_bytes(directory.path()).unwrap(), 0);
        fs::write(directory.path().join("file"), vec![7; 100_000]).unwrap();
        fs::File::open(directory.path().join("file")).unwrap().sync_all().unwrap();
        assert!(disk_bytes(directory.path()).unwrap() >= 100_000);
    }
}
