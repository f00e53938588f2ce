//! Keyspaces whose keys and values have types: a thin layer that converts, and adds nothing to what is stored.
//!
//! Import [`Key`] and [`Value`] to implement them for types of your own.

mod encoding;
mod view;

pub use encoding::{Key, Value};
pub use view::{TypedScan, TypedView};

use crate::engine::Transaction;
use crate::entry::{KeyValue, Version};
use crate::error::Error;
use crate::keyspace::{Keyspace, prefix_of};
use crate::view::View;
use bytes::Bytes;
use std::marker::PhantomData;
use std::ops::RangeBounds;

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

impl Keyspace {
    /// This keyspace with types.
    pub fn typed<K: Key, V: Value>(&self) -> Typed<K, V> {
        Typed { keyspace: self.clone(), types: PhantomData }
    }
}

/// The full key of `key` in the keyspace with this name, as [`Typed::key`] returns it. It needs no
/// engine, so [procedures](crate::Procedure) can use it.
pub fn key(keyspace: impl AsRef<[u8]>, key: &impl Key) -> Bytes {
    let mut bytes = prefix_of(keyspace.as_ref());
    key.encode(&mut bytes);
    bytes.into()
}

fn key_of<K: Key>(mut bytes: &[u8]) -> Result<K, String> {
    let key = K::decode(&mut bytes).filter(|_| bytes.is_empty());
    key.ok_or_else(|| format!("its key is not a valid {}", std::any::type_name::<K>()))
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

    /// The inverse of [`Typed::key`].
    pub fn decode_key(&self, full_key: impl AsRef<[u8]>) -> Result<K, Error> {
        let own = full_key.as_ref().strip_prefix(&self.keyspace.key("")[..]);
        let key = own.ok_or_else(|| "its key is of another keyspace".to_owned()).and_then(key_of);
        key.map_err(|why| Error::WrongType { key: Bytes::copy_from_slice(full_key.as_ref()), why })
    }

    /// Decodes a row that the untyped keyspace has returned, or else one with a [full key](Typed::key).
    ///
    /// If `K` has text or bytes, a full key may also be a valid key without the prefix, and is then
    /// taken as that. Use [`Typed::decode_key`] for such keys.
    pub fn decode(&self, row: &KeyValue) -> Result<(K, V), Error> {
        match row.key.strip_prefix(&self.keyspace.key("")[..]) {
            Some(own) if key_of::<K>(&row.key).is_err() => {
                self.view().decode(&KeyValue { key: row.key.slice_ref(own), ..row.clone() })
            }
            _ => self.view().decode(row),
        }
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
        self.view().scan(range)
    }

    /// Scans the rows whose tuple keys begin with the elements `first`.
    pub fn scan_prefix(&self, first: &impl Key) -> TypedScan<K, V> {
        self.view().scan_prefix(first)
    }

    /// As [`Keyspace::view`].
    pub fn view(&self) -> TypedView<K, V> {
        self.keyspace.view().typed()
    }

    /// As [`Keyspace::at`].
    pub fn at(&self, source: impl Into<View>) -> TypedView<K, V> {
        self.keyspace.at(source).typed()
    }

    /// As [`Transaction::put`].
    pub fn put_in(&self, tx: &Transaction, key: &K, value: &V) {
        tx.put(self.key(key), value.encode());
    }

    /// As [`Transaction::delete`].
    pub fn delete_in(&self, tx: &Transaction, key: &K) {
        tx.delete(self.key(key));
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
