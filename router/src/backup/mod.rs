//! Backups and restores of a running cluster, as far as they involve more than one shard.
//!
//! * [`point`] pins the rows of all shards as of one moment, and reads these rows.
//! * [`restore`] closes a key range to clients in all its shards, writes the rows of a backup, and
//!   opens the range again.
//!
//! What is absent: backup files, which the engine reads and writes.

pub mod point;
pub mod restore;
