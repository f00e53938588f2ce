//! Frees segments, and rewrites live records so that their segments can be freed.
//!
//! All of this runs on the writer thread, so no write can supersede a record between the check that
//! it is live and its copy. A copy keeps the original's order, so recovery never prefers it to a
//! newer record.

use flotilla_mutation::{Mutation, planted};

use super::core::{Journal, Rewrite};
use super::error::JournalError;
use super::format::batch::{Kind, u32_at};
use super::format::record::{ENTRY_HEADER_BYTES, is_well_formed};
use super::format::stage::NewRecord;
use super::index::{Location, Run, SingleKind, SingleRecord};
use super::reader::{PayloadError, read_payload};
use super::segments::Pace;
use crate::GroupId;

/// Multiplier of the rewrite budget per batch while the files exceed their target size.
const OVERSIZED_REWRITE_FACTOR: u64 = 8;

/// Number of failed reads in a segment after which its unreadable records count as lost. Attempts
/// are at least a second apart.
const READ_ATTEMPTS_MAX: u32 = 60;

/// A live record in the segment that is being rewritten.
enum LiveRecord {
    Single(SingleKind, SingleRecord),
    Entries(Run),
}

/// Result of copying a group's live records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyResult {
    Done,
    /// The byte budget of this step is used up; continue in the next step.
    BudgetEnded,
    /// The disk is full; continue when there is space.
    DiskFull,
    /// A record could not be read; the error may be transient.
    Unread,
}

impl Journal {
    /// Performs maintenance in bounded steps, between rounds: allocates the next segment, fills a
    /// new file with zeros, and rewrites a part of the oldest segment. Copies become durable with
    /// the next sync, like any write.
    ///
    /// Returns true if more work can be done immediately.
    ///
    /// # Errors
    ///
    /// As for [`Journal::write`], but a disk without space is not an error here:
    /// [`JournalStats::full`](super::JournalStats::full) reports it, and the next call tries again.
    pub fn maintain(&mut self) -> Result<bool, JournalError> {
        self.check_running()?;
        let result = self.maintain_step();
        self.stop_on_error(result)
    }

    fn maintain_step(&mut self) -> Result<bool, JournalError> {
        if self.segments.wants_next() {
            // Do not use the reserve: it is for rounds of writes that wait for space, and
            // maintenance can wait.
            ignore_full(self.segments.prepare(false))?;
        }
        ignore_full(self.segments.fill_ahead())?;
        if self.is_held() {
            return Ok(false);
        }
        match self.rewrite_step() {
            Err(JournalError::Full { .. }) => Ok(false),
            result => result,
        }
    }

    /// Sets the recent write rate. Unless the rate is `Busy`, the journal gives space back: it
    /// deletes spare files, and [`Journal::maintain`] frees sparse segments even if there are only
    /// a few segments.
    pub(super) fn set_pace(&mut self, pace: Pace) -> Result<(), JournalError> {
        self.check_running()?;
        let result = self.segments.set_pace(pace);
        self.stop_on_error(result)
    }

    /// Lets the files exceed the size of the options, up to `bytes`, while a third of them is live. Every start reads them.
    #[doc(hidden)]
    pub fn allow_bytes(&mut self, bytes: u64) {
        let needed = self.shared.read().space.live_bytes() * 3;
        self.segments.total_bytes_target = self.options.total_bytes_target.max(bytes.min(needed));
    }

    /// Frees the oldest segments without live records. Call only when everything written is synced,
    /// so that the records that superseded theirs are durable.
    pub(super) fn free_dead_segments(&mut self) {
        assert!(!self.segments.is_dirty(), "freeing while a record's death may still be lost");
        while let Some(oldest) = self.segments.oldest_sealed() {
            let number = oldest.number;
            let mut shared = self.shared.write();
            if shared.space.usage(number).live_records > dispensable_records() {
                return;
            }
            shared.files.remove(&number);
            drop(shared);
            self.segments.retire_oldest();
        }
    }

    /// The segment that should be rewritten now.
    fn rewrite_target(&self) -> Option<u64> {
        let oldest = self.segments.oldest_sealed()?;
        let shared = self.shared.read();
        let usage = shared.space.usage(oldest.number);
        let log_bytes = self.segments.log_bytes();
        // On a full disk, new segments can only come from freed segments.
        let is_many = self.segments.count() > self.options.rewrite_segments_min
            || self.segments.is_starved()
            || self.segments.should_shrink();
        // Count a truncated segment at full size: however small, it blocks freeing the segments
        // after it.
        let bytes = oldest.bytes.max(self.options.segment_bytes);
        let sparse = is_many && usage.live_bytes * 4 <= bytes;
        let oversized = self.is_oversized() && shared.space.live_bytes() * 3 < log_bytes * 2;
        (usage.live_records > 0 && (sparse || oversized)).then_some(oldest.number)
    }

