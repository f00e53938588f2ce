//! Throttling writes, so that memtables never fill up and writes never stop.
//!
//! Rows are written faster to memory than to the store. Once memtables hold more than their limit, writes get
//! an account. Each tick adds what may be written until the next one, by the rate at which checkpoints have
//! written memtables lately: many times that rate at the limit, hardly anything at 2¾ times the limit, and as
//! much as the checkpoints write in between ([`Throttle`]). What a running commit has written counts as
//! freed, because its memory is freed at once when it ends. So that this does not come too late, writes may use
//! no more than the memory that is left, spread over the time that the commit still needs.
//!
//! A write passes while there is anything in the account, and may overdraw it: the largest value passes, too.
//! Each shard that writes has an equal part of every tick for itself, and only what is left of these parts
//! belongs to who comes first ([`WriteAccount`]). So a busy shard slows itself, and the others notice nothing.
//! Deletions and scripts, which end locks, have a second part that other writes cannot use up.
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
