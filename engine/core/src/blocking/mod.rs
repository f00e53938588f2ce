//! The engine for programs without async: the same calls, which block until they have a result.
//!
//! A call parks its thread while the engine's threads work. In an async runtime this would block other
//! tasks of the thread: use [`Engine`] there.

/// Generates blocking methods that wait for the async methods of the same name on a field.
macro_rules! waiting {
    ($field:ident: $owner:literal; $(fn $name:ident$(<$kind:ident>)?($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("As [`", $owner, "::", stringify!($name), "`].")]
        pub fn $name$(<$kind>)?(&self, $($argument: $type),*) -> Result<$result, Error> {
            wait(self.$field.$name($($argument),*))
        }
    )*};
}

mod keyspace;
mod lock;
mod procedure;
mod replicated;
mod snapshot;
mod transaction;
mod view;
mod watches;

pub use keyspace::{BlockingKeyspace, BlockingTyped, BlockingTypedScan};
pub use lock::BlockingLock;
pub use replicated::BlockingReplicated;
pub use snapshot::{BlockingSnapshot, BlockingSnapshotScan};
pub use transaction::{BlockingOpenTransaction, BlockingTransaction};
pub use view::{BlockingTypedView, BlockingView};
pub use watches::BlockingWatch;

use crate::background::wait;
use crate::batch::{Applied, WriteBatch};
use crate::cluster_nodes::{ClusterNodes, NodeOrder};
use crate::engine::{LoadError, Loaded, PlacementPlan};
use crate::entry::{Cas, Entry, Expect, KeyValue, Version};
use crate::error::Error;
use crate::keys::Keys;
use crate::options::{PutOptions, ReadOptions};
use crate::scan::Scan;
use crate::session::Session;
use crate::session::{SessionName, WriteName};
use crate::status::Status;
use crate::{Builder, ClusterShard, Consistency, Engine, GroupId};
use bytes::Bytes;
use flotilla_router::cluster::planner::LeaderPreference;
use flotilla_router::cluster::verify::{VerifyProgress, VerifyReport};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// An [`Engine`] with blocking calls. Each method has the effect, result and errors of the method of the
/// same name there.
///
/// Do not call it on the threads of an async runtime. Gets and scans read the store on the caller's
/// thread, unless they have their own timeout: see [`Engine::with_blocking_reads`].
///
/// ```
/// # use flotilla_engine as flotilla;
/// # let directory = tempfile::tempdir().unwrap();
/// let db = flotilla::BlockingEngine::open(directory.path())?;
/// db.put("key", "value")?;
/// assert!(db.delete("key")?);
/// assert_eq!(db.get("key")?, None);
/// db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct BlockingEngine {
    engine: Engine,
    /// A handle to the same engine that reads the store on the caller's thread.
    reader: Engine,
}

impl Engine {
    /// The same engine for programs without async.
    pub fn blocking(&self) -> BlockingEngine {
        BlockingEngine::new(self.clone())
    }
}

impl BlockingEngine {
    pub(crate) fn new(engine: Engine) -> BlockingEngine {
        BlockingEngine { reader: engine.with_blocking_reads(), engine }
    }

    /// As [`Engine::open`].
    pub fn open(directory: impl AsRef<Path>) -> Result<BlockingEngine, Error> {
        Engine::builder(directory).start_blocking()
    }

    /// The engine for async code.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// As [`Engine::with_timeout`].
    pub fn with_timeout(&self, timeout: Duration) -> BlockingEngine {
        BlockingEngine::new(self.engine.with_timeout(timeout))
    }