    /// Part of the target size that is available for segments with batches. The rest is for the
    /// reserve, the next segment, and one freed segment that is not reusable yet.
    fn room_for_batches(&self) -> u64 {
        let beside = 2 * self.options.segment_bytes + self.segments.reserve.bytes();
        self.segments.total_bytes_target.saturating_sub(beside)
    }

    fn is_oversized(&self) -> bool {
        self.segments.count() > 1 && self.segments.log_bytes() >= self.room_for_batches()
    }

    /// The target size of all journal files, while they are about to exceed the target and too much
    /// data is live to prevent that by freeing segments; else 0.
    pub(super) fn oversized(&self, live_bytes: u64) -> u64 {
        let dense = live_bytes * 3 >= self.room_for_batches() * 2;
        if dense && self.is_oversized() { self.segments.total_bytes_target } else { 0 }
    }

    /// Copies a bounded amount of live records from the oldest segment: `rewrite_bytes_max`, or a
    /// multiple while the files exceed their target. Returns true if more can be copied at once.
    fn rewrite_step(&mut self) -> Result<bool, JournalError> {
        if self.rewrite.is_none() {
            let Some(segment) = self.rewrite_target() else {
                return Ok(false);
            };
            let groups = self.groups_in(segment);
            self.rewrite = Some(Rewrite { segment, groups, unread: 0, waits: false });
        }
        let Some(mut rewrite) = self.rewrite.take_if(|rewrite| !rewrite.waits) else {
            return Ok(false);
        };
        // While the files exceed their target, freeing must outpace writing.
        let haste = if self.is_oversized() { OVERSIZED_REWRITE_FACTOR } else { 1 };
        let mut budget = self.options.rewrite_bytes_max.saturating_mul(haste);
        while let Some(group) = rewrite.groups.last().copied() {
            let done = self.rewrite_group(group, &mut rewrite, &mut budget)?;
            if done != CopyResult::Done {
                self.rewrite = Some(rewrite);
                self.flush()?;
                return Ok(done == CopyResult::BudgetEnded);
            }
            rewrite.groups.pop();
        }
        self.flush()?;
        Ok(false)
    }

