//! x

pub(crate) mod duplicate_node;
pub(crate) mod lost_directory;
pub(crate) mod peer_starts;
pub(crate) mod stale_directory;
pub(crate) mod stale_replicas;
pub(crate) mod start_history;
pub(crate) mod takeover;
