//! Health of the journal, as input for the node's admission control.
//!
//! Written by the journal thread and by submitters, read from any thread. Only the timings of
//! rounds need a lock. Each value is correct by itself; together they are not a consistent
//! snapshot.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::JournalStats;

/// Number of recent rounds whose timings are kept. A write that this disk slowed down is in one of
/// the last few rounds.
const ROUNDS_KEPT: usize = 512;

/// Timestamps of one journal round: a batch and its fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTimes {
    /// When the last write of the round was submitted.
    pub submitted: Instant,
    /// When the batch had been written.
    pub written: Instant,
    /// When the fsync completed.
    pub synced: Instant,
}

/// Health of a journal: full disk, latency and size. Shared by reference counting:
/// [`super::JournalHandle::health`].
#[derive(Debug)]
pub struct JournalHealth {
    /// The instant from which stored times are measured.
    origin: Instant,
    is_full: AtomicBool,
    /// Microseconds from `origin` to the submission of the oldest write that is not durable yet,
    /// plus one; 0 = none.
    pending_since: AtomicU64,
    live_bytes: AtomicU64,
    total_bytes: AtomicU64,
    /// Target size of the journal's files, while they exceed the target and little can be freed;
    /// else 0.
    oversized: AtomicU64,
    is_reserve_wanted: AtomicBool,
    pub(super) wanted_bytes: AtomicU64,
    rounds: Mutex<VecDeque<RoundTimes>>,
}

impl Default for JournalHealth {
    fn default() -> JournalHealth {
        JournalHealth::new()
    }
}

impl JournalHealth {
    /// Creates the health of an idle journal.
    pub fn new() -> JournalHealth {
        JournalHealth {
            origin: Instant::now(),
            is_full: AtomicBool::new(false),
            pending_since: AtomicU64::new(0),
            live_bytes: AtomicU64::new(0),
            total_bytes: AtomicU64::new(0),
            oversized: AtomicU64::new(0),
            is_reserve_wanted: AtomicBool::new(true),
            wanted_bytes: AtomicU64::new(0),
            rounds: Mutex::default(),
        }
    }

    /// True while the disk has no space for the journal, or the journal is using its reserve: the
    /// caller should admit no new writes. Becomes false by itself when there is space again.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Age of the oldest submission that is not durable yet, in milliseconds; 0 = none. Reveals a
    /// slow or stalled disk immediately.
    pub fn oldest_wait_ms(&self) -> u64 {
        match self.pending_since.load(Ordering::Relaxed) {
            0 => 0,
            since => (self.micros(Instant::now()) + 1).saturating_sub(since) / 1000,
        }
    }

    /// Timestamps of the first round with a write that was submitted at `submitted` or later;
    /// `None` if that round is not complete yet, or too old to be kept.
    pub fn round_with(&self, submitted: Instant) -> Option<RoundTimes> {
        let rounds = self.rounds.lock();
        let at = rounds.partition_point(|round| round.submitted < submitted);
        rounds.get(at).copied().filter(|_| at > 0 || rounds.len() < ROUNDS_KEPT)
    }

    /// Mean duration of the recent fsyncs that ended after `since`; `None` if there are none.
    pub fn sync_time(&self, since: Instant) -> Option<Duration> {
        let rounds = self.rounds.lock();
        let latest = || rounds.iter().rev().take_while(|round| round.synced > since);
        let sum: Duration = latest().map(|round| round.synced - round.written).sum();
        sum.checked_div(latest().count() as u32)
    }

    /// Bytes of live records.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of all journal files, spares and reserve included.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// Returns the target size of all journal files while they exceed it and too much is live to
    /// free segments. The groups should then compact their logs further, until this returns `None`
    /// again.
    pub fn oversized(&self) -> Option<u64> {
        Some(self.oversized.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Sets whether the journal keeps its reserve file. After `false` the journal soon deletes the
    /// reserve and the spare segments. That makes space for other data on the same disk, such as a
    /// checkpoint, which frees more than it takes. After `true` it recreates the reserve when there
    /// is space.
    pub fn want_reserve(&self, wanted: bool) {
        self.is_reserve_wanted.store(wanted, Ordering::Relaxed);
    }

    /// The last value of [`JournalHealth::want_reserve`]; initially `true`.
    pub fn is_reserve_wanted(&self) -> bool {
        self.is_reserve_wanted.load(Ordering::Relaxed)
    }

    /// Makes the thread call [`Journal::allow_bytes`](super::Journal::allow_bytes) before each round.
    #[doc(hidden)]
    pub fn allow_bytes(&self, bytes: u64) {
        self.wanted_bytes.store(bytes, Ordering::Relaxed);
    }

    fn micros(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.origin);
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX - 1)
    }

    /// Records a submission at `at`.
    pub(super) fn submitted(&self, at: Instant) {
        // Only the oldest pending submission counts. Relaxed ordering suffices for a statistic.
        let since = self.micros(at) + 1;
        let _ = self.pending_since.compare_exchange(0, since, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records the start of a round whose oldest submission is from `oldest`.
    pub(super) fn begins(&self, oldest: Instant) {
        self.pending_since.store(self.micros(oldest) + 1, Ordering::Relaxed);
    }

    /// Records that a round is durable. `has_more`: other submissions are pending.
    pub(super) fn completed(&self, has_more: bool) {
        self.pending_since.store(0, Ordering::Relaxed);
        if has_more {
            self.submitted(Instant::now());
        }
    }

    /// Records the timestamps of a round that is durable.
    pub(super) fn timed(&self, mut round: RoundTimes) {
        let mut rounds = self.rounds.lock();
        // Later small writes can overtake a large write. Clamp the submission time to keep the list
        // sorted.
        round.submitted =
            rounds.back().map_or(round.submitted, |it| it.submitted.max(round.submitted));
        if rounds.len() == ROUNDS_KEPT {
            rounds.pop_front();
        }
        rounds.push_back(round);
    }

    /// Copies the journal's statistics.
    pub(super) fn update(&self, stats: &JournalStats) {
        self.is_full.store(stats.full, Ordering::Relaxed);
        self.live_bytes.store(stats.live_bytes, Ordering::Relaxed);
        self.total_bytes.store(stats.disk_bytes, Ordering::Relaxed);
        self.oversized.store(stats.oversized, Ordering::Relaxed);
    }
}
