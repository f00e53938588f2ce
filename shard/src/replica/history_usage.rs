//! Divides a node's memory for the histories of watches among its replicas.
//!
//! All lanes share one limit. With a fixed part for each, a small node with many cores would leave almost nothing to its
//! only watched shard.
//!
//! What is absent: the limit of a single shard, and which changes are dropped (`machine::history`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// However much memory a node has, its histories take at most this much for each lane.
const BYTES_PER_LANE: usize = 64 << 20;

/// The replicas that keep changes for watchers, and the memory that the changes take.
pub(crate) struct HistoryUsage {
    replicas: AtomicUsize,
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
}

impl HistoryUsage {
    pub(crate) fn new(lanes: usize) -> HistoryUsage {
        let bytes_max = AtomicUsize::new(BYTES_PER_LANE.saturating_mul(lanes));
        HistoryUsage { replicas: AtomicUsize::new(0), bytes: AtomicUsize::new(0), bytes_max }
    }

    pub(crate) fn lower_limit(&self, bytes: usize) {
        self.bytes_max.fetch_min(bytes, Relaxed);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}

/// One replica's contribution to the [`HistoryUsage`], subtracted again on drop.
pub(super) struct HistoryShare {
    usage: Arc<HistoryUsage>,
    bytes: Option<usize>,
}

impl HistoryShare {
    pub(super) fn of(usage: Arc<HistoryUsage>) -> HistoryShare {
        HistoryShare { usage, bytes: None }
    }

    /// Sets the bytes of changes that the replica keeps; `None` if it is not watched.
    pub(super) fn set(&mut self, bytes: Option<usize>) {
        let old = std::mem::replace(&mut self.bytes, bytes);
        replace_summand(&self.usage.replicas, old.is_some().into(), bytes.is_some().into());
        replace_summand(&self.usage.bytes, old.unwrap_or(0), bytes.unwrap_or(0));
    }

    /// What the other replicas leave of the limit, but at least an equal share, because they trim only in their own
    /// turns.
    pub(super) fn bytes_max(&self) -> usize {
        let limit = self.usage.bytes_max.load(Relaxed);
        let of_others = self.usage.bytes() - self.bytes.unwrap_or(0);
        limit.saturating_sub(of_others).max(limit / self.usage.replicas.load(Relaxed).max(1))
    }
}

/// Writes nothing without a change, since replicas of all lanes come here in every turn.
fn replace_summand(sum: &AtomicUsize, old: usize, new: usize) {
    if new != old {
        sum.fetch_add(new.wrapping_sub(old), Relaxed);
    }
}

/// The share of a replica that is on no lane.
impl Default for HistoryShare {
    fn default() -> HistoryShare {
        HistoryShare::of(Arc::new(HistoryUsage::new(1)))
    }
}

impl Drop for HistoryShare {
    fn drop(&mut self) {
        self.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_gets_what_the_others_leave_but_at_least_an_equal_part() {
        let usage = Arc::new(HistoryUsage::new(2));
        usage.lower_limit(100);
        usage.lower_limit(usize::MAX);
        let mut shares = [(); 4].map(|()| HistoryShare::of(usage.clone()));
        shares.iter_mut().for_each(|share| share.set(Some(10)));
        assert_eq!(shares[0].bytes_max(), 70);
        shares[1].set(Some(70));
        assert_eq!(shares[0].bytes_max(), 25);
        let [first, second, ..] = shares;
        drop(second);
        assert_eq!((first.bytes_max(), usage.bytes()), (80, 30));
    }
}
