//! One step of merging LSM levels: the next rows of some levels are written into one new table of
//! the oldest of these levels.
//!
//! A step covers a *region* of keys. The region begins at the start of an extent of the oldest
//! level, and where possible ends at the end of one, so that tables neither keep splitting nor
//! shrink. In the other levels the region is cut out of the extents' clips.
//!
//! A region ends before the keys of a bad block, and a later one begins behind them.
//!
//! What is absent: the choice of the levels (`plan`).

use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};

use super::plan::LevelMerge;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::catalog::RedbFile;
use crate::store::catalog::contents;
use crate::store::catalog::table_files::{Destination, NewTable};
use crate::store::error::{StoreError, guarded};
use crate::store::record::levels::around;
use crate::store::record::{Extent, ShardState};
use crate::store::row;
use crate::store::snapshot::large_rows::LargeRows;
use crate::store::snapshot::merged_rows::{MergedRows, StoredEntry};
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::READ_TABLES_MAX;
use crate::store::table::TableId;
use crate::store::table::summary::Sampler;
use crate::store::table::totals::Totals;
use crate::store::trees::trim::{drop_unused, trim};

/// A base table in redb larger than this many times the target size has its merged rows removed by each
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

/// One step, from its first row to its commit.
struct Step<'a> {
    redb: &'a RedbFile,
    merge: &'a LevelMerge,
    /// The record that the step replaces.
    record: Arc<ShardState>,
    rows: Arc<ShardRows>,
    large_rows: LargeRows,
    /// The keys that the step may cover, and after copying those that it has covered.
    region: KeyRange,
    borders: std::iter::Peekable<std::vec::IntoIter<Border>>,
    /// The space for a table in redb, if the disk is nearly full.
    scarce_bytes: Option<u64>,
    /// Totals of the rows read from each extent, by the extent's index.
    taken: Vec<Totals>,
    taken_bytes: u64,
    writes_file: bool,
    table: Option<NewTable>,
}

impl Store {
    /// Runs one step of each merge, and returns their results up to the first error. The merges are of different shards.
    /// Blocks on disk IO.
    ///
    /// [`StoreError::Corrupt`] means that rows of the shard are damaged, and leaves everything as it was. After any other
    /// error the outcome is unknown: reopen the file.
    pub(crate) fn merge_levels(
        &self,
        merges: &[LevelMerge],
        scarce_bytes: Option<u64>,
    ) -> Vec<Result<MergedStep, StoreError>> {
        let (redb, metrics) = (self.redb(), &self.metrics().levels);
        let written_before = redb.written_bytes();
        let prepare = |merge| guarded("merge levels", || Step::prepare(redb, merge, scarce_bytes));
        let mut results = Vec::new();
        for step in in_parallel(merges, prepare) {
            results
                .push(step.and_then(|step| step.map_or(Ok(MergedStep::default()), Step::commit)));
            // The error may be that of the sync which had to make the names of the other files durable.
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }
        metrics.merge_bytes_total.inc_by(redb.written_bytes() - written_before);
        results
    }
}

/// Runs `work` for each merge: on this thread for the first, and for those for which no thread can be started.
fn in_parallel<'a, T: Send>(
    merges: &'a [LevelMerge],
    work: impl Fn(&'a LevelMerge) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let start = |merge| {
            let work = &work;
            std::thread::Builder::new()
                .name("merge".to_owned())
                .spawn_scoped(scope, move || work(merge))
                .ok()
        };
        let threads: Vec<_> =
            std::iter::once(None).chain(merges.iter().skip(1).map(start)).collect();
        let results = merges.iter().zip(threads).map(|(merge, thread)| match thread {
            Some(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            None => work(merge),
        });
        results.collect()
    })
}