    /// Lets [`Journal::maintain`] retry a record that it could not read for rewriting. Call at
    /// intervals of a second or more; after a minute of failures the record counts as lost.
    pub fn retry_unread(&mut self) {
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.waits = false;
        }
    }

    /// Groups with live records in `segment`, in descending order.
    fn groups_in(&self, segment: u64) -> Vec<GroupId> {
        let shared = self.shared.read();
        let holds = |location: &Location, lost: bool| location.segment == segment && !lost;
        let mut groups: Vec<GroupId> = shared
            .groups
            .iter()
            .filter(|(_, log)| {
                SingleKind::ALL.iter().any(|single| {
                    log.single(*single).is_some_and(|item| holds(&item.location, item.lost))
                }) || log.runs().iter().any(|run| holds(&run.location, run.lost))
            })
            .map(|(group, _)| *group)
            .collect();
        // Sort, because hash map order varies between runs and the log must be deterministic.
        groups.sort_unstable_by(|a, b| b.cmp(a));
        groups
    }

    /// Copies the live records of `group` in `segment`, within the budget and the available space.
    ///
    /// Everything staged here is flushed before the next round is staged, so the records are still
    /// live when the copies are applied.
    fn rewrite_group(
        &mut self,
        group: GroupId,
        rewrite: &mut Rewrite,
        budget: &mut u64,
    ) -> Result<CopyResult, JournalError> {
        let segment = rewrite.segment;
        for live in self.live_in(group, segment) {
            let (location, kind) = match &live {
                LiveRecord::Single(single, item) => (item.location, slot_kind(*single)),
                LiveRecord::Entries(run) => (run.location, Kind::Entries),
            };
            let bytes = u64::from(location.length);
            if *budget == 0 || (bytes > *budget && *budget < self.options.rewrite_bytes_max) {
                return Ok(CopyResult::BudgetEnded);
            }
            // Copies may fill the remaining space, but never use the reserve.
            if !self.has_room_for(location.length as usize)? {
                return Ok(CopyResult::DiskFull);
            }
            *budget = budget.saturating_sub(bytes.max(1));
            let file = self.shared.read().files.get(&segment).cloned();
            let payload = match read_payload(file.as_ref(), &location) {
                Ok(payload) => payload,
                Err(PayloadError::Mismatch) => {
                    self.lose(group, &live);
                    continue;
                }
                Err(PayloadError::Io(error)) => {
                    rewrite.unread += 1;
                    if rewrite.unread < READ_ATTEMPTS_MAX {
                        rewrite.waits = true;
                        return Ok(CopyResult::Unread);
                    }
                    tracing::error!(%group, segment, %error, "a journal record cannot be read");
                    self.lose(group, &live);
                    continue;
                }
            };
            match live {
                LiveRecord::Single(_, item) => {
                    self.stage_bytes(
                        group,
                        kind,
                        order_of_copy(item.order),
                        item.first,
                        item.flags,
                        &payload,
                    );
                }
                LiveRecord::Entries(run) => {
                    if !is_well_formed(&payload, run.record_count) {
                        self.lose(group, &LiveRecord::Entries(run));
                        continue;
                    }
                    self.stage_copy(group, &run, &payload);
                }
            }
            self.stats.rewritten_bytes += bytes;
        }
        Ok(CopyResult::Done)
    }

    /// Stages a copy of the live entries of a record.
    fn stage_copy(&mut self, group: GroupId, run: &Run, payload: &[u8]) {
        let length_of = |at: usize| u32_at(payload, at * ENTRY_HEADER_BYTES + 8) as usize;
        let from = (run.first - run.record_first) as usize;
        let to = (run.last + 1 - run.record_first) as usize;
        let table = usize::from(run.record_count) * ENTRY_HEADER_BYTES;
        let start = table + (0..from).map(length_of).sum::<usize>();
        let end = start + (from..to).map(length_of).sum::<usize>();
        let headers = &payload[from * ENTRY_HEADER_BYTES..to * ENTRY_HEADER_BYTES];
        let bytes = &payload[start..end];
        let new = NewRecord {
            group,
            kind: Kind::Entries,
            flags: 0,
            previous: 0,
            order: order_of_copy(run.order),
            first: run.first,
            count: (to - from) as u16,
        };
        self.stage_record(new, headers.len() + bytes.len(), |body| {
            body.extend_from_slice(headers);
            body.extend_from_slice(bytes);
        });
    }

    /// Live records of `group` in `segment`.
    fn live_in(&self, group: GroupId, segment: u64) -> Vec<LiveRecord> {
        let shared = self.shared.read();
        let Some(log) = shared.groups.get(&group) else {
            return Vec::new();
        };
        let mut live = Vec::new();
        for single in SingleKind::ALL {
            if let Some(item) = log.single(single)
                && item.location.segment == segment
                && !item.lost
            {
                live.push(LiveRecord::Single(single, *item));
            }
        }
        for run in log.runs() {
            if run.location.segment == segment && !run.lost {
                live.push(LiveRecord::Entries(*run));
            }
        }
        live
    }

    /// Handles a damaged live record: the group becomes suspect, the node continues.
    fn lose(&mut self, group: GroupId, live: &LiveRecord) {
        tracing::error!(%group, "a live journal record is damaged; the group becomes suspect");
        self.stats.corrupt_records += 1;
        {
            let mut shared = self.shared.write();
            let shared = &mut *shared;
            if let Some(log) = shared.groups.get_mut(&group) {
                match live {
                    LiveRecord::Single(single, _) => log.lose_single(*single, &mut shared.space),
                    LiveRecord::Entries(run) => log.lose_run(run.location, &mut shared.space),
                }
            }
        }
        if !self.suspected.contains(&group) {
            self.suspected.push(group);
        }
        self.stage_lost(group);
    }
}

/// Number of live records that a segment may still have when it is freed: zero, unless a test has
/// planted a bug.
fn dispensable_records() -> u64 {
    if planted(Mutation::FreeLiveSegment) { 3 } else { 0 }
}

/// The `order` for a copy: that of its original, unless a test has planted a bug.
fn order_of_copy(original: u64) -> Option<u64> {
    (!planted(Mutation::CopySupersedesNewer)).then_some(original)
}

fn slot_kind(single: SingleKind) -> Kind {
    match single {
        SingleKind::Birth => Kind::Birth,
        SingleKind::State => Kind::State,
        SingleKind::Base => Kind::Base,
        SingleKind::Suspect => Kind::Suspect,
    }
}

/// Ignores a full disk, which is not an error for maintenance.
fn ignore_full(result: Result<(), JournalError>) -> Result<(), JournalError> {
    match result {
        Err(JournalError::Full { .. }) => Ok(()),
        result => result,
    }
}
