//! Views with blocking calls, with and without types.

use super::{
    BlockingEngine, BlockingOpenTransaction, BlockingScan, BlockingSnapshot, BlockingTransaction,
    BlockingTypedScan,
};
use crate::background::wait;
use crate::entry::{Entry, KeyValue};
use crate::error::Error;
use crate::keys::Keys;
use crate::typed::{Key, TypedView, Value};
use crate::view::View;
use bytes::Bytes;
use std::ops::RangeBounds;

/// A [`View`] with blocking calls.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let stock = db.keyspace("stock").typed::<u32, i64>();
/// stock.put(&7, &3)?;
/// let snapshot = db.snapshot(..)?;
/// stock.delete(&7)?;
/// assert_eq!(stock.at(&snapshot).get(&7)?, Some(3));
/// assert_eq!(snapshot.view().keyspace("stock").count(..)?, 1);
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct BlockingView {
    pub(super) view: View,
}

impl BlockingEngine {
    /// As [`Engine::view`](crate::Engine::view).
    pub fn view(&self) -> BlockingView {
        BlockingView::from(self)
    }
}

impl From<&BlockingEngine> for BlockingView {
    fn from(source: &BlockingEngine) -> BlockingView {
        BlockingView { view: source.reader.view() }
    }
}

impl From<&BlockingSnapshot> for BlockingView {
    fn from(source: &BlockingSnapshot) -> BlockingView {
        BlockingView { view: source.snapshot.view() }
    }
}

impl From<&BlockingTransaction> for BlockingView {
    fn from(source: &BlockingTransaction) -> BlockingView {
        BlockingView { view: source.transaction.view() }
    }
}

impl From<&BlockingOpenTransaction> for BlockingView {
    fn from(source: &BlockingOpenTransaction) -> BlockingView {
        source.view()
    }
}

impl From<&BlockingView> for BlockingView {
    fn from(source: &BlockingView) -> BlockingView {
        source.clone()
    }
}

impl BlockingView {
    waiting! {
        view: "View";
        fn get(key: impl AsRef<[u8]>) -> Option<Bytes>;
        fn get_entry(key: impl AsRef<[u8]>) -> Option<Entry>;
        fn get_many(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Option<Bytes>>;
        fn contains_key(key: impl AsRef<[u8]>) -> bool;
        fn first<K>(range: impl Keys<K>) -> Option<KeyValue>;
        fn last<K>(range: impl Keys<K>) -> Option<KeyValue>;
        fn count<K>(range: impl Keys<K>) -> u64;
    }

    /// As [`View::keyspace`].
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> BlockingView {
        BlockingView { view: self.view.keyspace(name) }
    }

    /// As [`View::typed`].
    pub fn typed<K: Key, V: Value>(&self) -> BlockingTypedView<K, V> {
        BlockingTypedView { view: self.view.typed() }
    }

    /// As [`View::scan`], as an iterator.
    pub fn scan<K>(&self, range: impl Keys<K>) -> BlockingScan {
        BlockingScan { scan: self.view.scan(range) }
    }

    /// As [`View::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingScan {
        BlockingScan { scan: self.view.scan_prefix(prefix) }
    }
}

/// A [`TypedView`] with blocking calls.
#[derive(Clone, Debug)]
pub struct BlockingTypedView<K, V> {
    view: TypedView<K, V>,
}

impl<K: Key, V: Value> BlockingTypedView<K, V> {
    waiting! {
        view: "TypedView";
        fn get(key: &K) -> Option<V>;
        fn get_many(keys: &[K]) -> Vec<Option<V>>;
        fn first(range: impl RangeBounds<K>) -> Option<(K, V)>;
        fn last(range: impl RangeBounds<K>) -> Option<(K, V)>;
    }

    /// As [`TypedView::scan`], as an iterator.
    pub fn scan(&self, range: impl RangeBounds<K>) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.view.scan(range) }
    }

    /// As [`TypedView::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, first: &impl Key) -> BlockingTypedScan<K, V> {
        BlockingTypedScan { scan: self.view.scan_prefix(first) }
    }
}
