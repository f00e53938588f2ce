//! The rows that a sole voter reads before it proposes writes.
//!
//! While a replica is the sole voter, it reads the rows that a write needs before it proposes the write ([`RowChecks`]).
//! If such a row is damaged, no other replica can repair it, and the write must fail. It has to fail before it is in the
//! log, because learners and later replicas apply the log to intact rows and would succeed. With several voters nothing is
//! read ahead: a leader that meets a damaged row when it applies an entry steps down, and is rebuilt.
//!
//! Invariants:
//!
//! * A write fails if it *may* read a damaged row, since the writes before it can change which rows it does read.
//! * A write fails for a damaged row only when all entries before it are applied. So no earlier
//!   attempt of it can still take effect, and no earlier write repairs the row.
//!
//! What is absent: rows that are found damaged after the proposal (`damage`).

use super::Replica;
use super::effects::{Effects, Now, RowRead, RowsUnread, answer, refuse};
use crate::command::{CommandFailure, Step, Write, WriteOutcome};
use crate::machine::Fetched;
use crate::machine::sessions::SessionLookup;
use crate::request::{Answer, DISSOLVED, Operation, Request};
use bytes::Bytes;
use flotilla_raft::{Index, Time};
use flotilla_storage::store::Lookup;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most keys whose rows are read at the same time for queued writes.
const CHECKED_KEYS_MAX: usize = 256;

/// Once the rows that were read for writes have this size, further reads wait until these writes are applied.
const CHECKED_BYTES_MAX: usize = 1 << 20;

/// The most row reads in flight for queued writes. At this limit, newly arriving writes are not
/// checked.
const ROW_READS_MAX: usize = 2;

/// The most queued writes that are checked behind a write that waits for its rows.
const LOOK_AHEAD_WRITES: usize = 256;

/// The pause after rows could not be read.
const ROW_READ_PAUSE: Duration = Duration::from_millis(20);

/// This bit is set in the serials of row reads for queued writes, and clear in those of the apply
/// queue.
const OWN_SERIALS: u64 = 1 << 63;

/// The result of checking which rows the queued writes need before they can be proposed.
#[derive(Default)]
struct NeededRows {
    /// Number of writes at the front of the queue that can be proposed now.
    ready: usize,
    /// The keys of needed rows that are not being read yet, in the order of the writes.
    keys: Vec<Bytes>,
    /// The number of writes that wait for rows.
    waiting: usize,
    /// The first write after the ready ones needs a damaged row.
    is_damaged: bool,
}

/// The row reads by which a sole voter checks queued writes before it proposes them.
#[derive(Default)]
pub(super) struct RowChecks {
    /// The number of reads so far.
    reads: u64,
    /// The reads in flight, by serial.
    reading: BTreeMap<u64, PendingRowRead>,
    /// The earliest time for the next row read, after a read has failed.
    retry_at: Time,
    /// One of the rows is damaged, so rows are read one by one to find it.
    one_by_one: bool,
    /// The keys whose rows could not be read. They are tried again after a write has failed for them.
    damaged: BTreeSet<Bytes>,
    /// The number of queued writes that wait for rows, as far as they were checked.
    waiting: usize,
    /// The end of the log when the first queued write began to wait for rows. Earlier writes have freed theirs once it is
    /// applied.
    earlier_writes_end: Option<Index>,
}

/// A row read in flight.
struct PendingRowRead {
    keys: Vec<Bytes>,
    /// The index of the last freeze before the read. A later freeze makes its result stale.
    frozen_through: Index,
}

impl RowChecks {
    /// True if the read with this serial is for queued writes.
    pub(super) fn is_own(serial: u64) -> bool {
        serial & OWN_SERIALS != 0
    }

    /// The number of queued writes that wait for rows.
    pub(super) fn waiting(&self) -> usize {
        if self.reading.is_empty() { 0 } else { self.waiting }
    }

    /// The number of keys whose rows are being read.
    fn under_way(&self) -> usize {
        self.reading.values().map(|reading| reading.keys.len()).sum()
    }

    fn is_reading(&self, key: &Bytes) -> bool {
        self.reading.values().any(|reading| reading.keys.binary_search(key).is_ok())
    }
}

