//! What a transaction reads with its locks: how the reads in one shard are divided into requests, and the memory that their
//! rows may take.
//!
//! Invariants:
//!
//! * The first request to a shard locks all keys, so that no later one waits for a lock. Pages are free while their head is
//!   locked.
//! * At most one transaction of a node holds more than [`SMALL_BYTES_MAX`] of rows before its deadline.
//!
//! What is absent: sending the requests (`coordinator`).

use crate::core::RouterCore;
use bytes::Bytes;
use flotilla_shard::machine::ATOMIC_BYTES_MAX;
use flotilla_shard::{KeyRange, Lock, pages};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// The most rows that one lock request reads. The shard applies nothing else meanwhile.
pub(super) const READS_MAX: usize = 8192;

/// Any transaction may hold this many bytes of rows, as any write in one shard may. Larger reads are not
/// charged to the memory budget either: they could exceed it, and stall all other requests.
const SMALL_BYTES_MAX: u64 = ATOMIC_BYTES_MAX;

/// The locks and reads that one shard has yet to grant.
pub(super) struct ShardRequests {
    pub(super) shard: KeyRange,
    rest: Lock,
    /// The most reads of the next request.
    reads_max: usize,
}

impl ShardRequests {
    pub(super) fn new(shard: KeyRange, mut lock: Lock) -> ShardRequests {
        let later = lock.reads.iter().skip(READS_MAX).filter(|key| !pages::is_name(key));
        lock.keys.extend(later.cloned());
        ShardRequests { shard, rest: lock, reads_max: READS_MAX }
    }

    fn next_reads(&self) -> usize {
        self.rest.reads.len().min(self.reads_max)
    }

    /// The next request.
    pub(super) fn next_lock(&self) -> Lock {
        let Lock { transaction, keys, reads, guards, ranges, waits, stores } = &self.rest;
        Lock {
            transaction: transaction.clone(),
            keys: keys.clone(),
            reads: reads[..self.next_reads()].to_vec(),
            guards: guards.clone(),
            ranges: ranges.clone(),
            waits: *waits,
            stores: *stores,
        }
    }

    /// A key that the request locks or reads; `None` if it has only pages of collections, which do not expire.
    pub(super) fn any_key(&self) -> Option<Bytes> {
        let Lock { keys, reads, guards, ranges, .. } = &self.rest;
        let guarded = guards.iter().map(|guard| &guard.key);
        let mut keys = keys.iter().chain(&reads[..self.next_reads()]).chain(guarded);
        let key = keys.find(|key| !pages::is_name(key)).cloned();
        key.or_else(|| Some(pages::alias(ranges.first()?.start.clone())))
    }

    /// Notes that the request was granted with `bytes` of rows. Returns the keys of these rows.
    pub(super) fn granted(&mut self, bytes: usize) -> Vec<Bytes> {
        let count = self.next_reads();
        let read = self.rest.reads.drain(..count).collect();
        self.rest.keys.clear();
        self.rest.guards.clear();
        self.rest.ranges.clear();
        self.rest.waits = false;
        if bytes as u64 <= ATOMIC_BYTES_MAX / 4 {
            self.reads_max = (self.reads_max * 2).min(READS_MAX);
        }
        read
    }

    /// Notes that the rows of the request did not fit into one response. False if it cannot be
    /// divided.
    pub(super) fn halve(&mut self) -> bool {
        self.reads_max = self.next_reads() / 2;
        self.reads_max > 0
    }

    /// True if a granted request was the last one.
    pub(super) fn is_done(&self) -> bool {
        self.rest.reads.is_empty()
    }
}

/// The size of the rows that a transaction holds.
pub(super) struct HeldRows {
    core: Arc<RouterCore>,
    deadline: Instant,
    bytes: usize,
    /// True if the transaction is the node's large reader.
    is_large_reader: bool,
}

impl HeldRows {
    pub(super) fn new(core: Arc<RouterCore>, deadline: Instant) -> HeldRows {
        HeldRows { core, deadline, bytes: 0, is_large_reader: false }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes`. False if the transaction must abort, because another one holds many rows too.
    pub(super) fn add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes as u64 <= SMALL_BYTES_MAX {
            return true;
        }
        let (reader, now) = (&self.core.transactions.large_reader, self.core.environment.now());
        self.is_large_reader = self.is_large_reader || reader.acquire(now, self.deadline);
        self.is_large_reader
    }
}

impl Drop for HeldRows {
    fn drop(&mut self) {
        if self.is_large_reader {
            self.core.transactions.large_reader.release(self.deadline);
        }
    }
}

/// The right to hold more than [`SMALL_BYTES_MAX`] of rows, with the deadline of the transaction that has
/// it. The right ends at that deadline, so a closure that hangs does not keep it.
#[derive(Default)]
pub(super) struct LargeReader(Mutex<Option<Instant>>);

impl LargeReader {
    pub(super) fn is_taken(&self, now: Instant) -> bool {
        self.0.lock().is_some_and(|deadline| now < deadline)
    }

    fn acquire(&self, now: Instant, deadline: Instant) -> bool {
        let mut holder = self.0.lock();
        let is_free = holder.is_none_or(|deadline| deadline <= now);
        if is_free {
            *holder = Some(deadline);
        }
        is_free
    }

    fn release(&self, deadline: Instant) {
        self.0.lock().take_if(|held_until| *held_until == deadline);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::{Origin, Transaction};

    #[test]
    fn the_large_reader_is_replaced_when_it_ends_or_its_deadline_passes() {
        let (reader, start) = (LargeReader::default(), Instant::now());
        let at = |seconds| start + std::time::Duration::from_secs(seconds);
        assert!(reader.acquire(at(0), at(5)));
        assert!(reader.is_taken(at(1)) && !reader.acquire(at(1), at(6)));
        assert!(!reader.is_taken(at(5)) && reader.acquire(at(5), at(10)));
        reader.release(at(5));
        assert!(reader.is_taken(at(6)), "a late release does not affect the successor");
        reader.release(at(10));
        assert!(!reader.is_taken(at(6)));
    }

    #[test]
    fn the_first_request_locks_all_keys_and_each_row_is_read_once() {
        let key = |number: usize| Bytes::from(format!("{number:05}"));
        let mut reads: Vec<Bytes> = (0..READS_MAX + 2).map(key).collect();
        reads.push(pages::name(&key(READS_MAX + 1), 7, 1));
        let lock = Lock {
            transaction: Transaction { name: Origin::default(), anchor: key(0), lifetime_ms: 1 },
            keys: Vec::new(),
            reads: reads.clone(),
            guards: Vec::new(),
            ranges: Vec::new(),
            waits: true,
            stores: true,
        };
        let mut requests = ShardRequests::new(KeyRange::whole(), lock);
        let first = requests.next_lock();
        assert_eq!([first.reads, first.keys].concat(), reads[..READS_MAX + 2]);
        assert!(first.waits && requests.halve());

        let mut read = requests.granted(0);
        assert_eq!(read.len(), READS_MAX / 2);
        let last = requests.next_lock();
        assert!(!requests.is_done() && !last.waits && last.keys.is_empty());
        read.extend(requests.granted(0));
        assert!(requests.is_done() && read == reads);
    }
}
