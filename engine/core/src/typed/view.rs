//! Typed reads of the latest rows, a snapshot, or a transaction.

use super::{Key, Value, bytes_of, key_of};
use crate::entry::KeyValue;
use crate::error::Error;
use crate::keys::with_prefix;
use crate::scan::Scan;
use crate::view::View;
use futures_core::Stream;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A [`View`] with keys of type `K` and values of type `V`.
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let stock = db.keyspace("stock").typed::<u32, i64>();
/// let tx = db.begin();
/// let before = stock.at(&tx).get(&7).await?.unwrap_or(0);
/// stock.put_in(&tx, &7, &(before + 3));
/// assert_eq!(stock.at(&tx).scan(..).reverse().into_vec().await?, [(7, 3)]);
/// tx.commit().await?;
/// # db.shutdown().await
/// # }).unwrap();
/// ```
pub struct TypedView<K, V> {
    view: View,
    types: PhantomData<fn() -> (K, V)>,
}

/// A [`Scan`] of a typed keyspace. A row that cannot be decoded yields an error, and the scan
/// continues.
#[must_use = "a scan reads nothing until it is polled"]
#[derive(Debug)]
pub struct TypedScan<K, V> {
    scan: Scan,
    typed: TypedView<K, V>,
}

impl View {
    /// This view with types.
    pub fn typed<K: Key, V: Value>(&self) -> TypedView<K, V> {
        TypedView { view: self.clone(), types: PhantomData }
    }
}

#[allow(clippy::missing_errors_doc, reason = "those of the view's methods, and `WrongType`")]
impl<K: Key, V: Value> TypedView<K, V> {
    /// As [`View::get`].
    pub async fn get(&self, key: &K) -> Result<Option<V>, Error> {
        let key = bytes_of(key);
        self.value(&key, self.view.get(&key).await?.as_deref())
    }

    /// As [`View::get_many`].
    pub async fn get_many(&self, keys: &[K]) -> Result<Vec<Option<V>>, Error> {
        let keys: Vec<Vec<u8>> = keys.iter().map(bytes_of).collect();
        let values = self.view.get_many(&keys).await?;
        keys.iter().zip(values).map(|(key, value)| self.value(key, value.as_deref())).collect()
    }

    fn value(&self, key: &[u8], bytes: Option<&[u8]>) -> Result<Option<V>, Error> {
        let value = bytes.map(V::decode).transpose();
        value.map_err(|why| Error::WrongType { key: self.view.key(key), why })
    }

    /// Decodes a row whose key lacks the prefix.
    pub(super) fn decode(&self, row: &KeyValue) -> Result<(K, V), Error> {
        let decoded = key_of(&row.key).and_then(|key| Ok((key, V::decode(&row.value)?)));
        decoded.map_err(|why| Error::WrongType { key: self.view.key(&row.key), why })
    }

    /// As [`View::scan`].
    pub fn scan(&self, range: impl RangeBounds<K>) -> TypedScan<K, V> {
        let range = (range.start_bound().map(bytes_of), range.end_bound().map(bytes_of));
        TypedScan { scan: self.view.scan(range), typed: self.clone() }
    }

    /// As [`View::first`].
    pub async fn first(&self, range: impl RangeBounds<K>) -> Result<Option<(K, V)>, Error> {
        self.scan(range).limit(1).next().await.transpose()
    }

    /// As [`View::last`].
    pub async fn last(&self, range: impl RangeBounds<K>) -> Result<Option<(K, V)>, Error> {
        self.scan(range).reverse().limit(1).next().await.transpose()
    }

    /// Scans the rows whose tuple keys begin with the elements `first`.
    pub fn scan_prefix(&self, first: &impl Key) -> TypedScan<K, V> {
        TypedScan { scan: self.view.scan(with_prefix(bytes_of(first))), typed: self.clone() }
    }
}

impl<K: Key, V: Value> TypedScan<K, V> {
    /// As [`Scan::limit`].
    pub fn limit(self, rows: u64) -> TypedScan<K, V> {
        TypedScan { scan: self.scan.limit(rows), ..self }
    }

    /// As [`Scan::skip_collections`].
    pub fn skip_collections(self) -> TypedScan<K, V> {
        TypedScan { scan: self.scan.skip_collections(), ..self }
    }

    /// As [`Scan::reverse`].
    pub fn reverse(self) -> TypedScan<K, V> {
        TypedScan { scan: self.scan.reverse(), ..self }
    }

    /// As [`Scan::after`].
    pub fn after(self, key: &K) -> TypedScan<K, V> {
        TypedScan { scan: self.scan.after(bytes_of(key)), ..self }
    }

    /// As [`Scan::next`].
    pub async fn next(&mut self) -> Option<Result<(K, V), Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// As [`Scan::next_back`].
    pub async fn next_back(&mut self) -> Option<Result<(K, V), Error>> {
        self.scan.next_back().await.map(|row| self.typed.decode(&row?))
    }

    /// As [`Scan::into_vec`].
    ///
    /// # Errors
    ///
    /// The scan's first error, or [`Error::WrongType`].
    pub async fn into_vec(self) -> Result<Vec<(K, V)>, Error> {
        self.scan.into_vec().await?.iter().map(|row| self.typed.decode(row)).collect()
    }
}

impl<K: Key, V: Value> Stream for TypedScan<K, V> {
    type Item = Result<(K, V), Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let row = std::task::ready!(Pin::new(&mut self.scan).poll_next(context));
        Poll::Ready(row.map(|row| self.typed.decode(&row?)))
    }
}

impl<K, V> Clone for TypedView<K, V> {
    fn clone(&self) -> TypedView<K, V> {
        TypedView { view: self.view.clone(), types: PhantomData }
    }
}

impl<K, V> std::fmt::Debug for TypedView<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedView").field(&self.view).finish()
    }
}
