//! Reads a full backup, or an incremental backup together with its bases.
//!
//! Each layer (one backup of the chain) is sorted by key, so the layers are merged while streaming,
//! in little memory. For equal keys the newest layer wins. At the end of each shard the digest of
//! the merged rows is compared with the digest stored in the newest layer, which detects a wrong or
//! altered base.

use super::clock::BackupClock;
use super::encryption::decrypted;
use super::format::{BackupHeader, Decoder, Part, milliseconds, unread};
use super::legacy_keys::{allows_pages, in_memory};
use super::{BackupError, BackupInfo, Progress};
use bytes::Bytes;
use flotilla_shard::KeyRange;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::times::WallTime;
use flotilla_storage::pages;
use flotilla_storage::store::{RowsCheck, changes_of, rows_of};
use std::collections::VecDeque;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The bytes of a backup.
pub(crate) struct Input {
    /// The backup's file, for error messages; `None` for a stream.
    path: Option<PathBuf>,
    reader: Box<dyn Read>,
}

impl Input {
    pub(crate) fn file(path: &Path, reader: impl Read + 'static) -> Input {
        Input { path: Some(path.to_owned()), reader: Box::new(reader) }
    }

    pub(crate) fn stream(reader: impl Read + 'static) -> Input {
        Input { path: None, reader: Box::new(reader) }
    }
}

/// A shard in a backup.
#[derive(Clone, Debug)]
pub(crate) struct LayerShard {
    pub(crate) range: KeyRange,
    pub(crate) version: u64,
    /// The shard's encoded `ShardMeta`, as a checkpoint stores it.
    record: Bytes,
    created: WallTime,
}

impl LayerShard {
    /// Decodes the shard's record, and the clock to which the times in the record and in the rows belong.
    pub(crate) fn meta(&self) -> Result<(ShardMeta, BackupClock), BackupError> {
        let meta = ShardMeta::decode(self.record.clone());
        let meta = meta.map_err(|error| BackupError::Damaged(error.to_string()))?;
        let clock =
            BackupClock::new(&meta, self.created, WallTime(milliseconds(SystemTime::now())));
        Ok((meta, clock))
    }
}

/// Reads a backup and its bases as one merged sequence of shards and rows.
pub(crate) struct Layers {
    /// Ordered from the newest backup to the full backup.
    layers: Vec<Layer>,
    /// Running count and digest of the current shard's rows.
    check: RowsCheck,
    /// The number of shards begun. `has_ended`: the latest of them was read to its end.
    shards: usize,
    has_ended: bool,
    rows: u64,
    /// The number of rows that are not collection pages.
    keys: u64,
    bytes: u64,
    /// The backup may be truncated: a read error then ends it instead of failing.
    is_unfinished: bool,
    is_cut: bool,
    /// The number of keys that the writer has noted; 0 if unknown.
    pub(crate) keys_estimate: u64,
}

impl Layers {
    /// Opens a backup that must be complete. `inputs` has the backup followed by its bases, newest
    /// first.
    pub(crate) fn open(inputs: Vec<Input>) -> Result<Layers, BackupError> {
        let layers = inputs.into_iter().map(Layer::open).collect::<Result<Vec<_>, _>>()?;
        for pair in layers.windows(2) {
            let [layer, base] = pair else { unreachable!("windows of two") };
            if layer.begin.base != Some(base.begin.id) || layer.begin.shards != base.begin.shards {
                let text = format!("it is not based on {:016x}", base.begin.id);
                return Err(layer.fail(BackupError::Damaged(text)));
            }
        }
        let Some(last) = layers.last() else { return Err(BackupError::Empty) };
        match last.begin.base {
            None => Ok(Layers::of(layers)),
            Some(base) => Err(last.fail(BackupError::NoBase(base))),
        }
    }

    /// Opens a full backup that may be truncated.
    pub(crate) fn open_unfinished(input: Input) -> Result<Layers, BackupError> {
        let layers = Layers::open(vec![input])?;
        Ok(Layers { is_unfinished: true, ..layers })
    }

