//! Throttling writes, so that memtables never fill up and writes never stop.
//!
//! Rows are written faster to memory than to the store. Once memtables hold more than their limit,
//! writes draw on an account, a token bucket of bytes. Each tick refills it according to the rate
//! at which checkpoints have lately written memtables: many times that rate at the limit, about
//! that rate halfway, and hardly anything at 2¾ times the limit ([`Throttle`]). What a running
//! store commit has written already counts as freed, because its memory is freed at once when it
//! ends. So that memory does not run out before that, writes may use no more than the remaining
//! memory, spread over the time that the commit still needs.
//!
//! A write passes while the account is positive, and may overdraw it, so that even the largest
//! value passes. Each shard that writes is guaranteed an equal share of every tick, and only what
//! is left of these shares goes first come, first served ([`WriteAccount`]). So a busy shard slows
//! only itself. Deletes and calls, which may release clients' locks, have a second share that other
//! writes cannot use up.
//!
//! Invariants:
//!
//! * Memtables stay below three times their limit. The last quarter is a reserve: for what overdraws the account,
//!   for entries of other nodes' leaders, and for shards that write little while a commit takes longer than
//!   expected. Above it writes wait, and followers apply nothing.
//! * No write waits for a whole merge, unless the store writes nothing at all.
//!
//! What is absent: time and threads. The lanes refill the account; replicas ask it before they propose.

mod account;
mod rate;

#[cfg(test)]
mod tests;

pub use account::WriteAccount;
pub(crate) use account::WriteShare;
pub(crate) use rate::{MemtableFill, Throttle, full_bytes};
