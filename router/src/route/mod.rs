//! The data path: takes an operation to the leader of its shard, and retries until the deadline.
//!
//! One request:
//!
//! * `pending` drives the request from start to result. `pending::replies` has the rules for retries.
//! * `target` chooses the replica for each attempt, from the `map` of key ranges and the cached
//!   `leaders`.
//! * `attempt` reserves memory and builds the attempt. `forwarding` tracks attempts that were sent
//!   to other nodes.
//! * `session` gives each write a session and a sequence number, which makes retries idempotent.
//! * `in_flight` counts the requests that have not ended, and `timing` records the slow ones.
//! * `parcel` joins the small requests of many callers into one.
//! * `direct_read` bypasses all this for reads that a leader in this process can serve under its
//!   lease.
//!
//! Several shards:
//!
//! * `scan` reads ranges and sets of keys, [`watch`] follows their changes, and [`transaction`] writes them atomically.
//! * `straddling` tells whether such a read may show half of an expiry.
//! * [`read_point`] reads ranges as of one moment.
//! * `page_copy` copies a large collection to another shard while it is served.
//! * `ownership` tells which shard has which keys, and which keys are between two shards.

pub(crate) mod attempt;
mod deferral;
mod direct_read;
pub(crate) mod forwarding;
pub(crate) mod in_flight;
pub(crate) mod leaders;
pub(crate) mod map;
mod ownership;
pub(crate) mod page_copy;
pub(crate) mod parcel;
pub(crate) mod pending;
pub mod read_point;
pub(crate) mod scan;
pub(crate) mod session;
mod straddling;
mod target;
mod timing;
pub mod transaction;
pub mod watch;
