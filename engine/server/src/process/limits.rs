//! Limits of the server process: small memory pages, as many open files as allowed, and files that only its user can read.

/// Disables transparent huge pages for this process.
///
/// The allocator requests huge pages where the system grants them. A page fault on one clears two
/// megabytes before the thread continues, and a server whose buffers grow and shrink with large
/// values faults all the time: on a virtual machine that takes milliseconds each, on threads that
/// all clients share. Small pages cost workloads of small values a few percent.
pub fn use_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages remain enabled");
    }
}

/// File descriptors that a node may need besides its clients' connections: admin connections before
/// and after their login, clients that are being refused, handshakes of peers, three connections to
/// and from each of eight peers, and journal segments, the store and the runtimes.
const FILES_OF_NODE: u64 = 128 + 64 + 32 + 64 + 48 + 48;

/// File descriptors that the runtime of a lane opens.
const FILES_PER_LANE: u64 = 4;

/// The number of client connections, at most `wanted`, that leaves enough file descriptors for the
/// node itself, which stops if it cannot open a file. `lanes` of 0 means at most one lane per core.
pub fn fitting_connections(wanted: usize, lanes: usize) -> usize {
    if let Some(files) = flotilla_shard::platform::open_files_max() {
        let lanes = match lanes {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            lanes => lanes,
        };
        let fitting = connections_within(files, wanted, lanes);
        if fitting < wanted {
            tracing::warn!(
                files,
                connections_max = fitting,
                "the system allows this process too few open files for limits.connections_max {wanted}: \
                 raise the limit (ulimit -n, LimitNOFILE) for more clients"
            );
        }
        return fitting;
    }
    wanted
}

fn connections_within(files: u64, wanted: usize, lanes: usize) -> usize {
    let reserve = FILES_OF_NODE
        + FILES_PER_LANE * lanes as u64
        + flotilla_shard::platform::open_table_files_max(files);
    // With fewer files than the reserve, clients still get a share, so that operators can connect.
    let fitting = files.saturating_sub(reserve).max(files / 8);
    wanted.min(usize::try_from(fitting).unwrap_or(usize::MAX))
}

/// Raises the limit of open files to the hard limit that the administrator set. Shells allow 1,024
/// by default, each client needs one, and a journal that cannot open its next segment stops the
/// node.
pub fn allow_many_files() {
    if let Err(error) = flotilla_shard::platform::allow_many_files() {
        tracing::debug!(%error, "the number of open files stays as it is");
    }
}

/// New files and folders of this process get permissions for its user only; so does the data directory, if it exists
/// already and belongs to that user.
#[cfg(unix)]
pub(super) fn keep_files_private(data_dir: &std::path::Path) {
    use rustix::fs::Mode;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    const OTHERS: u32 = 0o077;
    const SET_GROUP: u32 = 0o2000;
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let Ok(found) = std::fs::metadata(data_dir) else { return };
    // Leave a setgid directory alone: container volumes are shared by a group on purpose.
    let is_shared = found.mode() & SET_GROUP != 0;
    let is_own = found.uid() == rustix::process::geteuid().as_raw();
    if found.mode() & OTHERS == 0 || is_shared || !is_own {
        return;
    }
    let mode = found.mode() & 0o7777 & !OTHERS;
    if let Err(error) = std::fs::set_permissions(data_dir, PermissionsExt::from_mode(mode)) {
        tracing::warn!(directory = %data_dir.display(), %error, "other users can read the data directory");
    }
}

#[cfg(not(unix))]
pub(super) fn keep_files_private(_: &std::path::Path) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_keeps_files_for_itself() {
        for (files, wanted, lanes, fitting) in [
            (1 << 20, 10_000, 1, 10_000),
            (1024, 10_000, 1, 636),
            (1024, 10_000, 64, 384),
            (512, 10_000, 2, 120),
            (64, 100, 1, 8),
            (1024, 5, 1, 5),
        ] {
            assert_eq!(connections_within(files, wanted, lanes), fitting, "{files} files");
        }
    }
}
