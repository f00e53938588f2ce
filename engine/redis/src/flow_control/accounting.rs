//! Memory accounting and stall detection of one connection.
//!
//! The timer runs only while the connection holds buffers or waits for its client, so that
//! thousands of idle connections cost nothing.

use flotilla_shard::{Account, Budget, Part};
use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::time::Sleep;

/// Interval of the timer.
const TICK: Duration = Duration::from_secs(1);

/// Memory counts as scarce once the unread replies of all connections exceed the node's budget
/// divided by this.
const SCARCE_DIVISOR: u64 = 4;

/// Read-ahead is allowed while unread replies and stored requests together hold less than the
/// node's budget divided by this.
const AHEAD_DIVISOR: u64 = 8;

/// Unread replies, and results that will become replies, may each hold the node's budget divided
/// by this.
const FULL_DIVISOR: u64 = 2;

/// A slow reader counts as blocked after this many times its longest pause.
const PAUSES_MAX: u32 = 4;

/// The accounting of one connection.
#[derive(Debug)]
pub struct Accounting {
    budget: Budget,
    account: Account,
    /// Bytes of this connection that are counted in `account`.
    held_bytes: u64,
    expected: Account,
    /// Bytes of this connection that are counted in `expected`.
    expected_bytes: u64,
    timer: Option<Pin<Box<Sleep>>>,
    /// When bytes were last sent or received.
    moved: Instant,
    /// Since when the client has read none of its unread replies.
    blocked: Option<Instant>,
    /// The longest pause in reading since the client last had read all replies.
    pause: Duration,
    /// Bytes were sent or received since the last tick.
    is_moving: bool,
    /// No buffers are left to release.
    trimmed: bool,
}

impl Accounting {
    /// For a new connection on a node with `budget`.
    pub fn new(budget: &Budget) -> Accounting {
        Accounting {
            budget: budget.clone(),
            account: budget.account(Part::Replies),
            held_bytes: 0,
            expected: budget.account(Part::Expected),
            expected_bytes: 0,
            timer: None,
            moved: Instant::now(),
            blocked: None,
            pause: Duration::ZERO,
            is_moving: false,
            trimmed: true,
        }
    }

    /// Sets the number of bytes held for unread replies and for stored requests.
    pub fn hold(&mut self, bytes: usize) {
        count(&self.account, &mut self.held_bytes, bytes as u64);
    }

    /// Sets the expected size of results that are in flight.
    pub fn expect(&mut self, bytes: usize) {
        count(&self.expected, &mut self.expected_bytes, bytes as u64);
    }

    /// True if another read with a result of about `bytes` may be started: it fits into the limit
    /// on the results that all connections hold or expect.
    pub fn may_start_read(&self, bytes: usize) -> bool {
        let held = self.result_bytes() + self.expected.used_bytes();
        held + bytes as u64 <= self.budget.bytes_max() / SCARCE_DIVISOR
    }

    /// The memory of results that their connections cannot send yet.
    fn result_bytes(&self) -> u64 {
        self.budget.part_bytes(Part::Reads) + self.budget.queued_reply_bytes()
    }

    /// True if unread replies hold so much memory that requests of other clients would soon be refused: no further large
    /// value becomes a reply. Results do not count, since they may be waiting for that very reply. The large replies of
    /// calls have a half of their own, which clients fill even if they read as fast as they can.
    pub fn is_full(&self) -> bool {
        self.budget.buffered_reply_bytes() > self.budget.bytes_max() / FULL_DIVISOR
            || self.budget.unread_reply_bytes() > self.budget.bytes_max()
    }

    /// True if the unread replies of all connections hold too much memory.
    pub fn is_scarce(&self) -> bool {
        self.budget.unread_reply_bytes() > self.budget.bytes_max() / SCARCE_DIVISOR
    }

    /// True if requests may be stored until their client reads its replies.
    pub fn may_read_ahead(&self) -> bool {
        self.budget.buffered_reply_bytes() < self.budget.bytes_max() / AHEAD_DIVISOR
    }

    /// True if results in flight hold so much memory that no further rows are fetched.
    pub fn are_answers_scarce(&self) -> bool {
        self.result_bytes() >= self.budget.bytes_max() / SCARCE_DIVISOR
    }

    /// True if the values that reads have found hold so much memory that shards serve no read of a large one.
    pub fn are_reads_stopped(&self) -> bool {
        self.budget.part_bytes(Part::Reads) >= self.budget.bytes_max() / FULL_DIVISOR
    }

    /// True if the values that reads have found hold so much memory that shards defer reads of large ones.
    pub fn are_values_scarce(&self) -> bool {
        self.budget.part_bytes(Part::Reads) >= self.budget.bytes_max() / SCARCE_DIVISOR
    }

    /// Records that bytes were sent or received.
    pub fn note_moved(&mut self) {
        self.is_moving = true;
        self.trimmed = false;
    }

    /// Records that the socket accepts no more bytes; returns how long that has lasted.
    pub fn note_blocked(&mut self) -> Duration {
        self.blocked.get_or_insert_with(Instant::now).elapsed()
    }

    /// Records that the client has read some replies, or `all` of them.
    pub fn note_taken(&mut self, all: bool) {
        if let Some(blocked) = self.blocked.take() {
            self.pause = self.pause.max(blocked.elapsed());
        }
        if all {
            self.pause = Duration::ZERO;
        }
    }

    /// True if the client has read no reply for `timeout`, and for much longer than its earlier
    /// pauses: the kernel reports the progress of a slow reader in steps.
    pub fn is_blocked(&self, timeout: Duration) -> bool {
        let timeout = timeout.max(self.pause.saturating_mul(PAUSES_MAX));
        self.blocked.is_some_and(|blocked| blocked.elapsed() >= timeout)
    }

    /// True once per tick while the timer is needed; the caller must then poll again to be woken by
    /// the next tick.
    pub fn poll_tick(&mut self, context: &mut Context<'_>, idle: bool) -> bool {
        if self.timer.is_none() {
            if idle && self.trimmed {
                return false;
            }
            self.timer = Some(Box::pin(tokio::time::sleep(TICK)));
        }
        let timer = self.timer.as_mut().expect("armed above");
        if timer.as_mut().poll(context).is_pending() {
            return false;
        }
        self.timer = None;
        if self.is_moving {
            self.moved = Instant::now();
        }
        true
    }

    /// True if no bytes were sent or received since the last tick. Call it once per tick, before
    /// buffers are released.
    pub fn was_idle(&mut self) -> bool {
        let rested = !std::mem::take(&mut self.is_moving);
        self.trimmed = rested;
        rested
    }

    /// How long no bytes were sent or received, with the precision of a tick.
    pub fn stuck_for(&self) -> Duration {
        self.moved.elapsed()
    }
}

impl Drop for Accounting {
    fn drop(&mut self) {
        self.hold(0);
        self.expect(0);
    }
}

/// Sets this connection's share of `account`, which is tracked in `counted`, to `bytes`.
fn count(account: &Account, counted: &mut u64, bytes: u64) {
    if bytes > *counted {
        account.add(bytes - *counted);
    } else if bytes < *counted {
        account.sub(*counted - bytes);
    }
    *counted = bytes;
}
