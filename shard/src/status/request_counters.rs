//! A replica's request load: counters, and a sample of the keys on demand.
//!
//! Only the replica's lane writes the counters. No key is copied unless a sample is wanted.
//!
//! What is absent: rates, which the reader of the counters computes.

use crate::request::{Operation, Request, Target};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// A key of a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct SampledKey {
    /// The key.
    pub key: Bytes,
    /// For a write, the lowest and the highest of all its keys.
    pub write: Option<(Bytes, Bytes)>,
}

/// The lowest and the highest key of a write.
fn bounds(operation: &Operation) -> Option<(Bytes, Bytes)> {
    let Target::Write(write) = operation.target() else { return None };
    let mut keys = Vec::new();
    write.for_each_key(|key| keys.push(key.clone()));
    Some((Bytes::copy_from_slice(keys.iter().min()?), Bytes::copy_from_slice(keys.iter().max()?)))
}

/// Counts and samples the keys of the requests to one replica.
#[derive(Debug, Default)]
pub(crate) struct RequestCounters {
    read: AtomicU64,
    written: AtomicU64,
    /// Number of keys that are still to be sampled.
    wanted: AtomicU32,
    sample: Mutex<Vec<SampledKey>>,
}

impl RequestCounters {
    /// Counts the keys of a request. A range counts as its first key.
    pub(crate) fn count(&self, request: &Request) {
        let operation = &request.operation;
        let (mut keys, mut write) = (0, None);
        let mut count = |key: &Bytes| {
            keys += 1;
            if self.wanted.load(Relaxed) > 0 {
                // A split between the keys of a parcel costs no transaction.
                let alone = request.is_parcel_of_writes().then(|| Bytes::copy_from_slice(key));
                let alone = alone.map(|key| (key.clone(), key));
                self.keep(
                    key,
                    alone.or_else(|| write.get_or_insert_with(|| bounds(operation)).clone()),
                );
            }
        };
        match operation.target() {
            Target::Keys(keys) => keys.iter().for_each(count),
            Target::Range(range) => count(&range.start),
            Target::Write(write) => write.for_each_key(count),
        }
        let counter = if operation.is_write() { &self.written } else { &self.read };
        counter.store(counter.load(Relaxed) + keys, Relaxed);
    }

    #[cold]
    fn keep(&self, key: &[u8], write: Option<(Bytes, Bytes)>) {
        let mut sample = self.sample.lock();
        if let Some(wanted) = self.wanted.load(Relaxed).checked_sub(1) {
            self.wanted.store(wanted, Relaxed);
            // A slice would keep the whole request in memory.
            sample.push(SampledKey { key: Bytes::copy_from_slice(key), write });
        }
    }

    /// The numbers of keys that were read and written since the replica was opened.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.read.load(Relaxed), self.written.load(Relaxed))
    }

    /// Returns the keys that were sampled since the last call, and starts a new sample of `next`
    /// keys.
    pub(crate) fn sample(&self, next: u32) -> Vec<SampledKey> {
        let mut sample = self.sample.lock();
        self.wanted.store(next, Relaxed);
        std::mem::take(&mut sample)
    }
}
