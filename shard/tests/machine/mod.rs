//! The state machine over a real shard: effects of commands, retries, and time.

mod atomic;
mod collections;
mod expiry;
mod format;
mod handovers;
mod keys;
mod once;
mod reservations;
mod restoring;
mod sessions;
mod stopped_handovers;
mod strings;
pub mod support;
mod transactions;
