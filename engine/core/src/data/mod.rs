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

pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod forecast;
pub(crate) mod lineage;
pub(crate) mod lists;
mod losses;
pub(crate) mod marks;
pub(crate) mod owner;
pub(crate) mod recovery;
pub(crate) mod sealed;
pub(crate) mod speed;
pub(crate) mod starts;
pub(crate) mod takeover;
pub(crate) mod temporary;