    fn of(layers: Vec<Layer>) -> Layers {
        Layers {
            layers,
            check: RowsCheck::default(),
            shards: 0,
            has_ended: true,
            rows: 0,
            keys: 0,
            bytes: 0,
            is_unfinished: false,
            is_cut: false,
            keys_estimate: 0,
        }
    }

    /// The header of the newest layer.
    pub(crate) fn begin(&self) -> &BackupHeader {
        &self.layers[0].begin
    }

    /// The summary of the newest layer, with the keys and bytes of the shards read so far.
    pub(crate) fn info(&self) -> BackupInfo {
        BackupInfo { keys: self.keys, bytes: self.bytes, ..BackupInfo::of(self.begin()) }
    }

    /// The memory of the blocks that are being merged.
    pub(crate) fn held_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.block_bytes).sum()
    }

    /// The progress before the first row.
    pub(crate) fn progress(&self) -> Progress {
        Progress { keys_estimate: self.keys_estimate, ..Progress::default() }
    }

    /// True once reading an unfinished backup has reached the point where it is truncated.
    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Reads past the rest of the current shard and begins the next. Returns `None` after the last
    /// shard, once the backup's end is verified, or where an unfinished backup is truncated.
    pub(crate) fn next_shard(&mut self) -> Result<Option<LayerShard>, BackupError> {
        while !self.has_ended && self.next_row()?.is_some() {}
        if self.is_cut {
            return Ok(None);
        }
        let result = self.begin_shard();
        self.end_if_truncated(result)
    }

    /// The next row of the current shard, as key and stored form. Returns `None` after the last
    /// row, once the shard's count and digest are verified.
    pub(crate) fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, BackupError> {
        if self.is_cut || self.has_ended {
            return Ok(None);
        }
        let result = self.merge_row();
        self.end_if_truncated(result)
    }

    /// Treats a read error in an unfinished backup as the end of that backup.
    fn end_if_truncated<T>(
        &mut self,
        result: Result<Option<T>, BackupError>,
    ) -> Result<Option<T>, BackupError> {
        if self.is_unfinished && result.is_err() {
            self.is_cut = true;
            return Ok(None);
        }
        result
    }

    fn begin_shard(&mut self) -> Result<Option<LayerShard>, BackupError> {
        let Some(range) = self.begin().shards.get(self.shards).cloned() else {
            for (at, layer) in self.layers.iter_mut().enumerate() {
                layer.finish((at == 0).then_some(self.rows)).map_err(|error| layer.fail(error))?;
            }
            return Ok(None);
        };
        (self.shards, self.has_ended, self.check) = (self.shards + 1, false, RowsCheck::default());
        let mut newest = None;
        for layer in &mut self.layers {
            let shard = layer.next_shard(&range).map_err(|error| layer.fail(error))?;
            newest = newest.or(Some(shard));
        }
        Ok(newest)
    }

    fn merge_row(&mut self) -> Result<Option<(Bytes, Bytes)>, BackupError> {
        loop {
            let mut next: Option<Bytes> = None;
            for layer in &mut self.layers {
                layer.read_ahead().map_err(|error| layer.fail(error))?;
                if let Some((key, _)) = layer.next.front()
                    && next.as_ref().is_none_or(|next| pages::order(key, next).is_lt())
                {
                    next = Some(key.clone());
                }
            }
            let Some(key) = next else {
                self.end_shard()?;
                return Ok(None);
            };
            let mut newest = None;
            for layer in &mut self.layers {
                if layer.next.front().is_some_and(|(found, _)| *found == key) {
                    newest = newest.or(layer.next.pop_front());
                }
            }
            // A tombstone has an empty stored form.
            if let Some((key, stored)) = newest.filter(|(_, stored)| !stored.is_empty()) {
                let layer = &self.layers[0];
                let added = self.check.add_row_in(&layer.range, &key, &stored);
                added.map_err(|what| layer.fail(layer.decoder.damaged(what)))?;
                return Ok(Some((key, stored)));
            }
        }
    }

    fn end_shard(&mut self) -> Result<(), BackupError> {
        let (newest, check) = (&self.layers[0], &self.check);
        if newest.end != Some((check.rows(), check.digest())) {
            let text = match self.layers.len() {
                1 => "its rows do not add up",
                _ => "its rows and those of the backups that it is based on do not add up",
            };
            return Err(newest.fail(newest.decoder.damaged(text)));
        }
        self.has_ended = true;
        self.rows += check.rows();
        self.keys += check.keys();
        self.bytes += check.bytes();
        Ok(())
    }
}

