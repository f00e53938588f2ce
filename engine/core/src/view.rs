//! Views: one type for reading the latest rows, a snapshot, or a transaction.

use crate::engine::{Engine, OpenTransaction, Transaction};
use crate::entry::{Entry, KeyValue, check_string};
use crate::error::Error;
use crate::keys::{Keys, with_prefix};
use crate::keyspace::{prefix_of, range_below};
use crate::options::ReadOptions;
use crate::scan::Scan;
use crate::snapshot::Snapshot;
use bytes::Bytes;

/// Reads the rows of an [`Engine`], a [`Snapshot`] or a [`Transaction`], or those of one keyspace in
/// it. Code that takes a view works with all three.
///
/// In a transaction, a scan may or may not see own writes that are made ahead of it while it runs, so
/// do not insert there. The commit depends on all rows that the scan has fetched, up to a page more
/// than you took: use [`View::first`] or a [limit](Scan::limit) if you need few.
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let jobs = db.keyspace("jobs");
/// let (snapshot, tx) = (db.snapshot(..).await?, db.begin());
/// jobs.put("1", "mail").await?;
/// jobs.put_in(&tx, "2", "index");
/// for (view, count) in [(jobs.at(&snapshot), 0), (jobs.view(), 1), (jobs.at(&tx), 2)] {
///     assert_eq!(view.count(..).await?, count);
/// }
/// # db.shutdown().await
/// # }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct View {
    source: Source,
    prefix: Bytes,
}

#[derive(Clone, Debug)]
enum Source {
    Latest(Engine),
    Snapshot(Snapshot),
    Transaction(Transaction),
}

impl From<&Engine> for View {
    fn from(engine: &Engine) -> View {
        View { source: Source::Latest(engine.clone()), prefix: Bytes::new() }
    }
}

impl From<&Snapshot> for View {
    fn from(snapshot: &Snapshot) -> View {
        View { source: Source::Snapshot(snapshot.clone()), prefix: Bytes::new() }
    }
}

impl From<&Transaction> for View {
    fn from(transaction: &Transaction) -> View {
        View { source: Source::Transaction(transaction.clone()), prefix: Bytes::new() }
    }
}

impl From<&OpenTransaction> for View {
    fn from(transaction: &OpenTransaction) -> View {
        transaction.view()
    }
}

impl From<&View> for View {
    fn from(view: &View) -> View {
        view.clone()
    }
}

#[allow(clippy::missing_errors_doc, reason = "they are those of the source's reads")]
impl View {
    /// The same source with another prefix.
    pub(crate) fn below(self, prefix: Bytes) -> View {
        View { prefix, ..self }
    }

    pub(crate) fn key(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix[..], key.as_ref()].concat().into()
    }

    /// The view of a [keyspace](Engine::keyspace) within this one.
    pub fn keyspace(&self, name: impl AsRef<[u8]>) -> View {
        self.clone().below(self.key(prefix_of(name.as_ref())))
    }

    /// As [`Engine::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        Ok(self.get_entry(key).await?.map(|entry| entry.value))
    }

    /// The value of `key` with its version and expiry. A transaction's own writes have
    /// [`Version::PENDING`](crate::Version::PENDING).
    pub async fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        Ok(self.entries(vec![self.key(key)]).await?.pop().flatten())
    }

    /// As [`Engine::get_many`].
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let keys = keys.into_iter().map(|key| self.key(key)).collect();
        let entries = self.entries(keys).await?;
        Ok(entries.into_iter().map(|entry| entry.map(|entry| entry.value)).collect())
    }

    async fn entries(&self, keys: Vec<Bytes>) -> Result<Vec<Option<Entry>>, Error> {
        let options = ReadOptions::default();
        let found = match &self.source {
            Source::Latest(engine) if keys.len() == 1 => {
                return Ok(vec![engine.get_with(&keys[0], &options).await?]);
            }
            Source::Latest(engine) => return Box::pin(engine.get_many_with(keys, &options)).await,
            Source::Snapshot(snapshot) => Box::pin(snapshot.entries(&keys)).await?,
            Source::Transaction(transaction) => transaction.entries(&keys).await?,
        };
        keys.iter().zip(&found).try_for_each(|(key, entry)| check_string(key, entry.as_ref()))?;
        Ok(found.into_iter().map(|entry| entry.map(Entry::from)).collect())
    }

    /// As [`Engine::contains_key`].
    pub async fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = self.key(key);
        Ok(match &self.source {
            Source::Latest(engine) => engine.contains_key(key).await?,
            Source::Snapshot(snapshot) => snapshot.entries(&[key]).await?[0].is_some(),
            Source::Transaction(transaction) => transaction.entries(&[key]).await?[0].is_some(),
        })
    }

    /// As [`Engine::scan`]. In a snapshot it returns only rows in the snapshot's range.
    pub fn scan<K>(&self, range: impl Keys<K>) -> Scan {
        let range = range_below(&self.prefix, range.into_range());
        let scan = match &self.source {
            Source::Latest(engine) => engine.scan(range),
            Source::Snapshot(snapshot) => snapshot.rows(&range),
            Source::Transaction(transaction) => transaction.rows(range),
        };
        scan.below(self.prefix.clone())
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

    /// As [`Engine::count`]. In a snapshot or a transaction it scans the keys.
    pub async fn count<K>(&self, range: impl Keys<K>) -> Result<u64, Error> {
        if let Source::Latest(engine) = &self.source {
            return engine.count(range_below(&self.prefix, range.into_range())).await;
        }
        let (mut keys, mut count) = (self.scan(range).keys_only(), 0);
        while keys.next().await.transpose()?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}
