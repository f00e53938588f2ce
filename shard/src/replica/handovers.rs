//! A replica's part in handovers: it reads pieces, converts their expiry times to its own clock,
//! and keeps the handover going.
//!
//! Invariants:
//!
//! * A handover never makes a row expire earlier.
//! * The leader of a destination shard, or of a shard without keys, periodically reminds its node's
//!   router to continue. No other state has to survive for a handover to finish.
//!
//! What is absent: the effects of the steps (`machine::handovers`), and their order (the router's `handover`).

use super::Replica;
use crate::command::{
    Claim, HandedPiece, Handover, HandoverOutcome, HandoverRole, HandoverStep, Lock, WriteOutcome,
};
use crate::replica::effects::{Effects, Now, answer};
use crate::replica::reads::{ColdRead, ReadRequest};
use crate::replica::writes::absent_keys::AbsentKeys;
use crate::request::{Answer, HandoverAnswer, HandoverQuery, HandoverState, Operation};
use bytes::Bytes;
use flotilla_raft::{Index, Time};
use flotilla_storage::{KeyRange, pages};
use std::time::Duration;

/// How often a leader reminds the router to continue a handover.
const REMINDER_INTERVAL: Duration = Duration::from_millis(500);

/// A new shard that is not expecting a handover after this time is retired: the caller that created
/// it is gone.
const UNUSED_MAX: Duration = Duration::from_secs(10);

/// How long new locks are refused on keys that a handover is trying to move.
const LEAVING_MAX: Duration = Duration::from_millis(250);

/// A piece's expiry times are left as clients set them if the two shards' offsets from the wall
/// clocks differ by no more than this, their precision, and `TRANSIT_MAX_MS` is met.
const SAME_CLOCK_MS: u64 = 2;

/// The longest apparent transit time of a piece for which its expiry times are left unchanged: see
/// `SAME_CLOCK_MS`.
const TRANSIT_MAX_MS: i64 = 1_000;

/// A replica's in-memory state of a handover, in addition to the state in its log.
#[derive(Default)]
pub(super) struct HandoverProgress {
    /// Keys that are about to move to another shard, and the time until which they get no new
    /// locks.
    leaving: Option<(KeyRange, Time)>,
    /// The last entry of this leadership that gives keys.
    pub(super) given_at: Index,
    /// When the router of this node is reminded of the shard next; `None`: not decided yet.
    remind_at: Option<Time>,
    /// The entry that has deleted the rows of given keys. The shard's size is not known before its checkpoint.
    deleted_at: Index,
}

impl HandoverProgress {
    /// True if `lock` needs keys that a handover is waiting to move. Such locks are refused, or
    /// busy keys would never move.
    pub(super) fn locks_leaving_keys(&self, now: &Now, lock: &Lock) -> bool {
        let leaving = self.leaving.as_ref().filter(|(_, until)| now.time < *until);
        leaving.is_some_and(|(keys, _)| {
            let mut claims =
                lock.all_keys().map(Claim::Key).chain(lock.ranges.iter().map(Claim::Range));
            claims.any(|claim| claim.touches(keys))
        })
    }
}

impl Replica {
    /// The shard's part in handovers.
    pub fn handover_role(&self) -> &HandoverRole {
        self.machine.handover_role()
    }

    /// True from the beginning of a handover until the store knows the shard's new size.
    pub(super) fn is_handing_over(&self) -> bool {
        *self.handover_role() != HandoverRole::Idle || self.checkpointed < self.handover.deleted_at
    }

    /// True if `operation` reads keys of a handover that this shard has begun to give.
    pub(super) fn gives_keys_of(&self, operation: &Operation) -> bool {
        matches!(self.handover_role(), HandoverRole::Giving(it) if operation.reads_in(&it.range))
    }

    /// True if `step` is to be answered with `Later`, instead of being proposed.
    pub(super) fn defers_handover(
        &mut self,
        now: &Now,
        step: &mut HandoverStep,
        effects: &mut Effects,
    ) -> bool {
        // Give no keys away while a backup drains locks, since the backup needs each key in some
        // shard, or while legacy keys still have to be renamed. A gift would include all of those.
        let keys = match step {
            HandoverStep::Give(_, keys) => keys.clone(),
            HandoverStep::GiveWhole(_) => KeyRange::whole(),
            HandoverStep::Adopt(offer) => {
                return self.leads() && !self.prepare_adoption(now, offer, effects);
            }
            _ => return false,
        };
        self.backup_points.is_draining(now)
            || matches!(self.handover_role(), HandoverRole::Giving(_))
                && self.read_points.handover_hold.defers_piece(now.time)
            || self.leads() && self.has_legacy_keys_in(&keys)
    }

