//! Keyspaces with blocking calls, with and without types.

use super::{
    BlockingEngine, BlockingScan, BlockingTransaction, BlockingTypedView, BlockingView,
    BlockingWatch,
};
use crate::background::wait;
use crate::entry::{Entry, KeyValue, Version};
use crate::error::Error;
use crate::keys::Keys;
use crate::keyspace::Keyspace;
use crate::options::{PutOptions, ReadOptions};
use crate::typed::{Key, Typed, TypedScan, Value};
use crate::watch::WatchPosition;
use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::ops::RangeBounds;

/// A [`Keyspace`] with blocking calls.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let stock = db.keyspace("stock");
/// assert_eq!(stock.add("bolt", 3)?, 3);
/// let names = db.keyspace("names").typed::<u64, String>();
/// names.put(&7, &"bolt".to_owned())?;
/// assert_eq!(names.scan(..10).collect::<Result<Vec<_>, _>>()?, [(7, "bolt".to_owned())]);
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct BlockingKeyspace {
    keyspace: Keyspace,
}

impl BlockingEngine {
    /// As [`Engine::keyspace`](crate::Engine::keyspace).
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> BlockingKeyspace {
        BlockingKeyspace { keyspace: self.reader.keyspace(name) }
    }
}

impl BlockingKeyspace {
    waiting! {
        keyspace: "Keyspace";
        fn get(key: impl AsRef<[u8]>) -> Option<Bytes>;
        fn get_with(key: impl AsRef<[u8]>, options: &ReadOptions) -> Option<Entry>;
        fn contains_key(key: impl AsRef<[u8]>) -> bool;
        fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Version;
        fn put_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: &PutOptions) -> Option<Version>;
        fn expire_with(key: impl AsRef<[u8]>, options: &PutOptions) -> Option<Version>;
        fn delete(key: impl AsRef<[u8]>) -> bool;
        fn add(key: impl AsRef<[u8]>, number: i64) -> i64;
        fn update(key: impl AsRef<[u8]>, change: impl FnMut(Option<&[u8]>) -> Option<Bytes>) -> Option<Bytes>;
        fn first<K>(range: impl Keys<K>) -> Option<KeyValue>;
        fn last<K>(range: impl Keys<K>) -> Option<KeyValue>;
        fn count<K>(range: impl Keys<K>) -> u64;
        fn delete_range<K>(range: impl Keys<K>) -> ();
        fn clear() -> ();
    }

    /// As [`Keyspace::keyspace`].
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> BlockingKeyspace {
        BlockingKeyspace { keyspace: self.keyspace.keyspace(name) }
    }

    /// As [`Keyspace::typed`].
    pub fn typed<K: Key, V: Value>(&self) -> BlockingTyped<K, V> {
        BlockingTyped { typed: self.keyspace.typed() }
    }

    /// As [`Keyspace::view`].
    pub fn view(&self) -> BlockingView {
        BlockingView { view: self.keyspace.view() }
    }

    /// As [`Keyspace::at`].
    pub fn at(&self, source: impl Into<BlockingView>) -> BlockingView {
        BlockingView { view: self.keyspace.at(source.into().view) }
    }

    /// As [`Keyspace::put_in`].
    pub fn put_in(&self, tx: &BlockingTransaction, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.keyspace.put_in(&tx.transaction, key, value);
    }

    /// As [`Keyspace::delete_in`].
    pub fn delete_in(&self, tx: &BlockingTransaction, key: impl AsRef<[u8]>) {
        self.keyspace.delete_in(&tx.transaction, key);
    }

    /// As [`Keyspace::key`].
    pub fn key(&self, key: impl AsRef<[u8]>) -> Bytes {
        self.keyspace.key(key)
    }

    /// As [`Keyspace::range`].
    pub fn range<K>(&self, range: impl Keys<K>) -> KeyRange {
        self.keyspace.range(range)
    }

    /// As [`Keyspace::scan`], as an iterator.
    pub fn scan<K>(&self, range: impl Keys<K>) -> BlockingScan {
        BlockingScan { scan: self.keyspace.scan(range) }
    }

    /// As [`Keyspace::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingScan {
        BlockingScan { scan: self.keyspace.scan_prefix(prefix) }
    }

    /// As [`Keyspace::watch`].
    pub fn watch<K>(&self, range: impl Keys<K>) -> Result<BlockingWatch, Error> {
        Ok(BlockingWatch { watch: wait(self.keyspace.watch(range))? })
    }

    /// As [`Keyspace::watch_from`].
    pub fn watch_from(&self, position: &WatchPosition) -> Result<BlockingWatch, Error> {
        Ok(BlockingWatch { watch: wait(self.keyspace.watch_from(position))? })
    }
}

