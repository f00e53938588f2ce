//! What a replica keeps about handovers besides their record in the log.

use flotilla_raft::{Index, Time};
use flotilla_storage::KeyRange;

/// See the module's documentation.
#[derive(Default)]
pub struct Handing {
    /// Keys that are about to be given: until this time they get no new locks.
    pub leaving: Option<(KeyRange, Time)>,
    /// The last entry of this leadership that gives keys.
    pub given_at: Index,
    /// When the router of this node is reminded of the shard next; `None`: not decided yet.
    pub remind_at: Option<Time>,
    /// The entry that has deleted the rows of given keys. The shard's size is not known before its checkpoint.
    pub deleted_at: Index,
}
