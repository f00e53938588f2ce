//! One step of merging LSM levels: the next rows of some levels are written into one new table of
//! the oldest of these levels.
//!
//! A step covers a *region* of keys. The region begins at the start of an extent of the oldest
//! level, and where possible ends at the end of one, so that tables neither keep splitting nor
//! shrink. In the other levels the region is cut out of the extents' clips.
//!
//! What is absent: the choice of the levels (`plan`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use redb::WriteTransaction;

use super::plan::LevelMerge;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::error::{StoreError, guarded};
use crate::store::file::RedbFile;
use crate::store::file::catalog;
use crate::store::file::filters::{self, Filter};
use crate::store::file::hidden::{HiddenBytes, SAMPLES};
use crate::store::file::levels::around;
use crate::store::file::merged_rows::{MergedRows, StoredEntry};
use crate::store::file::read_snapshot::{Committed, ReadSnapshot};
use crate::store::file::record::{Extent, ShardState, TableId};
use crate::store::file::row_tables::{self, RowAppender};
use crate::store::file::shard_rows::ShardRows;
use crate::store::file::totals::Totals;
use crate::store::row;

/// A step reads at most this many times the target size of a table, however little it writes.
pub(crate) const READ_TABLES_MAX: u64 = 3;

/// A base table larger than this many times the target size has its merged rows removed by each
/// step.
const LONG_TABLES: u64 = 4;

/// Result of one merge step.
#[derive(Debug, Default)]
pub(crate) struct MergedStep {
    /// The first key that was not merged; `None` if there is none.
    pub(crate) end: Option<Bytes>,
    /// The new table, unless no row was left.
    pub(crate) table: Option<TableId>,
    /// True if some unreferenced tables were not dropped.
    pub(crate) leaves_tables: bool,
}

/// The end of an extent of the oldest merged level: a key at which a step may stop.
struct Border {
    end: Bytes,
    /// The merge step must stop at this border: the keys after it need no merging in this step.
    must_stop: bool,
}

/// Copies the rows of a region.
struct Copier<'a> {
    rows: &'a ShardRows,
    /// Index of the first extent of the base, if the base is the oldest merged level.
    base: Option<usize>,
    /// Provides the target size of tables, and shows whether a shutdown is waiting.
    redb: &'a RedbFile,
    borders: std::iter::Peekable<std::vec::IntoIter<Border>>,
    /// Totals of the rows read from each extent, by the extent's index.
    taken: BTreeMap<usize, Totals>,
    taken_bytes: u64,
    written: Totals,
    first: Option<Bytes>,
    last: Vec<u8>,
    hashes: Vec<u64>,
    /// Maximum bytes to write, if the disk is nearly full.
    scarce_bytes: Option<u64>,
    /// Index of the oldest merged level, and the sampling interval: above the base, every n-th
    /// entry is looked up in the older levels.
    sampling: (usize, u64),
    hidden: HiddenBytes,
}

impl Store {
    /// Runs one merge step, which writes at most `scarce_bytes` if the disk is nearly full. Blocks
    /// on disk IO.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] if rows of the shard are damaged, which leaves everything as it was. After
    /// any other error the outcome is unknown: reopen the file.
    pub(crate) fn merge_levels(
        &self,
        merge: &LevelMerge,
        scarce_bytes: Option<u64>,
    ) -> Result<MergedStep, StoreError> {
        let (redb, metrics) = (self.redb(), self.metrics());
        let snapshot = redb.snapshot();
        let Some(rows) = snapshot.shard(merge.group, metrics)? else {
            return Ok(MergedStep::default());
        };
        let levels = rows.state.to_levels();
        let Some(start) = first_key(&levels[merge.levels.clone()], &merge.from) else {
            return Ok(MergedStep::default());
        };
        let mut copier =
            Copier { scarce_bytes, ..Copier::new(&rows, merge, &levels, &start, redb) };
        let from = KeyRange { start: start.clone(), end: None };
        let mut merged = MergedRows::verified(&rows, merge.levels.clone(), from);
        let mut step = MergedStep::default();
        let written_before = redb.written_bytes();
        // Verify rows before the transaction begins, so that their damage does not count as a
        // failure of the file.
        let verified = guarded("merge levels", || merged.peek().map(drop));
        rows.report(None, verified)?;
        redb.commit(|transaction, current| {
            let table = TableId(current.table_next);
            step.end = row_tables::append(transaction, table, |out| copier.fill(&mut merged, out))?;
            let region = KeyRange { start, end: step.end.clone() };
            let new = copier.extent(table, &region);
            step.table = new.as_ref().map(|extent| extent.table);
            match new {
                Some(_) if !merge.into_base => copier.add_filter(table),
                Some(_) => {}
                None => row_tables::delete(transaction, table)?,
            }
            current.verify(merge.group, metrics)?;
            let mut state = ShardState::clone(&rows.state);
            state.set_levels(copier.replaced(levels, merge, &region, new)?);
            step.leaves_tables = drop_unused(transaction, current, &rows.state, &state)?;
            copier.trim(transaction, current, merge, &state, &region)?;
            catalog::write_record(transaction, &state)?;
            catalog::write_table_next(transaction, table.0 + 1)?;
            let states = vec![Arc::new(state)];
            Ok(Committed { states, table_next: table.0 + 1, ..Committed::default() })
        })?;
        metrics.levels.merges_total.inc();
        metrics.levels.merge_bytes_total.inc_by(redb.written_bytes() - written_before);
        Ok(step)
    }
}

