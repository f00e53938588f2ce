//! Reading all rows of one shard as of its last checkpoint, to send them to another node.
//!
//! An export pins one published snapshot: later checkpoints do not change its rows, which match its
//! applied index. redb cannot reuse the pages of a pinned snapshot, so the file grows while an
//! export exists.
//!
//! A damaged row, or a number of rows that differs from the record, is an error and never part of
//! an export: damage of one replica must not spread to others.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prometheus::IntGauge;

use super::chunk::{self, Digest};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::error::{StoreError, guarded};
use crate::store::record::ShardState;
use crate::store::row;
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::merged_rows::MergedRows;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::row_tables::KeyOrder;
use crate::store::table::totals::Totals;

/// The rows of one shard as of its last checkpoint, returned in chunks.
pub struct Export {
    shard_rows: Arc<ShardRows>,
    /// Keeps the read transaction alive, and with it the redb pages of the exported rows.
    snapshot: Arc<ReadSnapshot>,
    state: Arc<ShardState>,
    last_key: Option<Bytes>,
    progress: ExportProgress,
    /// Progress at the end of each chunk, by the chunk's last key. An export can resume at these
    /// keys.
    ends: BTreeMap<Bytes, ExportProgress>,
    ended: bool,
    _open: OpenGauge,
    _pin: Arc<()>,
}

/// Digest and totals of the rows read so far.
#[derive(Clone, Copy, Default)]
struct ExportProgress {
    digest: Digest,
    totals: Totals,
}

impl ExportProgress {
    fn add(&mut self, key: &[u8], stored: &[u8]) {
        self.digest.add(key, stored);
        self.totals.add(key, stored);
    }
}

struct OpenGauge(IntGauge);

impl Drop for OpenGauge {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Store {
    /// Pins the rows of the last checkpoint of `group`. `None` if there was none yet.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] if the shard is damaged; others if the disk fails.
    pub fn export(&self, group: GroupId) -> Result<Option<Export>, StoreError> {
        let snapshot = self.redb().snapshot().only(group);
        let Some(shard_rows) = snapshot.shard(group, self.metrics())? else { return Ok(None) };
        let state = shard_rows.state.clone();
        let open = self.metrics().exports_open.clone();
        open.inc();
        Ok(Some(Export {
            shard_rows,
            snapshot,
            state,
            last_key: None,
            progress: ExportProgress::default(),
            ends: BTreeMap::new(),
            ended: false,
            _open: OpenGauge(open),
            _pin: self.redb().pin(),
        }))
    }
}

impl Export {
    /// Generation of the rows: see [`Shard::generation`](crate::store::Shard::generation).
    pub fn generation(&self) -> u64 {
        self.snapshot.generation(self.state.group)
    }

    /// Index and term of the last command whose effects are in the rows.
    pub fn applied(&self) -> (u64, u64) {
        self.state.applied
    }

    /// The shard's version counter after the last applied command.
    pub fn version(&self) -> u64 {
        self.state.version
    }

    /// The opaque metadata that the layer above recorded with the checkpoint.
    pub fn meta(&self) -> &Bytes {
        &self.state.meta
    }

    /// Total number of rows, exact unless there are levels.
    pub fn rows_estimate(&self) -> u64 {
        self.state.rows
    }

    /// Number of rows up to the current position of the export.
    pub fn rows(&self) -> u64 {
        self.progress.digest.rows
    }

    /// Digest of the rows up to the current position of the export.
    pub fn digest(&self) -> u64 {
        self.progress.digest.value
    }

    /// Key of the last row returned.
    pub fn last_key(&self) -> Option<&Bytes> {
        self.last_key.as_ref()
    }

    /// The next rows: as many as fit into `bytes_max`, at least one. `None` after the last row, if
    /// the rows match the record.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] for a damaged row, or if rows are missing; [`StoreError::Reopened`]
    /// if the file was reopened since, which ends the export.
    pub fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, StoreError> {
        if self.ended {
            return Ok(None);
        }
        let mut out = Vec::new();
        let mut progress = self.progress;
        let mut last = None;
        let ended = self.walk(self.last_key.as_deref(), |key, stored| {
            if !out.is_empty() && out.len() + chunk::row_bytes(key, stored) > bytes_max {
                return false;
            }
            chunk::put_row(&mut out, key, stored);
            progress.add(key, stored);
            last = Some(Bytes::copy_from_slice(key));
            true
        })?;
        let recorded = self.state.totals();
        // With levels, the totals are compared for each extent instead.
        if ended && !self.state.has_levels() && !recorded.matches(&progress.totals) {
            return Err(self.shard_rows.totals_mismatch(&recorded, &progress.totals));
        }
        self.ended = ended;
        let Some(last) = last else { return Ok(None) };
        self.progress = progress;
        self.ends.insert(last.clone(), progress);
        self.last_key = Some(last);
        Ok(Some(out.into()))
    }