impl Replica {
    /// The number of writes at the front of the queue that may be proposed now. Starts reading the
    /// rows that the remaining writes need.
    pub(super) fn checked_writes(&mut self, now: &Now, effects: &mut Effects) -> usize {
        if self.has_better_replica() || !self.leads() {
            return self.queued_writes.len();
        }
        if self.row_checks.reading.len() >= ROW_READS_MAX {
            return 0;
        }
        loop {
            let needed = self.needed_rows(now);
            self.row_checks.waiting = needed.waiting;
            if needed.is_damaged && needed.ready == 0 && self.has_applied_all() {
                if let Some(request) = self.queued_writes.pop_front() {
                    self.fail_for_damage(request, effects);
                }
                self.row_checks.damaged.clear();
                continue;
            }
            let end = &mut self.row_checks.earlier_writes_end;
            *end = (needed.ready == 0).then(|| end.unwrap_or(self.raft.last().index));
            if needed.keys.is_empty() || self.may_read_ahead() {
                self.read_needed(now, needed.keys, effects);
            }
            return needed.ready;
        }
    }

    /// True if more rows fit into memory, or if waiting would free none.
    fn may_read_ahead(&mut self) -> bool {
        let last = self.raft.last().index;
        let end = self.row_checks.earlier_writes_end.map_or(last, |end| end.min(last));
        let is_idle = self.row_checks.reading.is_empty() && self.apply_queue.applied().index >= end;
        let rows = self.apply_queue.read_before().values().flatten();
        is_idle || rows.map(|row| row.value.len()).sum::<usize>() < CHECKED_BYTES_MAX
    }

    fn read_needed(&mut self, now: &Now, keys: Vec<Bytes>, effects: &mut Effects) {
        let checks = &mut self.row_checks;
        let under_way = checks.under_way();
        if keys.is_empty() && under_way == 0 {
            checks.one_by_one = false;
        }
        let room = if checks.one_by_one { 1 } else { CHECKED_KEYS_MAX };
        let keys: Vec<Bytes> = keys.into_iter().take(room.saturating_sub(under_way)).collect();
        if keys.is_empty() || now.time < checks.retry_at {
            return;
        }
        checks.reads += 1;
        let (serial, frozen_through) = (OWN_SERIALS | checks.reads, self.frozen_through);
        checks.reading.insert(serial, PendingRowRead { keys: keys.clone(), frozen_through });
        let view = self.machine.shard().view();
        effects.row_reads.push(RowRead { group: self.group, serial, view, keys });
    }

    pub(super) fn has_applied_all(&self) -> bool {
        self.apply_queue.applied().index == self.raft.last().index
    }

    /// The rows that the first queued write lacks if it copies a collection. Only a trial finds the pages, and only on the
    /// rows that the earlier writes leave: `None` until then.
    fn copied_rows(&mut self, now: &Now) -> Option<Vec<Bytes>> {
        let Operation::Write(write) = &self.queued_writes.front()?.operation else { return None };
        let is_due = self.machine.may_have_pages()
            && copies(write)
            && self.has_applied_all()
            && self.row_checks.reading.is_empty();
        let mut write = is_due.then(|| write.clone())?;
        if let Write::Atomic { guards, .. } = &mut write {
            self.decide_absences(guards);
        }
        let (stamp_ms, known) = (self.stamp_ms(now), self.apply_queue.read_before());
        Some(self.machine.missing_rows(&write, known, stamp_ms, self.options.value_bytes_max))
    }