/// The key at which a step begins: the start of the first extent of the oldest level that has newer
/// rows above it. The search begins at `from` and wraps around.
fn first_key(levels: &[Vec<Extent>], from: &Bytes) -> Option<Bytes> {
    let (oldest, newer) = levels.split_last()?;
    let first_from = |from: &Bytes| {
        let starts = newer.iter().flatten().filter_map(|extent| {
            let is_behind = extent.clip.end.as_ref().is_none_or(|end| end > from);
            is_behind.then(|| (&extent.clip.start).max(from).clone())
        });
        starts.min()
    };
    let first = first_from(from).or_else(|| first_from(&Bytes::new()))?;
    let around = oldest.iter().find(|extent| extent.clip.encloses(&first));
    Some(around.map_or(first, |extent| extent.clip.start.clone()))
}

impl<'a> Copier<'a> {
    fn new(
        rows: &'a ShardRows,
        merge: &LevelMerge,
        levels: &[Vec<Extent>],
        start: &Bytes,
        redb: &'a RedbFile,
    ) -> Copier<'a> {
        let piece_bytes = redb.options().piece_bytes;
        let oldest = merge.levels.end - 1;
        let newer = || levels[merge.levels.start..oldest].iter().flatten();
        let belongs = |next: &Extent| {
            let is_small = next.totals.is_some_and(|totals| totals.bytes < piece_bytes / 4);
            is_small || newer().any(|extent| extent.clip.clip(&next.clip).is_some())
        };
        let behind = levels[oldest].iter().filter(|extent| extent.clip.start >= *start);
        let behind: Vec<&Extent> = behind.collect();
        let border = |(place, extent): (usize, &&Extent)| {
            let must_stop = behind.get(place + 1).is_some_and(|next| !belongs(next));
            Some(Border { end: extent.clip.end.clone()?, must_stop })
        };
        let borders: Vec<Border> = behind.iter().enumerate().filter_map(border).collect();
        let totals = levels[merge.levels.clone()].iter().flatten().filter_map(|it| it.totals);
        let every = totals.map(|totals| totals.rows).sum::<u64>().div_ceil(SAMPLES).max(1);
        Copier {
            rows,
            base: merge.into_base.then(|| rows.levels()[oldest].start),
            redb,
            borders: borders.into_iter().peekable(),
            taken: BTreeMap::new(),
            taken_bytes: 0,
            written: Totals::default(),
            first: None,
            last: Vec::new(),
            hashes: Vec::new(),
            scarce_bytes: None,
            sampling: (oldest, every),
            hidden: HiddenBytes::new(piece_bytes),
        }
    }

    /// Copies rows until the region ends. Returns the first key after the region; `None` if no rows
    /// are left.
    fn fill(
        &mut self,
        merged: &mut MergedRows,
        out: &mut RowAppender<'_>,
    ) -> Result<Option<Bytes>, StoreError> {
        loop {
            let Some(key) = merged.peek()? else { return Ok(None) };
            if let Some(end) = self.end_before(key) {
                return Ok(Some(end));
            }
            let (taken, taken_bytes) = (&mut self.taken, &mut self.taken_bytes);
            let entry = merged.next(|entry| {
                let (key, stored) = (entry.key.value(), entry.stored.value());
                *taken_bytes += (key.len() + stored.len()) as u64;
                taken.entry(entry.position).or_default().add(key, stored);
            })?;
            if let Some(entry) = entry {
                self.copy(&entry, out)?;
            }
        }
    }

    /// The end of the merge step's key region, if the region ends before `key`.
    fn end_before(&mut self, key: &[u8]) -> Option<Bytes> {
        let piece_bytes = self.piece_bytes();
        let bytes_max = self.scarce_bytes.unwrap_or(piece_bytes);
        while let Some(border) = self.borders.next_if(|border| &border.end[..] <= key) {
            if border.must_stop || self.written.bytes >= bytes_max / 2 {
                return Some(border.end);
            }
        }
        let is_full = self.written.bytes >= bytes_max;
        let is_long = self.taken_bytes >= piece_bytes * READ_TABLES_MAX;
        // A shutdown, a gift or an adoption ends the step's key region early, at any key but the
        // region's first.
        let is_cut_short =
            self.taken_bytes > 0 && (self.redb.is_stopping() || self.redb.awaited.any());
        (is_full || is_long || is_cut_short).then(|| Bytes::copy_from_slice(key))
    }

    fn piece_bytes(&self) -> u64 {
        self.redb.options().piece_bytes
    }

    /// Copies an entry, except for tombstones and expired rows that are merged into the base. A
    /// damaged row of the base is copied as it is, because it would look deleted if it were left
    /// out.
    fn copy(&mut self, entry: &StoredEntry, out: &mut RowAppender<'_>) -> Result<(), StoreError> {
        let (key, stored) = (entry.key.value(), entry.stored.value());
        let is_needed = match row::decode_entry(key, stored) {
            Ok(Some(row)) => {
                let now_ms = self.rows.state.now_ms;
                self.base.is_none() || !row::is_expired(row.expires_at_ms, now_ms)
            }
            Ok(None) => self.base.is_none() && !planted(Mutation::MergeForgetsDeletions),
            Err(what) if self.base.is_none_or(|base| entry.position < base) => {
                return Err(self.rows.corrupt(entry.position, what));
            }
            Err(what) => {
                tracing::error!(what, "a merge of levels found a damaged row");
                // The damaged row's contribution to the checksum of its extent is unknown.
                self.taken.entry(entry.position).or_default().checksum = None;
                true
            }
        };
        if !is_needed {
            return Ok(());
        }
        self.written.add(key, stored);
        self.first.get_or_insert_with(|| Bytes::copy_from_slice(key));
        self.last.clear();
        self.last.extend_from_slice(key);
        if self.base.is_none() {
            self.hashes.push(filters::hash(key));
            let (oldest, every) = self.sampling;
            if self.written.rows.is_multiple_of(every) {
                self.rows.sample_below(oldest, (key, stored), every, &mut self.hidden);
            }
        }
        out.push(key, stored)
    }

    /// Registers the Bloom filter of a new table above the base, and the estimate of bytes that it
    /// hides.
    fn add_filter(&mut self, table: TableId) {
        let hidden = std::mem::replace(&mut self.hidden, HiddenBytes::new(0));
        self.redb.known().add_filter(table, Filter::new(&self.hashes), hidden);
    }

    /// The new extent; `None` if it has no rows. In the base its clip is the whole region, so that
    /// later changes lie in an extent.
    fn extent(&self, table: TableId, region: &KeyRange) -> Option<Extent> {
        let start = self.first.clone()?;
        let clip = match self.base {
            Some(_) => region.clone(),
            None => KeyRange { start, end: Some(KeyRange::successor(&self.last)) },
        };
        Some(Extent { table, clip, totals: Some(self.written) })
    }

    /// The levels of the shard, with the region replaced by the new extent.
    fn replaced(
        &self,
        mut levels: Vec<Vec<Extent>>,
        merge: &LevelMerge,
        region: &KeyRange,
        new: Option<Extent>,
    ) -> Result<Vec<Vec<Extent>>, StoreError> {
        for place in merge.levels.clone() {
            let mut rest = Vec::new();
            let positions = self.rows.levels()[place].clone();
            for (position, extent) in positions.zip(std::mem::take(&mut levels[place])) {
                match extent.clip.clip(region) {
                    Some(_) => self.cut(position, extent, region, &mut rest)?,
                    None => rest.push(extent),
                }
            }
            levels[place] = rest;
        }
        let oldest = &mut levels[merge.levels.end - 1];
        oldest.extend(new);
        oldest.sort_by(|a, b| a.clip.start.cmp(&b.clip.start));
        Ok(levels)
    }

    /// Removes the region's rows from tables that stay in use; otherwise their space would be freed
    /// only with the table's last row. This is done for a base table that is much larger than a
    /// step, as a shard without levels leaves it, and for all tables on a nearly full disk, where the
    /// next step needs the space. Rows that another record shares are left.
    fn trim(
        &self,
        transaction: &WriteTransaction,
        current: &ReadSnapshot,
        merge: &LevelMerge,
        new: &ShardState,
        region: &KeyRange,
    ) -> Result<(), StoreError> {
        let (state, levels) = (&self.rows.state, self.rows.levels());
        let trims_all = self.scarce_bytes.is_some() && !current.has_damaged_pages();
        for position in levels[merge.levels.clone()].iter().cloned().flatten() {
            let extent = &state.extents[position];
            let bytes = extent.totals.map_or(state.bytes, |totals| totals.bytes);
            let is_long = !self.rows.is_above(position) && bytes > LONG_TABLES * self.piece_bytes();
            let Some(clip) = extent.clip.clip(region).filter(|_| is_long || trims_all) else {
                continue;
            };
            let is_unused = new.extents.iter().all(|rest| rest.table != extent.table);
            if is_unused || current.is_preserved(extent.table) {
                continue;
            }
            let shared = current.tables()[&extent.table].clips_of_others(merge.group);
            let own = KeyRange::gaps_between(shared.filter(|_| !planted(Mutation::TrimSharedRows)));
            for part in own.iter().filter_map(|own| own.clip(&clip)) {
                row_tables::open_mut(transaction, extent.table)?
                    .retain_in::<&[u8], _>(part.bounds(), |_, _| false)
                    .map_err(|error| StoreError::database("remove merged rows", error))?;
            }
        }
        Ok(())
    }

    /// Adds the parts of `extent` outside of `region` to `rest`.
    fn cut(
        &self,
        position: usize,
        extent: Extent,
        region: &KeyRange,
        rest: &mut Vec<Extent>,
    ) -> Result<(), StoreError> {
        let taken = self.taken.get(&position).copied().unwrap_or_default();
        let left = |part: Option<&Totals>| {
            let mut totals = extent.totals?;
            totals.remove_all(&taken);
            part.into_iter().for_each(|part| totals.remove_all(part));
            Some(totals)
        };
        let of = |clip, totals| Extent { table: extent.table, clip, totals };
        match around(&extent.clip, region) {
            (None, None) => {}
            (Some(clip), None) | (None, Some(clip)) => rest.push(of(clip, left(None))),
            (Some(before), Some(behind)) => {
                let first = self.rows.totals_in(position, &before)?;
                rest.push(of(before, extent.totals.and(Some(first))));
                rest.push(of(behind, left(Some(&first))));
            }
        }
        Ok(())
    }
}

/// Drops the tables that only `old` refers to. Returns true if some had to be left because the file
/// has damaged pages or records.
fn drop_unused(
    transaction: &WriteTransaction,
    current: &ReadSnapshot,
    old: &ShardState,
    new: &ShardState,
) -> Result<bool, StoreError> {
    let mut uses = current.table_uses();
    for extent in &old.extents {
        *uses.entry(extent.table).or_default() -= 1;
    }
    for extent in &new.extents {
        *uses.entry(extent.table).or_default() += 1;
    }
    let mut leaves_tables = false;
    for (table, _) in uses.iter().filter(|(_, uses)| **uses == 0) {
        match current.has_damaged_pages() || current.is_preserved(*table) {
            true => leaves_tables = true,
            false => row_tables::delete(transaction, *table)?,
        }
    }
    Ok(leaves_tables)
}
