//! Writes a backup: all rows of the source, or the differences from an older backup.
//!
//! Given an older backup, the source returns only the rows with a later version, plus the count and
//! digest of the remaining rows. If count or digest differ from the older backup's, rows were
//! deleted, and the whole chunk is read. So versions affect only how much is read, never the
//! result.

use super::format::{BackupHeader, Encoder, Part, milliseconds};
use super::layers::Layers;
use super::legacy_keys::{allows_pages, in_memory};
use super::source::Source;
use super::{BackupError, BackupInfo};
use bytes::Bytes;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{FORMAT_NEWEST, FORMAT_OLDEST, Format, KeyRange};
use flotilla_storage::pages::{order, unaliased};
use flotilla_storage::store::{PinnedChunk, RowsCheck, push_row, rows_of};
use std::collections::VecDeque;
use std::io::Write;
use std::time::SystemTime;

/// Rows are written in blocks of this size, unless a row is larger.
const BLOCK_BYTES: usize = 1 << 20;

/// The most bytes of an older backup that are compared at once with a chunk.
const COMPARED_BYTES_MAX: usize = 64 << 20;

/// A chain ends once reading it takes this much memory.
const CHAIN_BYTES_MAX: usize = 72 << 20;

/// The progress of a backup or restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Keys processed so far.
    pub keys: u64,
    /// Estimated total number of keys.
    pub keys_estimate: u64,
    /// Bytes of rows that were read from the cluster.
    pub bytes_read: u64,
}

/// An older backup of the same shards, which is read while a new backup is written.
pub(crate) struct BaseBackup {
    pub(crate) layers: Layers,
    /// True: the new backup is incremental on top of this one. False: this one, which may be
    /// truncated, only saves reading its rows from the cluster again.
    pub(crate) is_base: bool,
}

impl BaseBackup {
    /// Checks that a base is complete. Otherwise the new incremental backup could not be restored.
    fn check_end(mut self) -> Result<(), BackupError> {
        if self.is_base {
            self.layers.next_shard()?;
        }
        Ok(())
    }
}

/// Writes a full backup to a file or pipe that the caller has opened. Blocks. `on_progress` is
/// called repeatedly, and may sleep to throttle the backup.
///
/// # Errors
///
/// [`BackupError`] if rows can no longer be read from the source, or cannot be written. The output
/// is then incomplete, and a restore refuses it.
pub fn write_to(
    source: &mut dyn Source,
    out: &mut dyn Write,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    let created = source.created();
    write(source, created, None, out, on_progress)
}

/// Writes a backup. `on_progress` is called after each chunk; it may sleep, to limit the load.
pub(crate) fn write(
    source: &mut dyn Source,
    created: SystemTime,
    mut older: Option<BaseBackup>,
    out: &mut dyn Write,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    let shards = source.shards().to_vec();
    let base = older.as_ref().filter(|older| older.is_base).map(|older| older.layers.begin().id);
    let begin = BackupHeader::new(source, created, base)?;
    let more = begin.more();
    let mut info = BackupInfo::of(&begin);
    let keys_estimate = shards.iter().map(|shard| shard.keys_estimate).sum();
    let mut progress = Progress { keys: 0, keys_estimate, bytes_read: 0 };
    let (is_base, mut rows) = (base.is_some(), 0);
    let mut blocks = BlockSink {
        out,
        encoder: Encoder::default(),
        is_base,
        allows_pages: true,
        rows: Vec::new(),
    };
    blocks.put(&Part::Begin(begin))?;
    more.iter().try_for_each(|part| blocks.put(part))?;
    for (at, shard) in shards.iter().enumerate() {
        let mut older = OlderRows::begin(older.as_mut())?;
        let record = source.record(at)?;
        blocks.allows_pages = allows_pages(&record);
        blocks.put(&Part::Shard { version: shard.version, record })?;
        let (mut check, mut after) = (RowsCheck::default(), None);
        loop {
            let mut read = |since: u64| -> Result<_, BackupError> {
                let chunk = source.chunk(at, after.clone(), since)?;
                progress.bytes_read += chunk.rows.len() as u64;
                SourceChunk::of(chunk, blocks.allows_pages)
            };
            let since = older.since();
            let mut received = read(since)?;
            let mut is_complete = since == 0;
            if !is_complete && !older.omitted_rows_match(&received.rows, &received.chunk)? {
                received = read(0)?;
                is_complete = true;
            }
            let (range, blocks) = (&shard.range, &mut blocks);
            let mut merge = Merge { blocks, check: &mut check, range, is_complete };
            merge.add_all(received.rows, &mut older, received.chunk.last.as_ref())?;
            progress.keys = info.keys + check.keys();
            on_progress(&progress);
            let Some(last) = received.after else { break };
            after = Some(last);
        }
        blocks.put(&Part::ShardEnd { rows: check.rows(), digest: check.digest() })?;
        rows += check.rows();
        info.keys += check.keys();
        info.bytes += check.bytes();
    }
    older.map_or(Ok(()), BaseBackup::check_end)?;
    blocks.put(&Part::End { rows })?;
    Ok(info)
}

