//! The memory of long calls.
//!
//! What a call needs is known only while it runs, so its [`Reservation`] grows with it. Reservations share a quarter of
//! the budget. One at a time may be of any size, because a call that exceeds that quarter could otherwise never run.
//!
//! Invariant: the right to any size goes to the oldest reservation that waits for it, whatever its shard.
//!
//! What is absent: measuring a call (`calls::allowance`), and waiting, which callers do by asking again.

use super::Budget;
use std::collections::BTreeSet;

/// Reservations share the budget divided by this.
const SHARED_DIVISOR: u64 = 4;

/// A quarter of the share is kept for reservations of up to this size, so that medium calls pass the longest ones.
const MEDIUM_BYTES_MAX: u64 = 2 << 20;

/// The reservations of a node.
#[derive(Debug, Default)]
pub(super) struct CallMemory {
    last_id: u64,
    shared_bytes: u64,
    /// The reservation that may be of any size.
    unlimited: Option<u64>,
    /// The reservations that could not grow.
    waiting: BTreeSet<u64>,
}

impl Budget {
    fn next_call_id(&self) -> u64 {
        let mut memory = self.shared.calls.lock();
        memory.last_id += 1;
        memory.last_id
    }
}

/// The memory of one long call. Dropping it returns the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Budget,
    id: u64,
    shared_bytes: u64,
}

impl Reservation {
    pub(crate) fn new(budget: Budget) -> Reservation {
        Reservation { id: budget.next_call_id(), budget, shared_bytes: 0 }
    }

    /// Grows to at least `bytes`. If that fails, the reservation counts as waiting.
    pub(crate) fn grow(&mut self, bytes: u64) -> bool {
        let mut memory = self.budget.shared.calls.lock();
        if bytes <= self.shared_bytes || memory.unlimited == Some(self.id) {
            return true;
        }
        let others = memory.shared_bytes - self.shared_bytes;
        let share = self.budget.bytes_max() / SHARED_DIVISOR;
        let room = if bytes <= MEDIUM_BYTES_MAX { share } else { share - share / 4 };
        if others.saturating_add(bytes) <= room {
            self.shared_bytes = bytes;
        } else if memory.unlimited.is_none() && memory.waiting.range(..self.id).next().is_none() {
            (memory.unlimited, self.shared_bytes) = (Some(self.id), 0);
        } else {
            memory.waiting.insert(self.id);
            return false;
        }
        memory.shared_bytes = others + self.shared_bytes;
        memory.waiting.remove(&self.id);
        true
    }

    /// Returns the memory and stops waiting. The reservation keeps its age.
    pub(crate) fn release(&mut self) {
        let mut memory = self.budget.shared.calls.lock();
        memory.shared_bytes -= std::mem::take(&mut self.shared_bytes);
        memory.unlimited.take_if(|id| *id == self.id);
        memory.waiting.remove(&self.id);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}