    /// As [`Engine::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        wait(self.reader.get(key))
    }

    /// As [`Engine::get_with`].
    pub fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>, Error> {
        wait(self.reader.get_with(key, options))
    }

    /// As [`Engine::contains_key`].
    pub fn contains_key(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        wait(self.reader.contains_key(key))
    }

    /// As [`Engine::first`].
    pub fn first<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        wait(self.reader.first(range))
    }

    /// As [`Engine::last`].
    pub fn last<K>(&self, range: impl Keys<K>) -> Result<Option<KeyValue>, Error> {
        wait(self.reader.last(range))
    }

    /// As [`Engine::count`].
    pub fn count<K>(&self, range: impl Keys<K>) -> Result<u64, Error> {
        wait(self.engine.count(range))
    }

    /// As [`Engine::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        wait(self.engine.get_many(keys))
    }

    /// As [`Engine::get_many_with`].
    pub fn get_many_with<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        options: &ReadOptions,
    ) -> Result<Vec<Option<Entry>>, Error> {
        wait(self.engine.get_many_with(keys, options))
    }

    /// As [`Engine::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Version, Error> {
        wait(self.engine.put(key, value))
    }

    /// As [`Engine::put_bytes`].
    pub fn put_bytes(&self, key: Bytes, value: Bytes) -> Result<Version, Error> {
        wait(self.engine.put_bytes(key, value))
    }

    /// As [`Engine::put_with`].
    pub fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        wait(self.engine.put_with(key, value, options))
    }

    /// As [`Engine::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        wait(self.engine.delete(key))
    }

    /// As [`Engine::delete_range`].
    pub fn delete_range<K>(&self, range: impl Keys<K>) -> Result<(), Error> {
        wait(self.engine.delete_range(range))
    }

    /// As [`Engine::expire`].
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        wait(self.engine.expire(key, ttl))
    }

    /// As [`Engine::expire_at`].
    pub fn expire_at(&self, key: impl AsRef<[u8]>, time: SystemTime) -> Result<bool, Error> {
        wait(self.engine.expire_at(key, time))
    }

    /// As [`Engine::persist`].
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        wait(self.engine.persist(key))
    }

    /// As [`Engine::expire_with`].
    pub fn expire_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        wait(self.engine.expire_with(key, options))
    }

    /// As [`Engine::add`].
    pub fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        wait(self.engine.add(key, number))
    }

    /// As [`Engine::update`].
    pub fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&[u8]>) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        wait(self.reader.update(key, change))
    }

    /// As [`Engine::read_modify_write`].
    pub fn read_modify_write(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&Entry>) -> Option<Bytes>,
    ) -> Result<Option<Version>, Error> {
        wait(self.engine.read_modify_write(key, change))
    }

    /// As [`Engine::session`].
    pub fn session(&self, name: SessionName) -> BlockingSession {
        BlockingSession { session: self.engine.session(name) }
    }

    /// As [`Engine::compare_and_swap`].
    pub fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expect: Expect<'_>,
        new: Option<Bytes>,
    ) -> Result<Cas, Error> {
        wait(self.engine.compare_and_swap(key, expect, new))
    }

    /// As [`Engine::write`].
    pub fn write(&self, batch: WriteBatch) -> Result<Version, Error> {
        wait(self.engine.write(batch))
    }

    /// As [`Engine::apply`].
    pub fn apply(&self, batch: WriteBatch) -> Result<Applied, Error> {
        wait(self.engine.apply(batch))
    }

    /// As [`Engine::load`].
    pub fn load<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        rows: impl IntoIterator<Item = (K, V)>,
        on_progress: impl FnMut(Loaded),
    ) -> Result<Loaded, LoadError> {
        wait(self.engine.load(rows, on_progress))
    }

    /// As [`Engine::scan`], as an iterator.
    pub fn scan<K>(&self, range: impl Keys<K>) -> BlockingScan {
        BlockingScan { scan: self.reader.scan(range) }
    }

    /// As [`Engine::scan_prefix`], as an iterator.
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingScan {
        BlockingScan { scan: self.reader.scan_prefix(prefix) }
    }

    /// As [`Engine::snapshot`].
    pub fn snapshot<K>(&self, range: impl Keys<K>) -> Result<BlockingSnapshot, Error> {
        Ok(BlockingSnapshot { snapshot: wait(self.reader.snapshot(range))? })
    }

    /// As [`Engine::status`].
    pub fn status(&self) -> Status {
        self.engine.status()
    }

    /// As [`Engine::subscribe`]. [`borrow`](watch::Receiver::borrow) returns the latest status.
    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.engine.subscribe()
    }

    /// As [`Engine::shards`].
    pub fn shards(&self) -> Result<Vec<ClusterShard>, Error> {
        wait(self.engine.shards())
    }

    /// As [`Engine::split`].
    pub fn split(&self, key: impl AsRef<[u8]>) -> Result<GroupId, Error> {
        wait(self.engine.split(key))
    }

    /// As [`Engine::split_in_halves`].
    pub fn split_in_halves(&self, shard: GroupId) -> Result<GroupId, Error> {
        wait(self.engine.split_in_halves(shard))
    }

    /// As [`Engine::merge`].
    pub fn merge(&self, one: GroupId, other: GroupId) -> Result<GroupId, Error> {
        wait(self.engine.merge(one, other))
    }

    /// As [`Engine::verify`].
    pub fn verify(&self) -> Result<VerifyReport, Error> {
        wait(self.engine.verify())
    }

    /// As [`Engine::assess_damage`].
    pub fn assess_damage(&self, shard: GroupId) -> Result<Option<crate::DataLoss>, Error> {
        wait(self.engine.assess_damage(shard))
    }

    /// As [`Engine::discard_damage`].
    pub fn discard_damage(&self, loss: &crate::DataLoss) -> Result<crate::DataLoss, Error> {
        wait(self.engine.discard_damage(loss))
    }

    /// As [`Engine::replay_losses`].
    pub fn replay_losses(&self) -> Vec<crate::ReplayLoss> {
        self.engine.replay_losses()
    }

    /// As [`Engine::trust_replica`].
    pub fn trust_replica(&self, shard: GroupId, node: crate::NodeId) -> Result<(), Error> {
        wait(self.engine.trust_replica(shard, node))
    }

    /// As [`Engine::verify_with`].
    pub fn verify_with(
        &self,
        on_progress: impl FnMut(VerifyProgress) + Send,
    ) -> Result<VerifyReport, Error> {
        wait(self.engine.verify_with(on_progress))
    }

    /// As [`Engine::nodes`].
    pub fn nodes(&self) -> Result<ClusterNodes, Error> {
        wait(self.engine.nodes())
    }

    /// As [`Engine::order_node`].
    pub fn order_node(&self, order: NodeOrder) -> Result<ClusterNodes, Error> {
        wait(self.engine.order_node(order))
    }

    /// As [`Engine::placement_plan`].
    pub fn placement_plan(&self) -> Result<PlacementPlan, Error> {
        wait(self.engine.placement_plan())
    }

    /// As [`Engine::pause_placement`].
    pub fn pause_placement(&self) -> Result<(), Error> {
        wait(self.engine.pause_placement())
    }

    /// As [`Engine::resume_placement`].
    pub fn resume_placement(&self) -> Result<(), Error> {
        wait(self.engine.resume_placement())
    }

    /// As [`Engine::prefer_leaders`].
    pub fn prefer_leaders(&self, preference: LeaderPreference) -> Result<(), Error> {
        wait(self.engine.prefer_leaders(preference))
    }

    /// As [`Engine::listen`].
    pub fn listen(&self, address: SocketAddr) -> Result<SocketAddr, Error> {
        self.engine.listen(address)
    }

    /// As [`Engine::shutdown`].
    pub fn shutdown(&self) -> Result<(), Error> {
        wait(self.engine.shutdown())
    }

    /// As [`Engine::temporary`].
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// let db = flotilla::BlockingEngine::temporary()?;
    /// assert_eq!(db.get("key")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn temporary() -> Result<BlockingEngine, Error> {
        Builder::temporary().start_blocking()
    }

    /// As [`Engine::connect`].
    ///
    /// ```no_run
    /// # use flotilla_engine as flotilla;
    /// let db = flotilla::BlockingEngine::connect(["10.0.0.1:7101", "10.0.0.2:7101"])?;
    /// db.put("key", "value")?;
    /// db.shutdown()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<BlockingEngine, Error> {
        Engine::client(addresses).connect_blocking()
    }
}

