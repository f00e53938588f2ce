//! Segment files: the active one, older ones, the next one, and freed ones for reuse.
//!
//! Life cycle of a segment: *next* (allocated, durably named, empty) -> *active* -> *sealed* ->
//! *retired* (no live records) -> *next* again under a new number, or deleted, once a synced batch
//! has announced that it is free.
//!
//! `file` is a single one; `reserve` keeps space for a full disk; `first` creates the first segment after a start.
//!
//! What is absent: the content of the files.

pub(in crate::journal) mod file;
pub(in crate::journal) mod first;
pub(in crate::journal) mod reserve;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::file::{Segment, create, full_or_io, segment_name, sync_dir};
use self::first::FirstSegment;
use self::reserve::Reserve;
use crate::fs::FileSystem;
use crate::journal::{BLOCK_BYTES, JournalError, JournalOptions};

/// A new file is filled with zeros this far ahead, in steps. Syncing blocks that were written
/// before costs half as much as syncing allocated blocks that were not.
const FILL_BYTES: u64 = 1 << 20;
/// Written again and again: small enough to stay in the processor's cache.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
/// Filling continues when less than this remains of the filled part.
const FILL_BELOW_BYTES: u64 = 256 << 10;

/// Filling starts only this many batches after one that is longer than the filled part: in front of
/// such batches it would be wasted.
const FILL_AFTER_BATCHES: u32 = 16;
/// How much is being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Pace {
    /// Enough for all spare files.
    Busy,
    /// Sparse segments are not worth their space, and one spare is enough to avoid filling new files.
    Quiet,
    /// Almost nothing: no spare is worth its space.
    Idle,
}

/// A sealed segment counts as hardly used if at most one part in this many is written.
const BEGUN_SHARE: u64 = 16;

/// All files of a journal.
pub(in crate::journal) struct Segments {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    segment_bytes: u64,
    spare_segments_max: usize,
    total_bytes_target: u64,
    next_number: u64,
    sealed: VecDeque<Segment>,
    active: Segment,
    /// Position of the next batch in `active`.
    position: u64,
    /// Batches since the last one that was longer than the part filled at a time.
    since_large: u32,
    /// `active` is written or filled up to here.
    filled: u64,
    /// The next segment, and up to where it is filled.
    next: Option<(Segment, u64)>,
    /// Freed segments, oldest first. Reusable once announced.
    retired: VecDeque<Segment>,
    /// Segments written since the last sync.
    dirty: Vec<Segment>,
    pub(in crate::journal) reserve: Reserve,
    /// The last new file found no space.
    starved: bool,
    /// The last write found no space.
    refused: bool,
    pace: Pace,
}

impl Segments {
    /// Takes over the segments that recovery kept, and continues in `first`, whose number is the
    /// highest.
    pub(in crate::journal) fn start(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        options: &JournalOptions,
        sealed: VecDeque<Segment>,
        first: FirstSegment,
        reserve: Reserve,
    ) -> Segments {
        let JournalOptions { segment_bytes, spare_segments_max, total_bytes_target, .. } = *options;
        Segments {
            fs,
            dir: dir.to_path_buf(),
            segment_bytes,
            spare_segments_max,
            total_bytes_target,
            next_number: first.segment.number + 1,
            sealed,
            active: first.segment,
            position: 0,
            since_large: FILL_AFTER_BATCHES,
            filled: 0,
            next: None,
            retired: VecDeque::new(),
            dirty: Vec::new(),
            reserve,
            starved: first.starved,
            refused: false,
            pace: Pace::Busy,
        }
    }

    /// The segment that is being written.
    pub(in crate::journal) fn active(&self) -> &Segment {
        &self.active
    }

    /// Position of the next batch.
    pub(in crate::journal) fn position(&self) -> u64 {
        self.position
    }

    /// True if the active segment holds no batch.
    pub(in crate::journal) fn is_empty(&self) -> bool {
        self.position == 0
    }

