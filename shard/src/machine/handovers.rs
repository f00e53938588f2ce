//! Applying the steps of handovers: see [`HandoverStep`].
//!
//! Invariants:
//!
//! * No key is in two ranges: it leaves the source's range before its row is read.
//! * The rows of given keys stay unchanged until the destination has them all.
//! * Of two shards that have held a key, the later one has the higher range version.
//! * A source that has refused a handover never begins it, because refusing changes its range
//!   version.
//! * Given keys return to the source only after the destination has withdrawn, and the destination
//!   then never takes them.
//! * A key does not move while it is locked, or while it is the anchor of a transaction that other
//!   shards may ask about.
//!
//! What is absent: the order of the steps (the router's), and clocks (`replica::handovers`).

use super::sessions::SessionTable;
use super::{History, Machine};
use crate::codec::{DecodeError, Reader};
use crate::command::{
    Claim, GiftState, HandedPiece, Handover, HandoverOutcome, HandoverRole, HandoverStep,
};
use crate::descriptor::{Descriptor, Epoch};
use crate::format::{FORMAT_19, FORMAT_20};
use HandoverOutcome::{Done, Later, Refused};
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::store::RowChange;
use flotilla_storage::{KeyRange, pages};

/// How far the range version rises when given keys return. A forced recovery may commit steps that
/// the destination has logged in vain, and the source must still have the higher version. Part of
/// the format.
const RETURN_VERSIONS: u64 = 8;

impl Machine {
    /// The shard's part in handovers.
    pub fn handover_role(&self) -> &HandoverRole {
        &self.handovers.role
    }

    /// The descriptor with the range to which the first entry of the log is applied.
    pub(crate) fn first_descriptor(&self) -> Descriptor {
        let mut descriptor = self.descriptor.clone();
        if let Some(first) = &self.handovers.first
            && !planted(Mutation::BearWithPresentRange)
        {
            (descriptor.range, descriptor.epoch.version) = first.clone();
        }
        descriptor
    }

    /// True if a request for `range` finds all its keys here. Until a shard's range first changes,
    /// requested ranges are clipped instead, as in earlier formats: no router can have a stale
    /// range then.
    pub(crate) fn has_range(&self, range: &KeyRange) -> bool {
        !self.has_changed_range() || self.descriptor.range.covers(range)
    }

    /// True once the shard has taken part in a handover.
    pub(crate) fn has_changed_range(&self) -> bool {
        self.descriptor.epoch.version > Epoch::FIRST.version
    }

    pub(super) fn handover_step(&mut self, step: &HandoverStep, stamp_ms: u64) -> HandoverOutcome {
        let is_idle = self.handovers.role == HandoverRole::Idle;
        let expects_gift = self.handovers.gift == GiftState::Expected;
        match step {
            HandoverStep::Take(..) | HandoverStep::Reserve { .. } if expects_gift => Refused,
            HandoverStep::ExpectGift(handover) => self.expect_gift(handover, stamp_ms),
            HandoverStep::GiveWhole(handover) => self.give(handover, &handover.range),
            HandoverStep::Adopt(offer) => self.adoption_outcome(&offer.handover),
            HandoverStep::Expect(handover) if self.handovers.role.takes(handover) => Done,
            HandoverStep::Expect(handover) => {
                let is_for_this = handover.taker == self.descriptor.group;
                let fits = handover.fits(&self.descriptor.range) && !self.has_withdrawn(handover);
                if !is_idle || !is_for_this || !fits {
                    return Refused;
                }
                self.change_role(HandoverRole::Taking(Box::new(handover.clone())))
            }
            HandoverStep::Give(handover, keys) => self.give(handover, keys),
            HandoverStep::Take(handover, piece) => self.take(handover, piece, None, stamp_ms),
            HandoverStep::Reserve { key, is_incoming } => self.reserve(key, *is_incoming, stamp_ms),
            HandoverStep::Stage(staged) => self.stage(staged),
            HandoverStep::Unreserve { number } => self.unreserve(*number),
            HandoverStep::TakeReserved { handover, piece, number, pieces } => {
                let is_staged = |(key, _)| self.has_staged(key, *number, *pieces);
                if piece.range.is_empty() || !piece.lacks_pages().is_some_and(is_staged) {
                    return Refused;
                }
                self.take(handover, piece, Some(*number), stamp_ms)
            }
            HandoverStep::Withdraw(handover) if self.handovers.role.gives(handover) => Done,
            HandoverStep::Withdraw(handover)
                if self.format >= FORMAT_20 && self.handovers.role.takes(handover) =>
            {
                self.stop_taking(handover)
            }
            HandoverStep::Withdraw(handover) => self.refuse(handover),
            HandoverStep::Finish(handover) => self.finish(handover),
            HandoverStep::Retire if is_idle && self.descriptor.range.is_empty() => {
                self.change_role(HandoverRole::Ended)
            }
            HandoverStep::Assign { version, next_version, range, rows_version }
                if *version == self.descriptor.epoch.version && next_version > version =>
            {
                if matches!(&self.handovers.role, HandoverRole::Taking(it) if self.has_adopted(it))
                {
                    // The source's rows are stale, and must not come into the range.
                    self.delete_given();
                }
                self.decline_gift();
                self.shard.apply_above(*rows_version, Vec::new());
                self.history.keep(&[]);
                self.change_range(range.clone(), *next_version);
                self.delete_given();
                if self.format >= FORMAT_20 && !planted(Mutation::KeepLocksOutside) {
                    self.transactions.keep_within(range);
                }
                self.handovers.role = HandoverRole::Idle;
                self.handovers.reservations.clear();
                Done
            }
            HandoverStep::Retire | HandoverStep::Assign { .. } => Refused,
        }
    }

