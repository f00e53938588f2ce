//! The keys that are prefetched for jobs which read many rows one by one.
//!
//! What is absent: the pages of collections and the undeclared keys of scripts, which only running a call reveals.

use crate::calls::CallBatch;
use crate::replica::effects::RowRead;
use crate::replica::reads::ColdRead;
use crate::request::Operation;
use bytes::Bytes;
use flotilla_storage::store::{Prefetch, ReadHandle};

/// Prefetches the rows that writes need, if they are cold. May wait for the disk.
pub(super) fn for_writes(pool: &ReadHandle, reads: &[RowRead]) -> Option<Prefetch> {
    let numbered = reads.iter().enumerate();
    let keys = numbered.flat_map(|(at, read)| read.keys.iter().map(move |key| (at, key)));
    pool.should_prefetch(keys.clone(), |(at, key)| reads[at].view.get(key)).then(|| {
        let views: Vec<_> = reads.iter().map(|read| read.view.clone()).collect();
        let keys: Vec<_> = keys.map(|(at, key)| (at, key.clone())).collect();
        pool.prefetch(keys, move |(at, key)| views[*at].get(key))
    })
}

/// Prefetches the keys that calls declare, if they are cold. May wait for the disk.
pub(super) fn for_calls(pool: &ReadHandle, batch: &CallBatch) -> Option<Prefetch> {
    let keys = batch.calls.iter().flat_map(|call| &call.keys);
    pool.should_prefetch(keys.clone(), |key| batch.rows.get(key)).then(|| {
        let (rows, mut keys) = (batch.rows.clone(), keys.cloned().collect::<Vec<_>>());
        keys.dedup();
        pool.prefetch(keys, move |key| rows.get(key))
    })
}

/// Prefetches the keys of a multi-key read, if they are cold. May wait for the disk.
pub(super) fn for_read(pool: &ReadHandle, read: &ColdRead) -> Option<Prefetch> {
    pool.should_prefetch(keys_of(read).iter(), |key| read.view.get(key)).then(|| start(pool, read))
}

/// Prefetches the keys of a multi-key read that has no thread yet, if other reads were cold. Never waits.
pub(super) fn for_queued_read(pool: &ReadHandle, read: &ColdRead) -> Option<Prefetch> {
    (is_multi_key(read) && !read.is_large && pool.is_wide()).then(|| start(pool, read))
}

/// False for a parcel, whose reply is small and must not queue behind large ones.
pub(super) fn is_multi_key(read: &ColdRead) -> bool {
    keys_of(read).len() > 1 && !read.request.operation.is_parcel_of_gets()
}

fn start(pool: &ReadHandle, read: &ColdRead) -> Prefetch {
    let view = read.view.clone();
    pool.prefetch(keys_of(read).to_vec(), move |key| view.get(key))
}

fn keys_of(read: &ColdRead) -> &[Bytes] {
    match &read.request.operation {
        Operation::GetMany { keys }
        | Operation::GetWithin { keys, .. }
        | Operation::GetMarked { keys, .. }
        | Operation::Watch { keys } => keys,
        _ => &[],
    }
}
