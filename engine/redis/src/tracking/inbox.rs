//! Invalidations that are not sent yet.

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

/// Once the listed keys exceed this many bytes, they are replaced by an invalidation of everything.
const BYTES_MAX: usize = 1 << 20;

/// The memory of a key besides its bytes.
const OVERHEAD_BYTES: usize = 64;

/// The keys that a cache has to drop.
#[derive(Debug, Default)]
pub struct Invalidations {
    /// True if all keys are invalid; none is listed then.
    pub is_all: bool,
    pub keys: BTreeSet<Bytes>,
    /// True in broadcast mode, where several keys may share one message.
    pub is_broadcast: bool,
    bytes: usize,
}

impl Invalidations {
    pub fn is_empty(&self) -> bool {
        !self.is_all && self.keys.is_empty()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.is_all || self.keys.contains(key)
    }

    pub fn add(&mut self, key: &Bytes) {
        if !self.is_all && self.keys.insert(key.clone()) {
            self.bytes += key.len() + OVERHEAD_BYTES;
            if self.bytes > BYTES_MAX {
                self.add_all();
            }
        }
    }

    pub fn add_all(&mut self) {
        *self = Invalidations { is_all: true, ..Invalidations::default() };
    }

    pub fn merge(&mut self, other: &Invalidations) {
        if other.is_all {
            self.add_all();
        }
        other.keys.iter().for_each(|key| self.add(key));
        self.is_broadcast |= other.is_broadcast;
    }
}

/// Invalidations for a connection, from other tasks.
#[derive(Debug, Default)]
pub struct Inbox {
    invalid: Mutex<Invalidations>,
    /// True if there may be invalidations. Lets connections check without taking the lock.
    is_filled: AtomicBool,
    waker: AtomicWaker,
}

impl Inbox {
    /// Adds invalidations.
    pub fn put(&self, add: impl FnOnce(&mut Invalidations)) {
        add(&mut self.invalid.lock());
        self.is_filled.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Registers a waker for the next invalidations.
    pub fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// False if the inbox has no pending invalidations.
    pub fn is_filled(&self) -> bool {
        self.is_filled.load(Ordering::Acquire)
    }

    /// Takes all pending invalidations.
    pub fn take(&self) -> Option<Invalidations> {
        let is_filled = self.is_filled() && self.is_filled.swap(false, Ordering::AcqRel);
        is_filled.then(|| std::mem::take(&mut *self.invalid.lock()))
    }
}
