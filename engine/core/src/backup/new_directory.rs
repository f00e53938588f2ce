//! The data directory that a restore fills: shard after shard, with all rows in key order.

use super::BackupError;
use super::restore::RestoreOptions;
use super::store_order::{CHUNK_BYTES, PageReorderer};
use crate::backup::file::clock::BackupClock;
use crate::backup::file::format::BackupHeader;
use crate::backup::file::layers::LayerShard;
use crate::config::node_options::NodeOptions;
use crate::data::directory::{Directory, RESTORING_FILE};
use crate::data::directory::{JOURNAL, STORE};
use crate::node::bootstrap_together;
use bytes::Bytes;
use flotilla_router::cluster::upgrade::Marks;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::raft::{HardState, Index, Term};
use flotilla_shard::{
    Descriptor, FORMAT_21, FORMAT_22, FORMAT_OLDEST, FORMAT_WITH_USERS, Format, KeyRange, NodeId,
};
use flotilla_storage::fs::{FileSystem, RealFs};
use flotilla_storage::journal::{Change, Journal, JournalOptions, Write};
use flotilla_storage::store::{
    Checkpointer, Import, ImportDone, ImportEnd, RowsCheck, Store, StoreError, StoreMetrics,
    StoreOptions, push_row,
};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Index and term of the entry that the restored rows are attributed to. It is in no Raft log, so
/// replicas that join later get a snapshot.
const APPLIED: (u64, u64) = (1, 1);

/// A new data directory that a restore is filling.
pub(super) struct NewDirectory {
    directory: Directory,
    journal: Journal,
    checkpointer: Checkpointer,
    /// The shard being filled, followed by the remaining shards.
    shards: VecDeque<Descriptor>,
    import: Option<Import>,
    check: RowsCheck,
    chunk: Vec<u8>,
    /// Bytes of rows since the last report of progress.
    added_bytes: usize,
    pages: PageReorderer,
    /// Range, version counter and metadata of the backup's shards that overlap the shard being
    /// filled.
    sources: Vec<(KeyRange, u64, ShardMeta)>,
    /// Converts the rows of the backup's current shard to wall time; `None` if they keep their clock.
    converter: Option<BackupClock>,
    /// Any session that may have written before the backup started before this time.
    sessions_ms: u64,
    /// The initial journal records of all shards, written by `finish`.
    births: Vec<Write>,
    format: Format,
}

impl NewDirectory {
    pub(super) fn create(
        path: &Path,
        begin: &BackupHeader,
        options: &RestoreOptions,
    ) -> Result<NewDirectory, BackupError> {
        let node = NodeId(1);
        let mut node_options = NodeOptions::new(node, path.to_owned());
        let name = options.cluster_name.as_ref().unwrap_or(&begin.cluster_name);
        node_options.cluster_name.clone_from(name);
        let split_keys = options.split_keys.clone().unwrap_or_else(|| {
            begin.shards.iter().skip(1).map(|range| range.start.clone()).collect()
        });
        node_options.split_keys = Some(split_keys);
        let mut directory = Directory::open_incomplete(path, node).map_err(storage_error)?;
        let record =
            bootstrap_together(&[&node_options], &mut [&mut directory]).map_err(storage_error)?;
        let (journal, _) =
            Journal::open(Arc::new(RealFs), path.join(JOURNAL), JournalOptions::default())
                .map_err(storage_error)?;
        let (store, _) =
            Store::open(&path.join(STORE), StoreOptions::default(), StoreMetrics::new())
                .map_err(storage_error)?;
        let mut format = FORMAT_OLDEST;
        if begin.users.is_some() {
            // In this format a missing user list counts as data loss. It also locks out older
            // releases, which would admit every client.
            format = FORMAT_WITH_USERS;
            directory
                .set_marks(Marks { marked: format, ..Marks::default() })
                .map_err(storage_error)?;
        }
        let checkpointer = Checkpointer::start(store, Vec::new()).map_err(storage_error)?;
        Ok(NewDirectory {
            directory,
            journal,
            checkpointer,
            shards: record.descriptors().into(),
            import: None,
            check: RowsCheck::default(),
            chunk: Vec::new(),
            added_bytes: 0,
            pages: PageReorderer::new(path),
            sources: Vec::new(),
            converter: None,
            sessions_ms: begin.created_ms,
            births: Vec::new(),
            format,
        })
    }

    /// Begins a shard of the backup; its rows follow.
    pub(super) fn begin_source(&mut self, shard: &LayerShard) -> Result<(), BackupError> {
        let (meta, clock) = shard.meta()?;
        if meta.format > self.format {
            // Mark the directory with the new format before any data in that format is written.
            self.format = meta.format;
            let marks = Marks { marked: self.format, ..Marks::default() };
            self.directory.set_marks(marks).map_err(storage_error)?;
        }
        if self.format >= FORMAT_21 {
            self.checkpointer.store().use_table_files();
        }
        if self.format >= FORMAT_22 {
            self.checkpointer.store().record_expiries();
        }
        // A shard that stays as it was keeps its clock, by which its sessions and watches are timed too.
        let keeps_clock = self.shards[0].range == shard.range && clock.can_go_on();
        self.converter = (!keeps_clock).then_some(clock);
        let meta = if keeps_clock { meta } else { clock.record(meta) };
        self.sources.push((shard.range.clone(), shard.version, meta));
        Ok(())
    }

