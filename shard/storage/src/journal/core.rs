//! The synchronous core of the journal: rounds of writes become batches, batches are appended to
//! segments, and one fsync covers them all.
//!
//! The caller loops: `write`, `sync`, report the writes as durable, [`Journal::maintain`]. In
//! production the caller is the journal thread, in a simulation the test.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use flotilla_mutation::{Mutation, planted};
use parking_lot::RwLock;

use super::format::batch::{FLAG_LIFTED, FLAG_LOST, FLAG_RESET, Kind, batch_bytes};
use super::format::body::Body;
use super::format::record::{
    ENTRY_HEADER_BYTES, RECORD_BYTES_TARGET, encode_entries, entries_bytes, record_split,
};
use super::format::stage::{NewRecord, Stage};
use super::index::JournalIndex;
use super::index::head::GroupHead;
use super::plan::{Plan, Sealed};
use super::segments::Segments;
use super::{
    BLOCK_BYTES, Change, JournalError, JournalOptions, JournalReader, LogEntry, SEGMENT_BYTES_MAX,
    STATE_BYTES_MAX, Write,
};
use crate::GroupId;

/// State at the end of the log, from which the next batch header is built.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Chain {
    pub boot_nonce: u64,
    pub boot_first: u64,
    pub boot_previous: u64,
    /// Sequence number of the last batch written.
    pub last_batch: u64,
    /// Header CRC of the last batch written; 0 = none or unknown.
    pub last_crc: u32,
    /// Sequence number of the next record.
    pub next_record: u64,
    /// Highest batch sequence number that an fsync has covered.
    pub synced_through: u64,
    /// `synced_through` and `oldest_segment` as recorded in the header of the last batch written.
    pub said_synced_through: u64,
    pub said_oldest_segment: u64,
    /// Sequence number of the last batch that contains records.
    pub last_with_records: u64,
}

/// A segment whose live records are being copied to the end of the log, so that it can be freed.
pub(super) struct Rewrite {
    pub segment: u64,
    /// Groups that had live records in the segment when it was chosen, in descending order. Sealed
    /// segments get no new records, so the list stays complete.
    pub groups: Vec<GroupId>,
    /// Number of failed reads.
    pub unread: u32,
    /// A read has failed; the rewrite pauses until [`Journal::retry_unread`].
    pub waits: bool,
}

/// Statistics of a journal since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Number of segments that hold batches.
    pub segments: u64,
    /// Bytes of all files, spares included.
    pub disk_bytes: u64,
    /// Bytes of live records, which replay would need. If they outgrow the disk, more checkpoints
    /// and log compaction are needed.
    pub live_bytes: u64,
    /// [`JournalOptions::total_bytes_target`] while the journal's files exceed that target and too
    /// much data is live for rewriting to free enough; else 0.
    pub oversized: u64,
    /// Bytes of batches written.
    pub bytes_written: u64,
    /// Records written, copies included.
    pub records_written: u64,
    /// Bytes of live records rewritten to free their segments.
    pub rewritten_bytes: u64,
    /// Damaged records found by recovery or while rewriting.
    pub corrupt_records: u64,
    /// The last attempt found the disk full: a round waits for space, or writes are consuming the
    /// reserve file.
    pub full: bool,
}

/// The journal of a node. One owner writes; [`Journal::reader`] returns readers for other threads.
///
/// Writes are durable only after [`Journal::sync`] returned. [`JournalError::EntryTooLarge`] leaves
/// the journal unchanged. After [`JournalError::Full`] the journal keeps the writes queued, in
/// order, and the next [`Journal::sync`] retries them. After any other error every call fails with
/// [`JournalError::Stopped`]: the content of the disk is unknown until the journal is opened again.
pub struct Journal {
    pub(super) options: JournalOptions,
    pub(super) segments: Segments,
    pub(super) shared: Arc<RwLock<JournalIndex>>,
    pub(super) heads: HashMap<GroupId, GroupHead>,
    pub(super) stage: Stage,
    /// Planned position of the staged batch.
    pub(super) plan: Plan,
    /// Completed batches that are not written yet, in order.
    pub(super) sealed: VecDeque<Sealed>,
    /// An empty stage whose buffers are reused.
    pub(super) spare_stage: Stage,
    pub(super) chain: Chain,
    pub(super) rewrite: Option<Rewrite>,
    pub(super) stats: JournalStats,
    /// Groups found damaged since the last [`Journal::take_suspected`].
    pub(super) suspected: Vec<GroupId>,
    pub(super) stopped: Option<String>,
}

impl Journal {
    /// Returns a reader for this or another thread.
    pub fn reader(&self) -> JournalReader {
        JournalReader::new(Arc::clone(&self.shared))
    }