/// The borders of the oldest of `levels`, from `start` on.
fn borders(levels: &[Vec<Extent>], start: &Bytes, piece_bytes: u64) -> Vec<Border> {
    let Some((oldest, newer)) = levels.split_last() else { return Vec::new() };
    let belongs = |next: &Extent| {
        let is_small = next.totals.is_some_and(|totals| totals.bytes < piece_bytes / 4);
        is_small || newer.iter().any(|level| overlaps(level, &next.clip))
    };
    let behind = &oldest[oldest.partition_point(|extent| extent.clip.start < *start)..];
    let border = |(place, extent): (usize, &Extent)| {
        let must_stop = behind.get(place + 1).is_some_and(|next| !belongs(next));
        Some(Border { end: extent.clip.end.clone()?, must_stop })
    };
    behind.iter().enumerate().filter_map(border).collect()
}

fn overlaps(level: &[Extent], clip: &KeyRange) -> bool {
    let ended =
        level.partition_point(|it| it.clip.end.as_ref().is_some_and(|end| *end <= clip.start));
    level.get(ended).is_some_and(|extent| extent.clip.clip(clip).is_some())
}

/// The keys that a step may cover: from the start of the first extent of the oldest level that has newer rows above it,
/// and between two of the `blocked` ranges. The search begins at `from` and wraps around.
fn first_region(levels: &[Vec<Extent>], from: &Bytes, blocked: &[KeyRange]) -> Option<KeyRange> {
    let (oldest, newer) = levels.split_last()?;
    let open = KeyRange::gaps_between(blocked.iter());
    let first_from = |from: &Bytes| {
        open.iter().find_map(|gap| {
            let rest = gap.clip(&KeyRange::new(from.clone(), None))?;
            let parts = newer.iter().flatten().filter_map(|extent| extent.clip.clip(&rest));
            Some((parts.map(|part| part.start).min()?, gap))
        })
    };
    let (first, gap) = first_from(from).or_else(|| first_from(&Bytes::new()))?;
    let around = oldest.iter().find(|extent| extent.clip.encloses(&first));
    gap.clip(&KeyRange::new(around.map_or(first, |extent| extent.clip.start.clone()), None))
}