    /// Adds the next row. True if a chunk is complete.
    pub(super) fn add(&mut self, key: &Bytes, stored: &Bytes) -> Result<bool, BackupError> {
        while !self.shards[0].range.contains(key) {
            self.end_shard()?;
        }
        let converted = self.converter.map(|clock| clock.stored(key, stored)).transpose()?;
        let stored = converted.as_ref().unwrap_or(stored);
        if let Some((key, stored)) = self.pages.place(key, stored)? {
            self.load(&key, &stored)?;
        }
        self.added_bytes += key.len() + stored.len();
        let is_full = self.added_bytes >= CHUNK_BYTES;
        self.added_bytes %= CHUNK_BYTES;
        Ok(is_full)
    }

    /// Appends a row to the current chunk. Rows must come in the store's key order.
    fn load(&mut self, key: &Bytes, stored: &Bytes) -> Result<(), BackupError> {
        self.check.add_row(key, stored);
        push_row(&mut self.chunk, key, stored);
        if self.chunk.len() >= CHUNK_BYTES { self.write_chunk() } else { Ok(()) }
    }

    /// Ends the backup's shard with this `range`, and completes the new shards that end within the
    /// range.
    pub(super) fn end_source(&mut self, range: &KeyRange) -> Result<(), BackupError> {
        let is_through = |shard: &Descriptor| match (&shard.range.end, &range.end) {
            (_, None) => true,
            (Some(end), Some(through)) => end <= through,
            (None, Some(_)) => false,
        };
        while self.shards.front().is_some_and(is_through) {
            self.end_shard()?;
        }
        Ok(())
    }

    /// Writes the initial records of all shards to the journal, and marks the directory as
    /// complete.
    pub(super) fn finish(mut self) -> Result<(), BackupError> {
        self.checkpointer.shutdown().map_err(storage_error)?;
        self.journal.write(&self.births).map_err(storage_error)?;
        self.journal.sync().map_err(storage_error)?;
        self.directory.set_bootstrapped().map_err(storage_error)?;
        let mark = self.directory.path().join(RESTORING_FILE);
        std::fs::remove_file(&mark)?;
        Ok(RealFs.sync_name(&mark)?)
    }

    /// Waits until all files are closed, so that the caller can delete them.
    pub(super) fn abandon(self) {
        drop(self.import);
        // The caller has an earlier error to report.
        let _ = self.checkpointer.shutdown();
    }

    fn write_chunk(&mut self) -> Result<(), BackupError> {
        let descriptor = &self.shards[0];
        let import = self.import.get_or_insert_with(|| {
            // Collection pages are stored outside of their shard's key range.
            self.checkpointer.handle().import(descriptor.group, KeyRange::whole())
        });
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        if chunk.is_empty() {
            return Ok(());
        }
        wait(|done| import.write(chunk, done))
    }

    fn end_shard(&mut self) -> Result<(), BackupError> {
        while let Some(rows) = self.pages.next_held()? {
            rows.iter().try_for_each(|(key, stored)| self.load(key, stored))?;
        }
        self.write_chunk()?;
        let import = self.import.take().expect("writing begins it");
        let descriptor = self.shards.pop_front().expect("the present one");
        let birth = ShardMeta::new(descriptor.clone()).encode();
        let group = descriptor.group;
        let end = descriptor.range.end.clone();
        let (version, meta) = self.meta(descriptor);

        let check = std::mem::take(&mut self.check);
        let (rows, digest) = (check.rows(), check.digest());
        let whole = ImportEnd { applied: APPLIED, version, meta: meta.encode(), rows, digest };
        wait(|done| import.verify(whole, done))?;
        wait(|done| import.swap(done)).map(drop)?;

        let (index, term) = APPLIED;
        let state = HardState { term: Term(term), commit: Index(index), ..HardState::default() };
        let append = Change::Append { state: Some(state.encode()), entries: Vec::new() };
        for change in [Change::Birth { meta: birth }, append, Change::Compact { index, term }] {
            self.births.push(Write { group, ticket: 0, change });
        }
        // Keep the backup's shards that extend beyond this shard: the next shard needs them.
        self.sources.retain(|(range, ..)| match (&range.end, &end) {
            (None, Some(_)) => true,
            (Some(source), Some(end)) => source > end,
            (_, None) => false,
        });
        Ok(())
    }

    /// Derives the version counter and metadata of a new shard from the backup's shards that
    /// overlap it.
    fn meta(&self, descriptor: Descriptor) -> (u64, ShardMeta) {
        if let [(range, version, meta)] = &self.sources[..]
            && *range == descriptor.range
        {
            let meta = ShardMeta { descriptor, members: None, ..meta.clone() };
            return (*version, meta);
        }
        let (mut version, mut merged) = (0, ShardMeta::new(descriptor));
        let mut sessions_ms = self.sessions_ms;
        for (_, source, meta) in &self.sources {
            version = version.max(*source);
            merged.format = merged.format.max(meta.format);
            merged.stamp_ms = merged.stamp_ms.max(meta.stamp_ms);
            merged.ceiling_ms = merged.ceiling_ms.max(meta.ceiling_ms);
            merged.expiring_until_ms = merged.expiring_until_ms.max(meta.expiring_until_ms);
            sessions_ms = sessions_ms.max(meta.sessions.latest_ms());
        }
        merged.sessions = SessionTable::refusing(sessions_ms);
        (version, merged)
    }
}

/// Waits for a step of the checkpoint thread.
fn wait<T: Send + 'static>(step: impl FnOnce(ImportDone<T>)) -> Result<T, BackupError> {
    let (sender, receiver) = channel();
    step(Box::new(move |result| drop(sender.send(result))));
    let result = receiver.recv();
    let closed = |_| StoreError::Closed { why: "its thread has ended".to_owned() };
    result.map_err(closed).and_then(|result| result).map_err(storage_error)
}

fn storage_error(error: impl std::fmt::Display) -> BackupError {
    BackupError::Unstored(error.to_string())
}
