//! Reading the rows that writes need before they are proposed, while this replica votes alone.
//!
//! If such a row is damaged, no other replica can repair it, and the write has to fail. Here it fails before
//! it is in the log: learners, and replicas that are added later, apply the log to rows that are sound, and
//! would not fail.
//!
//! In a group with several voters nothing is read here. A leader that meets a damaged row when it applies a
//! command hands over, and is rebuilt.
//!
//! Invariant: a write fails here only when everything before it is applied. So it has not taken effect by an
//! earlier attempt, and no earlier write heals the row.
//!
//! What is absent: commands in the log whose rows were damaged later (`machine::lost_rows`).

use crate::command::{CommandFailure, WriteOutcome};
use crate::machine::sessions::SessionLookup;
use crate::machine::{Fetched, is_lost, lost_row};
use crate::replica::Replica;
use crate::replica::effects::{Effects, Now, RowRead, RowsUnread, answer};
use crate::replica::state::row_checks::{OWN_SERIALS, Reading};
use crate::request::{Answer, Operation, Request};
use bytes::Bytes;
use flotilla_storage::store::Lookup;
use std::collections::BTreeSet;
use std::time::Duration;

/// The most keys whose rows are read at the same time.
const KEYS_MAX: usize = 256;

/// The most reads at the same time. While they are under way, nothing is looked up for writes that arrive.
const READS_MAX: usize = 2;

/// The most queued writes that are looked at behind one that waits for its rows.
const LOOK_AHEAD_WRITES: usize = 256;

/// The pause after rows could not be read.
const PAUSE: Duration = Duration::from_millis(20);

/// What has to happen before the next queued writes can be proposed.
#[derive(Default)]
struct Needed {
    /// So many can be proposed now.
    ready: usize,
    /// The keys of rows that are not being read yet.
    keys: BTreeSet<Bytes>,
    /// The number of writes that wait for rows.
    waiting: usize,
    /// The first of the others needs a damaged row.
    is_damaged: bool,
}

impl Replica {
    /// The number of queued writes, from the first on, that may be proposed now. Has the rows read that the
    /// others need.
    pub(super) fn checked_writes(&mut self, now: &Now, effects: &mut Effects) -> usize {
        if self.has_others() || !self.leads() {
            return self.queued_writes.len();
        }
        if self.row_checks.reading.len() >= READS_MAX {
            return 0;
        }
        loop {
            let needed = self.needed_rows();
            self.row_checks.waiting = needed.waiting;
            if needed.is_damaged && needed.ready == 0 && self.has_applied_all() {
                if let Some(request) = self.queued_writes.pop_front() {
                    self.fail_for_damage(request, effects);
                }
                continue;
            }
            self.read_needed(now, needed.keys, effects);
            return needed.ready;
        }
    }

    fn read_needed(&mut self, now: &Now, keys: BTreeSet<Bytes>, effects: &mut Effects) {
        let checks = &mut self.row_checks;
        let under_way: usize = checks.reading.values().map(|reading| reading.keys.len()).sum();
        if keys.is_empty() && under_way == 0 {
            checks.one_by_one = false;
        }
        let room = if checks.one_by_one { 1 } else { KEYS_MAX };
        let keys: Vec<Bytes> = keys.into_iter().take(room.saturating_sub(under_way)).collect();
        if keys.is_empty() || now.time < checks.retry_at {
            return;
        }
        checks.reads += 1;
        let (serial, frozen_through) = (OWN_SERIALS | checks.reads, self.frozen_through);
        checks.reading.insert(serial, Reading { keys: keys.clone(), frozen_through });
        let view = self.machine.shard().view();
        effects.row_reads.push(RowRead { group: self.group, serial, view, keys });
    }

    fn has_applied_all(&self) -> bool {
        self.apply_queue.applied().index == self.raft.last().index
    }

    fn needed_rows(&mut self) -> Needed {
        let known = self.apply_queue.read_before();
        let (shard, value_bytes_max) = (self.machine.shard(), self.options.value_bytes_max);
        let mut needed = Needed::default();
        for (at, request) in self.queued_writes.iter().enumerate() {
            let Operation::Write(write) = &request.operation else { continue };
            let (mut waits, mut may_fail) = (false, false);
            write.for_each_read(&mut |key| {
                // A write with many cold rows comes here once for each read.
                let has_enough = waits && needed.keys.len() >= KEYS_MAX;
                if !has_enough && matches!(shard.lookup(key), Lookup::Below) {
                    match known.get(key) {
                        Some(row) => may_fail |= row.as_ref().is_some_and(is_lost),
                        None => {
                            waits = true;
                            if !self.row_checks.is_reading(key) {
                                needed.keys.insert(key.clone());
                            }
                        }
                    }
                }
            });
            needed.waiting += usize::from(waits);
            if needed.waiting == 0 {
                if may_fail && self.machine.needs_lost(write, known, value_bytes_max) {
                    needed.is_damaged = true;
                    break;
                }
                needed.ready += 1;
            } else if needed.keys.len() >= KEYS_MAX || at >= needed.ready + LOOK_AHEAD_WRITES {
                break;
            }
        }
        needed
    }

    /// The write needs a row that is damaged. An earlier attempt may have been applied when it was sound.
    fn fail_for_damage(&self, request: Request, effects: &mut Effects) {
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
    pub(in crate::replica) fn rows_checked(
        &mut self,
        now: &Now,
        (serial, generation): (u64, u64),
        rows: Result<Fetched, RowsUnread>,
        effects: &mut Effects,
    ) {
        let reading = self.row_checks.reading.remove(&serial);
        let Some(Reading { keys, frozen_through }) = reading else { return };
        let is_outdated =
            generation < self.machine.shard().generation() || frozen_through != self.frozen_through;
        match rows {
            _ if is_outdated => {}
            Ok(rows) => self.apply_queue.read_before().extend(rows),
            Err(RowsUnread::Damaged(error)) if self.has_others() => {
                self.rows_damaged(now, generation, &error, effects);
            }
            Err(RowsUnread::Damaged(error)) => match <[Bytes; 1]>::try_from(keys) {
                Ok([key]) => {
                    tracing::error!(group = self.group.0, %error, "a write needs a damaged row");
                    self.has_damage = true;
                    self.apply_queue.read_before().insert(key, Some(lost_row()));
                }
                Err(_) => self.row_checks.one_by_one = true,
            },
            Err(RowsUnread::Unavailable(error)) => {
                tracing::error!(group = self.group.0, %error, "cannot read rows that writes need; trying again");
                self.row_checks.retry_at = now.time + PAUSE;
            }
        }
    }

    /// Drops the rows that no write needed after all.
    pub(super) fn forget_read_rows(&mut self) {
        if !self.apply_queue.read_before().is_empty() && self.has_applied_all() {
            self.apply_queue.read_before().clear();
        }
    }
}
