//! Replacing all rows of one shard by rows from another store.
//!
//! Chunks are loaded into new, unreferenced tables, verified, and swapped in by one durable commit
//! that writes the shard's record. Each step is a short job of the checkpoint thread, so that
//! checkpoints of all shards continue in between, and no checkpoint of this shard runs during its
//! swap.
//!
//! Invariants:
//!
//! * Readers see the old rows before the swap and the new ones after it, never a mixture. Older
//!   snapshots keep the old rows.
//! * The rows are durable before they are reported as verified. A failure of the file before
//!   verification ends the import. After verification the swap is retried until it has certainly
//!   happened, unless the loaded rows are found damaged first: that ends the import too.
//! * A swap begins a new generation of the shard: memtables that belong to the old rows are never
//!   merged into the new rows.
//! * The tables of an unfinished import are dropped with the import, or on the next opening.
//!
//! What is absent: the source of the chunks, and when to swap.

use std::sync::Arc;

use bytes::Bytes;
use crossbeam_channel::Sender;
use flotilla_mutation::{Mutation, planted};

use super::chunk::{self, Digest};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::catalog::contents;
use crate::store::catalog::table_files::Destination;
use crate::store::checkpoint::message::WorkerMessage;
use crate::store::error::StoreError;
use crate::store::record::{Extent, ShardState};
use crate::store::snapshot::Committed;
use crate::store::table::TableId;
use crate::store::table::file::reader::TableFile;
use crate::store::table::file::writer::FileWriter;
use crate::store::table::row_tables;
use crate::store::table::summary::Summary;
use crate::store::table::totals::Totals;
use crate::store::{Shard, Store};

/// Maximum bytes of imported rows written without an fsync: a checkpoint in between has to sync
/// them too.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Failed reads of the loaded rows before the swap, after which they count as lost to bad sectors.
const READ_FAILURES_MAX: u32 = 3;

/// Expected totals of an import, and the metadata recorded with its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportEnd {
    /// Index and term of the last command whose effects are in the rows.
    pub applied: (u64, u64),
    /// The shard's version counter after the last applied command.
    pub version: u64,
    /// The opaque metadata that the layer above records with the rows.
    pub meta: Bytes,
    /// Total number of rows.
    pub rows: u64,
    /// [`Export::digest`](crate::store::Export::digest) of all rows.
    pub digest: u64,
}

/// Callback for the result of an import step. Called on the checkpoint thread, so it should only
/// forward the result and return.
pub type ImportDone<T> = Box<dyn FnOnce(Result<T, StoreError>) + Send>;

/// One step of an import.
pub(crate) enum ImportStep {
    Write(Bytes, ImportDone<()>),
    Verify(ImportEnd, ImportDone<()>),
    Swap(ImportDone<Shard>),
    Drop,
}

impl ImportStep {
    /// Reports to the caller that the step will not run.
    pub(crate) fn refuse(self, error: StoreError) {
        match self {
            ImportStep::Write(_, done) | ImportStep::Verify(_, done) => done(Err(error)),
            ImportStep::Swap(done) => done(Err(error)),
            ImportStep::Drop => {}
        }
    }
}

/// An import that replaces the rows of one shard. If it is dropped before the swap, nothing
/// changes.
///
/// Steps run in the order of the calls. After a failed step all later ones fail too; a new import
/// may be started.
pub struct Import {
    pub(crate) id: u64,
    pub(crate) group: GroupId,
    pub(crate) range: KeyRange,
    pub(crate) sender: Sender<WorkerMessage>,
}

impl Import {
    /// Loads the next chunk of [`Export::next`](crate::store::Export::next). Checksums, order and
    /// range of its keys are verified first.
    pub fn write(&self, chunk: Bytes, done: ImportDone<()>) {
        self.send(ImportStep::Write(chunk, done));
    }

    /// Compares the loaded rows with the count and digest in `end`, and makes them durable.
    pub fn verify(&self, end: ImportEnd, done: ImportDone<()>) {
        self.send(ImportStep::Verify(end, done));
    }

    /// Replaces the shard's rows with the verified rows in one durable commit, and passes a new
    /// shard for them to `done`. Memtables of the old shard that were submitted earlier are merged
    /// first; later ones are neither merged nor reported.
    ///
    /// While the disk fails, the swap stays pending. It is certain to happen, with three
    /// exceptions: the verified rows are found damaged or the shard is removed, either of which
    /// ends the import; or the store is shut down, after which only the file shows the outcome.
    pub fn swap(&self, done: ImportDone<Shard>) {
        self.send(ImportStep::Swap(done));
    }

