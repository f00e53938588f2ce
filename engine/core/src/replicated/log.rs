//! Reads and writes the rows of one state machine.
//!
//! All reads have a timeout of their own, because such reads never block their thread, which is usually a lane.

use super::format::{Fit, Layout, Manifest, Position, Record};
use crate::background::within;
use crate::batch::WriteBatch;
use crate::engine::Engine;
use crate::entry::{Expect, KeyValue};
use crate::error::Error;
use crate::lock::Lock;
use crate::options::ReadOptions;
use crate::scan::Scan;
use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;

/// A snapshot up to this size stays in memory on its way to or from the rows.
const SPOOL_MEMORY_BYTES: usize = 1 << 20;

/// The most rows that one batch deletes.
const DELETIONS_MAX: u64 = 512;

/// Why a machine without a valid head cannot be used.
pub(super) const NO_HEAD: &str =
    "its log was deleted or overwritten; open it again with the initial state";

/// Why a copy stops whose state is not the result of the stored log.
pub(super) const DIVERGED: &str = "the log no longer has the commands that this copy has applied, as after a restored \
    backup, a forced recovery or the deletion of its keys, or another version has stored its state; open it again \
    with the initial state";

#[derive(Clone)]
pub(super) struct Log {
    pub(super) engine: Engine,
    pub(super) name: Arc<str>,
    pub(super) layout: Layout,
}

impl Log {
    pub(super) fn new(engine: &Engine, name: &str) -> Result<Log, Error> {
        let layout = Layout(engine.keyspace(name).key(""));
        engine.check_key(&layout.chunk(0, 0))?;
        Ok(Log { engine: engine.clone(), name: name.into(), layout })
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

    /// A batch that replaces the manifest if it is still `old`.
    pub(super) fn manifest_swap(&self, old: Manifest, new: Manifest) -> WriteBatch {
        let (key, value, mut batch) = (self.layout.manifest(), old.encode(), WriteBatch::new());
        let expect =
            if old == Manifest::default() { Expect::Absent } else { Expect::Value(&value) };
        batch.require(&key, expect).put(&key, new.encode());
        batch
    }

    pub(super) async fn is_snapshot_requested(&self) -> Result<bool, Error> {
        Ok(self.get(self.layout.request()).await?.is_some())
    }

    /// True if `position` is the start of the log, or that of the head, a record or the snapshot.
    pub(super) async fn has(&self, position: Position) -> Result<bool, Error> {
        let is_same = |other: Position| (other.index, other.id) == (position.index, position.id);
        if position.index == 0 || is_same(self.head().await?) {
            return Ok(true);
        }
        let record = self.get(self.layout.record(position.index)).await?.and_then(Record::decode);
        Ok(record.is_some_and(|it| is_same(it.end))
            || self.manifest().await?.snapshot.is_some_and(|it| is_same(it.position)))
    }

    /// True if the first record after `position` continues it, or it is the head.
    pub(super) async fn continues(&self, position: Position) -> Result<bool, Error> {
        if self.head().await? == position {
            return Ok(true);
        }
        let mut later = self.scan(self.layout.records(position.index, u64::MAX)).reverse().limit(1);
        let next = later.next().await.transpose()?.and_then(|row| self.record_of(Ok(row)).ok());
        Ok(next.is_some_and(|record| record.fit(position) == Fit::Continuation))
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

    /// False if a condition of `batch` does not hold.
    pub(super) async fn write_if_met(&self, batch: WriteBatch) -> Result<bool, Error> {
        match self.engine.write(batch).await {
            Err(Error::Unmet { .. }) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Deletes the rows of `range` in fenced batches. A late deletion without a fence could hit a log that was created anew.
    pub(super) async fn delete(&self, lock: &Lock, mut range: KeyRange) -> Result<(), Error> {
        loop {
            let rows = self.scan(range.clone()).keys_only().limit(DELETIONS_MAX).into_vec().await?;
            let Some(last) = rows.last() else { return Ok(()) };
            range.start = KeyRange::successor(&last.key);
            let mut batch = WriteBatch::new();
            batch.fence(lock);
            for row in rows {
                batch.delete(row.key);
            }
            self.engine.write(batch).await?;
        }
    }

    /// Sleeps, under any executor.
    pub(super) async fn pause(&self, time: Duration) {
        within(self.engine.runtimes(), time, std::future::pending::<()>()).await;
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

    /// The error of a program with the version `own`, if `what` happened by one with the version `newer`.
    pub(super) fn outdated(&self, what: &str, newer: u32, own: u32) -> Error {
        self.error(format!(
            "{what} by version {newer} of the program, and this is version {own}; run version {newer}, or set \
             `StateMachine::SNAPSHOT_VERSION` to {newer} here to give up what only that version knows"
        ))
    }

    fn read_error(&self, error: Error) -> Error {
        match error {
            Error::WrongType { key, .. } => self.foreign(&key),
            other => other,
        }
    }

    pub(super) fn foreign(&self, key: &[u8]) -> Error {
        let key = key.escape_ascii();
        self.error(format!(
            "something else has written the row `{key}`; delete it, and open the machine again"
        ))
    }
}

/// The error for a failure of a [`Log::spool`].
pub(super) fn spool_error(error: std::io::Error) -> Error {
    Error::Storage(format!("cannot buffer the snapshot of a state machine: {error}"))
}