/// One backup of a chain, full or incremental.
struct Layer {
    path: Option<PathBuf>,
    decoder: Decoder<Box<dyn Read>>,
    begin: BackupHeader,
    range: KeyRange,
    /// True if the current shard's format can have collection pages.
    allows_pages: bool,
    last_key: Option<Bytes>,
    /// Rows that were read ahead. Tombstones have an empty stored form.
    next: VecDeque<(Bytes, Bytes)>,
    /// The memory that the last block of rows has taken.
    block_bytes: usize,
    /// The stored row count and digest of the shard, set once all its rows were read.
    end: Option<(u64, u64)>,
}

impl Layer {
    fn open(Input { path, reader: input }: Input) -> Result<Layer, BackupError> {
        let begin = |input| {
            let mut decoder = Decoder::new(input);
            decoder.begin().map(|begin| (decoder, begin))
        };
        let begun = decrypted(input).map_err(unread).and_then(begin);
        let (decoder, begin) = begun.map_err(|error| match &path {
            Some(path) => error.at(path),
            None => error,
        })?;
        let (range, next) = (KeyRange::whole(), VecDeque::new());
        Ok(Layer {
            path,
            decoder,
            begin,
            range,
            allows_pages: true,
            last_key: None,
            next,
            block_bytes: 0,
            end: None,
        })
    }

    /// Attaches this layer's path to an error.
    fn fail(&self, error: BackupError) -> BackupError {
        match &self.path {
            Some(path) => error.at(path),
            None => error,
        }
    }

    fn next_shard(&mut self, range: &KeyRange) -> Result<LayerShard, BackupError> {
        let Part::Shard { version, record } = self.decoder.next()? else {
            return Err(self.decoder.damaged("a shard is missing"));
        };
        (self.range, self.last_key, self.end) = (range.clone(), None, None);
        self.allows_pages = allows_pages(&record);
        let created = WallTime(self.begin.created_ms);
        Ok(LayerShard { range: range.clone(), version, record, created })
    }

    /// Reads the backup's last block, and checks its total row count against `rows`, if given.
    fn finish(&mut self, rows: Option<u64>) -> Result<(), BackupError> {
        match self.decoder.next()? {
            Part::End { rows: written } if rows.is_none_or(|rows| rows == written) => Ok(()),
            _ => Err(self.decoder.damaged("the backup does not end here")),
        }
    }

    /// Reads blocks until `next` has a row, or the shard ends.
    fn read_ahead(&mut self) -> Result<(), BackupError> {
        while self.next.is_empty() && self.end.is_none() {
            let rows = match self.decoder.next()? {
                Part::Rows(rows) if self.begin.base.is_some() => changes_of(&rows),
                Part::Rows(rows) => rows_of(&rows),
                Part::ShardEnd { rows, digest } => {
                    self.end = Some((rows, digest));
                    return Ok(());
                }
                _ => return Err(self.decoder.damaged("rows are missing")),
            };
            self.block_bytes = 0;
            for (key, stored) in rows.map_err(|what| self.decoder.damaged(what))? {
                let key = in_memory(key, self.allows_pages);
                if !self.range.contains(&key) {
                    return Err(self.decoder.damaged("a key is outside of its shard"));
                }
                if self.last_key.as_ref().is_some_and(|last| pages::order(last, &key).is_ge()) {
                    return Err(self.decoder.damaged("keys are out of order"));
                }
                self.last_key = Some(key.clone());
                self.block_bytes += key.len() + stored.len() + size_of::<(Bytes, Bytes)>();
                self.next.push_back((key, stored));
            }
        }
        Ok(())
    }
}