    fn give(&mut self, handover: &Handover, keys: &KeyRange) -> HandoverOutcome {
        let own = &self.descriptor;
        let may_begin = self.handovers.role == HandoverRole::Idle
            && (own.group, own.epoch.version)
                == (handover.giver.group, handover.giver.epoch.version)
            && own.range == handover.giver.range;
        let left = own.range.without(keys).filter(|_| handover.begins(&handover.range, keys));
        let Some(left) = left.filter(|_| may_begin || self.handovers.role.gives(handover)) else {
            return self.refuse(handover);
        };
        let Some(leaving) = own.range.clip(keys) else { return Done };
        if self.restores.current.is_some() || self.has_transactions_in(&leaving) {
            return Later;
        }
        self.change_range(left, self.descriptor.epoch.version + 1);
        self.handovers.role = HandoverRole::Giving(Box::new(handover.clone()));
        Done
    }

    fn has_transactions_in(&self, range: &KeyRange) -> bool {
        let is_locked = self.transactions.locks().holder(Claim::Range(range), |_| true).is_some();
        let is_anchor = self.transactions.unfinished().any(|it| range.contains(&it.anchor));
        (is_locked || is_anchor) && !planted(Mutation::GiveLockedKeys)
    }

    /// Refuses `handover` for good, by changing the range version. The destination relies on the
    /// refusal, so a retry must not begin the handover after all.
    fn refuse(&mut self, handover: &Handover) -> HandoverOutcome {
        let version = self.descriptor.epoch.version;
        if version == handover.giver.epoch.version {
            self.change_range(self.descriptor.range.clone(), version + 1);
        }
        Refused
    }

    /// Takes a piece. `reserved` is the collection id for its head, if the pages were staged.
    fn take(
        &mut self,
        handover: &Handover,
        piece: &HandedPiece,
        reserved: Option<u128>,
        stamp_ms: u64,
    ) -> HandoverOutcome {
        let rest = handover.rest(&self.descriptor.range);
        if piece.range.is_empty() {
            return self.take_pages(handover, piece, &rest, stamp_ms);
        }
        let is_next = self.handovers.role.takes(handover) && handover.begins(&rest, &piece.range);
        if !is_next && planted(Mutation::TakePieceAgain) && self.has_range(&piece.range) {
            self.store_piece(handover, piece, reserved, stamp_ms);
        }
        let is_whole = piece.rows.iter().all(|(key, _)| piece.range.contains(key));
        let range = self.descriptor.range.adjoin(&piece.range).filter(|_| is_next && is_whole);
        let (Some(range), Ok((sessions, history))) = (range, decode_sessions_and_history(piece))
        else {
            return Refused;
        };
        // Shard records of earlier formats cannot store the change history, so in those formats
        // watchers have to read their keys again.
        if self.format >= FORMAT_19 {
            self.history.absorb(history, &piece.range);
        }
        self.change_range(range, self.descriptor.epoch.version.max(piece.range_version) + 1);
        self.store_piece(handover, piece, reserved, stamp_ms);
        if !planted(Mutation::TakeWithoutSessions) {
            self.sessions.absorb(self.format, sessions, stamp_ms);
        }
        self.restores.latest = self.restores.latest.max(piece.latest_restore);
        Done
    }

    /// Stores pages that arrive ahead of their head. Once the head is taken, clients may have
    /// changed the pages, so a late piece is refused.
    fn take_pages(
        &mut self,
        handover: &Handover,
        piece: &HandedPiece,
        rest: &KeyRange,
        stamp_ms: u64,
    ) -> HandoverOutcome {
        let is_due = |key: &[u8]| rest.contains(key) || planted(Mutation::TakePagesLate);
        let are_due = piece.rows.iter().all(|(key, _)| pages::is_name(key) && is_due(key));
        if !self.handovers.role.takes(handover) || piece.rows.is_empty() || !are_due {
            return Refused;
        }
        self.store_piece(handover, piece, None, stamp_ms);
        Done
    }

