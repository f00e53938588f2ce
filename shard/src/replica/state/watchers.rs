//! The watchers that wait at a leader for changes.

use crate::command::Seen;
use crate::request::Reply;
use flotilla_raft::Time;
use std::rc::{Rc, Weak};

/// See the module's documentation.
#[derive(Default)]
pub struct Watchers {
    pub waiting: Vec<Watcher>,
    /// When the first of them gets its answer in any case.
    pub due: Option<Time>,
    /// The version of the newest change and that of the shard's range, when they last looked.
    pub looked: (u64, u64),
    /// Counts the replicas of the lane that keep changes, and the lane itself.
    pub keepers: Weak<()>,
    /// Held while this replica is one of them.
    pub keeping: Option<Rc<()>>,
}

/// A request for changes. It holds no memory of the budget: it may wait for long, and would count as work that does not end.
pub struct Watcher {
    pub seen: Box<Seen>,
    pub bytes_max: usize,
    pub until: Time,
    pub reply: Reply,
}