impl BackupHeader {
    fn new(
        source: &mut dyn Source,
        created: SystemTime,
        base: Option<u64>,
    ) -> Result<BackupHeader, BackupError> {
        Ok(BackupHeader {
            rows_format: newest_format(source)?,
            id: rand::random(),
            base,
            created_ms: milliseconds(created),
            cluster_id: source.cluster_id(),
            cluster_name: source.cluster_name().to_owned(),
            shards: source.shards().iter().map(|shard| shard.range.clone()).collect(),
            users: source.users(),
            missing: source.missing().to_vec(),
        })
    }
}

/// The newest data format of any shard. The rows cannot decide the backup's version, because it is
/// written before they are read.
fn newest_format(source: &mut dyn Source) -> Result<Format, BackupError> {
    let mut newest = FORMAT_OLDEST;
    for at in 0..source.shards().len() {
        let meta = ShardMeta::decode(source.record(at)?);
        newest = newest.max(meta.map_or(FORMAT_NEWEST, |meta| meta.format));
        if newest >= FORMAT_NEWEST {
            break;
        }
    }
    Ok(newest)
}

/// A chunk of the source, with keys as they are [in memory](in_memory).
struct SourceChunk {
    chunk: PinnedChunk,
    rows: Vec<(Bytes, Bytes)>,
    /// The chunk's last key in the source's own form, from which the next chunk is requested.
    after: Option<Bytes>,
}

impl SourceChunk {
    fn of(mut chunk: PinnedChunk, allows_pages: bool) -> Result<SourceChunk, BackupError> {
        let rows = rows_of(&chunk.rows).map_err(BackupError::Damaged)?.into_iter();
        let rows = rows.map(|(key, stored)| (in_memory(key, allows_pages), stored)).collect();
        let after = chunk.last.take();
        chunk.last = after.clone().map(|key| in_memory(key, allows_pages));
        Ok(SourceChunk { chunk, rows, after })
    }
}

/// Merges the rows of the source with those of an older backup, in key order.
struct Merge<'a, 'b> {
    blocks: &'a mut BlockSink<'b>,
    check: &'a mut RowsCheck,
    range: &'a KeyRange,
    /// True if the source returns all rows, not only the rows that are newer than the older backup.
    is_complete: bool,
}

impl Merge<'_, '_> {
    /// Adds the rows of the source, and those of the older backup up to the key `last`.
    fn add_all(
        &mut self,
        newer: Vec<(Bytes, Bytes)>,
        older: &mut OlderRows<'_>,
        last: Option<&Bytes>,
    ) -> Result<(), BackupError> {
        for (key, stored) in newer {
            while let Some((old, stored)) = older.next_if(|old| order(old, &key).is_lt())? {
                self.add_old(&old, &stored)?;
            }
            let old = older.next_if(|old| *old == key)?;
            self.add_new(&key, &stored, old.is_some_and(|(_, old)| old == stored))?;
        }
        let is_within = |old: &Bytes| last.is_none_or(|last| order(old, last).is_le());
        while let Some((old, stored)) = older.next_if(is_within)? {
            self.add_old(&old, &stored)?;
        }
        Ok(())
    }

    /// Adds a row of the older backup that the source has not returned: perhaps it was deleted.
    fn add_old(&mut self, key: &Bytes, stored: &Bytes) -> Result<(), BackupError> {
        match self.is_complete {
            true => self.blocks.add_deleted(key),
            false => self.add_new(key, stored, true),
        }
    }

    fn add_new(&mut self, key: &Bytes, stored: &Bytes, is_same: bool) -> Result<(), BackupError> {
        self.check.add_row_in(self.range, key, stored).map_err(BackupError::Damaged)?;
        self.blocks.add_row(key, stored, is_same)
    }
}

/// Collects rows into blocks, and writes the blocks to the output.
struct BlockSink<'a> {
    out: &'a mut dyn Write,
    encoder: Encoder,
    /// Only differences from the older backup are written.
    is_base: bool,
    /// True if the current shard's format can have collection pages.
    allows_pages: bool,
    /// The encoded rows of the next block.
    rows: Vec<u8>,
}