    /// Bytes left in the active segment for batches with records.
    pub(in crate::journal) fn room(&self) -> u64 {
        self.marker_room().saturating_sub(BLOCK_BYTES as u64)
    }

    /// Bytes that a new segment has for batches with records.
    pub(in crate::journal) fn room_of_new(&self) -> u64 {
        self.segment_bytes - BLOCK_BYTES as u64
    }

    /// Bytes left in the active segment for a marker.
    pub(in crate::journal) fn marker_room(&self) -> u64 {
        self.active.bytes - self.position
    }

    /// True if the last attempt found no space on the disk.
    pub(in crate::journal) fn is_starved(&self) -> bool {
        self.starved || self.refused
    }

    /// The oldest sealed segment.
    pub(in crate::journal) fn oldest_sealed(&self) -> Option<&Segment> {
        self.sealed.front()
    }

    /// The oldest segment that is not retired.
    pub(in crate::journal) fn oldest(&self) -> &Segment {
        self.sealed.front().unwrap_or(&self.active)
    }

    /// Segments that hold batches.
    pub(in crate::journal) fn count(&self) -> usize {
        self.sealed.len() + 1
    }

    /// Bytes of the segments that hold batches.
    pub(in crate::journal) fn log_bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| segment.bytes).sum::<u64>() + self.active.bytes
    }

    /// Bytes of all files, spares included.
    pub(in crate::journal) fn disk_bytes(&self) -> u64 {
        self.log_bytes()
            + self.retired.iter().map(|segment| segment.bytes).sum::<u64>()
            + self.next.as_ref().map_or(0, |(segment, _)| segment.bytes)
            + self.reserve.bytes()
    }

    /// Writes a whole batch of this length at the current position, in parts.
    pub(in crate::journal) fn append<'batch>(
        &mut self,
        parts: impl Iterator<Item = &'batch [u8]>,
        bytes: u64,
        sequence: u64,
        first_record: u64,
    ) -> Result<(), JournalError> {
        assert!(bytes <= self.marker_room(), "a batch that does not fit its segment");
        if self.position == 0 {
            self.active.first_batch = sequence;
            self.active.first_record = first_record;
        }
        let mut end = self.position;
        let mut written = parts.map(|part| {
            let result = self.active.file.write_all_at(part, end);
            end += part.len() as u64;
            result
        });
        if let Err(error) = written.try_for_each(|result| result) {
            // On copy-on-write file systems this can happen even in allocated space.
            return Err(self.refused("write", self.active.number, &error));
        }
        self.refused = false;
        assert_eq!(end, self.position + bytes, "a batch that is not as long as it says");
        self.position = end;
        let is_large = bytes > FILL_BYTES;
        self.since_large = if is_large { 0 } else { self.since_large.saturating_add(1) };
        self.filled = self.filled.max(self.position);
        if self.dirty.last().is_none_or(|segment| segment.number != self.active.number) {
            self.dirty.push(self.active.clone());
        }
        Ok(())
    }

    /// Makes everything written durable.
    pub(in crate::journal) fn sync(&mut self) -> Result<(), JournalError> {
        for segment in std::mem::take(&mut self.dirty) {
            segment
                .file
                .sync_data()
                .map_err(|error| JournalError::io("sync", self.path(segment.number), &error))?;
        }
        Ok(())
    }

    /// True if something was written since the last sync.
    pub(in crate::journal) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Seals the active segment and continues in the next, which is returned.
    pub(in crate::journal) fn roll(&mut self) -> Result<Segment, JournalError> {
        self.prepare(true)?;
        let (next, filled) = self.next.take().expect("just prepared");
        self.sealed.push_back(std::mem::replace(&mut self.active, next));
        self.position = 0;
        self.filled = filled;
        Ok(self.active.clone())
    }

    /// True if the next segment should be allocated by now.
    pub(in crate::journal) fn wants_next(&self) -> bool {
        self.next.is_none() && (self.starved || self.position * 2 >= self.active.bytes)
    }

    /// Allocates the next segment, unless it exists: from a retired file, a new file or, if
    /// permitted, the reserve.
    ///
    /// # Errors
    ///
    /// [`JournalError::Full`] when the disk is full; the journal is unharmed and may try again.
    pub(in crate::journal) fn prepare(
        &mut self,
        may_use_reserve: bool,
    ) -> Result<(), JournalError> {
        if self.next.is_some() {
            return Ok(());
        }
        let number = self.next_number;
        self.next_number += 1;
        let reusable = self.retired.front().is_some_and(|segment| self.is_announced(segment));
        if reusable && let Some(mut segment) = self.retired.pop_front() {
            let (from, to) = (self.path(segment.number), self.path(number));
            self.fs
                .rename(&from, &to)
                .and_then(|()| sync_dir(self.fs.as_ref(), &self.dir))
                .map_err(|error| JournalError::io("recycling", from, &error))?;
            segment.number = number;
            self.next = Some((segment, self.segment_bytes));
            // If there is no reserve to recreate, a next segment is all the space that is needed.
            self.starved &= !self.reserve.is_whole();
        } else {
            let (fs, dir, bytes) = (self.fs.as_ref(), self.dir.as_path(), self.segment_bytes);
            let created = create(fs, dir, number, bytes);
            self.starved = matches!(created, Err(JournalError::Full { .. }));
            let segment = match created {
                Err(full @ JournalError::Full { .. }) if may_use_reserve => {
                    self.reserve.take(fs, dir, number, bytes, full)?
                }
                created => created?,
            };
            self.next = Some((segment, 0));
        }
        Ok(())
    }

    /// The `first_batch` of a retired segment is 0 once its end is announced.
    fn is_announced(&self, segment: &Segment) -> bool {
        segment.first_batch == 0
    }

    /// Gives all further segments this length. Prepared and spare files are too short then.
    pub(in crate::journal) fn lengthen(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.segment_bytes = bytes;
        if let Some((next, _)) = self.next.take() {
            let path = self.path(next.number);
            self.fs.remove(&path).map_err(|error| JournalError::io("deletion", path, &error))?;
        }
        self.delete_spares(usize::MAX)
    }

    /// Truncates sealed segments that were hardly used. `ends` has the end of their last batches.
    pub(in crate::journal) fn cut_sealed(&mut self, ends: &BTreeMap<u64, u64>) {
        for segment in &mut self.sealed {
            let Some(end) = ends.get(&segment.number) else { continue };
            if end * BEGUN_SHARE <= segment.bytes && segment.file.set_len(*end).is_ok() {
                segment.bytes = *end;
            }
        }
    }

    /// Retires the oldest sealed segment; its file is reused once that is announced.
    pub(in crate::journal) fn retire_oldest(&mut self) -> Option<Segment> {
        let segment = self.sealed.pop_front()?;
        self.retired.push_back(segment.clone());
        Some(segment)
    }

    /// True if a retired segment is not announced yet.
    pub(in crate::journal) fn awaits_announcement(&self) -> bool {
        self.retired.iter().any(|segment| !self.is_announced(segment))
    }

    /// Notes that a synced batch has announced that segments below `oldest` are free.
    pub(in crate::journal) fn announced(&mut self, oldest: u64) -> Result<(), JournalError> {
        for segment in &mut self.retired {
            if segment.number < oldest {
                segment.first_batch = 0;
            }
        }
        let spares_max = if self.reserve.is_wanted() { self.spares_for_pace() } else { 0 };
        // There is always a next segment, whether from a file or new.
        let beside = self.log_bytes() + self.reserve.bytes() + self.segment_bytes;
        let room = self.total_bytes_target.saturating_sub(beside) / self.segment_bytes;
        self.delete_spares(spares_max.min(usize::try_from(room).unwrap_or(usize::MAX)))
    }

    /// Sets how much is written, and deletes the spares that this does not need.
    pub(in crate::journal) fn set_pace(&mut self, pace: Pace) -> Result<(), JournalError> {
        self.pace = pace;
        if pace == Pace::Busy { Ok(()) } else { self.delete_spares(self.spares_for_pace()) }
    }

    fn spares_for_pace(&self) -> usize {
        match self.pace {
            Pace::Busy => self.spare_segments_max,
            Pace::Quiet => self.spare_segments_max.min(1),
            Pace::Idle => 0,
        }
    }

    /// True if little is written, and sealed segments take the space of a whole one.
    pub(in crate::journal) fn should_shrink(&self) -> bool {
        self.pace != Pace::Busy && self.log_bytes() >= self.active.bytes + self.segment_bytes
    }

    /// Deletes retired files until `spares_max` reusable ones are left.
    fn delete_spares(&mut self, spares_max: usize) -> Result<(), JournalError> {
        let excess = |segment: &Segment, count: usize| {
            segment.first_batch == 0 && (count > spares_max || segment.bytes != self.segment_bytes)
        };
        let mut at = 0;
        while at < self.retired.len() {
            if excess(&self.retired[at], self.retired.len()) {
                let segment = self.retired.remove(at).expect("at is in bounds");
                let path = self.path(segment.number);
                // The directory is not synced: if the file reappears after a crash, it is known to
                // be free.
                self.fs
                    .remove(&path)
                    .map_err(|error| JournalError::io("deletion", path, &error))?;
            } else {
                at += 1;
            }
        }
        Ok(())
    }

    /// Fills and syncs the next part of a file that was never written before.
    pub(in crate::journal) fn fill_ahead(&mut self) -> Result<(), JournalError> {
        let is_far = self.filled >= self.position + FILL_BELOW_BYTES;
        if is_far || self.filled >= self.active.bytes || self.since_large < FILL_AFTER_BATCHES {
            return Ok(());
        }
        let count = FILL_BYTES.min(self.active.bytes - self.filled);
        let end = self.filled + count;
        for at in (self.filled..end).step_by(ZEROS.len()) {
            let zeros = &ZEROS[..ZEROS.len().min((end - at) as usize)];
            if let Err(error) = self.active.file.write_all_at(zeros, at) {
                return Err(self.refused("write", self.active.number, &error));
            }
        }
        self.active
            .file
            .sync_data()
            .map_err(|error| JournalError::io("sync", self.path(self.active.number), &error))?;
        self.filled += count;
        Ok(())
    }

    /// Creates the reserve, or deletes it and the spares, as configured. True if that succeeded or
    /// nothing had to be done.
    pub(in crate::journal) fn tend_reserve(&mut self) -> Result<bool, JournalError> {
        if !self.reserve.is_wanted() {
            self.reserve.give_up(self.fs.as_ref(), &self.dir)?;
            self.delete_spares(0)?;
            return Ok(true);
        }
        if self.reserve.is_whole() {
            return Ok(true);
        }
        match self.reserve.make(self.fs.as_ref(), &self.dir) {
            Ok(()) => {
                self.starved = false;
                Ok(true)
            }
            Err(JournalError::Full { .. }) => {
                // The reserve is more important than a spare file. Delete one at a time.
                self.delete_spares(self.retired.len().saturating_sub(1))?;
                self.starved = true;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the reserve and the spares if there should be none, or if the last write found no
    /// space.
    pub(in crate::journal) fn yield_reserve(&mut self) -> Result<(), JournalError> {
        if self.refused || !self.reserve.is_wanted() {
            // Counts as full until there is a reserve again.
            self.starved |= self.refused;
            self.reserve.give_up(self.fs.as_ref(), &self.dir)?;
            self.delete_spares(0)?;
        }
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(segment_name(number))
    }

    fn refused(&mut self, operation: &'static str, number: u64, error: &io::Error) -> JournalError {
        let path = self.path(number);
        let refused = full_or_io(operation, &self.dir, &path, self.segment_bytes, error);
        self.refused = matches!(refused, JournalError::Full { .. });
        refused
    }
}