    fn store_piece(
        &mut self,
        handover: &Handover,
        piece: &HandedPiece,
        reserved: Option<u128>,
        stamp_ms: u64,
    ) {
        let mut changes = self.restoring_changes(&piece.rows, stamp_ms);
        // Give the collections new page ids: they may have been here before, and their old pages
        // may be about to be swept.
        let Descriptor { group, epoch, .. } = &handover.giver;
        let salt = u128::from(group.0) << 64 | u128::from(epoch.version);
        for change in &mut changes {
            if let RowChange::Restore { key, row } = change
                && !planted(Mutation::TakeWithOldNumbers)
            {
                match reserved {
                    Some(number) => row.value = pages::with_number(&row.value, number),
                    None => pages::renumber(key, row, salt),
                }
            }
        }
        let floor = if planted(Mutation::TakeWithoutVersions) { 0 } else { piece.rows_version };
        let version = self.shard.apply_above(floor, changes);
        // Any of the rows may come from a transaction that has not reached all its shards yet.
        self.recent_writes.note_all(&mut self.transactions, version);
    }

    /// Shrinks the handover to the keys taken so far. The shard remains the destination, so that
    /// any of its leaders informs the source.
    fn stop_taking(&mut self, handover: &Handover) -> HandoverOutcome {
        self.decline_gift();
        let withdrawn = &mut self.handovers.withdrawn;
        withdrawn.retain(|(keys, _)| !handover.range.covers(keys));
        withdrawn.push((handover.range.clone(), handover.giver.epoch.version));
        let range = handover.range.clip(&self.descriptor.range).unwrap_or_else(KeyRange::empty);
        self.change_role(HandoverRole::Taking(Box::new(Handover { range, ..handover.clone() })))
    }

    /// True if `handover` is not newer than an overlapping one from which this shard has withdrawn.
    /// If the boundary has not moved, it would fit again, and a late piece would bring keys that
    /// the source serves.
    fn has_withdrawn(&self, handover: &Handover) -> bool {
        let is_no_later = |(keys, version): &(KeyRange, u64)| {
            keys.clip(&handover.range).is_some() && handover.giver.epoch.version <= *version
        };
        self.handovers.withdrawn.iter().any(is_no_later)
            && !planted(Mutation::ExpectAfterWithdrawal)
    }

    fn finish(&mut self, handover: &Handover) -> HandoverOutcome {
        let role = &self.handovers.role;
        let is_given = self.descriptor.range.clip(&handover.range).is_none();
        if role.gives(handover) && is_given || self.has_adopted(handover) {
            self.delete_given();
        } else if self.format >= FORMAT_20 && role.gives_more_than(handover) && is_given {
            let Some(kept) = handover.giver.range.without(&handover.range) else { return Refused };
            self.change_range(kept, self.descriptor.epoch.version + RETURN_VERSIONS);
            self.delete_given();
        } else if !role.takes(handover) {
            return Refused;
        }
        self.decline_gift();
        let has_keys = !self.descriptor.range.is_empty();
        self.change_role(if has_keys { HandoverRole::Idle } else { HandoverRole::Ended })
    }

    /// Makes sure that no `Adopt` takes effect any more.
    fn decline_gift(&mut self) {
        if self.handovers.gift == GiftState::Expected {
            self.handovers.gift = GiftState::Declined;
        }
    }

    /// Deletes all rows outside of the range.
    fn delete_given(&mut self) {
        let KeyRange { start, end } = self.descriptor.range.clone();
        let above = end.map(|end| KeyRange::new(end, None));
        let outside = [Some(KeyRange::new("", Some(start))), above].into_iter().flatten();
        let outside = outside.filter(|range| !range.is_empty());
        self.history.keep(std::slice::from_ref(&self.descriptor.range));
        self.shard.note_eviction();
        self.shard.apply(outside.map(RowChange::DeleteRange).collect());
    }

    /// Sets the shard's handover role. This also increments the range version, so that whoever saw
    /// the shard in its earlier role cannot rely on that later.
    fn change_role(&mut self, role: HandoverRole) -> HandoverOutcome {
        self.change_range(self.descriptor.range.clone(), self.descriptor.epoch.version + 1);
        self.handovers.role = role;
        Done
    }

    pub(super) fn change_range(&mut self, range: KeyRange, version: u64) {
        debug_assert!(version > self.descriptor.epoch.version, "the version of a range only grows");
        if self.may_hold_expired() && !self.descriptor.range.covers(&range) {
            // Given keys may return with rows that the last search has left out.
            self.earliest_expiry.note(Some(0));
        }
        let before = std::mem::replace(&mut self.descriptor.range, range);
        self.handovers.first.get_or_insert((before, self.descriptor.epoch.version));
        self.descriptor.epoch.version = version;
    }
}

/// Decodes the session table and the change history that the source sent with a piece.
fn decode_sessions_and_history(
    piece: &HandedPiece,
) -> Result<(SessionTable, History), DecodeError> {
    let input = &mut Reader::new(piece.sessions.clone());
    let sessions = SessionTable::decode(input)?;
    Ok((sessions, if input.remaining() > 0 { History::decode(input)? } else { History::default() }))
}