impl BlockSink<'_> {
    fn put(&mut self, part: &Part) -> Result<(), BackupError> {
        if !self.rows.is_empty() {
            let rows = Part::Rows(std::mem::take(&mut self.rows).into());
            self.out.write_all(&self.encoder.encode(&rows))?;
        }
        Ok(self.out.write_all(&self.encoder.encode(part))?)
    }

    fn add_row(&mut self, key: &Bytes, stored: &Bytes, is_same: bool) -> Result<(), BackupError> {
        if !(is_same && self.is_base) {
            self.push(key, stored)?;
        }
        Ok(())
    }

    fn add_deleted(&mut self, key: &Bytes) -> Result<(), BackupError> {
        if self.is_base {
            self.push(key, &Bytes::new())?;
        }
        Ok(())
    }

    fn push(&mut self, key: &Bytes, stored: &Bytes) -> Result<(), BackupError> {
        if !self.rows.is_empty() && self.rows.len() + key.len() + stored.len() > BLOCK_BYTES {
            let rows = Part::Rows(std::mem::take(&mut self.rows).into());
            self.out.write_all(&self.encoder.encode(&rows))?;
        }
        push_row(&mut self.rows, if self.allows_pages { key } else { unaliased(key) }, stored);
        Ok(())
    }
}

/// The rows of a shard in the older backup.
struct OlderRows<'a> {
    layers: Option<&'a mut Layers>,
    /// Rows with a version below this were written before the older backup.
    since: u64,
    /// Rows that were read ahead.
    next: VecDeque<(Bytes, Bytes)>,
}

impl<'a> OlderRows<'a> {
    fn begin(older: Option<&'a mut BaseBackup>) -> Result<OlderRows<'a>, BackupError> {
        let (mut layers, mut since) = (older.map(|older| &mut older.layers), 0);
        if let Some(layers) = &mut layers {
            since = layers.next_shard()?.map_or(0, |shard| shard.version + 1);
        }
        Ok(OlderRows { layers, since, next: VecDeque::new() })
    }

    /// The first version that is not in the older backup; 0 once a truncated older backup has no
    /// more rows.
    fn since(&self) -> u64 {
        let is_cut = self.layers.as_ref().is_some_and(|layers| layers.is_cut());
        if is_cut && self.next.is_empty() { 0 } else { self.since }
    }

    /// Reads the next row ahead. False after the last one.
    fn read(&mut self) -> Result<bool, BackupError> {
        let Some(layers) = &mut self.layers else { return Ok(false) };
        let row = layers.next_row()?;
        if layers.held_bytes() > CHAIN_BYTES_MAX && layers.begin().base.is_some() {
            return Err(BackupError::HeavyBase);
        }
        let is_row = row.is_some();
        self.next.extend(row);
        Ok(is_row)
    }

    /// Takes the next row if `is_wanted` accepts its key.
    fn next_if(
        &mut self,
        is_wanted: impl FnOnce(&Bytes) -> bool,
    ) -> Result<Option<(Bytes, Bytes)>, BackupError> {
        if self.next.is_empty() {
            self.read()?;
        }
        match self.next.front() {
            Some((key, _)) if is_wanted(key) => Ok(self.next.pop_front()),
            _ => Ok(None),
        }
    }

    /// True if the rows that `chunk` omits as unchanged match the older backup's rows, by count and
    /// digest.
    fn omitted_rows_match(
        &mut self,
        newer: &[(Bytes, Bytes)],
        chunk: &PinnedChunk,
    ) -> Result<bool, BackupError> {
        let is_behind =
            |key: &Bytes| chunk.last.as_ref().is_some_and(|last| order(key, last).is_gt());
        let (mut others, mut newer) = (RowsCheck::default(), newer.iter().peekable());
        let (mut at, mut bytes) = (0, 0);
        while at < self.next.len() || self.read()? {
            let (key, stored) = &self.next[at];
            if is_behind(key) {
                break;
            }
            while newer.next_if(|(newer, _)| order(newer, key).is_lt()).is_some() {}
            if newer.next_if(|(newer, _)| newer == key).is_none() {
                others.add_row(key, stored);
            }
            (at, bytes) = (at + 1, bytes + key.len() + stored.len());
            // Give up early: rows were deleted, or there is too much to compare in memory.
            if others.rows() > chunk.older || bytes > COMPARED_BYTES_MAX {
                return Ok(false);
            }
        }
        Ok((others.rows(), others.digest()) == (chunk.older, chunk.digest))
    }
}
