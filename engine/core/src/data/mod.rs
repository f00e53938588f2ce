//! A node's data directory and its disk.
//!
//! * [`directory`] locks the directory and keeps the file `node`, which `node_file` encodes.
//! * [`owner`] tells whose a directory is before its node starts.
//! * [`lists`] stores the replicas that have lived here, and the nodes and users of the cluster.
//! * [`crash_recovery`] opens journal and store and rebuilds the replicas; [`losses`] records accepted data loss.
//! * [`disk_monitor`] measures free space and write latency, [`disk_speed`] judges the syncs, and [`disk_forecast`]
//!   predicts when the disk will be full. `shared_blocks` detects snapshots of the file system.
//! * [`needed_files`] finds files that were deleted or replaced while the node runs.
//!
//! What is absent: the detection of copied and stale directories (`identity`).

pub(crate) mod crash_recovery;
pub(crate) mod directory;
pub(crate) mod disk_forecast;
pub(crate) mod disk_monitor;
pub(crate) mod disk_speed;
pub(crate) mod lists;
pub(crate) mod log_growth;
pub(crate) mod losses;
pub(crate) mod needed_files;
mod node_file;
pub(crate) mod owner;
mod shared_blocks;
