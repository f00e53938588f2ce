//! Reopening the file after a failure, and rewriting it if that does not help.
//!
//! Invariants:
//!
//! * After a failure the state of the file is confirmed by a small commit before it is relied on.
//! * A file that repeatedly refuses writes, although the disk works, is rewritten. Reads continue
//!   meanwhile. Shards that cannot be copied are marked as damaged, in the new file too, and the
//!   old file is kept.
//!
//! What is absent: how the new file is filled (`rewrite_file`).

use std::sync::Arc;

use super::contents::{self, Catalog, DamagedShard};
use super::create;
use super::rewrite_file;
use super::{DatabaseHandle, RedbFile};
use crate::store::database;
use crate::store::error::{StoreError, guarded};

impl RedbFile {
    /// Closes and reopens the file after a failure; what it contains then is authoritative. After
    /// repeated failures the file is rewritten.
    ///
    /// Older views return [`StoreError::Reopened`] for everything that they have not read yet.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened, or its state cannot be confirmed by a small commit; in the
    /// latter case it can be read. The outcome of earlier commits stays unknown, and this must be
    /// called again.
    pub(crate) fn reopen(&self) -> Result<(), StoreError> {
        let mut handle = self.handle.lock();
        // Abort any compaction: table numbers may be reused after the reopening, a full disk needs
        // the copy's space, and a rewrite needs its file name.
        self.discard_copy();
        handle.has_failed = false;
        self.metrics.reopens_total.inc();
        let opened = self.open_again(&mut handle);
        handle.failures.note_opening(&opened);
        let is_readable = handle.database.is_some();
        if handle.failures.should_rewrite(is_readable) {
            return self.rewrite(&mut handle);
        }
        opened
    }

    pub(super) fn open_again(&self, handle: &mut DatabaseHandle) -> Result<(), StoreError> {
        // Advance the number of the opening first, so that errors of readers of the closed file do
        // not count as disk failures.
        self.health.begin_opening();
        self.close(handle);
        let opened = database::open(&*self.file, self.options, &self.file_io);
        let (database, access) = match opened.map_err(StoreError::of_whole_file) {
            Err(error) if !error.is_of_whole_file() => {
                return Err(self.open_unwritable(handle, error));
            }
            opened => opened?,
        };
        if let Err(error) = contents::check_known(&database, access) {
            handle.database = Some(database);
            self.close(handle);
            if error.is_of_whole_file() {
                self.open_damaged(handle)?;
            }
            return Err(error);
        }
        // A failed sync may have left pages in the page cache that are not on disk. Commits are
        // two-phase: all pages but the header are synced before the header refers to them. So one
        // more successful commit, which writes the header, makes the state read here durable.
        if let Err(error) = guarded("confirm the reopened store", || contents::confirm(&database)) {
            // redb refuses all reads after a failed write.
            handle.database = Some(database);
            self.close(handle);
            return Err(self.open_unwritable(handle, error));
        }
        let loaded = guarded("read the shards", || contents::load(&database))
            .map_err(StoreError::of_whole_file)?;
        self.publish_reopened(loaded);
        (handle.database, handle.confirmed) = (Some(database), true);
        Ok(())
    }

    /// Opens the file for readers although writes fail with `error`. Its state is not confirmed.
    /// Returns the more relevant error: damage found now takes precedence over a disk failure.
    fn open_unwritable(&self, handle: &mut DatabaseHandle, error: StoreError) -> StoreError {
        let opened = contents::load_unwritable(&*self.file, self.options, &self.file_io, true);
        match opened.map_err(StoreError::of_whole_file) {
            Ok((database, loaded)) => {
                self.publish_reopened(loaded);
                (handle.database, handle.confirmed) = (Some(database), false);
                error
            }
            Err(damage) if damage.is_of_whole_file() => {
                if let Err(error) = self.open_damaged(handle) {
                    tracing::warn!(%error, "reading the damaged store file failed, too");
                }
                damage
            }
            Err(unread) => {
                tracing::warn!(error = %unread, "reading the store file failed, too");
                error
            }
        }
    }

