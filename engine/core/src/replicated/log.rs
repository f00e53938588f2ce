//! Creates and reads the rows of one state machine.
//!
//! All reads have a timeout of their own, because such reads never block their thread, which is usually a lane.

use super::format::{Layout, Manifest, Position, Record};
use crate::engine::Engine;
use crate::entry::KeyValue;
use crate::error::Error;
use crate::options::{PutOptions, ReadOptions};
use crate::scan::Scan;
use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::sync::Arc;
use tempfile::SpooledTempFile;

/// A snapshot up to this size stays in memory on its way to or from the rows.
const SPOOL_MEMORY_BYTES: usize = 1 << 20;

/// Why a machine without a valid head cannot be used.
pub(super) const NO_HEAD: &str = "its log was deleted or overwritten; open it again";

/// Why a copy stops whose state is not the result of the stored log.
pub(super) const DIVERGED: &str = "the log no longer has the commands that this copy has applied, as after a restored \
    backup or a forced recovery; open it again with the initial state";

#[derive(Clone)]
pub(super) struct Log {
    pub(super) engine: Engine,
    pub(super) name: Arc<str>,
    pub(super) layout: Layout,
}

impl Log {
    /// Creates the head if the keyspace is empty.
    pub(super) async fn open(engine: &Engine, name: &str) -> Result<Log, Error> {
        let prefix = engine.keyspace(name).key("");
        let log = Log { engine: engine.clone(), name: name.into(), layout: Layout(prefix.clone()) };
        engine.check_key(&log.layout.chunk(0, 0))?;
        let first = log.scan(KeyRange::prefix(prefix)).keys_only().limit(1).into_vec().await?;
        if first.is_empty() {
            let (head, options) = (Position::default().encode(), PutOptions::new().if_absent());
            engine.put_with(log.layout.head(), head, &options).await?;
        } else if log.get(log.layout.head()).await?.and_then(Position::decode).is_none() {
            return Err(
                log.error("its keyspace holds other rows; choose another name, or delete them")
            );
        }
        Ok(log)
    }

    pub(super) async fn head(&self) -> Result<Position, Error> {
        let value = self.get(self.layout.head()).await?;
        value.and_then(Position::decode).ok_or_else(|| self.error(NO_HEAD))
    }

    pub(super) async fn manifest(&self) -> Result<Manifest, Error> {
        let key = self.layout.manifest();
        match self.get(key.clone()).await? {
            Some(value) => Manifest::decode(value).ok_or_else(|| self.foreign(&key)),
            None => Ok(Manifest::default()),
        }
    }

    pub(super) fn record_of(&self, row: Result<KeyValue, Error>) -> Result<Record, Error> {
        let KeyValue { key, value, .. } = row.map_err(|error| self.read_error(error))?;
        let record = Record::decode(value).filter(|it| self.layout.record(it.end.index) == key);
        record.ok_or_else(|| self.foreign(&key))
    }

    pub(super) async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Error> {
        let options = ReadOptions::new().timeout(self.engine.request_timeout());
        let entry = self.engine.get_with(key, &options).await;
        Ok(entry.map_err(|error| self.read_error(error))?.map(|entry| entry.value))
    }

    pub(super) fn scan(&self, range: KeyRange) -> Scan {
        self.engine.scan(range).timeout(self.engine.request_timeout())
    }

    /// A buffer for a snapshot. A large one moves to a file without a name, which no crash leaves behind.
    pub(super) fn spool(&self) -> SpooledTempFile {
        match self.engine.first_node() {
            Some(node) => tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES, node.directory()),
            None => tempfile::spooled_tempfile(SPOOL_MEMORY_BYTES),
        }
    }

    pub(super) fn error(&self, why: impl Into<String>) -> Error {
        Error::StateMachine { name: self.name.to_string(), why: why.into() }
    }

    fn read_error(&self, error: Error) -> Error {
        match error {
            Error::WrongType { key, .. } => self.foreign(&key),
            other => other,
        }
    }

    fn foreign(&self, key: &[u8]) -> Error {
        let key = key.escape_ascii();
        self.error(format!(
            "something else has written the row `{key}`; undo that, or restore a backup"
        ))
    }
}

/// The error for a failure of a [`Log::spool`].
pub(super) fn spool_error(error: std::io::Error) -> Error {
    Error::Storage(format!("cannot buffer the snapshot of a state machine: {error}"))
}
