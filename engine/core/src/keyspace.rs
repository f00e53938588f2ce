//! Keyspaces: the keys with one prefix, as a map of their own.

use crate::engine::{Engine, Transaction};
use crate::entry::{Entry, KeyValue, Version};
use crate::error::Error;
use crate::keys::{Keys, with_prefix};
use crate::options::{PutOptions, ReadOptions};
use crate::scan::Scan;
use crate::view::View;
use crate::watch::{Watch, WatchPosition};
use bytes::Bytes;
use flotilla_shard::KeyRange;

/// The keys that begin with a name and a slash. Its methods take and return keys without
/// this prefix.
///
/// Nothing is stored about a keyspace: it exists as long as it has keys. For batches and
/// transactions, which may span several keyspaces, [`Keyspace::key`] and [`Keyspace::range`] return
/// the full keys.
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let (jobs, done) = (db.keyspace("jobs"), db.keyspace("done"));
/// jobs.put("17", "mail").await?;
/// assert_eq!(db.get("jobs/17").await?, jobs.get("17").await?);
///
/// let mut batch = flotilla::WriteBatch::new();
/// batch.delete(jobs.key("17")).put(done.key("17"), "sent");
/// db.write(batch).await?;
/// assert_eq!((jobs.count(..).await?, done.first(..).await?.unwrap().key), (0, "17".into()));
/// # db.shutdown().await
/// # }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct Keyspace {
    pub(crate) engine: Engine,
    prefix: Bytes,
}

pub(crate) fn prefix_of(name: &[u8]) -> Vec<u8> {
    let escaped = name.iter().flat_map(|byte| match byte {
        b'/' => b"%2F",
        b'%' => b"%25",
        other => std::slice::from_ref(other),
    });
    escaped.chain(b"/").copied().collect()
}

/// The full keys of `range`, whose bounds lack `prefix`.
pub(crate) fn range_below(prefix: &[u8], range: KeyRange) -> KeyRange {
    if prefix.is_empty() {
        return range;
    }
    let full = |key: Bytes| Bytes::from([prefix, &key].concat());
    KeyRange::new(full(range.start), range.end.map(full).or_else(|| with_prefix(prefix).end))
}

#[allow(clippy::missing_errors_doc, reason = "they are those of the engine's methods")]
impl Keyspace {
    pub(crate) fn new(engine: Engine, name: &[u8]) -> Keyspace {
        Keyspace { engine, prefix: prefix_of(name).into() }
    }

    /// A keyspace within this one.
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> Keyspace {
        Keyspace { engine: self.engine.clone(), prefix: self.key(prefix_of(name.as_ref())) }
    }

    /// The full key, with the keyspace's prefix, for use with the engine, batches and transactions.
    pub fn key(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix[..], key.as_ref()].concat().into()
    }

    /// The range of full keys, with the keyspace's prefix, for use with the engine, batches and
    /// transactions.
    pub fn range<K>(&self, range: impl Keys<K>) -> KeyRange {
        range_below(&self.prefix, range.into_range())
    }

    /// The latest rows of this keyspace.
    pub fn view(&self) -> View {
        self.at(&self.engine)
    }

    /// The rows of this keyspace in `source`: a reference to a snapshot, a transaction, or a [`View`] of one.
    pub fn at(&self, source: impl Into<View>) -> View {
        source.into().below(self.prefix.clone())
    }

    /// As [`Transaction::put`].
    pub fn put_in(&self, tx: &Transaction, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        tx.put(self.key(key), value);
    }

    /// As [`Transaction::delete`].
    pub fn delete_in(&self, tx: &Transaction, key: impl AsRef<[u8]>) {
        tx.delete(self.key(key));
    }

    /// As [`Engine::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.engine.get(self.key(key)).await
    }

    /// As [`Engine::get_with`].
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>, Error> {
        self.engine.get_with(self.key(key), options).await
    }

    /// As [`Engine::contains_key`].
    pub async fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.engine.contains_key(self.key(key)).await
    }

    /// As [`Engine::put`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        self.engine.put(self.key(key), value).await
    }

    /// As [`Engine::put_with`].
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        self.engine.put_with(self.key(key), value, options).await
    }

    /// As [`Engine::expire_with`].
    pub async fn expire_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        self.engine.expire_with(self.key(key), options).await
    }

    /// As [`Engine::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.engine.delete(self.key(key)).await
    }

    /// As [`Engine::add`].
    pub async fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        self.engine.add(self.key(key), number).await
    }

    /// As [`Engine::update`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&[u8]>) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        self.engine.update(self.key(key), change).await
    }

    /// As [`Engine::scan`].
    pub fn scan<K>(&self, range: impl Keys<K>) -> Scan {
        self.engine.scan(self.range(range)).below(self.prefix.clone())
    }

    /// As [`Engine::scan_prefix`].
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Scan {
        self.scan(with_prefix(prefix))
    }

    /// As [`Engine::first`].
    pub async fn first<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        self.scan(range).limit(1).next().await.transpose()
    }

    /// As [`Engine::last`].
    pub async fn last<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        self.scan(range).reverse().limit(1).next().await.transpose()
    }

    /// As [`Engine::count`]; `count(..)` is the size of the keyspace.
    pub async fn count<K>(&self, range: impl Keys<K>) -> Result<u64, Error> {
        self.engine.count(self.range(range)).await
    }

    /// As [`Engine::delete_range`].
    pub async fn delete_range<K>(&self, range: impl Keys<K>) -> Result<(), Error> {
        self.engine.delete_range(self.range(range)).await
    }

    /// Deletes all keys of the keyspace, as [`Engine::delete_range`] does.
    pub async fn clear(&self) -> Result<(), Error> {
        self.delete_range(..).await
    }

    /// As [`Engine::watch`].
    pub async fn watch<K>(&self, range: impl Keys<K>) -> Result<Watch, Error> {
        Ok(self.engine.watch(self.range(range)).await?.below(self.prefix.clone()))
    }

    /// As [`Engine::watch_from`]; [`Error::InvalidArgument`] for the position of a watch of other keys.
    pub async fn watch_from(&self, position: &WatchPosition) -> Result<Watch, Error> {
        if !self.range(..).covers(position.range()) {
            let words =
                "the position is that of a watch outside of this keyspace: give it to the engine";
            return Err(Error::InvalidArgument(words.to_owned()));
        }
        Ok(self.engine.watch_from(position).await?.below(self.prefix.clone()))
    }
}