impl<'a> Step<'a> {
    /// Does the work that needs no transaction, which for a file is all the copying. `None` if there is nothing to merge.
    fn prepare(
        redb: &'a RedbFile,
        merge: &'a LevelMerge,
        scarce_bytes: Option<u64>,
    ) -> Result<Option<Step<'a>>, StoreError> {
        let snapshot = redb.snapshot();
        let rows = snapshot.levelled(merge.group, redb.metrics())?;
        let Some((rows, record)) = rows.zip(snapshot.state(merge.group).cloned()) else {
            return Ok(None);
        };
        let levels = &rows.state.to_levels()[merge.levels.clone()];
        let region = match merge.is_rewrite() {
            true => {
                levels[0].iter().map(|it| &it.clip).find(|clip| clip.start == merge.from).cloned()
            }
            false if merge.into_base => first_region(levels, &merge.from, &rows.bad_keys()),
            false => first_region(levels, &merge.from, &[]),
        };
        let Some(region) = region else { return Ok(None) };
        let mut step = Step {
            redb,
            merge,
            borders: borders(levels, &region.start, redb.usual_table_bytes())
                .into_iter()
                .peekable(),
            region,
            scarce_bytes,
            taken: vec![Totals::default(); record.extents.len()],
            taken_bytes: 0,
            large_rows: LargeRows::from_level(merge.levels.end),
            writes_file: redb.is_large(&record) && redb.writes_files(),
            table: None,
            record,
            rows,
        };
        let prepared = guarded("merge levels", || match step.writes_file {
            true => step.write(Destination::File),
            // Verify rows before the transaction begins, so that their damage does not count as a failure of the file.
            false => step.scan().peek().map(drop),
        });
        match prepared {
            // A failure to write says nothing about the shard's rows.
            Err(error @ StoreError::File { .. }) if step.record.file_of(&error).is_none() => {
                Err(error)
            }
            prepared => step.rows.report(None, prepared).map(|()| Some(step)),
        }
    }

    fn commit(mut self) -> Result<MergedStep, StoreError> {
        let (redb, mut leaves_tables) = (self.redb, false);
        redb.commit(|transaction, current| {
            if !current.has(&self.record) {
                return Err(StoreError::Reopened);
            }
            let mut table_next = current.table_next;
            if !self.writes_file {
                self.write(Destination::Redb(transaction, TableId(table_next)))?;
                table_next += 1;
                contents::write_table_next(transaction, table_next)?;
            }
            current.verify(self.merge.group, redb.metrics())?;
            let mut state = ShardState::clone(&self.rows.state);
            state.set_levels(self.replaced()?);
            leaves_tables = drop_unused(transaction, current, &self.record, &state)?;
            for extent in self.trimmed(current) {
                trim(transaction, current, &state, extent, &self.region)?;
            }
            contents::write_record(transaction, &state)?;
            Ok(Committed { states: vec![Arc::new(state)], table_next, ..Committed::default() })
        })?;
        redb.metrics().levels.merges_total.inc();
        Ok(MergedStep {
            end: self.region.end,
            table: self.table.map(|table| table.extent.table),
            leaves_tables,
        })
    }

    fn scan(&self) -> MergedRows {
        MergedRows::verified(&self.rows, self.merge.levels.clone(), self.region.clone())
    }

    /// Copies rows into a new table until the region ends.
    fn write(&mut self, to: Destination<'_>) -> Result<(), StoreError> {
        let (redb, mut merged) = (self.redb, self.scan());
        let size = (self.record.rows, self.record.bytes);
        let mut sampler =
            (!self.merge.into_base).then(|| Sampler::new(size, redb.options().piece_bytes));
        let table_bytes = redb.table_bytes(to);
        self.table = redb.write_table(to, |out| {
            while let Some(key) = merged.peek()? {
                if let Some(end) = self.end_before(key, out.bytes(), table_bytes) {
                    self.region.end = Some(end);
                    break;
                }
                let entry = merged.next(|entry| {
                    self.taken_bytes += (entry.key().len() + entry.stored().len()) as u64;
                    self.taken[entry.position].add(entry.key(), entry.stored());
                })?;
                if let Some(entry) = entry
                    && self.is_needed(&entry, sampler.as_mut())?
                {
                    out.push(entry.key(), entry.stored())?;
                }
            }
            let below = |key: &[u8]| self.rows.get_below(self.merge.levels.end - 1, key).ok()?;
            Ok(sampler.map(|sampler| sampler.finish(below).0))
        })?;
        Ok(())
    }

    /// The end of the region, if it ends before `key` now that `written` bytes are in the table.
    fn end_before(&mut self, key: &[u8], written: u64, table_bytes: u64) -> Option<Bytes> {
        let target = self.scarce_bytes.map_or(table_bytes, |scarce| scarce.min(table_bytes));
        let completes =
            self.writes_file && (self.scarce_bytes.is_some() || self.merge.is_rewrite());
        while let Some(border) = self.borders.next_if(|border| &border.end[..] <= key) {
            // A file is freed only as a whole, so a step that is to free space covers exactly one extent.
            if border.must_stop || completes && self.taken_bytes > 0 || written >= target / 2 {
                return Some(border.end);
            }
        }

        let is_full = written >= if completes { table_bytes + table_bytes / 4 } else { target };
        let is_long = self.taken_bytes >= table_bytes * READ_TABLES_MAX;
        // A shutdown, a gift or an adoption ends the region early, at any key but its first.
        let is_cut_short =
            self.taken_bytes > 0 && (self.redb.is_stopping() || self.redb.awaited.any());
        (is_full || is_long || is_cut_short).then(|| Bytes::copy_from_slice(key))
    }

    /// False for tombstones and expired rows that are merged into the base.
    ///
    /// Within redb, a damaged row of the base is copied as it is, because it would look deleted if it were left out. A
    /// file cannot take it: if its key is wrong, the filter would deny the true one.
    fn is_needed(
        &mut self,
        entry: &StoredEntry,
        sampler: Option<&mut Sampler>,
    ) -> Result<bool, StoreError> {
        match (row::decode_entry(entry.key(), entry.stored()), sampler) {
            (Ok(Some(row)), Some(sampler)) => {
                sampler.note(entry.key(), Some(row.value.len()));
                Ok(true)
            }
            (Ok(None), Some(sampler)) => {
                sampler.note_tombstone(entry.key(), self.large_rows.find(&self.rows, entry.key()));
                Ok(!planted(Mutation::MergeForgetsDeletions))
            }
            (Ok(row), None) => {
                Ok(row.is_some_and(|row| !row::is_expired(row.expires_at_ms, self.record.now_ms)))
            }
            (Err(what), _) if self.writes_file || self.rows.is_above(entry.position) => {
                Err(self.rows.corrupt(entry.position, what))
            }
            (Err(what), _) => {
                tracing::error!(what, "a merge of levels found a damaged row");
                // The damaged row's contribution to the checksum of its extent is unknown.
                self.taken[entry.position].checksum = None;
                Ok(true)
            }
        }
    }

    /// The extents in redb whose merged rows are removed at once: a long one in the base, as a shard without levels
    /// leaves it, and all on a nearly full disk, where the next step needs the space.
    fn trimmed(&self, current: &ReadSnapshot) -> impl Iterator<Item = &Extent> {
        let trims_all = self.scarce_bytes.is_some() && !current.has_damaged_pages();
        let (rows, long_bytes) = (&self.rows, LONG_TABLES * self.redb.options().piece_bytes);
        rows.levels()[self.merge.levels.clone()].iter().cloned().flatten().filter_map(
            move |position| {
                let extent = &rows.state.extents[position];
                let is_long = !rows.is_above(position) && rows.state.bytes_of(extent) > long_bytes;
                (!extent.table.is_file() && (is_long || trims_all)).then_some(extent)
            },
        )
    }

    /// The levels of the shard, with the region replaced by the new extent.
    fn replaced(&self) -> Result<Vec<Vec<Extent>>, StoreError> {
        let (mut levels, merge, region) = (self.rows.state.to_levels(), self.merge, &self.region);
        // In the base the clip is the whole region, so that later changes lie in an extent.
        let new = self.table.as_ref().map(|NewTable { extent, .. }| match merge.into_base {
            true => extent.part(region.clone(), extent.totals),
            false => extent.clone(),
        });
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

    /// Adds the parts of `extent` outside of `region` to `rest`.
    fn cut(
        &self,
        position: usize,
        extent: Extent,
        region: &KeyRange,
        rest: &mut Vec<Extent>,
    ) -> Result<(), StoreError> {
        let taken = self.taken[position];
        let left = |part: Option<&Totals>| {
            let mut totals = extent.totals?;
            totals.remove_all(&taken);
            part.into_iter().for_each(|part| totals.remove_all(part));
            Some(totals)
        };
        let of = |clip, totals| extent.part(clip, totals);
        match around(&extent.clip, region) {
            (None, None) => {}
            (Some(clip), None) | (None, Some(clip)) => rest.push(of(clip, left(None))),
            (Some(before), Some(behind)) => {
                let first = self.rows.totals_at_most(position, &before)?;
                let last = match first.checksum {
                    Some(_) => left(Some(&first)),
                    // Subtracting an estimate could leave too few rows.
                    None => Some(self.rows.totals_at_most(position, &behind)?),
                };
                rest.push(of(before, extent.totals.and(Some(first))));
                rest.push(of(behind, last));
            }
        }
        Ok(())
    }
}