    fn send(&self, step: ImportStep) {
        let (group, range) = (self.group, self.range.clone());
        if let Err(unsent) =
            self.sender.send(WorkerMessage::Import { id: self.id, group, range, step })
            && let WorkerMessage::Import { step, .. } = unsent.0
        {
            step.refuse(StoreError::Closed { why: "the store was shut down".to_owned() });
        }
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        self.send(ImportStep::Drop);
    }
}

/// One table of an import. Until levels are allowed there is only one. The first is always in redb, since
/// the shard may turn out to be small.
struct Piece {
    table: TableId,
    /// The start of its clip, which ends where the next one starts.
    start: Bytes,
    totals: Totals,
    /// Holds the table, if it is a complete file.
    file: Option<Arc<TableFile>>,
}

/// State of an import on the checkpoint thread.
pub(crate) struct ImportTask {
    group: GroupId,
    range: KeyRange,
    /// The file's opening in which the import began.
    opening: u64,
    /// The tables with the rows written so far, in key order.
    pieces: Vec<Piece>,
    /// The last table, if it is an unfinished file.
    writer: Option<FileWriter>,
    /// The commit of the swap was attempted, and may have taken effect.
    is_swapping: bool,
    digest: Digest,
    last_key: Option<Bytes>,
    unsynced_bytes: usize,
    /// The record to be swapped in, once verified.
    verified: Option<Arc<ShardState>>,
    /// Number of failed reads of the loaded rows since they were verified.
    read_failures: u32,
    failed: Option<StoreError>,
}

