//! A node's data directory and disk: identity, exclusive use, recovery of the shards, free space.
//!
//! * [`directory`] holds the node's identity and lock; [`takeover`] waits for a predecessor that is stopping.
//! * [`owner`] is what can be known about a directory before its node starts.
//! * [`recovery`] opens journal and store and rebuilds the replicas; [`losses`] records accepted data loss.
//! * [`sealed`] reads and replaces small files; [`lists`] has those of replicas and of nodes.
//! * [`starts`] remembers the last start of each peer, [`lineage`] those of the directory itself: so copies of
//!   directories are recognized.
//! * [`marks`] names the replicas of an old copy; [`temporary`] removes the directory of a test.
//! * [`disk`] measures free space and write latency while the node runs, and [`speed`] judges its syncs.
//! * [`forecast`] says when it will be full.

pub(crate) mod crash_recovery;
pub(crate) mod directory;
pub(crate) mod disk_forecast;
pub(crate) mod disk_monitor;
pub(crate) mod disk_speed;
pub(crate) mod lists;
mod losses;
mod node_file;
pub(crate) mod owner;