/// A [`Session`] with blocking calls.
#[derive(Clone, Debug)]
pub struct BlockingSession {
    session: Session,
}

impl BlockingSession {
    /// As [`Session::put`].
    pub fn put(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        wait(self.session.put(name, key, value))
    }

    /// As [`Session::put_with`].
    pub fn put_with(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        wait(self.session.put_with(name, key, value, options))
    }

    /// As [`Session::write`].
    pub fn write(&self, name: WriteName, batch: WriteBatch) -> Result<Version, Error> {
        wait(self.session.write(name, batch))
    }

    /// As [`Session::delete`].
    pub fn delete(&self, name: WriteName, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        wait(self.session.delete(name, key))
    }

    /// As [`Session::compare_and_swap`].
    pub fn compare_and_swap(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        expect: Expect<'_>,
        new: Option<Bytes>,
    ) -> Result<Cas, Error> {
        wait(self.session.compare_and_swap(name, key, expect, new))
    }
}

impl Builder {
    /// As [`Builder::start`], but blocks until the engine runs.
    ///
    /// # Errors
    ///
    /// As [`Builder::start`].
    pub fn start_blocking(self) -> Result<BlockingEngine, Error> {
        wait(self.start()).map(BlockingEngine::new)
    }
}

/// An iterator over rows; see [`Scan`].
#[must_use = "a scan reads nothing until it is iterated"]
#[derive(Debug)]
pub struct BlockingScan {
    scan: Scan,
}

impl BlockingScan {
    /// As [`Scan::limit`].
    pub fn limit(self, rows: u64) -> BlockingScan {
        BlockingScan { scan: self.scan.limit(rows) }
    }

    /// As [`Scan::after`].
    pub fn after(self, key: impl AsRef<[u8]>) -> BlockingScan {
        BlockingScan { scan: self.scan.after(key) }
    }

    /// As [`Scan::keys_only`].
    pub fn keys_only(self) -> BlockingScan {
        BlockingScan { scan: self.scan.keys_only() }
    }

    /// As [`Scan::skip_collections`].
    pub fn skip_collections(self) -> BlockingScan {
        BlockingScan { scan: self.scan.skip_collections() }
    }

    /// As [`Scan::reverse`].
    pub fn reverse(self) -> BlockingScan {
        BlockingScan { scan: self.scan.reverse() }
    }

    /// As [`Scan::timeout`].
    pub fn timeout(self, timeout: Duration) -> BlockingScan {
        BlockingScan { scan: self.scan.timeout(timeout) }
    }

    /// As [`Scan::consistency`].
    pub fn consistency(self, consistency: Consistency) -> BlockingScan {
        BlockingScan { scan: self.scan.consistency(consistency) }
    }
}

impl Iterator for BlockingScan {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        wait(self.scan.next())
    }
}

impl DoubleEndedIterator for BlockingScan {
    fn next_back(&mut self) -> Option<Self::Item> {
        wait(self.scan.next_back())
    }
}