    fn needed_rows(&mut self, now: &Now) -> NeededRows {
        let mut copied = self.copied_rows(now);
        let known = &*self.apply_queue.read_before();
        let shard = self.machine.shard();
        let (mut needed, mut seen) = (NeededRows::default(), BTreeSet::new());
        let room = CHECKED_KEYS_MAX.saturating_sub(self.row_checks.under_way());
        for (at, request) in self.queued_writes.iter().enumerate() {
            let Operation::Write(write) = &request.operation else { continue };
            let (mut waits, mut may_fail) = (false, false);
            let mut check = |key: &Bytes| {
                // A write with many cold rows is checked again for each row read, so stop looking
                // up keys once a read is full.
                let has_enough = waits && needed.keys.len() >= room;
                if has_enough
                    || !matches!(shard.lookup(key), Lookup::Below)
                    || known.contains_key(key)
                {
                    return;
                }
                if self.row_checks.damaged.contains(key) {
                    may_fail = true;
                    return;
                }
                waits = true;
                if !self.row_checks.is_reading(key) && seen.insert(key.clone()) {
                    needed.keys.push(key.clone());
                }
            };
            write.for_each_read(&mut check);
            if self.machine.may_have_pages() && copies(write) {
                match copied.take() {
                    Some(keys) => keys.iter().for_each(check),
                    None => waits = true,
                }
            }
            needed.waiting += usize::from(waits && !may_fail);
            if needed.waiting == 0 {
                if may_fail {
                    needed.is_damaged = true;
                    break;
                }
                needed.ready += 1;
            } else if needed.keys.len() >= room || at >= needed.ready + LOOK_AHEAD_WRITES {
                break;
            }
        }
        needed
    }

    /// Fails a write that needs a damaged row. If an earlier attempt was applied while the row was
    /// intact, its reply is returned instead.
    fn fail_for_damage(&self, request: Request, effects: &mut Effects) {
        assert!(self.has_applied_all(), "an earlier entry could repair the row");
        if request.is_parcel_of_writes() {
            return refuse(request.reply, request.permit, DISSOLVED, effects);
        }
        let outcome = match self.machine.look_up(&request.origin) {
            SessionLookup::Never => WriteOutcome::Failed(CommandFailure::RowDamaged),
            SessionLookup::Answered(outcome) => outcome.clone(),
            SessionLookup::Refused(failure) => WriteOutcome::Failed(failure),
        };
        let Request { reply, permit, .. } = request;
        drop(permit);
        answer(reply, Ok(Answer::Written(outcome)), effects);
    }

    /// Handles the rows for queued writes.
    pub(super) fn rows_checked(
        &mut self,
        now: &Now,
        serial: u64,
        generation: u64,
        rows: Result<Fetched, RowsUnread>,
        effects: &mut Effects,
    ) {
        let reading = self.row_checks.reading.remove(&serial);
        let Some(PendingRowRead { keys, frozen_through }) = reading else { return };
        let is_outdated =
            generation < self.machine.shard().generation() || frozen_through != self.frozen_through;
        match rows {
            _ if is_outdated => {}
            Ok(rows) => self.apply_queue.read_before().extend(rows),
            Err(RowsUnread::Damaged(error)) if self.has_better_replica() => {
                self.rows_damaged(now, generation, &error, effects);
            }
            Err(RowsUnread::Damaged(error)) => match <[Bytes; 1]>::try_from(keys) {
                Ok([key]) => {
                    tracing::error!(group = self.group.0, %error, "a write needs a damaged row");
                    self.rows_damaged(now, generation, &error, effects);
                    self.row_checks.damaged.insert(key);
                }
                Err(_) => self.row_checks.one_by_one = true,
            },
            Err(RowsUnread::Unavailable(error)) => {
                tracing::error!(group = self.group.0, %error, "cannot read rows that writes need; trying again");
                self.row_checks.retry_at = now.time + ROW_READ_PAUSE;
            }
        }
    }

    /// Drops the rows that were read or are being read, because rows were removed outside of the log.
    pub(super) fn forget_row_checks(&mut self) {
        self.row_checks = RowChecks { reads: self.row_checks.reads, ..RowChecks::default() };
        self.apply_queue.read_before().clear();
    }

    /// Drops the rows that no write needed after all.
    pub(super) fn forget_read_rows(&mut self) {
        self.row_checks.damaged.clear();
        if !self.apply_queue.read_before().is_empty() && self.has_applied_all() {
            self.apply_queue.read_before().clear();
        }
    }
}

/// True if `write` may copy a collection, and so read its pages.
fn copies(write: &Write) -> bool {
    match write {
        Write::Atomic { steps, .. } => {
            steps.iter().any(|it| matches!(it, Step::Write(it) if copies(it)))
        }
        Write::Steps { steps, .. } => steps.iter().any(copies),
        write => matches!(write, Write::Copy { .. }),
    }
}