/// A [`Typed`] keyspace with blocking calls.
#[derive(Clone, Debug)]
pub struct BlockingTyped<K, V> {
    typed: Typed<K, V>,
}

impl<K: Key, V: Value> BlockingTyped<K, V> {
    waiting! {
        typed: "Typed";
        fn get(key: &K) -> Option<V>;
        fn put(key: &K, value: &V) -> Version;
        fn delete(key: &K) -> bool;
        fn update(key: &K, change: impl FnMut(Option<V>) -> Option<V>) -> Option<V>;
    }

    /// As [`Typed::keyspace`].
    pub fn keyspace(&self) -> BlockingKeyspace {
        BlockingKeyspace { keyspace: self.typed.keyspace().clone() }
    }

    /// As [`Typed::key`].
    pub fn key(&self, key: &K) -> Bytes {
        self.typed.key(key)
    }

    /// As [`Typed::view`].
    pub fn view(&self) -> BlockingTypedView<K, V> {
        self.keyspace().view().typed()
    }

    /// As [`Typed::at`].
    pub fn at(&self, source: impl Into<BlockingView>) -> BlockingTypedView<K, V> {
        self.keyspace().at(source).typed()
    }

    /// As [`Typed::put_in`].
    pub fn put_in(&self, tx: &BlockingTransaction, key: &K, value: &V) {
        self.typed.put_in(&tx.transaction, key, value);
    }

    /// As [`Typed::delete_in`].
    pub fn delete_in(&self, tx: &BlockingTransaction, key: &K) {
        self.typed.delete_in(&tx.transaction, key);
    }

    /// As [`Typed::decode_key`].
    pub fn decode_key(&self, full_key: impl AsRef<[u8]>) -> Result<K, Error> {
        self.typed.decode_key(full_key)
    }

    /// As [`Typed::decode`].
    pub fn decode(&self, row: &KeyValue) -> Result<(K, V), Error> {
        self.typed.decode(row)
    }

    /// As [`Typed::scan`], as an iterator.
    pub fn scan(&self, range: impl RangeBounds<K>) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.typed.scan(range) }
    }

    /// As [`Typed::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, first: &impl Key) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.typed.scan_prefix(first) }
    }
}

/// A [`TypedScan`] as an iterator.
#[must_use = "a scan reads nothing until it is iterated"]
#[derive(Debug)]
pub struct BlockingTypedScan<K, V> {
    pub(super) scan: TypedScan<K, V>,
}

impl<K: Key, V: Value> BlockingTypedScan<K, V> {
    /// As [`TypedScan::limit`].
    pub fn limit(self, rows: u64) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.scan.limit(rows) }
    }

    /// As [`TypedScan::skip_collections`].
    pub fn skip_collections(self) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.scan.skip_collections() }
    }

    /// As [`TypedScan::reverse`].
    pub fn reverse(self) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.scan.reverse() }
    }

    /// As [`TypedScan::after`].
    pub fn after(self, key: &K) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.scan.after(key) }
    }
}

impl<K: Key, V: Value> Iterator for BlockingTypedScan<K, V> {
    type Item = Result<(K, V), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        wait(self.scan.next())
    }
}

impl<K: Key, V: Value> DoubleEndedIterator for BlockingTypedScan<K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        wait(self.scan.next_back())
    }
}
