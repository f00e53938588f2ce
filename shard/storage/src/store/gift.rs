//! Gifts: a new shard takes over the rows of another without copying them.
//!
//! A *gift* is a copy of the *giver's* record at one applied index, kept for a *taker* under a
//! reserved number. The *adoption* makes it the taker's record. Both shards then have all rows, in
//! the same tables, and each deletes those that belong to the other.
//!
//! Invariants:
//!
//! * A gift is written by the commit that merges the marked memtable, and has no newer row.
//! * The rows of a gift never change: its levels are not merged, and rows that several records
//!   share are neither updated nor removed in place.
//! * One commit writes the taker's record and removes the gift.
//!
//! What is absent: the commit that writes a gift (`checkpoint::merge`), and when gifts are made,
//! adopted and removed, which the layer above decides.

use std::sync::Arc;

use bytes::Bytes;

use super::catalog::RedbFile;
use super::error::StoreError;
use super::record::{ShardState, gift_number, taker_of};
use super::transfer::import::{ImportDone, replace_record};
use super::{Shard, Store};
use crate::GroupId;
use crate::range::KeyRange;

/// What the taker adds to a gift when it [adopts](super::CheckpointHandle::adopt) it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adoption {
    /// The keys that the new shard may store. It must cover the giver's [`Shard::range`].
    pub range: KeyRange,
    /// Index and term of the taker's command that adopts the gift.
    pub applied: (u64, u64),
    /// The taker's version counter. The shard continues from this or the gift's, whichever is higher.
    pub version: u64,
    /// The opaque metadata of the taker, which replaces the giver's.
    pub meta: Bytes,
    /// See [`Shard::set_pages_since`]. The rows keep their versions, so this is the giver's value
    /// at the gift. The store does not record it.
    pub pages_since: Option<u64>,
}

impl Store {
    /// The gift for `taker`: the giver's record as of the marked memtable, with `taker` as its
    /// group. `None` if there is none, or if it is known to be damaged. Never reads the disk.
    pub fn gift(&self, taker: GroupId) -> Option<ShardState> {
        sound_gift(self.redb(), taker)
    }

    /// Removes the gift for `taker` now, while no checkpoint thread runs.
    ///
    /// # Errors
    ///
    /// As [`Store::abandon`].
    pub fn abandon_gift(&self, taker: GroupId) -> Result<(), StoreError> {
        self.abandon(gift_number(taker))
    }

    /// The takers of all gifts, in order. Damaged gifts are included, because they too keep their
    /// tables until they are removed. Never reads the disk.
    pub fn gifts(&self) -> Vec<GroupId> {
        let mut numbers = self.redb().health().damaged_records();
        numbers.extend(self.redb().snapshot().states().map(|state| state.group));
        numbers.into_iter().filter_map(taker_of).collect()
    }
}

impl Shard {
    /// The [gift](Store::gift) for this shard.
    pub fn gift(&self) -> Option<ShardState> {
        sound_gift(self.shared().store.redb(), self.group())
    }

    /// True if the store has a readable record of a gift for this shard, even with damaged rows.
    pub fn has_gift(&self) -> bool {
        self.shared().store.redb().snapshot().state(gift_number(self.group())).is_some()
    }
}

fn sound_gift(redb: &RedbFile, taker: GroupId) -> Option<ShardState> {
    let (snapshot, number) = (redb.snapshot(), gift_number(taker));
    let is_sound = redb.health().damage(number, snapshot.generation(number)).is_none();
    let gift = snapshot.state(number).filter(|_| is_sound)?;
    Some(ShardState { group: taker, ..ShardState::clone(gift) })
}

/// An adoption that waits for the checkpoint thread.
pub(crate) struct AdoptionTask {
    pub(crate) taker: GroupId,
    pub(crate) done: ImportDone<Shard>,
    adoption: Adoption,
    /// A commit was attempted, and may have taken effect.
    is_attempted: bool,
}

impl AdoptionTask {
    pub(crate) fn new(taker: GroupId, adoption: Adoption, done: ImportDone<Shard>) -> AdoptionTask {
        AdoptionTask { taker, done, adoption, is_attempted: false }
    }

    /// Makes the gift the taker's record.
    ///
    /// # Errors
    ///
    /// [`StoreError::Import`] if there is no sound gift, and retrying cannot help. After any other
    /// error, reopen the file and call this again.
    pub(crate) fn run(&mut self, store: &Store) -> Result<Shard, StoreError> {
        let (redb, taker) = (store.redb(), self.taker);
        let Adoption { range, applied, version, meta, pages_since } = self.adoption.clone();
        if let Some(gift) = store.gift(taker) {
            let version = version.max(gift.version);
            let state = Arc::new(ShardState { applied, version, meta: meta.clone(), ..gift });
            self.is_attempted = true;
            replace_record(store, &state, Some(gift_number(taker)))?;
        }
        redb.forget_expected(taker);
        // The extents are not compared: levels may have been merged since a commit that only seemed
        // to fail.
        let is_adopted = |state: &ShardState| {
            let is_gone = redb.snapshot().state(gift_number(taker)).is_none();
            self.is_attempted && is_gone && state.applied == applied && state.meta == meta
        };
        let Some(state) = store.state(taker).filter(is_adopted) else {
            let what = "its gift is missing or damaged".to_owned();
            return Err(StoreError::Import { group: taker, what });
        };
        redb.health().forget(taker);
        let mut shard = store.attach(range, &state);
        shard.set_pages_since(pages_since);
        Ok(shard)
    }
}
