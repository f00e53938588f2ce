//! The link between a running call and its owner, a replica or a transaction: it grants memory, and can end the run.
//!
//! The interpreter reports its needs with [`allows_work`] and [`allows_reply`], which find the run of their thread. If
//! they return false, it ends the call as if the deadline had passed.
//!
//! Invariant: no thread waits for memory. A run that gets none ends, and starts again once twice as much is reserved.
//!
//! What is absent: the node's limits (`admission`), and the memory of Lua values, which has a limit for each script.

use super::LARGE_REPLY_BYTES;
use crate::admission::{Budget, Reservation};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Every run may use this much without a reservation, and reservations grow in steps of this size.
const STEP_BYTES: usize = 512 << 10;

/// What one long call may use, over all its runs.
#[derive(Debug)]
pub struct Allowance {
    reservation: Mutex<Reservation>,
    /// The bytes to reserve before the next run.
    wanted_bytes: AtomicU64,
    lacked_memory: AtomicBool,
    has_large_reply: AtomicBool,
    is_cancelled: AtomicBool,
}

/// The peak needs of the run on this thread.
#[derive(Default)]
struct Usage {
    /// `None` in a batch of short calls, whose time limit bounds their work.
    allowance: Option<Arc<Allowance>>,
    work_bytes: usize,
    reply_bytes: usize,
    reserved_bytes: usize,
}

thread_local! {
    static USAGE: RefCell<Option<Usage>> = const { RefCell::new(None) };
}

impl Allowance {
    /// An allowance that has taken nothing from `budget` yet.
    pub fn new(budget: Budget) -> Arc<Allowance> {
        Arc::new(Allowance {
            reservation: Mutex::new(Reservation::new(budget)),
            wanted_bytes: AtomicU64::new(0),
            lacked_memory: AtomicBool::new(false),
            has_large_reply: AtomicBool::new(false),
            is_cancelled: AtomicBool::new(false),
        })
    }

    /// Reserves what earlier runs have lacked. True if the next run may start.
    pub fn reserve(&self) -> bool {
        self.reservation.lock().grow(self.wanted_bytes.load(Relaxed))
    }

    /// Returns the memory, between two runs.
    pub fn release(&self) {
        self.reservation.lock().release();
    }

    /// True, once, if the last run was ended for lack of memory. Its result must be discarded.
    pub fn take_lack(&self) -> bool {
        self.lacked_memory.swap(false, Relaxed)
    }

    /// Ends the present run soon, and all later ones.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// True after [`Allowance::cancel`].
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Relaxed)
    }

    /// True if a run has begun a reply above [`LARGE_REPLY_BYTES`].
    pub(crate) fn has_large_reply(&self) -> bool {
        self.has_large_reply.load(Relaxed)
    }
}

impl Usage {
    fn allows(&mut self, work_bytes: usize, reply_bytes: usize) -> bool {
        let is_large = reply_bytes > LARGE_REPLY_BYTES;
        let Some(allowance) = &self.allowance else { return !is_large };
        if is_large {
            allowance.has_large_reply.store(true, Relaxed);
        }
        self.work_bytes = self.work_bytes.max(work_bytes);
        self.reply_bytes = self.reply_bytes.max(reply_bytes);
        let bytes = self.work_bytes + self.reply_bytes;
        if bytes > self.reserved_bytes + STEP_BYTES {
            if !allowance.reservation.lock().grow(bytes as u64) {
                allowance.wanted_bytes.store(2 * bytes as u64, Relaxed);
                allowance.lacked_memory.store(true, Relaxed);
                return false;
            }
            self.reserved_bytes = bytes;
        }
        !allowance.is_cancelled()
    }
}

/// Does `run` within `allowance`. With `None` it runs a batch of short calls.
pub fn within<T>(allowance: Option<Arc<Allowance>>, run: impl FnOnce() -> T) -> T {
    /// A thread that has panicked must not keep the reservation.
    struct Reset;

    impl Drop for Reset {
        fn drop(&mut self) {
            USAGE.set(None);
        }
    }

    USAGE.set(Some(Usage { allowance, ..Usage::default() }));
    let _reset = Reset;
    run()
}

/// True if the call on this thread may go on with about `bytes` of pages and tables.
pub fn allows_work(bytes: usize) -> bool {
    USAGE.with_borrow_mut(|usage| usage.as_mut().is_none_or(|it| it.allows(bytes, 0)))
}

/// True if the call on this thread may go on with a reply that has `bytes` so far.
pub fn allows_reply(bytes: usize) -> bool {
    USAGE.with_borrow_mut(|usage| usage.as_mut().is_none_or(|it| it.allows(0, bytes)))
}

/// True if this thread runs a batch of short calls.
pub fn is_short() -> bool {
    USAGE.with_borrow(|usage| usage.as_ref().is_some_and(|it| it.allowance.is_none()))
}
