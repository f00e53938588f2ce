//! Transactions: writes whose keys lie in several shards, and closures that must not be overtaken.
//!
//! The router of the caller's node coordinates them. [`TransactionStep`](flotilla_shard::TransactionStep) has the
//! protocol, and `docs/internals/transactions.md` its reasons.
//!
//! | file | subject |
//! | --- | --- |
//! | `footprint` | the keys that a write needs, by shard |
//! | `coordinator` | locking and committing, until one transaction of a write succeeds |
//! | `ending` | what follows the decision, also for routers that are gone |
//! | `writes` | running a write or a program over locked rows |
//! | `latches` | transactions of this node take turns on a key |
//! | `state` | what the transactions of a router share |
//!
//! Invariants:
//!
//! * Once a commit may have been sent, only the anchor's answer says how the other shards go on.
//! * Whatever becomes of the caller, the locks are ended in the background.
//!
//! What is absent: splits and merges of shards while they have locks.

mod coordinator;
mod ending;
mod footprint;
mod latches;
pub(crate) mod state;
mod writes;

pub use coordinator::{Coordinator, TRANSACTION_BYTES_MAX};
pub use footprint::Footprint;
