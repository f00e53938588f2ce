//! Searches those sections of table files in which a row may have expired.
//!
//! Each is read by itself, since one section of a small flush may span the whole shard. A removed row stays in its file, so
//! the search remembers each section's next expiry. A file that records none is thus read once.
//!
//! Invariant: the time of a section is not after the expiry of any visible row in it, except for the keys that were found
//! last. The next turn checks that those are gone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};

use super::expiry_search::Turn;
use super::view::View;
use crate::pages;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::PinnedMemtable;
use crate::store::row::{self, Lookup};
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::TableId;

/// A file, and the number of a section in it.
type SectionId = (TableId, usize);

type Sources<'a> = (&'a [PinnedMemtable], &'a ShardRows);

#[derive(Default)]
pub(super) struct DueSections {
    /// The generation and the keys of the shard for which the times hold.
    scope: Option<(u64, KeyRange)>,
    times_ms: BTreeMap<TableId, Vec<u64>>,
    /// The section that has filled the last turn, and the first key that was not read. Its time lacks the unread rows.
    open: Option<(SectionId, Bytes)>,
    found: Vec<(SectionId, Bytes)>,
    /// The search stays at one end of the due times while that pays, so that hours of poor sections do not delay rich ones.
    pub(super) takes_newest: bool,
}

impl DueSections {
    pub(super) fn begin_pass(&mut self, generation: u64, range: &KeyRange) {
        let scope = Some((generation, range.clone()));
        if self.scope != scope {
            *self = DueSections { scope, ..DueSections::default() };
        }
    }

    pub(super) fn earliest_ms(&self) -> Option<u64> {
        let unsettled = (self.open.is_some() || !self.found.is_empty()).then_some(0);
        unsettled.or_else(|| self.times_ms.values().flatten().copied().min())
    }

    /// Reads sections that were due at `due_ms`: at least one, so that a long walk does not starve them. Returns true if
    /// another turn must follow.
    pub(super) fn search(
        &mut self,
        view: &View,
        sources: Sources<'_>,
        due_ms: u64,
        turn: &mut Turn,
    ) -> Result<bool, StoreError> {
        self.follow(sources.1, turn)?;
        let (next_pass_ms, now_ms) = (turn.now_ms.saturating_add(1), turn.now_ms);
        for (section, key) in std::mem::take(&mut self.found) {
            let is_gone = view
                .clone()
                .at(0)
                .get(&pages::alias(key))
                .is_ok_and(|row| row.is_none_or(|it| !it.is_expired(now_ms)));
            if !is_gone && !planted(Mutation::TrustRemovalOfExpired) {
                self.lower(section, next_pass_ms);
            }
        }
        while let Some((section, from)) = self.open.take().or_else(|| self.take_due(due_ms)) {
            self.read(section, from, sources, view.shard.allows_pages(), turn)
                .inspect_err(|_| self.lower(section, next_pass_ms))?;
            if turn.is_full() || turn.report.passed_bytes >= turn.bytes_max {
                return Ok(true);
            }
        }
        Ok(!self.found.is_empty())
    }

    /// Forgets the files that have gone, and takes the recorded times of new ones.
    fn follow(&mut self, rows: &ShardRows, turn: &mut Turn) -> Result<(), StoreError> {
        let tables = BTreeSet::from_iter(rows.state.extents.iter().map(|extent| extent.table));
        self.times_ms.retain(|table, _| tables.contains(table));
        for file in (0..rows.state.extents.len()).filter_map(|position| rows.file(position)) {
            if self.times_ms.contains_key(&file.id) {
                continue;
            }
            let is_known_bad = !file.bad_keys(&KeyRange::whole()).is_empty();
            match file.section_expiries_ms() {
                Ok(times_ms) => drop(self.times_ms.insert(file.id, times_ms)),
                Err(_) if is_known_bad => turn.note(Some(0)),
                Err(error) => return Err(file.failed(rows.state.group, error)),
            }
        }
        Ok(())
    }

    fn take_due(&mut self, due_ms: u64) -> Option<(SectionId, Bytes)> {
        let sections = self.times_ms.iter_mut().flat_map(|(table, times_ms)| {
            times_ms.iter_mut().enumerate().map(|(number, at_ms)| (at_ms, (*table, number)))
        });
        let due = sections.filter(|(at_ms, _)| **at_ms <= due_ms);
        let (at_ms, section) = if self.takes_newest { due.max() } else { due.min() }?;
        *at_ms = u64::MAX;
        Some((section, Bytes::new()))
    }

    fn lower(&mut self, (table, number): SectionId, at_ms: u64) {
        if let Some(times_ms) = self.times_ms.get_mut(&table) {
            times_ms[number] = times_ms[number].min(at_ms);
        }
    }

    /// Reads the rows of a section from the key `from` on, as far as they belong to the shard and can be looked up.
    fn read(
        &mut self,
        section: SectionId,
        from: Bytes,
        sources: Sources<'_>,
        has_pages: bool,
        turn: &mut Turn,
    ) -> Result<(), StoreError> {
        let (rows, mut skipped) = (sources.1, sources.1.bad_keys());
        let bad = skipped.clone();
        skipped.extend(has_pages.then(pages::range));
        let readable = KeyRange::gaps_between(KeyRange::joined(&skipped).iter());
        let wanted =
            self.scope.as_ref().and_then(|(_, range)| range.clip(&KeyRange::new(from, None)));
        for position in 0..rows.state.extents.len() {
            let Some(file) = rows.file(position).filter(|file| file.id == section.0) else {
                continue;
            };
            let keys = file
                .section_keys(section.1)
                .map_err(|error| file.failed(rows.state.group, error))?;
            let Some(keys) = wanted.as_ref().and_then(|wanted| wanted.clip(&keys)) else { break };
            if bad.iter().any(|bad| bad.clip(&keys).is_some()) {
                self.lower(section, turn.now_ms.saturating_add(1));
            }
            for part in readable.iter().filter_map(|it| it.clip(&keys)) {
                rows.report(
                    Some(position),
                    self.read_part(section, (position, &part), sources, turn),
                )?;
                if self.open.is_some() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn read_part(
        &mut self,
        section: SectionId,
        (position, part): (usize, &KeyRange),
        (pinned, rows): Sources<'_>,
        turn: &mut Turn,
    ) -> Result<(), StoreError> {
        let mut newer_bytes = 0;
        for entry in rows.walk(position, part)?.into_iter().flatten() {
            let entry = entry?;
            let (key, stored) = (entry.key(), entry.stored());
            turn.report.passed_bytes += (key.len() + stored.len()) as u64;
            let Some(at_ms) = row::expiry_ms(stored) else { continue };
            if at_ms > turn.now_ms {
                self.lower(section, at_ms);
                continue;
            }
            if pinned.iter().any(|memtable| memtable.get(key) != Lookup::Below) {
                continue;
            }
            match rows.look_above(position, key)? {
                Lookup::Absent => {}
                Lookup::Row(newer) => newer_bytes += newer.value.len() as u64,
                Lookup::Below => {
                    let row =
                        row::decode(key, stored).map_err(|what| rows.corrupt(position, what))?;
                    let key = Bytes::copy_from_slice(key);
                    self.found.push((section, key.clone()));
                    turn.add(key, &row.to_row());
                }
            }
            if turn.is_full() || newer_bytes >= turn.bytes_max.max(1) {
                self.open = Some((section, KeyRange::successor(key)));
                break;
            }
        }
        turn.report.passed_bytes += newer_bytes;
        Ok(())
    }
}
