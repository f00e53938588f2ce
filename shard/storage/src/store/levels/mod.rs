//! Merging the levels of large shards, in steps of some tenths of a second.
//!
//! Each checkpoint of a large shard adds a level ([`file::levels`](super::file::levels)). Many levels
//! make reads slower, and keep overwritten and deleted rows on the disk. So the checkpoint thread
//! merges them while nothing else waits, and before a checkpoint if they are too many.
//!
//! Invariants:
//!
//! * A step is one durable commit: a new table, the record that refers to it, and what is left of the
//!   levels that it replaces. There is no other state, so an interruption at any time costs one step.
//! * Only rows that match their totals are merged.
//! * A deletion disappears only where nothing lies below it: in the base.
//!
//! * `plan`: which levels are merged next, and from which key on.
//! * `room`: how much a step may write on a disk that is nearly full.
//! * `verify`: comparing long tables with their totals before, in slices.
//! * `step`: one step.

pub(super) mod plan;
pub(super) mod room;
pub(super) mod step;
pub(super) mod verify;