    /// Prepares a handover step for the log, where it will have the timestamp `stamp_ms`.
    pub(super) fn prepare_handover(&mut self, now: &Now, stamp_ms: u64, step: &mut HandoverStep) {
        match step {
            // Keys that another shard has written meanwhile may move back, so reset the tracking of
            // absent keys.
            HandoverStep::Expect(_) => self.absent_keys = AbsentKeys::default(),
            HandoverStep::Give(_, keys) | HandoverStep::GiveWhole(Handover { range: keys, .. })
                if self.leads() =>
            {
                self.handover.leaving = Some((keys.clone(), now.time + LEAVING_MAX));
                self.handover.given_at = self.raft.last().index.next();
            }
            HandoverStep::Take(_, piece) | HandoverStep::TakeReserved { piece, .. } => {
                let shift_ms = shift_ms(piece, stamp_ms, self.ahead_ms(now, stamp_ms));
                for at_ms in piece.rows.iter_mut().filter_map(|(_, row)| row.expires_at_ms.as_mut())
                {
                    *at_ms = at_ms.saturating_add_signed(shift_ms);
                }
            }
            _ => {}
        }
    }

    /// True while a handover step that gives keys away is proposed by this leader but not applied
    /// yet.
    pub(super) fn is_giving_keys(&self) -> bool {
        self.handover.given_at > self.apply_queue.applied().index
    }

    /// Updates the handover's progress after the entry at `index` was applied.
    pub(super) fn handover_applied(&mut self, index: Index, outcome: Option<&WriteOutcome>) {
        if !matches!(outcome, Some(WriteOutcome::Handover(HandoverOutcome::Done))) {
            return;
        }
        self.expiry.rest = None;
        self.read_points.handover_hold.note_progress();
        self.handover.remind_at = None;
        if *self.handover_role() == HandoverRole::Idle {
            self.handover.deleted_at = index;
            // The pages of the deleted heads are dead now.
            self.page_sweep.search_at = None;
            self.page_sweep.handed_at = self.version();
        }
    }

    /// When [`Replica::poll_handover`] is needed next.
    pub(super) fn handover_tick(&self) -> Time {
        let is_needed = match self.handover_role() {
            HandoverRole::Taking(_) | HandoverRole::Ended => true,
            HandoverRole::Idle => self.descriptor().range.is_empty(),
            HandoverRole::Giving(_) => false,
        };
        match is_needed && self.leads() && !self.suspect {
            true => self.handover.remind_at.unwrap_or(Time(0)),
            false => Time::NEVER,
        }
    }

    /// Reminds the router of the handover if that is due, and freezes the memtable so that the
    /// deletion of given rows reaches the store.
    pub(super) fn poll_handover(&mut self, now: &Now, effects: &mut Effects) {
        if self.frozen_through < self.handover.deleted_at {
            self.freeze();
        }
        if now.time < self.handover_tick() {
            return;
        }
        if self.handover.remind_at.is_none() && *self.handover_role() == HandoverRole::Idle {
            self.handover.remind_at = Some(now.time + UNUSED_MAX);
        } else {
            self.handover.remind_at = Some(now.time + REMINDER_INTERVAL);
            effects.handovers.push(self.descriptor().clone());
        }
    }