    /// Opens a file with damaged records for reading, using the records of the last known commit
    /// from memory. If a later commit has taken effect, the rows do not match these records, which
    /// is detected.
    fn open_damaged(&self, handle: &mut DatabaseHandle) -> Result<(), StoreError> {
        let database =
            database::open_read_only(|| database::unwritable(&*self.file), &self.file_io)?;
        let transaction = guarded("begin reading", || database::begin_read(&database))?;
        let before = self.snapshot();
        let (states, table_next) = (before.states().cloned().collect(), before.table_next);
        self.publish_reopened(Catalog {
            transaction,
            states,
            damaged: Vec::new(),
            table_next,
            store_id: self.files.store_id(),
        });
        (handle.database, handle.confirmed) = (Some(database), false);
        Ok(())
    }

    /// Copies all intact shards into a new file that replaces the old one. Rows are served from the
    /// old file until then. Shards that cannot be copied are marked as damaged.
    ///
    /// # Errors
    ///
    /// If the disk fails: either nothing has changed, or the file must be reopened.
    fn rewrite(&self, handle: &mut DatabaseHandle) -> Result<(), StoreError> {
        let snapshot = self.snapshot();
        let source = rewrite_file::OldFile {
            snapshot: &snapshot,
            is_readable: handle.database.is_some(),
            damaged: self.health.damaged_records(),
            store_id: self.files.store_id(),
        };
        tracing::error!(
            is_readable = source.is_readable,
            "the store's file no longer accepts writes and is being rewritten"
        );
        let known = handle.failures.add_unreadable(self.health.unreadable());
        let unreadable = &mut handle.failures.unreadable;
        let lost = match rewrite_file::write(
            &source,
            unreadable,
            &*self.file,
            self.options,
            &self.metrics,
        ) {
            Ok(lost) => lost,
            Err(error) => {
                tracing::error!(%error, "rewriting the store's file failed");
                if *unreadable != known {
                    handle.failures.retry_soon();
                }
                return Err(error);
            }
        };
        drop(snapshot);
        self.health.begin_opening();
        self.close(handle);
        create::put_in_place(&*self.file, !lost.is_empty())?;
        self.file_io.replaced();
        let (database, _) = database::open(&*self.file, self.options, &self.file_io)?;
        let loaded = guarded("read the shards", || contents::load(&database))?;
        self.publish_reopened(loaded);
        (handle.database, handle.confirmed) = (Some(database), true);
        handle.failures.rewritten();
        self.metrics.renewals_total.inc();
        tracing::warn!(lost = lost.len(), "the store's file was rewritten");
        self.show_sizes();
        Ok(())
    }

    pub(crate) fn close(&self, handle: &mut DatabaseHandle) {
        // Errors while closing come from the same failing disk and need no reaction.
        if let Some(old) = handle.database.take()
            && let Err(error) = database::close(old, &self.file_io)
        {
            tracing::warn!(%error, "closing the failed store file returned an error");
        }
        self.file_io.refuse_writes(false);
    }

    fn publish_reopened(&self, mut loaded: Catalog) {
        self.files.folder.set_closed(false);
        self.files.note_damage(&mut loaded, &self.health.damaged_records());
        let Catalog { transaction, states, damaged, table_next, .. } = loaded;
        let before = self.snapshot();
        let mut generations = before.generations.clone();
        for (group, pending) in &*self.pending_records.lock() {
            let found = states.iter().find(|state| state.group == *group);
            if found == pending.as_ref() && before.state(*group) != pending.as_ref() {
                *Arc::make_mut(&mut generations).entry(*group).or_default() += 1;
            }
        }
        // Record the damage, or a shard whose record is now damaged would look like a shard without
        // rows.
        for DamagedShard { group, error } in damaged {
            let generation = generations.get(&group).copied().unwrap_or(0);
            self.health.mark_record_damaged(group, generation, &error, table_next);
        }
        // Clear the filters before publishing the snapshot: its tables may reuse the numbers of
        // tables that were lost.
        self.known.clear();
        self.publish(before.next(transaction, states, table_next, generations));
        self.show_sizes();
        self.health.reopened();
    }
}
