//! Notifications from the checkpoint thread to lanes.
//!
//! What is absent: when the notifications are sent (`worker`).

use crate::GroupId;
use crate::store::error::StoreError;

/// A group with index and term of the last command in its checkpoint.
pub type Checkpointed = (GroupId, (u64, u64));

/// Callbacks that report the results of checkpoints to one lane. Called on the checkpoint thread,
/// so they should only forward the results and return.
pub trait CheckpointCompletion: Send + Sync {
    /// The frozen memtables of these groups are durable in redb, up to the given (index, term), in
    /// the order in which they were submitted.
    fn checkpointed(&self, done: &[Checkpointed]);

    /// The removal of `group` that this lane requested is durable: its record is gone, and
    /// [`Store::create_shard`](crate::store::Store::create_shard) may create a new shard of the
    /// same group. After this call nothing more about the removed shard is reported to this lane,
    /// except damage of its generation.
    fn removed(&self, _group: GroupId) {}

    /// The removal of the gift for `taker` that this lane requested is durable.
    fn gift_removed(&self, _taker: GroupId) {}

    /// The stored rows of these groups are damaged; the groups need a new copy from another
    /// replica. Everything that could still be checkpointed has been checkpointed and reported.
    /// Sent to every lane, whether it owns the groups or not. Each group comes with the
    /// [`Shard::generation`](crate::store::Shard::generation) of the damaged rows: newer
    /// generations are not affected.
    fn damaged(&self, _groups: &[(GroupId, u64)]) {}

    /// The disk under the store fails or is full. Submitted memtables are kept and retried until
    /// they succeed. Sent to every lane, once per outage, and again when the cause changes between
    /// a full and a failing disk.
    fn unavailable(&self, _error: &StoreError) {}

    /// The outage reported by [`unavailable`](CheckpointCompletion::unavailable) is over.
    fn available(&self) {}

    /// The checkpoint thread has stopped because an internal invariant was violated.
    fn failed(&self, error: &StoreError);
}
