//! Reservations: the pages of a large collection arrive under one while another shard still serves
//! the collection. See [`HandoverStep::Reserve`](crate::command::HandoverStep::Reserve).
//!
//! Invariants:
//!
//! * The shard chooses the collection id, and never the same twice. So a reservation that has ended
//!   never comes back, and late pieces change nothing.
//! * Pieces are stored once and in order. A living reservation has all pages that its pieces left.
//! * A reservation ends when its head is stored, when its key no longer belongs or moves to this
//!   shard, and when all rows are deleted.
//!
//! What is absent: ending abandoned reservations and removing their pages (`replica::sweep`).

use super::Machine;
use crate::codec;
use crate::command::{HandoverOutcome, HandoverRole, StagedPages};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::pages::{self, OWNER};
use flotilla_storage::store::{Row, RowChange};

/// The most reservations of a shard. Part of the format.
const RESERVATIONS_MAX: usize = 128;

/// A collection id whose pages have no head yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    /// The key that the head will have.
    pub(super) key: Bytes,
    /// True if a handover brings the key; false if the shard serves it.
    pub(super) is_incoming: bool,
    /// The number of pieces stored so far.
    pub(super) pieces: u64,
}

codec! { struct Reservation { key, is_incoming, pieces } }

impl Machine {
    /// The collection ids of the living reservations, each with the number of its pieces.
    pub fn reservations(&self) -> impl Iterator<Item = (u128, u64)> {
        self.handovers.reservations.iter().map(|(number, it)| (*number, it.pieces))
    }

    pub(super) fn reserve(
        &mut self,
        key: &Bytes,
        is_incoming: bool,
        stamp_ms: u64,
    ) -> HandoverOutcome {
        // Copy the key: a slice would keep the whole log entry in memory.
        let reservation = Reservation { key: Bytes::copy_from_slice(key), is_incoming, pieces: 0 };
        if pages::is_name(key) || !self.expects_key_of(&reservation) {
            return HandoverOutcome::Refused;
        }
        if self.handovers.reservations.len() >= RESERVATIONS_MAX {
            return HandoverOutcome::Later;
        }
        // Unique, because storing the owner page consumes this version.
        let parts = [self.descriptor.group.0, self.shard.version(), stamp_ms];
        let number = pages::draw(&[b"reserved", key, parts.map(u64::to_be_bytes).as_flattened()]);
        let (name, value) = (pages::name(key, number, OWNER), reservation.key.clone());
        self.note_pages([&name].into_iter());
        self.shard.apply(vec![RowChange::Put { key: name, value, flags: 0, expires_at_ms: None }]);
        self.handovers.reservations.insert(number, reservation);
        HandoverOutcome::Reserved(number)
    }

    pub(super) fn stage(&mut self, staged: &StagedPages) -> HandoverOutcome {
        let StagedPages { number, serial, pages: stored, removed } = staged;
        let Some(reservation) = self.handovers.reservations.get_mut(number) else {
            return HandoverOutcome::Refused;
        };
        let mut all = stored.iter().map(|(page, _)| page).chain(removed);
        if *serial > reservation.pieces || all.any(|page| *page == OWNER) {
            return HandoverOutcome::Refused;
        }
        if *serial < reservation.pieces && !planted(Mutation::StagePieceAgain) {
            return HandoverOutcome::Reserved(*number);
        }
        reservation.pieces = reservation.pieces.max(serial + 1);
        let key = reservation.key.clone();
        let name = |page: u64| pages::name(&key, *number, page);
        // Pages keep their versions, so that none is newer than its head.
        let store = |(page, row): &(u64, Row)| RowChange::Restore {
            key: name(*page),
            row: Row { expires_at_ms: None, ..row.clone() },
        };
        let remove = |page: &u64| RowChange::Delete { key: name(*page) };
        let changes: Vec<_> = stored.iter().map(store).chain(removed.iter().map(remove)).collect();
        if !changes.is_empty() {
            self.note_pages([&name(OWNER)].into_iter());
            self.shard.apply(changes);
        }
        HandoverOutcome::Reserved(*number)
    }

    pub(super) fn unreserve(&mut self, number: u128) -> HandoverOutcome {
        if self.handovers.reservations.remove(&number).is_some() {
            // The sweep searches again only after the version has changed.
            self.shard.apply(Vec::new());
        }
        HandoverOutcome::Refused
    }

    /// True if the reservation `number` is for a handover of `key`, and has exactly `pieces`.
    pub(super) fn has_staged(&self, key: &Bytes, number: u128, pieces: u64) -> bool {
        let expected = Reservation { key: key.clone(), is_incoming: true, pieces };
        self.handovers.reservations.get(&number) == Some(&expected)
    }

    /// Ends the reservations whose keys have left, have arrived, or will not arrive.
    pub(super) fn end_stray_reservations(&mut self) {
        let mut reservations = std::mem::take(&mut self.handovers.reservations);
        reservations.retain(|_, it| self.expects_key_of(it));
        self.handovers.reservations = reservations;
    }

    fn expects_key_of(&self, reservation: &Reservation) -> bool {
        let (range, key) = (&self.descriptor.range, &reservation.key);
        match (&self.handovers.role, reservation.is_incoming) {
            (_, false) => range.contains(key),
            (HandoverRole::Taking(handover), true) => handover.rest(range).contains(key),
            (_, true) => false,
        }
    }
}
