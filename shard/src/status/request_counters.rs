//! A replica's request load: counters, and a sample of its keys and transactions on demand.
//!
//! Only the replica's lane writes the counters. No key is copied unless a sample is wanted.
//!
//! What is absent: rates, which the reader of the counters computes.

use crate::command::Write;
use crate::load_sample::{LoadSample, SampledTransaction};
use crate::request::{Operation, Request, Target};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// A read of so few keys costs a shard hardly more than a part of it would, so a border that cuts it spreads no load.
const SMALL_READ_KEYS_MAX: u64 = 8;

/// Counts and samples the keys of the requests to one replica.
#[derive(Debug, Default)]
pub(crate) struct RequestCounters {
    read: AtomicU64,
    written: AtomicU64,
    /// The most keys of the present sample; 0 if none is being taken.
    wanted: AtomicU32,
    sample: Mutex<LoadSample>,
}

/// Visits the keys of a request. A range counts as its first key.
fn for_each_key(request: &Request, mut visit: impl FnMut(&Bytes)) {
    match request.operation.target() {
        Target::Keys(keys) => keys.iter().for_each(visit),
        Target::Range(range) => visit(&range.start),
        Target::Write(write) => write.for_each_key(visit),
    }
}

impl RequestCounters {
    /// Counts the keys of a request.
    pub(crate) fn count(&self, request: &Request) {
        let mut keys = 0;
        for_each_key(request, |_| keys += 1);
        let counter = if request.operation.is_write() { &self.written } else { &self.read };
        counter.store(counter.load(Relaxed) + keys, Relaxed);
        if self.is_sampling() {
            self.sample_request(request, keys);
        }
    }

    pub(crate) fn is_sampling(&self) -> bool {
        self.wanted.load(Relaxed) > 0
    }

    #[cold]
    fn sample_request(&self, request: &Request, keys: u64) {
        let (mut sample, wanted) = (self.sample.lock(), self.wanted.load(Relaxed) as usize);
        sample.key_count += keys;
        for_each_key(request, |key| {
            if sample.keys.len() < wanted {
                // A slice would keep the whole request in memory.
                sample.keys.push(Bytes::copy_from_slice(key));
            }
        });
        // Routers divide parcels and deletions by shard. Calls are sampled when they run.
        let operation = &request.operation;
        let (is_whole, is_write) = match operation {
            Operation::Write(Write::Call(_) | Write::Delete { .. }) => return,
            Operation::Write(write) if matches!(operation.target(), Target::Write(_)) => {
                (!request.is_parcel_of_writes(), write.changes_keys())
            }
            Operation::GetMany { .. } | Operation::GetWithin { .. } => {
                (keys <= SMALL_READ_KEYS_MAX && !operation.is_parcel_of_gets(), false)
            }
            _ => return,
        };
        if is_whole && keys > 1 {
            let mut transaction = SampledTransaction { keys: Vec::new(), load: 0, is_write };
            for_each_key(request, |key| transaction.add(key));
            sample.add(transaction);
        }
    }

    /// Adds calls that have run, and so have shown their undeclared keys.
    pub(crate) fn sample_calls(&self, calls: Vec<SampledTransaction>) {
        let mut sample = self.sample.lock();
        calls.into_iter().for_each(|it| sample.add(it));
    }

    /// The numbers of keys that were read and written since the replica was opened.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.read.load(Relaxed), self.written.load(Relaxed))
    }

    /// Returns what was sampled since the last call, and starts a new sample of `next` keys.
    pub(crate) fn sample(&self, next: u32) -> LoadSample {
        let mut sample = self.sample.lock();
        self.wanted.store(next, Relaxed);
        std::mem::take(&mut sample)
    }
}
