//! Carries requests to the shards of other nodes, and serves those that other nodes send.
//!
//! * [`table`] holds the requests that were sent and have no reply yet; [`sweep`] ends overdue ones.
//! * [`questions`] holds questions to other nodes in the same way.
//! * [`inbound`] receives everything that other nodes send.

pub(crate) mod alarm;
pub(crate) mod inbound;
pub(crate) mod questions;
pub(crate) mod sweep;
pub(crate) mod table;