impl ImportTask {
    pub(crate) fn new(store: &Store, group: GroupId, range: KeyRange) -> ImportTask {
        ImportTask {
            group,
            range,
            opening: store.redb().health().opening(),
            pieces: Vec::new(),
            writer: None,
            is_swapping: false,
            digest: Digest::default(),
            last_key: None,
            unsynced_bytes: 0,
            verified: None,
            read_failures: 0,
            failed: None,
        }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn is_swapping(&self) -> bool {
        self.is_swapping && self.failed.is_none()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = TableId> {
        self.pieces.iter().map(|piece| piece.table)
    }

    fn error(&self, what: impl Into<String>) -> StoreError {
        StoreError::Import { group: self.group, what: what.into() }
    }

    /// Ends the import after a failure: the content of the table is unknown.
    fn fail(&mut self, error: StoreError) -> StoreError {
        let later = match &error {
            StoreError::Import { .. } => error.clone(),
            error => self.error(error.to_string()),
        };
        self.failed.get_or_insert(later);
        self.writer = None;
        self.pieces.iter_mut().for_each(|piece| piece.file = None);
        error
    }

    fn check_alive(&mut self, store: &Store) -> Result<(), StoreError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        if store.redb().health().opening() != self.opening {
            let error = self.error("the store file failed and was reopened in the meantime");
            return Err(self.fail(error));
        }
        Ok(())
    }

    /// Loads one chunk.
    ///
    /// # Errors
    ///
    /// Any error except [`StoreError::Import`] is a disk failure: reopen the file.
    pub(crate) fn write(&mut self, store: &Store, chunk: &Bytes) -> Result<(), StoreError> {
        self.check_alive(store)?;
        if self.verified.is_some() {
            let error = self.error("a chunk arrived after the end");
            return Err(self.fail(error));
        }
        let rows = match self.check(chunk) {
            Ok(rows) => rows,
            Err(what) => {
                let error = self.error(what);
                return Err(self.fail(error));
            }
        };
        if rows.is_empty() {
            return Ok(());
        }
        let result = self.load(store, &rows, chunk.len());
        if let Err(error) = result {
            return Err(self.fail(error));
        }
        for (key, stored) in &rows {
            self.digest.add(key, stored);
        }
        self.last_key = rows.last().map(|(key, _)| Bytes::copy_from_slice(key));
        store.metrics().import_bytes_total.inc_by(chunk.len() as u64);
        Ok(())
    }

    fn check(&self, chunk: &Bytes) -> Result<Vec<(Bytes, Bytes)>, String> {
        let rows = chunk::decode(chunk)?;
        let mut last = self.last_key.as_ref();
        for (key, _) in &rows {
            if !self.range.encloses(key) {
                return Err("a key is outside of the shard's range".to_owned());
            }
            if last.is_some_and(|last| last >= key) {
                return Err("keys are out of order".to_owned());
            }
            last = Some(key);
        }
        Ok(rows)
    }

    fn load(
        &mut self,
        store: &Store,
        rows: &[(Bytes, Bytes)],
        chunk_bytes: usize,
    ) -> Result<(), StoreError> {
        let redb = store.redb();
        let bytes_max = match self.writer {
            Some(_) => redb.table_bytes(Destination::File),
            None => redb.options().piece_bytes,
        };
        let is_full = |piece: &Piece| redb.uses_levels() && piece.totals.bytes >= bytes_max;
        if self.pieces.last().is_none_or(is_full) {
            let start = if self.pieces.is_empty() { &self.range.start } else { &rows[0].0 };
            let (start, totals) = (Bytes::copy_from_slice(start), Totals::default());
            if !self.pieces.is_empty() {
                self.finish_file()?;
                redb.switch_to_files()?;
                self.writer = redb.writes_files().then(|| redb.begin_file());
            }
            let table = self
                .writer
                .as_ref()
                .map_or_else(|| create_table(store), |writer| Ok(writer.id()))?;
            self.pieces.push(Piece { table, start, totals, file: None });
            self.unsynced_bytes = 0;
        }
        let piece = self.pieces.last_mut().expect("there is a table");
        rows.iter().for_each(|(key, stored)| piece.totals.add(key, stored));
        if let Some(writer) = &mut self.writer {
            return rows.iter().try_for_each(|(key, stored)| writer.push(key, stored));
        }
        let table = piece.table;
        store.redb().commit_unreferenced(|transaction| {
            row_tables::append(transaction, table, |appender| {
                rows.iter().try_for_each(|(key, stored)| appender.push(key, stored))
            })
        })?;
        self.unsynced_bytes += chunk_bytes;
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            store.redb().commit_unchanged()?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn finish_file(&mut self) -> Result<(), StoreError> {
        if let Some((writer, piece)) = self.writer.take().zip(self.pieces.last_mut()) {
            piece.file = Some(writer.finish(&Summary::default())?);
        }
        Ok(())
    }

    /// Compares the loaded rows with `end`, and makes them durable.
    ///
    /// # Errors
    ///
    /// As [`ImportTask::write`].
    pub(crate) fn verify(&mut self, store: &Store, end: ImportEnd) -> Result<(), StoreError> {
        self.check_alive(store)?;
        let ImportEnd { applied, version, meta, rows, digest } = end;
        if self.digest != (Digest { rows, value: digest }) {
            let error = self.error(format!(
                "{} rows with digest {:016x} were written, {rows} with {digest:016x} were sent",
                self.digest.rows, self.digest.value,
            ));
            return Err(self.fail(error));
        }
        let synced = self.finish_file().and_then(|()| store.redb().commit_unchanged());
        if let Err(error) = synced.and_then(|()| self.check_tables(store)) {
            return Err(self.fail(error));
        }
        let ends = self.pieces.iter().skip(1).map(|next| Some(next.start.clone()));
        let extent = |(piece, end): (&Piece, Option<Bytes>)| Extent {
            table: piece.table,
            clip: KeyRange { start: piece.start.clone(), end },
            totals: Some(piece.totals),
            seal: piece.file.as_ref().map(|file| file.seal),
        };
        let base = self.pieces.iter().zip(ends.chain([self.range.end.clone()])).map(extent);
        let mut state = ShardState { applied, version, ..ShardState::empty(self.group, meta) };
        state.set_levels(vec![base.collect()]);
        self.verified = Some(Arc::new(state));
        Ok(())
    }

    /// Checks that the tables contain all rows that were written.
    fn check_tables(&self, store: &Store) -> Result<(), StoreError> {
        let snapshot = store.redb().snapshot();
        for piece in &self.pieces {
            let rows = match piece.table.is_file() {
                true if store.redb().files.folder.is_gone(piece.table) => 0,
                true => continue,
                false => row_tables::count(&snapshot.transaction, piece.table)?,
            };
            if rows != piece.totals.rows {
                return Err(self.error(format!("the table holds {rows} rows")));
            }
        }
        Ok(())
    }

    /// Swaps in the verified rows.
    ///
    /// # Errors
    ///
    /// [`StoreError::Import`] if the rows are not verified, or were damaged since: nothing has
    /// changed, and retrying cannot help. After any other error, reopen the file and call this
    /// again.
    pub(crate) fn swap(&mut self, store: &Store) -> Result<Shard, StoreError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let Some(state) = self.verified.clone() else {
            return Err(self.error("the rows were not verified"));
        };
        let redb = store.redb();
        let mut before = redb.snapshot();
        if before.state(self.group) != Some(&state) {
            // Check the table again: it was durable, so the swap would reference it whatever has
            // failed since. The record in the file shows that the swap has not happened yet, and
            // damage is permanent, so the import can end on damage.
            if let Err(error) = self.check_tables(store) {
                // Limit the retries: other work is queued behind this swap.
                self.read_failures += u32::from(error.is_io());
                if !is_damage(&error) && self.read_failures < READ_FAILURES_MAX {
                    return Err(error);
                }
                redb.forget_expected(self.group);
                let error = self.error(format!("the loaded rows are lost: {error}"));
                return Err(self.fail(error));
            }
            self.is_swapping = true;
            replace_record(store, &state, None)?;
            before = redb.snapshot();
        }
        redb.forget_expected(self.group);
        redb.health().forget(self.group);
        store.metrics().imports_total.inc();
        assert!(before.state(self.group) == Some(&state), "the swap was published");
        store.key_counts().refresh(redb, self.group);
        Ok(store.attach(self.range.clone(), &state))
    }
}

/// Replaces the record of a shard with `state` in one durable commit, which begins a new generation
/// and removes the record of `gift`. Call [`RedbFile::forget_expected`] once the outcome is known.
///
/// # Errors
///
/// As [`RedbFile::commit`].
///
/// [`RedbFile::forget_expected`]: crate::store::catalog::RedbFile::forget_expected
/// [`RedbFile::commit`]: crate::store::catalog::RedbFile::commit
pub(crate) fn replace_record(
    store: &Store,
    state: &Arc<ShardState>,
    gift: Option<GroupId>,
) -> Result<(), StoreError> {
    let redb = store.redb();
    if let Some(old) = store.registered(state.group) {
        old.keep_snapshot(redb.snapshot());
    }
    redb.expect_record(state.group, Some(state.clone()));
    if planted(Mutation::InstallInTwoHalves) {
        record_without_rows(store, state)?;
    }
    redb.commit(|transaction, current| {
        contents::write_record(transaction, state)?;
        gift.into_iter().try_for_each(|gift| contents::remove_record(transaction, gift))?;
        let (states, replaced) = (vec![state.clone()], vec![state.group]);
        let removed = gift.into_iter().collect();
        Ok(Committed { states, removed, replaced, ..Committed::unchanged(current) })
    })
}

/// Records a shard without its rows, in a commit of its own: a planted bug.
fn record_without_rows(store: &Store, state: &ShardState) -> Result<(), StoreError> {
    let rows = ShardState::empty(state.group, state.meta.clone());
    let half = ShardState { applied: state.applied, version: state.version, ..rows };
    store.redb().commit(|transaction, current| {
        contents::write_record(transaction, &half)?;
        let states = vec![Arc::new(half.clone())];
        Ok(Committed { states, replaced: vec![half.group], ..Committed::unchanged(current) })
    })
}

/// True if the error is permanent: the rows are damaged.
fn is_damage(error: &StoreError) -> bool {
    matches!(error, StoreError::Import { .. }) || error.is_structural()
}

/// Creates an empty table with a new number.
fn create_table(store: &Store) -> Result<TableId, StoreError> {
    let mut created = TableId(0);
    store.redb().commit(|transaction, current| {
        created = TableId(current.table_next);
        row_tables::open_mut(transaction, created)?;
        contents::write_table_next(transaction, created.0 + 1)?;
        Ok(Committed { table_next: created.0 + 1, ..Committed::default() })
    })?;
    Ok(created)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::trees::orphans::OrphanSweep;
    use crate::store::{RowChange, StoreMetrics, StoreOptions};

    /// The verified rows are lost before the swap: the import ends instead of retrying forever.
    #[test]
    fn rows_that_are_lost_before_the_swap_end_the_import() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| {
            let (options, metrics) = (StoreOptions::default(), StoreMetrics::new());
            std::fs::create_dir(dir.path().join(name)).unwrap();
            Store::open(&dir.path().join(name), options, metrics).unwrap().0
        };
        let (group, whole) = (GroupId(7), KeyRange::whole());
        let source = open("source");
        let mut sent = source.create_shard(group, whole.clone(), Bytes::new());
        let (key, value) = (Bytes::from("key"), Bytes::from("new"));
        sent.apply(vec![RowChange::Put { key, value, flags: 0, expires_at_ms: None }]);
        source.checkpoint(&[sent.freeze((9, 1), Bytes::new(), 0)]).unwrap();
        let mut export = source.export(group).unwrap().unwrap();

        let store = open("store");
        let mut loading = ImportTask::new(&store, group, whole);
        while let Some(chunk) = export.next(1000).unwrap() {
            loading.write(&store, &chunk).unwrap();
        }
        let rows = export.rows();
        let digest = export.digest();
        let end = ImportEnd { applied: (9, 1), version: 1, meta: Bytes::new(), rows, digest };
        loading.verify(&store, end).unwrap();
        store.redb().drop_orphans(&mut OrphanSweep::default()).unwrap();
        for _ in 0..2 {
            let error = loading.swap(&store).err().unwrap();
            assert!(matches!(error, StoreError::Import { .. }), "{error}");
        }
        assert_eq!(store.state(group), None, "no row was swapped in");
    }
}
