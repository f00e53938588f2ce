//! The journal's segment files: the active segment, sealed segments, the preallocated next segment,
//! and freed segments kept for reuse.
//!
//! Life cycle of a segment: *next* (allocated, durably named, empty) -> *active* -> *sealed* ->
//! *retired* (no live records) -> *next* again under a new number, or deleted. The last step waits
//! until the header of a synced batch has *announced* that the segment is free.
//!
//! `file` handles a single segment file; `reserve` keeps space for a full disk; `first` creates the
//! first segment after a start.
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

/// A new segment is pre-filled with zeros ahead of the write position, in steps of this size.
/// Syncing blocks that were written before costs half as much as syncing allocated blocks that were
/// not.
const FILL_BYTES: u64 = 1 << 20;
/// Zeros for pre-filling segments. The buffer is written repeatedly, and is small enough to stay in
/// the CPU cache.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
/// The next step of pre-filling runs when fewer zeroed bytes than this remain ahead of the write
/// position.
const FILL_BELOW_BYTES: u64 = 256 << 10;

/// After a batch longer than `FILL_BYTES`, pre-filling pauses for this many batches: such large
/// batches would overwrite the zeros at once.
const FILL_AFTER_BATCHES: u32 = 16;
/// The journal's recent write rate, which decides how many spare segments it keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Pace {
    /// A high write rate: keep all spare files.
    Busy,
    /// A low write rate: sparse segments are not worth their space, and one spare is enough to
    /// avoid pre-filling new files.
    Quiet,
    /// Almost no writes: keep no spare.
    Idle,
}

/// When the journal is opened, a sealed segment is truncated if at most 1/`HARDLY_USED_SHARE` of it is
/// written.
const HARDLY_USED_SHARE: u64 = 16;

/// All files of a journal.
pub(in crate::journal) struct Segments {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    segment_bytes: u64,
    spare_segments_max: usize,
    pub(super) total_bytes_target: u64,
    next_number: u64,
    sealed: VecDeque<Segment>,
    active: Segment,
    /// Position of the next batch in `active`.
    position: u64,
    /// Number of batches since the last batch longer than `FILL_BYTES`.
    since_large: u32,
    /// Offset up to which `active` is written or pre-filled with zeros.
    filled: u64,
    /// The next segment, and the offset up to which it is pre-filled.
    next: Option<(Segment, u64)>,
    /// Freed segments, oldest first. Each is reusable once a synced batch has announced that it is
    /// free.
    retired: VecDeque<Segment>,
    /// Segments written since the last sync.
    dirty: Vec<Segment>,
    pub(in crate::journal) reserve: Reserve,
    /// The last attempt to create a file found the disk full.
    starved: bool,
    /// The last write found the disk full.
    refused: bool,
    pace: Pace,
}

impl Segments {
    /// Takes over the `sealed` segments that recovery kept. Writing continues in `first`, which has
    /// the highest number.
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

    /// Offset of the next batch in the active segment.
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

    /// Bytes left in the active segment, including the last block, which is reserved for a marker
    /// batch.
    pub(in crate::journal) fn marker_room(&self) -> u64 {
        self.active.bytes - self.position
    }

    /// True if the last file creation or write found the disk full.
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

    /// Number of segments that hold batches.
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

    /// Writes a batch of `bytes` bytes, given as `parts`, at the current position.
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
            // On copy-on-write file systems a write can run out of space even within allocated
            // blocks.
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

    /// Allocates the next segment, unless it exists: from a retired file, as a new file or, if
    /// `may_use_reserve`, from the reserve file.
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
            // Unless the reserve has to be recreated, having a next segment ends the disk-full
            // state.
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

    /// True if a synced batch has announced that this retired segment is free. That is recorded as
    /// `first_batch == 0`.
    fn is_announced(&self, segment: &Segment) -> bool {
        segment.first_batch == 0
    }

    /// Raises the length of all future segments to `bytes`. Deletes the preallocated and spare
    /// files, which are now too short.
    pub(in crate::journal) fn lengthen(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.segment_bytes = bytes;
        if let Some((next, _)) = self.next.take() {
            let path = self.path(next.number);
            self.fs.remove(&path).map_err(|error| JournalError::io("deletion", path, &error))?;
        }
        self.delete_spares(usize::MAX)
    }

    /// Truncates sealed segments that were hardly used. `ends` has the end offset of each segment's
    /// last batch.
    pub(in crate::journal) fn cut_sealed(&mut self, ends: &BTreeMap<u64, u64>) {
        for segment in &mut self.sealed {
            let Some(end) = ends.get(&segment.number) else { continue };
            if end * HARDLY_USED_SHARE <= segment.bytes && segment.file.set_len(*end).is_ok() {
                segment.bytes = *end;
            }
        }
    }

    /// Retires the oldest sealed segment. Its file is reused once a synced batch has announced that
    /// it is free.
    pub(in crate::journal) fn retire_oldest(&mut self) -> Option<Segment> {
        let segment = self.sealed.pop_front()?;
        self.retired.push_back(segment.clone());
        Some(segment)
    }

    /// True if a segment is retired, but no synced batch has announced yet that it is free.
    pub(in crate::journal) fn awaits_announcement(&self) -> bool {
        self.retired.iter().any(|segment| !self.is_announced(segment))
    }

    /// Records that a synced batch has announced that segments below `oldest` are free, and deletes
    /// surplus spares.
    pub(in crate::journal) fn announced(&mut self, oldest: u64) -> Result<(), JournalError> {
        for segment in &mut self.retired {
            if segment.number < oldest {
                segment.first_batch = 0;
            }
        }
        let spares_max = if self.reserve.is_wanted() { self.spares_for_pace() } else { 0 };
        // Always count the space of a next segment, whether it will be recycled or new.
        let beside = self.log_bytes() + self.reserve.bytes() + self.segment_bytes;
        let room = self.total_bytes_target.saturating_sub(beside) / self.segment_bytes;
        self.delete_spares(spares_max.min(usize::try_from(room).unwrap_or(usize::MAX)))
    }

    /// Sets the write rate, and deletes the spare segments that are not needed at this rate.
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

    /// True if the write rate is low, and the sealed segments together take at least the space of
    /// one whole segment.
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

    /// Pre-fills the next part of a new segment with zeros and syncs it, if that is due.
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

    /// Creates the reserve file if one is wanted; otherwise deletes it and the spare segments.
    /// Returns false if the disk has no space for the reserve.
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

    /// Deletes the reserve file and the spare segments if no reserve is wanted, or if the last
    /// write found the disk full.
    pub(in crate::journal) fn yield_reserve(&mut self) -> Result<(), JournalError> {
        if self.refused || !self.reserve.is_wanted() {
            // The journal reports a full disk until the reserve is recreated.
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
