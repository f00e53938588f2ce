//! Merges the LSM levels of large shards, in steps of some tenths of a second.
//!
//! Each checkpoint of a large shard adds a level ([`record::levels`](crate::store::record::levels)). Many
//! levels make reads slower, and keep overwritten and deleted rows on the disk. So the checkpoint
//! thread merges levels while it has no other work, and before a checkpoint if there are too many.
//!
//! Invariants:
//!
//! * A step is one durable commit: a new table, the record that refers to it, and what is left of
//!   the levels that it replaces. There is no other state, so an interruption at any time costs one
//!   step.
//! * Steps of different shards may write their files in parallel. The checkpoint thread waits for them and commits
//!   the results, so no record changes under a step.
//! * Only rows that match their totals are merged.
//! * A tombstone is dropped only when it is merged into the base, where no older row can exist.
//!
//! * `plan`: which levels are merged next, and from which key on.
//! * `choice`: the next steps of a store, including those that only rewrite an extent.
//! * `room`: how much a step may write on a disk that is nearly full.
//! * `step`: one step.

mod choice;
pub(super) mod plan;
pub(super) mod room;
pub(super) mod step;
