//! The write allowance of a node, a token bucket of bytes, and each shard's share of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

/// The allowance that a shard can save up even if its share of a tick is smaller, so that a few
/// small writes never wait.
const SAVED_MAX: i64 = 16 << 10;

/// Debt beyond this many ticks' refills is forgiven: the memory that those writes took slows later
/// writes anyway.
const DEBT_TICKS_MAX: i64 = 16;

/// Approximate memory of a row, without its key and value.
const ROW_OVERHEAD_BYTES: u64 = 200;

/// A node's write allowance, which all its replicas share. At first nothing is throttled.
#[derive(Debug, Default)]
pub struct WriteAccount {
    is_limited: AtomicBool,
    /// The bytes left of the latest tick's allowance; negative for a debt.
    balance: AtomicI64,
    /// The equal share of each writing shard in the latest tick; `parts_total` sums it over all
    /// ticks.
    part: AtomicI64,
    parts_total: AtomicI64,
    /// Shards that have written since the latest tick, or wanted to.
    writers: AtomicI64,
}

impl WriteAccount {
    /// Begins a tick in which `bytes` may be written; `None`: no limit.
    pub fn refill(&self, bytes: Option<u64>) {
        let writers = self.writers.swap(0, Relaxed).max(1);
        self.is_limited.store(bytes.is_some(), Relaxed);
        let bytes = bytes.map_or(0, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX / 64));
        let bytes = bytes.min(i64::MAX / 64);
        self.part.store(bytes / writers, Relaxed);
        // Add at least one byte, so that shards notice that a new tick has begun.
        self.parts_total.fetch_add((bytes / writers).max(1), Relaxed);
        let balance = self.balance.load(Relaxed) + bytes;
        self.balance.store(balance.clamp(-DEBT_TICKS_MAX * bytes, bytes), Relaxed);
    }
}

/// One shard's view of the account.
#[derive(Debug, Default)]
pub(crate) struct WriteShare {
    account: Arc<WriteAccount>,
    parts_seen: i64,
    /// The remaining bytes of the shard's two allowances: one for all writes, and one for deletes
    /// and calls only.
    left: [i64; 2],
    /// The bytes of all writes so far.
    written: u64,
    /// Writes wait while `written` exceeds this, whatever the account allows.
    written_max: Option<u64>,
}

impl WriteShare {
    /// The share of a shard in the node's `account`.
    pub(crate) fn of(account: Arc<WriteAccount>) -> WriteShare {
        WriteShare { account, ..WriteShare::default() }
    }

    /// Takes the shard's part of each tick since the last call. Call it before the shard writes.
    pub(crate) fn renew(&mut self) {
        let total = self.account.parts_total.load(Relaxed);
        let new = total.wrapping_sub(std::mem::replace(&mut self.parts_seen, total));
        if new != 0 {
            self.account.writers.fetch_add(1, Relaxed);
            let most = self.account.part.load(Relaxed).max(SAVED_MAX);
            self.left = self.left.map(|left| left.saturating_add(new).min(most));
        }
    }

    /// The bytes of all writes so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written
    }

    /// Makes writes wait while [`Self::written_bytes`] exceeds `bytes_max`.
    pub(crate) fn limit_written(&mut self, bytes_max: Option<u64>) {
        self.written_max = bytes_max;
    }

    fn is_within_limit(&self) -> bool {
        self.written_max.is_none_or(|max| self.written <= max)
    }

    /// True if the shard may do any kind of write now.
    pub(crate) fn allows_writes(&self) -> bool {
        self.is_within_limit() && self.has_allowance()
    }

    fn has_allowance(&self) -> bool {
        !self.account.is_limited.load(Relaxed)
            || self.account.balance.load(Relaxed) > 0
            || self.left[0] > 0
    }

    /// True if the shard may at least delete and run calls.
    pub(crate) fn allows_releases(&self) -> bool {
        self.is_within_limit() && (self.has_allowance() || self.left[1] > 0)
    }

    /// Charges a write of `rows` rows with `bytes` bytes in total.
    pub(crate) fn take(&mut self, rows: usize, bytes: u64) {
        let bytes = bytes.saturating_add(rows as u64 * ROW_OVERHEAD_BYTES);
        self.written = self.written.saturating_add(bytes);
        if self.account.is_limited.load(Relaxed) {
            let part = usize::from(!self.has_allowance());
            let bytes = i64::try_from(bytes).unwrap_or(i64::MAX / 64);
            self.account.balance.fetch_sub(bytes, Relaxed);
            self.left[part] = self.left[part].saturating_sub(bytes);
        }
    }
}
