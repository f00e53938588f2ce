//! Routes one request: finds its shard and the shard's leader, sends it, and retries until the deadline.
//!
//! * [`pending`] drives one request; its page has the rules for retries.
//! * [`target`] chooses the replica of each attempt. For that, [`locate`] finds the shard of the keys in a
//!   [`map`] of ranges, and [`leaders`] caches the leaders that other nodes reported. [`attempt`] builds the
//!   attempt.
//! * [`session`] names writes, so that a shard recognizes a repetition.
//! * [`in_flight`] counts requests that have not ended; `timing` records the slow ones.

pub(crate) mod attempt;
pub(crate) mod in_flight;
pub(crate) mod leaders;
pub(crate) mod locate;
pub(crate) mod map;
pub(crate) mod pending;
pub(crate) mod session;
pub(crate) mod target;
mod timing;