    /// Statistics for metrics and for decisions about checkpoints.
    pub fn stats(&self) -> JournalStats {
        let live_bytes = self.shared.read().space.live_bytes();
        JournalStats {
            segments: self.segments.count() as u64,
            disk_bytes: self.segments.disk_bytes(),
            live_bytes,
            oversized: self.oversized(live_bytes),
            full: self.segments.is_starved() || self.is_held(),
            ..self.stats
        }
    }

    /// Groups found damaged, and marked suspect, since the last call.
    pub fn take_suspected(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.suspected)
    }

    /// Writes `writes` as one round, in order, without syncing. A round is atomic: after a crash
    /// either all of it survives or nothing.
    ///
    /// # Errors
    ///
    /// [`JournalError::EntryTooLarge`]: the journal is unchanged. [`JournalError::Full`]: the
    /// journal keeps the round queued, so it must not be passed in again; [`Journal::sync`] writes
    /// it when there is space. Any other error stops the journal.
    ///
    /// # Panics
    ///
    /// If a group does not exist or is created twice, if entries leave a gap or begin in the
    /// compacted part of the log, or if a state is longer than [`STATE_BYTES_MAX`]: these are bugs
    /// in the caller.
    pub fn write(&mut self, writes: &[Write]) -> Result<(), JournalError> {
        self.check_running()?;
        let segment_bytes = self.needed_bytes(writes)?;
        let mut result = Ok(());
        if segment_bytes > self.options.segment_bytes {
            // The entry exceeds this node's segment size: it comes from a leader with larger
            // segments.
            self.options.segment_bytes = segment_bytes;
            result = self.segments.lengthen(segment_bytes);
        }
        let result = result.and_then(|()| self.write_round(writes));
        self.stop_on_error(result)
    }

    /// Makes everything written so far durable.
    ///
    /// # Errors
    ///
    /// [`JournalError::Full`] while there is no space for a queued round: nothing is synced, and a
    /// later call retries. Any other error stops the journal: writes since the last sync must not
    /// be reported durable, now or after a retry.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.check_running()?;
        // Sync only complete rounds: recovery must never find part of a round recorded as synced.
        let mut result = self.write_sealed();
        if !planted(Mutation::AcknowledgeBeforeSync) {
            result = result.and_then(|()| self.sync_and_free());
        }
        self.stop_on_error(result)
    }

    /// Writes and syncs a marker (an empty batch) as proof that the last batch with records was
    /// synced, unless such proof exists. Recovery then treats damage to that batch as corruption,
    /// not as a torn tail. Call this when idle and before closing. On a full disk the batch stays
    /// unproven.
    ///
    /// # Errors
    ///
    /// As for [`Journal::sync`], except [`JournalError::Full`].
    pub fn prove(&mut self) -> Result<(), JournalError> {
        self.check_running()?;
        let result = match self.write_marker() {
            Err(JournalError::Full { .. }) => Ok(()),
            result => result,
        };
        self.stop_on_error(result)
    }

    /// True if a round of writes is queued and waits for disk space.
    pub fn is_held(&self) -> bool {
        !self.sealed.is_empty()
    }

    /// True if [`Journal::prove`] would write a marker.
    pub fn is_unproven(&self) -> bool {
        self.chain.last_with_records > self.chain.said_synced_through
            || self.segments.awaits_announcement()
    }

    pub(super) fn check_running(&self) -> Result<(), JournalError> {
        match &self.stopped {
            None => Ok(()),
            Some(cause) => Err(JournalError::Stopped { cause: cause.clone() }),
        }
    }

    pub(super) fn stop_on_error<T>(
        &mut self,
        result: Result<T, JournalError>,
    ) -> Result<T, JournalError> {
        match &result {
            Ok(_) | Err(JournalError::Full { .. }) => {}
            Err(error) => self.stopped = Some(error.to_string()),
        }
        result
    }

    /// Returns the segment size that the largest entry in `writes` needs. Rejects oversized entries
    /// before anything is written.
    fn needed_bytes(&self, writes: &[Write]) -> Result<u64, JournalError> {
        let mut needed = 0;
        for write in writes {
            let largest = match &write.change {
                Change::Append { entries, .. } => {
                    entries.iter().map(|entry| ENTRY_HEADER_BYTES + entry.payload.len()).max()
                }
                Change::Birth { meta } => Some(meta.len()),
                _ => None,
            };
            let bytes = largest.unwrap_or(0);
            // The last block of a segment is reserved for a marker.
            needed = needed.max((batch_bytes(1, bytes) + BLOCK_BYTES) as u64);
            if needed > SEGMENT_BYTES_MAX {
                return Err(JournalError::EntryTooLarge {
                    group: write.group,
                    bytes: bytes as u64,
                    bytes_max: SEGMENT_BYTES_MAX,
                });
            }
        }
        Ok(needed)
    }

    fn write_round(&mut self, writes: &[Write]) -> Result<(), JournalError> {
        for write in writes {
            self.stage_write(write);
        }
        self.flush()
    }

    fn stage_write(&mut self, write: &Write) {
        let group = write.group;
        match &write.change {
            Change::Append { state, entries } => {
                if let Some(state) = state {
                    assert!(state.len() <= STATE_BYTES_MAX, "state of {} bytes", state.len());
                    self.head(group);
                    self.stage_bytes(group, Kind::State, None, 0, 0, state);
                }
                self.stage_entries(group, entries);
            }
            Change::Birth { meta } => {
                let born = self.heads.insert(group, GroupHead::default());
                assert!(born.is_none(), "group {group} is created twice");
                self.stage_bytes(group, Kind::Birth, None, 0, 0, meta);
            }
            Change::Death => {
                if self.heads.contains_key(&group) {
                    self.stage_bytes(group, Kind::Death, None, 0, 0, &[]);
                    self.heads.remove(&group);
                }
            }
            Change::Suspect => self.stage_suspect(group),
            Change::Lost => self.stage_lost(group),
            Change::Compact { index, term } => {
                let head = self.head(group);
                if *index <= head.base.0 {
                    return;
                }
                let flags = if head.compact(*index, *term) { FLAG_RESET } else { 0 };
                self.stage_bytes(group, Kind::Base, None, *index, flags, &term.to_le_bytes());
            }
        }
    }

    fn stage_entries(&mut self, group: GroupId, mut entries: &[LogEntry]) {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return;
        };
        let head = self.head(group);
        assert!(
            first > head.base.0 && first <= head.last + 1,
            "group {group}: entries from {first} on, but the log holds {} to {}",
            head.base.0 + 1,
            head.last
        );
        head.truncate(first);
        for entry in entries {
            assert_eq!(entry.index, head.last + 1, "group {group}: entries are not contiguous");
            head.push(entry.term);
        }
        // Small segments get small records, so that little space at their ends is wasted.
        let bytes_target = RECORD_BYTES_TARGET.min(self.options.segment_bytes as usize / 8);
        while !entries.is_empty() {
            let (record, rest) = entries.split_at(record_split(entries, bytes_target));
            let new = NewRecord {
                group,
                kind: Kind::Entries,
                flags: 0,
                previous: 0,
                order: None,
                first: record[0].index,
                count: record.len() as u16,
            };
            self.stage_record(new, entries_bytes(record), |body| encode_entries(record, body));
            entries = rest;
        }
    }

    /// Stages a suspect record, unless the group is suspect already.
    pub(super) fn stage_suspect(&mut self, group: GroupId) {
        let head = self.head(group);
        if !std::mem::replace(&mut head.suspect, true) {
            self.stage_bytes(group, Kind::Suspect, None, 0, 0, &[]);
        }
    }

    /// Stages a record that marks the group as having lost data, unless it has that mark already.
    /// The mark is needed because the damaged segment may soon be freed.
    pub(super) fn stage_lost(&mut self, group: GroupId) {
        let head = self.head(group);
        head.suspect = true;
        if !std::mem::replace(&mut head.is_lost, true) {
            self.stage_bytes(group, Kind::Suspect, None, 0, FLAG_LOST, &[]);
        }
    }

    /// Stages the record that clears a group's suspect mark.
    pub(super) fn stage_lifted(&mut self, group: GroupId) {
        self.head(group).suspect = false;
        self.stage_bytes(group, Kind::Suspect, None, 0, FLAG_LIFTED, &[]);
    }

    /// Stages a record that contains no log entries. A copy of a record passes the original's
    /// `order`.
    pub(super) fn stage_bytes(
        &mut self,
        group: GroupId,
        kind: Kind,
        order: Option<u64>,
        first: u64,
        flags: u8,
        payload: &[u8],
    ) {
        let new = NewRecord { group, kind, flags, previous: 0, order, first, count: 0 };
        self.stage_record(new, payload.len(), |body| body.extend_from_slice(payload));
    }

    /// Stages a record of any kind and links it to the previous record of its group. Seals the
    /// batch first if it is full.
    pub(super) fn stage_record(
        &mut self,
        mut record: NewRecord,
        payload_bytes: usize,
        encode: impl FnOnce(&mut Body),
    ) {
        self.plan_for(payload_bytes);
        let sequence = self.chain.next_record;
        self.chain.next_record += 1;
        let head = self.heads.get_mut(&record.group).expect("the group exists");
        record.previous = std::mem::replace(&mut head.previous, sequence);
        self.stage.push(&record, sequence, encode);
    }

    fn head(&mut self, group: GroupId) -> &mut GroupHead {
        self.heads.get_mut(&group).unwrap_or_else(|| panic!("group {group} does not exist"))
    }
}
