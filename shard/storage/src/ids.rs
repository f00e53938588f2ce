//! Identifiers that journal and store share.

use std::fmt;

/// Identifies a Raft group, and the shard that it holds, for the lifetime of a cluster.
///
/// `GroupId(0)` is reserved for the meta shard. Ids are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "g{}", self.0)
    }
}
