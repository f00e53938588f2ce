//! Garbage collection of pages: the leader searches for the pages of collections that were deleted or overwritten, or have
//! expired, and proposes their removal.
//!
//! The first page of each collection, its owner page, holds the key of its head. If that key has no
//! head with the collection's id, all pages of the collection are dead.
//!
//! A *full* round checks all collections, and fills the [`HeadIndex`]. While that is complete, later rounds check only
//! its suspects. Every round reports the living heads with chores that it meets.
//!
//! The same search finds *legacy keys*, which releases without collections have stored in the part of the key space that
//! is now reserved for pages. Scans, handovers and range deletes skip that part, so the leader renames such keys by
//! ordinary writes.
//!
//! Invariants:
//!
//! * A page that is dead at one version stays dead, since collection ids are never reused. So a
//!   removal cannot come too late.
//! * Pages count as live while their key is locked: the transaction may write back a head that has
//!   expired meanwhile.
//! * So do the pages of [keys in transit](crate::machine::Machine::keys_in_transit), and those of
//!   reservations. All other
//!   pages are collected during handovers and restores too, which may be waiting for that space.
//! * The leader ends a reservation that gets no piece for a minute, so abandoned copies are
//!   collected too.
//!
//! What is absent: when a replica may search (`lanes`).

use super::Replica;
use crate::collection::{has_chores, has_due_chores};
use crate::command::{Claim, HandoverStep, Origin, Write};
use crate::format::{FORMAT_20, Format};
use crate::machine::{HeadIndex, LivingHead, Suspects};
use crate::replica::effects::{DeadPages, Effects, Event, Now, PageScan};
use crate::request::PAGE_PASSED_BYTES_MAX;
use bytes::Bytes;
use flotilla_raft::{Index, Time};
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{self, OWNER, PageId};
use flotilla_storage::store::{PageOptions, StoreError, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most collections that one scan checks, and the most dead pages that it returns. Other
/// requests of the lane wait while their removal is applied.
const COLLECTIONS_MAX: usize = 1024;
const PAGES_MAX: usize = 2048;

/// The pause after a round that has found dead pages.
const PAUSE: Duration = Duration::from_secs(1);

/// While the index is incomplete, full rounds are this far apart for each living collection. That
/// limits them to about a hundredth of a core.
const REST_PER_COLLECTION: Duration = Duration::from_millis(1);

/// With an index that misses little they are this many times further apart. They then only find what no write
/// points to, such as a legacy key whose new name has become free.
const COMPLETE_REST_FACTOR: u32 = 100;

/// A reservation that gets no piece for this long is abandoned. A new leader counts from the start.
const RESERVATION_IDLE_MAX: Duration = Duration::from_secs(60);

/// The most legacy keys that one scan returns. Renaming each takes a log entry.
const LEGACY_KEYS_MAX: usize = 1024;

/// The aliases of `key` and of its [new name](pages::renamed).
fn names(key: Bytes) -> Option<(Bytes, Bytes)> {
    let to = pages::renamed(&key).map(pages::alias)?;
    Some((pages::alias(key), to))
}

/// True if a shard with this range and format can rename the legacy `key`. The scan skips all other
/// legacy keys, or they would hide the pages behind them.
fn can_rename(
    key: &Bytes,
    range: &KeyRange,
    format: Format,
    view: &View,
) -> Result<bool, StoreError> {
    let Some((from, to)) = names(key.clone()) else { return Ok(false) };
    let is_early = format < FORMAT_20 && pages::is_alias(&from);
    Ok(!is_early && range.contains(&from) && range.contains(&to) && view.get(&to)?.is_none())
}

/// The progress of a leader's search for dead pages.
#[derive(Default)]
pub(super) struct PageSweep {
    is_searching: bool,
    /// The round in progress.
    round: Option<SweepRound>,
    /// The shard's version and timestamp when the last round began. No page can die while both are
    /// unchanged.
    searched: Option<(u64, u64)>,
    /// The last full round that was completed.
    last_full: Option<FullRound>,
    /// The shard's version after the last handover.
    pub(super) handed_at: u64,
    /// The log index of the last proposed removal.
    removed_at: Index,
    /// The end of the pause after a round.
    pub(super) search_at: Option<Time>,
    /// When each reservation was first seen, by its collection id and number of pieces.
    reservations: BTreeMap<(u128, u64), Time>,
}

/// A completed round through all collections.
#[derive(Clone, Copy)]
struct FullRound {
    /// The shard's version and format when the round began.
    version: u64,
    format: Format,
    ended_at: Time,
    living: u32,
}

/// One pass through the collections that have pages.
#[derive(Default)]
struct SweepRound {
    /// The collections to check; `None` in a full round.
    suspects: Option<Arc<Suspects>>,
    /// The number of living collections so far.
    living: u32,
    /// The shard's format when the round began.
    format: Format,
    /// The id of the next collection to check.
    next: u128,
    /// The shard's version and timestamp when the round began.
    begun: (u64, u64),
    has_met_pages: bool,
    has_met_dead: bool,
    /// The round has found legacy keys that can be renamed.
    has_met_keys: bool,
}

impl PageSweep {
    /// When the pause after a round ends.
    pub(super) fn next_tick(&self) -> Time {
        self.search_at.unwrap_or(Time::NEVER)
    }
}

impl Replica {
    /// Resets the sweep when the leadership changes. The result of a scan in flight finds no round,
    /// and is dropped.
    pub(super) fn restart_sweep(&mut self) {
        let is_searching = self.page_sweep.is_searching;
        self.page_sweep = PageSweep { is_searching, ..PageSweep::default() };
        self.machine.head_index = None;
    }

    /// True if there are chores to report, or if the search should continue.
    pub(super) fn wants_to_sweep(&self, now: &Now) -> bool {
        let index = self.machine.head_index.as_ref();
        index.is_some_and(|index| !index.chores.is_empty()) || self.wants_to_search(now)
    }

    fn wants_to_search(&self, now: &Now) -> bool {
        let page_sweep = &self.page_sweep;
        self.machine.may_have_pages()
            && !page_sweep.is_searching
            && page_sweep.search_at.is_none_or(|at| now.time >= at)
            && (page_sweep.round.is_some()
                || page_sweep.searched != Some(self.version_and_time())
                || self.machine.reservations().next().is_some())
            && self.apply_queue.applied().index >= page_sweep.removed_at
            && self.read_only_refusal(now).is_none()
            && self.leads_settled()
            && !self.is_replacing_rows()
    }

    /// True until this leader has completed a full round that began after the last handover. Later
    /// garbage does not count, since a busy shard always has some.
    pub(super) fn may_have_foreign_pages(&self) -> bool {
        let PageSweep { last_full, handed_at, .. } = self.page_sweep;
        self.machine.may_have_pages() && last_full.is_none_or(|full| full.version < handed_at)
    }

    fn version_and_time(&self) -> (u64, u64) {
        (self.version(), self.machine.stamp_ms())
    }

    /// True if a round that begins now must check all collections.
    fn needs_full_round(&self, now: &Now) -> bool {
        let (Some(index), Some(last)) = (&self.machine.head_index, self.page_sweep.last_full)
        else {
            return true;
        };
        let rest = REST_PER_COLLECTION * last.living;
        let (version, stamp_ms) = self.version_and_time();
        let needs_space = now.conditions.is_disk_scarce || now.conditions.is_disk_full;
        let misses_few = !needs_space && index.misses_few(version, stamp_ms, last.living);
        let rest = match index.is_complete(version) || misses_few {
            true => rest.max(self.options.sweep_interval).saturating_mul(COMPLETE_REST_FACTOR),
            false if now.conditions.is_disk_full => Duration::ZERO,
            false => rest,
        };
        // Only a full round can show that no page is left.
        index.is_empty()
            || now.time >= last.ended_at + rest
            || last.format != self.format()
            || self.may_have_foreign_pages()
    }

    fn begin_round(&mut self, now: &Now) -> SweepRound {
        let begun @ (version, stamp_ms) = self.version_and_time();
        let suspects = if self.needs_full_round(now) {
            self.machine.head_index = Some(Box::new(HeadIndex::new(version)));
            None
        } else {
            self.machine.head_index.as_mut().map(|index| Arc::new(index.take_suspects(stamp_ms)))
        };
        SweepRound { suspects, begun, format: self.format(), ..SweepRound::default() }
    }

    /// Reports new chores, and searches the next collections.
    pub(super) fn sweep(&mut self, now: &Now, effects: &mut Effects) {
        let chores =
            self.machine.head_index.as_mut().map(|index| std::mem::take(&mut index.chores));
        chores.into_iter().flatten().for_each(|key| self.note_chores(key));
        // Tombstones take memory like other writes. But on a full disk, checkpoints may need them.
        let must_wait = now.conditions.is_memory_full && !now.conditions.is_disk_full;
        if must_wait || !self.wants_to_search(now) {
            return;
        }
        let round = self.page_sweep.round.take().unwrap_or_else(|| self.begin_round(now));
        let (first, suspects) = (round.next, round.suspects.clone());
        self.page_sweep.round = Some(round);
        if let Some(index) = &mut self.machine.head_index {
            index.begin_scan();
        }
        self.page_sweep.is_searching = true;
        let view = self.machine.shard().view().fixed().at(self.machine.stamp_ms());
        let locks = self.machine.transactions().locks().clone();
        let in_transit = self.machine.keys_in_transit();
        let reserved = self.machine.reservations().map(|(number, _)| number).collect();
        let (group, range, format) = (self.group, self.descriptor().range.clone(), self.format());
        effects.page_scans.push(PageScan {
            group,
            view,
            locks,
            in_transit,
            reserved,
            range,
            format,
            first,
            suspects,
        });
    }

    /// Handles the result of a search.
    pub(super) fn swept(
        &mut self,
        now: &Now,
        found: Result<Box<DeadPages>, Option<u64>>,
        effects: &mut Effects,
    ) {
        if let Err(Some(generation)) = found {
            self.rows_damaged(
                now,
                generation,
                "a search for dead pages has met a damaged row",
                effects,
            );
        }
        let found = found.ok().map(|found| *found);
        self.page_sweep.is_searching = false;
        let round = self.page_sweep.round.take().filter(|_| self.leads_settled());
        let (Some(mut round), Some(found)) = (round, found) else {
            // The suspects of this round are lost.
            (self.machine.head_index, self.page_sweep.searched) = (None, None);
            self.page_sweep.search_at = Some(now.time + self.options.sweep_interval);
            return;
        };
        let DeadPages { pages, keys, has_met_pages, next, living, chores, unsettled } = found;
        round.living = round.living.saturating_add(living.len() as u32);
        if let Some(index) = &mut self.machine.head_index {
            index.end_scan(living);
            unsettled.into_iter().for_each(|collection| index.suspect(collection));
        }
        for (key, head) in chores {
            if has_due_chores(&head, self.machine.stamp_ms()) {
                self.note_chores(key);
            }
        }
        round.has_met_pages |= has_met_pages;
        round.has_met_dead |= !pages.is_empty();
        self.rename_legacy_keys(now, keys, &mut round);
        self.end_abandoned_reservations(now);
        // If the proposal fails, a later scan finds the pages again.
        if !pages.is_empty()
            && let Ok(position) =
                self.propose_write(now, &Origin::default(), &mut Write::Sweep { pages })
        {
            self.page_sweep.removed_at = position.index;
        }
        match next {
            Some(next) => self.page_sweep.round = Some(SweepRound { next, ..round }),
            None => self.end_round(now, &round),
        }
    }

    fn end_round(&mut self, now: &Now, round: &SweepRound) {
        let SweepRound { begun: (version, _), format, living, .. } = *round;
        let is_full = round.suspects.is_none();
        if is_full {
            self.page_sweep.last_full =
                Some(FullRound { version, format, ended_at: now.time, living });
            if !round.has_met_keys {
                self.machine.clear_legacy_keys();
            }
            if !round.has_met_pages {
                self.machine.head_index = None;
                return self.machine.had_no_pages_at(version);
            }
        }
        if round.has_met_keys {
            // The index does not follow legacy keys, so the next round must be full.
            self.machine.head_index = None;
        }
        let index = self.machine.head_index.as_ref();
        let has_seen_all = is_full || index.is_some_and(|it| it.is_complete(self.version()));
        self.page_sweep.searched = (has_seen_all && !round.has_met_dead).then_some(round.begun);
        let pause = if round.has_met_dead { PAUSE } else { self.options.sweep_interval };
        self.page_sweep.search_at = Some(now.time + pause);
    }

    /// Proposes to end the reservations that have been idle for too long. A later round repeats a
    /// proposal that fails.
    fn end_abandoned_reservations(&mut self, now: &Now) {
        let before = std::mem::take(&mut self.page_sweep.reservations);
        for state @ (number, _) in Vec::from_iter(self.machine.reservations()) {
            let since = before.get(&state).copied().unwrap_or(now.time);
            self.page_sweep.reservations.insert(state, since);
            if now.time >= since + RESERVATION_IDLE_MAX {
                let mut write = Write::Handover(Box::new(HandoverStep::Unreserve { number }));
                let _ = self.propose_write(now, &Origin::default(), &mut write);
            }
        }
    }

    /// Proposes renaming the legacy `keys`. A later round finds any key again whose rename fails.
    fn rename_legacy_keys(&mut self, now: &Now, keys: Vec<Bytes>, round: &mut SweepRound) {
        if keys.is_empty() {
            return;
        }
        (round.has_met_dead, round.has_met_keys) = (true, true);
        tracing::warn!(
            group = self.group.0,
            keys = keys.len(),
            "renaming keys of an earlier release that begin with \\xff\\xffredis\\xff: see docs/operate/upgrading.md"
        );
        for (from, to) in keys.into_iter().filter_map(names) {
            let mut write = Write::Rename { from, to, only_if_absent: true };
            let Ok(position) = self.propose_write(now, &Origin::default(), &mut write) else {
                return;
            };
            self.page_sweep.removed_at = position.index;
        }
    }

    /// True if `keys` must not be handed over yet: they may include legacy keys that are not
    /// renamed, which a handover would skip.
    pub(super) fn has_legacy_keys_in(&self, keys: &KeyRange) -> bool {
        self.machine.may_have_legacy_keys() && keys.clip(&pages::range()).is_some()
    }
}

impl PageScan {
    /// Runs the scan for dead pages. May read from the disk.
    pub fn perform(self) -> Event {
        let found = find_dead(&self).inspect_err(|error| {
            tracing::warn!(group = self.group.0, %error, "cannot search for pages of deleted collections");
        });
        let damaged =
            |error| matches!(error, StoreError::Corrupt { .. }).then(|| self.view.generation());
        Event::Swept(found.map(Box::new).map_err(damaged))
    }
}

fn find_dead(scan: &PageScan) -> Result<DeadPages, StoreError> {
    let PageScan { view, locks, in_transit, reserved, range, format, first, suspects, .. } = scan;
    let first_from = |id: u128| suspects.as_ref().map_or(Some(id), |it| it.first_from(id));
    let mut found = DeadPages { next: Some(*first), ..DeadPages::default() };
    let mut bytes_left = PAGE_PASSED_BYTES_MAX as usize;
    for _ in 0..COLLECTIONS_MAX {
        let Some(collection) = found.next.take().and_then(first_from) else { break };
        let is_wanted = |key: &Bytes| {
            // Keep sweeping even if this key cannot be renamed now: a later format may allow it.
            found.has_met_pages = true;
            can_rename(key, range, *format, view)
        };
        let next = view.next_collection(collection, (&mut found.keys, LEGACY_KEYS_MAX), is_wanted);
        let Some(next) = unless_bad_block(next)? else {
            (found.has_met_pages, found.next) = (true, behind_bad_block(view, collection));
            continue;
        };
        let Some((id, owner)) = next else { break };
        (found.has_met_pages, found.next) = (true, id.collection.checked_add(1));
        // Without its owner page, a collection cannot be proved dead.
        if id.page != OWNER || first_from(id.collection) != Some(id.collection) {
            continue;
        }
        let key = owner.value;
        if in_transit.iter().any(|keys| keys.contains(&key)) || reserved.contains(&id.collection) {
            found.unsettled.push(id.collection);
            continue;
        }
        let Some(head) = unless_bad_block(view.get(&key))? else {
            // An unreadable head may be alive.
            found.unsettled.push(id.collection);
            continue;
        };
        if let Some(head) = head.filter(|it| pages::number_in(it) == Some(id.collection)) {
            found.living.push(LivingHead::new(&key, id.collection, &head));
            if has_chores(&head) {
                found.chores.push((key, head));
                found.unsettled.push(id.collection);
            }
            continue;
        }
        found.unsettled.push(id.collection);
        if locks.holder(Claim::Key(&key), |_| true).is_some() {
            continue;
        }
        let room = PAGES_MAX - found.pages.len();
        let dead = dead_pages(view, id, room, &mut bytes_left);
        let Some((dead, are_all)) = unless_bad_block(dead)? else { continue };
        found.pages.extend(dead);
        if !are_all {
            found.next = Some(id.collection);
            break;
        }
        found.pages.push(id.stored());
        if found.pages.len() == PAGES_MAX {
            break;
        }
    }
    Ok(found)
}

/// The first pages behind `owner`. True if there are no more, and room is left for the owner page.
fn dead_pages(
    view: &View,
    owner: PageId,
    room: usize,
    bytes_left: &mut usize,
) -> Result<(Vec<Bytes>, bool), StoreError> {
    let (mut dead, mut page) = (Vec::new(), OWNER + 1);
    while dead.len() < room && *bytes_left > 0 {
        let options = PageOptions { rows_max: room - dead.len(), ..PageOptions::default() };
        let rows = view.collection_pages((PageId { page, ..owner }, false), options)?;
        *bytes_left = bytes_left.saturating_sub(rows.iter().map(|(_, row)| row.value.len()).sum());
        dead.extend(rows.iter().map(|(id, _)| id.stored()));
        match rows.last().and_then(|(last, _)| last.page.checked_add(1)) {
            Some(next) => page = next,
            None => return Ok((dead, rows.is_empty())),
        }
    }
    Ok((dead, false))
}

fn unless_bad_block<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    read.map(Some).or_else(|error| if error.is_bad_block() { Ok(None) } else { Err(error) })
}

/// The first collection behind the bad block at which the search from `collection` on has failed.
fn behind_bad_block(view: &View, collection: u128) -> Option<u128> {
    let rest = KeyRange { start: pages::name(&[], collection, OWNER), ..pages::range() };
    let mut end = view.bad_keys().iter().find_map(|keys| keys.clip(&rest))?.end?.to_vec();
    // The bound of a block may be the prefix of a key.
    end.resize(pages::SUFFIX_BYTES, 0);
    PageId::of(&end)?.collection.checked_add(1)
}
