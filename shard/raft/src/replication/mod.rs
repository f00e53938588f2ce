//! Log replication from a leader to its followers.
//!
//! `progress` is the leader's state for each follower; `send` builds appends and probes; `delivery` detects
//! a leader whose appends do not arrive, and `undelivered` counts the terms that it abandoned.

pub(crate) mod delivery;
pub(crate) mod progress;
pub(crate) mod send;
pub(crate) mod undelivered;
