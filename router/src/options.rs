//! Options of a router.

use flotilla_shard::NodeId;
use std::time::Duration;

/// Options of a [`Router`](crate::Router).
#[derive(Clone, Debug)]
pub struct RouterOptions {
    /// The node on which the router runs.
    pub node: NodeId,
    /// The first pause before a retry. Pauses double, with jitter.
    pub backoff_min: Duration,
    /// The longest pause before a retry.
    pub backoff_max: Duration,
    /// Interval at which the deadlines of forwarded requests are checked.
    pub sweep_interval: Duration,
    /// The `retry_after` of [`RouteError::Busy`](crate::RouteError::Busy), when the memory budget is
    /// exhausted.
    pub busy_retry_after: Duration,
    /// About how many bytes of rows move at a time when shards split or merge. No shard serves their keys meanwhile.
    pub piece_bytes: u32,
    /// No split or merge begins or goes on, and no replica of an ended group is deleted: the node only reads a copy of a
    /// data directory.
    pub holds_handovers: bool,
    /// Writes carry no names, so that a repetition is applied again. Lets tests show that they notice.
    #[cfg(feature = "test-switches")]
    pub without_sessions: bool,
}

impl RouterOptions {
    /// The defaults for `node`: pauses of 1 to 50 ms, a check every 20 ms.
    pub fn new(node: NodeId) -> RouterOptions {
        RouterOptions {
            node,
            backoff_min: Duration::from_millis(1),
            backoff_max: Duration::from_millis(50),
            sweep_interval: Duration::from_millis(20),
            busy_retry_after: Duration::from_millis(10),
            piece_bytes: 1 << 20,
            holds_handovers: false,
            #[cfg(feature = "test-switches")]
            without_sessions: false,
        }
    }

    /// True if writes carry names, by which shards recognize repetitions.
    pub(crate) fn names_writes(&self) -> bool {
        #[cfg(feature = "test-switches")]
        return !self.without_sessions;
        #[cfg(not(feature = "test-switches"))]
        true
    }
}
