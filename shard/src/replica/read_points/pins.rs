//! The rows that a replica keeps for read points, and the limits on their number, memory and disk space.
//!
//! A pin keeps its memtables in memory after their checkpoint, and its pages in the store's file. The pins that keep the
//! same memtables are a *generation*.
//!
//! Invariant: while the node's memtables exceed their limit, a replica keeps only its newest generation of replaced
//! memtables. So a lone snapshot never ends for lack of memory, and any number of them keeps at most one generation for
//! each shard beyond the limit.
//!
//! What is absent: the pins of backups, which have a table of their own (`backup`).

use crate::replica::effects::Now;
use crate::replica::read_clock::ReadClock;
use crate::request::OwedRow;
use flotilla_raft::{Index, Term, Time};
use flotilla_storage::store::{Shard, View};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most pins of one replica.
const PINS_MAX: usize = 4096;

/// A pin ends after this long without a request: its router is gone.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The pin of a mark ends after this long without a `Confirm`. The release of a void attempt may miss it.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(4);

/// How long a pin lasts while the disk is nearly full: long enough for a read-only transaction.
const SCARCE_DISK_AGE_MAX: Duration = Duration::from_secs(2);

/// How often the limits are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The applied index of a pin's rows, and the number that its router has chosen. Older pins sort first.
pub(super) type PinName = (Index, u64);

/// The rows of a range at one applied index.
pub(in crate::replica) struct ReadPin {
    pub(super) view: View,
    pub(super) range: KeyRange,
    /// The times at the pin's moment, by which all its reads judge expiry.
    pub(super) clock: ReadClock,
    pub(super) term: Term,
    /// The answer to a `Confirm` that waits for the proof of leadership.
    pub(super) owed: Option<Vec<OwedRow>>,
    /// True from a `Mark` until its `Confirm` arrives.
    pub(super) awaits_confirm: bool,
    taken_at: Time,
    renewed_at: Time,
}

impl ReadPin {
    pub(super) fn new(
        now: Time,
        shard: &Shard,
        range: KeyRange,
        clock: ReadClock,
        term: Term,
    ) -> ReadPin {
        let view = shard.view().lasting().at(clock.revealed_ms);
        let clock = ReadClock { is_final: true, ..clock };
        ReadPin {
            view,
            range,
            clock,
            term,
            owed: None,
            awaits_confirm: false,
            taken_at: now,
            renewed_at: now,
        }
    }
}

/// The pins of one replica.
#[derive(Default)]
pub(in crate::replica) struct ReadPins {
    pins: BTreeMap<PinName, ReadPin>,
    /// The limit for all memtables of the node.
    pub(super) memtable_bytes_max: Option<u64>,
    checked_at: Time,
}

impl ReadPins {
    pub(in crate::replica) fn count(&self) -> usize {
        self.pins.len()
    }

    /// Adds a pin. False if there are too many.
    pub(super) fn insert(&mut self, name: PinName, pin: ReadPin, shard: &Shard) -> bool {
        self.free_memory(shard.group());
        let has_room = self.pins.len() < PINS_MAX;
        if has_room {
            self.pins.entry(name).or_insert(pin);
        }
        has_room
    }

    /// Finds a pin, and notes that it is in use.
    pub(in crate::replica) fn renew(&mut self, now: Time, name: PinName) -> Option<&mut ReadPin> {
        let pin = self.pins.get_mut(&name)?;
        pin.renewed_at = now;
        Some(pin)
    }

    pub(in crate::replica) fn remove(&mut self, applied: Option<Index>, number: u64) {
        match applied {
            Some(applied) => drop(self.pins.remove(&(applied, number))),
            None => self.pins.retain(|name, _| name.1 != number),
        }
    }

    pub(in crate::replica) fn clear(&mut self) {
        self.pins.clear();
    }

    pub(super) fn next_tick(&self) -> Time {
        if self.pins.is_empty() { Time::NEVER } else { self.checked_at + CHECK_INTERVAL }
    }

    /// Ends the pins that are not renewed, or for which there is no room.
    pub(in crate::replica) fn expire(&mut self, now: &Now, group: GroupId) {
        if now.time < self.next_tick() {
            return;
        }
        self.checked_at = now.time;
        self.pins.retain(|_, pin| now.time < pin.renewed_at + IDLE_MAX);
        self.pins.retain(|_, pin| !pin.awaits_confirm || now.time < pin.taken_at + UNCONFIRMED_MAX);
        if now.conditions.is_disk_scarce {
            let before = self.pins.len();
            self.pins.retain(|_, pin| now.time < pin.taken_at + SCARCE_DISK_AGE_MAX);
            warn_of_end(group, before - self.pins.len(), "the disk is nearly full");
        }
        self.free_memory(group);
    }

    /// Ends the oldest generations while memtables take too much memory.
    fn free_memory(&mut self, group: GroupId) {
        let bytes_max = self.memtable_bytes_max.unwrap_or(u64::MAX);
        let is_short = |pin: &ReadPin| pin.view.store_memtable_bytes() > bytes_max;
        if !self.pins.values().next().is_some_and(is_short) {
            return;
        }
        let before = self.pins.len();
        let newest = self.pins.values().rev().find_map(|pin| pin.view.retained_version());
        self.pins.retain(|_, pin| {
            !is_short(pin) || pin.view.retained_version().is_none_or(|it| Some(it) >= newest)
        });
        warn_of_end(group, before - self.pins.len(), "their rows take too much memory");
    }
}

fn warn_of_end(group: GroupId, count: usize, reason: &str) {
    if count > 0 {
        tracing::warn!(group = group.0, count, reason, "old snapshots were ended");
    }
}
