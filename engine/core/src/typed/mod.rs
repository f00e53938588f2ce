//! Keyspaces whose keys and values have types: a thin layer that converts, and adds nothing to what is stored.
//!
//! Import [`Key`] and [`Value`] to implement them for types of your own.

mod encoding;

pub use encoding::{Key, Value};

use crate::entry::{KeyValue, Version};
use crate::error::Error;
use crate::keys::with_prefix;
use crate::keyspace::Keyspace;
use crate::scan::Scan;
use bytes::Bytes;
use futures_core::Stream;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A [`Keyspace`] with keys of type `K`, in their own order, and values of type `V`.
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let readings = db.keyspace("readings").typed::<(u32, i64), String>();
/// for (sensor, time) in [(7, 10), (7, -5), (8, 0)] {
///     readings.put(&(sensor, time), &format!("at {time}")).await?;
/// }
/// let mut of_sensor = readings.scan_prefix(&7_u32);
/// assert_eq!(of_sensor.next().await, Some(Ok(((7, -5), "at -5".to_owned()))));
/// # db.shutdown().await
/// # }).unwrap();
/// ```
pub struct Typed<K, V> {
    keyspace: Keyspace,
    types: PhantomData<fn() -> (K, V)>,
}

/// A [`Scan`] of a [`Typed`] keyspace. A row that cannot be decoded yields an error, and the scan
/// continues.
#[must_use = "a scan reads nothing until it is polled"]
#[derive(Debug)]
pub struct TypedScan<K, V> {
    scan: Scan,
    typed: Typed<K, V>,
}

impl Keyspace {
    /// A typed view of this keyspace.
    pub fn typed<K: Key, V: Value>(&self) -> Typed<K, V> {
        Typed { keyspace: self.clone(), types: PhantomData }
    }
}

fn bytes_of(key: &impl Key) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

#[allow(clippy::missing_errors_doc, reason = "those of the engine's methods, and `WrongType`")]
impl<K: Key, V: Value> Typed<K, V> {
    /// The underlying untyped keyspace, for counting, clearing and watching.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The full encoded key, with the keyspace's prefix, for use with the engine, batches and
    /// transactions.
    pub fn key(&self, key: &K) -> Bytes {
        self.keyspace.key(bytes_of(key))
    }

    /// Decodes the key and value of a row that the untyped keyspace has returned.
    pub fn decode(&self, row: &KeyValue) -> Result<(K, V), Error> {
        let (mut bytes, whole) = (&row.key[..], || self.keyspace.key(&row.key));
        let Some(key) = K::decode(&mut bytes).filter(|_| bytes.is_empty()) else {
            let why = format!("its key is no {}", std::any::type_name::<K>());
            return Err(Error::WrongType { key: whole(), why });
        };
        Ok((key, V::decode(&row.value).map_err(|why| Error::WrongType { key: whole(), why })?))
    }

    fn value(&self, key: &K, bytes: Option<&[u8]>) -> Result<Option<V>, Error> {
        bytes.map(V::decode).transpose().map_err(|why| Error::WrongType { key: self.key(key), why })
    }

    /// As [`Engine::get`](crate::Engine::get).
    pub async fn get(&self, key: &K) -> Result<Option<V>, Error> {
        self.value(key, self.keyspace.engine.get(self.key(key)).await?.as_deref())
    }

    /// As [`Engine::put`](crate::Engine::put).
    pub async fn put(&self, key: &K, value: &V) -> Result<Version, Error> {
        self.keyspace.engine.put_bytes(self.key(key), value.encode().into()).await
    }

    /// As [`Engine::delete`](crate::Engine::delete).
    pub async fn delete(&self, key: &K) -> Result<bool, Error> {
        self.keyspace.engine.delete(self.key(key)).await
    }

    /// As [`Engine::update`](crate::Engine::update). A value that cannot be decoded is an error,
    /// and is left unchanged.
    pub async fn update(
        &self,
        key: &K,
        mut change: impl FnMut(Option<V>) -> Option<V>,
    ) -> Result<Option<V>, Error> {
        let change = |bytes: Option<&[u8]>| {
            Ok(change(self.value(key, bytes)?).map(|new| new.encode().into()))
        };
        self.value(key, self.keyspace.engine.try_update(&self.key(key), change).await?.as_deref())
    }

    /// As [`Engine::scan`](crate::Engine::scan).
    pub fn scan(&self, range: impl RangeBounds<K>) -> TypedScan<K, V> {
        let range = (range.start_bound().map(bytes_of), range.end_bound().map(bytes_of));
        TypedScan { scan: self.keyspace.scan(range), typed: self.clone() }
    }

    /// Scans the rows whose tuple keys begin with the elements `first`.
    pub fn scan_prefix(&self, first: &impl Key) -> TypedScan<K, V> {
        TypedScan { scan: self.keyspace.scan(with_prefix(bytes_of(first))), typed: self.clone() }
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

impl<K, V> Clone for Typed<K, V> {
    fn clone(&self) -> Typed<K, V> {
        Typed { keyspace: self.keyspace.clone(), types: PhantomData }
    }
}

impl<K, V> std::fmt::Debug for Typed<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Typed").field(&self.keyspace).finish()
    }
}