    /// Resumes the export after the key `after`, or from the first row. Cheap for the last key of a
    /// chunk; for any other key, all rows up to it are read.
    ///
    /// # Errors
    ///
    /// As [`Export::next`].
    pub fn rewind_to(&mut self, after: Option<&[u8]>) -> Result<(), StoreError> {
        let progress = match after {
            None => ExportProgress::default(),
            Some(after) => match self.ends.get(after) {
                Some(progress) => *progress,
                None => {
                    let mut progress = ExportProgress::default();
                    self.walk(None, |key, stored| {
                        let included = key <= after;
                        if included {
                            progress.add(key, stored);
                        }
                        included
                    })?;
                    progress
                }
            },
        };
        self.progress = progress;
        self.last_key = after.map(Bytes::copy_from_slice);
        self.ended = false;
        Ok(())
    }

    /// Calls `show` for each row after the key `after`, until `show` returns false. Returns true if
    /// all rows were visited.
    fn walk(
        &self,
        after: Option<&[u8]>,
        mut show: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, StoreError> {
        let start = after.map_or_else(Bytes::new, KeyRange::successor);
        let rest = KeyRange { start, end: None };
        let walked = guarded("walk over rows", || {
            let mut order = KeyOrder::after(after);
            let levels = 0..self.shard_rows.levels().len();
            let mut rows = MergedRows::verified(&self.shard_rows, levels, rest);
            while let Some(entry) = rows.next(|_| ())? {
                let (key, stored) = (entry.key(), entry.stored());
                let row = row::decode_entry(key, stored)
                    .map_err(|what| self.shard_rows.corrupt(entry.position, what))?;
                if !order.accepts(key) {
                    return Err(self.shard_rows.broken("its rows are out of order".to_owned()));
                }
                if row.is_some() && !show(key, stored) {
                    return Ok(false);
                }
            }
            Ok(true)
        });
        self.shard_rows.report(None, walked)
    }
}

impl std::fmt::Debug for Export {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Export { state, progress, ended, .. } = self;
        formatter
            .debug_struct("Export")
            .field("group", &state.group)
            .field("applied", &state.applied)
            .field("rows", &progress.digest.rows)
            .field("ended", ended)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::catalog::contents::SHARDS_TABLE;
    use crate::store::record::Extent;
    use crate::store::snapshot::Committed;
    use crate::store::{RowChange, StoreMetrics, StoreOptions};

    /// The rows of a shard lie in parts of two tables, as after a merge of shards.
    #[test]
    fn an_export_walks_all_extents_and_nothing_outside_of_their_clips() {
        let (store, _) = Store::open_with_backend(
            Box::new(|| Ok(Box::new(redb::backends::InMemoryBackend::new()))),
            StoreOptions { cache_bytes: 1 << 20, ..StoreOptions::default() },
            StoreMetrics::new(),
        )
        .unwrap();
        let mut tables = Vec::new();
        for group in [GroupId(1), GroupId(2)] {
            let mut shard = store.create_shard(group, KeyRange::whole(), Bytes::new());
            let put = |row: u32| RowChange::Put {
                key: format!("{row:03}").into(),
                value: group.0.to_string().into(),
                flags: 0,
                expires_at_ms: None,
            };
            shard.apply((0..100).map(put).collect());
            store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
            tables.push(store.state(group).unwrap().extents[0].table);
        }
        let clip = |start: &'static str, end: &'static str| KeyRange::new(start, Some(end.into()));
        let extents = vec![
            Extent::new(tables[1], clip("010", "030")),
            Extent::new(tables[0], clip("050", "060")),
        ];
        let (group, meta) = (GroupId(3), Bytes::from_static(b"meta"));
        let state = ShardState {
            applied: (9, 2),
            version: 50,
            rows: 30,
            checksum: None,
            extents,
            ..ShardState::empty(group, meta)
        };
        let record = |transaction: &redb::WriteTransaction, current: &ReadSnapshot| {
            let mut records = transaction.open_table(SHARDS_TABLE).unwrap();
            records.insert(group.0, &state.encode()[..]).unwrap();
            let states = vec![Arc::new(state.clone())];
            Ok(Committed { states, table_next: current.table_next, ..Committed::default() })
        };
        store.redb().commit(record).unwrap();

        for bytes_max in [1, 100, 1 << 20] {
            let mut export = store.export(group).unwrap().unwrap();
            let mut keys = Vec::new();
            while let Some(chunk) = export.next(bytes_max).unwrap() {
                for (key, stored) in chunk::decode(&chunk).unwrap() {
                    let row = row::decode(&key, &stored).unwrap();
                    assert_eq!(row.value, if &key[..] < b"040".as_slice() { b"2" } else { b"1" });
                    keys.push(String::from_utf8(key.to_vec()).unwrap());
                }
            }
            let want = (10..30).chain(50..60).map(|row| format!("{row:03}"));
            assert_eq!(keys, want.collect::<Vec<_>>());
            assert_eq!((export.rows(), export.applied()), (30, (9, 2)));
        }
    }
}