    /// Serves a handover's read, once the leadership is confirmed.
    pub(super) fn serve_handover(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        let Operation::Handover(query) = &read.operation else {
            unreachable!("only reads of a handover come here")
        };
        let piece = match query {
            HandoverQuery::State => {
                let state = HandoverAnswer::State(Box::new(self.handover_state(now)));
                return answer(read.reply, Ok(Answer::Handover(state)), effects);
            }
            HandoverQuery::Summary { checkpoints } => {
                let summary = Box::new(self.summarize(now, *checkpoints, effects));
                let summary = Answer::Handover(HandoverAnswer::Summary(summary));
                return answer(read.reply, Ok(summary), effects);
            }
            HandoverQuery::Piece { handover, range, .. } if self.has_given(handover, range) => {
                Some(Box::new(self.piece_without_rows(now, range)))
            }
            HandoverQuery::Pages { handover, first, .. }
                if self.has_given(
                    handover,
                    &KeyRange::only(&first.slice_ref(pages::position(first))),
                ) =>
            {
                let piece = self.piece_without_rows(now, &KeyRange::empty());
                Some(Box::new(HandedPiece { sessions: Bytes::new(), ..piece }))
            }
            HandoverQuery::Piece { .. } | HandoverQuery::Pages { .. } => {
                return answer(
                    read.reply,
                    Ok(Answer::Handover(HandoverAnswer::Piece(None))),
                    effects,
                );
            }
            HandoverQuery::Changed { first, .. } if !self.keeps_rows_of(first) => {
                let none = HandoverAnswer::Changed(None);
                return answer(read.reply, Ok(Answer::Handover(none)), effects);
            }
            HandoverQuery::Middle | HandoverQuery::Halves | HandoverQuery::Changed { .. } => None,
        };
        let clock = self.read_clock(now, false);
        let view = self.machine.shard().view();
        // The head and the pages of one answer must belong to the same version.
        let view = if matches!(query, HandoverQuery::Changed { .. }) { view.fixed() } else { view };
        effects.cold_reads.push(ColdRead {
            group: self.group,
            view: view.at(clock.revealed_ms),
            conf_version: self.descriptor().epoch.conf_version,
            range: self.descriptor().range.clone(),
            clock,
            request: read,
            is_large: false,
            pinned: None,
            piece,
        });
    }

    fn handover_state(&self, now: &Now) -> HandoverState {
        let conditions = now.conditions;
        HandoverState {
            report: self.report(),
            role: self.handover_role().clone(),
            keys_estimate: self.machine.shard().keys_estimate(),
            rows_version: self.version(),
            has_room: !(conditions.is_disk_full
                || conditions.is_disk_scarce
                || self.refusal_of_changes().is_some()
                || conditions.is_memory_full),
            is_pinned: self.orphan_pins.is_none()
                && (self.backup_points.has_pins() || self.read_pins() > 0),
            is_restoring: self.machine.restoring().is_some(),
        }
    }

    /// True if the shard serves `key`, or has given it away and still keeps its rows.
    fn keeps_rows_of(&self, key: &[u8]) -> bool {
        let shard = self.handover_role().before_giving().unwrap_or(self.descriptor());
        shard.range.contains(key)
            && !self.machine.restoring().is_some_and(|it| it.range.contains(key))
    }

    fn has_given(&self, handover: &Handover, range: &KeyRange) -> bool {
        self.handover_role().gives(handover)
            && handover.range.covers(range)
            && self.descriptor().range.clip(range).is_none()
    }

    fn piece_without_rows(&mut self, now: &Now, range: &KeyRange) -> HandedPiece {
        debug_assert!(
            self.descriptor().range.clip(range).is_none(),
            "keys leave the range before their rows are read"
        );
        let clock_ms = self.stamp_ms(now);
        HandedPiece {
            range: range.clone(),
            rows: Vec::new(),
            sessions: self.machine.sessions_to_bytes(range),
            rows_version: self.version(),
            range_version: self.descriptor().epoch.version,
            latest_restore: self.machine.restores().latest,
            clock_ms,
            ahead_ms: self.ahead_ms(now, clock_ms),
        }
    }
}

/// The offset to add to the expiry times of `piece`, in a shard whose clock shows `clock_ms`.
/// Transit time cannot be told from clock skew, so it counts as skew, and the rows live longer by
/// as much.
fn shift_ms(piece: &HandedPiece, clock_ms: u64, ahead_ms: i64) -> i64 {
    match is_same_clock((piece.clock_ms, piece.ahead_ms), (clock_ms, ahead_ms)) {
        true => 0,
        false => clock_ms.cast_signed().wrapping_sub(piece.clock_ms.cast_signed()),
    }
}

/// True if two shards' clocks agree. Each is given as a reading and its offset from the wall clocks;
/// the source's was read first.
pub(super) fn is_same_clock(source: (u64, i64), own: (u64, i64)) -> bool {
    let later_ms = own.0.cast_signed().wrapping_sub(source.0.cast_signed());
    own.1.abs_diff(source.1) <= SAME_CLOCK_MS && (-1..=TRANSIT_MAX_MS).contains(&later_ms)
}
