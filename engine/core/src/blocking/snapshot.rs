//! Snapshots with blocking calls.

use super::{BlockingOpenTransaction, BlockingView};
use crate::background::wait;
use crate::entry::KeyValue;
use crate::error::Error;
use crate::keys::Keys;
use crate::snapshot::{Snapshot, SnapshotScan};
use bytes::Bytes;

/// A [`Snapshot`] with blocking calls.
#[derive(Clone, Debug)]
pub struct BlockingSnapshot {
    pub(super) snapshot: Snapshot,
}

impl BlockingSnapshot {
    /// As [`Snapshot::view`].
    pub fn view(&self) -> BlockingView {
        BlockingView::from(self)
    }

    /// As [`Snapshot::begin`].
    pub fn begin(&self) -> BlockingOpenTransaction {
        BlockingOpenTransaction::new(self.snapshot.begin())
    }

    /// As [`Snapshot::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        wait(self.snapshot.get(key))
    }

    /// As [`Snapshot::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        wait(self.snapshot.get_many(keys))
    }

    /// As [`Snapshot::scan`], as an iterator.
    pub fn scan<K>(&self, range: impl Keys<K>) -> BlockingSnapshotScan {
        BlockingSnapshotScan { scan: self.snapshot.scan(range) }
    }

    /// As [`Snapshot::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingSnapshotScan {
        BlockingSnapshotScan { scan: self.snapshot.scan_prefix(prefix) }
    }
}

/// A [`SnapshotScan`] as an iterator.
#[derive(Debug)]
pub struct BlockingSnapshotScan {
    scan: SnapshotScan,
}

impl BlockingSnapshotScan {
    /// As [`SnapshotScan::skip_collections`].
    pub fn skip_collections(self) -> BlockingSnapshotScan {
        BlockingSnapshotScan { scan: self.scan.skip_collections() }
    }
}

impl Iterator for BlockingSnapshotScan {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        wait(self.scan.next())
    }
}
