//! `CLIENT TRACKING`: invalidations for clients that cache what they have read.
//!
//! ```text
//! feed of changes ──> table ──> inbox of a tracker ──> its connection ──> the client, or the connection that it names
//! ```
//!
//! | file | subject |
//! | --- | --- |
//! | `table` | which clients of this node have cached which keys |
//! | `tracker` | one of these clients, and its reads in flight |
//! | `inbox` | invalidations that are not sent yet |
//!
//! Invariants:
//!
//! * A key is in the table before it is read.
//! * A reply that a change may have made stale is followed by an invalidation, even if one was
//!   already sent before the reply.
//! * Memory is bounded: what exceeds a limit becomes an invalidation of everything.
//!
//! As in Redis, keys are tracked by name alone, regardless of their database.
//!
//! What is absent: noticing changes (`notifications::key_feed`), and the commands.

pub mod inbox;
pub mod table;
pub mod tracker;
